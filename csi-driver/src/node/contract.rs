//! What the node half asks of a runtime, which makes the mounts and runs their processes. Everything above this trait
//! is the same for every runtime.

use super::options::MountOptions;
use crate::CsiResult;
use async_trait::async_trait;
use std::{collections::HashSet, path::PathBuf, time::Duration};

/// A mount that a runtime makes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountSpec {
    /// Stable short name made of the volume's id, for files of the runtime.
    pub key: String,
    /// Volume's id as the orchestrator says it.
    pub volume: String,
    /// Volume's name in the cluster.
    pub name: String,
    /// Where; an existing directory without a mount of ours.
    pub staging: PathBuf,
    /// The mount refuses writes.
    pub read_only: bool,
    /// Checked options.
    pub options: MountOptions,
    /// Attach generation that the controller gave out.
    pub generation: u64,
}

/// How a mount ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unstaged {
    /// Everything is in the object store. The session is closed, or ends with the node's right to mount the volume.
    Flushed,
    /// Not in time: detached, and what is not in the store stays in the journal. The text says where.
    Parked(String),
}

/// What a runtime knows about a mount without looking at the mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RuntimeStatus {
    /// Its processes run.
    Running,
    /// It has none.
    Absent,
    /// The runtime cannot say.
    Unknown,
}

/// Makes and ends mounts. A mount's source is `fusefs#NAME`, and it outlives the plugin.
#[async_trait]
pub trait Runtime: Send + Sync + 'static {
    /// Mounts. Returns Ok when a client serves the mount, and a fault that is not final as long as work may be under
    /// way.
    async fn stage(&self, spec: &MountSpec) -> CsiResult<()>;
    /// Takes over a mount that an earlier plugin made and that still lives. Does nothing where mounts look after
    /// themselves, or where there is none.
    async fn adopt(&self, _spec: &MountSpec) -> CsiResult<()> {
        Ok(())
    }
    /// Flushes and unmounts; after `patience` it parks. Afterwards nothing of ours is mounted at the staging path. It
    /// is also called when nothing is mounted there any more: an earlier try may still be flushing.
    async fn unstage(&self, spec: &MountSpec, patience: Duration) -> CsiResult<Unstaged>;
    /// Called from time to time while a mount is in use: renews its credential.
    async fn refresh(&self, _spec: &MountSpec) {}
    /// Removes what this runtime has of volumes that are not `wanted` (their [`MountSpec::key`]s), unless it holds
    /// data: what a plugin that was killed in the middle has left. Only what was unwanted at the last call, too, so
    /// that it races no stage.
    async fn collect(&self, _wanted: &HashSet<String>) {}
    /// Processes of the mount.
    async fn status(&self, spec: &MountSpec) -> RuntimeStatus;
    /// Whether a client of the mount is on its way to a session. It may return ESTALE meanwhile.
    fn is_starting(&self, _spec: &MountSpec) -> bool {
        false
    }
    /// The directory with the mount's journal, if this runtime keeps one.
    fn state_dir(&self, _spec: &MountSpec) -> Option<PathBuf> {
        None
    }
    /// Appends what is known of the mounts in the Prometheus text format. Must not wait.
    fn metrics(&self, _out: &mut String) {}
}
