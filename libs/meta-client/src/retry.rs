//! The one retry loop of the project: route, send, learn, again.

use crate::{
    backoff::{ATTEMPT, Backoff},
    edges::patient,
    state::SessionState,
    transport::CallError,
    uplink::{UNPACED_BYTES, UplinkTurn},
    waits::{WAITS, Why},
};
use fusefs_deadline::Deadline;
use fusefs_types::{
    FsError, FsResult, Ino, PartitionId, RangeKey, auth,
    cluster::PartitionInfo,
    ids::{AckRange, OpId, Origin},
    ops::{Envelope, FLOOR_LEVEL, Read, ReadReply, Refusal, Reply, Write, WriteReply},
    write_behind::{WriteBehindBatch, WriteBehindReply},
};
use std::{pin::pin, sync::Arc, time::Duration};
use tokio::time::Instant;

/// Pause after a metanode has refused this mount's credential, in ms. That lasts until an operator intervenes.
const REFUSED_MS: u32 = 1_000;
/// An operation that has found no leader for so long wants a newer map. Elections are over sooner: with a shorter time
/// all clients would ask the masters at each of them.
const MAP_AFTER: Duration = Duration::from_secs(2);

/// One operation on its way.
pub(crate) enum Ask<'a> {
    /// The id the caller knows and the one it is sent under.
    Write(OpId, OpId, &'a Write),
    Read(&'a Read),
    WriteBehind(&'a WriteBehindCall<'a>),
}

impl Ask<'_> {
    /// None: it waits until the session resumes, because no caller would send it again.
    fn error_if_suspended(&self) -> Option<FsError> {
        match self {
            Ask::Write(op, ..) => (op.origin != Origin::Internal).then_some(FsError::Unauthenticated),
            // Background tasks take any other error for the partition's reply.
            Ask::Read(_) => Some(FsError::Unavailable),
            Ask::WriteBehind(_) => None,
        }
    }
}

/// What this client has done by itself in a partition.
pub(crate) struct WriteBehindCall<'a> {
    pub batch: &'a WriteBehindBatch,
    /// Files that it has opened.
    pub opened: &'a [Ino],
    /// Number of a call that would have opened them: closes with a lower one came before.
    pub order: u64,
}

pub(crate) enum OpReply {
    Write(WriteReply),
    Read(ReadReply),
    WriteBehind(WriteBehindReply),
}

/// Where an operation goes.
#[derive(Clone, Copy)]
pub(crate) enum Route {
    Key(RangeKey),
    Partition(PartitionId),
}

/// One way to a partition's leader.
struct Way {
    /// Where the request goes.
    to: Arc<str>,
    /// The leader, as far as known.
    leader: Arc<str>,
    /// `to` is another member, which passes the request on to the leader.
    relay: bool,
}

/// What the loop does after an attempt that brought no result.
enum Next {
    /// Another address may help, at once.
    Elsewhere,
    /// The same again after a pause of at least this many milliseconds: the leader refuses for now.
    Later(u32, FsError),
    /// After a look at a newer map.
    Refresh,
}

impl Next {
    /// Why the operation waits, for users. `owned`: a partition is known that owns its key.
    fn why(&self, owned: bool) -> Why {
        let (what, remedy) = match self {
            Next::Elsewhere => (
                "no metanode that leads the partition answers",
                "start its metanodes, or check the network from this client to them",
            ),
            Next::Later(_, FsError::Overloaded) => {
                ("the partition's leader has too much to do", "see the load of its node")
            }
            Next::Later(_, FsError::Conflict) => (
                "an operation over several partitions is not finished, or a client does not return a directory",
                "start the metanodes that are down; see `fusefs status` for that client",
            ),
            Next::Later(_, FsError::UpgradeNeeded) => {
                ("the partition's leader is at a lower feature level", "finish the upgrade of the metanodes")
            }
            Next::Later(_, FsError::ClockSkew) => ("the clocks of metanodes differ", "set them right"),
            Next::Later(_, FsError::Unauthenticated) => (
                "a metanode refuses this mount, as its cluster token has changed or the mount's token was revoked",
                "give all servers the same token file, and this mount a valid one",
            ),
            Next::Later(..) => (
                "the partition's leader misses a majority of its metanodes, or a master that knows this client",
                "start those that are down",
            ),
            Next::Refresh if owned => ("the partition has moved and no master tells where to", "start the masters"),
            Next::Refresh => ("no master tells who owns an inode", "start the masters"),
        };
        Why { what, remedy }
    }
}

