//! What is wrong between partitions, and what corrects it. Each correction is said before it is made.

use crate::client::{LeaderError, leaders::VolumeLeaders};
use anyhow::{Context, Error, Result, anyhow};
use fusefs_meta_state::fsck::{CheckReport, Contradiction, UnknownSession};
use fusefs_types::{
    FsError,
    cluster::{MasterCall, NodeCall},
    txn::Internal,
};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// How often a partition is told to end a session. Transactions of the session end first, and one that leaves much
/// behind takes several turns.
const END_TRIES: u32 = 30;
/// Between two of these tries.
const END_PAUSE: Duration = Duration::from_secs(1);

/// Something that is wrong, and what has become of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Correction {
    /// What is wrong.
    pub problem: String,
    /// What corrects it; None = only a person can say what is right.
    pub repair: Option<String>,
    /// It is corrected.
    pub repaired: bool,
    /// Why it could not be.
    pub error: Option<String>,
}

impl Correction {
    fn proposed(problem: String, repair: Option<String>) -> Correction {
        Correction { problem, repair, repaired: false, error: None }
    }
}

/// What corrects a problem.
enum Remedy<'a> {
    /// What partitions have to correct, each step only if the one before was made.
    Mends(&'a Contradiction),
    /// The end or the attachment of a session.
    Session(UnknownSession),
}

/// What was found, with what corrects it. With `repair` the corrections are made.
pub async fn corrections(
    leaders: &mut VolumeLeaders<'_>,
    report: &CheckReport,
    sessions: &[UnknownSession],
    repair: bool,
) -> Vec<Correction> {
    let names = report.found.iter().map(|c| (Correction::proposed(c.to_string(), c.remedy()), Remedy::Mends(c)));
    let sessions = sessions.iter().map(|s| {
        let repair = Some(s.remedy().to_owned());
        (Correction::proposed(s.to_string(), repair), Remedy::Session(*s))
    });
    let (mut all, mut mended) = (Vec::new(), report.mended);
    for (mut correction, remedy) in names.chain(sessions) {
        if let Some(what) = correction.repair.as_ref().filter(|_| repair) {
            leaders.cluster.env.notice(&format!("{}: {what}", correction.problem));
            match make(leaders, remedy, &mut mended).await {
                Ok(()) => correction.repaired = true,
                Err(e) => correction.error = Some(format!("{e:#}")),
            }
        }
        all.push(correction);
    }
    all
}

/// Makes one correction. `mended`: corrections that the root's partition has counted.
async fn make(leaders: &mut VolumeLeaders<'_>, remedy: Remedy<'_>, mended: &mut u64) -> Result<()> {
    match remedy {
        Remedy::Mends(found) => {
            for mend in found.mends(*mended) {
                let counted = mend.is_counted();
                let partition = leaders.owner(mend.route()).context("no partition has that inode")?;
                let command = NodeCall::Command(partition, Internal::Mend(mend));
                leaders.ask(partition, &command).await.map_err(explained)?;
                *mended += u64::from(counted);
            }
        }
        Remedy::Session(UnknownSession { partition, session, token: Some(token) }) => {
            leaders.cluster.call(MasterCall::AttachSession(session, partition, token)).await?;
        }
        Remedy::Session(UnknownSession { partition, session, token: None }) => {
            let end = NodeCall::Command(partition, Internal::EndSession { session, revoked: true });
            let unfinished = |e: &LeaderError| e.refused == Some(FsError::Conflict);
            let ended = until_finished(async || leaders.ask(partition, &end).await.map(drop), unfinished).await;
            ended.map_err(|e| match unfinished(&e) {
                true => anyhow!("operations of the session are still under way there, check again"),
                false => explained(e),
            })?;
        }
    }
    Ok(())
}

/// Repeats a command while its reply says that it is `unfinished`, up to [`END_TRIES`] times.
async fn until_finished<E>(
    mut command: impl AsyncFnMut() -> Result<(), E>,
    unfinished: impl Fn(&E) -> bool,
) -> Result<(), E> {
    for _ in 1..END_TRIES {
        match command().await {
            Err(e) if unfinished(&e) => sleep_until(Instant::now() + END_PAUSE).await,
            reply => return reply,
        }
    }
    command().await
}

/// What a leader's refusal of a correction means.
fn explained(e: LeaderError) -> Error {
    match e.refused {
        Some(FsError::Conflict) => anyhow!("it has changed meanwhile, check again"),
        _ => e.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_session_that_is_slow_to_end_is_told_again() {
        let unfinished = |e: &FsError| *e == FsError::Conflict;
        for (busy, tries, wanted) in [(4, 5, Ok(())), (u32::MAX, END_TRIES, Err(FsError::Conflict))] {
            let mut asked = 0;
            let command = async || {
                asked += 1;
                if asked > busy { Ok(()) } else { Err(FsError::Conflict) }
            };
            assert_eq!(until_finished(command, unfinished).await, wanted);
            assert_eq!(asked, tries);
        }
        assert_eq!(until_finished(async || Err(FsError::Stale), unfinished).await, Err(FsError::Stale));
    }
}
