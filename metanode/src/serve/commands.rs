//! Commands from the masters.

use super::write::deadline;
use crate::{
    node::{Metanode, blob_path},
    replica::machine::Label,
};
use fusefs_meta_state::Asked;
use fusefs_raft_host::{GroupSpec, HostError};
use fusefs_types::{
    FsError, NodeId, ObjectId, PartitionId, ReplicaId, SessionId, Token, VolumeId,
    cluster::{Member, NodeCall, NodeReply, ReplicaSpec},
    limits,
    ops::{Envelope, Refusal},
    quota::QuotaStep,
    txn::Internal,
};
use std::{collections::BTreeSet, sync::Arc};
use tokio::time::Instant;

/// Which delegated directories a command may have to wait for.
fn needs(command: &Internal) -> Option<Asked<'_>> {
    match command {
        Internal::Mend(mend) => Some(Asked::Mend(mend)),
        Internal::Quota(QuotaStep::RootDir { root_dir: dir, .. } | QuotaStep::Unsort { dir }) => {
            Some(Asked::Directory(*dir))
        }
        _ => None,
    }
}

impl Metanode {
    /// Executes a request of the master, or passes it on to the metanode that the master cannot reach.
    ///
    /// A request may come twice, by two routes or late. Replicas are made and destroyed by number, and a destroyed one
    /// never comes back. Commands carry the session, token or generation that they are about, and membership changes
    /// carry the log position of the members that they change. The rest are queries.
    pub async fn call(self: &Arc<Self>, mut envelope: Envelope, call: NodeCall) -> Result<NodeReply, Refusal> {
        self.admit_cluster(&envelope)?;
        if !envelope.relay.is_empty() {
            let node = std::mem::take(&mut envelope.relay);
            return self.pass(&node, self.outside.pass_command(&node, envelope, &call)).await.result;
        }
        match call {
            NodeCall::CreateReplica(spec) => self.take_replica(spec, false).await,
            NodeCall::DestroyReplica(group, replica, node) => self.destroy_replica(group, replica, node).await,
            NodeCall::Command(group, internal) => self.command(group, internal, &envelope).await,
            NodeCall::ListObjects(group, after, limit) => self.objects(group, after, limit, false).await,
            NodeCall::LivingObjects(group, after, limit) => self.objects(group, after, limit, true).await,
            NodeCall::Fsck(group) => self.fsck(group).await,
            NodeCall::Check(group, query) => self.check(group, query).await,
            NodeCall::JoinReplica(spec) => self.join_replica(spec).await,
            NodeCall::Members(group) => self.members(group).await,
            NodeCall::ChangeMembers(group, at, change) => self.change_members(group, at, change).await,
            NodeCall::TransferLeader(group, to) => self.transfer_leader(group, to).await,
            NodeCall::RecoverReplica(group, old, new, end) => self.recover_replica(group, old, new, end).await,
            NodeCall::RestartReplica(group, replica) => self.restart_replica(group, replica).await,
            NodeCall::CountTree(group, query) => self.count_tree(group, query).await,
            NodeCall::Openers(group, ino) => self.openers(group, ino).await,
            NodeCall::Loads => Ok(NodeReply::Loads(self.sessions.loads.list())),
            NodeCall::Point(group, step) => self.point_step(group, step).await,
            NodeCall::SeedReplica(spec, seed) => self.seed_replica(spec, *seed).await,
            NodeCall::ObjectLives(group, after, limit) => self.object_lives(group, after, limit).await,
            NodeCall::FilesOf(group, objects) => self.files_of(group, objects).await,
            NodeCall::Digest(group) => {
                let replica = self.replica(group).ok_or(FsError::NotFound)?;
                let (applied, digest) = replica.group.read(|m| m.digest())?;
                // A replica that stopped inside an entry has applied a part of it.
                if replica.group.status().stopped.is_some() {
                    return Err(FsError::Unavailable.into());
                }
                Ok(NodeReply::Digest(applied, digest))
            }
        }
    }

