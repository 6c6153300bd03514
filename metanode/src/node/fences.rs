//! Learns what has ended while no process was running here: sessions (PROTOCOL 14), and replicas whose partitions were
//! recovered without them. The masters know both.

use super::Metanode;
use crate::replica::{
    Replica,
    machine::{Label, PartitionMachine},
};
use fusefs_raft_host::Group;
use fusefs_types::{
    PartitionId, ReplicaId, SessionId, VolumeId,
    cluster::{MasterCall, MasterReply, PartitionInfo},
};
use futures::{StreamExt, future::join_all, stream};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, sleep_until};

/// How long a metanode that starts waits for the masters. It serves without them: mounts go on while masters are away.
const MASTERS_PATIENCE: Duration = Duration::from_secs(2);
/// Volumes that it asks about at once.
const QUERIES_MAX: usize = 16;

impl Metanode {
    /// Learns which sessions were ended while this process was not there to be notified.
    pub(crate) async fn learn_fences(&self) {
        let volumes: BTreeSet<VolumeId> = self.all().iter().map(|r| r.volume).collect();
        let asking = stream::iter(volumes).for_each_concurrent(QUERIES_MAX, |v| async move {
            tokio::join!(self.learn_fences_of(v), self.drop_outlived(v));
        });
        if tokio::time::timeout(MASTERS_PATIENCE, asking).await.is_err() {
            tracing::warn!("no master says which sessions have ended: they are refused when one does");
        }
    }

    /// Takes replicas into service that were loaded after the node began to serve. They first learn the same.
    pub(crate) async fn adopt_late(self: &Arc<Self>, groups: Vec<Group<PartitionMachine>>) {
        let volume_of =
            |group: &Group<PartitionMachine>| Label::decode(&group.spec().label).map(|label| label.volume());
        let ask = |volume| async move {
            let calls = [MasterCall::ListSessions(volume), MasterCall::GetMap(volume)];
            (Some(volume), join_all(calls.map(|call| self.master(call))).await)
        };
        let volumes: BTreeSet<VolumeId> = groups.iter().filter_map(volume_of).collect();
        let asking = stream::iter(volumes).map(ask).buffered(QUERIES_MAX);
        let replies: BTreeMap<_, _> = asking.take_until(sleep_until(Instant::now() + MASTERS_PATIENCE)).collect().await;
        for group in groups {
            let (id, mut ended, mut is_left_out) = (group.spec().group, Vec::new(), false);
            for reply in replies.get(&volume_of(&group)).into_iter().flatten().flatten() {
                match reply {
                    MasterReply::Sessions(all) => {
                        ended.extend(all.iter().filter(|s| s.ending && s.attached.contains(&id)).map(|s| s.session));
                    }
                    MasterReply::Map(map) => {
                        is_left_out = map.partitions.iter().any(|p| p.id == id && is_outlived(&group, p))
                    }
                    _ => {}
                }
            }
            if is_left_out {
                self.abandon(id, group.spec().replica);
            } else {
                self.adopt_fenced(group, &ended);
            }
        }
    }

    /// Learns the ended sessions for a replica that joins, and has no vote yet. False: no master has replied, and the
    /// replica must not get a vote.
    pub(crate) async fn learn_fences_to_join(&self, volume: VolumeId) -> bool {
        tokio::time::timeout(MASTERS_PATIENCE, self.learn_fences_of(volume)).await.unwrap_or(false)
    }

    /// Returns whether a master has replied.
    async fn learn_fences_of(&self, volume: VolumeId) -> bool {
        match self.master(MasterCall::ListSessions(volume)).await {
            Ok(MasterReply::Sessions(sessions)) => {
                sessions.iter().filter(|s| s.is_suspended()).for_each(|s| self.sessions.suspend(s.session));
                for s in sessions.iter().filter(|s| s.ending) {
                    s.attached.iter().filter_map(|p| self.replica(*p)).for_each(|replica| replica.fence(s.session));
                }
                true
            }
            Ok(_) => false,
            Err(e) => {
                tracing::debug!(%volume, error = %e.error, "the masters do not list the volume's sessions");
                false
            }
        }
    }

    /// Learns the ended sessions for a replica that is to go on alone. It may lack the end of a session that the
    /// masters have forgotten since, so all sessions that they do not know are refused. False: no master has replied.
    pub(crate) async fn learn_lost_fences(&self, replica: &Replica) -> bool {
        // First these: the masters know a session before it is attached.
        let attached = replica.group.read(|m| m.partition().map(|p| p.attached()).unwrap_or_default());
        let asked = self.master(MasterCall::ListSessions(replica.volume));
        let Ok(Ok(MasterReply::Sessions(known))) = tokio::time::timeout(MASTERS_PATIENCE, asked).await else {
            return false;
        };
        let living: BTreeSet<SessionId> = known.iter().filter(|s| !s.ending).map(|s| s.session).collect();
        attached.into_iter().filter(|s| !living.contains(s)).for_each(|s| replica.fence(s));
        true
    }

    /// Takes replicas out of service whose partitions were recovered without them. If several return at once, they may
    /// elect a leader, and clients with an old map would ask it. The masters have them destroyed next. False: no master
    /// has replied.
    pub(crate) async fn drop_outlived(&self, volume: VolumeId) -> bool {
        let Ok(MasterReply::Map(map)) = self.master(MasterCall::GetMap(volume)).await else { return false };
        for p in &map.partitions {
            if let Some(here) = self.replica(p.id).filter(|here| is_outlived(&here.group, p)) {
                self.abandon(p.id, here.group.spec().replica);
            }
        }
        true
    }

    /// A replica that goes on under another number refuses the sessions that it has refused so far.
    pub(crate) fn pass_fences_on(&self, group: PartitionId, old: ReplicaId, new: ReplicaId) {
        let views = self.views.lock();
        if let (Some(old), Some(new)) = (views.get(&(group, old)), views.get(&(group, new))) {
            new.fenced.take_over(&old.fenced);
        }
    }
}

/// Whether a partition was recovered without this replica and its peers. That is logged.
fn is_outlived(group: &Group<PartitionMachine>, p: &PartitionInfo) -> bool {
    // Numbers only grow. Higher ones are here when a recovery is not in the map yet, or the masters' state went back.
    let (own, replica) = (group.members(), group.spec().replica);
    // Its log may not name the replica itself yet.
    let mut old = own.iter().map(|m| m.replica).chain([replica]);
    let is_outlived = !p.members.is_empty() && old.all(|old| p.members.iter().all(|now| old < now.replica));
    if is_outlived {
        tracing::warn!(partition = %p.id, %replica, "the partition runs without this replica and its peers");
    }
    is_outlived
}
