//! Connects [`ReadLeases`] to the session: its reads, its mutations, and what it says about open files.
//!
//! Order of locks: the leases, then whatever [`SessionListener`] takes.

use crate::{
    events::SessionListener,
    read_leases::{IsLocal, LeaseTicket, ReadLeases},
    retry::{Ask, OpReply, Route},
    state::SessionState,
};
use fusefs_types::{
    FsError, FsResult, Ino, PartitionId, limits,
    lock::LockTurn,
    ops::{Read, ReadReply, Write, WriteReply},
    quota::{Amount, Limited},
    stream::Recall,
    write_behind::WriteBehindBody,
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};

/// How old the limits for kept files may get while leases are in use.
const LIMITS_EVERY: Duration = Duration::from_secs(60);

/// The read leases of a session.
pub(crate) struct LeasedReads {
    pub state: Mutex<ReadLeases>,
    session: Arc<SessionState>,
    granted: Notify,
}

/// Ends a request, also if its caller goes away.
struct RequestInFlight<'a>(&'a LeasedReads, LeaseTicket);

impl Drop for RequestInFlight<'_> {
    fn drop(&mut self) {
        self.0.state.lock().end_request(&self.1);
    }
}

/// The same for a mutation.
struct MutationInFlight<'a> {
    reads: &'a LeasedReads,
    is_in_doubt: bool,
}

impl Drop for MutationInFlight<'_> {
    fn drop(&mut self) {
        self.reads.state.lock().end_mutation(self.is_in_doubt.then(|| self.reads.now_ns()));
    }
}

/// The inodes that lose a name by a batch.
fn unnamed_by(ask: &Ask<'_>) -> Vec<Ino> {
    let Ask::WriteBehind(news) = ask else { return Vec::new() };
    let ops = news.batch.ops.iter();
    let removals = ops.filter(|op| matches!(op.body, WriteBehindBody::Write(Write::Unlink(_) | Write::Rename(_))));
    removals.filter_map(|op| op.found.last().copied().map(Ino)).collect()
}

impl LeasedReads {
    pub fn new(session: Arc<SessionState>, cache_bytes: u64) -> LeasedReads {
        LeasedReads { state: Mutex::new(ReadLeases::new(cache_bytes)), session, granted: Notify::new() }
    }

    fn now_ns(&self) -> u64 {
        self.session.lease.now_ns()
    }

    /// Serves a leasable read from the cache, or else from its leader.
    pub async fn read(&self, read: &Read) -> FsResult<ReadReply> {
        let routes = self.session.cache.routes();
        let owner = |ino: Ino| routes.owner(ino.into()).map(|partition| partition.id);
        // Until a restarted client has sent its predecessor's mutations again, it cannot tell which are in flight.
        let may_lease = self.session.lease.valid() && !self.session.acks.lock().is_resuming();
        let Some(partition) = owner(read.route().ino).filter(|_| may_lease) else {
            return self.session.ask_owner(read).await;
        };
        if let Read::LeaseEntries { entries, .. } = read {
            let covered = self.state.lock().cover_entries(partition, entries, self.now_ns());
            return match covered {
                Some(reply) => Ok(reply),
                None => self.session.ask_owner(read).await,
            };
        }
        let is_local: IsLocal<'_> = &|ino| owner(ino).map(|id| id == partition);
        let cached = || self.state.lock().reply(partition, read, is_local, self.now_ns());
        if let Some(reply) = cached() {
            return Ok(reply);
        }
        let dir = self.state.lock().worth_listing(partition, read, is_local, self.now_ns());
        if let Some(ino) = dir {
            let page = Read::ReadDir { ino, after: 0, limit: limits::READDIR_ENTRIES_MAX as u32, plus: true };
            match self.ask(partition, &page, is_local).await {
                Ok(ReadReply::Entries { entries, .. }) => self.state.lock().listed(ino, entries.len()),
                Err(FsError::Unavailable) => return Err(FsError::Unavailable), // the mount's timeout is over
                _ => {}                                                        // the read gets its own error
            }
            if let Some(reply) = cached() {
                return Ok(reply);
            }
        }
        self.ask(partition, read, is_local).await
    }

