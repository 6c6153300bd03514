//! The calls as the leader serves them.

mod backups;
mod causes;
mod clients;
mod clone_room;
mod coding;
mod eviction;
mod floor;
mod info;
mod left_journals;
mod masters;
mod moves;
mod nodes;
mod overview;
mod plain_text;
mod points;
mod publish;
mod recover;
pub(crate) mod replicas;
mod restore;
mod restore_plan;
mod sessions;
pub(crate) mod signing;
mod sources;
mod store_address;
mod store_faults;
mod stores;
mod suspension;
mod tokens;
mod undelete;
mod volumes;

pub(crate) use info::ASK_MASTER;

use crate::core::{Ask, HaltResult, Leading};
use fusefs_cluster_state::{ClusterCommand, ClusterState};
use fusefs_types::{
    ClusterId,
    cluster::{MasterCall, MasterReply},
    ops::Envelope,
};

impl Leading<'_> {
    /// Refuses programs below the floor and suspended sessions, and prepares a new cluster for its first call.
    async fn prepare_call(&self, envelope: &Envelope, call: &MasterCall) -> HaltResult<()> {
        floor::check_release(envelope, call)?;
        self.named().await?;
        self.reach_floor().await?;
        self.check_not_suspended(envelope, call)
    }

    /// Serves a call as the leader.
    pub(crate) async fn execute(&self, envelope: &Envelope, call: &MasterCall, ask: &Ask) -> HaltResult<MasterReply> {
        self.prepare_call(envelope, call).await?;
        match call {
            MasterCall::Register(node) => self.register(envelope, node).await,
            MasterCall::Heartbeat(h) => self.heartbeat(envelope, h).await,
            MasterCall::Info => self.info().await,
            MasterCall::AddStore(store) => self.add_store(store, false).await,
            MasterCall::ListStores => self.list_stores().await,
            MasterCall::ProbeStore(name) => self.probe_store(name).await,
            MasterCall::RemoveStore(name, force) => self.remove_store(name, *force, ask).await,
            MasterCall::SetDefaultStore(name) => self.set_default_store(name).await,
            MasterCall::RekeyStore(name, key) => Box::pin(self.rekey_store(name, key)).await,
            MasterCall::SetStoreAddress(store) => self.set_store_address(store).await,
            MasterCall::SetStoreSts(name, sts) => self.set_store_sts(name, sts.as_ref()).await,
            MasterCall::CreateVolume(spec) | MasterCall::CloneVolume(spec) => self.create_volume(spec, ask).await,
            MasterCall::GetVolume(name) => self.get_volume(name).await,
            MasterCall::ListVolumes => self.seen_by(envelope, self.list_volumes().await?),
            MasterCall::ExpandVolume(name, capacity, inodes) => self.expand_volume(name, *capacity, *inodes).await,
            MasterCall::DeleteVolume(name, force) => self.delete_volume(name, *force, false, ask).await,
            MasterCall::GetMap(volume) => self.get_map(envelope, *volume).await,
            MasterCall::OpenSession(request) => self.open_session(envelope, call, request).await,
            MasterCall::RenewSession(id, token, faults) => self.renew_session(envelope, *id, *token, faults).await,
            MasterCall::AttachSession(id, partition, token) => self.attach_session(*id, *partition, *token).await,
            MasterCall::CloseSession(id, token, leftovers) => self.close_session(*id, *token, *leftovers).await,
            MasterCall::RevokeSession(session) => self.revoke_session(*session, ask).await,
            MasterCall::EndSession(session, force) => self.end_session(*session, *force, ask).await,
            MasterCall::SessionsOf(partition) => self.sessions_of(*partition).await,
            MasterCall::ListSessions(volume) => self.seen_by(envelope, self.list_sessions(*volume).await?),
            MasterCall::StoreAccess(volume) => self.store_access(envelope, *volume).await,
            MasterCall::Sources(call) => Box::pin(self.source_call(call)).await,
            MasterCall::SourceAccess(volume, name) => Box::pin(self.source_access(envelope, *volume, name)).await,
            MasterCall::AddMounter(node) => self.add_mounter(node).await,
            MasterCall::PublishVolume(spec) => self.publish_volume(spec).await,
            MasterCall::UnpublishVolume(volume, part, node) => self.unpublish_volume(volume, part, node).await,
            MasterCall::ListPublications(volume) => self.publications_seen_by(envelope, *volume).await,
            MasterCall::MountToken(volume, node, generation) => self.mount_token(volume, node, *generation).await,
            MasterCall::OwnFaults
            | MasterCall::JoinMasters(_)
            | MasterCall::ProveNode(_)
            | MasterCall::CheckStore(..) => Ok(self.local(envelope, call).await?),
            MasterCall::DrainNode(node, on) => self.drain_node(node, *on).await,
            MasterCall::RemoveNode(node) => self.remove_node(node).await,
            MasterCall::ListPartitions(volume) => self.list_partitions(*volume).await,
            MasterCall::MoveReplica(partition, from, to) => self.move_replica(*partition, from, to).await,
            MasterCall::TransferLeader(partition, to) => self.transfer_leader(*partition, to).await,
            MasterCall::SetReplicas(volume, replicas) => self.set_replicas(volume, *replicas).await,
            MasterCall::ListMasters => self.list_masters().await,
            MasterCall::ChangeMasters(add, remove) => self.change_masters(add, remove).await,
            MasterCall::CreateToken(spec) => self.create_token(spec).await,
            MasterCall::ListTokens => self.list_tokens().await,
            MasterCall::RevokeToken(id) => self.revoke_token(*id).await,
            MasterCall::RecoverPartition(partition, on) => self.recover_partition(*partition, on).await,
            MasterCall::RestartReplica(partition, on) => self.restart_replica(*partition, on).await,
            MasterCall::SetPartitions(volume, partitions) => self.set_partitions(volume, *partitions).await,
            MasterCall::SetTrash(volume, seconds) => self.set_trash(volume, *seconds).await,
            MasterCall::Overview => self.overview().await,
            MasterCall::CreateSnapshot(volume, name, now) => self.create_snapshot(volume, name, *now, None).await,
            MasterCall::DeleteSnapshot(name) => self.delete_snapshot(name, ask).await,
            MasterCall::ListBackups => self.list_backups().await,
            MasterCall::SetBackup(volume, every, keep) => self.set_backup(volume, *every, *keep).await,
            MasterCall::Points(call) => Box::pin(self.point_call(call, ask)).await,
            MasterCall::PermitDeletion(partition) => self.permit_deletion(*partition).await,
            MasterCall::SetEvictAfter(volume, seconds) => self.set_evict_after(volume, *seconds).await,
            MasterCall::ReportBlockers(report) => self.take_blockers(report).await,
            MasterCall::Vouch(mount, attach) => self.vouch(*mount, *attach).await,
            MasterCall::MayReturn(request) => self.may_return(request).await,
            MasterCall::RequireTls(force) => self.require_tls(*force).await,
            MasterCall::ConfirmDead(r, watched_ms) => self.confirm_dead(envelope, call, r, *watched_ms).await,
        }
    }

    /// The first leader of a new cluster names it.
    pub(crate) async fn named(&self) -> HaltResult<ClusterId> {
        let name = self.view(ClusterState::cluster);
        if name.0 != 0 {
            return Ok(name);
        }
        self.commit(ClusterCommand::Init(ClusterId(self.rng.next_u128()))).await?;
        Ok(self.view(ClusterState::cluster))
    }
}
