//! The client's side of read leases (PROTOCOL 100 to 102, `docs/design/read-leases.md`). Pure: time comes in as
//! boot nanoseconds, and `leased_reads` sends the RPCs.
//!
//! A mutation ends all leases, so a mount that always has one in flight gains nothing.

mod ahead;
mod cache;
mod directory;
mod kept;
#[cfg(test)]
mod tests;

use ahead::{AheadPlanner, directory_of};
pub(crate) use cache::IsLocal;
use cache::{ReplyCache, opened_attr};
use fusefs_types::{
    Ino, Name, PartitionId,
    hooks::HOOKS,
    ops::{Read, ReadLeaseGrant, ReadReply},
    quota::{Amount, Limited},
    read_lease::{ChangePosition, KEPT_FILES_MAX, ReadLeaseRequest},
};
use kept::KeptFiles;
use std::collections::{BTreeMap, BTreeSet};

const SECOND_NS: u64 = 1_000_000_000;
/// A lease can delay other mounts. So it takes so many reads in a partition within a second to ask for one, and the
/// mount stops asking so long after the last such second.
const BUSY_READS: u32 = 16;
const BUSY_NS: u64 = 10 * SECOND_NS;
/// A mutation whose outcome is unknown counts as in flight for so long.
const DOUBT_NS: u64 = 60 * SECOND_NS;
/// Bytes of the cache for each file that may be kept.
const BYTES_PER_KEPT_FILE: u64 = 1 << 10;

/// Bugs that tests inject, one for each invariant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadLeaseBug {
    /// A lease is believed for a second longer than it holds.
    Overdue,
    /// Changed inodes stay in the cache.
    IgnoresChanges,
    /// The cache survives a reply without a list of changes.
    IgnoresResets,
    /// The mount's own mutations do not end its leases.
    IgnoresOwnMutations,
    /// The closes of kept files are reported.
    ClosesKeptFiles,
    /// Inodes that a narrow lease does not cover are cached.
    CachesUncovered,
    /// The cache survives a narrow lease with another table.
    IgnoresTables,
}

/// What a mount has of one partition.
#[derive(Default)]
struct HeldLease {
    /// The state that the cache shows.
    position: ChangePosition,
    /// The leader's table that covers the cache, if the lease is narrow.
    table: Option<u64>,
    /// It holds while the mount has sent so many mutations, and until then.
    valid: (u64, u64),
    /// When the present second of reads began, and their number.
    reads: (u64, u32),
    busy_until_ns: u64,
    /// The last request got none.
    is_refused: bool,
}

/// A request for a lease, from before it leaves until it has ended.
pub(crate) struct LeaseTicket {
    number: u64,
    partition: PartitionId,
    since: ChangePosition,
    mutations: u64,
    sent_ns: u64,
    /// The file that it opens, and the siblings.
    opens: Vec<Ino>,
}

/// See the module.
pub(crate) struct ReadLeases {
    partitions: BTreeMap<PartitionId, HeldLease>,
    cache: ReplyCache,
    kept: KeptFiles,
    ahead: AheadPlanner,
    /// Mutations that were sent, and those of them that have not ended.
    mutations: u64,
    in_flight: u64,
    doubt_until_ns: u64,
    tickets: u64,
    pub injected: Option<ReadLeaseBug>,
}

impl ReadLeases {
    pub fn new(cache_bytes: u64) -> ReadLeases {
        ReadLeases {
            partitions: BTreeMap::new(),
            cache: ReplyCache::new(cache_bytes),
            kept: KeptFiles::new(KEPT_FILES_MAX.min((cache_bytes / BYTES_PER_KEPT_FILE) as usize)),
            ahead: AheadPlanner::new(),
            mutations: 0,
            in_flight: 0,
            doubt_until_ns: 0,
            tickets: 0,
            injected: None,
        }
    }

    fn has_bug(&self, bug: ReadLeaseBug) -> bool {
        HOOKS && self.injected == Some(bug)
    }

    /// Ends all leases: the mutation will not wait for them, and may reach any partition.
    pub fn begin_mutation(&mut self) {
        self.mutations += u64::from(!self.has_bug(ReadLeaseBug::IgnoresOwnMutations));
        self.in_flight += 1;
    }

    /// `doubted_ns`: now, if it may still take effect.
    pub fn end_mutation(&mut self, doubted_ns: Option<u64>) {
        self.in_flight -= 1;
        self.doubt_until_ns = doubted_ns.map_or(self.doubt_until_ns, |now_ns| now_ns.saturating_add(DOUBT_NS));
    }

