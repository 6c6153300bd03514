//! openraft's network on top of [`PeerNet`].
//!
//! openraft counts the leader's copy at once (see `store.rs`), so a leader hears "stored up to i" from a follower only
//! after its own disk holds i too, or a quorum of other disks does: this wait is what makes a commit mean "on a
//! quorum's disks" while the leader's sync runs in parallel with replication. `docs/design/0022` argues why the
//! leader's may be missing.

use super::{
    PeerAnswer, PeerBody, PeerNet, PeerReply, PeerRequest, SnapshotChunk,
    notices::{self, Carried, Notices},
    traffic::Traffic,
};
use crate::{
    disk::{Disk, blocking},
    hard_state::ReplicaKey,
    log::{Log, LogStopped},
    pace::Pace,
    raft::{AppendReply, AppendRequest, PeerNode, SnapshotFile, SnapshotMeta, Types, Vote, VoteReply, VoteRequest},
    store::Voters,
};
use bytes::Bytes;
use fusefs_types::{Clock, NodeId, ReplicaId, cluster::Member, hooks::ForTests, limits};
use openraft::{
    AnyError, EntryPayload, OptionalSend, Snapshot,
    error::{Fatal, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable},
    network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory},
    raft::SnapshotResponse,
};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    future::Future,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::{sync::watch, time::Instant};

/// An unreachable follower is tried again this often.
const BACKOFF: Duration = Duration::from_millis(50);
/// A follower that does not take news of a commit in time hears them with the next heartbeat.
const NEWS_TIMEOUT: Duration = Duration::from_millis(250);
/// One snapshot chunk. Installing may take longer: then the sender asks again until the receiver is done.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(5);
/// Failed chunks in one transfer before openraft gets an error. Its next transfer begins where the receiver is.
const CHUNK_FAILURES_MAX: u32 = 20;
/// A replica that has taken no part of a checkpoint for this long has most of the log behind it by now, or is gone.
const COPY_PAUSE: Duration = Duration::from_secs(60);
/// While it lacks more entries, each one that it takes counts as such a part.
const FAR: u64 = 1000;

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
pub(crate) struct GroupWires {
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
    /// When a replica last took a part of a checkpoint.
    pub copies: Mutex<BTreeMap<u64, Instant>>,
    /// Up to where the others have said that their disks hold this leader's log, by replica: term and index.
    pub stored: watch::Sender<BTreeMap<u64, (u64, u64)>>,
    /// What followers will be told of commits.
    pub notices: Notices,
    /// What they have not answered yet.
    pub traffic: Traffic,
    /// See [`crate::api::Planted`].
    pub ack_before_sync: ForTests<bool>,
}

impl GroupWires {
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
        // Entries that a replica reported in another term may have been overwritten since.
        let elsewhere = |all: &BTreeMap<u64, (u64, u64)>| {
            let has = |id| id != self.key.replica.0 && all.get(&id).is_some_and(|(t, i)| *t == term && *i >= index);
            !self.log.lags() && self.voters.quorum(has)
        };
        tokio::select! {
            biased;
            done = self.log.flushed(gate) => done,
            Ok(_) = stored.wait_for(elsewhere) => Ok(()),
        }
    }

    /// Whether entries that are appended now would leave for some follower at once. Without followers nothing waits.
    pub(crate) fn has_room(&self) -> bool {
        let last = self.log.ends(self.key).1.map_or(0, |id| id.index);
        self.voters.any_other(self.key.replica.0, |id| self.traffic.is_free(id, last))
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

    pub(crate) async fn call(&self, to: &Member, body: PeerBody) -> Result<PeerReply, super::NetError> {
        let request = PeerRequest { group: self.key.group, to: to.replica, body };
        self.net.call(&self.addresses.resolve(to), request).await
    }
}

/// Makes links; openraft asks for one per peer and ReadIndex round, so this copies two small values.
#[derive(Clone)]
pub(crate) struct Factory(pub Arc<GroupWires>);

impl RaftNetworkFactory<Types> for Factory {
    type Network = ReplicaWire;

    async fn new_client(&mut self, target: u64, node: &PeerNode) -> ReplicaWire {
        ReplicaWire::new(Arc::clone(&self.0), node.member(target))
    }
}

