//! Memory of the leading master: heartbeats, leases, usage, the leaders of partitions. Nothing of it is replicated; a
//! new leader starts with an empty one and grants every session a full lease (PROTOCOL 12).

mod backup;
mod blockers;
pub(crate) mod builds;
pub(crate) mod clients;
mod growth;
pub(crate) mod healing;
pub(crate) mod history;
pub(crate) mod opening;
mod unreachable_time;

pub(crate) use backup::{BackupJob, LostData};
pub(crate) use unreachable_time::Unheard;

use crate::memory::{clients::Clients, healing::HealMemory, history::History};
use fusefs_cluster_state::by_partition::ByPartition;
use fusefs_types::{
    NodeId, PartitionId, ReplicaId, SessionId, VolumeId,
    auth::{ClusterToken, ClusterTokens},
    cluster::{Heartbeat, ReplicaReport},
    ops::PartitionUsage,
};
use std::collections::{BTreeMap, HashMap};

/// Time after which every responsive metanode has sent a heartbeat with its new replicas.
pub const LISTED_WITHIN_NS: u64 = 5_000_000_000;
/// Shortest pause between two leadership transfers that spread leaders, and between two searches for one.
const TRANSFER_EVERY_NS: u64 = 1_000_000_000;

/// For what is looked up once for each replica of the cluster. The seed is fixed, so that simulations replay.
type Hashed<K, V> = HashMap<K, V, foldhash::fast::FixedState>;

/// The fields of a [`ReplicaReport`] that the background work reads of every replica.
#[derive(Clone, Copy, Debug)]
pub struct Brief {
    pub partition: PartitionId,
    pub term: u64,
    pub has_failed: bool,
    pub leads: bool,
}

/// Last heartbeat of one metanode.
#[derive(Clone, Debug)]
pub struct Seen {
    /// When it came (boot ns).
    pub at: u64,
    /// The heartbeat, with its replicas in the order of their numbers.
    pub heartbeat: Heartbeat,
    /// These numbers alone: a search through the reports would miss the CPU's cache at every step.
    numbers: Vec<ReplicaId>,
    /// In the same order, and for the same reason.
    briefs: Vec<Brief>,
}

impl Seen {
    fn new(mut heartbeat: Heartbeat, at: u64) -> Seen {
        heartbeat.replicas.sort_by_key(|r| r.replica);
        let brief = |r: &ReplicaReport| Brief {
            partition: r.partition,
            term: r.term,
            has_failed: !r.failed.is_empty(),
            leads: r.leader,
        };
        let (numbers, briefs) = heartbeat.replicas.iter().map(|r| (r.replica, brief(r))).unzip();
        Seen { at, heartbeat, numbers, briefs }
    }

    /// [`Seen::report`] in short.
    pub fn brief(&self, replica: ReplicaId) -> Option<&Brief> {
        self.numbers.binary_search(&replica).ok().and_then(|at| self.briefs.get(at))
    }

    /// What it says about a replica. There may be thousands in it, and the background work asks for each.
    pub fn report(&self, replica: ReplicaId) -> Option<&ReplicaReport> {
        self.numbers.binary_search(&replica).ok().and_then(|at| self.heartbeat.replicas.get(at))
    }
}

/// What the leader of a partition reported last.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderReport {
    /// Replica.
    pub replica: ReplicaId,
    /// Node.
    pub node: NodeId,
    /// Raft term; a report of an older one is ignored.
    pub term: u64,
    /// Counters.
    pub usage: PartitionUsage,
    /// Inode numbers left.
    pub inos_left: u64,
    /// Log index applied.
    pub applied: u64,
    /// How long the oldest deleted file has waited for sessions.
    pub orphan_ms: u64,
    /// Bytes of its last checkpoint.
    pub bytes: u64,
    /// Feature level of the group; 0 = its metanode does not say.
    pub level: u32,
    /// Digest of what users can see.
    pub content: u64,
    /// Bytes of dead objects that are still in the store.
    pub dead_bytes: u64,
    /// Memory that its state takes; 0 = its metanode does not say.
    pub memory: u64,
    /// When it last reported more operations than before (boot ns).
    pub active: Option<u64>,
}

