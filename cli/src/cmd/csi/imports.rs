//! The importer of the CSI controller.

use crate::{
    args::ClusterArgs,
    cluster::{ClusterClient, components, token_source},
    show,
};
use async_trait::async_trait;
use fusefs_csi_driver::{
    CsiResult, Fault,
    controller::VolumeImporter,
    kube::{Client, skipped},
};
use fusefs_import::{ImportCounts, ImportError, ImportNotice, ImportRequest, Importer, KeyOutcome};
use fusefs_types::{cluster::VolumeRecord, quota::Amount};
use parking_lot::Mutex;
use std::sync::Arc;

/// Skipped keys that an event names.
const NAMED_MAX: usize = 5;

/// See the module.
pub struct ClaimImporter {
    importer: Importer,
    kubernetes: Option<Client>,
}

impl ClaimImporter {
    /// Nothing is sent yet.
    pub fn of(cluster: &ClusterArgs, kubernetes: Option<Client>) -> anyhow::Result<Arc<ClaimImporter>> {
        let cluster = ClusterClient::at(cluster.master.clone(), token_source(cluster.token_file.as_deref())?);
        Ok(Arc::new(ClaimImporter { importer: cluster.importer(), kubernetes }))
    }
}

#[async_trait]
impl VolumeImporter for ClaimImporter {
    async fn admit(&self, from: &str, room: Amount) -> CsiResult<()> {
        let (request, counts) =
            (ImportRequest::parse(from, "new").map_err(Fault::invalid)?, Mutex::<ImportCounts>::default());
        let surveyed = self.importer.survey(&request, &|key, outcome| counts.lock().add(key, outcome)).await;
        surveyed.map_err(|error| Fault::precondition(error.to_string()))?;
        let ImportCounts { bytes, created, .. } = counts.into_inner();
        if (1..bytes).contains(&room.bytes) || (1..=created).contains(&room.inodes) {
            let size = show::bytes(bytes);
            return Err(Fault::out_of_range(format!("the claim is too small for {from}: {size} in {created} files")));
        }
        Ok(())
    }

    async fn fill(&self, volume: &VolumeRecord, from: &str) -> CsiResult<()> {
        let request = ImportRequest::parse(from, &volume.name).map_err(Fault::invalid)?;
        let request = ImportRequest { mode: volume.root().mode & 0o666, is_once: true, ..request };
        let skips = Mutex::new((0, Vec::new()));
        let observer = |key: &str, outcome: &KeyOutcome| {
            if let KeyOutcome::Skipped(why) = outcome {
                tracing::warn!(volume = volume.name, ?key, why, "a key is not imported");
                let (count, named) = &mut *skips.lock();
                named.extend((*count < NAMED_MAX).then(|| format!("{key:?}: {why}")));
                *count += 1;
            }
        };
        let notify = |notice: &ImportNotice| match notice.is_warning() {
            true => tracing::warn!(volume = volume.name, "{notice}"),
            false => tracing::info!(volume = volume.name, "{notice}"),
        };
        self.importer.run(&request, &observer, &notify).await.map_err(|error| match error {
            ImportError::Full(_) => Fault::out_of_range(error.to_string()),
            _ => Fault::unavailable(error.to_string()),
        })?;
        if let (Some(client), (count @ 1.., named)) = (&self.kubernetes, skips.into_inner()) {
            let message = format!("{count} key(s) of {from} are not imported, such as {}", named.join("; "));
            skipped::tell(client, volume, message, components().clock.wall_ns()).await;
        }
        Ok(())
    }
}
