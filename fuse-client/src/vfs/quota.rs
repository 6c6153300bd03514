//! Limits of the volume, of directory trees, users and groups (`docs/design/metadata.md`): what would exceed one is
//! refused here, before it is acknowledged, and never later.
//!
//! - A mount takes what it needs from a *window*: a sixteenth of what was free when the partitions were last asked, or
//!   16 MiB and 1,000 inodes as far as so much was free. It asks them again when the window is used up, or older than
//!   10 s. So each mount exceeds a limit by one window at most.
//! - Nothing is refused for bytes that are not committed yet: they may replace others. Where they matter, they are
//!   committed first, and then the partitions have the last word.
//! - What a file has allocated needs no space again. The partition is asked about that only before a refusal.
//! - What this mount has removed is free soon, but not at once. So a refusal waits for it.
//! - Which users and groups have a limit, the partition of the root says, every 10 s. The limit is that of the file's
//!   owner, whatever process writes.
//!
//! Cost: without limits 1 RPC in 10 s, and none for files of root; else 1 RPC per partition and window.

use super::{Request, access::Permissions, cache::MetaCache, check_size, lease_check::LeaseCheck, unexpected};
use bytes::Bytes;
use fusefs_data_path::writer::Unlimited;
use fusefs_types::{
    Attr, FsError, FsResult, Ino, Mode, limits,
    ops::{Read, ReadReply, xattr_charge},
    quota::{Amount, FileOwner, Limited, TreeQuota},
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};
use tokio::time::{Instant, sleep_until};

/// Bytes, and inodes.
type Pair = [u64; 2];

/// Least window, as far as so much is free.
const LEAST: Pair = [16 << 20, 1000];
/// Largest window.
const MOST: Pair = [1 << 30, 100_000];
/// So much at once is allowed as long as anything is free: the kernel's longest write.
const ONE: Pair = [1 << 20, 1];
/// A window lasts this long.
const WINDOW_NS: u64 = 10_000_000_000;
/// A refusal is for this long.
const REFUSAL_NS: u64 = 250_000_000;
/// How long a count waits for the commits before it. What has to wait longer is bounded by the memory for it.
const PATIENCE: Duration = Duration::from_secs(10);
/// The space of a removed file is free after so long, unless a process has it open: clients tell their closes every
/// second.
const REMOVED: Duration = Duration::from_secs(3);
/// Between two looks whether there is space again; longer than a refusal.
const LOOK: Duration = Duration::from_millis(300);
/// How long a request waits to learn which users and groups have a limit.
const OWNERS_PATIENCE: Duration = Duration::from_millis(250);
/// That wait for the first query of a client process: without a reply it would know no limit for a whole window.
const FIRST_OWNERS_PATIENCE: Duration = Duration::from_secs(3);
/// New inodes in a directory with this bit have its group.
const SET_GID: Mode = 0o2000;

/// What was free when the partitions were last asked, and what was taken since.
#[derive(Clone, Copy, Default)]
struct Count {
    /// 0 = no limit.
    limit: Pair,
    used: Pair,
    since: Pair,
    /// When it was, in boot time. None = never.
    at: Option<u64>,
}

impl Count {
    fn free(&self, i: usize) -> u64 {
        self.limit[i].saturating_sub(self.used[i])
    }
    /// Whether the window has this, too.
    fn fits(&self, want: Pair, i: usize) -> bool {
        let window = (self.free(i) / 16).clamp(LEAST[i], MOST[i]).min(self.free(i));
        self.limit[i] == 0 || want[i] == 0 || self.since[i].saturating_add(want[i]) <= window
    }
    /// Takes it (true), or says that it is not there. None: that takes a new count.
    fn take(&mut self, want: Pair, now: u64) -> Option<bool> {
        let age = now.saturating_sub(self.at?);
        if age > WINDOW_NS {
            return None;
        }
        for i in (0..2).filter(|i| !self.fits(want, *i)) {
            if age > REFUSAL_NS || self.since[i] > 0 {
                return None;
            }
            if self.free(i) == 0 || want[i] > self.free(i).max(ONE[i]) {
                return Some(false);
            }
        }
        for (since, want) in self.since.iter_mut().zip(want) {
            *since = since.saturating_add(want);
        }
        Some(true)
    }
}

/// What a request wants of the limits.
#[derive(Clone, Copy)]
struct Demand {
    amount: Pair,
    /// A refusal waits for what this mount has removed.
    patient: bool,
}