    /// Counts a read, and serves it if the lease holds and the cache can.
    pub fn reply(
        &mut self,
        partition: PartitionId,
        read: &Read,
        is_local: IsLocal<'_>,
        now_ns: u64,
    ) -> Option<ReadReply> {
        let lease = self.partitions.entry(partition).or_default();
        let (began_ns, reads) = lease.reads;
        lease.reads =
            if now_ns.saturating_sub(began_ns) < SECOND_NS { (began_ns, reads.saturating_add(1)) } else { (now_ns, 1) };
        if lease.reads.1 >= BUSY_READS {
            lease.busy_until_ns = now_ns.saturating_add(BUSY_NS);
        }
        let is_open = matches!(read, Read::Open { .. });
        if lease.valid.0 != self.mutations
            || now_ns >= lease.valid.1
            || (is_open && !self.kept.touch(read.route().ino, now_ns))
        {
            return None;
        }
        let reply = self.cache.reply(partition, read, is_local)?;
        if let Some(dir) = directory_of(read) {
            self.ahead.hit(&mut self.cache, dir);
        }
        if is_open {
            self.ahead.opened(&mut self.cache, partition, read, &reply, true);
        }
        Some(reply)
    }

    /// What is left of the lease, if it covers all these entries. They then need no leases of their own.
    pub fn cover_entries(
        &self,
        partition: PartitionId,
        entries: &[(Ino, Name, Ino)],
        now_ns: u64,
    ) -> Option<ReadReply> {
        let (mutations, until_ns) = self.partitions.get(&partition)?.valid;
        let is_cached = |(dir, name, ino): &(Ino, Name, Ino)| {
            self.cache.names(*dir).and_then(|names| names.find(name)?).is_some_and(|(found, _)| found == *ino)
        };
        let lease_ms = u32::try_from(until_ns.checked_sub(now_ns)? / 1_000_000).ok()?;
        (mutations == self.mutations && entries.iter().all(is_cached))
            .then(|| ReadReply::EntryLeases { granted: vec![true; entries.len()], lease_ms })
    }

    /// After a miss: a directory whose first page is worth fetching. [`ReadLeases::listed`] must follow.
    pub fn worth_listing(
        &mut self,
        partition: PartitionId,
        read: &Read,
        is_local: IsLocal<'_>,
        now_ns: u64,
    ) -> Option<Ino> {
        let is_valid = |lease: &&HeldLease| lease.valid.0 == self.mutations && now_ns < lease.valid.1;
        let is_full = self.partitions.get(&partition).filter(is_valid)?.table.is_none();
        // The listing of a directory that a narrow lease does not cover would be fetched in vain, again and again.
        let dir = directory_of(read).filter(|dir| is_full || self.cache.has_attr(*dir))?;
        (is_local(dir) == Some(true) && self.ahead.missed(&mut self.cache, dir)).then_some(dir)
    }

    pub fn listed(&mut self, dir: Ino, names: usize) {
        self.ahead.listed(&mut self.cache, dir, names);
    }

    /// What to send with a read. None: the mount wants no lease now. [`ReadLeases::end_request`] must follow.
    pub fn request(
        &mut self,
        partition: PartitionId,
        read: &Read,
        is_local: IsLocal<'_>,
        now_ns: u64,
    ) -> Option<(ReadLeaseRequest, LeaseTicket)> {
        let is_calm = self.in_flight == 0 && now_ns >= self.doubt_until_ns;
        let lease = self.partitions.get(&partition).filter(|lease| is_calm && now_ns < lease.busy_until_ns)?;
        let batch = if lease.is_refused { None } else { self.ahead.siblings(&self.cache, &self.kept, read, is_local) };
        let (since, (siblings, sibling_bytes)) = (lease.position, batch.unwrap_or_default());
        let own = if let Read::Open { ino, .. } = read { Some(*ino) } else { None };
        let opens: Vec<Ino> = own.into_iter().chain(siblings.iter().map(|sibling| sibling.ino)).collect();
        self.tickets += 1;
        opens.iter().for_each(|ino| self.kept.ask(*ino, self.tickets));
        let ticket =
            LeaseTicket { number: self.tickets, partition, since, mutations: self.mutations, sent_ns: now_ns, opens };
        Some((ReadLeaseRequest { since, siblings, sibling_bytes, accepts_narrow: true }, ticket))
    }

