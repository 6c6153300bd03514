//! What masters and metanodes see of this crate: the state machine trait, group specifications, settings and errors.

use bytes::Bytes;
use fusefs_types::{
    ClusterId, NodeId, PartitionId, ReplicaId,
    cluster::Member,
    hooks::{ForTests, Injection},
};
use std::{io, sync::Arc, time::Duration};

/// Place of one command in a group's history. `n` counts within the batched entry, so `(index, n)` is unique.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct LogPos {
    /// Raft term of the entry.
    pub term: u64,
    /// Raft index of the entry.
    pub index: u64,
    /// Command within the entry.
    pub n: u32,
}

/// This replica must stop: its binary is too old, its disk failed, its state is damaged. The reason is for operators.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Stop(pub String);

/// A deterministic state machine replicated by one group.
pub trait Machine: Send + Sync + 'static {
    /// The reply to one command.
    type Reply: Send + 'static;
    /// Whether its leaders call [`Group::promise_to_lead`](crate::Group::promise_to_lead). A replica that starts again
    /// then keeps what it may have promised: for 0.3 s it helps to elect no leader.
    const PROMISES: bool = false;
    /// Applies one command. Must be deterministic and must not block for long: readers may wait meanwhile.
    ///
    /// # Errors
    /// [`Stop`] stops this replica for good (until the process restarts); the command counts as not applied.
    fn apply(&mut self, at: LogPos, payload: &Bytes) -> Result<Self::Reply, Stop>;
    /// An O(1) copy for readers while more commands are applied. None: they wait.
    fn view(&self) -> Option<Self>
    where
        Self: Sized,
    {
        None
    }
    /// Bytes that its commands have copied so far, because a view or a frozen state held the originals.
    fn copied_bytes(&self) -> u64 {
        0
    }
    /// Bytes of the state that will soon leave it. A checkpoint waits for that, within a bound.
    fn transient_bytes(&self) -> u64 {
        0
    }
    /// About how many bytes a checkpoint of the present state would have; O(1). With it, the host replaces a checkpoint
    /// and a log that are much larger. None: unknown.
    fn state_bytes(&self) -> Option<u64> {
        None
    }
    /// Called after some commands, under the lock; what it returns runs as soon as readers see their effects. It is the
    /// place to wake tasks that look at the state: woken earlier, they would not see the effects yet.
    fn announce(&mut self) -> Option<Box<dyn FnOnce() + Send>> {
        None
    }
    /// The group goes on from this state, and commands behind it are lost that clients and other groups may have seen
    /// executed. Numbers that those have given out must not be given out again.
    fn skip_lost(&mut self) {}
    /// An O(1) frozen copy that a background thread can write.
    fn freeze(&self) -> Box<dyn Frozen>;
    /// Restores a state that [`Frozen::write_to`] wrote, with all [`Changes`] behind it. On error the state may be
    /// anything; the replica stops.
    ///
    /// # Errors
    /// Damaged or unknown data.
    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()>;
}

/// A frozen state.
pub trait Frozen: Send + 'static {
    /// Writes the state. Blocking; called once, off the runtime's threads.
    ///
    /// # Errors
    /// Whatever `out` returns.
    fn write_to(&self, out: &mut dyn io::Write) -> io::Result<()>;
    /// Some: a checkpoint may have only what has changed since the last one. Binaries that do not know such
    /// checkpoints stop at all that are written from now on.
    fn changes(&self) -> Option<&dyn Changes> {
        None
    }
}

/// What has changed in a frozen state behind a log index, `since`. This process has written a checkpoint of the same
/// machine at that index.
pub trait Changes {
    /// About how many bytes [`Changes::write_changes`] writes, and how many [`Frozen::write_to`] does. Blocking.
    fn bytes(&self, since: u64) -> (u64, u64);
    /// Writes the changes. [`Machine::restore`] gets them behind all that was written before, in one stream. Blocking.
    ///
    /// # Errors
    /// Whatever `out` returns.
    fn write_changes(&self, since: u64, out: &mut dyn io::Write) -> io::Result<()>;
}

