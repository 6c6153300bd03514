//! What is wrong with the replicas of a volume: what their metanodes report, compared with what should be.

use crate::memory::{Memory, Seen};
use fusefs_cluster_state::{
    ClusterState,
    record::{Partition, Volume},
};
use fusefs_types::{
    NodeId, ReplicaId,
    problems::{LEADERLESS, Problem},
};

const FILES_WAIT: &str = "I/O is blocked";
/// A replica that is behind its leader and gets no further for this long is named.
const STUCK_MS: u64 = 10_000;
/// So many deleted files that wait for sessions are a problem.
const ORPHANS_MANY: u64 = 10_000;
/// Fewer are one, too: at least this many, when the oldest has waited for so long (ms).
const ORPHANS_OLD: (u64, u64) = (100, 3_600_000);

/// Looks at replicas at one moment.
pub(crate) struct Look<'a> {
    pub state: &'a ClusterState,
    pub memory: &'a Memory,
    /// Boot ns.
    pub now: u64,
    /// Silence after which a metanode counts as down.
    pub silent_ms: u64,
}

/// One partition's replicas.
struct Members {
    up: usize,
    of: usize,
    /// What is wrong with replicas on metanodes that are not silent; silence is reported once per metanode.
    why: Vec<String>,
}

impl Look<'_> {
    /// None: the replica does what it should. Empty text: its metanode is silent.
    pub(crate) fn trouble(&self, p: &Partition, replica: ReplicaId, node: NodeId) -> Option<String> {
        let seen = self.memory.nodes.get(&node);
        if self.now.saturating_sub(seen.map_or(self.memory.since, |seen| seen.at)) / 1_000_000 > self.silent_ms {
            return Some(String::new());
        }
        // A new leading master has not heard from every metanode yet.
        let seen: &Seen = seen?;
        let addr = || self.state.node(node).map_or("?", |n| n.addr.as_str());
        let Some(brief) = seen.brief(replica).filter(|r| r.partition == p.id) else {
            let missing = self.memory.must_be_listed(p.volume, self.now);
            return missing.then(|| format!("replica {replica} on metanode {} is not there any more", addr()));
        };
        if brief.has_failed {
            return Some(format!("replica {replica} on metanode {} stopped: {}", addr(), seen.report(replica)?.failed));
        }
        let stuck = Some(self.memory.stuck_ms(p.id, replica, self.now)).filter(|ms| *ms >= STUCK_MS)?;
        let behind = self.memory.leaders.get(&p.id)?.applied.saturating_sub(seen.report(replica)?.applied);
        Some(format!(
            "replica {replica} on metanode {} is {behind} log entries behind and has got no further for {} s",
            addr(),
            stuck / 1000
        ))
    }

    fn members(&self, p: &Partition) -> Members {
        let troubles: Vec<String> = p.members.iter().filter_map(|(r, n)| self.trouble(p, *r, *n)).collect();
        let (of, up) = (p.members.len(), p.members.len() - troubles.len());
        Members { up, of, why: troubles.into_iter().filter(|why| !why.is_empty()).collect() }
    }

    /// Whether a replica of the partition is not up, and whether its files wait: no replica leads, or too few are up.
    pub(crate) fn condition(&self, p: &Partition) -> (bool, bool) {
        let Members { up, of, .. } = self.members(p);
        (up < of, up <= of / 2 || self.leaderless(p))
    }

    /// Whether no replica leads a partition. A new leading master waits for the metanodes' reports first.
    fn leaderless(&self, p: &Partition) -> bool {
        !self.memory.leaders.contains_key(&p.id) && self.memory.must_be_listed(p.volume, self.now)
    }

    /// What a volume survives now, in words, if that is less than what its placement gives, and how many replicas its
    /// worst partition lacks. It must fit what [`Look::problems`] says.
    pub(super) fn weaker(&self, v: &Volume) -> Option<(String, u32)> {
        let partitions: Vec<&Partition> = v.partitions.iter().filter_map(|id| self.state.partition(*id)).collect();
        let all = partitions.iter().map(|p| self.members(p));
        let Some(worst) = all.filter(|m| m.up < m.of).min_by_key(|m| m.up) else {
            let leaderless = partitions.iter().filter(|p| self.leaderless(p)).count();
            let differ = partitions.iter().filter(|p| self.memory.diverged.contains_key(&p.id)).count();
            return match (leaderless, differ) {
                (0, 0) => None,
                (0, n) => Some((format!("{n} of {} partitions have replicas that differ", partitions.len()), 0)),
                (n, _) => Some((format!("{n} of {} partitions have no leader: {FILES_WAIT}", partitions.len()), 0)),
            };
        };
        let (up, of, quorum) = (worst.up, worst.of, worst.of / 2 + 1);
        let words = match up.checked_sub(quorum) {
            None => format!("{up} of {of} replicas up: STOPPED until {quorum} are"),
            Some(0) => format!("{up} of {of} replicas up: survives NO further node"),
            Some(n) => format!("{up} of {of} replicas up: survives {n} more node{}", if n == 1 { "" } else { "s" }),
        };
        Some((words, u32::try_from(of - up).unwrap_or(u32::MAX)))
    }

    /// Problems of a ready volume.
    pub(super) fn problems(&self, v: &Volume, out: &mut Vec<Problem>) {
        let name = &v.spec.name;
        for p in v.partitions.iter().filter_map(|id| self.state.partition(*id)) {
            let Members { up, of, why } = self.members(p);
            let why = if why.is_empty() { String::new() } else { format!(": {}", why.join("; ")) };
            // What only follows from silent metanodes is in their lines.
            if self.leaderless(p) && (up > of / 2 || !why.is_empty()) {
                out.push(Problem::of_volume(
                    LEADERLESS,
                    name,
                    format!(": partition {} has no leader; {FILES_WAIT}{why}", p.id),
                ));
            } else if !why.is_empty() {
                out.push(Problem::of_volume("", name, format!(": partition {} has {up} of {of} replicas{why}", p.id)));
            }
        }
        self.orphans(v, out);
    }

    fn orphans(&self, v: &Volume, out: &mut Vec<Problem>) {
        let leaders = v.partitions.iter().filter_map(|p| self.memory.leaders.get(p));
        let (mut count, mut age_ms) = (0, 0);
        leaders.for_each(|l| (count, age_ms) = (count + l.usage.orphans, age_ms.max(l.orphan_ms)));
        if count >= ORPHANS_MANY || (count >= ORPHANS_OLD.0 && age_ms >= ORPHANS_OLD.1) {
            let (name, minutes) = (&v.spec.name, age_ms / 60_000);
            let rest = format!(
                ": {count} deleted files wait, the oldest for {minutes} min, because clients have them open or do not \
                 answer; `fusefs volume show {name}` lists the clients"
            );
            out.push(Problem::of_volume("", name, rest));
        }
    }
}
