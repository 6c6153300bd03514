//! The node service: parses requests, excludes calls on one volume from each other, and finishes what it began even
//! when the caller hangs up.

use super::{
    engine::NodeEngine,
    health::{self, MountProblem},
    model::{Capability, PublishRequest, StageRequest, Subdir, VolumeId},
    paths,
};
use crate::{CsiResult, Fault, valid};
use async_trait::async_trait;
use fusefs_proto::csi::{
    self, NodeExpandVolumeRequest, NodeExpandVolumeResponse, NodeGetCapabilitiesRequest, NodeGetCapabilitiesResponse,
    NodeGetInfoRequest, NodeGetInfoResponse, NodeGetVolumeHealthRequest, NodeGetVolumeHealthResponse,
    NodeGetVolumeStatsRequest, NodeGetVolumeStatsResponse, NodePublishVolumeRequest, NodePublishVolumeResponse,
    NodeServiceCapability, NodeStageVolumeRequest, NodeStageVolumeResponse, NodeUnpublishVolumeRequest,
    NodeUnpublishVolumeResponse, NodeUnstageVolumeRequest, NodeUnstageVolumeResponse, Topology, VolumeUsage,
    node_server,
    node_service_capability::{Rpc, Type, rpc},
    volume_usage::Unit,
};
use lru::LruCache;
use parking_lot::Mutex;
use std::{collections::HashMap, num::NonZeroUsize, path::PathBuf, sync::Arc, time::Duration};
use tokio::{sync::watch, time::timeout};
use tonic::{Request, Response, Status};

/// Key of the publish context: attach generation.
const ATTACH: &str = "fusefs.io/attach";
/// Key of the publish context: `rw` or `ro` on this node.
const ACCESS: &str = "fusefs.io/access";
/// Capabilities of the node service.
const CAPABILITIES: [rpc::Type; 7] = [
    rpc::Type::StageUnstageVolume,
    rpc::Type::GetVolumeStats,
    rpc::Type::ExpandVolume,
    rpc::Type::VolumeCondition,
    rpc::Type::SingleNodeMultiWriter,
    rpc::Type::VolumeMountGroup,
    rpc::Type::GetVolumeHealth,
];

/// How long NodeGetInfo waits for the masters to learn of the node: kubelet registers a node with its reply, and
/// volumes are published to it from then on. Without masters it replies all the same.
const ANNOUNCE_PATIENCE: Duration = Duration::from_secs(3);
/// How long it waits for the number of the node's pods. Kubelet asks again only when the plugin starts anew, and cannot
/// register a node without the API server either.
const PODS_PATIENCE: Duration = Duration::from_secs(10);
/// Failed stages that are remembered. Kubelet does not unstage a volume that was never staged.
const FAILURES_KEPT: NonZeroUsize = NonZeroUsize::new(256).expect("not zero");

/// The gRPC service. Clones share the node.
#[derive(Clone)]
pub struct NodeService {
    node: Arc<NodeEngine>,
    known: Option<watch::Receiver<bool>>,
    /// Why the last stage of a volume has failed.
    failures: Arc<Mutex<LruCache<VolumeId, String>>>,
}

impl NodeService {
    /// Serves `node`.
    pub fn new(node: Arc<NodeEngine>) -> NodeService {
        NodeService { node, known: None, failures: Arc::new(Mutex::new(LruCache::new(FAILURES_KEPT))) }
    }

    /// `known` turns true when the masters know the node ([`super::announce`]).
    pub fn announced(self, known: watch::Receiver<bool>) -> NodeService {
        NodeService { known: Some(known), ..self }
    }