/// One replica of one group, as persisted in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSpec {
    /// Group.
    pub group: PartitionId,
    /// This node's replica.
    pub replica: ReplicaId,
    /// Members at first, in the same order everywhere, or those that the replica joined, itself last. The record on the
    /// disk follows the group's voters. Must contain `replica`.
    pub members: Vec<Member>,
    /// Opaque to this crate, at most 64 KiB.
    pub label: Bytes,
}

/// What is known about a group on this node.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct GroupStatus {
    /// The leader this replica believes in.
    pub leader: Option<Member>,
    /// This replica leads.
    pub is_leader: bool,
    /// This replica leads and its term's first entry is applied: commands may be prepared.
    pub ready: bool,
    /// Raft term.
    pub term: u64,
    /// Index of the last applied entry.
    pub applied: u64,
    /// Index of the last entry in the log.
    pub last_log: u64,
    /// The replica stopped; why. It serves nothing until the process restarts.
    pub stopped: Option<String>,
}

/// Why a command got no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This replica does not lead: surely not executed. The leader, if known.
    #[error("not the leader")]
    NotLeader(Option<Member>),
    /// No reply came in time, leadership was lost midway or the queue was lost: the outcome is unknown.
    #[error("no quorum answered in time; the outcome is unknown")]
    Unavailable,
    /// Too many commands or reads wait: surely not executed.
    #[error("too many commands or reads are waiting")]
    Busy,
    /// The payload is larger than `limits::COMMAND_BYTES_MAX`: not executed.
    #[error("the command is too large")]
    TooLarge,
    /// The replica stopped; the outcome is unknown.
    #[error("the replica stopped: {0}")]
    Stopped(String),
}

/// Why the members of a group were not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// As for a command: this replica does not lead, or no quorum responded.
    #[error(transparent)]
    Group(#[from] ProposeError),
    /// They are not those of the given place in the log any more, or a change is under way.
    #[error("the members have changed, or are being changed")]
    Changed,
    /// It is not possible now; the reason is for operators.
    #[error("{0}")]
    NotYet(String),
}

/// Why a host or a group could not be opened, created or changed.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// The disk failed, or refused.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The disk belongs to another node or cluster.
    #[error("this data directory belongs to {0}; refusing to use it")]
    Foreign(String),
    /// Damage below the synced mark, or a missing file.
    #[error("the log is damaged: {0}")]
    Damaged(String),
    /// The replica was destroyed here before; replica ids are never reused.
    #[error("replica {1} of group {0} was destroyed on this node")]
    Destroyed(PartitionId, ReplicaId),
    /// Contradiction in the arguments.
    #[error("{0}")]
    Invalid(String),
    /// The host is shut down or its disk has failed.
    #[error("stopped: {0}")]
    Stopped(String),
}

/// Timers. The defaults are those of PROTOCOL 25; tests may shorten them together.
#[derive(Clone, Debug)]
pub struct Timers {
    /// openraft's heartbeat of a leader. Also the deadline of one append call.
    pub heartbeat: Duration,
    /// A voter refuses votes for this long after it heard from a leader.
    pub lease: Duration,
    /// Heartbeat between two nodes.
    pub node_heartbeat: Duration,
    /// A node that was silent for longer counts as dead.
    pub node_dead: Duration,
    /// A leader silent for this long (plus up to half of it at random) is replaced although its node responds.
    pub leader_silent: Duration,
    /// How long a proposal or read barrier waits before Unavailable.
    pub propose: Duration,
}

impl Default for Timers {
    fn default() -> Self {
        Timers {
            heartbeat: Duration::from_millis(250),
            lease: Duration::from_millis(500),
            node_heartbeat: Duration::from_millis(200),
            node_dead: Duration::from_millis(600),
            leader_silent: Duration::from_millis(1000),
            propose: Duration::from_secs(5),
        }
    }
}

