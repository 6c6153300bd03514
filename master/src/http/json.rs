//! The JSON that users see. No secret and no hash key is ever in it.

use super::failure::{Failure, refused};
use fusefs_types::{
    FsError, RootDir, StoreId,
    cluster::{
        AccessStatus, ClusterInfo, Duty, MasterMember, MoveStatus, NodeFault, NodeStatus, PartitionStatus,
        ReplicaStatus, SessionStatus, StoreCoding, StoreKind, StoreRecord, StoreSse, VolumeMap, VolumeRecord,
        VolumeRemoval, VolumeSpec, VolumeState,
    },
    root::{ROOT_LABEL, parse_mode, parse_owner},
};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Body of POST /v1/stores.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewStore {
    name: String,
    kind: String,
    #[serde(default)]
    endpoint: String,
    #[serde(default)]
    region: String,
    #[serde(default)]
    bucket: String,
    #[serde(default)]
    prefix: String,
    #[serde(default)]
    path_style: bool,
    #[serde(default)]
    credential: String,
    #[serde(default)]
    sse: Option<String>,
    #[serde(default)]
    sse_key: Option<String>,
    #[serde(default)]
    encrypt: Option<String>,
    #[serde(default)]
    compress: Option<String>,
}

impl NewStore {
    pub(super) fn record(self) -> Result<StoreRecord, Failure> {
        let kind = match self.kind.as_str() {
            "s3" => StoreKind::S3,
            "dir" => StoreKind::Dir,
            "memory" => StoreKind::Memory,
            other => return Err(refused(FsError::Invalid, format!("kind {other:?}: s3, dir or memory"))),
        };
        let sse = StoreSse::given(self.sse.as_deref(), self.sse_key.as_deref());
        let sse = sse.map_err(|why| refused(FsError::Invalid, why))?;
        let record = StoreRecord {
            id: StoreId(0),
            name: self.name,
            kind,
            endpoint: self.endpoint,
            region: self.region,
            bucket: self.bucket,
            prefix: self.prefix,
            path_style: self.path_style,
            credential: self.credential,
            probe: Vec::new(),
        };
        let coding = StoreCoding::given(self.compress.as_deref(), self.encrypt.as_deref());
        Ok(record.asking_for(sse.as_ref()).with_coding(&coding.map_err(|why| refused(FsError::Invalid, why))?))
    }
}

/// Body of POST /v1/volumes.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewVolume {
    name: String,
    #[serde(default)]
    store: String,
    #[serde(default)]
    capacity: u64,
    #[serde(default)]
    inodes: u64,
    #[serde(default)]
    partitions: u32,
    #[serde(default)]
    replicas: u32,
    #[serde(default)]
    labels: BTreeMap<String, String>,
    /// Owner of the root directory, `UID` or `UID:GID`; default: root.
    #[serde(default)]
    owner: Option<String>,
    /// Its permission bits in octal; default: 0755.
    #[serde(default)]
    mode: Option<String>,
}

impl NewVolume {
    fn root(&self) -> Result<RootDir, Failure> {
        let mut root = RootDir::default();
        if let Some(owner) = &self.owner {
            let ids = parse_owner(owner).map_err(|_| {
                refused(FsError::Invalid, format!("owner {owner:?}: numbers, as in \"1000\" or \"1000:1000\""))
            })?;
            (root.uid, root.gid) = ids;
        }
        if let Some(mode) = &self.mode {
            root.mode = parse_mode(mode)
                .map_err(|_| refused(FsError::Invalid, format!("mode {mode:?}: octal, as in \"0755\"")))?;
        }
        Ok(root)
    }

