//! Decides which directories are listed and which files are opened ahead of need. Pure.
//!
//! Both follow the [`Credit`] rule of read-ahead. Costs are in bytes, with a nominal size for names and opens.

use super::{
    cache::{IsLocal, ReplyCache, inline_bytes},
    kept::KeptFiles,
};
use bytes::Bytes;
use fusefs_types::{
    Ino, PartitionId,
    credit::{CREDIT_FIRST, Credit, cautious_window},
    limits,
    ops::{Read, ReadReply},
    quota::Amount,
    read_lease::{SIBLINGS_MAX, Sibling},
};

/// A directory is listed after so many RPCs about its names, and at once while listings have saved more than they cost.
const LIST_AFTER: u32 = 4;
/// What a listed name costs, and what a saved RPC is worth.
const NAME_COST: u64 = 1 << 10;
const RPC_WORTH: u64 = 16 * NAME_COST;
/// What an open costs beside its inline bytes.
const OPEN_COST: u64 = 4 << 10;
/// With credit, so much may be unused in a directory however little was read there.
const WINDOW_FIRST: u64 = 768 << 10;
/// Entries of a listing that are considered for one batch.
const CANDIDATES_MAX: usize = 8 * SIBLINGS_MAX;
/// Inline bytes of the first batch. They double while replies take less than [`BATCH_NS`], and otherwise halve: on a
/// narrow link the application would wait for files that it may never read.
const BATCH_BYTES_FIRST: u64 = 128 << 10;
const BATCH_NS: u64 = 50_000_000;

/// The directory in which a read uses a name.
pub(super) fn directory_of(read: &Read) -> Option<Ino> {
    match read {
        Read::Lookup { parent: dir, .. } | Read::Open { name: Some((dir, _)), .. } => Some(*dir),
        _ => None,
    }
}

/// See the module.
pub(super) struct AheadPlanner {
    listings: Credit,
    opens: Credit,
    batch_bytes: u64,
    /// Files of the last batch, and files that were used since it came.
    last_batch: (usize, usize),
}

impl AheadPlanner {
    pub fn new() -> AheadPlanner {
        let (listings, opens) = Default::default();
        AheadPlanner { listings, opens, batch_bytes: BATCH_BYTES_FIRST, last_batch: (0, 0) }
    }

    /// A name in this directory needs an RPC. True: its first page is to be fetched.
    pub fn missed(&mut self, cache: &mut ReplyCache, dir: Ino) -> bool {
        self.listings.record(0, NAME_COST); // or a debt would last for ever
        let is_listed = cache.names(dir).is_some_and(|names| names.is_listed());
        let Some(usage) = cache.usage(dir) else { return self.listings.covers(CREDIT_FIRST + 4 * RPC_WORTH) };
        usage.misses = (usage.misses + 1) % LIST_AFTER;
        // The first miss is not counted: its reply has made the directory known.
        usage.misses == LIST_AFTER - 1 && !is_listed && self.listings.covers(NAME_COST)
    }

    /// That page has come, with so many names.
    pub fn listed(&mut self, cache: &mut ReplyCache, dir: Ino, names: usize) {
        let cost = RPC_WORTH + names as u64 * NAME_COST;
        self.listings.record(cost, 0);
        if let Some(usage) = cache.usage(dir) {
            usage.listing_debt = cost;
        }
    }

    /// A name in this directory has needed no RPC.
    pub fn hit(&mut self, cache: &mut ReplyCache, dir: Ino) {
        if let Some(usage) = cache.usage(dir) {
            let saved = usage.listing_debt.min(RPC_WORTH);
            usage.listing_debt -= saved;
            self.listings.record(0, saved);
        }
    }

