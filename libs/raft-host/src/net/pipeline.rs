//! Appends that leave before openraft asks for them (`docs/design/replication.md`; Ongaro's thesis, 10.2.2).
//!
//! openraft sends a follower the next entries when it has replied to those before. Where that takes long, the link
//! sends what the leader appends meanwhile, and keeps the replies until openraft asks. These are ordinary appends of
//! the same leader, so followers need to know nothing about it. Anything but a success ends the pipeline: openraft goes
//! on from what it has received, and a follower may get entries twice.
//!
//! Appends make progress only while openraft waits for one. It takes each reply for that to an append which has just
//! left, so its time of the last quorum is too late: leases rest on [`GroupLinks::acked`] alone.

use super::{
    group_links::{GroupLinks, Rpc},
    notices::Carried,
    traffic::APPENDS_IN_FLIGHT,
};
use crate::raft::{AppendReply, AppendRequest, LogEntry, LogId, Vote};
use fusefs_types::cluster::Member;
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesOrdered};
use std::{future::pending, sync::Arc};

/// A follower that lacks more entries is catching up. openraft sends it larger appends than a pipeline would.
const LACKS_MAX: u64 = 16;
/// An append that leaves ahead has about so many bytes at most, or one entry.
const AHEAD_BYTES_MAX: usize = 256 << 10;

/// The appends of one leader that are under way to one follower, each behind the one before.
pub(super) struct Pipeline {
    links: Arc<GroupLinks>,
    to: Member,
    vote: Vote,
    /// The follower has said that its log is the leader's up to here.
    stored: LogId,
    /// The last entry that has left.
    sent: LogId,
    /// What the last append has said to be committed.
    told: Option<LogId>,
    flights: FuturesOrdered<BoxFuture<'static, (LogId, Rpc<AppendReply>)>>,
}

impl Pipeline {
    /// An empty one for a follower that has stored what is before this append. None: it is catching up.
    pub(super) fn before(links: &Arc<GroupLinks>, to: &Member, append: &AppendRequest) -> Option<Pipeline> {
        let stored = append.prev_log_id.filter(|prev| links.last_index().saturating_sub(prev.index) <= LACKS_MAX)?;
        let (links, to, flights) = (Arc::clone(links), to.clone(), FuturesOrdered::new());
        Some(Pipeline { links, to, vote: append.vote, stored, sent: stored, told: None, flights })
    }

    /// Whether this append is of the same leader, ends with an entry that this leader has made, and begins with
    /// entries that have left already or are the next to leave.
    pub(super) fn reaches(&self, append: &AppendRequest) -> bool {
        let own = append.entries.last().is_some_and(|last| is_of(self.vote, last));
        own && append.vote == self.vote && append.prev_log_id.is_some_and(|prev| prev.index <= self.stored.index)
    }

    /// Whether entries were sent of which openraft does not know, once it has learned that the follower has `stored`.
    pub(super) fn is_ahead_of(&self, stored: Option<LogId>) -> bool {
        Some(self.sent) > stored
    }

    /// What the follower was sent, with `last` as the last entry of which openraft knows.
    pub(super) fn carried(&self, last: Option<LogId>) -> Carried {
        Carried::new(self.vote, last, self.told)
    }

    /// Replies to an append with entries that the pipeline [`Self::reaches`], as soon as the follower has any of them.
    /// The pipeline must not be used after a reply that confirms none.
    pub(super) async fn reply(&mut self, append: AppendRequest) -> Rpc<AppendReply> {
        let (prev, last) = (append.prev_log_id, append.entries.last().map(|entry| entry.log_id));
        let committed = append.leader_commit;
        if prev == Some(self.sent) {
            self.send(append);
        }
        while prev == Some(self.stored) {
            let (links, to) = (&self.links, self.to.replica.0);
            let has_room = self.flights.len() < APPENDS_IN_FLIGHT;
            let following = following(links, to, self.vote, self.sent);
            tokio::select! {
                biased;
                landed = self.flights.next() => match landed {
                    Some((last, Ok(AppendReply::Success))) => self.stored = last,
                    // It may have overtaken the one before it. Only openraft's own appends can tell it of a conflict.
                    Some((_, Ok(AppendReply::Conflict | AppendReply::PartialSuccess(_)))) | None => {
                        return Ok(AppendReply::PartialSuccess(prev));
                    }
                    Some((_, other)) => return other,
                },
                append = following, if has_room => {
                    self.links.traffic.count_pipelined();
                    self.send(AppendRequest { leader_commit: committed, ..append });
                }
            }
        }
        let has_all = last.is_none_or(|last| last.index <= self.stored.index);
        Ok(if has_all { AppendReply::Success } else { AppendReply::PartialSuccess(Some(self.stored)) })
    }

    /// The append leaves when the flights are polled next.
    fn send(&mut self, append: AppendRequest) {
        let last = append.entries.last().map_or(self.sent, |entry| entry.log_id);
        (self.sent, self.told) = (last, append.leader_commit);
        let (links, to) = (Arc::clone(&self.links), self.to.clone());
        self.flights.push_back(async move { (last, links.append(&to, append).await) }.boxed());
    }
}

/// Whether this leader has made the entry.
fn is_of(leader: Vote, entry: &LogEntry) -> bool {
    entry.log_id.leader_id.term == leader.leader_id.term
}

/// The append behind the entry `sent`, when it is the follower's turn for one and the leader has entries for it.
async fn following(links: &GroupLinks, follower: u64, vote: Vote, sent: LogId) -> AppendRequest {
    links.traffic.turn(follower).await;
    loop {
        let appended = links.appended.notified();
        let lacks = links.last_index().saturating_sub(sent.index);
        if lacks == 0 {
            appended.await;
            continue;
        }
        let next = sent.index + 1;
        let read = (lacks <= LACKS_MAX).then(|| links.log.entries(links.key, next, u64::MAX, AHEAD_BYTES_MAX));
        // If the log cannot be read, openraft meets that, too.
        let entries = read.and_then(Result::ok).unwrap_or_default();
        // Entries of a later term are a successor's, which may have replaced `sent`.
        let own = entries.iter().all(|entry| is_of(vote, entry));
        if !own || entries.first().is_none_or(|first| first.log_id.index != next) {
            return pending().await;
        }
        return AppendRequest { vote, prev_log_id: Some(sent), entries, leader_commit: None };
    }
}
