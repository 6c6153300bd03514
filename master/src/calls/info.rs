//! Cluster info: what runs, and in words what is not safe.

use super::{
    causes,
    moves::{has_replica, move_status},
    replicas::Look,
    store_faults,
};
use crate::{
    core::{
        HaltResult, Leading, NS_PER_S,
        security::{
            expiring,
            unauthenticated::{NODE_TOKEN_FAULT, earlier_fault, late_fault},
        },
    },
    memory::{Memory, Tally, builds},
    settings::loopback,
};
use fusefs_cluster_state::{
    ClusterState, LEVEL, heal,
    record::{Partition, Volume},
};
use fusefs_raft_host::{EDGE_FAULT, TOKEN_FAULT};
use fusefs_types::{
    FsError, NodeId, VolumeId,
    cluster::{
        ClusterInfo, Fault, MasterCall, MasterReply, NodeFault, NodeRecord, NodeStatus, ReplicaReport, StoreKind,
        StoreRecord, VolumeRemoval, VolumeState, WARNING_PERCENT, percent,
    },
    ops::Envelope,
    problems::{DELETING, Problem},
    problems::{LITTLE_ROOM, NO_QUORUM, WISH, lasting},
};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::timeout;

/// How long another master may take to report its faults.
pub(crate) const ASK_MASTER: Duration = Duration::from_secs(1);