    /// Runs a call that changes something, alone on its volume. It goes on when the caller hangs up: a cancelled call
    /// never leaves anything half done that its record does not name.
    async fn exclusively<W, F>(&self, what: &'static str, volume: &VolumeId, work: W) -> Result<(), Status>
    where
        W: FnOnce(Arc<NodeEngine>) -> F,
        F: Future<Output = CsiResult<()>> + Send + 'static,
    {
        let done = match self.node.enter(volume).await {
            Err(fault) => Err(fault),
            Ok(busy) => {
                let work = work(self.node.clone());
                let task = tokio::spawn(async move {
                    let done = crate::panics::contained(work).await;
                    drop(busy);
                    done
                });
                task.await.unwrap_or_else(|_| Err(Fault::unavailable("the call ended unexpectedly; try again")))
            }
        };
        done.map_err(refused(what))
    }
}

/// Logs a failed call: the one place that does. Volume ids are printable, or the message is about just that.
fn refused(what: &'static str) -> impl Fn(Fault) -> Status {
    move |fault| {
        tracing::warn!(what, code = ?fault.code, message = %fault.message, "refused");
        fault.into()
    }
}

#[async_trait]
impl node_server::Node for NodeService {
    async fn node_stage_volume(
        &self,
        request: Request<NodeStageVolumeRequest>,
    ) -> Result<Response<NodeStageVolumeResponse>, Status> {
        let request = stage_request(&request.into_inner()).map_err(refused("NodeStageVolume"))?;
        let volume = request.volume.clone();
        let failures = self.failures.clone();
        let work = |node: Arc<NodeEngine>| async move {
            let staged = node.stage(&request).await;
            match &staged {
                Ok(()) => failures.lock().pop(&request.volume),
                Err(fault) => failures.lock().put(request.volume, fault.message.clone()),
            };
            staged
        };
        self.exclusively("NodeStageVolume", &volume, work).await?;
        Ok(Response::new(NodeStageVolumeResponse {}))
    }

    async fn node_unstage_volume(
        &self,
        request: Request<NodeUnstageVolumeRequest>,
    ) -> Result<Response<NodeUnstageVolumeResponse>, Status> {
        let r = request.into_inner();
        let what = "NodeUnstageVolume";
        let volume = VolumeId::parse(&r.volume_id).map_err(refused(what))?;
        let path = paths::resolve("staging_target_path", &r.staging_target_path).map_err(refused(what))?;
        let (id, given) = (volume.clone(), PathBuf::from(r.staging_target_path));
        // Without its directory nothing can be mounted there, but a record may still name it.
        let work = |node: Arc<NodeEngine>| async move { node.unstage(&id, &path.unwrap_or(given)).await };
        self.exclusively(what, &volume, work).await?;
        self.failures.lock().pop(&volume);
        Ok(Response::new(NodeUnstageVolumeResponse {}))
    }

    async fn node_publish_volume(
        &self,
        request: Request<NodePublishVolumeRequest>,
    ) -> Result<Response<NodePublishVolumeResponse>, Status> {
        let request = publish_request(&request.into_inner()).map_err(refused("NodePublishVolume"))?;
        let volume = request.volume.clone();
        let work = |node: Arc<NodeEngine>| async move { node.publish(&request).await };
        self.exclusively("NodePublishVolume", &volume, work).await?;
        Ok(Response::new(NodePublishVolumeResponse {}))
    }

    async fn node_unpublish_volume(
        &self,
        request: Request<NodeUnpublishVolumeRequest>,
    ) -> Result<Response<NodeUnpublishVolumeResponse>, Status> {
        let r = request.into_inner();
        let what = "NodeUnpublishVolume";
        let volume = VolumeId::parse(&r.volume_id).map_err(refused(what))?;
        let path = paths::resolve("target_path", &r.target_path).map_err(refused(what))?;
        let (id, given) = (volume.clone(), PathBuf::from(r.target_path));
        let work = |node: Arc<NodeEngine>| async move { node.unpublish(&id, &path.unwrap_or(given)).await };
        self.exclusively(what, &volume, work).await?;
        Ok(Response::new(NodeUnpublishVolumeResponse {}))
    }

