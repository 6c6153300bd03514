//! Commit notices, which wait for entries that take them along.
//!
//! openraft notifies each follower of each commit in an append without entries, and sends it no new ones before it has
//! the reply. With one writer that is every other message. The next entries say the same, so such notices wait here,
//! and go out on their own only when no entries follow. Followers execute what was committed that much later. A new
//! leader needs no notice: it has the entries, and commits them with its first one.
//!
//! An append that queries anything is no such notice: a heartbeat says nothing new, and for a read openraft makes a
//! link of its own, which has carried no entries (PROTOCOL 26).

use crate::raft::{AppendRequest, LogId, Vote};
use fusefs_types::cluster::Member;
use parking_lot::Mutex;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// So long news wait for entries, and at most twice as long. Far below a voter's promise (`Timers::lease`), which
/// appends renew.
pub(super) const WAIT: Duration = Duration::from_millis(20);

/// What a replica was sent on this link with the last entries that it took, and since.
#[derive(Clone, Copy, Debug)]
pub(super) struct Carried {
    vote: Vote,
    last: Option<LogId>,
    committed: Option<LogId>,
}

impl Carried {
    pub(super) fn new(vote: Vote, last: Option<LogId>, committed: Option<LogId>) -> Carried {
        Carried { vote, last, committed }
    }

    /// None: the append has no entries.
    pub(super) fn by(append: &AppendRequest) -> Option<Carried> {
        let last = append.entries.last().map(|entry| entry.log_id);
        last.map(|_| Carried { vote: append.vote, last, committed: append.leader_commit })
    }

    /// Whether an append goes on right behind these entries.
    pub(super) fn ends_before(&self, append: &AppendRequest) -> bool {
        append.vote == self.vote && append.prev_log_id == self.last
    }

    /// Whether an append says only that more is committed, to a replica that has stored everything before. Notes that.
    pub(super) fn takes_news(&mut self, append: &AppendRequest) -> bool {
        let news = self.ends_before(append) && append.entries.is_empty() && append.leader_commit > self.committed;
        if news {
            self.committed = append.leader_commit;
        }
        news
    }
}

/// News of one group for its followers: one for each at most.
#[derive(Default)]
pub(crate) struct Notices(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    news: BTreeMap<u64, CommitNews>,
    /// A task sends what waits too long.
    tended: bool,
}

struct CommitNews {
    since: Instant,
    to: Member,
    append: AppendRequest,
}

impl Notices {
    /// Keeps news. They leave when those were due whose place they take. True: the caller has to start the task that
    /// sends them.
    pub(super) fn keep(&self, to: &Member, append: AppendRequest) -> bool {
        let mut waiting = self.0.lock();
        let since = waiting.news.get(&to.replica.0).map_or_else(Instant::now, |earlier| earlier.since);
        waiting.news.insert(to.replica.0, CommitNews { since, to: to.clone(), append });
        !std::mem::replace(&mut waiting.tended, true)
    }

    /// Another append tells the replica that so much is committed.
    pub(super) fn told(&self, replica: u64, committed: Option<LogId>) {
        let mut waiting = self.0.lock();
        if waiting.news.get(&replica).is_some_and(|news| news.append.leader_commit <= committed) {
            waiting.news.remove(&replica);
        }
    }

    /// What has waited too long. None: nothing waits any more, and the task ends.
    pub(super) fn due(&self) -> Option<Vec<(Member, AppendRequest)>> {
        let mut waiting = self.0.lock();
        let news = std::mem::take(&mut waiting.news);
        waiting.tended = !news.is_empty();
        let (due, rest): (BTreeMap<u64, CommitNews>, BTreeMap<u64, CommitNews>) =
            news.into_iter().partition(|(_, news)| news.since.elapsed() >= WAIT);
        waiting.news = rest;
        waiting.tended.then(|| due.into_values().map(|news| (news.to, news.append)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{codec::log_id, raft::LogEntry};
    use fusefs_types::{NodeId, ReplicaId};
    use openraft::EntryPayload;

    /// Of term 3, behind entry `prev`.
    fn append(prev: u64, entries: u64, committed: u64) -> AppendRequest {
        let entry = |n| LogEntry { log_id: log_id(3, prev + n), payload: EntryPayload::Blank };
        AppendRequest {
            vote: Vote::new_committed(3, 1),
            prev_log_id: Some(log_id(3, prev)),
            entries: (1..=entries).map(entry).collect(),
            leader_commit: Some(log_id(3, committed)),
        }
    }

    /// Checks: PROTOCOL 25.
    #[test]
    fn only_news_of_a_commit_wait_and_only_where_the_entries_are() {
        assert!(Carried::by(&append(7, 0, 7)).is_none());
        let mut carried = Carried::by(&append(7, 2, 7)).unwrap();
        assert!(!carried.takes_news(&append(9, 0, 7)), "a heartbeat");
        assert!(!carried.takes_news(&append(8, 0, 8)), "it may lack entry 9");
        assert!(!carried.takes_news(&append(9, 1, 9)), "entries");
        let later = AppendRequest { vote: Vote::new_committed(4, 1), ..append(9, 0, 9) };
        assert!(!carried.takes_news(&later), "another term");
        assert!(carried.takes_news(&append(9, 0, 9)));
        assert!(!carried.takes_news(&append(9, 0, 9)), "the next one is a heartbeat");
    }

    #[tokio::test(start_paused = true)]
    async fn news_are_sent_when_no_entries_follow() {
        let notices = Notices::default();
        let member = |n: u64| Member { replica: ReplicaId(n), node: NodeId(n.into()), addr: String::new() };
        assert!(notices.keep(&member(1), append(9, 0, 9)));
        assert!(!notices.keep(&member(2), append(9, 0, 9)), "one task for all");
        assert_eq!(notices.due().map(|due| due.len()), Some(0));
        notices.told(1, Some(log_id(3, 9)));
        notices.told(2, Some(log_id(3, 8)));
        tokio::time::advance(WAIT).await;
        let due = notices.due().unwrap();
        assert_eq!(due.iter().map(|(to, _)| to.replica.0).collect::<Vec<_>>(), [2]);
        assert!(notices.due().is_none());
        assert!(notices.keep(&member(1), append(9, 0, 9)), "the task has ended");
    }
}