/// One group's way to one replica.
pub(crate) struct ReplicaWire {
    links: Arc<GroupWires>,
    to: Member,
    /// Snapshots go to a replica that has lost its disk and refuses everything else.
    restores: bool,
    /// None also while an append is on its way.
    carried: Option<Carried>,
}

type Rpc<T> = Result<T, RPCError<u64, PeerNode, RaftError<u64>>>;

fn unreachable<E: std::error::Error>(e: &E) -> RPCError<u64, PeerNode, RaftError<u64>> {
    RPCError::Unreachable(Unreachable::new(&AnyError::error(e.to_string())))
}

impl ReplicaWire {
    /// The way to a replica that is being refilled.
    pub(crate) fn restoring(links: Arc<GroupWires>, to: Member) -> ReplicaWire {
        ReplicaWire { restores: true, ..ReplicaWire::new(links, to) }
    }

    fn new(links: Arc<GroupWires>, to: Member) -> ReplicaWire {
        ReplicaWire { links, to, restores: false, carried: None }
    }

    async fn call(&self, body: PeerBody) -> Result<PeerAnswer, super::NetError> {
        match self.links.call(&self.to, body).await?.0 {
            PeerAnswer::Refused(why) => Err(super::NetError(why)),
            answer => Ok(answer),
        }
    }

    async fn chunk(&self, chunk: SnapshotChunk) -> Result<PeerAnswer, super::NetError> {
        let body = if self.restores { PeerBody::Restore(chunk) } else { PeerBody::Snapshot(chunk) };
        let Ok(result) = tokio::time::timeout(CHUNK_TIMEOUT, self.call(body)).await else {
            return Err(super::NetError("snapshot chunk timed out".into()));
        };
        if result.is_ok() {
            self.gets_on();
        }
        result
    }

    /// The receiver gets on with a checkpoint.
    fn gets_on(&self) {
        self.links.copies.lock().insert(self.to.replica.0, Instant::now());
    }

    /// The receiver has the log up to `index`. If a checkpoint came before that, it still needs what is behind.
    fn gets_log(&self, index: u64) {
        if let Some(at) = self.links.copies.lock().get_mut(&self.to.replica.0) {
            let last = self.links.log.ends(self.links.key).1.map_or(0, |last| last.index);
            if last.saturating_sub(index) > FAR {
                *at = Instant::now();
            }
        }
    }

    /// Sends the file from where the receiver wants it; answers the receiver's vote.
    pub(crate) async fn send_file(
        &self,
        vote: Vote,
        meta: &SnapshotMeta,
        file: SnapshotFile,
    ) -> Result<Vote, super::NetError> {
        let mut failures = 0;
        let (mut offset, mut ask, mut whole) = (0, true, false);
        loop {
            let len = if ask { 0 } else { (file.len - offset).min(limits::SNAPSHOT_CHUNK_BYTES as u64) };
            let source = file.clone();
            let data = blocking(&self.links.disk, move || {
                let mut buf = vec![0; len as usize];
                source.file.read_at(offset, &mut buf).map(|()| Bytes::from(buf))
            });
            let data = data.await.and_then(|r| r).map_err(|e| super::NetError(e.to_string()))?;
            let crc = crc32c::crc32c(&data);
            if len > 0 && !self.restores && !self.links.voters.votes(self.to.replica.0) {
                self.links.pace.take(len).await;
            }
            whole |= len > 0 && offset + len == file.len;
            let chunk = SnapshotChunk { vote, meta: meta.clone(), total: file.len, offset, crc, data };
            match self.chunk(chunk).await {
                Ok(PeerAnswer::SnapshotNext(next)) if next < file.len => {
                    if !ask && next <= offset {
                        failures += 1;
                    }
                    (offset, ask, whole) = (next, false, false);
                }
                Ok(PeerAnswer::SnapshotDone(vote)) => return Ok(vote),
                Ok(_) => return Err(super::NetError("unexpected answer to a snapshot chunk".into())),
                Err(e) => {
                    if whole {
                        self.gets_on(); // it answers when the checkpoint is installed, which may take long
                    }
                    failures += 1;
                    if failures > CHUNK_FAILURES_MAX {
                        return Err(e);
                    }
                    (offset, ask) = (0, true);
                    tokio::time::sleep_until(Instant::now() + 2 * BACKOFF).await;
                }
            }
            if failures > CHUNK_FAILURES_MAX {
                return Err(super::NetError("the receiver makes no progress".into()));
            }
        }
    }