    async fn node_get_volume_stats(
        &self,
        request: Request<NodeGetVolumeStatsRequest>,
    ) -> Result<Response<NodeGetVolumeStatsResponse>, Status> {
        let r = request.into_inner();
        let what = "NodeGetVolumeStats";
        let (volume, path) = volume_at(&r.volume_id, &r.volume_path).map_err(refused(what))?;
        let stats = self.node.stats(&volume, &path).await.map_err(refused(what))?;
        let usage = stats.space.map_or_else(Vec::new, |s| {
            vec![usage(Unit::Bytes, s.bytes, s.bytes_free), usage(Unit::Inodes, s.inodes, s.inodes_free)]
        });
        let volume_condition = Some(health::condition(stats.abnormal));
        Ok(Response::new(NodeGetVolumeStatsResponse { usage, volume_condition }))
    }

    async fn node_get_volume_health(
        &self,
        request: Request<NodeGetVolumeHealthRequest>,
    ) -> Result<Response<NodeGetVolumeHealthResponse>, Status> {
        let r = request.into_inner();
        let what = "NodeGetVolumeHealth";
        let volume = VolumeId::parse(&r.volume_id).map_err(refused(what))?;
        let target = match r.volume_publish_path.as_str() {
            "" => None,
            path => paths::resolve("volume_publish_path", path).map_err(refused(what))?,
        };
        let problem = self.node.problem(&volume, target.as_deref()).await;
        // A mount that serves may have been refused a second stage, or have been repaired since.
        let health = match (problem, self.failures.lock().peek(&volume)) {
            (Err(_) | Ok(Some(MountProblem::NotMounted)), Some(why)) => health::failed_stage(r.volume_id, why),
            (problem, _) => health::health(r.volume_id, problem.map_err(refused(what))?),
        };
        Ok(Response::new(NodeGetVolumeHealthResponse { volume_health: Some(health) }))
    }

    async fn node_expand_volume(
        &self,
        request: Request<NodeExpandVolumeRequest>,
    ) -> Result<Response<NodeExpandVolumeResponse>, Status> {
        let r = request.into_inner();
        let what = "NodeExpandVolume";
        let (volume, path) = volume_at(&r.volume_id, &r.volume_path).map_err(refused(what))?;
        let range = valid::CapacityRange::parse(r.capacity_range.as_ref()).map_err(refused(what))?;
        let known = self.node.expand(&volume, &path).await.map_err(refused(what))?;
        // The masters have raised the quota already; the mount shows it soon.
        let bytes = known.unwrap_or(0).max(range.required);
        Ok(Response::new(NodeExpandVolumeResponse { capacity_bytes: signed(bytes) }))
    }

