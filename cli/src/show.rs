//! How records look as text and as JSON.

use crate::{contexts::SavedCluster, table::Table};
use anyhow::Result;
use fusefs_types::{
    backup::{BackupSchedule, BackupState},
    cluster::{
        ALL_MASTERS_CHECK, ClusterInfo, Duty, Fault, MasterMember, MoveStatus, NodeFault, NodeStatus, PartitionInfo,
        PartitionStatus, ProbeCheck, ReplicaStatus, SAME_KEYS_CHECK, SessionStatus, StoreKind, StoreRecord,
        VolumeRecord, VolumeRemoval, VolumeState,
    },
    ops::PartitionUsage,
    problems::lasting,
    trash::kept_seconds,
};
use serde_json::{Value, json as j};

pub use fusefs_admin::store_place as place;
pub use fusefs_types::units::{about as bytes, capacity};

/// Prints a value for scripts.
pub fn json(value: &impl serde::Serialize) -> Result<()> {
    println!("{}", serde_json::to_string_pretty(value)?);
    Ok(())
}

/// Volume state.
pub fn state(s: VolumeState) -> &'static str {
    match s {
        VolumeState::Creating => "creating",
        VolumeState::Ready => "ready",
        VolumeState::Deleting => "deleting",
    }
}

/// Store kind.
pub fn kind(k: StoreKind) -> &'static str {
    match k {
        StoreKind::S3 => "s3",
        StoreKind::Dir => "dir",
        StoreKind::Memory => "memory",
    }
}

/// Probe results, one line each.
pub fn print_probe(checks: &[ProbeCheck]) {
    let mut table = Table::list();
    for c in checks {
        let verdict = match (c.ok, c.required) {
            (true, _) => "ok",
            (false, true) => "FAILED",
            (false, false) if [ALL_MASTERS_CHECK, SAME_KEYS_CHECK].contains(&c.name.as_str()) => "WARNING",
            (false, false) => "not supported (not required)",
        };
        table.row([&c.name, &format!("{verdict}{}{}", if c.detail.is_empty() { "" } else { ": " }, c.detail)]);
    }
    table.print();
}

/// Context as JSON.
pub fn context(name: &str, cluster: &SavedCluster, current: bool) -> Value {
    j!({"context": name, "masters": cluster.masters, "token_file": cluster.token_file, "current": current})
}

/// Store as JSON; never a secret.
pub fn store(s: &StoreRecord) -> Value {
    j!({
        "id": s.id.0, "name": s.name, "kind": kind(s.kind), "endpoint": s.endpoint, "region": s.region,
        "bucket": s.bucket, "prefix": s.prefix, "path_style": s.path_style, "credential": s.credential,
        "probe": s.probe.iter()
            .map(|c| j!({"name": c.name, "ok": c.ok, "required": c.required, "detail": c.detail}))
            .collect::<Vec<_>>(),
    })
}

/// Volume as JSON.
pub fn volume(v: &VolumeRecord) -> Value {
    let root = v.root();
    j!({
        "id": v.id.0, "name": v.name, "state": state(v.state), "store_id": v.store.0, "capacity": v.capacity,
        "inodes": v.inodes, "replicas": v.replicas, "redundancy": v.redundancy, "usage": usage(&v.usage),
        "owner": format!("{}:{}", root.uid, root.gid), "mode": format!("{:04o}", root.mode),
        "labels": v.labels.iter().cloned().collect::<std::collections::BTreeMap<_, _>>(),
        "evict_after_s": fusefs_types::cluster::eviction::evict_after_s(&v.labels).unwrap_or(0),
        "trash_s": kept_seconds(&v.labels).unwrap_or(0),
        "backup": {
            "every_ms": v.backup.schedule.every_ms, "keep_ms": v.backup.schedule.keep_ms, "age_ms": v.backup.age_ms,
            "unsaved_ms": v.backup.unsaved_ms, "held_bytes": v.backup.held_bytes,
        },
    })
}

/// How often a volume is backed up.
pub fn schedule(s: BackupSchedule) -> String {
    if s.every_ms == 0 {
        "off".into()
    } else {
        format!("every {}, kept for {}", lasting(s.every_ms), lasting(s.keep_ms))
    }
}

