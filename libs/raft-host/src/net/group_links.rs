//! What all links of one group share, and the path of one append.
//!
//! openraft counts the leader's copy at once (see `store.rs`), so a leader receives "stored up to i" from a follower
//! only after its own disk holds i too, or a quorum of other disks does: this wait is what makes a commit mean "on a
//! quorum's disks" while the leader's sync runs in parallel with replication. `docs/design/replication.md` argues why
//! the leader's may be missing. A new leader learns of progress only from acknowledgements, which follow a sync. A
//! joint configuration needs a majority of each set.

use super::{
    NetError, PeerBody, PeerNet, PeerReply, PeerReplyBody, PeerRequest,
    notices::Notices,
    surplus::{self, SurplusAppend},
    traffic::Traffic,
    window::SendWindows,
};
use crate::{
    codec::entry_bytes,
    disk::Disk,
    hard_state::ReplicaKey,
    log::{Log, LogStopped},
    pace::Pace,
    raft::{AppendReply, AppendRequest, PeerNode},
    store::Voters,
};
use fusefs_types::{Clock, NodeId, cluster::Member, hooks::ForTests};
use openraft::{
    AnyError, EntryPayload,
    error::{RPCError, RaftError, Unreachable},
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

/// A replica that has taken no part of a checkpoint for this long has most of the log behind it by now, or is gone.
const COPY_PAUSE: Duration = Duration::from_secs(60);
/// While it lacks more entries, each one that it takes counts as such a part.
const FAR: u64 = 1000;

pub(super) type Rpc<T> = Result<T, RPCError<u64, PeerNode, RaftError<u64>>>;

pub(super) fn unreachable<E: std::error::Error>(e: &E) -> RPCError<u64, PeerNode, RaftError<u64>> {
    RPCError::Unreachable(Unreachable::new(&AnyError::error(e.to_string())))
}

/// Whether a replica has reported entries up to `index`. Those of another term may have been overwritten since.
fn has_stored(all: &BTreeMap<u64, (u64, u64)>, replica: u64, term: u64, index: u64) -> bool {
    all.get(&replica).is_some_and(|(t, i)| *t == term && *i >= index)
}

/// Addresses learnt after a membership was written (a node that moved to another port).
#[derive(Default)]
pub(crate) struct Addresses(pub Mutex<BTreeMap<NodeId, String>>);

impl Addresses {
    pub(crate) fn resolve(&self, member: &Member) -> Member {
        match self.0.lock().get(&member.node) {
            Some(addr) => Member { addr: addr.clone(), ..member.clone() },
            None => member.clone(),
        }
    }
}

/// What all links of one group share.
pub(crate) struct GroupLinks {
    pub net: Arc<dyn PeerNet>,
    pub addresses: Arc<Addresses>,
    pub log: Log,
    pub key: ReplicaKey,
    pub disk: Arc<dyn Disk>,
    /// When the last append that a replica accepted was sent to it: for patience, and on CLOCK_BOOTTIME for leases.
    pub acked: Mutex<BTreeMap<u64, (Instant, u64)>>,
    /// This leader sends no appends until then, so that another replica takes over.
    pub silent_until: Mutex<Option<Instant>>,
    /// Clocks.
    pub clock: Arc<dyn Clock>,
    /// The voters.
    pub voters: Voters,
    /// Shared by all groups of the node.
    pub pace: Arc<Pace>,
    /// Also shared by them.
    pub windows: Arc<SendWindows>,
    /// How long openraft waits for the reply to an append.
    pub heartbeat: Duration,
    /// When a replica last took a part of a checkpoint.
    pub copies: Mutex<BTreeMap<u64, Instant>>,
    /// Up to where the others have said that their disks hold this leader's log, by replica: term and index.
    pub stored: watch::Sender<BTreeMap<u64, (u64, u64)>>,
    /// The commit notices that followers will be sent.
    pub notices: Notices,
    /// What the followers have not replied to yet.
    pub traffic: Traffic,
    /// Notified whenever this replica's log has got entries.
    pub appended: Arc<Notify>,
    /// See [`crate::api::Injected`].
    pub ack_before_sync: ForTests<bool>,
}

impl GroupLinks {
    /// The sequence number that must be durable before entries up to `upto` count as stored here; 0 = none.
    pub(crate) fn gate(&self, upto: Option<u64>) -> u64 {
        upto.filter(|_| !*self.ack_before_sync).map_or(0, |index| self.log.gate(self.key, index))
    }

    /// Notes that `replica` has this leader's log up to `index` on its disk, and waits until a quorum has; `gate` is
    /// what this disk must hold for that.
    async fn covered(&self, replica: u64, term: u64, index: u64, gate: u64) -> Result<(), LogStopped> {
        let mut stored = self.stored.subscribe();
        self.stored.send_modify(|all| {
            let known = all.entry(replica).or_default();
            *known = (term, index).max(*known);
        });
        let elsewhere = |all: &BTreeMap<u64, (u64, u64)>| {
            let has = |id| id != self.key.replica.0 && has_stored(all, id, term, index);
            !self.log.lags() && self.voters.quorum(has)
        };
        tokio::select! {
            biased;
            done = self.log.flushed(gate) => done,
            Ok(_) = stored.wait_for(elsewhere) => Ok(()),
        }
    }

    /// Whether the leader and followers other than `replica` that have reported entries up to `index` are a quorum.
    fn has_quorum_without(&self, replica: u64, term: u64, index: u64) -> bool {
        let all = self.stored.borrow();
        self.voters.quorum(|id| id == self.key.replica.0 || (id != replica && has_stored(&all, id, term, index)))
    }

    /// Index of the last entry of this replica's log.
    pub(super) fn last_index(&self) -> u64 {
        self.log.ends(self.key).1.map_or(0, |id| id.index)
    }

    /// Whether entries that are appended now would leave for some follower at once. Without followers nothing waits.
    pub(crate) fn has_room(&self) -> bool {
        let last = self.last_index();
        self.voters.any_other(self.key.replica.0, |id| self.traffic.is_free(id, last))
    }

    /// Whether they would leave for a voter that is far.
    pub(crate) fn has_room_far_away(&self) -> bool {
        let last = self.last_index();
        self.traffic.far().into_iter().any(|id| self.voters.votes(id) && self.traffic.is_free(id, last))
    }

    /// A checkpoint is on its way to a replica, or the log behind it is.
    pub(crate) fn copying(&self) -> bool {
        let mut copies = self.copies.lock();
        copies.retain(|_, at| at.elapsed() < COPY_PAUSE);
        !copies.is_empty()
    }

    /// Forgets what replicas said that are no members any more.
    pub(crate) fn keep_only(&self, member: impl Fn(u64) -> bool) {
        self.acked.lock().retain(|id, _| member(*id));
        self.traffic.keep_only(&member);
        self.stored.send_if_modified(|all| {
            all.retain(|id, _| member(*id));
            false
        });
    }

    /// No appends leave for `limit` at most.
    pub(crate) fn fall_silent(&self, limit: Duration) {
        *self.silent_until.lock() = Some(Instant::now() + limit);
    }

    pub(crate) fn silent(&self) -> bool {
        self.silent_until.lock().is_some()
    }

    /// Ends the silence; true when there was one.
    pub(crate) fn speak(&self) -> bool {
        self.silent_until.lock().take().is_some()
    }

    /// Ends a silence that lasted too long; true when it did.
    pub(crate) fn silence_over(&self) -> bool {
        let mut until = self.silent_until.lock();
        let over = until.is_some_and(|at| Instant::now() >= at);
        if over {
            *until = None;
        }
        over
    }

    pub(crate) async fn call(&self, to: &Member, body: PeerBody) -> Result<PeerReply, NetError> {
        let request = PeerRequest { group: self.key.group, to: to.replica, body };
        self.net.call(&self.addresses.resolve(to), request).await
    }

    /// [`Self::call`], with a refusal as an error.
    pub(super) async fn ask(&self, to: &Member, body: PeerBody) -> Result<PeerReplyBody, NetError> {
        match self.call(to, body).await?.0 {
            PeerReplyBody::Refused(why) => Err(NetError(why)),
            reply => Ok(reply),
        }
    }

    /// The receiver has the log up to `index`. If a checkpoint came before that, it still needs what is behind.
    fn gets_log(&self, replica: u64, index: u64) {
        if let Some(at) = self.copies.lock().get_mut(&replica)
            && self.last_index().saturating_sub(index) > FAR
        {
            *at = Instant::now();
        }
    }

    /// Replies may overtake each other: the append that was sent last counts.
    fn note_acked(&self, replica: u64, sent: (Instant, u64)) {
        let mut acked = self.acked.lock();
        let known = acked.entry(replica).or_insert(sent);
        *known = (known.0.max(sent.0), known.1.max(sent.1));
    }

    fn may_append(&self) -> Result<(), NetError> {
        if self.silent() { Err(NetError("this leader is stepping down".into())) } else { Ok(()) }
    }

    /// Sends an append once the peer's window has room. The more is queued on the link, the longer it may take.
    async fn transmit(&self, to: &Member, rpc: AppendRequest) -> Result<PeerReplyBody, NetError> {
        if rpc.entries.is_empty() {
            return self.ask(to, PeerBody::Append(rpc)).await;
        }
        let share = self.windows.reserve(to.node, rpc.entries.iter().map(entry_bytes).sum()).await;
        self.may_append()?;
        let patience = self.heartbeat + share.transfer_time;
        let reply = tokio::time::timeout(patience, self.ask(to, PeerBody::Append(rpc))).await;
        reply.unwrap_or_else(|_| Err(NetError("an append timed out".into())))
    }

    /// Sends an append. The reply is returned when what it says is true of a quorum's disks.
    pub(super) async fn append(&self, to: &Member, mut rpc: AppendRequest) -> Rpc<AppendReply> {
        self.may_append().map_err(|e| unreachable(&e))?;
        let carrying = rpc.entries.last().map(|last| self.traffic.begin(to.replica.0, last.log_id.index));
        self.notices.told(to.replica.0, rpc.leader_commit);
        for entry in &mut rpc.entries {
            if let EntryPayload::Normal(batch) = &mut entry.payload {
                batch.waiters = None;
            }
        }
        let upto = rpc.entries.last().map(|e| e.log_id.index).or(rpc.prev_log_id.map(|id| id.index));
        let (gate, term) = (self.gate(upto), rpc.vote.leader_id.term);
        let (sent, bytes) = ((Instant::now(), self.clock.boot_ns()), rpc.entries.iter().map(entry_bytes).sum());
        match self.transmit(to, rpc).await.map_err(|e| unreachable(&e))? {
            PeerReplyBody::Append(reply) => {
                if !matches!(reply, AppendReply::HigherVote(_)) {
                    self.note_acked(to.replica.0, sent);
                }
                let stored = match &reply {
                    AppendReply::Success => upto,
                    AppendReply::PartialSuccess(matching) => matching.map(|id| id.index),
                    _ => None,
                };
                let is_late = stored.is_some_and(|index| self.has_quorum_without(to.replica.0, term, index));
                if let Some(index) = stored {
                    self.gets_log(to.replica.0, index);
                    let covered = self.covered(to.replica.0, term, index, gate);
                    covered.await.map_err(|e| unreachable(&e))?;
                }
                if let Some(carrying) = carrying {
                    carrying.replied();
                    let lacks = self.last_index().saturating_sub(stored.unwrap_or(0));
                    // While the leader's own disk lacks the entries, the commit needs this reply too.
                    let is_surplus = is_late && self.gate(stored) == 0;
                    if is_surplus && (SurplusAppend { trip: sent.0.elapsed(), bytes, lacks }).is_held() {
                        tokio::time::sleep_until(Instant::now() + surplus::HOLD).await;
                    }
                }
                Ok(reply)
            }
            _ => Err(unreachable(&NetError("unexpected answer to an append".into()))),
        }
    }
}
