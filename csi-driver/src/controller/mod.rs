//! The controller service: volumes of the cluster and the nodes that may mount them. It keeps nothing but notes of
//! calls under way: every reply comes from the masters, so it may be restarted, run twice, or lose a reply at any time.

mod imports;
mod list;
mod modify;
mod pods;
mod pool;
mod publish;
mod quotas;
mod replicas;
mod snapshot;
mod source;
mod volume;

use crate::{
    cluster::{Cluster, Masters},
    inflight::Inflight,
    reply::reply,
};
use async_trait::async_trait;
use fusefs_proto::csi::{self, controller_service_capability as capability, *};
use std::{sync::Arc, time::Duration};
use tonic::{Request, Response, Status};

pub use imports::VolumeImporter;
pub use pods::{Claim, PodMaker};
pub use publish::{ACCESS_READ, ACCESS_WRITE, PUBLISH_ACCESS, PUBLISH_ATTACH, PUBLISH_POD};
pub use quotas::DirectoryQuotas;
pub use volume::{claim_of, disk_cache_of, installation_of, memory_of, promised_replicas, requested_as};

/// Settings of the controller.
#[derive(Clone, Debug, Default)]
pub struct ControllerSettings {
    /// Bytes that all volumes together may have. An object store has no size of its own, so without this nothing is
    /// reported as free space.
    pub capacity_pool: Option<u64>,
    /// Memory limit in bytes of a fuse pod whose volume has no limit of its own; None = there are no fuse pods.
    pub mount_memory: Option<u64>,
    /// Replicas of volumes whose StorageClass does not say how many; 0 = 3.
    pub replicas: u32,
    /// How long CreateVolume waits for metanodes before it says that it does.
    pub patience: Duration,
}

/// Tells for which Kubernetes cluster this controller works: several may share the masters.
#[async_trait]
pub trait Installation: Send + Sync + 'static {
    /// An id that no other one has; None = it cannot be found out now.
    async fn id(&self) -> Option<String>;
}

/// The controller service. Clones share the calls in flight.
#[derive(Clone)]
pub struct Controller {
    masters: Masters,
    inflight: Inflight,
    promises: pool::Promises,
    settings: ControllerSettings,
    pods: Option<Arc<dyn PodMaker>>,
    installation: Option<Arc<dyn Installation>>,
    quotas: Option<Arc<dyn DirectoryQuotas>>,
    imports: imports::Imports,
}

type RpcResult<T> = Result<Response<T>, Status>;

impl Controller {
    /// A controller of `cluster`.
    pub fn new(cluster: Arc<dyn Cluster>, settings: ControllerSettings) -> Controller {
        let (inflight, promises) = (Inflight::default(), pool::Promises::default());
        let masters = Masters::new(cluster);
        Controller {
            masters,
            inflight,
            promises,
            settings,
            pods: None,
            installation: None,
            quotas: None,
            imports: Default::default(),
        }
    }

    /// The same, with a fuse pod for each publication.
    pub fn with_pods(self, pods: Arc<dyn PodMaker>) -> Controller {
        Controller { pods: Some(pods), ..self }
    }

    /// The same; new volumes are marked as made for this cluster.
    pub fn with_installation(self, installation: Arc<dyn Installation>) -> Controller {
        Controller { installation: Some(installation), ..self }
    }

    /// The same; directories that are volumes get the quota that their context names.
    pub fn with_quotas(self, quotas: Arc<dyn DirectoryQuotas>) -> Controller {
        Controller { quotas: Some(quotas), ..self }
    }

    /// The same; volumes of a StorageClass with the parameter `import` get their files.
    pub fn with_importer(self, importer: Arc<dyn VolumeImporter>) -> Controller {
        Controller { imports: imports::Imports::by(importer), ..self }
    }

    /// Calls that run now.
    pub fn inflight(&self) -> &Inflight {
        &self.inflight
    }

    fn capabilities(&self) -> Vec<ControllerServiceCapability> {
        use capability::rpc::Type;
        let pool = self.settings.capacity_pool.map(|_| Type::GetCapacity);
        [
            Type::CreateDeleteVolume,
            Type::PublishUnpublishVolume,
            Type::PublishReadonly,
            Type::ListVolumes,
            Type::ListVolumesPublishedNodes,
            Type::GetVolume,
            Type::ExpandVolume,
            Type::ModifyVolume,
            Type::SingleNodeMultiWriter,
            Type::CreateDeleteSnapshot,
            Type::ListSnapshots,
            Type::GetSnapshot,
            Type::CloneVolume,
        ]
        .into_iter()
        .chain(pool)
        .map(|t| ControllerServiceCapability {
            r#type: Some(capability::Type::Rpc(capability::Rpc { r#type: t.into() })),
        })
        .collect()
    }
}

