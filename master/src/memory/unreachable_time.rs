//! The time in which no report of a live session could have reached the leading master. A client that reaches no master
//! gets its lease from the leaders of its partitions, and only their heartbeats report it. So a session's silence
//! counts while these heartbeats arrive, and not otherwise (PROTOCOL 12).

use super::{Hashed, Memory, Seen};
use fusefs_cluster_state::{
    ClusterState,
    record::{Partition, Session},
};
use fusefs_types::{NodeId, PartitionId, SessionId};
use std::collections::{BTreeMap, BTreeSet};

const NS_PER_MS: u64 = 1_000_000;

/// What keeps reports of a session from reaching the master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unheard {
    /// No majority of the metanodes that have replicas sends heartbeats.
    Metanodes,
    /// The leader of this partition, which knows the session, sends none.
    Partition(PartitionId),
}

/// Time since a session's last renewal in which the master was unreachable for reports of it.
#[derive(Clone, Copy, Debug, Default)]
struct UnreachableTime {
    /// All of it together.
    ns: u64,
    /// When it was so last (boot ns).
    last: u64,
    /// Why it is so now; None = it is over.
    why: Option<Unheard>,
}

/// Sessions whose reports could not reach the master at some time since their last renewal. Mostly there are none.
#[derive(Debug, Default)]
pub(super) struct UnreachableTimes {
    /// When the master looked last (boot ns).
    looked: u64,
    sessions: BTreeMap<SessionId, UnreachableTime>,
}

/// The last heartbeats of the metanodes that are not silent.
type HeardNodes<'a> = Hashed<NodeId, &'a Seen>;

/// Whether most metanodes with replicas send heartbeats. Those whose replicas were rebuilt elsewhere may never return.
fn hears_most(s: &ClusterState, heard: &HeardNodes<'_>) -> bool {
    if s.nodes().all(|node| heard.contains_key(&node.id)) {
        return s.partition_count() > 0;
    }
    let serving: BTreeSet<NodeId> = s.partitions().flat_map(|p| p.members.iter().map(|(_, node)| *node)).collect();
    serving.iter().filter(|node| heard.contains_key(*node)).count() * 2 > serving.len()
}

impl Memory {
    /// Notes for which sessions the time since the last look does not count. A metanode is heard for `silent_ms` after
    /// a heartbeat. A look that comes more than `late_ms` after the last one finds that this process stood still.
    pub(crate) fn note_unreachable(&mut self, s: &ClusterState, now: u64, silent_ms: u64, late_ms: u64) {
        let looked = self.unreachable_time.looked.max(self.since);
        let stood_still = now.saturating_sub(looked) / NS_PER_MS > late_ms;
        let fresh = self.nodes.iter().filter(|(node, _)| self.silent_ms(**node, now) <= silent_ms);
        let heard: HeardNodes<'_> = fresh.map(|(node, seen)| (*node, seen)).collect();
        let hears_most = hears_most(s, &heard);
        let unled: BTreeSet<PartitionId> =
            s.partitions().filter(|p| !self.hears_leader(p, &heard)).map(|p| p.id).collect();
        let unheard = |x: &Session| match x.attached.intersection(&unled).next() {
            // Only masters give such a session a lease, and nothing is kept for it.
            _ if x.attached.is_empty() => None,
            _ if !hears_most => Some(Unheard::Metanodes),
            partition => partition.copied().map(Unheard::Partition),
        };
        let mut sessions = BTreeMap::new();
        for x in s.sessions().filter(|x| x.ending.is_none()) {
            let (before, why) = (self.unreachable_for(x.id), unheard(x));
            if why.is_some() || stood_still {
                let from = looked.max(self.renewed.get(&x.id).copied().unwrap_or(0));
                let ns = before.map_or(0, |time| time.ns) + now.saturating_sub(from);
                sessions.insert(x.id, UnreachableTime { ns, last: now, why });
            } else if let Some(before) = before {
                sessions.insert(x.id, UnreachableTime { why, ..before });
            }
        }
        self.unreachable_time = UnreachableTimes { looked: now, sessions };
    }

    /// Whether the heartbeats of the partition's leader arrive. A deposed leader may still say that it leads, so most
    /// replicas have to report its term.
    fn hears_leader(&self, p: &Partition, heard: &HeardNodes<'_>) -> bool {
        let Some(leader) = self.leaders.get(&p.id).filter(|leader| heard.contains_key(&leader.node)) else {
            return false;
        };
        let reports = p.members.iter().filter_map(|(replica, node)| heard.get(node)?.brief(*replica));
        reports.filter(|report| report.term == leader.term).nth(p.members.len() / 2).is_some()
    }

    fn unreachable_for(&self, session: SessionId) -> Option<UnreachableTime> {
        let time = self.unreachable_time.sessions.get(&session).copied()?;
        self.renewed.get(&session).is_none_or(|at| *at < time.last).then_some(time)
    }

    /// Milliseconds since the session's last renewal in which a report of it would have reached this master.
    pub(crate) fn counted_silence_ms(&self, session: SessionId, now: u64) -> u64 {
        let unreachable_ms = self.unreachable_for(session).map_or(0, |time| time.ns / NS_PER_MS);
        self.idle_ms(session, now).saturating_sub(unreachable_ms)
    }

    /// The newest stretch of these milliseconds.
    pub(crate) fn unbroken_silence_ms(&self, session: SessionId, now: u64) -> u64 {
        let since = self.unreachable_for(session).map(|time| now.saturating_sub(time.last) / NS_PER_MS);
        since.unwrap_or_else(|| self.idle_ms(session, now))
    }

    /// Why the session's silence does not count now.
    pub(crate) fn unheard(&self, session: SessionId) -> Option<Unheard> {
        self.unreachable_for(session)?.why
    }
}