/// Who knows newer levels, and since when.
#[derive(Debug, Default)]
pub struct LevelMemory {
    /// Since when all masters have known the next level of log commands (boot ns).
    pub masters: Option<u64>,
    /// Newest feature level that each metanode knows, and since when (boot ns).
    pub metanodes: BTreeMap<NodeId, (u32, u64)>,
}

/// Memory of one term as leader. Only state that calls or several jobs read belongs here; a job keeps the rest in its
/// own fields.
#[derive(Debug, Default)]
pub struct Memory {
    /// Term it belongs to.
    pub term: u64,
    /// When this master became ready in it (boot ns).
    pub since: u64,
    /// The successor of the only master, and since when replies name it.
    pub introduced: Option<(ReplicaId, tokio::time::Instant)>,
    /// Stores for which the masters have different keys, in words.
    pub uneven_keys: BTreeMap<fusefs_types::StoreId, String>,
    /// Volumes' markers that a probe has asked to write again.
    pub markers_to_rewrite: std::collections::BTreeSet<fusefs_cluster_state::markers::MarkerPlace>,
    /// Sessions that have not confirmed their store's new address.
    pub at_old_address: std::collections::BTreeSet<SessionId>,
    /// Metanodes that have sent a heartbeat.
    pub nodes: Hashed<NodeId, Seen>,
    /// The cluster token that each of them came with last.
    pub shown: BTreeMap<NodeId, ClusterToken>,
    /// Last renewal of sessions (boot ns).
    pub renewed: BTreeMap<SessionId, u64>,
    /// The builds of metanodes and clients.
    pub(crate) builds: crate::memory::builds::Builds,
    /// Time since then in which no report of these sessions could have reached this master.
    unreachable_time: unreachable_time::UnreachableTimes,
    /// Who has waited or vouched for them since then.
    silences: BTreeMap<SessionId, blockers::Silence>,
    /// When a metanode last reported that others wait for a session, silent or not (boot ns).
    awaited: BTreeMap<SessionId, u64>,
    /// Sessions that renew their lease, but do not reach a leader that recalls their directory.
    unanswered: BTreeMap<SessionId, blockers::UnansweredRecall>,
    /// Faults that clients reported with that renewal.
    pub clients: Clients,
    /// Leaders of partitions.
    pub leaders: ByPartition<LeaderReport>,
    /// Replicas behind their leaders: what they have applied and received, and since when that does not change (boot
    /// ns).
    behind: BTreeMap<(PartitionId, ReplicaId), ((u64, u64), u64)>,
    /// Volumes that became ready a moment ago (boot ns): not every metanode has listed its replicas since.
    ready: BTreeMap<VolumeId, u64>,
    /// Since when a metanode has not responded while a volume is created (boot ns), and what is missing, in words.
    pub creating: BTreeMap<VolumeId, (u64, String)>,
    /// What the deletion of a volume waits for, in words.
    pub deleting: BTreeMap<VolumeId, String>,
    /// Objects of deleted volumes that are gone.
    pub removed: BTreeMap<VolumeId, u64>,
    /// Partitions whose replicas differ, and how.
    pub diverged: BTreeMap<PartitionId, String>,
    /// The replicas of each partition that the last comparison has seen.
    pub seen_together: BTreeMap<PartitionId, Vec<ReplicaId>>,
    /// Partitions that are to lose a replica, and until when (boot ns) this waits for a comparison.
    pub uncompared: BTreeMap<PartitionId, u64>,
    /// Levels that other servers know.
    pub levels: LevelMemory,
    /// Repairs and moves.
    pub heal: HealMemory,
    /// For how many seconds partitions have been told to keep what is removed.
    pub trash: BTreeMap<PartitionId, u64>,
    /// The last hour.
    pub history: History,
    /// Restore points.
    pub backup: backup::BackupMemory,
    /// Ratings, and partitions that are being added.
    pub growth: growth::GrowthMemory,
}

/// How often each metanode was named, counted once for all of them: there may be many, and thousands of partitions.
#[derive(Debug)]
pub struct Tally(BTreeMap<NodeId, u32>);

impl Tally {
    /// Counts.
    pub fn new(named: impl Iterator<Item = NodeId>) -> Tally {
        let mut counts: BTreeMap<NodeId, u32> = BTreeMap::new();
        named.for_each(|node| *counts.entry(node).or_default() += 1);
        Tally(counts)
    }

