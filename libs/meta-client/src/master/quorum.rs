//! Calls made by users, who should soon learn that the masters have lost their quorum. These calls still wait for an
//! election, and for a master that is slow.

use super::{MasterClient, refusal, unanswered};
use crate::edges::SHOW;
use fusefs_types::{
    FsError,
    cluster::{MasterCall, MasterRefusal, MasterReply},
    ops::Envelope,
    problems::NO_QUORUM,
};
use futures::future::join_all;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{Instant, sleep_until, timeout};

/// Pause between two checks, and before the first one: healthy masters reply sooner.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// A master counts as hopeless when all looks of this time have found it so: if it is started again, it may be back.
/// Not longer than [`SHOW`], so a single look at a silent server is enough.
const LASTS: Duration = Duration::from_secs(1);

impl MasterClient {
    /// As [`MasterClient::call_within`], but it ends when the masters have lost their quorum: some 2 s after the call
    /// began, or after the loss.
    ///
    /// # Errors
    /// Those of the call; Unavailable without a quorum. The sentence then names every address and what is wrong there.
    pub async fn call_with_quorum(&self, call: MasterCall, limit: Duration) -> Result<MasterReply, MasterRefusal> {
        tokio::select! {
            biased;
            reply = self.call_within(call, limit) => reply,
            lost = self.quorum_lost() => Err(lost),
        }
    }

    /// Returns when no master can be expected to reply to a call.
    async fn quorum_lost(&self) -> MasterRefusal {
        let begin = Instant::now();
        loop {
            sleep_until(Instant::now() + LOOK_EVERY).await;
            let masters = self.masters();
            let found = join_all(masters.iter().map(|addr| self.stays_hopeless(addr))).await;
            let all = masters.into_iter().zip(found).map(|(addr, why)| Some((addr, why?.into())));
            if let Some(reasons) = all.collect::<Option<BTreeMap<_, _>>>().filter(|all| !all.is_empty()) {
                return refusal(FsError::Unavailable, &unanswered(begin, &reasons).text);
            }
        }
    }

    /// Why this master is hopeless, if it stays so for [`LASTS`]. Each master has its own looks: those at a silent one
    /// take longer, and what the others have said before them may not be true any more.
    async fn stays_hopeless(&self, addr: &str) -> Option<String> {
        let begin = Instant::now();
        loop {
            let why = self.hopeless(addr).await?;
            if begin.elapsed() >= LASTS {
                return Some(why);
            }
            sleep_until(Instant::now() + LOOK_EVERY).await;
        }
    }

    /// Why this master can neither lead nor name a leader: it is unreachable, or reaches no majority of the masters.
    /// None = it may still reply.
    async fn hopeless(&self, addr: &str) -> Option<String> {
        let credential = self.settings.credential.present();
        let envelope = Envelope { credential, ..self.identity.envelope(0, SHOW) };
        let query = MasterCall::OwnFaults; // each master replies at once, whether it has a leader or not
        let asked = timeout(SHOW, self.transport.master(addr, envelope, &query));
        let shown = async { timeout(SHOW, self.transport.reaches(addr)).await.unwrap_or(false) };
        match tokio::join!(asked, shown) {
            (Ok(Ok(Ok(MasterReply::Faults(faults, _)))), _) => {
                faults.into_iter().find(|fault| fault.key == NO_QUORUM).map(|fault| fault.text)
            }
            (Ok(Err(e)), false) => Some(e.reason),
            (Err(_), false) => Some("the server cannot be reached".into()),
            _ => None,
        }
    }
}
