//! The cluster as the driver sees it: the masters' calls behind one trait, so that tests need no masters.

use crate::valid::{NodeName, Subdir, VolumeHandle, VolumeName};
use async_trait::async_trait;
use bytes::Bytes;
use fusefs_meta_client::MasterClient;
use fusefs_types::{
    FsError, VolumeId,
    backup::{VolumeBackups, source_of},
    cluster::{AccessMode, MasterCall, MasterRefusal, MasterReply, Publication, PublishSpec, VolumeRecord, VolumeSpec},
};
use std::sync::Arc;

/// Serves calls to the masters: [`MasterClient`] does, and so do the doubles of tests.
#[async_trait]
pub trait Cluster: Send + Sync + 'static {
    /// Makes one call. The implementation repeats it as long as that makes sense.
    async fn call(&self, call: MasterCall) -> Result<MasterReply, MasterRefusal>;
}

#[async_trait]
impl Cluster for MasterClient {
    async fn call(&self, call: MasterCall) -> Result<MasterReply, MasterRefusal> {
        MasterClient::call(self, call).await
    }
}

/// Typed calls. Clones share the connection.
#[derive(Clone)]
pub struct Masters(Arc<dyn Cluster>);

/// The reply of a master.
type MasterResult<T> = Result<T, MasterRefusal>;

fn unexpected<T>() -> MasterResult<T> {
    let message = "the master answered something else than was asked; are the versions compatible?".to_owned();
    Err(MasterRefusal { error: FsError::Io, message, leader: None, cause: None })
}

fn part(subdir: Option<&Subdir>) -> String {
    subdir.map_or_else(String::new, |s| s.as_str().to_owned())
}

impl Masters {
    /// Calls through `cluster`.
    pub fn new(cluster: Arc<dyn Cluster>) -> Masters {
        Masters(cluster)
    }

    async fn volume(&self, call: MasterCall) -> MasterResult<VolumeRecord> {
        match self.0.call(call).await? {
            MasterReply::Volume(v) => Ok(v),
            _ => unexpected(),
        }
    }

    async fn done(&self, call: MasterCall) -> MasterResult<()> {
        match self.0.call(call).await? {
            MasterReply::Ok => Ok(()),
            _ => unexpected(),
        }
    }

    /// A ready volume; None when there is none of that name.
    pub async fn find(&self, name: &VolumeName) -> MasterResult<Option<VolumeRecord>> {
        match self.volume(MasterCall::GetVolume(name.as_str().to_owned())).await {
            Ok(v) => Ok(Some(v)),
            Err(r) if r.error == FsError::NotFound => Ok(None),
            Err(r) => Err(r),
        }
    }

    /// Creates a volume and waits until it is ready.
    pub async fn create(&self, spec: VolumeSpec) -> MasterResult<VolumeRecord> {
        let call = if source_of(&spec.labels).is_some() { MasterCall::CloneVolume } else { MasterCall::CreateVolume };
        self.volume(call(spec)).await
    }

    async fn points(&self, call: MasterCall) -> MasterResult<Vec<VolumeBackups>> {
        match self.0.call(call).await? {
            MasterReply::Backups(volumes) => Ok(volumes),
            _ => unexpected(),
        }
    }

    /// The restore points of all volumes.
    pub async fn backups(&self) -> MasterResult<Vec<VolumeBackups>> {
        self.points(MasterCall::ListBackups).await
    }

    /// Takes a snapshot, waits until it is in the object store, and returns the points of its volume.
    pub async fn create_snapshot(&self, volume: &VolumeName, name: &VolumeName) -> MasterResult<Vec<VolumeBackups>> {
        self.points(MasterCall::CreateSnapshot(volume.as_str().to_owned(), name.as_str().to_owned(), false)).await
    }

    /// Deletes a snapshot. One that does not exist counts as deleted.
    pub async fn delete_snapshot(&self, name: &VolumeName) -> MasterResult<()> {
        match self.done(MasterCall::DeleteSnapshot(name.as_str().to_owned())).await {
            Err(r) if r.error == FsError::NotFound => Ok(()),
            other => other,
        }
    }

    /// Deletes a volume. One that does not exist counts as deleted.
    pub async fn delete(&self, name: &VolumeName) -> MasterResult<()> {
        match self.done(MasterCall::DeleteVolume(name.as_str().to_owned(), false)).await {
            Err(r) if r.error == FsError::NotFound => Ok(()),
            other => other,
        }
    }

