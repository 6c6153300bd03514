//! Files whose last close this mount withholds, so that it can open them again without an RPC (PROTOCOL 102). Pure.
//!
//! To their leaders they are open. A mount that goes silent pins them, so they take a small share of any limit.
//!
//! Small files that were read under a lease within the last minute count as open. If the mount stops responding,
//! removing them frees their quota but not their objects.

use fusefs_types::{
    Attr, FileKind, Ino, PartitionId,
    quota::{Amount, FileOwner, Limited},
};
use lru::LruCache;
use std::collections::{BTreeMap, BTreeSet};

/// A file is released when it has not been opened for so long.
const UNUSED_NS: u64 = 60_000_000_000;
/// Beside the reads of a larger file, one RPC does not count.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// Of all kept files together.
const BYTES_MAX: u64 = 1 << 30;
/// They take at most one in so many of the bytes and inodes of the volume, and of each quota.
const SHARE: u64 = 100;
/// Old files that a new one may displace.
const DISPLACED_MAX: usize = 4;

struct KeptFile {
    partition: PartitionId,
    used_ns: u64,
    bytes: u64,
    accounts: [Limited; 4],
}

fn accounts(attr: &Attr) -> [Limited; 4] {
    let (user, group) = (FileOwner::User(attr.uid), FileOwner::Group(attr.gid));
    [Limited::Volume, Limited::Tree(attr.project), Limited::Owner(user), Limited::Owner(group)]
}

/// See the module.
pub(super) struct KeptFiles {
    files: LruCache<Ino, KeptFile>,
    files_max: u64,
    /// Opens in flight, each with the number of its request. Their closes are withheld too.
    asked: BTreeMap<Ino, u64>,
    /// Their closes are to be reported, unless applications have them open.
    released: BTreeSet<Ino>,
    used: BTreeMap<Limited, Amount>,
    /// Of the volume and its quotas; 0 = unlimited. Nothing is kept until they are known.
    pub limits: Option<BTreeMap<Limited, Amount>>,
}

impl KeptFiles {
    pub fn new(files_max: usize) -> KeptFiles {
        let (asked, released, used, limits) = Default::default();
        KeptFiles { files: LruCache::unbounded(), files_max: files_max as u64, asked, released, used, limits }
    }

    /// Whether the file can be kept beside so much else.
    pub fn fits(&self, attr: &Attr, beside: impl Fn(Limited) -> Amount) -> bool {
        let Some(limits) = &self.limits else { return false };
        let share = |limit: u64, most: u64| if limit == 0 { most } else { most.min(limit / SHARE) };
        let has_room = |account: Limited| {
            let (limit, used) = (limits.get(&account).copied().unwrap_or_default(), beside(account));
            used.bytes + attr.allocated <= share(limit.bytes, BYTES_MAX)
                && used.inodes < share(limit.inodes, self.files_max)
        };
        attr.kind == FileKind::Regular
            && attr.nlink > 0
            && attr.allocated <= FILE_BYTES_MAX
            && accounts(attr).into_iter().all(has_room)
    }

    /// Before a request leaves that opens the file.
    pub fn ask(&mut self, ino: Ino, request: u64) {
        self.asked.insert(ino, request);
    }

    /// The leader has opened the file for this request. It is kept if there is room.
    pub fn confirm(&mut self, partition: PartitionId, attr: &Attr, request: u64, now_ns: u64) {
        if self.asked.get(&attr.ino) != Some(&request) || !self.fits(attr, |_| Amount::default()) {
            return;
        }
        self.release(attr.ino);
        for _ in 0..=DISPLACED_MAX {
            if self.fits(attr, |account| self.used.get(&account).copied().unwrap_or_default()) {
                let file = KeptFile { partition, used_ns: now_ns, bytes: attr.allocated, accounts: accounts(attr) };
                for account in file.accounts {
                    let used = self.used.entry(account).or_default();
                    *used = Amount { bytes: used.bytes + file.bytes, inodes: used.inodes + 1 };
                }
                self.files.put(attr.ino, file);
                return;
            }
            self.release_oldest(u64::MAX);
        }
    }

    /// The request has ended in any way. The leader may have opened the file without confirming it.
    pub fn end_request(&mut self, ino: Ino, request: u64) {
        if self.asked.get(&ino) == Some(&request) {
            self.asked.remove(&ino);
        }
        if !self.withholds(ino) {
            self.released.insert(ino);
        }
    }

    /// Whether the file is kept. Then it counts as used now.
    pub fn touch(&mut self, ino: Ino, now_ns: u64) -> bool {
        self.files.get_mut(&ino).map(|file| file.used_ns = now_ns).is_some()
    }

    pub fn withholds(&self, ino: Ino) -> bool {
        self.files.contains(&ino) || self.asked.contains_key(&ino)
    }

    pub fn withheld(&self) -> impl Iterator<Item = Ino> {
        self.files.iter().map(|(ino, _)| *ino).chain(self.asked.keys().copied())
    }

    /// The file is no longer kept. True: it was.
    pub fn release(&mut self, ino: Ino) -> bool {
        let Some(file) = self.files.pop(&ino) else { return false };
        for account in file.accounts {
            match self.used.get_mut(&account) {
                Some(used) if used.inodes > 1 => {
                    *used = Amount { bytes: used.bytes - file.bytes, inodes: used.inodes - 1 };
                }
                _ => _ = self.used.remove(&account),
            }
        }
        self.released.insert(ino);
        true
    }

    /// The same, and no open in flight will keep it.
    pub fn renounce(&mut self, ino: Ino) {
        self.asked.remove(&ino);
        self.release(ino);
    }

    pub fn release_partition(&mut self, partition: PartitionId) {
        let all = self.files.iter().filter(|(_, file)| file.partition == partition);
        for ino in all.map(|(ino, _)| *ino).collect::<Vec<_>>() {
            self.release(ino);
        }
    }

    fn release_oldest(&mut self, used_before_ns: u64) -> bool {
        let oldest = self.files.peek_lru().filter(|(_, file)| file.used_ns < used_before_ns).map(|(ino, _)| *ino);
        oldest.is_some_and(|ino| self.release(ino))
    }

    /// Releases the unused files, and returns all that were released since the last call.
    pub fn take_released(&mut self, now_ns: u64) -> Vec<Ino> {
        while self.release_oldest(now_ns.saturating_sub(UNUSED_NS)) {}
        std::mem::take(&mut self.released).into_iter().collect()
    }
}
