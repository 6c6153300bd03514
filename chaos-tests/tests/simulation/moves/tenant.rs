//! A client that works in a directory with a quota. Wherever its inodes are placed, the quota must count them all.

use super::{
    cluster::{MoveCluster, VOLUME},
    growth::command_leader,
};
use crate::sim::{
    env::{SimRng, pause_ms},
    work::{SimClient, create, unlink},
};
use fusefs_types::{
    Ino,
    cluster::NodeCall,
    ops::{NewNode, Read, ReadReply, WriteReply},
    quota::{Amount, QuotaStep, TreeQuota},
    txn::Internal,
};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

const LIMIT: Amount = Amount { bytes: 0, inodes: 1_000_000 };
/// Longest pause between two operations.
const PAUSE_MS: u64 = 2_000;
/// Looks at the quota until it must be right, and the pause between them.
const LOOKS: u64 = 120;
const LOOK_MS: u64 = 500;

/// A client that works in a directory with a quota.
pub struct Tenant {
    pub worker: SimClient,
    root_dir: Ino,
    /// Names in `root_dir`.
    names: Vec<String>,
}

impl Tenant {
    /// Makes the directory, and gives it a quota.
    pub async fn new(cluster: &MoveCluster, mut worker: SimClient) -> Result<Tenant, String> {
        let root_dir = match worker.write_unshared(create(Ino::ROOT, "tenant", NewNode::Directory)).await {
            Ok(WriteReply::Created { attr, .. }) => attr.ino,
            odd => return Err(format!("mkdir answered {odd:?}")),
        };
        let tenant = Tenant { worker, root_dir, names: Vec::new() };
        command(cluster, Ino::ROOT, QuotaStep::Limit { root_dir, limit: Some(LIMIT) }).await?;
        let project = tenant.quota_when(|_| true).await?.project;
        command(cluster, root_dir, QuotaStep::RootDir { root_dir, project }).await?;
        Ok(tenant)
    }

    /// Creates and removes files until `over`.
    pub async fn run(mut self, rng: Arc<SimRng>, over: CancellationToken) -> Result<Tenant, String> {
        for number in (0_u64..).take_while(|_| !over.is_cancelled()) {
            let write = if number % 4 == 3 {
                let name = self.names.swap_remove(rng.below(self.names.len() as u64) as usize);
                unlink(self.root_dir, &name, false)
            } else {
                self.names.push(format!("f{number}"));
                create(self.root_dir, &format!("f{number}"), NewNode::File)
            };
            self.worker.write_unshared(write).await.map_err(|e| format!("an operation under a quota: {e:?}"))?;
            over.run_until_cancelled(pause_ms(rng.below(PAUSE_MS))).await;
        }
        Ok(self)
    }

    /// The quota counts the directory and its files, as soon as the removed ones are freed.
    pub async fn audit(&self, cluster: &MoveCluster) -> Result<(), String> {
        let inodes = self.names.len() as u64 + 1;
        cluster.net.counts.more("inodes under a quota", inodes);
        self.quota_when(|quota| quota.used.inodes == inodes)
            .await
            .map(drop)
            .map_err(|why| format!("{inodes} inodes: {why}"))
    }

    async fn quota_when(&self, is_right: impl Fn(&TreeQuota) -> bool) -> Result<TreeQuota, String> {
        let mut last = None;
        for _ in 0..LOOKS {
            if let Ok(ReadReply::Quotas(trees)) = self.worker.meta.read(Read::Quotas { project: 0 }).await {
                last = trees.into_iter().find(|tree| tree.root_dir == self.root_dir);
            }
            match last {
                Some(quota) if is_right(&quota) => return Ok(quota),
                _ => pause_ms(LOOK_MS).await,
            }
        }
        Err(format!("the quota stays at {last:?}"))
    }
}

async fn command(cluster: &MoveCluster, ino: Ino, step: QuotaStep) -> Result<(), String> {
    let owner = cluster.masters.view(|s| {
        let mut partitions = s.live_volume(VOLUME)?.partitions.iter().filter_map(|id| s.partition(*id));
        partitions.find(|p| p.ranges.iter().any(|range| range.contains(ino.into()))).map(|p| p.id)
    });
    command_leader(cluster, NodeCall::Command(owner.ok_or("no partition has the inode")?, Internal::Quota(step))).await;
    Ok(())
}