impl Leading<'_> {
    pub(super) async fn info(&self) -> HaltResult<MasterReply> {
        self.barrier().await?;
        let (faults, (behind, even)) = tokio::join!(self.masters_faults(), self.masters_troubles());
        let mut info = self.cluster_info(faults);
        info.problems.extend(behind.into_iter().map(Problem::from));
        info.faults.extend(even);
        info.faults.extend(little_room(&info));
        info.faults.extend(info.nodes.iter().filter_map(little_disk));
        info.faults.extend(self.view(|s| expiring::notices(s, &self.tokens, self.now_ns() / NS_PER_S)));
        info.faults.extend(self.view(super::signing::notices));
        Ok(MasterReply::Info(info))
    }

    /// What each master that can be reached reports about itself now. Only the cluster info needs it.
    pub(super) async fn masters_faults(&self) -> Vec<NodeFault> {
        let own = self.settings.address();
        let others = self.masters().into_iter().filter(|(addr, _, up)| *up && addr != own);
        let asked = others.map(|(addr, ..)| async move {
            let faults = self.ask_master(&addr).await.map_or_else(Vec::new, |(faults, _)| faults);
            (addr, faults)
        });
        let mut all = vec![(own.to_owned(), self.own_faults())];
        all.extend(futures::future::join_all(asked).await);
        let named = |(addr, faults): (String, Vec<Fault>)| {
            faults.into_iter().map(move |fault| NodeFault { who: format!("master {addr}"), fault })
        };
        all.into_iter().flat_map(named).collect()
    }

    /// What another master reports about itself now, and the newest level of log commands that it knows. None: it goes
    /// just now, or is of a version that cannot say; the list of masters tells the first.
    pub(crate) async fn ask_master(&self, addr: &str) -> Option<(Vec<Fault>, u32)> {
        let envelope = Envelope { deadline_ms: ASK_MASTER.as_millis() as u32, ..self.own_envelope(VolumeId(0)) };
        match timeout(ASK_MASTER, self.outside.master(addr, envelope, MasterCall::OwnFaults)).await {
            Ok(Ok(Ok(MasterReply::Faults(mut faults, level)))) => {
                faults.retain(|fault| fault.key != NO_QUORUM); // this one leads, so there is a quorum
                builds::compare_report(&mut faults);
                if level < LEVEL && self.view(ClusterState::level) < LEVEL {
                    faults.push(earlier_fault());
                }
                Some((faults, level))
            }
            Ok(Ok(Err(refusal))) if refusal.error == FsError::Unauthenticated => Some((vec![late_fault()], 0)),
            _ => None,
        }
    }

    /// Everything `fusefs status` shows; `faults` are those of the masters.
    pub(crate) fn cluster_info(&self, mut faults: Vec<NodeFault>) -> ClusterInfo {
        let (masters, master_nodes) = (self.masters(), self.master_nodes());
        let memory = self.memory.lock();
        let now = self.clock.boot_ns();
        let volumes = self.records_at(&memory, now, |_| true);
        self.view(|s| {
            let replicas = Tally::new(s.partitions().flat_map(|p| p.members.iter().map(|(_, node)| *node)));
            let leaders = memory.leaders_by_node();
            let status = |n: &NodeRecord| NodeStatus {
                replicas: replicas.of(n.id),
                leaders: leaders.of(n.id),
                ..self.node_status(s, &memory, n, now)
            };
            let nodes: Vec<NodeStatus> = s.nodes().map(status).collect();
            let mut problems = Vec::<Problem>::new();
            let away: Vec<_> = masters.iter().filter(|m| !m.2).map(|m| m.0.as_str()).collect();
            if !away.is_empty() {
                problems.push(
                    format!("{} of {} masters unreachable: {}", away.len(), masters.len(), away.join(", ")).into(),
                );
            }
            problems.extend(
                nodes
                    .iter()
                    .filter(|n| !n.alive)
                    .map(|n| Problem::from(self.silence_of(s, &nodes, n) + &causes::weakened(s, &nodes, n))),
            );
            unknown_replicas(s, &memory, &nodes, &mut problems);
            let look = Look { state: s, memory: &memory, now, silent_ms: self.settings.node_silent_ms };
            s.volumes().for_each(|v| volume_problems(&look, v, &mut problems));
            problems.extend(memory.diverged.iter().map(|(p, why)| Problem::from(format!("partition {p}: {why}"))));
            heal_problems(&look, &mut problems);
            super::backups::problems(s, &memory, &volumes, &mut problems);
            faults.extend(nodes.iter().flat_map(|n| node_faults(&memory, n, now)));
            let late = nodes.iter().filter(|n| n.alive && memory.is_late(n.record.id, &self.tokens));
            faults.extend(late.map(|n| NodeFault { who: format!("metanode {}", n.record.addr), fault: late_fault() }));
            // A dead server is named above, so the faults of servers that cannot reach it say nothing new.
            let dead_nodes = nodes.iter().filter(|n| !n.alive).map(|n| n.record.id);
            let dead_masters = master_nodes.iter().zip(&masters).filter(|(_, m)| !m.2).map(|(node, _)| *node);
            let dead: BTreeSet<String> = dead_nodes.chain(dead_masters).map(|n| n.to_string()).collect();
            faults.retain(|f| f.fault.key != EDGE_FAULT || !dead.contains(&f.fault.subject));
            refused_once(&mut faults, &dead);
            super::plain_text::name_once(&mut faults);
            let has_address = |key: &str| [EDGE_FAULT, TOKEN_FAULT, NODE_TOKEN_FAULT].contains(&key);
            faults.iter_mut().filter(|f| has_address(&f.fault.key)).for_each(|f| f.fault.subject.clear());
            faults.extend(self.client_lines(s, &memory, now));
            faults.extend(memory.builds.notices(s));
            if !self.settings.insecure_stores {
                problems.extend(s.stores().filter_map(|store| open_store(s, store)).map(Problem::from));
            }
            let unmet = memory.heal.wishes.iter().chain(&memory.growth.unmet);
            faults.extend(unmet.map(|(volume, why)| wish(s, *volume, why)));
            let uneven = memory.uneven_keys.iter().filter_map(|(id, text)| Some((&s.store(*id)?.name, text)));
            faults.extend(uneven.map(|(name, text)| expiring::notice(format!("store {name}"), format!("has {text}"))));
            problems.extend(store_faults::problems(&faults));
            problems.extend(crate::stores::marker::returned(s, &memory.backup.unmarked, &faults));
            let problems = causes::merged(&problems);
            let removals =
                s.volumes().filter(|v| v.state == VolumeState::Deleting).map(|v| removal(&memory, v)).collect();
            let moves = s.moves().map(|m| move_status(&look, m)).collect();
            ClusterInfo { cluster: s.cluster(), masters, nodes, volumes, problems, faults, removals, moves }
        })
    }

    /// Says that a metanode is silent, and what becomes of its replicas.
    fn silence_of(&self, s: &ClusterState, nodes: &[NodeStatus], silent: &NodeStatus) -> String {
        let (id, addr) = (silent.record.id, &silent.record.addr);
        let line = format!(
            "metanode {addr} has been unresponsive for {} s; {} replicas on it",
            silent.silent_ms / 1000,
            silent.replicas
        );
        let replaced = nodes.iter().any(|n| n.alive && n.record.addr == *addr);
        let (line, command) = if replaced {
            (line + "; a new metanode has its address", format!("fusefs node replace {addr}"))
        } else {
            (line, format!("fusefs node remove {addr}"))
        };
        if silent.replicas == 0 {
            return format!("{line}; if it will not return: {command}");
        }
        let stopped = s.partitions().filter(|p| has_replica(p, id) && has_stopped(p, nodes)).count();
        if stopped > 0 {
            return format!("{line}; {stopped} of their partitions have lost their majority: bring it back");
        }
        let free = |n: &&NodeStatus| n.alive && n.duty.is_none();
        let can_move = |p: &Partition| nodes.iter().filter(free).any(|n| !has_replica(p, n.record.id));
        if !s.partitions().filter(|p| has_replica(p, id)).all(can_move) {
            return line + "; no other metanode can take them";
        }
        // The plan counts from the moment at which the metanode was missed.
        let missed_ms = silent.silent_ms.saturating_sub(self.settings.node_silent_ms);
        let left = heal::patience_ms(self.settings.heal_grace_ms, replaced).map(|ms| ms.saturating_sub(missed_ms));
        let place = if replaced { "" } else { " on other metanodes" };
        match (silent.duty, left) {
            (None, None) => format!("{line}; `{command}` rebuilds them{place}"),
            (None, Some(left @ 1..)) => {
                format!("{line}; they will be rebuilt{place} in {}, or at once after `{command}`", lasting(left))
            }
            _ => format!("{line}; they are being rebuilt{place}"),
        }
    }

    /// What is known of a metanode, without the numbers of replicas and leaders.
    fn node_status(&self, s: &ClusterState, memory: &Memory, n: &NodeRecord, now: u64) -> NodeStatus {
        let seen = memory.nodes.get(&n.id);
        let silent_ms = memory.silent_ms(n.id, now);
        NodeStatus {
            record: n.clone(),
            alive: silent_ms <= self.settings.node_silent_ms,
            silent_ms,
            replicas: 0,
            leaders: 0,
            memory_used: seen.map_or(0, |x| x.heartbeat.memory_used),
            disk_used: seen.map_or(0, |x| x.heartbeat.disk_used),
            disk: seen.and_then(|x| x.heartbeat.disk),
            duty: s.duty(n.id),
            zone: s.zone(n.id).to_owned(),
            bytes: seen.map_or(0, |x| x.heartbeat.replicas.iter().map(|r| r.bytes).sum()),
            state_bytes: seen.map_or(0, |x| x.heartbeat.replicas.iter().map(|r| r.memory).sum()),
        }
    }
}

