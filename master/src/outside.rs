//! Calls of a master to metanodes and to other masters. Production uses gRPC, tests and the simulation use memory.

pub(crate) mod grpc;

use async_trait::async_trait;
use fusefs_types::{
    cluster::{MasterCall, MasterRefusal, MasterReply, NodeCall, NodeReply},
    ops::{Envelope, Refusal},
};

/// The call did not get through, or its reply was lost: the outcome is unknown. The text is for operators.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Unreachable(pub String);

/// Calls to the outside. Every call ends by itself within the envelope's deadline.
#[async_trait]
pub trait Outside: Send + Sync + 'static {
    /// Sends a command to the metanode at `addr`.
    async fn node(
        &self,
        addr: &str,
        envelope: Envelope,
        call: NodeCall,
    ) -> Result<Result<NodeReply, Refusal>, Unreachable>;
    /// Whether the metanode at `addr` accepts a new connection now.
    async fn reaches(&self, _addr: &str) -> bool {
        true
    }
    /// Whether the metanode accepted no connection at the last look. An old result is renewed in the background.
    fn is_cut(&self, _addr: &str) -> bool {
        false
    }
    /// Forwards a call to the master at `addr`, which must not forward it again.
    async fn master(
        &self,
        addr: &str,
        envelope: Envelope,
        call: MasterCall,
    ) -> Result<Result<MasterReply, MasterRefusal>, Unreachable>;
}
