//! The logs of every release replay to the same bytes as they did with b7cace5d. Otherwise the replicas of a partition
//! would differ during a rolling upgrade, and images would fail their checksums.

use super::{RELEASES, archive};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{shell::sh, stack::scratch};
use fusefs_local_cluster::system::{SystemClock, SystemRng};
use fusefs_metanode::PartitionMachine;
use fusefs_raft_host::{Host, HostComponents, HostSettings, MemNet, MemNetSettings, RealDisk, Superblock};
use std::{fmt::Write, fs, path::Path, sync::Arc};

/// A line for each partition: its level, last log index and digest. Only Raft runs, so no command is added.
async fn replay(metanode: &Path) -> Result<Vec<String>> {
    let disk = RealDisk::open(metanode.join("raft"))?;
    let owner = Superblock::read(disk.as_ref())?.context("no superblock")?;
    let net = MemNet::new(1, MemNetSettings::default()).endpoint(owner.node);
    let components = HostComponents { disk, net, clock: Arc::new(SystemClock), rng: Arc::new(SystemRng) };
    let settings = HostSettings::new(owner.cluster, owner.node);
    let host = Host::open(settings, components, Arc::new(PartitionMachine::in_memory)).await?;
    ensure!(host.failed_groups().is_empty(), "{:?}", host.failed_groups());
    let mut lines = Vec::new();
    for group in host.groups() {
        let stopped = group.watch().wait_for(|status| status.ready || status.stopped.is_some()).await?.stopped.clone();
        ensure!(stopped.is_none(), "{stopped:?}");
        let (level, (index, digest)) = group.read(|m| m.partition().and_then(|p| Ok((p.level(), m.digest()?))))?;
        lines.push(format!("partition {} level {level} index {index} digest {digest:016x}", group.spec().group));
    }
    host.shutdown().await;
    Ok(lines)
}

/// Checks: SEMANTICS earlier-releases.
#[tokio::test]
async fn the_partitions_of_every_release_replay_to_their_pinned_digests() -> Result<()> {
    let mut found = String::new();
    for (release, name) in RELEASES {
        let dir = scratch()?;
        sh(dir.path(), "tar", &["--extract", "--file", &archive(name).display().to_string()])?;
        for line in replay(&dir.path().join("cluster/metanode-0")).await.context(release)? {
            writeln!(found, "{release} {line}")?;
        }
    }
    let pinned = fs::read_to_string(archive("digests.txt"))?;
    ensure!(found == pinned, "a line may be added for a new release, but none may change:\n{found}");
    Ok(())
}