/// Whether most metanodes of a partition are silent. Nothing can replace its replicas then.
fn has_stopped(p: &Partition, nodes: &[NodeStatus]) -> bool {
    let lives = |node: NodeId| nodes.iter().any(|n| n.record.id == node && n.alive);
    p.members.iter().filter(|(_, node)| lives(*node)).count() <= p.members.len() / 2
}

/// Replicas that have differed, groups that the masters do not understand, and moves that cannot begin.
fn heal_problems(look: &Look<'_>, out: &mut Vec<Problem>) {
    for (p, lone) in look.memory.heal.lone.iter().filter(|(_, lone)| lone.replaced) {
        let (replica, index, ago) = (lone.replica, lone.index, lasting(look.now.saturating_sub(lone.at) / 1_000_000));
        let kept = look.state.doomed().any(|(r, _)| r == replica);
        let kept = look.state.node(lone.node).filter(|_| kept);
        let copy =
            kept.map(|n| format!(", and copy the data directory of metanode {}, which has it for a day", n.addr));
        out.push(format!(
            "partition {p}: replica {replica} had another state than the others at log entry {index}, {ago} ago, and \
             was rebuilt: report this{}",
            copy.unwrap_or_default()
        ).into());
    }
    let foreign = look.memory.heal.foreign.iter();
    out.extend(
        foreign
            .map(|(p, why)| Problem::from(format!("partition {p}: {why}. Have the masters lost their newest state?"))),
    );
    for (volume, why) in &look.memory.heal.waits {
        let name = look.state.volume(*volume).map_or("?", |v| v.spec.name.as_str());
        out.push(Problem::of_volume("", name, format!(": {why}")));
    }
}

