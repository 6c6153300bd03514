//! Creating -> Ready: the leading master tells every member of every partition to create its replica. The volume is
//! ready when every partition has reported a leader and has its feature level, and the root has its owner. A metanode
//! that does not come back before that is replaced.

use super::{
    context::{JobContext, volume_item},
    level::raise_volume,
    seed::{cannot_load, seeds},
    volume_markers::mark_new,
};
use async_trait::async_trait;
use fusefs_cluster_state::{ClusterCommand, command, placement, record::Volume};
use fusefs_jobs::{Attempts, BackgroundJob, JobResult, Setback};
use fusefs_types::{
    Failure, FsError, PartitionId, ReplicaId, RootDir, VolumeId,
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
    Unloadable(Failure),
    /// Its metanode is down or refuses it.
    Refused(String),
}

/// See the module.
pub(super) struct CreationJob<'a> {
    pub cx: JobContext<'a>,
}

#[async_trait]
impl BackgroundJob for CreationJob<'_> {
    async fn step(&mut self, attempts: &Attempts) -> JobResult {
        let creating: Vec<Volume> =
            self.cx.view(|s| s.volumes().filter(|v| v.state == VolumeState::Creating).cloned().collect());
        self.cx.memory.lock().creating.retain(|id, _| creating.iter().any(|v| v.id == *id));
        join_all(creating.iter().map(|v| attempts.tend(volume_item(v), self.create_volume_step(v)))).await;
        Ok(())
    }
}

impl CreationJob<'_> {
    async fn create_volume_step(&self, v: &Volume) -> JobResult {
        let Some(store) = self.cx.view(|s| s.store_of(v.id, v.store)) else { return Ok(()) };
        let credentials = self.cx.stores.credentials(&store).await.map_err(|r| self.stuck(v.id, r.into()))?;
        let seeds = seeds(&self.cx, v, &credentials).map_err(|why| self.waits(v.id, Setback::Waits(why)))?;
        let is_seeded = !seeds.is_empty();
        let mut seeds = seeds.into_iter();
        let created =
            v.partitions.iter().map(|p| create_partition(&self.cx, v, (*p, seeds.next()), &store, &credentials));
        let created: Vec<_> = created.collect();
        match join_all(created).await.into_iter().flatten().max() {
            Some(Unready::Refused(why)) => {
                let setback = self.stuck(v.id, Setback::Waits(why));
                self.place_anew(v).await;
                return Err(setback);
            }
            Some(Unready::Unloadable(why)) => return Err(self.waits(v.id, cannot_load(&self.cx, v, &why).into())),
            Some(Unready::Loading) => {
                let loading = Setback::Waits("its metadata is being loaded".into());
                let has_failed = self.cx.memory.lock().backup.unloadable.contains(&v.id);
                return Err(if has_failed { loading } else { self.waits(v.id, loading) });
            }
            None => {}
        }
        let missing: Vec<PartitionId> = {
            let memory = self.cx.memory.lock();
            v.partitions.iter().filter(|p| !memory.leaders.contains_key(p)).copied().collect()
        };
        if let Some(p) = missing.first() {
            let why = format!("{} of {} partitions (first: {p}) have no leader yet", missing.len(), v.partitions.len());
            return Err(self.waits(v.id, Setback::Waits(why))); // an election takes a moment
        }
        if !is_seeded {
            self.give_root(v).await.map_err(|why| self.stuck(v.id, why))?;
        }
        raise_volume(&self.cx, v.id).await.map_err(|why| self.stuck(v.id, why))?;
        Box::pin(mark_new(&self.cx, v)).await;
        self.cx.memory.lock().is_ready(v.id, self.cx.clock.boot_ns());
        self.cx.commit(ClusterCommand::VolumeReady(v.id)).await?;
        tracing::info!(volume = v.spec.name, redundancy = v.redundancy, "volume ready");
        self.cx.memory.lock().creating.remove(&v.id);
        Ok(())
    }

    /// Gives the root its owner before a client can see it: by a command in the log of its partition, so that every
    /// replica has the same. After a failure this master or the next leader sends it again, and the partition executes
    /// it only once.
    async fn give_root(&self, v: &Volume) -> JobResult {
        let root = v.spec.root().unwrap_or_default();
        let first = v.partitions.first().filter(|_| root != RootDir::default());
        let Some(partition) = first else { return Ok(()) };
        let given =
            self.cx.commands.command_leader(*partition, &NodeCall::Command(*partition, Internal::GiveRoot(root))).await;
        let why = |error| format!("partition {partition} has not given the root to its owner: {error}");
        given.map(drop).map_err(|r| Setback::of(r.error, why(r.error)))
    }

    /// Notes what a volume waits for. The clock of `place_anew` does not run meanwhile.
    fn waits(&self, volume: VolumeId, why: Setback) -> Setback {
        self.cx.memory.lock().creating.insert(volume, (self.cx.clock.boot_ns(), why.to_string()));
        why
    }

    fn stuck(&self, volume: VolumeId, why: Setback) -> Setback {
        let now = self.cx.clock.boot_ns();
        let mut memory = self.cx.memory.lock();
        let entry = memory.creating.entry(volume).or_insert((now, String::new()));
        entry.1 = why.to_string();
        why
    }

    /// After `replace_after_ms` without a reply, chooses again among live metanodes. The old replicas are doomed.
    async fn place_anew(&self, v: &Volume) {
        let since = self.cx.memory.lock().creating.get(&v.id).map(|(since, _)| *since);
        let waited = since.map_or(0, |s| self.cx.clock.boot_ns().saturating_sub(s) / 1_000_000);
        if waited < self.cx.settings.replace_after_ms {
            return;
        }
        let candidates = self.cx.candidates();
        let Ok(placed) = placement::place(&candidates, v.partitions.len() as u32, v.spec.replicas) else { return };
        let replace = command::ReplaceVolume {
            volume: v.id,
            generation: v.generation,
            placement: placed.partitions,
            redundancy: placed.redundancy,
        };
        if self.cx.commit(ClusterCommand::ReplaceVolume(replace)).await.is_ok() {
            tracing::warn!(volume = v.spec.name, "a metanode did not answer; the volume is placed again");
            self.cx.memory.lock().creating.remove(&v.id);
        }
    }
}