impl SessionState {
    /// Runs an operation to its end, or until the mount's timeout is over.
    pub(crate) async fn run(&self, route: Route, ask: Ask<'_>) -> FsResult<OpReply> {
        let deadline = Deadline::after(self.io_timeout);
        let retries = pin!(self.retry(route, ask, &deadline));
        deadline.count(retries).await
    }

    /// THE retry loop: route, send, learn, again.
    async fn retry(&self, route: Route, mut ask: Ask<'_>, deadline: &Deadline) -> FsResult<OpReply> {
        let begin = Instant::now();
        let end = || deadline.left().map(|left| Instant::now() + left);
        let (mut attempt, mut backoff, mut looked) = (0usize, Backoff::new(4, 250), false);
        let mut waiting = None;
        loop {
            let turn = self.uplink_turn(route, &ask, deadline).await?;
            if self.lease.ended() {
                return Err(FsError::Stale);
            }
            // Only after an attempt and its pause, so that a caller that retries does not spin.
            if let Some(error) = ask.error_if_suspended().filter(|_| attempt > 0 && self.lease.is_suspended()) {
                return Err(error);
            }
            let routes = self.cache.routes();
            let partition = match route {
                Route::Key(key) => routes.owner(key),
                Route::Partition(id) => routes.partition(id),
            };
            let next = match partition {
                Some(partition) => {
                    let Some(way) = self.way(partition, attempt) else { return Err(FsError::Io) };
                    match self.attempt_at_floor(partition, &way, &ask, routes.map.generation, end()).await {
                        Ok(result) => {
                            end_turn(turn, true);
                            return result;
                        }
                        Err(next) => next,
                    }
                }
                // No partition owns the key, not even in a map fetched for this operation: no such inode was ever made.
                None if looked => return Err(FsError::Stale),
                None => Next::Refresh,
            };
            end_turn(turn, false);
            attempt += 1;
            if let Ask::Read(read) = &mut ask {
                *read = read.without_lease(); // its siblings may be too much for the link
            }
            if deadline.is_over() {
                return Err(FsError::Unavailable);
            }
            if begin.elapsed() >= WAITS {
                let (id, why) = (partition.map_or(PartitionId(0), |p| p.id), next.why(partition.is_some()));
                waiting.get_or_insert_with(|| self.waits.begin(id, begin, why)).goes_on(why);
            }
            if matches!(next, Next::Elsewhere) && begin.elapsed() >= MAP_AFTER {
                // The metanodes of an old map may all be gone, and no reply names a newer one.
                self.map_wanted.notify_one();
            }
            let members = partition.map_or(1, |p| p.members.len());
            match next {
                // After a round over all members no member leads yet: wait for the election.
                Next::Elsewhere if attempt % (members + 1) != 0 => {}
                Next::Elsewhere => backoff.pause(&*self.rng, 0, end()).await,
                Next::Later(least, _) => backoff.pause(&*self.rng, least, end()).await,
                Next::Refresh => {
                    // Without a reply nothing is known about the key: an operation must not be refused for that.
                    let fresh = self.refresh(routes.map.generation).await;
                    // A newer map may be the reply to a request that is older than this operation.
                    looked |= fresh && self.cache.generation() == routes.map.generation;
                    if !fresh || (self.cache.generation() == routes.map.generation && partition.is_some()) {
                        backoff.pause(&*self.rng, 0, end()).await;
                    }
                }
            }
        }
    }

