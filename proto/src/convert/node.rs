//! The master's commands to a metanode.

use super::{
    check,
    common::{self, list, need},
    image, look, ops, txn,
};
use crate::metanode::v1 as pb;
use bytes::Bytes;
use fusefs_types::{
    FsError, FsResult, Hlc, Ino, NodeId, ObjectId, PartitionId, ReplicaId, VolumeId,
    cluster::{GroupMembers, Learner, LogEnd, MemberChange, MembersAt, NodeCall, NodeReply, ReplicaSpec},
    limits,
    ops::{Envelope, Reply},
};

/// Most replicas of one group, far above real use.
const MEMBERS_MAX: usize = 64;

/// Replica to create, to the wire.
pub fn replica_spec(s: &ReplicaSpec) -> pb::ReplicaSpec {
    pb::ReplicaSpec {
        partition: s.partition.0,
        replica: s.replica.0,
        volume: s.volume.0,
        members: s.members.iter().map(common::member).collect(),
        ranges: s.ranges.iter().map(common::key_range).collect(),
        hash_key: Bytes::copy_from_slice(&s.hash_key),
        store: Some(common::store_record(&s.store)),
        credentials: Some(common::store_credentials(&s.credentials)),
    }
}

/// Replica to create, from the wire.
pub fn from_replica_spec(s: pb::ReplicaSpec) -> FsResult<ReplicaSpec> {
    Ok(ReplicaSpec {
        partition: PartitionId(s.partition),
        replica: ReplicaId(s.replica),
        volume: VolumeId(s.volume),
        members: list(s.members, MEMBERS_MAX, common::from_member)?,
        ranges: list(s.ranges, limits::PARTITIONS_MAX as usize, common::from_key_range)?,
        hash_key: s.hash_key[..].try_into().map_err(|_| FsError::Invalid)?,
        store: common::from_store_record(need(s.store)?)?,
        credentials: common::from_store_credentials(need(s.credentials)?)?,
    })
}

fn list_objects(partition: PartitionId, after: Option<&ObjectId>, limit: u32, living: bool) -> pb::ListObjects {
    pb::ListObjects { partition: partition.0, after: after.map(common::object_id), limit, living }
}

fn replica_ids(replicas: &[ReplicaId]) -> pb::ReplicaIds {
    pb::ReplicaIds { replicas: replicas.iter().map(|r| r.0).collect() }
}

fn from_replica_ids(replicas: Vec<u64>) -> FsResult<Vec<ReplicaId>> {
    list(replicas, MEMBERS_MAX, |r| Ok(ReplicaId(r)))
}

fn members_at(at: MembersAt) -> pb::MembersAt {
    pb::MembersAt { term: at.term, index: at.index }
}

/// An absent one is not a position: the first entry of a log is at 0.
fn from_members_at(at: Option<pb::MembersAt>) -> FsResult<MembersAt> {
    need(at).map(|at| MembersAt { term: at.term, index: at.index })
}

fn change_members(partition: PartitionId, at: MembersAt, change: &MemberChange) -> pb::ChangeMembers {
    use pb::change_members::Change as C;
    let change = match change {
        MemberChange::AddLearner(m) => C::AddLearner(common::member(m)),
        MemberChange::Voters(v) => C::Voters(replica_ids(v)),
        MemberChange::Settle => C::Settle(pb::Empty {}),
    };
    pb::ChangeMembers { partition: partition.0, at: Some(members_at(at)), change: Some(change) }
}

fn from_change_members(c: pb::ChangeMembers) -> FsResult<NodeCall> {
    use pb::change_members::Change as C;
    let change = match c.change.ok_or(FsError::UpgradeNeeded)? {
        C::AddLearner(m) => MemberChange::AddLearner(common::from_member(m)?),
        C::Voters(v) => MemberChange::Voters(from_replica_ids(v.replicas)?),
        C::Settle(_) => MemberChange::Settle,
    };
    Ok(NodeCall::ChangeMembers(PartitionId(c.partition), from_members_at(c.at)?, change))
}

fn group_members(m: &GroupMembers) -> pb::GroupMembers {
    pb::GroupMembers {
        at: Some(members_at(m.at)),
        settled: m.settled,
        voters: m.voters.iter().map(|v| replica_ids(v)).collect(),
        learners: m.learners.iter().map(|l| pb::Learner { replica: l.replica.0, behind: l.behind }).collect(),
        leader: m.leader.0,
        heard: replica_ids(&m.heard).replicas,
    }
}

fn from_group_members(m: pb::GroupMembers) -> FsResult<GroupMembers> {
    Ok(GroupMembers {
        at: from_members_at(m.at)?,
        settled: m.settled,
        voters: list(m.voters, MEMBERS_MAX, |v| from_replica_ids(v.replicas))?,
        learners: list(m.learners, MEMBERS_MAX, |l| Ok(Learner { replica: ReplicaId(l.replica), behind: l.behind }))?,
        leader: ReplicaId(m.leader),
        heard: from_replica_ids(m.heard)?,
    })
}