/// Requests the replicas of a partition that are not reported yet. Returns what each one that does not run lacks.
pub(super) async fn create_partition(
    cx: &JobContext<'_>,
    v: &Volume,
    (partition, seed): (PartitionId, Option<ReplicaSeed>),
    store: &StoreRecord,
    credentials: &StoreCredentials,
) -> Vec<Unready> {
    let found = cx.view(|s| s.partition(partition).map(|p| (s.members(p), p.ranges.clone())));
    let Some((members, ranges)) = found else { return Vec::new() };
    let commands = members.iter().filter(|m| !reported(cx, m, partition)).map(|m| {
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
            let why = match cx.commands.send_to(&m.addr, v.id, call).await {
                Ok(NodeReply::Ok) if is_seeded => return Some(Unready::Loading),
                Ok(NodeReply::Problems(why, cause)) => {
                    return Some(Unready::Unloadable(Failure { text: why.join("; "), cause }));
                }
                Ok(_) => return None,
                Err(r) if matches!(r.error, FsError::Unavailable | FsError::TimedOut) => "does not answer".into(),
                Err(r) => format!("refuses replica {}: {}", m.replica, r.error),
            };
            Some(Unready::Refused(format!("metanode {} {why}", m.addr)))
        }
    });
    join_all(commands).await.into_iter().flatten().collect()
}

/// The node's last heartbeat named the replica.
fn reported(cx: &JobContext<'_>, m: &Member, partition: PartitionId) -> bool {
    let named = |id: ReplicaId, p: PartitionId| id == m.replica && p == partition;
    let memory = cx.memory.lock();
    let seen = memory.nodes.get(&m.node);
    seen.is_some_and(|s| s.heartbeat.replicas.iter().any(|r| named(r.replica, r.partition)))
}
