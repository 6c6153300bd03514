//! Conversions of the records inside master calls and replies.

use super::{
    super::common::{
        cluster, from_key_range, from_labels, from_member, from_store_credentials, from_store_record, from_token,
        from_usage, id128, key_range, labels, list, member, mount, need, node, session, store_credentials,
        store_record, text, token, usage,
    },
    moves::{duty, from_duty, from_move_status, move_status},
};
use crate::convert::cause::from_cause;
use crate::master::v1 as pb;
use fusefs_types::problems::{FailedJob, Problem};
use fusefs_types::{
    FsError, FsResult, Ino, NodeId, PartitionId, ReplicaId, SessionId, StoreId, Token, VolumeId,
    cluster::{
        ClusterInfo, DiskSpace, Fault, Heartbeat, LogEnd, NodeFault, NodeRecord, NodeStatus, PartitionInfo,
        ReplicaReport, SessionAccess, SessionGrant, SessionRequest, SessionStatus, VolumeMap, VolumeRecord,
        VolumeRemoval, VolumeSpec, VolumeState,
    },
    problems::FAULTS_MAX,
};

/// Most items of one list.
const LIST_MAX: usize = 1 << 20;

/// A node id that must be present.
fn some_node(id: Option<crate::common::v1::Id128>) -> FsResult<NodeId> {
    let id = node(id);
    if id.0 == 0 { Err(FsError::Invalid) } else { Ok(id) }
}
/// Bytes of a session secret that a decoder accepts.
pub(super) const SECRET_MAX: usize = 1024;

/// Metanode record to the wire.
pub fn node_record(n: &NodeRecord) -> pb::NodeRecord {
    pb::NodeRecord {
        id: id128(n.id.0),
        addr: n.addr.clone(),
        host: n.host.clone(),
        capacity: n.capacity,
        memory: n.memory,
        feature_level: n.feature_level,
    }
}

/// Metanode record from the wire.
pub fn from_node_record(n: pb::NodeRecord) -> FsResult<NodeRecord> {
    Ok(NodeRecord {
        id: some_node(n.id)?,
        addr: text(n.addr)?,
        host: text(n.host)?,
        capacity: n.capacity,
        memory: n.memory,
        feature_level: n.feature_level,
    })
}

fn replica_report(r: &ReplicaReport) -> pb::ReplicaReport {
    pb::ReplicaReport {
        partition: r.partition.0,
        replica: r.replica.0,
        leader: r.leader,
        term: r.term,
        applied: r.applied,
        usage: Some(usage(&r.usage)),
        inos_left: r.inos_left,
        failed: r.failed.clone(),
        orphan_ms: r.orphan_ms,
        bytes: r.bytes,
        received: r.received,
        expected: r.expected,
        level: r.level,
        log_term: r.log.term,
        log_index: r.log.index,
        delegations: super::moves::delegations(r.delegations),
        content: r.content,
        dead_bytes: r.dead_bytes,
        memory: r.memory,
    }
}

fn from_replica_report(r: pb::ReplicaReport) -> FsResult<ReplicaReport> {
    Ok(ReplicaReport {
        partition: PartitionId(r.partition),
        replica: ReplicaId(r.replica),
        leader: r.leader,
        term: r.term,
        applied: r.applied,
        usage: r.usage.map(from_usage).unwrap_or_default(),
        inos_left: r.inos_left,
        failed: text(r.failed)?,
        orphan_ms: r.orphan_ms,
        bytes: r.bytes,
        received: r.received,
        expected: r.expected,
        level: r.level,
        log: LogEnd { term: r.log_term, index: r.log_index },
        delegations: super::moves::from_delegations(r.delegations),
        content: r.content,
        dead_bytes: r.dead_bytes,
        memory: r.memory,
    })
}

/// Heartbeat to the wire.
pub fn heartbeat(h: &Heartbeat) -> pb::Heartbeat {
    pb::Heartbeat {
        node: id128(h.node.0),
        memory_used: h.memory_used,
        disk_used: h.disk_used,
        disk: h.disk.map(|d| pb::DiskSpace { free: d.free, needed: d.needed }),
        replicas: h.replicas.iter().map(replica_report).collect(),
        faults: h.faults.iter().filter(|f| !f.is_of_plain_text()).map(fault).collect(),
        plain_text_notices: h.faults.iter().filter(|f| f.is_of_plain_text()).map(fault).collect(),
        addresses: h.addresses,
        sessions: h.sessions.iter().map(session_heard).collect(),
        orders: h.orders,
        zone: h.zone.clone(),
        suspended: h.suspended,
        takes_plain_text: h.takes_plain_text,
    }
}