/// Command to the wire.
pub fn node_call(c: &NodeCall) -> pb::NodeCall {
    use pb::node_call::Call as C;
    let call = match c {
        NodeCall::CreateReplica(s) => C::CreateReplica(replica_spec(s)),
        NodeCall::DestroyReplica(p, r, n) => {
            let node = common::id128(n.0);
            C::DestroyReplica(pb::ReplicaName { partition: p.0, replica: r.0, node })
        }
        NodeCall::Command(p, i) => C::Command(pb::GroupCommand { partition: p.0, command: Some(txn::internal(i)) }),
        NodeCall::ListObjects(p, after, limit) => C::ListObjects(list_objects(*p, after.as_ref(), *limit, false)),
        NodeCall::LivingObjects(p, after, limit) => C::ListObjects(list_objects(*p, after.as_ref(), *limit, true)),
        NodeCall::Fsck(p) => C::Fsck(pb::GroupName { partition: p.0 }),
        NodeCall::Check(p, query) => C::Check(check::query(*p, query)),
        NodeCall::Digest(p) => C::Digest(pb::GroupName { partition: p.0 }),
        NodeCall::JoinReplica(s) => C::JoinReplica(replica_spec(s)),
        NodeCall::Members(p) => C::Members(pb::GroupName { partition: p.0 }),
        NodeCall::ChangeMembers(p, at, change) => C::ChangeMembers(change_members(*p, *at, change)),
        NodeCall::TransferLeader(p, r) => C::TransferLeader(pb::TransferLeader { partition: p.0, replica: r.0 }),
        NodeCall::RecoverReplica(p, old, new, end) => C::RecoverReplica(pb::RecoverReplica {
            partition: p.0,
            replica: old.0,
            new_replica: new.0,
            log_term: end.term,
            log_index: end.index,
        }),
        NodeCall::RestartReplica(p, r) => {
            C::RestartReplica(pb::ReplicaName { partition: p.0, replica: r.0, node: None })
        }
        NodeCall::CountTree(p, query) => C::CountTree(look::count_tree(*p, query)),
        NodeCall::Openers(p, ino) => C::Openers(look::inode_name(*p, *ino)),
        NodeCall::Loads => C::Loads(pb::Empty {}),
        NodeCall::Point(p, step) => C::Point(image::point_step(*p, step)),
        NodeCall::SeedReplica(s, seed) => C::SeedReplica(image::seed(replica_spec(s), seed)),
        NodeCall::ObjectLives(p, after, limit) => C::ObjectLives(list_objects(*p, after.as_ref(), *limit, false)),
        NodeCall::FilesOf(p, objects) => {
            C::FilesOf(pb::FilesOf { partition: p.0, objects: objects.iter().map(common::object_id).collect() })
        }
    };
    pb::NodeCall { call: Some(call) }
}

/// Command from the wire.
pub fn from_node_call(c: Option<pb::NodeCall>) -> FsResult<NodeCall> {
    use pb::node_call::Call as C;
    Ok(match c.and_then(|c| c.call).ok_or(FsError::UpgradeNeeded)? {
        C::CreateReplica(s) => NodeCall::CreateReplica(from_replica_spec(s)?),
        C::DestroyReplica(r) => {
            let node = NodeId(common::from_id128(r.node));
            NodeCall::DestroyReplica(PartitionId(r.partition), ReplicaId(r.replica), node)
        }
        C::Command(g) => NodeCall::Command(PartitionId(g.partition), txn::from_internal(g.command)?),
        C::ListObjects(l) => {
            let call = if l.living { NodeCall::LivingObjects } else { NodeCall::ListObjects };
            call(PartitionId(l.partition), l.after.map(common::from_object_id), l.limit)
        }
        C::Fsck(g) => NodeCall::Fsck(PartitionId(g.partition)),
        C::Check(c) => {
            let (partition, query) = check::from_query(c)?;
            NodeCall::Check(partition, query)
        }
        C::Digest(g) => NodeCall::Digest(PartitionId(g.partition)),
        C::JoinReplica(s) => NodeCall::JoinReplica(from_replica_spec(s)?),
        C::Members(g) => NodeCall::Members(PartitionId(g.partition)),
        C::ChangeMembers(c) => from_change_members(c)?,
        C::TransferLeader(h) => NodeCall::TransferLeader(PartitionId(h.partition), ReplicaId(h.replica)),
        C::RecoverReplica(r) => {
            let end = LogEnd { term: r.log_term, index: r.log_index };
            NodeCall::RecoverReplica(PartitionId(r.partition), ReplicaId(r.replica), ReplicaId(r.new_replica), end)
        }
        C::RestartReplica(r) => NodeCall::RestartReplica(PartitionId(r.partition), ReplicaId(r.replica)),
        C::CountTree(c) => {
            let (partition, query) = look::from_count_tree(c)?;
            NodeCall::CountTree(partition, query)
        }
        C::Openers(i) => NodeCall::Openers(PartitionId(i.partition), Ino(i.ino)),
        C::Loads(_) => NodeCall::Loads,
        C::Point(p) => NodeCall::Point(PartitionId(p.partition), image::from_point_step(p.step)?),
        C::SeedReplica(s) => {
            let (spec, seed) = image::from_seed(s)?;
            NodeCall::SeedReplica(from_replica_spec(spec)?, seed)
        }
        C::ObjectLives(l) => {
            NodeCall::ObjectLives(PartitionId(l.partition), l.after.map(common::from_object_id), l.limit)
        }
        C::FilesOf(f) => {
            NodeCall::FilesOf(PartitionId(f.partition), f.objects.into_iter().map(common::from_object_id).collect())
        }
    })
}