/// Bugs that the simulation injects to check that its oracles notice them. All are off in production.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Injected {
    /// A restarted leader resumes without an election (PROTOCOL 23).
    pub resume_leader: bool,
    /// Entries are acknowledged before they are on the disk.
    pub ack_before_sync: bool,
    /// A node does not look at the clocks of its peers.
    pub lone_clock: bool,
    /// A wrong clock that was put right goes on being reported.
    pub clock_fault_stays: bool,
    /// A disk that hangs is not reported.
    pub silent_disk: bool,
    /// A disk that is well again goes on being reported.
    pub disk_fault_stays: bool,
    /// A node that no peer reaches leads on.
    pub leads_unreachable: bool,
    /// What a replica without a vote promises counts for the leader's lease.
    pub learner_votes: bool,
    /// A replica that joins a group bootstraps it.
    pub joiner_bootstraps: bool,
    /// The members at a voter's start determine whether it may commit alone.
    pub first_voters: bool,
    /// A command to change the members is executed whatever they are by now.
    pub late_commands: bool,
    /// A leader that transfers leadership serves reads under its lease until it learns of its successor.
    pub keeps_lease: bool,
    /// A replica helps to elect the next leader before the time for which it has promised to lead is over.
    pub breaks_promise: bool,
    /// A destroyed replica leaves no tombstone.
    pub forgets_tombstones: bool,
    /// A follower acknowledges the frames of a leader of an older term.
    pub takes_old_terms: bool,
}

impl Injection for Injected {
    const NONE: &'static Injected = &Injected {
        resume_leader: false,
        ack_before_sync: false,
        lone_clock: false,
        clock_fault_stays: false,
        silent_disk: false,
        disk_fault_stays: false,
        leads_unreachable: false,
        learner_votes: false,
        joiner_bootstraps: false,
        first_voters: false,
        late_commands: false,
        keeps_lease: false,
        breaks_promise: false,
        forgets_tombstones: false,
        takes_old_terms: false,
    };
}

/// See [`HostSettings::replay`]: about the time of a million creates.
const REPLAY_MAX: Duration = Duration::from_secs(5);

/// Settings of a host.
#[derive(Clone, Debug)]
pub struct HostSettings {
    /// Cluster; the disk's superblock must name it.
    pub cluster: ClusterId,
    /// This node; the disk's superblock must name it.
    pub node: NodeId,
    /// Timers.
    pub timers: Timers,
    /// Bytes of a log segment.
    pub segment_bytes: u64,
    /// Bytes of applied entries that all replicas keep in memory for followers that lag.
    pub cache_bytes: usize,
    /// A checkpoint is cut when this many log bytes would have to be replayed; perhaps later if the state is large or
    /// has transient bytes.
    pub checkpoint_bytes: u64,
    /// Checkpoints are cut earlier while a restart would execute the commands of all groups for longer than this.
    pub replay: Duration,
    /// Log entries of all groups whose places are kept in memory (32 bytes each) before checkpoints are cut earlier.
    pub index_entries: usize,
    /// Bytes per second that leave this node for replicas without a vote, all copies together; 0 = no limit.
    pub move_bytes_per_s: u64,
    /// How long `Host::open` waits for its replicas; None = until all run. Those that take longer are announced by
    /// `Host::restarts`.
    pub load_patience: Option<Duration>,
    /// For tests of the tests.
    #[doc(hidden)]
    pub injected: ForTests<Injected>,
}

/// Default of [`HostSettings::cache_bytes`].
pub(crate) const CACHE_BYTES: usize = 16 << 20;