fn session_heard(&(session, held): &(SessionId, Token)) -> pb::SessionHeard {
    pb::SessionHeard { session: id128(session.0), token: token(held) }
}

/// Heartbeat from the wire.
pub fn from_heartbeat(h: pb::Heartbeat) -> FsResult<Heartbeat> {
    Ok(Heartbeat {
        node: some_node(h.node)?,
        memory_used: h.memory_used,
        disk_used: h.disk_used,
        disk: h.disk.map(|d| DiskSpace { free: d.free, needed: d.needed }),
        replicas: list(h.replicas, LIST_MAX, from_replica_report)?,
        faults: faults([h.faults, h.plain_text_notices].concat())?,
        addresses: h.addresses,
        sessions: list(h.sessions, LIST_MAX, |s| Ok((session(s.session), from_token(s.token))))?,
        orders: h.orders,
        zone: text(h.zone)?,
        suspended: h.suspended,
        takes_plain_text: h.takes_plain_text,
    })
}

/// Fault to the wire.
pub(super) fn fault(f: &Fault) -> pb::Fault {
    let (job, cause) = f.job.as_ref().map(|job| (job.name.clone(), job.cause)).unzip();
    let cause = crate::convert::cause::cause(cause.flatten());
    pb::Fault { key: f.key.clone(), subject: f.subject.clone(), text: f.text.clone(), for_ms: f.for_ms, job, cause }
}

fn from_fault(f: pb::Fault) -> Fault {
    let job = f.job.map(|name| FailedJob { name, cause: from_cause(f.cause) });
    Fault { key: f.key, subject: f.subject, text: f.text, for_ms: f.for_ms, job }.cut()
}

/// One server's faults from the wire; texts that are too long are cut.
pub(super) fn faults(all: Vec<pb::Fault>) -> FsResult<Vec<Fault>> {
    list(all, FAULTS_MAX + 1, |f| Ok(from_fault(f)))
}

/// Addresses to the wire.
pub fn addresses(nodes: &[(NodeId, String)], digest: u64) -> pb::Addresses {
    let one = |(node, addr): &(NodeId, String)| pb::NodeAddress { node: id128(node.0), addr: addr.clone() };
    pb::Addresses { nodes: nodes.iter().map(one).collect(), digest }
}

/// Addresses from the wire.
pub fn from_addresses(a: pb::Addresses) -> FsResult<(Vec<(NodeId, String)>, u64)> {
    Ok((list(a.nodes, LIST_MAX, |n| Ok((some_node(n.node)?, text(n.addr)?)))?, a.digest))
}

fn node_status(n: &NodeStatus) -> pb::NodeStatus {
    pb::NodeStatus {
        record: Some(node_record(&n.record)),
        alive: n.alive,
        silent_ms: n.silent_ms,
        replicas: n.replicas,
        leaders: n.leaders,
        memory_used: n.memory_used,
        disk_used: n.disk_used,
        disk: n.disk.map(|d| pb::DiskSpace { free: d.free, needed: d.needed }),
        duty: duty(n.duty),
        zone: n.zone.clone(),
        bytes: n.bytes,
        state_bytes: n.state_bytes,
    }
}

fn from_node_status(n: pb::NodeStatus) -> FsResult<NodeStatus> {
    Ok(NodeStatus {
        record: from_node_record(need(n.record)?)?,
        alive: n.alive,
        silent_ms: n.silent_ms,
        replicas: n.replicas,
        leaders: n.leaders,
        memory_used: n.memory_used,
        disk_used: n.disk_used,
        disk: n.disk.map(|d| DiskSpace { free: d.free, needed: d.needed }),
        duty: from_duty(n.duty),
        zone: text(n.zone)?,
        bytes: n.bytes,
        state_bytes: n.state_bytes,
    })
}

fn removal(r: &VolumeRemoval) -> pb::VolumeRemoval {
    pb::VolumeRemoval { volume: r.volume.0, name: r.name.clone(), objects: r.objects, removed: r.removed }
}

fn from_removal(r: pb::VolumeRemoval) -> FsResult<VolumeRemoval> {
    Ok(VolumeRemoval { volume: VolumeId(r.volume), name: text(r.name)?, objects: r.objects, removed: r.removed })
}

/// Cluster info to the wire.
pub fn cluster_info(i: &ClusterInfo) -> pb::ClusterInfo {
    pb::ClusterInfo {
        cluster: id128(i.cluster.0),
        masters: i
            .masters
            .iter()
            .map(|(addr, leader, reachable)| pb::MasterStatus {
                addr: addr.clone(),
                leader: *leader,
                reachable: *reachable,
            })
            .collect(),
        nodes: i.nodes.iter().map(node_status).collect(),
        volumes: i.volumes.iter().map(volume_record).collect(),
        problems: i.problem_lines(),
        problem_kinds: i
            .problems
            .iter()
            .map(|p| pb::ProblemKind { key: p.key.clone(), subject: p.subject.clone() })
            .collect(),
        faults: i.faults.iter().map(|f| pb::NodeFault { who: f.who.clone(), fault: Some(fault(&f.fault)) }).collect(),
        removals: i.removals.iter().map(removal).collect(),
        moves: i.moves.iter().map(move_status).collect(),
    }
}