#[tonic::async_trait]
impl csi::controller_server::Controller for Controller {
    async fn create_volume(&self, r: Request<CreateVolumeRequest>) -> RpcResult<CreateVolumeResponse> {
        let r = r.into_inner();
        reply("CreateVolume", &r.name, self.create(&r)).await
    }

    async fn delete_volume(&self, r: Request<DeleteVolumeRequest>) -> RpcResult<DeleteVolumeResponse> {
        let r = r.into_inner();
        reply("DeleteVolume", &r.volume_id, self.delete(&r)).await
    }

    async fn controller_publish_volume(
        &self,
        r: Request<ControllerPublishVolumeRequest>,
    ) -> RpcResult<ControllerPublishVolumeResponse> {
        let r = r.into_inner();
        reply("ControllerPublishVolume", &r.volume_id, self.publish(&r)).await
    }

    async fn controller_unpublish_volume(
        &self,
        r: Request<ControllerUnpublishVolumeRequest>,
    ) -> RpcResult<ControllerUnpublishVolumeResponse> {
        let r = r.into_inner();
        reply("ControllerUnpublishVolume", &r.volume_id, self.unpublish(&r)).await
    }

    async fn validate_volume_capabilities(
        &self,
        r: Request<ValidateVolumeCapabilitiesRequest>,
    ) -> RpcResult<ValidateVolumeCapabilitiesResponse> {
        let r = r.into_inner();
        reply("ValidateVolumeCapabilities", &r.volume_id, self.validate(&r)).await
    }

    async fn list_volumes(&self, r: Request<ListVolumesRequest>) -> RpcResult<ListVolumesResponse> {
        let r = r.into_inner();
        reply("ListVolumes", "", self.list(&r)).await
    }

    async fn get_capacity(&self, r: Request<GetCapacityRequest>) -> RpcResult<GetCapacityResponse> {
        let r = r.into_inner();
        reply("GetCapacity", "", self.capacity(&r)).await
    }

    async fn controller_get_capabilities(
        &self,
        _: Request<ControllerGetCapabilitiesRequest>,
    ) -> RpcResult<ControllerGetCapabilitiesResponse> {
        Ok(Response::new(ControllerGetCapabilitiesResponse { capabilities: self.capabilities() }))
    }

    async fn controller_expand_volume(
        &self,
        r: Request<ControllerExpandVolumeRequest>,
    ) -> RpcResult<ControllerExpandVolumeResponse> {
        let r = r.into_inner();
        reply("ControllerExpandVolume", &r.volume_id, self.expand(&r)).await
    }

    async fn controller_get_volume(
        &self,
        r: Request<ControllerGetVolumeRequest>,
    ) -> RpcResult<ControllerGetVolumeResponse> {
        let r = r.into_inner();
        reply("ControllerGetVolume", &r.volume_id, self.get(&r)).await
    }

    async fn create_snapshot(&self, r: Request<CreateSnapshotRequest>) -> RpcResult<CreateSnapshotResponse> {
        let r = r.into_inner();
        reply("CreateSnapshot", &r.name, self.take_snapshot(&r)).await
    }

    async fn delete_snapshot(&self, r: Request<DeleteSnapshotRequest>) -> RpcResult<DeleteSnapshotResponse> {
        let r = r.into_inner();
        reply("DeleteSnapshot", &r.snapshot_id, self.drop_snapshot(&r)).await
    }

    async fn list_snapshots(&self, r: Request<ListSnapshotsRequest>) -> RpcResult<ListSnapshotsResponse> {
        let r = r.into_inner();
        reply("ListSnapshots", "", self.page_of_snapshots(&r)).await
    }

    async fn get_snapshot(&self, r: Request<GetSnapshotRequest>) -> RpcResult<GetSnapshotResponse> {
        let r = r.into_inner();
        reply("GetSnapshot", &r.snapshot_id, self.find_snapshot(&r)).await
    }

    async fn controller_modify_volume(
        &self,
        r: Request<ControllerModifyVolumeRequest>,
    ) -> RpcResult<ControllerModifyVolumeResponse> {
        let r = r.into_inner();
        reply("ControllerModifyVolume", &r.volume_id, self.modify(&r)).await
    }
}
