//! What scenarios need of a place with nodes, volumes and pods, so that the same scenarios can run in different places.

use super::{
    holders::Holders,
    pod::{Pod, PodView},
};
use anyhow::Result;
use fusefs_proto::csi::volume_capability::access_mode::Mode;
use std::{
    collections::{BTreeSet, HashMap},
    path::PathBuf,
};

/// A volume, and how all nodes mount it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Volume {
    /// Volume id, as in the driver's replies.
    pub id: String,
    /// Access mode.
    pub mode: Mode,
    /// Mount flags.
    pub flags: Vec<String>,
    /// What its class has passed to the nodes.
    pub context: HashMap<String, String>,
}

/// A volume that is published to a node and staged there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Staged {
    /// Volume.
    pub volume: Volume,
    /// Number of the node.
    pub node: usize,
    /// Publish context from the controller.
    pub context: HashMap<String, String>,
    /// Staging path.
    pub staging: PathBuf,
}

/// A volume that is bound into a pod (NodePublishVolume).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Published {
    /// The staged volume.
    pub staged: Staged,
    /// Uid of the pod.
    pub pod: String,
    /// Target path, which kubelet chose.
    pub target: PathBuf,
    /// Whether the pod may only read.
    pub readonly: bool,
}

/// Something that the nemesis can kill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CsiPart {
    /// The plugin of a node.
    Plugin(usize),
    /// The controller plugin.
    Controller,
    /// Keeper of mount number n of the scenario.
    Keeper(usize),
    /// Supervisor of mount number n.
    Supervisor(usize),
    /// Client of mount number n.
    Client(usize),
    /// The keeper of all mounts of a node.
    NodeKeeper(usize),
    /// The mountd of a node, without its mount hosts.
    Mountd(usize),
    /// The mountd of a node with its mount hosts and their clients, as when its container is killed.
    Hosts(usize),
}

impl CsiPart {
    /// Name in counts.
    pub fn kind(self) -> &'static str {
        match self {
            CsiPart::Plugin(_) => "plugin",
            CsiPart::Controller => "controller",
            CsiPart::Keeper(_) => "keeper",
            CsiPart::Supervisor(_) => "supervisor",
            CsiPart::Client(_) => "client",
            CsiPart::NodeKeeper(_) => "node keeper",
            CsiPart::Mountd(_) => "mountd",
            CsiPart::Hosts(_) => "mountd with all hosts",
        }
    }
    /// Number of the mount, if the part belongs to a single one.
    pub fn mount(self) -> Option<usize> {
        match self {
            CsiPart::Keeper(m) | CsiPart::Supervisor(m) | CsiPart::Client(m) => Some(m),
            _ => None,
        }
    }
    /// Number of the node, if the part holds or serves all of its handed-over mounts.
    pub fn node(self) -> Option<usize> {
        match self {
            CsiPart::Plugin(n) | CsiPart::NodeKeeper(n) | CsiPart::Mountd(n) | CsiPart::Hosts(n) => Some(n),
            _ => None,
        }
    }
}

/// A place with nodes, volumes and pods.
pub trait Driver: Send + Sync {
    /// Number of nodes.
    fn nodes(&self) -> usize;
    /// Creates a volume.
    fn create(&self, name: &str, mode: Mode) -> Result<Volume>;
    /// Deletes a volume.
    fn delete(&self, volume: &Volume) -> Result<()>;
    /// Publishes the volume to the node and stages it there.
    fn stage(&self, volume: &Volume, node: usize) -> Result<Staged>;
    /// Unstages the volume and ends its publication.
    fn unstage(&self, staged: &Staged) -> Result<()>;
    /// Binds the volume into a new pod.
    fn publish(&self, staged: &Staged, pod: &str, readonly: bool) -> Result<Published>;
    /// Takes the volume from the pod.
    fn unpublish(&self, published: &Published) -> Result<()>;
    /// Starts a pod with a volume that is bound into it.
    fn pod(&self, published: &Published, view: PodView) -> Result<Pod>;
    /// The processes of a mount, if it is whole.
    fn whole(&self, staged: &Staged) -> Option<Holders>;
    /// Whether plugins hand their mounts over; then there are node keepers and mountds.
    fn hands_over(&self) -> bool;
    /// Kills the plugin of a node (None: the controller) and starts it again; returns the old pid if it ran.
    fn kill_plugin(&self, node: Option<usize>) -> Result<BTreeSet<u32>>;
    /// The same for the node's keeper.
    fn kill_node_keeper(&self, node: usize) -> Result<BTreeSet<u32>>;
    /// The same for the node's mountd, alone or with all mount hosts and their clients.
    fn kill_mountd(&self, node: usize, hosts: bool) -> Result<BTreeSet<u32>>;
    /// Waits until the plugin of a node (None: the controller) responds.
    fn plugin_ready(&self, node: Option<usize>) -> Result<()>;
}
