//! Volumes that no persistent volume names: why each is there. Decided from whole lists only: with a part of one, a
//! volume that is needed would look forgotten.

use super::api::{ApiError, ApiResult, list_parts, within};
use crate::controller::{Installation, installation_of, requested_as};
use async_trait::async_trait;
use fusefs_types::{
    cluster::{Publication, VolumeRecord},
    ops::PartitionUsage,
};
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim};
use kube::{Api, Client};
use std::{collections::BTreeSet, time::Duration};
use tokio::sync::OnceCell;

/// Every Kubernetes cluster has this namespace as long as it exists, so its uid tells clusters apart.
const OLDEST_NAMESPACE: &str = "kube-system";
/// How long one call may take.
const CALL: Duration = Duration::from_secs(5);
/// How long a list of all objects of a kind may take.
const LIST: Duration = Duration::from_secs(60);
/// Length of a uid.
const UID_BYTES: usize = 36;
/// Where a uid has its dashes.
const UID_DASHES: [usize; 4] = [8, 13, 18, 23];

async fn installation(client: &Client) -> ApiResult<String> {
    let namespaces: Api<Namespace> = Api::all(client.clone());
    let found = within(CALL, namespaces.get_metadata_opt(OLDEST_NAMESPACE)).await?;
    let uid = found.and_then(|namespace| namespace.metadata.uid).filter(|uid| !uid.is_empty());
    uid.ok_or_else(|| ApiError::NotFound(format!("the uid of the namespace {OLDEST_NAMESPACE}")))
}

/// The Kubernetes cluster of an API server.
pub struct KubeInstallation {
    client: Client,
    known: OnceCell<String>,
}

impl KubeInstallation {
    /// Nothing is asked yet.
    pub fn new(client: Client) -> KubeInstallation {
        KubeInstallation { client, known: OnceCell::new() }
    }
}

#[async_trait]
impl Installation for KubeInstallation {
    async fn id(&self) -> Option<String> {
        match self.known.get_or_try_init(|| installation(&self.client)).await {
            Ok(id) => Some(id.clone()),
            Err(error) => {
                tracing::warn!(%error, "a volume is made without the cluster's id; if it is forgotten, it will stay");
                None
            }
        }
    }
}

/// What an API server has about volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    /// Id of the Kubernetes cluster.
    pub installation: String,
    /// Uids of all claims.
    pub claims: BTreeSet<String>,
    /// Names of the volumes that persistent volumes are, or have a directory of.
    pub volumes: BTreeSet<String>,
}

impl Inventory {
    /// Reads everything, or fails.
    pub async fn read(client: &Client) -> ApiResult<Inventory> {
        let installation = installation(client).await?;
        // The claims first: a persistent volume that is made for one of them meanwhile is in the second list.
        let claims: Api<PersistentVolumeClaim> = Api::all(client.clone());
        let uid = |claim: PersistentVolumeClaim| Some(claim.metadata.uid);
        let (claims, _) = within(LIST, list_parts(&claims, None, None, uid)).await?;
        let claims: Option<BTreeSet<String>> = claims.into_iter().collect();
        let claims = claims.ok_or_else(|| ApiError::Unavailable("a claim without a uid was listed".into()))?;
        let volumes: Api<PersistentVolume> = Api::all(client.clone());
        let name = |v: PersistentVolume| {
            let csi = v.spec?.csi.filter(|csi| csi.driver == crate::DRIVER_NAME)?;
            Some(csi.volume_handle.split('/').next().unwrap_or_default().to_owned())
        };
        let (volumes, _) = within(LIST, list_parts(&volumes, None, None, name)).await?;
        Ok(Inventory { installation, claims, volumes: volumes.into_iter().collect() })
    }

    /// Why a volume is there; None = a persistent volume names it. The masters must have listed the volume and the
    /// publications before this inventory was read.
    pub fn origin(&self, v: &VolumeRecord, publications: &[Publication]) -> Option<Origin> {
        if self.volumes.contains(&v.name) {
            return None;
        }
        let Some(name) = requested_as(v) else { return Some(Origin::ByHand) };
        if installation_of(v) != Some(self.installation.as_str()) {
            return Some(Origin::Elsewhere);
        }
        if publications.iter().any(|p| p.volume == v.id) {
            return Some(Origin::Attached);
        }
        // A name of another form does not tell for which claim the volume was made.
        let claimed = claim_uid(name).is_none_or(|uid| self.claims.contains(uid));
        Some(if claimed { Origin::Claimed } else { Origin::Forgotten })
    }
}

/// Why a volume is there that no persistent volume names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// It was made without the driver.
    ByHand,
    /// The driver made it for another Kubernetes cluster, or did not note for which.
    Elsewhere,
    /// A node has the right to mount it.
    Attached,
    /// The claim that it was made for exists, or cannot be told from its name.
    Claimed,
    /// The driver made it for this cluster, and its claim is gone.
    Forgotten,
}

impl Origin {
    /// The text for operators.
    pub fn words(self) -> &'static str {
        match self {
            Origin::ByHand => "made without Kubernetes",
            Origin::Elsewhere => "made for another cluster, or by an earlier version",
            Origin::Attached => "attached to a node",
            Origin::Claimed => "its claim exists, or is not known",
            Origin::Forgotten => "forgotten: its claim is gone",
        }
    }
}

/// The claim's uid at the end of the name that the provisioner asks for: `pvc-UID`.
pub fn claim_uid(name: &str) -> Option<&str> {
    let uid = name.get(name.len().checked_sub(UID_BYTES)?..)?;
    let right = |(n, b): (usize, u8)| if UID_DASHES.contains(&n) { b == b'-' } else { b.is_ascii_hexdigit() };
    uid.bytes().enumerate().all(right).then_some(uid)
}

/// Whether no client has ever changed anything in a volume. `partitions` are the counters of all of them.
pub fn untouched(partitions: &[PartitionUsage]) -> bool {
    let idle = |u: &PartitionUsage| {
        [u.operations, u.transactions, u.bytes, u.inline_bytes, u.orphans, u.objects, u.stored_bytes] == [0; 7]
    };
    // One inode is the root directory.
    partitions.iter().all(idle) && partitions.iter().map(|u| u.inodes).sum::<u64>() == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_uids_name_a_claim() {
        let uid = "0f1e2d3c-4b5a-6978-8796-a5b4c3d2e1f0";
        assert_eq!(claim_uid(&format!("pvc-{uid}")), Some(uid));
        for other in
            ["", "pvc-1", "pvc-0f1e2d3c4b5a69788796a5b4c3d2e1f0", &format!("pvc-{uid}x"), "ü".repeat(40).as_str()]
        {
            assert_eq!(claim_uid(other), None, "{other}");
        }
    }

    #[test]
    fn a_single_trace_of_a_client_is_enough() {
        let root = PartitionUsage { inodes: 1, ..PartitionUsage::default() };
        let empty = PartitionUsage::default();
        assert!(untouched(&[root, empty, empty]));
        assert!(!untouched(&[]), "no partition was asked");
        assert!(!untouched(&[empty, empty]), "the partition with the root was not asked");
        for used in [
            PartitionUsage { inodes: 1, ..empty },
            // A file that was made and removed.
            PartitionUsage { operations: 2, ..empty },
            PartitionUsage { objects: 1, ..empty },
        ] {
            assert!(!untouched(&[root, used]), "{used:?}");
        }
    }
}