    /// Raises a volume's limits.
    pub async fn expand(&self, name: &VolumeName, capacity: u64, inodes: u64) -> MasterResult<VolumeRecord> {
        self.volume(MasterCall::ExpandVolume(name.as_str().to_owned(), capacity, inodes)).await
    }

    /// Changes how many replicas each partition of a volume is to have.
    pub async fn set_replicas(&self, name: &VolumeName, replicas: u32) -> MasterResult<()> {
        self.done(MasterCall::SetReplicas(name.as_str().to_owned(), replicas)).await
    }

    /// All ready volumes.
    pub async fn list(&self) -> MasterResult<Vec<VolumeRecord>> {
        match self.0.call(MasterCall::ListVolumes).await? {
            MasterReply::Volumes(v) => Ok(v),
            _ => unexpected(),
        }
    }

    /// Number of metanodes that have reported to the masters lately.
    pub async fn metanodes(&self) -> MasterResult<u32> {
        match self.0.call(MasterCall::Info).await? {
            MasterReply::Info(info) => {
                Ok(u32::try_from(info.nodes.iter().filter(|n| n.alive).count()).unwrap_or(u32::MAX))
            }
            _ => unexpected(),
        }
    }

    /// Announces a node that can mount volumes.
    pub async fn announce(&self, node: &NodeName) -> MasterResult<()> {
        self.done(MasterCall::AddMounter(node.as_str().to_owned())).await
    }

    /// Gives a node the right to mount.
    pub async fn publish(
        &self,
        handle: &VolumeHandle,
        node: &NodeName,
        mode: AccessMode,
        read_only: bool,
    ) -> MasterResult<Publication> {
        let spec = PublishSpec {
            volume: handle.volume.as_str().to_owned(),
            part: part(handle.subdir.as_ref()),
            node: node.as_str().to_owned(),
            mode,
            read_only,
        };
        match self.0.call(MasterCall::PublishVolume(spec)).await? {
            MasterReply::Published(p) => Ok(p),
            _ => unexpected(),
        }
    }

    /// Withdraws the right of one node, or of all when `node` is None. Returns when the nodes are fenced, or when only
    /// partitions that are away do not know it yet; until they do, the masters refuse [`Masters::publish`] where one
    /// node may have the volume.
    pub async fn unpublish(&self, handle: &VolumeHandle, node: Option<&NodeName>) -> MasterResult<()> {
        let node = node.map_or_else(String::new, |n| n.as_str().to_owned());
        let volume = handle.volume.as_str().to_owned();
        self.done(MasterCall::UnpublishVolume(volume, part(handle.subdir.as_ref()), node)).await
    }

    /// A mount token; empty when the cluster has no cluster token.
    pub async fn mount_token(&self, volume: &str, node: &NodeName, generation: u64) -> MasterResult<Bytes> {
        match self.0.call(MasterCall::MountToken(volume.to_owned(), node.as_str().to_owned(), generation)).await? {
            MasterReply::MountToken(token) => Ok(token),
            _ => unexpected(),
        }
    }

    /// Whether a living client has a session under this attach generation.
    pub async fn has_session(&self, volume: &str, generation: u64) -> MasterResult<bool> {
        // A plugin that has only the right of its node may ask for lists, and sees in them what is published there.
        let Some(found) = self.list().await?.into_iter().find(|v| v.name == volume) else { return Ok(false) };
        match self.0.call(MasterCall::ListSessions(found.id)).await? {
            MasterReply::Sessions(all) => Ok(all.iter().any(|s| s.leased && s.token.attach == generation)),
            _ => unexpected(),
        }
    }

    /// Says that the node of a mount is alive.
    pub async fn vouch(&self, mount: fusefs_types::MountId, generation: u64) -> MasterResult<()> {
        self.0.call(MasterCall::Vouch(mount, generation)).await.map(drop)
    }

    /// Rights to mount, of one volume or of all.
    pub async fn publications(&self, volume: Option<VolumeId>) -> MasterResult<Vec<Publication>> {
        match self.0.call(MasterCall::ListPublications(volume.unwrap_or(VolumeId(0)))).await? {
            MasterReply::Publications(p) => Ok(p),
            _ => unexpected(),
        }
    }
}
