//! The masters' commands for restore points, and for replicas that start from one.

use crate::{
    image,
    node::{
        Metanode, medium,
        transfers::{TransferKind, TransferOutcome},
    },
    replica::{blob::BlobStore, capture::Capture, machine::Label},
};
use fusefs_data_path::object::{open_whole, read_marker};
use fusefs_raft_host::GroupSpec;
use fusefs_types::{
    Failure, FsError, ObjectId, PartitionId,
    backup::{ImageRequest, PartitionImage, PointStep, ReplicaSeed},
    cluster::{LogEnd, NodeReply, ReplicaSpec},
    ops::Refusal,
    tree::{TreePage, TreeSum},
};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

/// How long a seed waits for other changes of this node's replicas before it replies that it is still loading.
const BUSY_MAX: Duration = Duration::from_millis(500);

impl Metanode {
    pub(super) async fn point_step(
        self: &Arc<Self>,
        group: PartitionId,
        step: PointStep,
    ) -> Result<NodeReply, Refusal> {
        let replica = self.replica(group).ok_or(FsError::NotFound)?;
        match step {
            PointStep::Wake => replica.barrier().await?,
            PointStep::Hold => return replica.hold().await.map(NodeReply::Held),
            PointStep::Release(stamp) => {
                let capture = replica.release(stamp).await?;
                let mut usage = capture.usage();
                replica.with_unclaimed(|files| files.deduct_from_usage(&mut usage));
                self.images.keep(group, capture);
                // The space that the captured files take. Masters of earlier releases ignore it.
                let sum = TreeSum { stored: usage.space(), ..TreeSum::default() };
                return Ok(NodeReply::Tree(TreePage { sum, ..TreePage::default() }));
            }
            PointStep::Upload(request) => {
                // The replica need not lead any more: what it has captured is committed.
                let transfer = self.images.join((group, TransferKind::Upload(request.point)), |outcome| {
                    let (node, capture) = (self.clone(), self.images.take(group, request.stamp)?);
                    self.spawn_transfer(outcome, async move { node.upload_image(&request, capture).await });
                    Some(())
                });
                return Ok(transfer.ok_or(FsError::NotFound)?.poll().await);
            }
        }
        Ok(NodeReply::Ok)
    }

    fn spawn_transfer(
        &self,
        outcome: watch::Sender<TransferOutcome>,
        work: impl Future<Output = Result<PartitionImage, Failure>> + Send + 'static,
    ) {
        let mut stopping = self.stopping();
        self.tasks.spawn(async move {
            tokio::select! {
                biased;
                _ = stopping.wait_for(|s| *s) => {}
                () = outcome.closed() => {}
                result = work => drop(outcome.send_replace(Some((result, Instant::now())))),
            }
        });
    }

    async fn upload_image(&self, request: &ImageRequest, capture: Capture) -> Result<PartitionImage, Failure> {
        let _turn = self.images.uploads.acquire().await; // it is never closed
        let name = &request.at.store.name;
        let failed = |e: fusefs_data_path::StoreError| e.of(request.at.store.id).within(format!("store {name}"));
        let store = open_whole(&request.at.store, &request.at.credentials).map_err(failed)?;
        // A directory or an address of this machine may be another one than that of the masters (PROTOCOL 89).
        let owner = read_marker(&*store).await.map_err(failed)?;
        if owner != Some(self.identity.cluster) {
            return Err(format!("as its leader sees store {name}, it is not this cluster's").into());
        }
        image::upload(&*store, request, capture, (self.rng.next_u64(), self.is_simulated())).await
    }

    pub(super) async fn seed_replica(
        self: &Arc<Self>,
        spec: ReplicaSpec,
        seed: ReplicaSeed,
    ) -> Result<NodeReply, Refusal> {
        let transfer = {
            // Another seed may be writing a large checkpoint. The masters would take silence for a failure.
            let Ok(_changing) = timeout(BUSY_MAX, self.changing.lock()).await else { return Ok(NodeReply::Ok) };
            if self.admit_replica(&spec, false)? {
                return Ok(NodeReply::Image(seed.image));
            }
            self.images.join((spec.partition, TransferKind::Seed(spec.replica)), |outcome| {
                self.spawn_transfer(outcome, self.clone().load_replica(spec, seed));
                Some(())
            })
        };
        Ok(transfer.ok_or(FsError::Io)?.poll().await)
    }

    async fn load_replica(self: Arc<Self>, spec: ReplicaSpec, seed: ReplicaSeed) -> Result<PartitionImage, Failure> {
        let _turn = self.images.downloads.acquire().await; // it is never closed
        let ReplicaSeed { at, image, rebirth } = seed;
        let disk = self.host.room().await.ok().flatten();
        let _room = self.room.claim_disk(image.bytes, disk).map_err(|e| image::disk_failure(&e))?;
        let label = Label::new(spec.volume, &spec.ranges, spec.hash_key).encode();
        let group = GroupSpec { group: spec.partition, replica: spec.replica, members: spec.members.clone(), label };
        let store = open_whole(&at.store, &at.credentials).map_err(|e| format!("store {}: {e}", at.store.name))?;
        let blobs = BlobStore::open(medium(self.blob_dir.as_ref(), &group), self.settings.blob_segment_bytes);
        let blobs = blobs.map_err(|e| image::disk_failure(&e).within("blob directory"))?;
        let loaded = image::load(&*store, (at.family, image), blobs, self.is_simulated()).await?;
        let cloned = self.aside(move || loaded.cloned(&rebirth)).await.map_err(|e| e.to_string())?;
        let (state, index) =
            cloned.map_err(|e| format!("the image {} does not fit: {e}", image.chain.dir(at.family)))?;
        let at = LogEnd { term: image.term.saturating_add(1), index };
        // On a task of its own: a replica that is half created must not be cancelled.
        let node = self.clone();
        let seeded = self.tasks.spawn(async move {
            let _changing = node.changing.lock().await;
            if node.replica(spec.partition).is_none() {
                node.adopt(node.host.seed_group(group, at, state).await.map_err(|error| match error {
                    fusefs_raft_host::HostError::Io(error) => image::disk_failure(&error),
                    other => other.to_string().into(),
                })?);
                node.meet();
            }
            Ok::<_, Failure>(image)
        });
        seeded.await.map_err(|e| e.to_string())?
    }

    /// As [`Metanode::objects`], with stamps.
    pub(super) async fn object_lives(
        &self,
        group: PartitionId,
        after: Option<ObjectId>,
        limit: u32,
    ) -> Result<NodeReply, Refusal> {
        let replica = self.replica(group).ok_or(FsError::NotFound)?;
        replica.barrier().await?;
        let (p, limit) = (replica.group.read(|m| m.partition().map(|p| p.freeze()))?, limit.clamp(1, 65_536) as usize);
        let lives = self.aside(move || p.objects(after, limit).into_iter().filter_map(|id| p.life_of(id)).collect());
        Ok(NodeReply::Lives(lives.await?))
    }

    pub(super) async fn files_of(&self, group: PartitionId, objects: Vec<ObjectId>) -> Result<NodeReply, Refusal> {
        let replica = self.replica(group).ok_or(FsError::NotFound)?;
        let _turn = self.counting.acquire().await; // it is never closed
        replica.barrier().await?;
        let p = replica.group.read(|m| m.partition().map(|p| p.freeze()))?;
        Ok(NodeReply::Files(self.aside(move || p.files_of(&objects.into_iter().collect())).await?))
    }
}