    /// How often this one was named.
    pub fn of(&self, node: NodeId) -> u32 {
        self.0.get(&node).copied().unwrap_or(0)
    }
}

impl Memory {
    /// Starts over when the term is a new one.
    pub fn enter(&mut self, term: u64, now: u64) {
        if self.term != term {
            *self = Memory { term, since: now, ..Memory::default() };
        }
    }

    /// Takes a heartbeat; true when a partition has another leader than before, or none any more.
    pub fn heartbeat(&mut self, h: Heartbeat, now: u64) -> bool {
        let seen = Seen::new(h, now);
        let (h, node, mut moved) = (&seen.heartbeat, seen.heartbeat.node, false);
        for r in &h.replicas {
            moved |= self.report(h.node, r, now);
            self.follow(r, now);
        }
        // A replica that is not reported as leader any more does not lead. If one on another metanode took over
        // already, that report stays.
        let leads = |replica: ReplicaId| seen.brief(replica).is_some_and(|r| r.leads);
        let before = self.nodes.get(&node).into_iter().flat_map(|last| last.numbers.iter().zip(&last.briefs));
        for (_, r) in before.filter(|(replica, r)| r.leads && !leads(**replica)) {
            if self.leaders.get(&r.partition).is_some_and(|l| l.node == node && !leads(l.replica)) {
                moved |= self.leaders.remove(&r.partition).is_some();
            }
        }
        self.nodes.insert(node, seen);
        moved
    }

    /// Notes whether a replica makes progress: by log entries, or by a checkpoint that arrives. Its leader's report is
    /// older: a healthy replica has caught up with it.
    fn follow(&mut self, r: &ReplicaReport, now: u64) {
        let (key, got) = ((r.partition, r.replica), (r.applied, r.received));
        let behind = self.leaders.get(&r.partition).is_some_and(|l| l.replica != r.replica && l.applied > r.applied);
        match self.behind.get(&key) {
            _ if !behind => drop(self.behind.remove(&key)),
            Some((before, _)) if *before == got => {}
            _ => drop(self.behind.insert(key, (got, now))),
        }
    }

    /// Notes that a replica is no member any more. If it alone differed, those that stay are equal.
    pub fn note_replaced(&mut self, partition: PartitionId, old: ReplicaId) {
        if let Some(lone) = self.heal.lone.get_mut(&partition).filter(|lone| lone.replica == old && !lone.replaced) {
            lone.replaced = true;
            self.diverged.remove(&partition);
        }
    }

    /// Partitions whose replicas differ, or did so lately.
    pub fn differing(&self) -> usize {
        self.diverged.len() + self.heal.lone.keys().filter(|id| !self.diverged.contains_key(id)).count()
    }

    /// Notes that a volume, or a further partition of it, has become ready.
    pub fn is_ready(&mut self, volume: VolumeId, now: u64) {
        self.ready.retain(|_, at| now.saturating_sub(*at) < LISTED_WITHIN_NS);
        self.ready.insert(volume, now);
    }

    /// Whether its metanodes must have listed all replicas of the volume by now.
    pub fn must_be_listed(&self, volume: VolumeId, now: u64) -> bool {
        let ready = self.ready.get(&volume).copied().unwrap_or(self.since);
        now.saturating_sub(ready) >= LISTED_WITHIN_NS
    }

    /// For how long the replica has been behind its leader without getting any further.
    pub fn stuck_ms(&self, partition: PartitionId, replica: ReplicaId, now: u64) -> u64 {
        self.behind.get(&(partition, replica)).map_or(0, |(_, since)| now.saturating_sub(*since) / 1_000_000)
    }

    fn report(&mut self, node: NodeId, r: &ReplicaReport, now: u64) -> bool {
        if !r.leader {
            return false;
        }
        let known = self.leaders.get(&r.partition);
        if known.is_some_and(|k| k.term > r.term) {
            return false;
        }
        let moved = known.is_none_or(|k| k.replica != r.replica || k.node != node);
        let report = LeaderReport {
            replica: r.replica,
            node,
            term: r.term,
            usage: r.usage,
            inos_left: r.inos_left,
            applied: r.applied,
            orphan_ms: r.orphan_ms,
            bytes: r.bytes,
            level: r.level,
            content: r.content,
            dead_bytes: r.dead_bytes,
            memory: r.memory,
            active: known.and_then(|k| if r.usage.operations > k.usage.operations { Some(now) } else { k.active }),
        };
        self.leaders.insert(r.partition, report);
        moved
    }

