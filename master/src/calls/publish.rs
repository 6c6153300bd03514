//! Rights of nodes to mount volumes, for orchestrators that attach and detach.

use crate::core::{Halt, HaltResult, Leading, NS_PER_S, halt};
use fusefs_cluster_state::{ClusterCommand, ClusterOutcome, ClusterState, command};
use fusefs_types::{
    FsError, VolumeId,
    auth::MountClaim,
    cluster::{AccessMode, MasterReply, Publication, PublishSpec, VolumeState},
};
use std::time::Duration;
use tokio::time::Instant;

/// How long a detaching orchestrator waits for the fence. Partitions may be away because the node has no room for them,
/// and the orchestrator makes room only when it has detached its volumes: so detaching must end without them.
const FENCE_PATIENCE: Duration = Duration::from_secs(5);

impl Leading<'_> {
    pub(super) async fn add_mounter(&self, node: &str) -> HaltResult<MasterReply> {
        self.commit(ClusterCommand::AddMounter((node.to_owned(), self.now_ns()))).await?;
        Ok(MasterReply::Ok)
    }

    pub(super) async fn publish_volume(&self, spec: &PublishSpec) -> HaltResult<MasterReply> {
        if self.view(|s| writer_leaves(s, spec)) {
            return halt(FsError::Conflict, "the node that may write is still being fenced; try again");
        }
        match self.commit(ClusterCommand::Publish(spec.clone())).await? {
            ClusterOutcome::Publication(p) => Ok(MasterReply::Published(p)),
            _ => halt(FsError::Io, "the masters' log answered something else than was asked"),
        }
    }

    /// Replies when the publication's sessions have ended at every partition (PROTOCOL 11), or after
    /// [`FENCE_PATIENCE`]: then the fence is in the masters' log, and unreachable partitions get it when they return.
    /// Until all have it, the publication stays, and no other node gets a volume for one node (PROTOCOL 14).
    pub(super) async fn unpublish_volume(&self, volume: &str, part: &str, node: &str) -> HaltResult<MasterReply> {
        let (volume, part, node) = (volume.to_owned(), part.to_owned(), node.to_owned());
        let withdraw = command::Unpublish { volume, part, node, at_ns: self.now_ns() };
        self.commit(ClusterCommand::Unpublish(withdraw.clone())).await?;
        self.kick.notify_waiters();
        let until = Instant::now() + FENCE_PATIENCE;
        while self.still_fencing(&withdraw) {
            if !self.leads() {
                return Err(Halt::Again);
            }
            if Instant::now() >= until {
                let (volume, node) = (&withdraw.volume, &withdraw.node);
                tracing::warn!(volume, node, "detached; partitions that do not answer are fenced when they return");
                break;
            }
            self.news().await;
        }
        Ok(MasterReply::Ok)
    }

    fn still_fencing(&self, c: &command::Unpublish) -> bool {
        self.view(|s| {
            let Some(volume) = s.live_volume(&c.volume) else { return false };
            let mut left = s.publications_of(volume.id).filter(|p| p.ending && p.part == c.part);
            left.any(|p| c.node.is_empty() || p.node == c.node)
        })
    }

    /// A mount token for a publication that exists. The caller has the cluster token, which allows more.
    pub(super) async fn mount_token(&self, volume: &str, node: &str, generation: u64) -> HaltResult<MasterReply> {
        self.barrier().await?;
        let found = self.view(|s| {
            let volume = s.live_volume(volume)?.id;
            let held = |p: &Publication| p.node == node && p.generation == generation && !p.ending;
            s.publications_of(volume).any(held).then_some(volume)
        });
        let Some(volume) = found else {
            return halt(FsError::Fenced, "the volume is not attached to this node (any more)");
        };
        let expires_s = (self.now_ns() / NS_PER_S).saturating_add(self.settings.mount_token_s);
        let claim = MountClaim { volume, generation, node: node.to_owned(), expires_s };
        Ok(MasterReply::MountToken(self.common_token().map(|token| token.mount_token(&claim)).unwrap_or_default()))
    }

    /// Publications of a volume, 0 = of all. No node has a volume that is being deleted: its sessions are ended, and
    /// the records of its publications go with its partitions.
    pub(super) async fn list_publications(&self, volume: VolumeId) -> HaltResult<MasterReply> {
        self.barrier().await?;
        let wanted = |p: &&Publication| volume.0 == 0 || p.volume == volume;
        Ok(MasterReply::Publications(self.view(|s| {
            let deleting = |v| s.volume(v).is_none_or(|v| v.state == VolumeState::Deleting);
            let shown = |p: &Publication| Publication { ending: p.ending || deleting(p.volume), ..p.clone() };
            s.publications().filter(wanted).map(shown).collect()
        })))
    }
}

/// Whether the only node that may write has lost the volume and is not fenced yet. The next node would get the volume
/// for reading, and keep it like that.
fn writer_leaves(s: &ClusterState, c: &PublishSpec) -> bool {
    let Some(volume) = s.live_volume(&c.volume).map(|v| v.id) else { return false };
    let of_part = move || s.publications_of(volume).filter(move |p| p.part == c.part);
    let wants = c.mode == AccessMode::MultiNodeSingleWriter && !c.read_only && !of_part().any(|p| p.node == c.node);
    wants && of_part().any(|p| p.ending && p.writer)
}