    async fn node_get_capabilities(
        &self,
        _: Request<NodeGetCapabilitiesRequest>,
    ) -> Result<Response<NodeGetCapabilitiesResponse>, Status> {
        let one = |c: rpc::Type| NodeServiceCapability { r#type: Some(Type::Rpc(Rpc { r#type: c.into() })) };
        Ok(Response::new(NodeGetCapabilitiesResponse { capabilities: CAPABILITIES.into_iter().map(one).collect() }))
    }

    async fn node_get_info(&self, _: Request<NodeGetInfoRequest>) -> Result<Response<NodeGetInfoResponse>, Status> {
        if let Some(mut known) = self.known.clone() {
            // The reply is the same after the time is up.
            let _ = timeout(ANNOUNCE_PATIENCE, known.wait_for(|known| *known)).await;
        }
        let s = self.node.settings();
        let mut most_pods = s.most_pods.clone();
        // Without the number the usual one counts.
        let _ = timeout(PODS_PATIENCE, most_pods.wait_for(Option::is_some)).await;
        let topology = (!s.topology.is_empty()).then(|| Topology { segments: s.topology.clone() });
        Ok(Response::new(NodeGetInfoResponse {
            node_id: s.node.clone(),
            max_volumes_per_node: s.most_volumes(),
            accessible_topology: topology,
        }))
    }
}

fn signed(n: u64) -> i64 {
    i64::try_from(n).unwrap_or(i64::MAX)
}

fn usage(unit: Unit, total: u64, available: u64) -> VolumeUsage {
    VolumeUsage {
        available: signed(available),
        total: signed(total),
        used: signed(total.saturating_sub(available)),
        unit: unit.into(),
    }
}

/// Parses a volume and a path that must be on this node. A path that cannot exist is NotFound.
fn volume_at(volume: &str, path: &str) -> CsiResult<(VolumeId, PathBuf)> {
    let volume = VolumeId::parse(volume)?;
    valid::present("volume_path", path)?;
    let found = paths::resolve("volume_path", path).ok().flatten();
    Ok((volume, found.ok_or_else(|| Fault::not_found("the volume is not at volume_path on this node"))?))
}

/// Attach generation and whether this node may write.
fn attachment(context: &HashMap<String, String>) -> CsiResult<(u64, bool)> {
    valid::map_size("publish_context", context)?;
    let generation = context.get(ATTACH).map_or(Ok(0), |n| n.parse());
    let generation = generation.map_err(|_| Fault::invalid(format!("{ATTACH} in publish_context is not a number")))?;
    let writable = match context.get(ACCESS).map(String::as_str) {
        None | Some("rw") => true,
        Some("ro") => false,
        Some(_) => return Err(Fault::invalid(format!("{ACCESS} in publish_context is neither rw nor ro"))),
    };
    Ok((generation, writable))
}

fn capability(
    given: Option<&csi::VolumeCapability>,
    context: &HashMap<String, String>,
    writable: bool,
) -> CsiResult<Capability> {
    let parsed = valid::Capability::parse(given)?.in_context(context)?;
    let mut capability = Capability { mode: parsed.mode, options: (&parsed.options).try_into()?, group: parsed.group };
    capability.options.read_only |= !writable;
    Ok(capability)
}

fn stage_request(r: &NodeStageVolumeRequest) -> CsiResult<StageRequest> {
    let volume = VolumeId::parse(&r.volume_id)?;
    valid::present("staging_target_path", &r.staging_target_path)?;
    valid::map_size("secrets", &r.secrets)?;
    valid::map_size("volume_context", &r.volume_context)?;
    let (generation, writable) = attachment(&r.publish_context)?;
    let mut capability = capability(r.volume_capability.as_ref(), &r.volume_context, writable)?;
    capability.options.set_close(r.volume_context.get(valid::CLOSE).map(String::as_str))?;
    let handle = valid::VolumeHandle::parse(&r.volume_id)?;
    let staging = paths::existing("staging_target_path", &r.staging_target_path)?;
    let name = handle.volume.as_str().to_owned();
    Ok(StageRequest { volume, name, staging, capability, generation })
}

fn publish_request(r: &NodePublishVolumeRequest) -> CsiResult<PublishRequest> {
    let volume = VolumeId::parse(&r.volume_id)?;
    valid::present("target_path", &r.target_path)?;
    valid::map_size("secrets", &r.secrets)?;
    valid::map_size("volume_context", &r.volume_context)?;
    let (_, writable) = attachment(&r.publish_context)?;
    let capability = capability(r.volume_capability.as_ref(), &r.volume_context, writable)?;
    let subdir = match valid::VolumeHandle::parse(&r.volume_id)?.subdir {
        Some(subdir) => Subdir::parse(subdir.as_str())?,
        None => Subdir::default(),
    };
    if r.staging_target_path.is_empty() {
        return Err(Fault::precondition("staging_target_path is missing: the volume has to be staged first"));
    }
    let staging = paths::existing("staging_target_path", &r.staging_target_path)?;
    let target = paths::existing("target_path", &r.target_path)?;
    if staging == target {
        return Err(Fault::invalid("target_path and staging_target_path are the same"));
    }
    Ok(PublishRequest { volume, staging, target, capability, readonly: r.readonly, subdir })
}

#[cfg(test)]
#[path = "service_tests.rs"]
mod tests;
