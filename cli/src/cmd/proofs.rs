//! Node plugins prove to a master on which node they run: the API server of Kubernetes checks that.

use async_trait::async_trait;
use fusefs_csi_driver::kube::{TokenReviews, connect};
use fusefs_master::{Core, NodeProofs};
use fusefs_types::{FsError, cluster::MasterRefusal};
use std::sync::Arc;

/// Checks tokens of the node plugins' ServiceAccount.
struct Proofs(TokenReviews);

#[async_trait]
impl NodeProofs for Proofs {
    async fn node_of(&self, proof: &str) -> Result<String, MasterRefusal> {
        let refusal = |error, message| MasterRefusal { error, message, leader: None, cause: None };
        match self.0.node_of(proof).await {
            Ok(Ok(node)) => Ok(node),
            Ok(Err(why)) => Err(refusal(FsError::Unauthenticated, why)),
            Err(e) => Err(refusal(FsError::Unavailable, format!("the proof of a node cannot be checked: {e}"))),
        }
    }
}

/// From now on the master gives node plugins with this ServiceAccount (`NAMESPACE:NAME`) the right of their node.
pub async fn check_by(master: &Core, account: &str) {
    if account.is_empty() {
        return;
    }
    match connect().await {
        Ok(client) => master.prove_nodes_by(Arc::new(Proofs(TokenReviews::new(client, account)))),
        Err(error) => tracing::error!(%error, "node_account is set, but there is no API server: no node can mount"),
    }
}