/// Reply to the wire.
pub fn node_reply(r: &NodeReply) -> pb::NodeReply {
    use pb::node_reply::Reply as R;
    let reply = match r {
        NodeReply::Ok => R::Ok(pb::Empty {}),
        NodeReply::Objects(o) => R::Objects(pb::Objects { objects: o.iter().map(common::object_id).collect() }),
        NodeReply::Problems(p, why) => {
            R::Problems(pb::Problems { problems: p.clone(), cause: super::cause::cause(*why) })
        }
        NodeReply::Checked(response) => R::Checked(check::reply(response)),
        NodeReply::Digest(applied, digest) => R::Digest(pb::DigestReply { applied: *applied, digest: *digest }),
        NodeReply::Members(m) => R::Members(group_members(m)),
        NodeReply::Tree(page) => R::Tree(look::tree(page)),
        NodeReply::Sessions(all) => R::Sessions(look::sessions(all)),
        NodeReply::Loads(all) => R::Loads(look::loads(all)),
        NodeReply::Held(stamp) => R::Held(stamp.0),
        NodeReply::Image(i) => R::Image(image::image(i)),
        NodeReply::Lives(all) => R::Lives(image::lives(all)),
        NodeReply::Files(all) => R::Files(image::files(all)),
    };
    pb::NodeReply { reply: Some(reply) }
}

/// Reply from the wire.
pub fn from_node_reply(r: pb::NodeReply) -> FsResult<NodeReply> {
    use pb::node_reply::Reply as R;
    Ok(match r.reply.ok_or(FsError::UpgradeNeeded)? {
        R::Ok(_) => NodeReply::Ok,
        R::Objects(o) => NodeReply::Objects(o.objects.into_iter().map(common::from_object_id).collect()),
        R::Problems(p) => NodeReply::Problems(
            p.problems.into_iter().map(common::text).collect::<FsResult<_>>()?,
            super::cause::from_cause(p.cause),
        ),
        R::Checked(a) => NodeReply::Checked(check::from_reply(a)?),
        R::Digest(d) => NodeReply::Digest(d.applied, d.digest),
        R::Members(m) => NodeReply::Members(from_group_members(m)?),
        R::Tree(page) => NodeReply::Tree(look::from_tree(page)?),
        R::Sessions(all) => NodeReply::Sessions(look::from_sessions(all)),
        R::Loads(all) => NodeReply::Loads(look::from_loads(all)),
        R::Held(stamp) => NodeReply::Held(Hlc(stamp)),
        R::Image(i) => NodeReply::Image(image::from_image(i)),
        R::Lives(all) => NodeReply::Lives(image::from_lives(all)?),
        R::Files(all) => NodeReply::Files(image::from_files(all)?),
    })
}

/// Command RPC to the wire.
pub fn node_request(e: &Envelope, c: &NodeCall) -> pb::NodeRequest {
    pb::NodeRequest { envelope: Some(common::envelope(e)), call: Some(node_call(c)) }
}

/// Command RPC from the wire.
pub fn from_node_request(r: pb::NodeRequest) -> FsResult<(Envelope, NodeCall)> {
    Ok((common::from_envelope(r.envelope)?, from_node_call(r.call)?))
}

/// Reply of a command RPC to the wire.
pub fn node_response(r: &Reply<NodeReply>) -> pb::NodeResponse {
    use pb::node_response::Result as R;
    let result = match &r.result {
        Ok(reply) => R::Reply(node_reply(reply)),
        Err(refusal) => R::Refusal(common::refusal(refusal)),
    };
    pb::NodeResponse { head: Some(ops::head(r.head)), result: Some(result) }
}

/// Reply of a command RPC from the wire.
pub fn from_node_response(r: pb::NodeResponse) -> FsResult<Reply<NodeReply>> {
    use pb::node_response::Result as R;
    let result = match need(r.result)? {
        R::Reply(reply) => Ok(reply),
        R::Refusal(refusal) => Err(refusal),
    };
    ops::from_parts((r.head, result), from_node_reply)
}
