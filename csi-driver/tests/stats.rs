//! Statistics and conditions while a mount hangs: kubelet asks for them all the time, and must never wait for a mount.
//! As root, in a mount namespace of its own.

mod common;

use async_trait::async_trait;
use common::{helpers, in_namespace, until};
use fusefs_csi_driver::{
    CsiResult,
    node::{NodeEngine, NodeService, NodeSettings, engine::LogEvents, helper, plan},
    runtime::{MountSpec, Runtime, RuntimeStatus, Unstaged},
};
use fusefs_proto::csi::{
    NodeGetVolumeHealthRequest, NodeGetVolumeStatsRequest, NodeGetVolumeStatsResponse, NodePublishVolumeRequest,
    NodeStageVolumeRequest, NodeUnpublishVolumeRequest, NodeUnstageVolumeRequest, VolumeCapability,
    VolumeHealthErrorType,
    node_server::Node as _,
    volume_capability::{AccessMode, AccessType, MountVolume, access_mode::Mode},
};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::{
    fs::{File, OpenOptions},
    os::fd::AsRawFd,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;
use tonic::{Code, Request};

/// A reply takes at most so long on a busy machine. The plugin itself gives up after 0.9 s.
const AT_ONCE: Duration = Duration::from_secs(5);

/// The disposable process of these tests is this executable.
#[test]
#[ignore = "child: started by the other tests"]
fn child_helper() {
    helper::reply(&std::env::args().next_back().unwrap_or_default());
}

/// Checks: PROTOCOL 51; SEMANTICS csi.
#[test]
fn statistics_never_wait_for_a_hung_mount() {
    in_namespace("child_hung");
}

struct Tmpfs;

#[async_trait]
impl Runtime for Tmpfs {
    async fn stage(&self, spec: &MountSpec) -> CsiResult<()> {
        if spec.name == "refused" {
            return Err(fusefs_csi_driver::Fault::unavailable("the masters refuse it"));
        }
        let source = plan::source(&spec.name);
        mount(Some(&*source), &spec.staging, Some("tmpfs"), MsFlags::empty(), Some("size=1m")).unwrap();
        Ok(())
    }
    async fn unstage(&self, spec: &MountSpec, _: Duration) -> CsiResult<Unstaged> {
        assert!(umount2(&spec.staging, MntFlags::MNT_DETACH).is_ok() || spec.name == "refused");
        Ok(Unstaged::Flushed)
    }
    async fn status(&self, _: &MountSpec) -> RuntimeStatus {
        RuntimeStatus::Unknown
    }
}

/// A mount that nothing serves: each request waits until the file is closed.
fn hang(volume: &str, point: &Path) -> File {
    let device = OpenOptions::new().read(true).write(true).open("/dev/fuse").unwrap();
    let options = format!("fd={},rootmode=40000,user_id=0,group_id=0", device.as_raw_fd());
    mount(Some(&*plan::source(volume)), point, Some("fuse.fusefs"), MsFlags::empty(), Some(&*options)).unwrap();
    device
}

struct Bench {
    root: PathBuf,
    service: NodeService,
}

impl Bench {
    fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    fn text(&self, name: &str) -> String {
        self.path(name).to_str().unwrap().to_owned()
    }

    async fn stage(&self, volume: &str) -> Result<VolumeCapability, Code> {
        let capability = VolumeCapability {
            access_type: Some(AccessType::Mount(MountVolume::default())),
            access_mode: Some(AccessMode { mode: Mode::MultiNodeMultiWriter.into() }),
        };
        let stage = NodeStageVolumeRequest {
            volume_id: volume.into(),
            staging_target_path: self.text(volume),
            volume_capability: Some(capability.clone()),
            ..Default::default()
        };
        self.service.node_stage_volume(Request::new(stage)).await.map(|_| capability).map_err(|e| e.code())
    }

    async fn mount(&self, volume: &str) {
        let capability = self.stage(volume).await.unwrap();
        let (staging_target_path, target_path) = (self.text(volume), self.text(&format!("pod-of-{volume}")));
        let publish = NodePublishVolumeRequest {
            volume_id: volume.into(),
            staging_target_path,
            target_path,
            volume_capability: Some(capability),
            ..Default::default()
        };
        self.service.node_publish_volume(Request::new(publish)).await.unwrap();
    }

    async fn unmount(&self, volume: &str) {
        let (volume_id, target_path) = (volume.to_owned(), self.text(&format!("pod-of-{volume}")));
        let unpublish = NodeUnpublishVolumeRequest { volume_id: volume_id.clone(), target_path };
        self.service.node_unpublish_volume(Request::new(unpublish)).await.unwrap();
        let unstage = NodeUnstageVolumeRequest { volume_id, staging_target_path: self.text(volume) };
        self.service.node_unstage_volume(Request::new(unstage)).await.unwrap();
    }

    async fn stats(&self, volume: &str, path: &str) -> NodeGetVolumeStatsResponse {
        let begin = Instant::now();
        let (volume_id, volume_path) = (volume.to_owned(), self.text(path));
        let request = NodeGetVolumeStatsRequest { volume_id, volume_path, ..Default::default() };
        let reply = self.service.node_get_volume_stats(Request::new(request)).await.unwrap().into_inner();
        assert!(begin.elapsed() < AT_ONCE, "{path}: {:?}", begin.elapsed());
        reply
    }

    /// The status and reason of each entry that CSI 1.13 reports.
    async fn health(&self, volume: &str, path: Option<&str>) -> Result<Vec<(VolumeHealthErrorType, String)>, Code> {
        let (volume_id, volume_publish_path) = (volume.to_owned(), path.map(|p| self.text(p)).unwrap_or_default());
        let request = NodeGetVolumeHealthRequest { volume_id, volume_publish_path, ..Default::default() };
        let reply = self.service.node_get_volume_health(Request::new(request)).await.map_err(|e| e.code())?;
        let health = reply.into_inner().volume_health.unwrap();
        assert_eq!(health.volume_id, volume);
        Ok(health.health_statuses.into_iter().map(|entry| (entry.status(), entry.reason)).collect())
    }

    /// On a busy machine the helper may come too late for a mount that is well.
    async fn healthy_stats(&self, volume: &str, path: &str) -> NodeGetVolumeStatsResponse {
        let is_well = |reply: &NodeGetVolumeStatsResponse| !reply.volume_condition.as_ref().unwrap().abnormal;
        until("a healthy volume", async || Some(self.stats(volume, path).await).filter(is_well)).await
    }
}

#[tokio::test]
#[ignore = "child: runs in a mount namespace of its own"]
async fn child_hung() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().canonicalize().unwrap();
    let settings = NodeSettings::new("node-a", root.join("records"));
    let node = NodeEngine::open(settings, Arc::new(Tmpfs), helpers(), Arc::new(LogEvents)).unwrap();
    let b = Bench { root, service: NodeService::new(node) };
    b.mount("vol-1").await;
    b.mount("vol-2").await;
    let healthy = b.healthy_stats("vol-1", "pod-of-vol-1").await;

    // The same volume again, served by nothing, as its pod sees it.
    let (staging, pod) = (b.path("vol-1"), b.path("pod-of-vol-1"));
    [&pod, &staging].into_iter().for_each(|path| umount2(path, MntFlags::MNT_DETACH).unwrap());
    let device = hang("vol-1", &staging);
    mount(Some(&staging), &pod, None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
    for path in ["pod-of-vol-1", "vol-1", "pod-of-vol-1"] {
        // Another volume is asked for at the same time.
        let (hung, _) = tokio::join!(b.stats("vol-1", path), b.healthy_stats("vol-2", "pod-of-vol-2"));
        let condition = hung.volume_condition.unwrap();
        assert!(condition.abnormal && condition.message.contains("does not answer in time"), "{condition:?}");
        assert_eq!(hung.usage, healthy.usage, "the last known numbers");
    }
    for path in [Some("pod-of-vol-1"), Some("never-published"), None] {
        assert_eq!(b.health("vol-1", path).await, Ok(vec![(VolumeHealthErrorType::Degraded, "Unresponsive".into())]));
    }
    until("a volume without entries", async || b.health("vol-2", None).await.ok().filter(Vec::is_empty)).await;
    assert_eq!(b.health("vol-3", None).await, Err(Code::NotFound));
    assert_eq!(b.stage("refused").await, Err(Code::Unavailable));
    assert_eq!(b.health("refused", None).await, Ok(vec![(VolumeHealthErrorType::Inaccessible, "StageFailed".into())]));
    b.unmount("refused").await;
    assert_eq!(b.health("refused", None).await, Err(Code::NotFound));
    drop(device);
    let condition = b.stats("vol-1", "pod-of-vol-1").await.volume_condition.unwrap();
    assert!(condition.abnormal, "{condition:?}");
    let dead = Ok(vec![(VolumeHealthErrorType::Inaccessible, "NotServed".into())]);
    until("a dead mount", async || (b.health("vol-1", Some("pod-of-vol-1")).await == dead).then_some(())).await;
    b.unmount("vol-1").await;
    b.unmount("vol-2").await;
}