    /// Sends an append. The answer comes when what it says is true of a quorum's disks.
    async fn append(&self, mut rpc: AppendRequest) -> Rpc<AppendReply> {
        if self.links.silent() {
            return Err(unreachable(&super::NetError("this leader waits for its successor".into())));
        }
        let _carrying = rpc.entries.last().map(|last| self.links.traffic.begin(self.to.replica.0, last.log_id.index));
        self.links.notices.told(self.to.replica.0, rpc.leader_commit);
        for entry in &mut rpc.entries {
            if let EntryPayload::Normal(batch) = &mut entry.payload {
                batch.waiters = None;
            }
        }
        let upto = rpc.entries.last().map(|e| e.log_id.index).or(rpc.prev_log_id.map(|id| id.index));
        let (gate, term) = (self.links.gate(upto), rpc.vote.leader_id.term);
        let sent = (Instant::now(), self.links.clock.boot_ns());
        match self.call(PeerBody::Append(rpc)).await.map_err(|e| unreachable(&e))? {
            PeerAnswer::Append(reply) => {
                if !matches!(reply, AppendReply::HigherVote(_)) {
                    self.links.acked.lock().insert(self.to.replica.0, sent);
                }
                let stored = match &reply {
                    AppendReply::Success => upto,
                    AppendReply::PartialSuccess(matching) => matching.map(|id| id.index),
                    _ => None,
                };
                if let Some(index) = stored {
                    self.gets_log(index);
                    let covered = self.links.covered(self.to.replica.0, term, index, gate);
                    covered.await.map_err(|e| unreachable(&e))?;
                }
                Ok(reply)
            }
            _ => Err(unreachable(&super::NetError("unexpected answer to an append".into()))),
        }
    }
}

/// Tells followers of commits when no entries do. Ends when nothing waits any more.
async fn tell(links: Weak<GroupWires>) {
    loop {
        tokio::time::sleep_until(Instant::now() + notices::WAIT).await;
        let Some(links) = links.upgrade() else { return };
        let Some(due) = links.notices.due() else { return };
        for (to, append) in due {
            let wire = ReplicaWire::new(Arc::clone(&links), to);
            // A task for each: a follower that does not answer must not keep the news from others.
            tokio::spawn(async move {
                let _ = tokio::time::timeout(NEWS_TIMEOUT, wire.append(append)).await; // a heartbeat will say it, too
            });
        }
    }
}

impl RaftNetwork<Types> for ReplicaWire {
    async fn append_entries(&mut self, rpc: AppendRequest, _option: RPCOption) -> Rpc<AppendReply> {
        if !self.links.silent() && self.carried.as_mut().is_some_and(|carried| carried.takes_news(&rpc)) {
            if self.links.notices.keep(&self.to, rpc) {
                tokio::spawn(tell(Arc::downgrade(&self.links)));
            }
            return Ok(AppendReply::Success); // the replica has said before that it has these entries
        }
        let (before, carried) = (self.carried.take(), Carried::by(&rpc));
        let reply = self.append(rpc).await?;
        if matches!(reply, AppendReply::Success) {
            self.carried = carried.or(before);
        }
        Ok(reply)
    }

    async fn vote(&mut self, rpc: VoteRequest, _option: RPCOption) -> Rpc<VoteReply> {
        match self.call(PeerBody::Vote(rpc)).await.map_err(|e| unreachable(&e))? {
            PeerAnswer::Vote(reply) => Ok(reply),
            _ => Err(unreachable(&super::NetError("unexpected answer to a vote".into()))),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<Types>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<Types, Fatal<u64>>> {
        let sending = self.send_file(vote, &snapshot.meta, *snapshot.snapshot);
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = sending => match sent {
                Ok(vote) => Ok(SnapshotResponse::new(vote)),
                Err(e) => Err(StreamingError::Unreachable(Unreachable::new(&AnyError::error(e.to_string())))),
            },
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(BACKOFF))
    }
}

/// The other members.
pub(crate) fn others(members: impl Iterator<Item = Member>, me: ReplicaId) -> Vec<Member> {
    members.filter(|m| m.replica != me).collect()
}