/// The age of a volume's newest restore point, and the deleted data that its points hold. An idle volume gets no new
/// point, so a high age alone is no fault.
pub fn backup(b: &BackupState) -> String {
    match b.age_ms {
        None if b.schedule.every_ms == 0 => "no backup".into(),
        None => "no backup yet".into(),
        Some(ms) => format!("restore point {} old, {} held", lasting(ms), bytes(b.held_bytes)),
    }
}

fn usage(u: &PartitionUsage) -> Value {
    j!({
        "inodes": u.inodes, "bytes": u.bytes, "inline_bytes": u.inline_bytes, "transactions": u.transactions,
        "operations": u.operations, "orphans": u.orphans, "objects": u.objects, "object_bytes": u.stored_bytes,
        "object_bytes_live": u.live_bytes, "trash_inodes": u.trash_inodes, "trash_bytes": u.trash_bytes,
        "external_bytes": u.external_bytes,
    })
}

/// What files take, without the trash.
pub fn used(u: &PartitionUsage) -> String {
    format!("{} in {} inodes", bytes(u.space()), u.live_inodes())
}

/// What only the trash keeps, and for how long.
pub fn trash(v: &VolumeRecord) -> String {
    let has = format!("{} in {} inodes", bytes(v.usage.trash_bytes), v.usage.trash_inodes);
    match kept_seconds(&v.labels).unwrap_or(0) {
        0 if v.usage.trash_inodes == 0 => "off".into(),
        0 => format!("off; {has} are being freed"),
        s => format!("{has}, kept for {}", lasting(s.saturating_mul(1000))),
    }
}

/// Partition as JSON, its counters beside its record.
pub fn partition(p: &PartitionInfo, u: Option<&PartitionUsage>) -> Value {
    let mut value = u.map_or_else(|| j!({}), usage);
    value["id"] = p.id.0.into();
    value["leader"] = p.leader.map(|l| l.0).into();
    value["members"] =
        p.members.iter().map(|m| j!({"replica": m.replica.0, "node": m.node.to_string(), "addr": m.addr})).collect();
    value["ranges"] = p.ranges.iter().map(|r| j!([r.start.ino.0, r.end.ino.0])).collect();
    value
}

/// Whether a metanode lives, and what is meant to become of it.
pub fn node_state(n: &NodeStatus) -> String {
    let state = if n.alive { "up".to_owned() } else { format!("DOWN, no heartbeat for {}", lasting(n.silent_ms)) };
    match n.duty {
        Some(Duty::Drained) if n.replicas == 0 => state + ", drained",
        Some(Duty::Drained) => state + ", being drained",
        Some(Duty::Leaving) => state + ", being removed",
        None => state,
    }
}

/// Metanode as JSON.
pub fn node(n: &NodeStatus) -> Value {
    let duty = n.duty.map(|duty| match duty {
        Duty::Drained => "drained",
        Duty::Leaving => "leaving",
    });
    j!({
        "id": n.record.id.to_string(), "addr": n.record.addr, "host": n.record.host, "zone": n.zone, "alive": n.alive,
        "silent_ms": n.silent_ms, "replicas": n.replicas, "leaders": n.leaders, "checkpoint_bytes": n.bytes,
        "state_bytes": n.state_bytes,
        "memory_used": n.memory_used, "disk_used": n.disk_used, "duty": duty
    })
}

/// Where a replica goes, why, and how far it is.
pub fn moving(m: &MoveStatus) -> String {
    let way = match (m.from.as_str(), m.to.as_str()) {
        ("", to) => format!("one more on {to}"),
        (from, "") => format!("one fewer, that on {from}"),
        (from, to) => format!("{from} -> {to}"),
    };
    let mut text = format!("{way}, {}; {}", m.why, m.step);
    if m.expected > 0 {
        text += &format!(", {} of {}", bytes(m.received), bytes(m.expected));
    }
    if m.left_s > 0 {
        text += &format!(", {} left", lasting(m.left_s.saturating_mul(1000)));
    }
    text
}

/// Move as JSON.
pub fn move_status(m: &MoveStatus) -> Value {
    let place = |addr: &str| Some(addr.to_owned()).filter(|addr| !addr.is_empty());
    j!({
        "partition": m.partition.0, "volume": m.volume, "from": place(&m.from), "to": place(&m.to), "why": m.why,
        "step": m.step, "received": m.received, "expected": m.expected, "left_ms": m.left_s.saturating_mul(1000)
    })
}