impl Demand {
    fn patient(amount: Pair) -> Demand {
        Demand { amount, patient: true }
    }
}

/// A limit, and what this mount has taken of it.
#[derive(Default)]
struct Pool {
    count: Mutex<Count>,
    /// One request at a time counts.
    counting: tokio::sync::Mutex<()>,
}

/// User and group of an inode, if their limits count. Root has none.
type Owners = [Option<FileOwner>; 2];

fn owners(uid: u32, gid: u32) -> Owners {
    [(uid, FileOwner::User(uid)), (gid, FileOwner::Group(gid))].map(|(id, owner)| (id != 0).then_some(owner))
}

/// Users and groups with a limit.
#[derive(Default)]
struct LimitedOwners {
    known: BTreeSet<FileOwner>,
    /// When the partition of the root was asked last, in boot time. None = never.
    asked: Option<u64>,
}

pub(super) struct Quotas {
    cache: Arc<MetaCache>,
    access: Permissions,
    lease: LeaseCheck,
    /// Bytes that are acknowledged and not committed.
    uncommitted: Arc<Unlimited>,
    pools: Mutex<BTreeMap<Limited, Arc<Pool>>>,
    owners: Mutex<LimitedOwners>,
    /// One request at a time asks for them.
    asking: tokio::sync::Mutex<()>,
    /// Until when what this mount has removed may become free.
    freeing: Mutex<Option<Instant>>,
    /// Held from taking space to having reserved it: a count between the two would give the same space again.
    pub reserving: tokio::sync::Mutex<()>,
}

impl Quotas {
    pub fn new(access: Permissions, lease: LeaseCheck, uncommitted: Arc<Unlimited>) -> Quotas {
        let (pools, owners, asking, freeing, reserving) = Default::default();
        Quotas { cache: access.cache.clone(), access, lease, uncommitted, pools, owners, asking, freeing, reserving }
    }

    /// Takes space for more bytes in this file, or for new inodes in this directory. That may wait for long: what the
    /// request is relative to is looked at afterwards. The lease holds then.
    pub(super) async fn take(&self, rq: &Request, ino: Ino, bytes: u64, inodes: u64) -> FsResult<()> {
        self.take_in(rq, ino, Demand::patient([bytes, inodes])).await
    }

    /// Takes space for `len` bytes of a file, at an offset or (None) at its end, but for no more than `most`.
    pub(super) async fn take_range(
        &self,
        rq: &Request,
        ino: Ino,
        (offset, len): (Option<u64>, u64),
        most: u64,
    ) -> FsResult<()> {
        match self.take_in(rq, ino, Demand { amount: [most, 0], patient: false }).await {
            Err(FsError::NoSpace | FsError::Quota) => {}
            taken => return taken,
        }
        let offset = match offset {
            Some(offset) => offset,
            None => self.cache.attr(ino).await?.0.size,
        };
        let needed = self.unallocated(ino, offset..check_size(offset, len)?).await?;
        self.take(rq, ino, needed.min(most), 0).await
    }

    /// Takes space for an extended attribute with a value of this length. The value that it replaces is read only
    /// before a refusal.
    pub(super) async fn take_xattr(&self, rq: &Request, ino: Ino, name: &Bytes, len: usize) -> FsResult<()> {
        let bytes = xattr_charge(name, len);
        if bytes == 0 {
            return Ok(());
        }
        match self.take_in(rq, ino, Demand { amount: [bytes, 0], patient: false }).await {
            Err(FsError::NoSpace | FsError::Quota) => {}
            taken => return taken,
        }
        let replaced = match self.cache.read_xattr(ino, name.clone()).await {
            Err(FsError::NoData) => 0,
            old => xattr_charge(name, old?.len()),
        };
        self.take(rq, ino, bytes.saturating_sub(replaced), 0).await
    }

    /// Bytes of a range that lie in holes or behind all extents. 1 RPC per `EXTENTS_REPLY_MAX` extents.
    async fn unallocated(&self, ino: Ino, mut range: Range<u64>) -> FsResult<u64> {
        let mut missing = range.end - range.start;
        while !range.is_empty() {
            let read = Read::Extents { ino, offset: range.start, len: range.end - range.start, data: false };
            match self.cache.meta.read(read).await? {
                ReadReply::Extents { extents, end, .. } if end > range.start => {
                    missing = extents.iter().fold(missing, |missing, e| missing.saturating_sub(e.len));
                    range.start = end;
                }
                _ => return Err(unexpected("extents")),
            }
        }
        Ok(missing)
    }