    async fn ask(&self, partition: PartitionId, read: &Read, is_local: IsLocal<'_>) -> FsResult<ReadReply> {
        let request = self.state.lock().request(partition, read, is_local, self.now_ns());
        let Some((request, ticket)) = request else { return self.session.ask_owner(read).await };
        let in_flight = RequestInFlight(self, ticket);
        let reply = self.session.ask_owner(&read.clone().with_lease(request)).await?;
        if matches!(reply, ReadReply::Leased(..)) {
            self.granted.notify_waiters();
        }
        let reply = self.state.lock().accept(&in_flight.1, read, reply, is_local, self.now_ns());
        Ok(reply)
    }

    /// Runs a mutation or a batch (PROTOCOL 101). Kept files that it removes are released at once.
    pub async fn mutate(&self, route: Route, ask: Ask<'_>) -> FsResult<OpReply> {
        self.state.lock().begin_mutation();
        let is_in_doubt = !matches!(ask, Ask::Write(.., Write::SetLock(_) | Write::SetAtimes(_)));
        let (mut in_flight, mut unnamed) = (MutationInFlight { reads: self, is_in_doubt }, unnamed_by(&ask));
        let result = self.session.run(route, ask).await;
        in_flight.is_in_doubt &= matches!(result, Err(FsError::Unavailable | FsError::Io));
        if let Ok(OpReply::Write(WriteReply::Unlinked { ino, .. } | WriteReply::Renamed { replaced: Some(ino), .. })) =
            &result
        {
            unnamed.push(*ino);
        }
        unnamed.into_iter().for_each(|ino| self.state.lock().renounce(ino));
        result
    }

    /// Keeps the limits for kept files current: 2 RPCs a minute while leases are granted.
    pub async fn follow_limits(self: Arc<Self>) {
        loop {
            self.granted.notified().await;
            if let Ok(limits) = self.limits().await {
                self.state.lock().set_limits(limits);
            }
            sleep_until(Instant::now() + LIMITS_EVERY).await;
        }
    }

    async fn limits(&self) -> FsResult<BTreeMap<Limited, Amount>> {
        let root = self.session.cache.routes().owner(Ino::ROOT.into()).ok_or(FsError::Stale)?.id;
        let space = *self.session.space.lock();
        let mut all = BTreeMap::from([(Limited::Volume, Amount { bytes: space.capacity, inodes: space.inodes })]);
        for read in [Read::Quotas { project: 0 }, Read::Owners { owners: Vec::new() }] {
            match self.session.ask_partition(root, &read).await {
                Ok(ReadReply::Quotas(trees)) => all.extend(trees.iter().map(|q| (Limited::Tree(q.project), q.limit))),
                Ok(ReadReply::Owners(owners)) => {
                    all.extend(owners.iter().filter_map(|q| Some((Limited::Owner(q.owner), q.limit?))));
                }
                Ok(_) => return Err(FsError::Io),
                Err(error) => return Err(error),
            }
        }
        Ok(all)
    }
}

/// The open files of the applications, and the kept ones (PROTOCOL 102).
///
/// An open is in `listener` before it looks at the kept files. So with their lock held, or after a file has been
/// released, `listener` knows each open that has relied on it.
pub(crate) struct WithKeptFiles {
    pub reads: Arc<LeasedReads>,
    pub listener: Arc<dyn SessionListener>,
}

impl SessionListener for WithKeptFiles {
    fn holds(&self, ino: Ino) -> bool {
        self.reads.state.lock().renounce(ino);
        self.listener.holds(ino)
    }
    fn open_files(&self, after: u64) -> Result<Vec<Ino>, u64> {
        let state = self.reads.state.lock();
        Ok(self.listener.open_files(after)?.into_iter().chain(state.withheld()).collect())
    }
    fn closed(&self) -> Vec<Ino> {
        self.reads.state.lock().closes(self.reads.now_ns(), |released| {
            self.listener.released(released);
            self.listener.closed()
        })
    }
    fn released(&self, inos: &[Ino]) {
        self.listener.released(inos);
    }
    fn broken(&self, addr: &str) {
        self.listener.broken(addr);
    }
    fn locks_freed(&self, turns: &[LockTurn]) {
        self.listener.locks_freed(turns);
    }
    fn recalled(&self, asked: &Recall) {
        self.listener.recalled(asked);
    }
}