impl HostSettings {
    /// Defaults for one node.
    #[must_use]
    pub fn new(cluster: ClusterId, node: NodeId) -> Self {
        HostSettings {
            cluster,
            node,
            timers: Timers::default(),
            segment_bytes: fusefs_types::limits::LOG_SEGMENT_BYTES,
            cache_bytes: CACHE_BYTES,
            checkpoint_bytes: fusefs_types::limits::CHECKPOINT_LOG_BYTES,
            replay: REPLAY_MAX,
            index_entries: fusefs_types::limits::LOG_INDEX_ENTRIES,
            move_bytes_per_s: 0,
            load_patience: None,
            injected: ForTests::default(),
        }
    }

    /// Bytes that the log and the next checkpoint may need, where the largest checkpoint has `largest`.
    pub(crate) fn reserve(&self, largest: u64) -> u64 {
        largest.saturating_add(largest / 2).saturating_add(self.checkpoint_bytes + 2 * self.segment_bytes)
    }
}

/// Makes the empty state machine of a group.
pub type MakeMachine<M> = Arc<dyn Fn(&GroupSpec) -> M + Send + Sync>;

/// Space on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct DiskRoom {
    /// Bytes that are free.
    pub free: u64,
    /// Bytes that the next checkpoint of any replica and the log may need.
    pub needed: u64,
    /// Size of the file system, if it is known.
    pub size: Option<u64>,
}

impl DiskRoom {
    /// What is missing, in words; None = there is room. A disk that `was_short` needs a quarter more: a node must not
    /// change its mind with every file.
    #[must_use]
    pub fn lack(self, was_short: bool) -> Option<String> {
        const MIB: u64 = 1 << 20;
        let mark = if was_short { self.needed.saturating_add(self.needed / 4) } else { self.needed };
        let (free, needed) = (self.free / MIB, mark.div_ceil(MIB));
        (self.free < mark).then(|| format!("{free} MiB are free for its data directory, {needed} MiB must be"))
    }
}

/// How the disk keeps up with the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct DiskHealth {
    /// For how long the oldest records have waited to be durable; zero = none wait.
    pub waiting: Duration,
    /// They wait because the disk has no room.
    pub full: bool,
    /// Time of one sync, averaged over the last few.
    pub sync: Duration,
}

/// Upper ends of the buckets in [`LogStats::syncs`], also as Prometheus writes them.
pub const SYNC_ENDS: [(&str, Duration); 6] = [
    ("0.001", Duration::from_millis(1)),
    ("0.005", Duration::from_millis(5)),
    ("0.025", Duration::from_millis(25)),
    ("0.1", Duration::from_millis(100)),
    ("1", Duration::from_secs(1)),
    ("10", Duration::from_secs(10)),
];

/// Counters of the log of one disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct LogStats {
    /// Records appended.
    pub appends: u64,
    /// Bytes written, headers included.
    pub bytes: u64,
    /// fdatasync calls of the committer.
    pub fsyncs: u64,
    /// How many of them, with the write before, took no longer than each of [`SYNC_ENDS`].
    pub syncs: [u64; SYNC_ENDS.len()],
    /// How long all of them took together.
    pub sync_time: Duration,
    /// Segments on disk.
    pub segments: u64,
    /// Segments that were made of the file of a dead one.
    pub recycled: u64,
}

/// Counters of one group on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct GroupStats {
    /// Commands proposed here.
    pub proposals: u64,
    /// Raft entries that carried them.
    pub entries: u64,
    /// Appends that were sent before the follower had replied to the previous one.
    pub pipelined: u64,
    /// Read barriers that were requested.
    pub reads: u64,
    /// ReadIndex rounds that served them.
    pub read_rounds: u64,
    /// Reads served under the leader's lease, without a round.
    pub lease_reads: u64,
    /// Checkpoints written.
    pub checkpoints: u64,
    /// Checkpoints that could not be written.
    pub checkpoints_failed: u64,
    /// How long writing checkpoints took.
    pub checkpoint_time: Duration,
    /// Bytes that checkpoints have written.
    pub checkpoint_written: u64,
    /// How long applying entries took.
    pub apply_time: Duration,
}
