//! The volume gains partitions under the faults of a history.

use super::cluster::{MoveCluster, VOLUME};
use crate::sim::{
    env::{SimRng, pause_ms},
    volume::PARTITIONS,
};
use fusefs_types::cluster::MasterCall;

/// Partitions that it gains at most.
const GAINED: u64 = 3;
/// The clients have their first directories by then.
const FIRST_MS: u64 = 1_000;
/// Longest pause between two requests.
const PAUSE_MS: u64 = 4_000;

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
            // The next request makes up for one that no master answers.
            let _ = cluster.masters.ask(MasterCall::SetPartitions(VOLUME.into(), partitions as u32)).await;
        }
        std::future::pending().await
    };
    let trace = tokio::select! {
        biased;
        trace = history => trace?,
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