    pub(super) fn spec(mut self) -> Result<VolumeSpec, Failure> {
        if self.owner.is_some() || self.mode.is_some() {
            self.labels.remove(ROOT_LABEL);
        }
        let root = self.root()?;
        let mut labels: Vec<_> = self.labels.into_iter().collect();
        root.add_to(&mut labels);
        Ok(VolumeSpec {
            name: self.name,
            store: self.store,
            capacity: self.capacity,
            inodes: self.inodes,
            partitions: self.partitions,
            replicas: self.replicas,
            labels,
        })
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewSchedule {
    #[serde(default)]
    pub backup_s: Option<u64>,
    #[serde(default)]
    pub backup_keep_s: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewUndeletion {
    #[serde(default)]
    pub name: Option<String>,
    #[serde(default)]
    pub family: Option<String>,
    #[serde(default)]
    pub point: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewSnapshot {
    pub volume: String,
    pub name: String,
    #[serde(default)]
    pub now: bool,
    #[serde(default)]
    pub replaces: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewToken {
    pub name: String,
    pub role: String,
    pub life_s: u64,
    #[serde(default)]
    pub volume: String,
    #[serde(default)]
    pub read_only: bool,
    #[serde(default)]
    pub node: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewAddress {
    pub endpoint: String,
    #[serde(default)]
    pub path_style: Option<bool>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewKey {
    pub key: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewSts {
    #[serde(default)]
    pub endpoint: String,
    #[serde(default)]
    pub role: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewDuration {
    pub seconds: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewPartitions {
    pub partitions: u32,
}

/// Body of POST /v1/volumes/NAME/expand. 0 = unlimited.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Size {
    pub(super) capacity: u64,
    #[serde(default)]
    pub(super) inodes: Option<u64>,
}

pub(super) fn store(s: &StoreRecord) -> Value {
    let kind = match s.kind {
        StoreKind::S3 => "s3",
        StoreKind::Dir => "dir",
        StoreKind::Memory => "memory",
    };
    let probe: Vec<Value> = s
        .probe
        .iter()
        .map(|c| json!({"name": c.name, "ok": c.ok, "required": c.required, "detail": c.detail}))
        .collect();
    json!({
        "id": s.id.0, "name": s.name, "kind": kind, "endpoint": s.endpoint, "region": s.region, "bucket": s.bucket,
        "prefix": s.prefix, "path_style": s.path_style, "credential": s.credential, "probe": probe,
    })
}

/// A store, with a flag for whether it is the default of new volumes that name none.
pub(super) fn store_in_list(s: &StoreRecord, default: StoreId) -> Value {
    let mut value = store(s);
    value["default"] = (s.id == default).into();
    value
}

pub(super) fn volume(v: &VolumeRecord) -> Value {
    let state = match v.state {
        VolumeState::Creating => "creating",
        VolumeState::Ready => "ready",
        VolumeState::Deleting => "deleting",
    };
    let (u, root) = (&v.usage, v.root());
    json!({
        "id": v.id.0, "name": v.name, "state": state, "store": v.store.0, "capacity": v.capacity, "inodes": v.inodes,
        "replicas": v.replicas, "redundancy": v.redundancy,
        "owner": format!("{}:{}", root.uid, root.gid), "mode": format!("{:04o}", root.mode),
        "labels": v.labels.iter().cloned().collect::<BTreeMap<_, _>>(),
        "backup": {
            "every_ms": v.backup.schedule.every_ms, "keep_ms": v.backup.schedule.keep_ms, "age_ms": v.backup.age_ms,
            "unsaved_ms": v.backup.unsaved_ms, "held_bytes": v.backup.held_bytes,
        },
        "usage": {
            "inodes": u.inodes, "bytes": u.bytes, "inline_bytes": u.inline_bytes, "transactions": u.transactions,
            "operations": u.operations, "orphans": u.orphans, "objects": u.objects, "object_bytes": u.stored_bytes,
            "object_bytes_live": u.live_bytes, "trash_inodes": u.trash_inodes, "trash_bytes": u.trash_bytes,
            "external_bytes": u.external_bytes,
        },
    })
}

pub(super) fn node(n: &NodeStatus) -> Value {
    let r = &n.record;
    let duty = n.duty.map(|duty| match duty {
        Duty::Drained => "drained",
        Duty::Leaving => "leaving",
    });
    json!({
        "id": r.id.to_string(), "addr": r.addr, "host": r.host, "zone": n.zone, "alive": n.alive,
        "silent_ms": n.silent_ms, "replicas": n.replicas, "leaders": n.leaders, "checkpoint_bytes": n.bytes,
        "state_bytes": n.state_bytes,
        "memory": r.memory, "memory_used": n.memory_used,
        "capacity": r.capacity, "disk_used": n.disk_used, "feature_level": r.feature_level,
        "duty": duty,
    })
}

fn moving(m: &MoveStatus) -> Value {
    json!({
        "partition": m.partition.0, "volume": m.volume, "from": m.from, "to": m.to, "why": m.why, "step": m.step,
        "received": m.received, "expected": m.expected, "left_s": m.left_s,
    })
}

fn replica(r: &ReplicaStatus) -> Value {
    json!({
        "replica": r.replica.0, "node": r.node.to_string(), "addr": r.addr, "leads": r.leads, "applied": r.applied,
        "state_bytes": r.state_bytes,
        "checkpoint_bytes": r.bytes, "log_term": r.log.term, "log_index": r.log.index, "trouble": r.trouble,
    })
}

pub(super) fn partition(p: &PartitionStatus) -> Value {
    json!({
        "id": p.id.0, "volume": p.volume, "members": p.members.iter().map(replica).collect::<Vec<_>>(),
        "moving": p.moving.as_ref().map(moving), "executed": p.executed,
    })
}

fn fault(f: &NodeFault) -> Value {
    let NodeFault { who, fault: f } = f;
    json!({"who": who, "key": f.key, "subject": f.subject, "text": f.text, "for_ms": f.for_ms})
}

fn removal(r: &VolumeRemoval) -> Value {
    json!({"id": r.volume.0, "name": r.name, "objects": r.objects, "removed": r.removed})
}

pub(super) fn master(m: &MasterMember) -> Value {
    let behind = Some(m.behind).filter(|n| *n != u64::MAX);
    json!({
        "addr": m.addr, "id": m.node.to_string(), "votes": m.votes, "leader": m.leads, "reachable": m.up,
        "behind": behind,
    })
}

pub(super) fn cluster(i: &ClusterInfo) -> Value {
    let masters: Vec<Value> = i
        .masters
        .iter()
        .map(|(addr, leader, reachable)| json!({"addr": addr, "leader": leader, "reachable": reachable}))
        .collect();
    json!({
        "cluster": i.cluster.to_string(), "masters": masters,
        "nodes": i.nodes.iter().map(node).collect::<Vec<_>>(),
        "volumes": i.volumes.iter().map(volume).collect::<Vec<_>>(),
        "problems": i.problem_lines(),
        "faults": i.faults.iter().map(fault).collect::<Vec<_>>(),
        "removals": i.removals.iter().map(removal).collect::<Vec<_>>(),
        "moves": i.moves.iter().map(moving).collect::<Vec<_>>(),
    })
}

pub(super) fn map(m: &VolumeMap) -> Value {
    let partitions: Vec<Value> = m
        .partitions
        .iter()
        .map(|p| {
            let ranges: Vec<Value> =
                p.ranges.iter().map(|r| json!({"start": r.start.ino.0, "end": r.end.ino.0})).collect();
            let members: Vec<Value> = p
                .members
                .iter()
                .map(|m| json!({"replica": m.replica.0, "node": m.node.to_string(), "addr": m.addr}))
                .collect();
            json!({"id": p.id.0, "ranges": ranges, "members": members, "leader": p.leader.map(|l| l.0)})
        })
        .collect();
    json!({"volume": m.volume.0, "generation": m.generation, "partitions": partitions})
}

pub(super) fn session(s: &SessionStatus, volume: &str) -> Value {
    json!({
        "session": s.session.to_string(), "volume": volume, "client": s.client, "leased": s.leased,
        "silent_ms": s.silent_ms, "ending": s.ending, "attach": s.token.attach, "incarnation": s.token.incarnation.0,
        "attached": s.attached.iter().map(|p| p.0).collect::<Vec<_>>(),
    })
}

/// An access token, without its secret.
pub fn token_json(t: &AccessStatus) -> Value {
    json!({
        "token": format!("{:016x}", t.claim.id),
        "name": t.note,
        "role": t.claim.role.name(),
        "volume": t.volume,
        "read_only": t.claim.read_only,
        "node": t.claim.node,
        "made_s": t.made_s,
        "expires_s": t.claim.expires_s,
        "trouble": t.trouble,
    })
}