    async fn take_in(&self, rq: &Request, ino: Ino, want: Demand) -> FsResult<()> {
        let (known, [_, inodes]) = (self.cache.inodes.newest(ino), want.amount);
        let owners = match known {
            Some(file) if inodes == 0 => owners(file.uid, file.gid),
            None if inodes == 0 => [None; 2],
            dir => {
                let (uid, gid) = self.access.maker(rq);
                owners(uid, dir.filter(|dir| dir.mode & SET_GID != 0).map_or(gid, |dir| dir.gid))
            }
        };
        self.take_for(rq, (ino, known), owners, want).await
    }

    /// Takes space for an inode that comes back from the trash, into this directory.
    pub(super) async fn take_back(&self, rq: &Request, parent: Ino, removed: &Attr) -> FsResult<()> {
        let dir = (parent, self.cache.inodes.newest(parent));
        self.take_for(rq, dir, owners(removed.uid, removed.gid), Demand::patient([removed.allocated, 1])).await
    }

    /// `inode`: a file or directory in the tree that counts, with what is known of it.
    async fn take_for(&self, rq: &Request, inode: (Ino, Option<Attr>), owners: Owners, want: Demand) -> FsResult<()> {
        if rq.resent {
            return Ok(()); // an earlier process may have done it
        }
        self.take_space(inode.1.map_or(0, |attr| attr.project), want).await?;
        self.take_owned(owners, want).await?;
        self.lease.pass().await
    }

    /// A user gives a file to another group. As in XFS, no limit holds up chown and chgrp of root.
    pub(super) async fn take_group(&self, rq: &Request, ino: Ino, gid: Option<u32>) -> FsResult<()> {
        let known = gid.zip(self.cache.inodes.newest(ino)).filter(|(gid, attr)| *gid != attr.gid);
        let Some((gid, attr)) = known.filter(|_| !rq.resent && !self.access.is_privileged(rq)) else { return Ok(()) };
        self.take_owned(owners(0, gid), Demand::patient([attr.allocated, 1])).await?;
        self.lease.pass().await
    }

    async fn take_owned(&self, owners: Owners, want: Demand) -> FsResult<()> {
        if owners == [None; 2] { Ok(()) } else { self.take_from_owners(owners, want).await }
    }

    /// Takes space and inodes from the volume and from the tree `project` (0 = none), before anything is done that
    /// needs them. NoSpace: the volume has no more. Quota: the tree has no more.
    async fn take_space(&self, project: u32, want: Demand) -> FsResult<()> {
        let (space, [bytes, inodes]) = (self.cache.meta.space(), want.amount);
        let limited = |limit: u64, want: u64| if limit == 0 { 0 } else { want };
        let amount = [limited(space.capacity, bytes), limited(space.inodes, inodes)];
        if amount != [0, 0] && !self.take_from(Limited::Volume, Demand { amount, ..want }).await? {
            self.cache.meta.recount(); // it may have been expanded
            return Err(FsError::NoSpace);
        }
        if project != 0 && !self.take_from(Limited::Tree(project), want).await? {
            return Err(FsError::Quota);
        }
        Ok(())
    }

    /// The same from what a user and a group may have.
    async fn take_from_owners(&self, owners: Owners, want: Demand) -> FsResult<()> {
        self.learn_owners().await;
        for owner in owners.into_iter().flatten() {
            let limited = self.owners.lock().known.contains(&owner);
            if limited && !self.take_from(Limited::Owner(owner), want).await? {
                return Err(FsError::Quota);
            }
        }
        Ok(())
    }

    /// Queries which users and groups have a limit, if the last reply is old. Without a reply it stays as it was.
    async fn learn_owners(&self) {
        let is_old = || {
            let asked = self.owners.lock().asked;
            asked.is_none_or(|at| self.cache.clock.boot_ns().saturating_sub(at) > WINDOW_NS)
        };
        if !is_old() {
            return;
        }
        let _one = self.asking.lock().await;
        if is_old() {
            let query = self.cache.meta.read(Read::Owners { owners: Vec::new() });
            let patience = if self.owners.lock().asked.is_none() { FIRST_OWNERS_PATIENCE } else { OWNERS_PATIENCE };
            let reply = tokio::time::timeout(patience, query).await;
            let mut owners = self.owners.lock();
            if let Ok(Ok(ReadReply::Owners(all))) = reply {
                owners.known = all.iter().map(|quota| quota.owner).collect();
            }
            owners.asked = Some(self.cache.clock.boot_ns());
        }
    }

