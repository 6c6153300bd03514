//! `apply`: one command, decided against the state. Each function checks everything first and changes afterwards, so
//! that a rejection has changed nothing.

mod clones;
mod eviction;
mod growth;
mod moves;
mod points;
mod publish;
mod retire;
mod session;
pub(crate) mod sources;
mod store;
mod tokens;
mod undelete;
mod volume;

pub use clones::CloneShape;
pub use growth::GrowthBugs;

use crate::{ClusterState, command::*, valid};
use fusefs_types::{ClusterId, FsError, cluster::NodeRecord};

impl ClusterState {
    /// Applies one command. Deterministic and total.
    pub fn apply(&mut self, command: &ClusterCommand) -> Applied {
        if command.level() > self.level {
            return reject(FsError::UpgradeNeeded, "not all masters know this command yet");
        }
        self.execute(command)
    }

    fn execute(&mut self, command: &ClusterCommand) -> Applied {
        match command {
            ClusterCommand::Init(cluster) => self.init(*cluster),
            ClusterCommand::RegisterNode(node) => self.register_node(node),
            ClusterCommand::ReserveStore => self.reserve_store(),
            ClusterCommand::AddStore(store) => self.add_store(store),
            ClusterCommand::SetStoreAddress(store) => self.set_store_address(store),
            ClusterCommand::ChangeMarkers(c) => self.change_markers(c),
            ClusterCommand::SetProbe((store, probe)) => self.set_probe(*store, probe),
            ClusterCommand::Rekey(store) => self.rekey(store),
            ClusterCommand::SetSigning((store, access)) => self.set_signing(*store, *access),
            ClusterCommand::AllowPlainText(is_allowed) => self.allow_plain_text(*is_allowed),
            ClusterCommand::SetSse((store, sse)) => self.set_sse(*store, sse),
            ClusterCommand::RemoveStore(c) => self.remove_store(c),
            ClusterCommand::SetDefaultStore(store) => self.set_default_store(*store),
            ClusterCommand::CreateVolume(c) => self.create_volume(c),
            ClusterCommand::ReplaceVolume(c) => self.replace_volume(c),
            ClusterCommand::VolumeReady(volume) => self.volume_ready(*volume),
            ClusterCommand::ExpandVolume(c) => self.expand_volume(c),
            ClusterCommand::DeleteVolume(c) => self.delete_volume(c),
            ClusterCommand::DeleteDetached(c) => self.delete_detached(c),
            ClusterCommand::VolumeGone(volume) => self.volume_gone(*volume),
            ClusterCommand::ReplicasDestroyed(replicas) => {
                replicas.iter().for_each(|r| _ = self.doomed.remove(r));
                Ok(ClusterOutcome::Ok)
            }
            ClusterCommand::RaiseNumbers((partition, replica)) => {
                self.next_partition = self.next_partition.max(partition.0);
                self.next_replica = self.next_replica.max(replica.0);
                Ok(ClusterOutcome::Ok)
            }
            ClusterCommand::GrantRange(partition) => self.grant_range(*partition),
            ClusterCommand::RangeDelivered((partition, grant)) => {
                if let Some(p) = self.partitions.get_mut(partition) {
                    p.undelivered.retain(|g| g != grant);
                }
                Ok(ClusterOutcome::Ok)
            }
            ClusterCommand::OpenSession(c) => self.open_session(c),
            ClusterCommand::OpenSessionWith((c, token)) => self.open_session_with(c, *token),
            ClusterCommand::AttachSession(c) => self.attach_session(c),
            ClusterCommand::Fence(c) => self.fence(c),
            ClusterCommand::EndSession(c) => self.end_session(c),
            ClusterCommand::SessionEnded(c) => self.session_ended(c),
            ClusterCommand::SweepDone((session, round)) => self.sweep_done(*session, *round),
            ClusterCommand::BumpAttach((volume, node)) => self.bump_attach(*volume, node),
            ClusterCommand::AddMounter((node, at_ns)) => self.add_mounter(node, *at_ns),
            ClusterCommand::Publish(c) => self.publish(c),
            ClusterCommand::Unpublish(c) => self.unpublish(c),
            ClusterCommand::SetLevel(level) => self.set_level(*level),
            ClusterCommand::StartMove(c) => self.start_move(c),
            ClusterCommand::FinishMove(c) => self.finish_move(c),
            ClusterCommand::AbandonMove(c) => self.abandon_move(c),
            ClusterCommand::SetDuty((node, duty)) => self.set_duty(*node, *duty),
            ClusterCommand::RemoveNode(node) => self.remove_node(*node),
            ClusterCommand::UpdateNode(node) => self.update_node(node),
            ClusterCommand::SetReplicas((volume, replicas)) => self.set_replicas(*volume, *replicas),
            ClusterCommand::SetZone((node, zone)) => self.set_zone(*node, zone),
            ClusterCommand::AddToken(token) => self.add_token(token),
            ClusterCommand::RevokeToken(id) => self.revoke_token(*id),
            ClusterCommand::SetTrash((volume, seconds)) => self.set_trash(*volume, *seconds),
            ClusterCommand::SetSts((store, sts)) => self.set_sts(*store, sts.as_ref()),
            ClusterCommand::Backup(command) => self.backup(command),
            ClusterCommand::Source(command) => self.change_sources(command),
            ClusterCommand::Growth(command) => self.grow(command),
            ClusterCommand::SetEvictAfter((volume, seconds)) => self.set_evict_after(*volume, *seconds),
            ClusterCommand::ExpireSession((session, at_ns)) => self.expire_session(*session, *at_ns),
        }
    }

    fn init(&mut self, cluster: ClusterId) -> Applied {
        if self.cluster.0 == 0 {
            self.cluster = cluster;
        }
        Ok(ClusterOutcome::Cluster(self.cluster))
    }

    fn register_node(&mut self, node: &NodeRecord) -> Applied {
        valid::node(node)?;
        let mut node = node.clone();
        if node.host.is_empty() {
            node.host = node.addr.rsplit_once(':').map_or(node.addr.as_str(), |(host, _)| host).to_owned();
        }
        let moved = self.nodes.get(&node.id).is_some_and(|old| old.addr != node.addr);
        let id = node.id;
        self.nodes.insert(id, node);
        if moved {
            // Clients learn the new address from a newer map.
            let hosted = self.partitions.values().filter(|p| p.members.iter().any(|(_, n)| *n == id));
            for volume in hosted.map(|p| p.volume).collect::<std::collections::BTreeSet<_>>() {
                if let Some(v) = self.volumes.get_mut(&volume) {
                    v.generation += 1;
                }
            }
        }
        Ok(ClusterOutcome::Ok)
    }
}
