//! Names, link counts and parents across the partitions of a volume, and the sessions in them. `meta-state` says what
//! to query and what follows from the replies.

use crate::client::{UNEXPECTED, leaders::VolumeLeaders};
use anyhow::{Context, Result, bail};
use fusefs_meta_state::fsck::{CheckReport, CheckStep, UnknownSession, VolumeCheck, unknown_sessions};
use fusefs_types::{
    PartitionId, SessionId,
    check::{CheckQuery, CheckReply},
    cluster::{NodeCall, NodeReply},
};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::{Instant, sleep_until};

/// Pause between two queries whether transactions have ended. They take milliseconds.
const PAUSE: Duration = Duration::from_millis(100);

/// Keeps to so many records in a second.
struct CheckRate {
    /// 0 = as many as there can be.
    rate: u64,
    begun: Instant,
    looked: u64,
}

impl CheckRate {
    fn begin(rate: u64) -> CheckRate {
        CheckRate { rate, begun: Instant::now(), looked: 0 }
    }

    /// So many records more were looked at: waits until that is not too fast.
    async fn keep(&mut self, looked: u64) {
        self.looked += looked;
        if self.rate > 0 {
            sleep_until(self.begun + Duration::from_secs_f64(self.looked as f64 / self.rate as f64)).await;
        }
    }
}

pub(super) async fn ask(
    leaders: &mut VolumeLeaders<'_>,
    partition: PartitionId,
    query: CheckQuery,
) -> Result<CheckReply> {
    match leaders.ask(partition, &NodeCall::Check(partition, query)).await? {
        NodeReply::Checked(reply) => Ok(reply),
        _ => bail!(UNEXPECTED),
    }
}

/// Compares names and inodes of all partitions. `inodes`: about how many there are.
pub async fn compare(leaders: &mut VolumeLeaders<'_>, rate: u64, inodes: u64) -> Result<CheckReport> {
    let (mut check, mut pace) = (VolumeCheck::default(), CheckRate::begin(rate));
    let mut progress = leaders.cluster.env.begin(("compared", "names and inodes"), 0);
    loop {
        match check.step() {
            CheckStep::Map => check.take_map(leaders.refresh().await?),
            CheckStep::Pause => sleep_until(Instant::now() + PAUSE).await,
            CheckStep::Ask(partition, query) => {
                let reply = ask(leaders, partition, query).await?;
                pace.keep(reply.looked()).await;
                check.take(reply).with_context(|| format!("transactions of partition {partition} do not end"))?;
                let (done, all) = check.progress(inodes);
                progress.at(done, all);
            }
            CheckStep::Done => return Ok(check.report()),
        }
    }
}

/// Sessions whose changes a partition takes.
async fn attached(leaders: &mut VolumeLeaders<'_>, partition: PartitionId) -> Result<Vec<(PartitionId, SessionId)>> {
    let (mut all, mut from) = (Vec::new(), SessionId(0));
    loop {
        let CheckReply::Sessions(page) = ask(leaders, partition, CheckQuery::Sessions(from)).await? else {
            bail!(UNEXPECTED)
        };
        all.extend(page.rows.into_iter().map(|session| (partition, session)));
        match page.next {
            Some(next) => from = next,
            None => return Ok(all),
        }
    }
}

/// Sessions whose end would not reach a partition.
pub async fn sessions(leaders: &mut VolumeLeaders<'_>) -> Result<Vec<UnknownSession>> {
    let (mut before, mut after) = (Vec::new(), BTreeSet::new());
    for partition in leaders.partitions() {
        before.extend(attached(leaders, partition).await?);
    }
    // The masters are queried once, for all partitions: their reply names all sessions.
    let mut strange = unknown_sessions(&before, &leaders.cluster.sessions(leaders.volume()).await?);
    for partition in strange.iter().map(|s| s.partition).collect::<BTreeSet<_>>() {
        after.extend(attached(leaders, partition).await?);
    }
    // A session that has ended meanwhile has ended in the partition first.
    strange.retain(|s| after.contains(&(s.partition, s.session)));
    Ok(strange)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_check_keeps_to_its_rate() {
        let begun = Instant::now();
        let mut pace = CheckRate::begin(1000);
        pace.keep(500).await;
        pace.keep(1500).await;
        assert_eq!(begun.elapsed().as_secs(), 2);
        CheckRate::begin(0).keep(u64::MAX).await;
        assert_eq!(begun.elapsed().as_secs(), 2);
    }
}