    /// This mount has removed a file or directory.
    pub fn removed(&self) {
        self.frees_within(REMOVED);
    }

    /// This mount has cut a file or removed an xattr: that is free at once, but the last count may be older.
    pub fn cut(&self) {
        self.frees_within(LOOK);
    }

    fn frees_within(&self, limit: Duration) {
        let mut freeing = self.freeing.lock();
        *freeing = (*freeing).max(Some(Instant::now() + limit));
    }

    fn is_freeing(&self) -> bool {
        *self.freeing.lock() > Some(Instant::now())
    }

    fn pool(&self, of: Limited) -> Arc<Pool> {
        let mut pools = self.pools.lock();
        if pools.len() > limits::QUOTAS_MAX {
            pools.retain(|_, pool| Arc::strong_count(pool) > 1);
        }
        pools.entry(of).or_default().clone()
    }

    async fn take_from(&self, of: Limited, Demand { amount: want, patient }: Demand) -> FsResult<bool> {
        let pool = self.pool(of);
        loop {
            let (taken, at) = {
                let mut count = pool.count.lock();
                if of == Limited::Volume {
                    count.limit = self.volume();
                }
                (count.take(want, self.cache.clock.boot_ns()), count.at)
            };
            match taken {
                Some(false) if patient && self.is_freeing() => sleep_until(Instant::now() + LOOK).await,
                Some(taken) => return Ok(taken),
                None => {
                    let _one = pool.counting.lock().await;
                    let counted = pool.count.lock().at != at; // by another request
                    if !counted {
                        self.count(of, &pool, want).await?;
                    }
                }
            }
        }
    }

    /// Asks the partitions, after the commits that matter for `want`.
    async fn count(&self, of: Limited, pool: &Pool, want: Pair) -> FsResult<()> {
        for committed in [false, true] {
            let (before, lent) = (pool.count.lock().since, self.uncommitted.lent.load(Relaxed));
            let (limit, used) = self.ask(of).await?;
            let since = if committed { [0, 0] } else { [lent, 0] };
            let mut new = Count { limit, used, since, at: Some(self.cache.clock.boot_ns()) };
            if committed || lent == 0 || new.fits(want, 0) {
                let mut count = pool.count.lock();
                for (i, before) in before.into_iter().enumerate() {
                    new.since[i] += count.since[i].saturating_sub(before);
                }
                *count = new;
                break;
            }
            // An error is for those who wait for these bytes.
            _ = tokio::time::timeout(PATIENCE, self.cache.data.sync_all()).await;
        }
        Ok(())
    }

    /// Limit and use.
    async fn ask(&self, of: Limited) -> FsResult<(Pair, Pair)> {
        let pair = |amount: Amount| [amount.bytes, amount.inodes];
        match of {
            Limited::Volume => match self.cache.meta.read(Read::StatFs).await? {
                ReadReply::StatFs(usage) => Ok((self.volume(), [usage.space(), usage.live_inodes()])),
                _ => Err(unexpected("statfs")),
            },
            Limited::Tree(project) => {
                let tree = self.tree(project).await?;
                Ok((pair(tree.limit), pair(tree.used)))
            }
            Limited::Owner(owner) => match self.cache.meta.read(Read::Owners { owners: vec![owner] }).await? {
                ReadReply::Owners(all) => {
                    let quota = all.into_iter().find(|quota| quota.owner == owner);
                    Ok(quota.map_or_else(Default::default, |q| (pair(q.limit.unwrap_or_default()), pair(q.used))))
                }
                _ => Err(unexpected("owners")),
            },
        }
    }

    fn volume(&self) -> Pair {
        let space = self.cache.meta.space();
        [space.capacity, space.inodes]
    }

    /// What the partitions know of a tree. 1 RPC to each of them.
    pub async fn tree(&self, project: u32) -> FsResult<TreeQuota> {
        match self.cache.meta.read(Read::Quotas { project }).await? {
            ReadReply::Quotas(trees) => Ok(trees.first().copied().unwrap_or_default()),
            _ => Err(unexpected("quotas")),
        }
    }
}