    async fn destroy_replica(
        &self,
        group: PartitionId,
        replica: ReplicaId,
        node: NodeId,
    ) -> Result<NodeReply, Refusal> {
        if node.0 != 0 && node != self.identity.node {
            tracing::warn!(%group, %replica, %node, "refused to destroy a replica that another node has");
            return Err(FsError::NotFound.into());
        }
        let _changing = self.changing.lock().await;
        self.abandon(group, replica);
        if self.replica(group).is_none() {
            self.images.forget(group);
        }
        // A volume without a replica here needs no connections to its store.
        let here: BTreeSet<VolumeId> = self.all().iter().map(|r| r.volume).collect();
        self.stores.keep(&here);
        self.host.destroy_group(group, replica).await.map_err(|e| host_error(&e))?;
        if let Some(dir) = &self.blob_dir {
            let _ = std::fs::remove_dir_all(blob_path(dir, group, replica));
        }
        Ok(NodeReply::Ok)
    }

    /// Whether this node may have the replica. A number that was given out twice must never join two volumes. One that
    /// `joins` is told of the present members, which differ each time.
    fn check_spec(&self, spec: &ReplicaSpec, label: &Label, joins: bool) -> Result<(), String> {
        let own = spec.members.iter().find(|m| m.replica == spec.replica);
        if own.is_none_or(|m| m.node != self.identity.node) {
            return Err(format!("it is meant for another node than {}", self.identity.node));
        }
        // Those of one volume have passed this check against each other.
        for replica in self.replica(spec.partition).into_iter().chain(self.one_of(spec.volume)) {
            let here = replica.group.spec();
            let Some(old) = Label::decode(&here.label) else { continue };
            if here.group == spec.partition && here.replica != spec.replica {
                return Err(format!("replica {} of the same partition is here", here.replica));
            }
            let nodes = |members: &[Member]| members.iter().map(|m| (m.replica, m.node)).collect::<BTreeSet<_>>();
            let others = || !joins && nodes(&replica.group.members()) != nodes(&spec.members);
            if here.group == spec.partition && (old != *label || others()) {
                return Err(format!("a replica of this number is here, of volume {} and made otherwise", old.volume()));
            }
            if !old.same_volume(label) {
                return Err(format!(
                    "another volume with the number {} has partition {} here",
                    spec.volume, here.group
                ));
            }
        }
        Ok(())
    }

    /// Whether there is room for one more replica. The masters place a volume by themselves, and it begins empty: it is
    /// only counted. One that `joins` brings the state of its group, and a full node refuses that.
    fn check_room(&self, spec: &ReplicaSpec, joins: bool) -> Result<(), Refusal> {
        let why = if self.groups.read().len() >= limits::REPLICAS_PER_NODE_MAX {
            "this node has as many as it may"
        } else if joins && self.room.is_short() {
            "this node is short of memory or disk"
        } else if joins && !self.host.loading_groups().is_empty() {
            "this node does not know yet how much memory its replicas take"
        } else {
            return Ok(());
        };
        tracing::error!(partition = %spec.partition, why, "refused to create a replica");
        Err(FsError::NoSpace.into())
    }

    /// Refuses a replica that this node must not have. True: it is here already.
    pub(super) fn admit_replica(&self, spec: &ReplicaSpec, joins: bool) -> Result<bool, Refusal> {
        let label = Label::new(spec.volume, &spec.ranges, spec.hash_key);
        if let Err(why) = self.check_spec(spec, &label, joins) {
            tracing::error!(partition = %spec.partition, replica = %spec.replica, volume = %spec.volume, why,
                "refused to create a replica: have the masters forgotten what they knew?");
            return Err(FsError::Exists.into());
        }
        let here = self.replica(spec.partition).is_some();
        if !here {
            self.check_room(spec, joins)?;
        }
        Ok(here)
    }