    /// Takes in the reply to a request, and returns it without the lease.
    pub fn accept(
        &mut self,
        ticket: &LeaseTicket,
        read: &Read,
        reply: ReadReply,
        is_local: IsLocal<'_>,
        now_ns: u64,
    ) -> ReadReply {
        let partition = ticket.partition;
        self.partitions.entry(partition).or_default().is_refused = !matches!(reply, ReadReply::Leased(..));
        if ticket.opens.len() > 1 {
            let files = if let ReadReply::Leased(_, grant) = &reply { grant.opened.len() } else { 0 };
            self.ahead.batch_arrived(files, now_ns.saturating_sub(ticket.sent_ns));
        }
        let ReadReply::Leased(reply, grant) = reply else { return reply };
        if !self.advance(ticket, &grant) {
            return *reply;
        }
        let scope = grant.narrow.filter(|_| !self.has_bug(ReadLeaseBug::CachesUncovered));
        let covered = scope.map(|scope| BTreeSet::from_iter(scope.covered));
        let is_covered = |ino: Ino| covered.as_ref().is_none_or(|covered| covered.contains(&ino));
        self.cache.learn(partition, (read, &reply), is_local, &is_covered);
        if let (Read::Open { .. }, Some(attr)) = (read, opened_attr(&reply)) {
            // Without its attributes, the next open needs an RPC anyway.
            if self.cache.has_attr(attr.ino) {
                self.kept.confirm(partition, &attr, ticket.number, now_ns);
            }
            self.ahead.opened(&mut self.cache, partition, read, &reply, false);
        }
        for opened in grant.opened {
            let (Some(dir), Some(attr)) = (directory_of(read), opened_attr(&opened)) else { continue };
            self.kept.confirm(partition, &attr, ticket.number, now_ns);
            self.cache.learn_attr(partition, &attr, &is_covered);
            self.ahead.sibling_arrived(&mut self.cache, (partition, dir, attr.ino), opened);
        }
        *reply
    }

    /// Evicts what has changed, moves to the grant's position and takes its lease, in one step. False: a newer reply
    /// has overtaken this one.
    fn advance(&mut self, ticket: &LeaseTicket, grant: &ReadLeaseGrant) -> bool {
        let HeldLease { position: old, table: old_table, .. } = *self.partitions.entry(ticket.partition).or_default();
        let (new, table) = (grant.position, grant.narrow.as_ref().map(|scope| scope.table));
        if old.epoch == new.epoch && new.count < old.count {
            return false;
        }
        let is_covered = old.epoch == new.epoch && ticket.since.count <= old.count;
        match grant.changes.as_ref().filter(|_| is_covered) {
            _ if old == new || old == ChangePosition::default() => {}
            Some(_) if self.has_bug(ReadLeaseBug::IgnoresChanges) => {}
            None if self.has_bug(ReadLeaseBug::IgnoresResets) => {}
            Some(changes) => {
                for change in changes.iter().skip((old.count - ticket.since.count) as usize) {
                    self.cache.apply(*change);
                    if change.atime.is_none() {
                        self.kept.release(change.ino);
                    }
                }
            }
            None => {
                self.cache.forget_partition(ticket.partition);
                self.kept.release_partition(ticket.partition);
            }
        }
        // Kept files stay: they depend on the list of changes, and not on the table.
        if table.is_some() && table != old_table && !self.has_bug(ReadLeaseBug::IgnoresTables) {
            self.cache.forget_partition(ticket.partition);
        }
        let overdue_ns = if self.has_bug(ReadLeaseBug::Overdue) { SECOND_NS } else { 0 };
        let valid =
            (ticket.mutations, ticket.sent_ns.saturating_add(u64::from(grant.lease_ms) * 1_000_000 + overdue_ns));
        let lease = self.partitions.entry(ticket.partition).or_default();
        let valid = if (old, old_table) == (new, table) { lease.valid.max(valid) } else { valid };
        (lease.position, lease.table, lease.valid) = (new, table, valid);
        true
    }

    pub fn end_request(&mut self, ticket: &LeaseTicket) {
        ticket.opens.iter().for_each(|ino| self.kept.end_request(*ino, ticket.number));
    }

    /// Takes the limits of the volume and its quotas.
    pub fn set_limits(&mut self, limits: BTreeMap<Limited, Amount>) {
        self.kept.limits = Some(limits);
    }

    /// A file is not to be kept, because it was removed.
    pub fn renounce(&mut self, ino: Ino) {
        self.kept.renounce(ino);
    }

    /// The files that the leaders must take for open, whether or not applications have them open.
    pub fn withheld(&self) -> impl Iterator<Item = Ino> {
        self.kept.withheld()
    }

    /// The closes to report. `closed` gets the released files, and returns all whose close is due and that no
    /// application has open.
    pub fn closes(&mut self, now_ns: u64, closed: impl FnOnce(&[Ino]) -> Vec<Ino>) -> Vec<Ino> {
        let mut all = closed(&self.kept.take_released(now_ns));
        all.retain(|ino| !self.kept.withholds(*ino) || self.has_bug(ReadLeaseBug::ClosesKeptFiles));
        all
    }
}