    /// An application has opened a file, and gets this reply. `is_hit`: without an RPC.
    pub fn opened(
        &mut self,
        cache: &mut ReplyCache,
        partition: PartitionId,
        open: &Read,
        reply: &ReadReply,
        is_hit: bool,
    ) {
        let (was_opened, ahead_cost) = cache.edit(partition, open.route().ino, |file| {
            file.first_extents = None;
            (std::mem::replace(&mut file.was_opened, true), std::mem::take(&mut file.ahead_cost))
        });
        let used = if is_hit { ahead_cost } else { 0 };
        self.opens.record(0, used);
        self.last_batch.1 += usize::from(used > 0);
        if let Some(usage) = directory_of(open).and_then(|dir| cache.usage(dir)) {
            usage.opened += if was_opened { 0 } else { OPEN_COST + inline_bytes(reply) };
            usage.unused = usage.unused.saturating_sub(used);
        }
    }

    /// The files to open together with this one, and the inline bytes that they may bring.
    pub fn siblings(
        &self,
        cache: &ReplyCache,
        kept: &KeptFiles,
        open: &Read,
        is_local: IsLocal<'_>,
    ) -> Option<(Vec<Sibling>, u64)> {
        let Read::Open { ino, name: Some((dir, name)), beyond: Some(known), .. } = open else { return None };
        let (names, usage) = &**cache.peek(*dir)?.directory.as_ref()?;
        let was_used = self.last_batch.1 * 2 > self.last_batch.0;
        // An open of a kept file only renews the lease.
        if kept.withholds(*ino) || (usage.opened == 0 && !was_used) {
            return None;
        }
        let least = if self.opens.covers(WINDOW_FIRST) { WINDOW_FIRST } else { 0 };
        let window = cautious_window(usage.opened).max(least).saturating_sub(usage.unused);
        let bytes = window.min(self.batch_bytes).min(cache.budget / 8);
        let files = SIBLINGS_MAX.min((window / OPEN_COST) as usize);
        let is_cold = cache.peek(*ino).and_then(|file| file.attr).is_none_or(|attr| attr.change != *known);
        let mut batch = Amount::default();
        let sibling = |other: Ino| {
            let file = cache.peek(other).filter(|file| file.ahead_cost == 0 && other != *ino)?;
            // An empty file is likely to grow, and a mount that goes silent would pin all of it.
            let attr =
                file.attr.filter(|attr| attr.size > 0 && !kept.withholds(other) && kept.fits(attr, |_| batch))?;
            // Counted twice: a batch takes at most half of the room.
            batch = Amount { bytes: batch.bytes + 2 * attr.allocated, inodes: batch.inodes + 2 };
            Some(Sibling { ino: other, with_extents: is_cold && !file.was_opened })
        };
        let candidates = names.around(name)?.take(CANDIDATES_MAX).filter(|other| is_local(*other) == Some(true));
        Some((candidates.filter_map(sibling).take(files).collect(), bytes))
    }

    /// A batch with so many files has come after this time.
    pub fn batch_arrived(&mut self, files: usize, took_ns: u64) {
        let bytes = if took_ns < BATCH_NS { self.batch_bytes * 2 } else { self.batch_bytes / 2 };
        self.batch_bytes = bytes.clamp(OPEN_COST, limits::INLINE_REPLY_BYTES_MAX);
        self.last_batch = (files, 0);
    }

    /// Charges the reply for a sibling in this directory, and stores it for the file's first open.
    pub fn sibling_arrived(
        &mut self,
        cache: &mut ReplyCache,
        (partition, dir, ino): (PartitionId, Ino, Ino),
        mut reply: ReadReply,
    ) {
        let cost = OPEN_COST + inline_bytes(&reply);
        self.opens.record(cost, 0);
        if let Some(usage) = cache.usage(dir) {
            usage.unused += cost;
        }
        cache.edit(partition, ino, |file| {
            file.ahead_cost = cost;
            if let ReadReply::Extents { inline, .. } = &mut reply {
                // A slice would keep the whole batch alive.
                inline.iter_mut().for_each(|(_, bytes)| *bytes = Bytes::copy_from_slice(bytes));
                file.first_extents = Some(Box::new(reply));
            }
        });
    }
}
