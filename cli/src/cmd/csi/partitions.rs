//! What the CSI controller asks of partitions rather than of the masters.

use crate::{
    args::ClusterArgs,
    cluster::{ClusterClient, token_source},
};
use anyhow::Result;
use async_trait::async_trait;
use fusefs_admin::files::quota::limit_part;
use fusefs_csi_driver::{
    controller::DirectoryQuotas,
    kube::collect::Partitions,
    valid::{Subdir, VolumeName},
};
use fusefs_types::{
    VolumeId,
    cluster::{MasterCall, MasterReply},
    ops::PartitionUsage,
    quota::Amount,
};

/// Asks the leaders of a volume's partitions.
pub struct Leaders(ClusterClient);

impl Leaders {
    /// Nothing is sent yet.
    pub fn of(cluster: &ClusterArgs) -> Result<Leaders> {
        Ok(Leaders(ClusterClient::at(cluster.master.clone(), token_source(cluster.token_file.as_deref())?)))
    }
}

#[async_trait]
impl DirectoryQuotas for Leaders {
    async fn limit(&self, volume: &VolumeName, directory: &Subdir, limit: Amount) -> Result<(), String> {
        limit_part(&self.0, volume.as_str(), directory.as_str(), limit).await.map_err(|error| format!("{error:#}"))
    }
}

#[async_trait]
impl Partitions for Leaders {
    async fn usage(&self, volume: VolumeId) -> Result<Vec<PartitionUsage>, String> {
        let map = match self.0.call(MasterCall::GetMap(volume)).await {
            Ok(MasterReply::Map(map)) => map,
            Ok(_) => return Err("the masters sent an unexpected reply".into()),
            Err(error) => return Err(error.to_string()),
        };
        let usage: Option<Vec<PartitionUsage>> = self.0.partition_usage(&map).await.into_iter().collect();
        usage.ok_or_else(|| "not all of its partitions answer".into())
    }
}