/// A notice that operators want what a volume cannot have now.
fn wish(s: &ClusterState, volume: VolumeId, why: &str) -> NodeFault {
    let name = s.volume(volume).map_or("?", |v| v.spec.name.as_str());
    let text = format!("cannot have what was asked for: {why}");
    let fault = Fault { key: WISH.into(), subject: String::new(), text, for_ms: 0, job: None };
    NodeFault { who: format!("volume {name}"), fault }
}

/// Asks for more metanodes before the present ones are full.
fn little_room(info: &ClusterInfo) -> Option<NodeFault> {
    let percent = Some(info.memory_percent()).filter(|percent| *percent >= WARNING_PERCENT)?;
    let text = format!("uses {percent} % of its metanodes' memory; add metanodes, and volumes grow onto them");
    let fault = Fault { key: LITTLE_ROOM.into(), subject: String::new(), text, for_ms: 0, job: None };
    Some(NodeFault { who: "the cluster".into(), fault })
}

/// Warns before the disk of a metanode is full. The metanode itself reports when it is.
fn little_disk(node: &NodeStatus) -> Option<NodeFault> {
    let (room, needed) = (node.disk_room().filter(|room| node.alive && *room > 0)?, node.disk?.needed);
    // The second condition is for a disk that others fill.
    if percent(node.disk_used, node.disk_used.saturating_add(room)) < WARNING_PERCENT && room >= needed {
        return None;
    }
    let text = format!("has only {} MiB of disk left for new files; enlarge its disk, or add metanodes", room >> 20);
    let fault = Fault { key: LITTLE_ROOM.into(), subject: String::new(), text, for_ms: 0, job: None };
    Some(NodeFault { who: format!("metanode {}", node.record.addr), fault })
}

/// Says that others can read the way to an object store, or to the service that makes its keys.
fn open_store(s: &ClusterState, store: &StoreRecord) -> Option<String> {
    let mut ways = [&store.endpoint].into_iter().chain(s.sts(store.id).map(|sts| &sts.endpoint));
    let open = ways.find(|way| store.kind == StoreKind::S3 && is_open_way(way))?;
    Some(format!(
        "store {} is reached in plain text ({open}): file data and keys can be read on the way. Use https://, or tell \
         the masters that this network is safe (insecure_stores)",
        store.name
    ))
}

/// Whether requests to a URL leave this machine in plain text.
pub(super) fn is_open_way(endpoint: &str) -> bool {
    let Some(place) = endpoint.strip_prefix("http://") else { return false };
    let host = place.split('/').next().unwrap_or_default();
    let has_port = host.rsplit(']').next().is_some_and(|rest| rest.contains(':'));
    !loopback(&if has_port { host.to_owned() } else { format!("{host}:80") })
}

