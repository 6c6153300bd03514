//! Deleting -> gone: after the sessions have ended, the volume's objects are deleted, then its replicas are destroyed.

use crate::core::Leading;
use fusefs_cluster_state::{ClusterCommand, record::Volume};
use fusefs_data_path::{ObjectStore, object::Kept};
use fusefs_types::{
    Hlc, ObjectId, PartitionId, ReplicaId, VolumeId,
    cluster::{NodeCall, NodeReply, VolumeState},
};
use futures::future::join_all;
use std::sync::Arc;

/// Object ids asked for at once, and keys deleted at once (S3 takes 1000).
pub(super) const PAGE: u32 = 1000;
/// Objects that could not be deleted are tried again after this.
const LOCKED_NS: u64 = 600_000_000_000;
/// Most of them that are remembered for the message.
const KEPT_MAX: usize = 1000;

impl Leading<'_> {
    pub(super) async fn delete_pass(&self) {
        let deleting: Vec<Volume> =
            self.view(|s| s.volumes().filter(|v| v.state == VolumeState::Deleting).cloned().collect());
        {
            let mut memory = self.memory.lock();
            memory.deleting.retain(|id, _| deleting.iter().any(|v| v.id == *id));
            memory.locked.retain(|id, _| deleting.iter().any(|v| v.id == *id));
            memory.removed.retain(|id, _| deleting.iter().any(|v| v.id == *id));
        }
        for v in deleting {
            if self.memory.lock().locked.get(&v.id).is_some_and(|until| *until > self.clock.boot_ns()) {
                continue;
            }
            match self.delete_volume_step(&v).await {
                Ok(()) => {
                    self.memory.lock().deleting.remove(&v.id);
                }
                Err(why) => {
                    self.memory.lock().deleting.insert(v.id, why);
                }
            }
        }
    }

    async fn delete_volume_step(&self, v: &Volume) -> Result<(), String> {
        let sessions = self.view(|s| s.sessions().filter(|x| x.volume == v.id).count());
        if sessions > 0 {
            return Err(format!("{sessions} sessions are being ended"));
        }
        // Its objects stay until the catalog has dropped its backups, and as long as its other points need them.
        let points = self.view(|s| {
            let (family, branch) = s.branch_of(v.id)?;
            Some((family.id, !family.is_published(), !branch.points.is_empty()))
        });
        match points {
            Some((_, true, true)) => {
                let memory = self.memory.lock();
                let why = self.view(|s| memory.backup.obstacle(s, v.id).map(str::to_owned));
                return Err(why.unwrap_or_else(|| "its backups are being dropped".into()));
            }
            Some((_, false, true)) => return self.retire(v).await,
            Some((family, ..)) => drop(self.open_checked(family).await?),
            None => {}
        }
        // A volume that was never ready has no objects, and perhaps not even partitions that could be asked.
        if v.served {
            let store = self.view(|s| s.store_of(v.id, v.store)).ok_or("its store is unknown")?;
            let store = self.stores.open(&store).await.map_err(|r| r.message)?;
            let mut kept = Vec::new();
            self.memory.lock().removed.remove(&v.id); // each try begins with the first object
            for (position, p) in v.partitions.iter().enumerate() {
                let floor = self.view(|s| s.needs(v.id, position).floor);
                self.delete_objects(v.id, (*p, floor), &store, &mut kept).await?;
            }
            if let Some((key, error)) = kept.first() {
                let until = self.clock.boot_ns().saturating_add(LOCKED_NS);
                self.memory.lock().locked.insert(v.id, until);
                let many = if kept.len() < KEPT_MAX { "" } else { " or more" };
                return Err(format!(
                    "{}{many} of its objects cannot be deleted, for example {key}: {error}",
                    kept.len()
                ));
            }
        }
        self.commit(ClusterCommand::VolumeGone(v.id)).await.map_err(|_| "no quorum of masters".to_owned())?;
        tracing::info!(volume = v.spec.name, "volume deleted");
        Ok(())
    }

    /// Deletes every object that can be deleted, except those born up to `floor`, which are the source's of a clone.
    /// `kept` gets some of the others.
    async fn delete_objects(
        &self,
        volume: VolumeId,
        (partition, floor): (PartitionId, Hlc),
        store: &Arc<dyn ObjectStore>,
        kept: &mut Vec<Kept>,
    ) -> Result<(), String> {
        let mut after = None;
        loop {
            let (page, keys): (Vec<ObjectId>, Vec<String>) = if floor == Hlc(0) {
                self.objects_of(partition, after).await?.into_iter().map(|id| (id, id.key())).unzip()
            } else {
                let lives = self.lives_of(partition, after, PAGE).await?;
                let own = lives.iter().filter(|o| o.birth > floor).map(|o| o.id.key());
                (lives.iter().map(|o| o.id).collect(), own.collect())
            };
            let stay = if keys.is_empty() { Ok(Vec::new()) } else { store.delete_each(&keys).await };
            let stay = stay.map_err(|e| format!("deleting objects: {e}"))?;
            let gone = page.len().saturating_sub(stay.len()) as u64;
            *self.memory.lock().removed.entry(volume).or_default() += gone;
            kept.extend(stay);
            kept.truncate(KEPT_MAX);
            if page.len() < PAGE as usize {
                return Ok(());
            }
            after = page.last().copied();
        }
    }

    /// One page of the objects that a partition knows.
    pub(super) async fn objects_of(
        &self,
        partition: PartitionId,
        after: Option<ObjectId>,
    ) -> Result<Vec<ObjectId>, String> {
        match self.order_leader(partition, &NodeCall::ListObjects(partition, after, PAGE)).await {
            Ok(NodeReply::Objects(objects)) => Ok(objects),
            Ok(_) => Err(format!("partition {partition} answers something else than was asked")),
            Err(r) => Err(format!("partition {partition} cannot be asked for its objects: {}", r.error)),
        }
    }

    /// Destroys doomed replicas on nodes that answer; the others stay doomed until they come back.
    pub(super) async fn doomed_pass(&self) {
        let doomed: Vec<_> = {
            let memory = self.memory.lock();
            self.view(|s| {
                // A replica that differed is the only trace of a fault of the program. A drain does not wait for it.
                let goes =
                    s.doomed().filter(|(r, d)| !memory.heal.is_lone(d.partition, *r) || s.duty(d.node).is_some());
                goes.filter_map(|(r, d)| Some((r, d, s.node(d.node)?.addr.clone()))).collect()
            })
        };
        if doomed.is_empty() {
            return;
        }
        let silent = |node| self.memory.lock().silent_ms(node, self.clock.boot_ns()) > self.settings.node_silent_ms;
        let orders = doomed.into_iter().filter(|(_, d, _)| !silent(d.node)).map(|(replica, d, addr)| async move {
            let call = NodeCall::DestroyReplica(d.partition, replica, d.node);
            match self.order(&addr, VolumeId(0), call).await {
                Ok(_) => Some(replica),
                // Another metanode may have the address now: the tombstone stays until its own metanode confirms it.
                Err(_) => None,
            }
        });
        let done: Vec<ReplicaId> = join_all(orders).await.into_iter().flatten().collect();
        if !done.is_empty() {
            // If the commit fails, the next round destroys them again, which is idempotent.
            self.memory.lock().destroyed(&done);
            let _ = self.commit(ClusterCommand::ReplicasDestroyed(done)).await;
        }
    }
}