    /// Waits until the link has room for the file data of an operation. None: it needs no turn.
    async fn uplink_turn(&self, route: Route, ask: &Ask<'_>, deadline: &Deadline) -> FsResult<Option<UplinkTurn<'_>>> {
        let bytes = if let Ask::Write(.., write) = ask { write.inline_bytes() } else { 0 };
        if bytes <= UNPACED_BYTES {
            return Ok(None);
        }
        let partition = match route {
            Route::Key(key) => self.cache.routes().owner(key).map_or(PartitionId(0), |p| p.id),
            Route::Partition(id) => id,
        };
        deadline.wait(self.uplink.turn(partition, bytes)).await.map(Some).ok_or(FsError::Unavailable)
    }

    /// Sends a query to the owner of its key.
    pub async fn ask_owner(&self, read: &Read) -> FsResult<ReadReply> {
        // The root's partition knows who has a limit.
        let key = if matches!(read, Read::Owners { .. }) { Ino::ROOT.into() } else { read.route() };
        // Boxed: a read has several ways here, and its future is moved often.
        match Box::pin(self.run(Route::Key(key), Ask::Read(read))).await? {
            OpReply::Read(reply) => Ok(reply),
            OpReply::Write(_) | OpReply::WriteBehind(_) => Err(FsError::Io),
        }
    }

    /// Sends a query to one partition.
    pub async fn ask_partition(&self, partition: PartitionId, read: &Read) -> FsResult<ReadReply> {
        match self.run(Route::Partition(partition), Ask::Read(read)).await? {
            OpReply::Read(reply) => Ok(reply),
            OpReply::Write(_) | OpReply::WriteBehind(_) => Err(FsError::Io),
        }
    }

    /// To the leader, or to a member that passes the request on when the leader cannot be reached from here.
    fn way(&self, partition: &PartitionInfo, attempt: usize) -> Option<Way> {
        let leader = self.cache.target(partition, attempt)?;
        let cut = |addr: &str| self.edges.is_cut(&self.transport, addr);
        if !cut(&leader) {
            return Some(Way { to: leader.clone(), leader, relay: false });
        }
        let near: Vec<&str> = partition.members.iter().map(|m| m.addr.as_str()).filter(|addr| !cut(addr)).collect();
        Some(match near.get(attempt % near.len().max(1)) {
            Some(addr) => Way { to: (*addr).into(), leader, relay: true },
            None => Way { to: leader.clone(), leader, relay: false },
        })
    }

    /// Waits for a reply while the server can be reached.
    async fn patient<T>(
        &self,
        addr: &str,
        limit: Duration,
        call: impl Future<Output = Result<Reply<T>, CallError>>,
    ) -> Result<Reply<T>, CallError> {
        patient(limit, call, || self.edges.reaches(&*self.transport, addr)).await
    }

    /// Puts what the operation needs into its envelope, and counts the attempt.
    fn complete(&self, envelope: &mut Envelope, partition: PartitionId, ask: &Ask<'_>) {
        match ask {
            Ask::Write(_, op, write) => {
                self.counters.add(write.name());
                envelope.op = Some(*op);
                envelope.acks = self.acks.lock().take(partition);
                if write.creates_file() {
                    envelope.order = self.next_order();
                }
            }
            Ask::Read(read) => {
                let read = read.without_lease();
                self.counters.add(read.name());
                match read {
                    Read::Close { .. } => envelope.acks = self.acks.lock().take_all(partition),
                    Read::Open { .. } => envelope.order = self.next_order(),
                    _ => {}
                }
            }
            Ask::WriteBehind(WriteBehindCall { batch, order, .. }) => {
                self.counters.add("answered");
                envelope.order = *order;
                // The partition dates nothing before the write-behind operations of this client.
                let told = batch.ops.last().map(|op| op.told).unwrap_or_default();
                envelope.hlc = envelope.hlc.max(told);
            }
        }
    }

    /// One attempt, but file data goes only to a partition that a reply has shown to be at the floor. A leader of
    /// release b7cace5d may lag, and would take the time in a commit's `trunc_seq` for proof that the writer has seen
    /// every truncation. The other mutations that it does not know it refuses.
    async fn attempt_at_floor(
        &self,
        partition: &PartitionInfo,
        way: &Way,
        ask: &Ask<'_>,
        generation: u64,
        end: Option<Instant>,
    ) -> Result<FsResult<OpReply>, Next> {
        let has_data = matches!(ask, Ask::WriteBehind(_) | Ask::Write(.., Write::Commit(_) | Write::Append(_)));
        let lags = || self.cache.level_of(partition.id) < FLOOR_LEVEL;
        let wait = Next::Later(REFUSED_MS, FsError::UpgradeNeeded);
        if has_data && lags() {
            // Mostly the reply to an open or a create has shown the level, but not to a restarted client.
            if let Err(error) =
                Box::pin(self.attempt(partition, way, &Ask::Read(&Read::StatFs), generation, end)).await?
            {
                return Ok(Err(error));
            }
            if lags() {
                return Err(wait);
            }
        }
        match self.attempt(partition, way, ask, generation, end).await? {
            Err(FsError::UpgradeNeeded) if lags() => Err(wait),
            result => Ok(result),
        }
    }

    /// One attempt. The outer result: over, or what to do next.
    async fn attempt(
        &self,
        partition: &PartitionInfo,
        way: &Way,
        ask: &Ask<'_>,
        generation: u64,
        end: Option<Instant>,
    ) -> Result<FsResult<OpReply>, Next> {
        let limit = end.map_or(ATTEMPT, |e| ATTEMPT.min(e.saturating_duration_since(Instant::now())));
        let relay = if way.relay { way.leader.to_string() } else { String::new() };
        let prove = self.lease.masters_unreachable();
        let mut envelope = Envelope { relay, prove, ..self.identity.envelope(generation, limit) };
        self.complete(&mut envelope, partition.id, ask);
        let (acks, asked) = (envelope.acks.clone(), self.lease.now_ns());
        let called = match ask {
            Ask::Write(.., write) => {
                let call = self.transport.write(&way.to, envelope, write);
                self.patient(&way.to, limit, call).await.map(|reply| wrap(reply, OpReply::Write))
            }
            Ask::Read(read) => {
                let named = if names_partition(read) { partition.id } else { PartitionId(0) };
                let call = self.transport.read(&way.to, envelope, named, read);
                self.patient(&way.to, limit, call).await.map(|reply| wrap(reply, OpReply::Read))
            }
            Ask::WriteBehind(news) => {
                let call = self.transport.write_behind(&way.to, envelope, partition.id, news.batch, news.opened);
                self.patient(&way.to, limit, call).await.map(|reply| wrap(reply, OpReply::WriteBehind))
            }
        };
        match called {
            Ok(reply) => {
                self.identity.observe(reply.head.hlc);
                self.newer_map(reply.head.map_generation);
                if reply.result.is_ok() {
                    self.cache.note_level(partition.id, reply.head.level);
                }
                if reply.head.time_ns > 0 && reply.result.is_ok() {
                    self.clock.note_reply(partition.id, reply.head.time_ns, asked);
                }
                if reply.head.lease_ms > 0 && reply.result.is_ok() {
                    self.lease.extend(asked, u64::from(reply.head.lease_ms).min(self.lease_ms()));
                }
                self.learn(partition, way, ask, &acks, reply.result)
            }
            Err(e) => {
                if let (Ask::Write(op, ..), false) = (ask, e.unsent) {
                    self.acks.lock().unknown(*op);
                }
                if e.error == FsError::Overloaded {
                    return Err(Next::Later(0, e.error)); // the leader is there
                }
                self.cache.drop_leader(partition.id, &way.leader);
                tracing::debug!(addr = %way.to, partition = %partition.id, "no answer: {e}");
                if e.error == FsError::Unavailable { Err(Next::Elsewhere) } else { Ok(Err(e.error)) }
            }
        }
    }

    /// A metanode refuses this mount's credential. Applications wait: they must not get EACCES while the cluster gets
    /// another token.
    fn turned_away(&self, partition: &PartitionInfo, way: &Way) -> Next {
        let own = auth::describe(&self.identity.who().credential);
        tracing::warn!(addr = %way.to, "this metanode refuses the {own} of this mount; operations wait");
        self.cache.drop_leader(partition.id, &way.leader);
        self.renew_now(Duration::from_millis(REFUSED_MS.into())); // the masters may have another secret for it
        Next::Later(REFUSED_MS, FsError::Unauthenticated)
    }

    /// Learns from a reply: who leads, which acknowledgements arrived, and what to do next.
    fn learn(
        &self,
        partition: &PartitionInfo,
        way: &Way,
        ask: &Ask<'_>,
        acks: &[AckRange],
        result: Result<OpReply, Refusal>,
    ) -> Result<FsResult<OpReply>, Next> {
        let refusal = match result {
            Ok(reply) => {
                if !way.relay {
                    self.cache.set_leader(partition.id, &way.to);
                }
                let wrote = if let Ask::Write(_, op, _) = ask { Some(*op) } else { None };
                if wrote.is_some() || !acks.is_empty() {
                    let mut table = self.acks.lock();
                    table.confirm(partition.id, acks);
                    if let Some(op) = wrote {
                        table.stored(partition.id, op);
                    }
                }
                return Ok(Ok(reply));
            }
            Err(refusal) => refusal,
        };
        match refusal.error {
            // A metanode of another cluster may have the address by now.
            FsError::NotLeader | FsError::WrongCluster => {
                match refusal.leader {
                    Some(leader) if *leader != *way.to => self.cache.set_leader(partition.id, &leader.into()),
                    _ => self.cache.drop_leader(partition.id, &way.leader),
                }
                Err(Next::Elsewhere)
            }
            FsError::WrongRange => {
                // The replica may have left this node, too.
                self.cache.drop_leader(partition.id, &way.leader);
                Err(Next::Refresh)
            }
            FsError::Unavailable => {
                if let Ask::Write(op, ..) = ask {
                    self.acks.lock().unknown(*op);
                }
                self.cache.drop_leader(partition.id, &way.leader);
                Err(Next::Later(refusal.backoff_ms, FsError::Unavailable))
            }
            FsError::Unauthenticated => Err(self.turned_away(partition, way)),
            // A server behind the stamp that we carry from another one catches up by itself.
            FsError::ClockSkew => Err(Next::Later(refusal.backoff_ms.max(20), FsError::ClockSkew)),
            error if error.is_retryable() => Err(Next::Later(refusal.backoff_ms, error)),
            FsError::Fenced => {
                self.lease.end();
                Ok(Err(FsError::Stale))
            }
            error => {
                if error == FsError::Stale {
                    // Either the inode or the session is gone; the masters know.
                    self.lease.poke();
                }
                if let Ask::Write(_, op, _) = ask
                    && (error.code() < 1000 || error == FsError::UseObject)
                {
                    self.acks.lock().stored(partition.id, *op);
                }
                Ok(Err(error))
            }
        }
    }
}

fn end_turn(turn: Option<UplinkTurn<'_>>, has_reply: bool) {
    if let Some(turn) = turn {
        turn.end(has_reply);
    }
}

/// Whether a query names its partition. A key finds its owner even when the map here is old.
fn names_partition(read: &Read) -> bool {
    match read {
        Read::StatFs | Read::Quotas { .. } | Read::Owners { .. } | Read::LockWaits { .. } | Read::Close { .. } => true,
        Read::ListTrash { limit, .. } => *limit > 1,
        _ => false,
    }
}

fn wrap<T>(reply: Reply<T>, response: impl FnOnce(T) -> OpReply) -> Reply<OpReply> {
    Reply { head: reply.head, result: reply.result.map(response) }
}