fn replica(r: &ReplicaStatus) -> Value {
    j!({
        "replica": r.replica.0, "node": r.node.to_string(), "addr": r.addr, "leads": r.leads, "applied": r.applied,
        "state_bytes": r.state_bytes,
        "checkpoint_bytes": r.bytes, "log_term": r.log.term, "log_index": r.log.index, "trouble": r.trouble
    })
}

/// Partition with its replicas as JSON.
pub fn partition_status(p: &PartitionStatus) -> Value {
    let d = p.delegations;
    j!({
        "delegations": {"living": d.living, "awaited": d.awaited, "call_backs": d.recalls, "revoked": d.revoked},
        "id": p.id.0, "volume": p.volume, "members": p.members.iter().map(replica).collect::<Vec<_>>(),
        "moving": p.moving.as_ref().map(move_status), "executed": p.executed
    })
}

/// How a session's client is.
pub fn condition(s: &SessionStatus) -> String {
    match (s.ending, s.leased) {
        (true, _) => "ending".into(),
        _ if s.is_suspended() => "suspended".into(),
        (false, true) => "alive".into(),
        (false, false) => format!("unresponsive for {}", lasting(s.silent_ms)),
    }
}

/// Session as JSON.
pub fn session(s: &SessionStatus) -> Value {
    j!({"session": s.session.to_string(), "client": s.client, "leased": s.leased, "silent_ms": s.silent_ms,
        "ending": s.ending,
        "attached": s.attached.iter().map(|p| p.0).collect::<Vec<_>>()})
}

/// Fault as JSON.
pub fn fault(f: &Fault) -> Value {
    j!({"key": f.key, "subject": f.subject, "text": f.text, "for_ms": f.for_ms})
}

fn node_fault(f: &NodeFault) -> Value {
    let mut value = fault(&f.fault);
    value["who"] = f.who.as_str().into();
    value
}

fn removal(r: &VolumeRemoval) -> Value {
    j!({"id": r.volume.0, "name": r.name, "objects": r.objects, "removed": r.removed})
}

/// Master as JSON.
pub fn master(m: &MasterMember) -> Value {
    j!({
        "addr": m.addr, "id": m.node.to_string(), "votes": m.votes, "leader": m.leads, "reachable": m.up,
        "behind": Some(m.behind).filter(|n| *n != u64::MAX),
    })
}

/// Cluster as JSON.
pub fn info(i: &ClusterInfo) -> Value {
    j!({
        "cluster": i.cluster.to_string(),
        "masters": i.masters.iter().map(|(a, l, r)| j!({"addr": a, "leader": l, "reachable": r})).collect::<Vec<_>>(),
        "metanodes": i.nodes.iter().map(node).collect::<Vec<_>>(),
        "volumes": i.volumes.iter().map(volume).collect::<Vec<_>>(),
        "problems": i.problem_lines(),
        "faults": i.faults.iter().map(node_fault).collect::<Vec<_>>(),
        "removals": i.removals.iter().map(removal).collect::<Vec<_>>(),
        "moves": i.moves.iter().map(move_status).collect::<Vec<_>>(),
        "files_left": i.files_left(),
        "safe": i.problems.is_empty(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_says_where_why_and_how_far() {
        let whole = MoveStatus {
            from: "10.0.0.3:7001".into(),
            to: "10.0.0.5:7001".into(),
            why: "lost".into(),
            step: "being copied".into(),
            received: 120 << 20,
            expected: 480 << 20,
            left_s: 12,
            ..MoveStatus::default()
        };
        let text = "10.0.0.3:7001 -> 10.0.0.5:7001, lost; being copied, 120.0 MiB of 480.0 MiB, 12 s left";
        assert_eq!(moving(&whole), text);
        let begun = MoveStatus { received: 0, expected: 0, left_s: 0, ..whole };
        let more = MoveStatus { from: String::new(), ..begun.clone() };
        assert_eq!(moving(&more), "one more on 10.0.0.5:7001, lost; being copied");
        let fewer = MoveStatus { to: String::new(), ..begun };
        assert_eq!(moving(&fewer), "one fewer, that on 10.0.0.3:7001, lost; being copied");
    }
}