/// How far the deletion of a volume is.
fn removal(memory: &Memory, v: &Volume) -> VolumeRemoval {
    let removed = memory.removed.get(&v.id).copied().unwrap_or(0);
    let objects = memory.usage(&v.partitions).objects.max(removed);
    VolumeRemoval { volume: v.id, name: v.spec.name.clone(), objects, removed }
}

/// Of the metanodes that masters refuse, those that are away are named, once each: the others were let in since.
fn refused_once(faults: &mut Vec<NodeFault>, dead: &BTreeSet<String>) {
    let mut told = BTreeSet::new();
    faults.retain(|NodeFault { fault, .. }| {
        fault.key != NODE_TOKEN_FAULT || (dead.contains(&fault.subject) && told.insert(fault.subject.clone()))
    });
}

/// Faults that a metanode reported about itself. Those of a silent metanode stay: they may say why it is silent.
fn node_faults(memory: &Memory, node: &NodeStatus, now: u64) -> Vec<NodeFault> {
    let Some(seen) = memory.nodes.get(&node.record.id) else { return Vec::new() };
    let age = now.saturating_sub(seen.at) / 1_000_000;
    let named = |f: &Fault| NodeFault {
        who: format!("metanode {}", node.record.addr),
        fault: Fault { for_ms: f.for_ms.saturating_add(age), ..f.clone() },
    };
    // Which servers a dead metanode could not reach says nothing any more.
    seen.heartbeat.faults.iter().filter(|f| node.alive || f.key != EDGE_FAULT).map(named).collect()
}

/// Replicas that the masters have no record of. Metanodes keep them: only a tombstone destroys a replica.
fn unknown_replicas(s: &ClusterState, memory: &Memory, nodes: &[NodeStatus], out: &mut Vec<Problem>) {
    for n in nodes {
        let Some(seen) = memory.nodes.get(&n.record.id) else { continue };
        let known = |r: &&ReplicaReport| s.knows_replica(r.partition, r.replica);
        let unknown: Vec<&ReplicaReport> = seen.heartbeat.replicas.iter().filter(|r| !known(r)).collect();
        if let Some(first) = unknown.first() {
            out.push(
                format!(
                    "metanode {} keeps {} replicas that the masters do not know (first: replica {} of partition {}); \
                 nothing destroys them. Have the masters lost their newest state?",
                    n.record.addr,
                    unknown.len(),
                    first.replica,
                    first.partition
                )
                .into(),
            );
        }
    }
}

fn volume_problems(look: &Look<'_>, v: &Volume, out: &mut Vec<Problem>) {
    let name = &v.spec.name;
    match v.state {
        VolumeState::Creating => {
            let why = look.memory.creating.get(&v.id).map_or("its partitions are starting", |(_, why)| why.as_str());
            out.push(Problem::of_volume("", name, format!(" is being created: {why}")));
        }
        VolumeState::Deleting => {
            if let Some(why) = look.memory.deleting.get(&v.id) {
                out.push(Problem::of_volume(DELETING, name, format!(" is being deleted: {why}")));
            }
        }
        VolumeState::Ready => look.problems(v, out),
    }
}

#[cfg(test)]
mod tests {
    use super::is_open_way;

    #[test]
    fn only_plain_text_that_leaves_the_machine_is_named() {
        for open in ["http://minio", "http://10.0.0.9:9000", "http://[fd00::3]:9000", "http://[fd00::3]"] {
            assert!(is_open_way(open), "{open}");
        }
        for well in ["", "https://minio", "http://127.0.0.1:9000", "http://localhost", "http://[::1]", "http://[::1]:9"]
        {
            assert!(!is_open_way(well), "{well}");
        }
    }
}