fn from_problems(lines: Vec<String>, kinds: Vec<pb::ProblemKind>) -> FsResult<Vec<Problem>> {
    let kinds = kinds.into_iter().chain(std::iter::repeat_with(Default::default));
    list(lines.into_iter().zip(kinds).collect(), LIST_MAX, |(line, kind): (String, pb::ProblemKind)| {
        Ok(Problem { key: text(kind.key)?, subject: text(kind.subject)?, text: text(line)? })
    })
}

/// Cluster info from the wire.
pub fn from_cluster_info(i: pb::ClusterInfo) -> FsResult<ClusterInfo> {
    Ok(ClusterInfo {
        cluster: cluster(i.cluster),
        masters: list(i.masters, LIST_MAX, |m| Ok((text(m.addr)?, m.leader, m.reachable)))?,
        nodes: list(i.nodes, LIST_MAX, from_node_status)?,
        volumes: list(i.volumes, LIST_MAX, from_volume_record)?,
        problems: from_problems(i.problems, i.problem_kinds)?,
        faults: list(i.faults, LIST_MAX, |f| {
            Ok(NodeFault { who: text(f.who)?, fault: f.fault.map(from_fault).ok_or(FsError::Invalid)? })
        })?,
        removals: list(i.removals, LIST_MAX, from_removal)?,
        moves: list(i.moves, LIST_MAX, from_move_status)?,
    })
}

/// Volume parameters to the wire.
pub fn volume_spec(s: &VolumeSpec) -> pb::VolumeSpec {
    pb::VolumeSpec {
        name: s.name.clone(),
        store: s.store.clone(),
        capacity: s.capacity,
        inodes: s.inodes,
        partitions: s.partitions,
        replicas: s.replicas,
        labels: labels(&s.labels),
    }
}

/// Volume parameters from the wire.
pub fn from_volume_spec(s: pb::VolumeSpec) -> FsResult<VolumeSpec> {
    Ok(VolumeSpec {
        name: text(s.name)?,
        store: text(s.store)?,
        capacity: s.capacity,
        inodes: s.inodes,
        partitions: s.partitions,
        replicas: s.replicas,
        labels: from_labels(s.labels)?,
    })
}

fn volume_state(s: VolumeState) -> i32 {
    match s {
        VolumeState::Creating => pb::VolumeState::Creating,
        VolumeState::Ready => pb::VolumeState::Ready,
        VolumeState::Deleting => pb::VolumeState::Deleting,
    }
    .into()
}

fn from_volume_state(s: i32) -> FsResult<VolumeState> {
    match pb::VolumeState::try_from(s) {
        Ok(pb::VolumeState::Creating) => Ok(VolumeState::Creating),
        Ok(pb::VolumeState::Ready) => Ok(VolumeState::Ready),
        Ok(pb::VolumeState::Deleting) => Ok(VolumeState::Deleting),
        Ok(pb::VolumeState::Unspecified) | Err(_) => Err(FsError::Invalid),
    }
}

/// Volume record to the wire.
pub fn volume_record(v: &VolumeRecord) -> pb::VolumeRecord {
    pb::VolumeRecord {
        id: v.id.0,
        name: v.name.clone(),
        state: volume_state(v.state),
        store: v.store.0,
        capacity: v.capacity,
        inodes: v.inodes,
        replicas: v.replicas,
        hash_key: bytes::Bytes::copy_from_slice(&v.hash_key),
        redundancy: v.redundancy.clone(),
        labels: labels(&v.labels),
        usage: Some(usage(&v.usage)),
        missing: v.missing,
        backup: super::backup::backup_state(&v.backup),
    }
}

/// Volume record from the wire.
pub fn from_volume_record(v: pb::VolumeRecord) -> FsResult<VolumeRecord> {
    Ok(VolumeRecord {
        id: VolumeId(v.id),
        name: text(v.name)?,
        state: from_volume_state(v.state)?,
        store: StoreId(v.store),
        capacity: v.capacity,
        inodes: v.inodes,
        replicas: v.replicas,
        missing: v.missing,
        hash_key: v.hash_key.as_ref().try_into().map_err(|_| FsError::Invalid)?,
        redundancy: text(v.redundancy)?,
        labels: from_labels(v.labels)?,
        usage: v.usage.map(from_usage).unwrap_or_default(),
        backup: super::backup::from_backup_state(v.backup),
    })
}