    /// Makes a replica, unless it is here: one that bootstraps its group with the others, or `joins` an old group.
    pub(super) async fn take_replica(self: &Arc<Self>, spec: ReplicaSpec, joins: bool) -> Result<NodeReply, Refusal> {
        let label = Label::new(spec.volume, &spec.ranges, spec.hash_key);
        // One at a time: two tries of the same command must not both take the replica into service.
        let _changing = self.changing.lock().await;
        let here = self.admit_replica(&spec, joins)?;
        match self.open_store(spec.volume, &spec.store, &spec.credentials) {
            Ok(store) => self.stores.put(spec.volume, store),
            // Only background work needs it, and that asks the master again.
            Err(error) => tracing::warn!(volume = %spec.volume, %error, "object store cannot be opened"),
        }
        if here {
            return Ok(NodeReply::Ok);
        }
        let is_known = spec.members.iter().all(|m| m.node == self.identity.node || self.host.is_peer(m.node));
        let spec =
            GroupSpec { group: spec.partition, replica: spec.replica, members: spec.members, label: label.encode() };
        let made = if joins { self.host.join_group(spec).await } else { self.host.create_group(spec).await };
        self.adopt(made.map_err(|e| host_error(&e))?);
        if !is_known {
            self.meet();
        }
        Ok(NodeReply::Ok)
    }

    async fn command(&self, group: PartitionId, internal: Internal, envelope: &Envelope) -> Result<NodeReply, Refusal> {
        let replica = self.replica(group).ok_or(FsError::NotFound)?;
        if let Internal::ShrinkTrash { names, bytes } = internal {
            replica.shrink_trash(names, bytes).await?;
            return Ok(NodeReply::Ok);
        }
        let ended = match &internal {
            Internal::EndSession { session, .. } => Some(*session),
            _ => None,
        };
        if let Internal::EndSession { session, .. } | Internal::Fence { session, token: Token::FINAL } = internal {
            replica.fence(session);
        }
        let end = deadline(envelope);
        loop {
            let done = replica.internal(internal.clone(), envelope.hlc).await;
            if let (Some(asked), Err(r)) = (needs(&internal), &done)
                && r.error == FsError::Conflict
                && self.wait_for_return(&replica, (asked, SessionId(0)), end).await?
            {
                continue;
            }
            // A session that leaves much behind ends in many commands.
            let more = matches!(&done, Err(r) if r.error == FsError::Conflict)
                && ended.is_some_and(|s| replica.group.read(|m| m.partition().is_ok_and(|p| p.is_leaving(s))));
            if !more || Instant::now() >= end {
                done?;
                break;
            }
        }
        if let Some(session) = ended {
            replica.fence_logged(session);
            replica.open_files.lock().end(session);
            replica.slow_wake.notify_one();
        }
        Ok(NodeReply::Ok)
    }

    async fn objects(
        &self,
        group: PartitionId,
        after: Option<ObjectId>,
        limit: u32,
        living: bool,
    ) -> Result<NodeReply, Refusal> {
        let replica = self.replica(group).ok_or(FsError::NotFound)?;
        replica.barrier().await?;
        let limit = limit.clamp(1, 65_536) as usize;
        let list = replica.group.read(|m| {
            let partition = m.partition()?;
            let mut list = partition.objects(after, limit);
            list.retain(|id| !living || partition.uses(id));
            Ok::<_, FsError>(list)
        })?;
        Ok(NodeReply::Objects(list))
    }
}

pub(super) fn host_error(e: &HostError) -> Refusal {
    let error = match e {
        HostError::Destroyed(..) => FsError::Exists,
        HostError::Invalid(_) => FsError::Invalid,
        HostError::Foreign(_) => FsError::WrongCluster,
        HostError::Damaged(_) => FsError::Corrupt,
        HostError::Io(_) | HostError::Stopped(_) => FsError::Io,
    };
    tracing::warn!(error = %e, "the host refused a command from the master");
    error.into()
}