    /// How many partitions each metanode leads.
    pub fn leaders_by_node(&self) -> Tally {
        Tally::new(self.leaders.values().map(|l| l.node))
    }

    /// What a metanode reported of a replica in its last heartbeat.
    pub fn report_of(&self, node: NodeId, replica: ReplicaId) -> Option<&ReplicaReport> {
        self.nodes.get(&node)?.report(replica)
    }

    /// Whether a metanode still comes with the cluster token before the newest.
    pub fn is_late(&self, node: NodeId, tokens: &ClusterTokens) -> bool {
        self.shown.get(&node).is_some_and(|shown| tokens.before().as_ref() == Some(shown))
    }

    /// Forgets the reports of destroyed replicas.
    pub fn destroyed(&mut self, gone: &[ReplicaId]) {
        for seen in self.nodes.values_mut() {
            if gone.iter().any(|replica| seen.brief(*replica).is_some()) {
                let mut heartbeat = seen.heartbeat.clone();
                heartbeat.replicas.retain(|r| !gone.contains(&r.replica));
                *seen = Seen::new(heartbeat, seen.at);
            }
        }
        self.leaders.retain(|_, leader| !gone.contains(&leader.replica));
        self.behind.retain(|(_, replica), _| !gone.contains(replica));
    }

    /// Forgets the progress of replicas that are gone with their metanodes.
    pub fn follow_only(&mut self, known: impl Fn(PartitionId, ReplicaId) -> bool) {
        self.behind.retain(|(partition, replica), _| known(*partition, *replica));
    }

    /// Whether it is time to look for another leadership transfer that spreads leaders. Heartbeats must first report
    /// the outcome of the last one: otherwise too many leaders would move.
    pub fn may_transfer(&mut self, now: u64) -> bool {
        let passed = |at: u64, ns: u64| now.saturating_sub(at) >= ns;
        if self.heal.looked_at_leaders.is_some_and(|at| !passed(at, TRANSFER_EVERY_NS)) {
            return false;
        }
        self.heal.looked_at_leaders = Some(now);
        self.heal.asked.is_none_or(|asked| {
            let told = self.leaders.get(&asked.partition).is_some_and(|l| l.replica != asked.from);
            told || passed(asked.at, LISTED_WITHIN_NS)
        })
    }

    /// Milliseconds since the node's last heartbeat; since this term began if there was none.
    pub fn silent_ms(&self, node: NodeId, now: u64) -> u64 {
        let last = self.nodes.get(&node).map_or(self.since, |s| s.at);
        now.saturating_sub(last) / 1_000_000
    }

    /// Milliseconds since the session's last renewal; a new leader counts from its own beginning.
    pub fn idle_ms(&self, session: SessionId, now: u64) -> u64 {
        let last = self.renewed.get(&session).copied().unwrap_or(self.since);
        now.saturating_sub(last) / 1_000_000
    }

    /// Sum of the usage of partitions.
    pub fn usage(&self, partitions: &[PartitionId]) -> PartitionUsage {
        let mut sum = PartitionUsage::default();
        for u in partitions.iter().filter_map(|p| self.leaders.get(p)).map(|l| l.usage) {
            sum.inodes += u.inodes;
            sum.bytes += u.bytes;
            sum.inline_bytes += u.inline_bytes;
            sum.transactions += u.transactions;
            sum.operations += u.operations;
            sum.orphans += u.orphans;
            sum.objects += u.objects;
            sum.stored_bytes += u.stored_bytes;
            sum.live_bytes += u.live_bytes;
            sum.trash_inodes += u.trash_inodes;
            sum.trash_bytes += u.trash_bytes;
            sum.external_bytes = sum.external_bytes.saturating_add(u.external_bytes);
        }
        sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metanodes_are_counted_as_often_as_they_are_named() {
        let tally = Tally::new([3, 1, 3, 3].map(NodeId).into_iter());
        assert_eq!([1, 2, 3].map(|id| tally.of(NodeId(id))), [1, 0, 3]);
    }
}
