//! Participants of the simulated network, and the metanodes among them that run.

use crate::sim::lock;
use fusefs_metanode::Metanode;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};
use tokio_util::sync::CancellationToken;

/// A participant of the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Who {
    /// A metanode.
    Node(usize),
    /// A mount.
    Client(usize),
    /// All masters, as one.
    Master,
    /// The object store.
    Store,
}

/// `host:port` of a metanode.
pub fn addr(node: usize) -> String {
    format!("node{node}:1")
}

/// Who listens there: the masters, if no metanode does.
pub fn who(addr: &str) -> Who {
    let number = addr.strip_prefix("node").and_then(|a| a.strip_suffix(":1")).and_then(|a| a.parse().ok());
    number.map_or(Who::Master, Who::Node)
}

/// A running process of a metanode.
#[derive(Clone)]
pub struct Live {
    /// Its core.
    pub core: Arc<Metanode>,
    /// Cancelled when the process dies.
    pub life: CancellationToken,
}

/// The metanodes that run.
#[derive(Default)]
pub struct Nodes(Mutex<BTreeMap<usize, Live>>);

impl Nodes {
    /// Adds a metanode that has started.
    pub fn join(&self, node: usize, live: Live) {
        lock(&self.0).insert(node, live);
    }

    /// Removes a metanode that has ended.
    pub fn leave(&self, node: usize) -> Option<Live> {
        lock(&self.0).remove(&node)
    }

    /// All of them.
    pub fn all(&self) -> Vec<Live> {
        lock(&self.0).values().cloned().collect()
    }

    /// A running metanode.
    pub fn live(&self, node: usize) -> Option<Live> {
        lock(&self.0).get(&node).cloned()
    }
}
