//! A metanode that returns with an empty disk is a new one at an old address. To replace its old self is to remove
//! that: the command line and HTTP find it here, in the cluster info, and remove it by its id.

use crate::core::refuse;
use fusefs_cluster_state::valid;
use fusefs_types::{
    FsError, NodeId,
    cluster::{MasterRefusal, NodeStatus},
};

/// The metanode that lives at an address, and the silent ones that had it before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSuccession {
    /// The one that lives.
    pub new: NodeId,
    /// Empty: the masters have forgotten them.
    pub old: Vec<NodeId>,
}

impl NodeSuccession {
    /// Those at `addr`. The living one is never among the old ones, so a replacement may be repeated.
    pub fn at(nodes: &[NodeStatus], addr: &str) -> Result<NodeSuccession, MasterRefusal> {
        let (living, silent): (Vec<_>, Vec<_>) = nodes.iter().filter(|n| n.record.addr == addr).partition(|n| n.alive);
        let addr = valid::clip(addr);
        let (error, text) = match living[..] {
            [new] => {
                return Ok(NodeSuccession { new: new.record.id, old: silent.iter().map(|n| n.record.id).collect() });
            }
            [] if silent.is_empty() => {
                (FsError::NotFound, format!("there is no metanode {addr}; `fusefs node list` shows them all"))
            }
            [] => (
                FsError::Conflict,
                format!(
                    "no metanode is running at {addr}: start one there with an empty data directory, and repeat this"
                ),
            ),
            _ => (
                FsError::Unavailable,
                format!("the masters do not miss the old metanode at {addr} yet; repeat this in a few seconds"),
            ),
        };
        Err(refuse(error, text))
    }
}
