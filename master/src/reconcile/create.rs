//! Creating -> Ready: the leading master tells every member of every partition to create its replica. The volume is
//! ready when every partition has reported a leader and has its feature level, and the root has its owner. A metanode
//! that does not come back before that is replaced.

use crate::core::Leading;
use fusefs_cluster_state::{ClusterCommand, command, placement, record::Volume};
use fusefs_types::{
    FsError, PartitionId, ReplicaId, RootDir, VolumeId,
    backup::ReplicaSeed,
    cluster::{Member, NodeCall, NodeReply, ReplicaSpec, StoreCredentials, StoreRecord, VolumeState},
    txn::Internal,
};
use futures::future::join_all;

/// Why a replica of a new volume does not run yet; the gravest sorts last.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Unready {
    /// Its metanode loads the image.
    Loading,
    /// The image cannot be loaded. Another metanode would fare no better.
    Unloadable(String),
    /// Its metanode is down or refuses it.
    Refused(String),
}

impl Leading<'_> {
    pub(super) async fn create_pass(&self) {
        let creating: Vec<Volume> =
            self.view(|s| s.volumes().filter(|v| v.state == VolumeState::Creating).cloned().collect());
        self.memory.lock().creating.retain(|id, _| creating.iter().any(|v| v.id == *id));
        join_all(creating.iter().map(|v| self.create_volume_step(v))).await;
    }

    async fn create_volume_step(&self, v: &Volume) {
        let Some(store) = self.view(|s| s.store_of(v.id, v.store)) else { return };
        let credentials = match self.stores.credentials(&store).await {
            Ok(c) => c,
            Err(r) => return self.stuck(v.id, r.message),
        };
        let seeds = match self.seeds(v, &credentials) {
            Ok(seeds) => seeds,
            Err(why) => return self.waits(v.id, why),
        };
        let is_seeded = !seeds.is_empty();
        let mut seeds = seeds.into_iter();
        let created = v.partitions.iter().map(|p| self.create_partition(v, (*p, seeds.next()), &store, &credentials));
        let created: Vec<_> = created.collect();
        match join_all(created).await.into_iter().flatten().max() {
            Some(Unready::Refused(why)) => {
                self.stuck(v.id, why);
                return self.place_anew(v).await;
            }
            Some(Unready::Unloadable(why)) => return self.cannot_load(v, &why),
            Some(Unready::Loading) if self.memory.lock().backup.unloadable.contains(&v.id) => return,
            Some(Unready::Loading) => return self.waits(v.id, "its metadata is being loaded".into()),
            None => {}
        }
        let missing: Vec<PartitionId> = {
            let memory = self.memory.lock();
            v.partitions.iter().filter(|p| !memory.leaders.contains_key(p)).copied().collect()
        };
        if let Some(p) = missing.first() {
            let why = format!("{} of {} partitions (first: {p}) have no leader yet", missing.len(), v.partitions.len());
            // Replicas exist; an election takes a moment. The clock of `place_anew` does not run meanwhile.
            self.memory.lock().creating.insert(v.id, (self.clock.boot_ns(), why));
            return;
        }
        if !is_seeded && let Err(why) = self.give_root(v).await {
            return self.stuck(v.id, why);
        }
        if let Err(why) = self.raise_volume(v.id).await {
            return self.stuck(v.id, why);
        }
        self.memory.lock().is_ready(v.id, self.clock.boot_ns());
        if self.commit(ClusterCommand::VolumeReady(v.id)).await.is_ok() {
            tracing::info!(volume = v.spec.name, redundancy = v.redundancy, "volume ready");
            self.memory.lock().creating.remove(&v.id);
        }
    }

    /// Gives the root its owner before a client can see it: by a command in the log of its partition, so that every
    /// replica has the same. After a failure this master or the next leader sends it again, and the partition executes
    /// it only once.
    async fn give_root(&self, v: &Volume) -> Result<(), String> {
        let root = v.spec.root().unwrap_or_default();
        let first = v.partitions.first().filter(|_| root != RootDir::default());
        let Some(partition) = first else { return Ok(()) };
        let given = self.order_leader(*partition, &NodeCall::Command(*partition, Internal::GiveRoot(root))).await;
        given.map(drop).map_err(|r| format!("partition {partition} has not given the root to its owner: {}", r.error))
    }

    /// Orders the replicas of a partition that are not reported yet. Returns what each one that does not run lacks.
    pub(super) async fn create_partition(
        &self,
        v: &Volume,
        (partition, seed): (PartitionId, Option<ReplicaSeed>),
        store: &StoreRecord,
        credentials: &StoreCredentials,
    ) -> Vec<Unready> {
        let found = self.view(|s| s.partition(partition).map(|p| (s.members(p), p.ranges.clone())));
        let Some((members, ranges)) = found else { return Vec::new() };
        let orders = members.iter().filter(|m| !self.reported(m, partition)).map(|m| {
            let spec = ReplicaSpec {
                partition,
                replica: m.replica,
                volume: v.id,
                members: members.clone(),
                ranges: ranges.first().copied().into_iter().collect(), // replicas that join later name the same
                hash_key: v.hash_key,
                store: store.clone(),
                credentials: credentials.clone(),
            };
            let (is_seeded, call) = match seed.clone() {
                Some(seed) => (true, NodeCall::SeedReplica(spec, Box::new(seed))),
                None => (false, NodeCall::CreateReplica(spec)),
            };
            async move {
                let why = match self.order(&m.addr, v.id, call).await {
                    Ok(NodeReply::Ok) if is_seeded => return Some(Unready::Loading),
                    Ok(NodeReply::Problems(why)) => return Some(Unready::Unloadable(why.join("; "))),
                    Ok(_) => return None,
                    Err(r) if matches!(r.error, FsError::Unavailable | FsError::TimedOut) => "does not answer".into(),
                    Err(r) => format!("refuses replica {}: {}", m.replica, r.error),
                };
                Some(Unready::Refused(format!("metanode {} {why}", m.addr)))
            }
        });
        join_all(orders).await.into_iter().flatten().collect()
    }

    /// The node's last heartbeat named the replica.
    fn reported(&self, m: &Member, partition: PartitionId) -> bool {
        let named = |id: ReplicaId, p: PartitionId| id == m.replica && p == partition;
        let memory = self.memory.lock();
        let seen = memory.nodes.get(&m.node);
        seen.is_some_and(|s| s.heartbeat.replicas.iter().any(|r| named(r.replica, r.partition)))
    }

    /// Notes what a volume waits for. The clock of `place_anew` does not run meanwhile.
    pub(super) fn waits(&self, volume: VolumeId, why: String) {
        self.memory.lock().creating.insert(volume, (self.clock.boot_ns(), why));
    }

    fn stuck(&self, volume: VolumeId, why: String) {
        let now = self.clock.boot_ns();
        let mut memory = self.memory.lock();
        let entry = memory.creating.entry(volume).or_insert((now, String::new()));
        entry.1 = why;
    }

    /// After `replace_after_ms` without an answer: chooses again among living metanodes. The old replicas are doomed.
    async fn place_anew(&self, v: &Volume) {
        let since = self.memory.lock().creating.get(&v.id).map(|(since, _)| *since);
        let waited = since.map_or(0, |s| self.clock.boot_ns().saturating_sub(s) / 1_000_000);
        if waited < self.settings.replace_after_ms {
            return;
        }
        let candidates = self.candidates();
        let Ok(placed) = placement::place(&candidates, v.partitions.len() as u32, v.spec.replicas) else { return };
        let replace = command::ReplaceVolume {
            volume: v.id,
            generation: v.generation,
            placement: placed.partitions,
            redundancy: placed.redundancy,
        };
        if self.commit(ClusterCommand::ReplaceVolume(replace)).await.is_ok() {
            tracing::warn!(volume = v.spec.name, "a metanode did not answer; the volume is placed again");
            self.memory.lock().creating.remove(&v.id);
        }
    }
}