fn partition_info(p: &PartitionInfo) -> pb::PartitionInfo {
    pb::PartitionInfo {
        id: p.id.0,
        volume: p.volume.0,
        ranges: p.ranges.iter().map(key_range).collect(),
        members: p.members.iter().map(member).collect(),
        leader: p.leader.map(|r| r.0),
    }
}

fn from_partition_info(p: pb::PartitionInfo) -> FsResult<PartitionInfo> {
    Ok(PartitionInfo {
        id: PartitionId(p.id),
        volume: VolumeId(p.volume),
        ranges: list(p.ranges, LIST_MAX, from_key_range)?,
        members: list(p.members, 64, from_member)?,
        leader: p.leader.map(ReplicaId),
    })
}

/// Partition map to the wire.
pub fn volume_map(m: &VolumeMap) -> pb::VolumeMap {
    pb::VolumeMap {
        volume: m.volume.0,
        generation: m.generation,
        partitions: m.partitions.iter().map(partition_info).collect(),
    }
}

/// Partition map from the wire.
pub fn from_volume_map(m: pb::VolumeMap) -> FsResult<VolumeMap> {
    Ok(VolumeMap {
        volume: VolumeId(m.volume),
        generation: m.generation,
        partitions: list(m.partitions, LIST_MAX, from_partition_info)?,
    })
}

/// Session request to the wire.
pub fn session_request(r: &SessionRequest) -> pb::SessionRequest {
    pb::SessionRequest {
        volume: r.volume.clone(),
        mount: id128(r.mount.0),
        session: id128(r.session.0),
        token: token(r.token),
        client: r.client.clone(),
        read_only: r.read_only,
    }
}

/// Session request from the wire.
pub fn from_session_request(r: pb::SessionRequest) -> FsResult<SessionRequest> {
    Ok(SessionRequest {
        volume: text(r.volume)?,
        mount: mount(r.mount),
        session: session(r.session),
        token: from_token(r.token),
        client: text(r.client)?,
        read_only: r.read_only,
    })
}

/// Session grant to the wire.
pub fn session_grant(g: &SessionGrant) -> pb::SessionGrant {
    pb::SessionGrant {
        cluster: id128(g.cluster.0),
        session: id128(g.session.0),
        token: token(g.token),
        secret: g.secret.clone(),
        lease_ms: g.lease_ms,
        volume: Some(volume_record(&g.volume)),
        map: Some(volume_map(&g.map)),
        store: Some(store_record(&g.store)),
        credentials: Some(store_credentials(&g.credentials)),
        root: g.root.0,
        credit_bytes: g.credit.0,
        credit_inodes: g.credit.1,
    }
}

/// Session grant from the wire.
pub fn from_session_grant(g: pb::SessionGrant) -> FsResult<SessionGrant> {
    if g.secret.len() > SECRET_MAX {
        return Err(FsError::Invalid);
    }
    Ok(SessionGrant {
        cluster: cluster(g.cluster),
        session: session(g.session),
        token: from_token(g.token),
        secret: g.secret,
        lease_ms: g.lease_ms,
        volume: from_volume_record(need(g.volume)?)?,
        map: from_volume_map(need(g.map)?)?,
        store: from_store_record(need(g.store)?)?,
        credentials: from_store_credentials(need(g.credentials)?)?,
        root: Ino(g.root),
        credit: (g.credit_bytes, g.credit_inodes),
    })
}

/// Session status to the wire.
pub fn session_status(s: &SessionStatus) -> pb::SessionStatus {
    let access = |a: &SessionAccess| pb::SessionAccess { token: a.token, name: a.name.clone(), suspended: a.suspended };
    pb::SessionStatus {
        session: id128(s.session.0),
        volume: s.volume.0,
        token: token(s.token),
        client: s.client.clone(),
        leased: s.leased,
        attached: s.attached.iter().map(|p| p.0).collect(),
        ending: s.ending,
        silent_ms: s.silent_ms,
        access: s.access.as_ref().map(access),
    }
}

/// Session status from the wire.
pub fn from_session_status(s: pb::SessionStatus) -> FsResult<SessionStatus> {
    let access =
        |a: pb::SessionAccess| text(a.name).map(|name| SessionAccess { token: a.token, name, suspended: a.suspended });
    Ok(SessionStatus {
        session: session(s.session),
        volume: VolumeId(s.volume),
        token: from_token(s.token),
        client: text(s.client)?,
        leased: s.leased,
        attached: s.attached.into_iter().map(PartitionId).collect(),
        ending: s.ending,
        silent_ms: s.silent_ms,
        access: s.access.map(access).transpose()?,
    })
}
