//! The volume gains partitions under the faults of a history, while fsck runs again and again.

use super::cluster::{MoveCluster, NODES, VOLUME};
use crate::sim::{
    env::{SimRng, pause_ms},
    volume::PARTITIONS,
};
use fusefs_meta_state::fsck::{CheckStep, VolumeCheck};
use fusefs_types::{
    PartitionId,
    cluster::{MasterCall, NodeCall, NodeReply},
};

/// Partitions that it gains at most.
const GAINED: u64 = 3;
/// The clients have their first directories by then.
const FIRST_MS: u64 = 1_000;
/// Longest pause between two requests.
const PAUSE_MS: u64 = 4_000;
/// Between two attempts to reach a leader.
const AGAIN_MS: u64 = 200;

/// Sends a command to each metanode in turn until one executes it.
pub(super) async fn command_leader(cluster: &MoveCluster, call: NodeCall) -> NodeReply {
    loop {
        for n in 0..NODES {
            let Some(live) = cluster.net.nodes.live(n) else { continue };
            if let Some(Ok(reply)) = live.life.run_until_cancelled(cluster.command(n, call.clone())).await {
                return reply;
            }
        }
        pause_ms(AGAIN_MS).await;
    }
}

/// One run of fsck. The volume is sound, so whatever it finds is wrong.
async fn fsck(cluster: &MoveCluster) -> Result<(), String> {
    let mut check = VolumeCheck::default();
    loop {
        match check.step() {
            CheckStep::Map => {
                let map = cluster.masters.view(|s| s.map(s.live_volume(VOLUME)?.id, |_: PartitionId| None));
                check.take_map(&map.ok_or("the volume has no map")?);
            }
            CheckStep::Pause => pause_ms(AGAIN_MS).await,
            CheckStep::Ask(partition, query) => {
                match command_leader(cluster, NodeCall::Check(partition, query)).await {
                    NodeReply::Checked(reply) => check.take(reply).map_err(|e| format!("fsck: {e:?}"))?,
                    other => return Err(format!("fsck was answered {other:?}")),
                }
            }
            CheckStep::Done => break,
        }
    }
    cluster.net.counts.add("runs of fsck");
    let found = check.report().found;
    if found.is_empty() { Ok(()) } else { Err(format!("fsck finds damage in a sound volume: {found:?}")) }
}

/// Runs a history while an operator asks for one partition after the other.
pub async fn beside(
    cluster: &MoveCluster,
    seed: u64,
    history: impl Future<Output = Result<u64, String>>,
) -> Result<u64, String> {
    let asks = async {
        let rng = SimRng::new(seed ^ 0x9407);
        pause_ms(FIRST_MS).await;
        for partitions in PARTITIONS + 1..=PARTITIONS + GAINED {
            pause_ms(rng.below(PAUSE_MS)).await;
            // The next request makes up for one that no master replies to.
            let _ = cluster.masters.ask(MasterCall::SetPartitions(VOLUME.into(), partitions as u32)).await;
        }
        std::future::pending().await
    };
    let checks = async {
        let rng = SimRng::new(seed ^ 0xf5c4);
        loop {
            pause_ms(rng.below(PAUSE_MS)).await;
            if let Err(why) = fsck(cluster).await {
                return why;
            }
        }
    };
    let trace = tokio::select! {
        biased;
        trace = history => trace?,
        why = checks => return Err(why),
        () = asks => return Err("the requests have ended".into()),
    };
    let all = cluster.masters.view(|s| s.live_volume(VOLUME).map(|v| v.partitions.clone())).unwrap_or_default();
    for partition in all.into_iter().skip(PARTITIONS as usize) {
        cluster.net.counts.add("partitions gained");
        let groups = cluster.net.nodes.all().into_iter().filter_map(|live| live.core.host().group(partition));
        let inodes = groups.map(|group| group.read(|m| m.partition().map_or(0, |p| p.usage().inodes))).max();
        cluster.net.counts.more("inodes in gained partitions", inodes.unwrap_or(0));
    }
    Ok(trace)
}
