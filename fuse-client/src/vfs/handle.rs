//! File handles and the table of open inodes.
//!
//! A handle is a packed word, so that a restarted client needs no handle table (PROTOCOL 45); the inode is the
//! request's nodeid. The table only counts, per inode, what is open here: it serves the cluster's open-file queries.

#[cfg_attr(not(target_os = "linux"), allow(dead_code))] // only a supervised mount outlives its session
mod epoch;
mod file;
mod generations;
#[cfg(test)]
mod tests;
mod word;

pub(super) use file::SLOT;
pub use word::{Handle, HandleKind};

use file::{HandleFile, HandleHeader, HandleSlot};
use fusefs_types::{Ino, Mode};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use tokio::sync::Notify;
use word::NUMBER_MASK;

/// In the handle of a slot: no open file, but an owner of fcntl locks that has locked through it. In the place of the
/// request's number is that of the owner.
const LOCKER: u64 = 1 << 34;

/// Last closes that wait to be reported, at most. The cluster queries about other files when it wants to free them.
const CLOSED_MAX: usize = 1 << 16;

/// Kind of a slot in the file that has no handle, but a [`RemovedDir`].
const REMOVED: u64 = 3;

/// A directory that was removed while processes here may use it: what the next client process must know of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemovedDir {
    /// Inode.
    pub ino: Ino,
    /// Permission bits.
    pub mode: Mode,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
}

impl RemovedDir {
    fn slot(self) -> HandleSlot {
        let (owners, fh) = (u64::from(self.uid) | u64::from(self.gid) << 32, u64::from(self.mode) | REMOVED << 32);
        HandleSlot { ino: self.ino.0, unique: owners, fh }
    }
    fn from_slot(slot: &HandleSlot) -> Option<RemovedDir> {
        let (uid, gid) = (slot.unique as u32, (slot.unique >> 32) as u32);
        (slot.fh >> 32 == REMOVED).then_some(RemovedDir { ino: Ino(slot.ino), mode: slot.fh as Mode, uid, gid })
    }
}

/// Open inodes of this mount. With a file behind it ([`HandleFile`]) it survives the process.
#[derive(Debug, Default)]
pub struct OpenTable {
    state: Mutex<OpenInodes>,
    /// [`OpenTable::mistaken`] may have something.
    corrected: Notify,
}

/// What the end of a handle means.
#[derive(Clone, Copy, Debug, Default)]
pub struct Closed {
    /// The cluster waits for a report of it.
    pub awaited: bool,
    /// The inode is not open here any more.
    pub last: bool,
}

/// One open handle: the request that made it and its slot in the file.
#[derive(Debug, Clone, Copy)]
struct OpenHandle {
    fh: u64,
    unique: u64,
    slot: Option<u32>,
    /// One of its descriptors was closed, or may have been: perhaps only a mapping is left.
    was_flushed: bool,
    /// A lock that was granted through it may still be held.
    is_locked: bool,
}

/// Which new handles bypass the kernel's page cache. The partition assigns the offsets of appends, so the kernel should
/// not place them in its cache.
#[derive(Clone, Copy, Debug)]
pub(crate) enum DirectPolicy {
    /// Direct writers never meet cached readers, which could see zeroes at the end. Appends to a file that is read
    /// through the cache go through it too, and a file with a direct writer is read directly.
    Separate,
    /// In addition, all appenders are direct, and so are readers that cannot write if the file is shared or has a
    /// direct writer. This needs a kernel that drops pages before a direct write and can map direct handles.
    Mixed { is_shared: bool },
}

impl DirectPolicy {
    fn is_direct(self, new: Handle, others: &[OpenHandle]) -> bool {
        let is = |direct, what: fn(Handle) -> bool| {
            others.iter().filter_map(|h| Handle::unpack(h.fh)).any(|h| h.is_direct() == direct && what(h))
        };
        let has_direct_writer = is(true, Handle::writes);
        match self {
            DirectPolicy::Mixed { is_shared } if !new.writes() => is_shared || has_direct_writer,
            DirectPolicy::Mixed { .. } if new.appends() => true,
            _ => !is(false, Handle::reads) && (new.appends() || (new.reads() && has_direct_writer)),
        }
    }
}

/// An owner of fcntl locks that has locked through a handle, as an earlier client process noted it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Locker {
    /// Inode.
    pub ino: Ino,
    /// The handle.
    pub fh: u64,
    /// The kernel's number of the owner.
    pub owner: u64,
    /// Where that is noted.
    pub slot: u32,
}

#[derive(Debug, Default)]
struct OpenInodes {
    /// Per inode: handles, and opens under way.
    open: HashMap<Ino, (Vec<OpenHandle>, u32)>,
    /// By the request that made a handle: its inode.
    made: HashMap<u64, Ino>,
    /// Inodes that were reported to the cluster as open here: it waits for the report of their last close.
    told: HashSet<Ino>,
    /// Create-and-opens under way, whose inodes are not known yet, and requests of an earlier process that may be such:
    /// by number.
    creating: BTreeSet<u64>,
    /// Number given last in `creating`.
    created: u64,
    /// Inodes whose last handle was closed, which has not been reported to the cluster yet.
    closed: HashSet<Ino>,
    /// Until [`OpenTable::take_lockers`].
    lockers: Vec<Locker>,
    file: Option<HandleFile>,
    /// Removed directories in the file, with their slots.
    removed: HashMap<Ino, u32>,
    /// Those that an earlier process has left there.
    left: Vec<RemovedDir>,
    header: HandleHeader,
    /// Handles of sessions that have ended, with their slots.
    stale: HashMap<(Ino, u64), u32>,
    generations: HashMap<Ino, generations::Generation>,
}

impl OpenInodes {
    fn insert(&mut self, ino: Ino, mut handle: OpenHandle) {
        if let Some(file) = &mut self.file {
            let slot = HandleSlot { ino: ino.0, unique: handle.unique, fh: handle.fh };
            match file.insert(&slot) {
                Ok(n) => handle.slot = Some(n),
                // Worst case: after a restart of this process an unlinked open file is freed too early.
                Err(error) => tracing::error!(%ino, %error, "an open handle will not survive a restart of the client"),
            }
        }
        self.keep(ino, handle);
    }
    /// Adds a handle that has its slot already.
    fn keep(&mut self, ino: Ino, handle: OpenHandle) {
        if handle.unique != 0 {
            self.made.insert(handle.unique, ino);
        }
        self.open.entry(ino).or_default().0.push(handle);
    }
    /// Removes a handle; returns whether it was there.
    fn remove(&mut self, ino: Ino, chosen: impl Fn(&OpenHandle) -> bool) -> bool {
        let Some((handles, _)) = self.open.get_mut(&ino) else { return false };
        let Some(at) = handles.iter().position(chosen) else { return false };
        let handle = handles.swap_remove(at);
        self.made.remove(&handle.unique);
        if let (Some(slot), Some(file)) = (handle.slot, &mut self.file)
            && let Err(error) = file.remove(slot)
        {
            tracing::error!(%ino, %error, "a closed handle will look open after a restart of the client");
        }
        true
    }
    fn note_closed(&mut self, ino: Ino) {
        if self.closed.len() < CLOSED_MAX {
            self.closed.insert(ino);
        }
    }
    /// A handle or an open under way has ended. If it was the inode's last, returns whether the cluster waits for a
    /// report of that.
    fn closed(&mut self, ino: Ino) -> bool {
        match self.open.get(&ino) {
            Some((handles, opening)) if !handles.is_empty() || *opening > 0 => false,
            _ => {
                self.open.remove(&ino);
                self.note_closed(ino);
                self.told.remove(&ino)
            }
        }
    }
}

impl OpenTable {
    /// A table over a file that an earlier process of this mount may have left. What is open in it counts as held. The
    /// file does not say which inodes were reported to the cluster, so every last close is reported.
    ///
    /// # Errors
    /// See [`HandleFile::open`].
    pub fn restore(file: std::fs::File) -> std::io::Result<OpenTable> {
        let (file, used) = HandleFile::open(file)?;
        let mut state = OpenInodes { header: file.header()?, file: Some(file), ..OpenInodes::default() };
        for (n, slot) in used {
            if slot.fh & LOCKER != 0 {
                state.lockers.push(Locker { ino: Ino(slot.ino), fh: slot.fh & !LOCKER, owner: slot.unique, slot: n });
                continue;
            }
            if let Some(dir) = RemovedDir::from_slot(&slot) {
                state.removed.insert(dir.ino, n);
                state.left.push(dir);
                continue;
            }
            state.restore_handle(n, slot)?;
        }
        state.set_header(HandleHeader { marks_locks: true, ..state.header })?;
        Ok(OpenTable { state: Mutex::new(state), corrected: Notify::new() })
    }
    /// See [`HandleFile::reserve`]. None: this process has no successor, or the file has no room.
    pub(super) fn reserve(&self, slots: u32) -> Option<(std::fs::File, u64)> {
        self.state.lock().file.as_mut()?.reserve(slots).ok()
    }
    /// What an earlier process noted with [`OpenTable::note_locker`].
    pub fn take_lockers(&self) -> Vec<Locker> {
        std::mem::take(&mut self.state.lock().lockers)
    }
    /// Notes for the next client process that an owner of fcntl locks locks through a handle. Returns the slot; None:
    /// this process has no successor, or the memory is full.
    pub fn note_locker(&self, ino: Ino, fh: u64, owner: u64) -> Option<u32> {
        let slot = HandleSlot { ino: ino.0, unique: owner, fh: fh | LOCKER };
        self.state.lock().file.as_mut()?.insert(&slot).ok()
    }
    /// Frees slots of such notes.
    pub fn forget_lockers(&self, slots: &[u32]) {
        let mut s = self.state.lock();
        let Some(file) = &mut s.file else { return };
        for slot in slots {
            if let Err(error) = file.remove(*slot) {
                tracing::error!(%error, "after a restart of the client a lock may go with another open file");
            }
        }
    }
    /// Counts an open. Call it before the RPC to the cluster, so that an open-file query in between gets a right reply.
    pub fn opening(&self, ino: Ino) {
        self.state.lock().open.entry(ino).or_default().1 += 1;
    }
    /// Takes back an [`OpenTable::opening`] that failed. If it was reported to the cluster, [`OpenTable::mistaken`]
    /// gives it later.
    pub fn abandon(&self, ino: Ino) {
        let mut s = self.state.lock();
        if let Some((_, opening)) = s.open.get_mut(&ino) {
            *opening = opening.saturating_sub(1);
        }
        if s.closed(ino) {
            s.told.insert(ino);
            self.corrected.notify_one();
        }
    }
    /// No application has the handle that was made for the request `unique`, perhaps by an earlier process: removes it.
    /// That is so when an open that the kernel sent again fails, or when the kernel does not take the reply.
    pub fn disown(&self, unique: u64) {
        let mut s = self.state.lock();
        let Some(ino) = s.made.get(&unique).copied() else { return };
        if s.remove(ino, |h| h.unique == unique) && s.closed(ino) {
            s.told.insert(ino);
            self.corrected.notify_one();
        }
    }
    /// The last close of this inode will be reported to the cluster, which counts on it.
    pub fn awaited(&self, ino: Ino) {
        self.state.lock().told.insert(ino);
    }
    /// Makes the handle of an open that the request `unique` asked for; `was_opening` = [`OpenTable::opening`] was
    /// called. The same request gets the same handle again, also from a later process: a resent open is one open.
    pub fn opened(&self, ino: Ino, flags: i32, unique: u64, was_opening: bool) -> u64 {
        self.opened_with(ino, flags, unique, was_opening, DirectPolicy::Separate)
    }
    /// [`OpenTable::opened`] with a policy.
    pub(crate) fn opened_with(
        &self,
        ino: Ino,
        flags: i32,
        unique: u64,
        was_opening: bool,
        policy: DirectPolicy,
    ) -> u64 {
        let s = &mut *self.state.lock();
        let entry = s.open.entry(ino).or_default();
        entry.1 -= u32::from(was_opening && entry.1 > 0);
        if let Some(known) = entry.0.iter().find(|h| h.unique == unique && unique != 0) {
            return known.fh;
        }
        // Numbers of requests are even.
        let mut handle = Handle { flags, kind: HandleKind::File, number: (unique >> 1) as u32 & NUMBER_MASK };
        handle.set_direct(policy.is_direct(handle, &entry.0));
        while entry.0.iter().any(|h| h.fh == handle.pack()) || s.stale.contains_key(&(ino, handle.pack())) {
            handle.number = handle.number.wrapping_add(1) & NUMBER_MASK;
        }
        let fh = handle.pack();
        s.insert(ino, OpenHandle { fh, unique, slot: None, was_flushed: false, is_locked: false });
        fh
    }
    /// Releases a handle. Returns true when the cluster waits for this: its query got the reply "open here", and this
    /// was the last handle. Releasing it again (a resent release) does nothing.
    pub fn release(&self, ino: Ino, fh: u64) -> bool {
        self.end(ino, fh).awaited
    }
    /// As [`OpenTable::release`], with all that is to be known.
    pub fn end(&self, ino: Ino, fh: u64) -> Closed {
        let mut s = self.state.lock();
        if !s.remove(ino, |h| h.fh == fh) {
            return Closed::default();
        }
        let awaited = s.closed(ino);
        Closed { awaited, last: !s.open.contains_key(&ino) }
    }
    /// Whether a handle of the inode is open, or an open is under way.
    pub fn is_open(&self, ino: Ino) -> bool {
        self.state.lock().open.contains_key(&ino)
    }
    /// Whether a shared writable mapping of the inode may exist: that needs a handle for reading and writing, and keeps
    /// it.
    pub fn may_be_mapped(&self, ino: Ino) -> bool {
        let both = |h: &OpenHandle| Handle::unpack(h.fh).is_some_and(|h| h.flags & libc::O_ACCMODE == libc::O_RDWR);
        self.state.lock().open.get(&ino).is_some_and(|(handles, _)| handles.iter().any(both))
    }
    /// A descriptor of the handle was closed.
    pub(crate) fn flushed(&self, ino: Ino, fh: u64) {
        if let Some((handles, _)) = self.state.lock().open.get_mut(&ino) {
            handles.iter_mut().filter(|handle| handle.fh == fh).for_each(|handle| handle.was_flushed = true);
        }
    }
    /// Whether a writable mapping of the inode may have outlived its descriptors.
    pub(crate) fn may_be_only_mapped(&self, ino: Ino) -> bool {
        let is_one = |h: &OpenHandle| h.was_flushed && Handle::unpack(h.fh).is_some_and(|h| h.reads() && h.writes());
        self.state.lock().open.get(&ino).is_some_and(|(handles, _)| handles.iter().any(is_one))
    }
    /// Whether a handle of the inode is open.
    pub fn has_handle(&self, ino: Ino) -> bool {
        self.state.lock().open.get(&ino).is_some_and(|(handles, _)| !handles.is_empty())
    }
    fn has(&self, ino: Ino, is_one: impl Fn(Handle) -> bool) -> bool {
        let is_one = |handle: &OpenHandle| Handle::unpack(handle.fh).is_some_and(&is_one);
        self.state.lock().open.get(&ino).is_some_and(|(handles, _)| handles.iter().any(is_one))
    }
    /// Whether the inode is open for reading.
    pub(crate) fn has_reader(&self, ino: Ino) -> bool {
        self.has(ino, Handle::reads)
    }
    /// Whether the inode is open for writing.
    pub(crate) fn has_writer(&self, ino: Ino) -> bool {
        self.has(ino, Handle::writes)
    }
    /// Whether a handle writes to the inode past the page cache.
    pub(crate) fn has_direct_writer(&self, ino: Ino) -> bool {
        self.has(ino, |handle| handle.writes() && handle.is_direct())
    }
    /// Whether a handle writes to the inode that was opened while it had no set-id bits.
    pub(crate) fn has_plain_writer(&self, ino: Ino) -> bool {
        self.has(ino, Handle::writes_plain)
    }
    /// Whether the inode is open. While a create-and-open is under way its inode number is not known yet, so every
    /// reply is "yes" then; [`OpenTable::mistaken`] corrects it.
    pub fn holds(&self, ino: Ino) -> bool {
        let mut s = self.state.lock();
        let held = !s.creating.is_empty() || s.open.contains_key(&ino);
        if held {
            s.told.insert(ino);
        }
        held
    }
    /// Inodes that the cluster was told are open here but are not, once nothing is being created. Each is given once:
    /// the caller sends a close for it.
    pub fn mistaken(&self) -> Vec<Ino> {
        let mut s = self.state.lock();
        if !s.creating.is_empty() || s.told.is_empty() {
            return Vec::new();
        }
        let OpenInodes { open, told, .. } = &mut *s;
        let mut wrong: Vec<Ino> = told.iter().filter(|i| !open.contains_key(i)).copied().collect();
        wrong.sort();
        told.retain(|i| open.contains_key(i));
        wrong.iter().for_each(|ino| s.note_closed(*ino));
        wrong
    }
    /// Everything that is open or being opened. An error while a file is being made whose inode is not known, if that
    /// began before the moment `after` (0 = now): then the caller asks again with the moment that the error names.
    pub fn open_files(&self, after: u64) -> Result<Vec<Ino>, u64> {
        let s = self.state.lock();
        // A moment that an earlier process named says nothing here.
        let moment = if after == 0 || after > s.created { s.created } else { after };
        match s.creating.first() {
            Some(first) if *first <= moment => Err(moment),
            _ => Ok(s.open.keys().copied().collect()),
        }
    }
    /// The inodes that are open or being opened, as far as they are known.
    pub(crate) fn inodes(&self) -> Vec<Ino> {
        self.state.lock().open.keys().copied().collect()
    }
    /// Inodes whose last handle went since the last call, and that are not open now.
    pub fn take_closed(&self) -> Vec<Ino> {
        let mut s = self.state.lock();
        let closed = std::mem::take(&mut s.closed);
        let mut closed: Vec<Ino> = closed.into_iter().filter(|ino| !s.open.contains_key(ino)).collect();
        closed.sort_unstable();
        closed
    }
    /// The cluster believes that this inode is open here, and it is not.
    pub fn not_open(&self, ino: Ino) {
        self.state.lock().note_closed(ino);
    }
    /// The next client process learns of this directory, until [`OpenTable::forget_removed`].
    pub fn keep_removed(&self, dir: RemovedDir) {
        let mut s = self.state.lock();
        if s.removed.contains_key(&dir.ino) {
            return;
        }
        match s.file.as_mut().map(|file| file.insert(&dir.slot())) {
            None => {}
            Some(Ok(slot)) => _ = s.removed.insert(dir.ino, slot),
            Some(Err(error)) => {
                tracing::warn!(ino = %dir.ino, %error, "a restart of the client will make a removed directory stale");
            }
        }
    }
    /// No process here uses it any more.
    pub fn forget_removed(&self, ino: Ino) {
        let mut s = self.state.lock();
        let Some(slot) = s.removed.remove(&ino) else { return };
        if let Some(Err(error)) = s.file.as_mut().map(|file| file.remove(slot)) {
            tracing::warn!(%ino, %error, "a removed directory stays in the table of open handles");
        }
    }
    /// Removed directories that an earlier process has kept; once.
    pub fn take_removed(&self) -> Vec<RemovedDir> {
        std::mem::take(&mut self.state.lock().left)
    }
    /// Number of open inodes.
    pub fn len(&self) -> usize {
        self.state.lock().open.len()
    }
    /// Nothing is open.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
    /// Returns when [`OpenTable::mistaken`] may have something.
    pub async fn wait_mistaken(&self) {
        self.corrected.notified().await;
    }
    /// Marks a create-and-open as under way until the guard is dropped.
    pub fn creating(self: &Arc<Self>) -> Creating {
        let mut s = self.state.lock();
        s.created += 1;
        let number = s.created;
        s.creating.insert(number);
        Creating(self.clone(), number)
    }
}

/// See [`OpenTable::creating`].
#[derive(Debug)]
pub struct Creating(Arc<OpenTable>, u64);

impl Drop for Creating {
    fn drop(&mut self) {
        let mut s = self.0.state.lock();
        s.creating.remove(&self.1);
        if s.creating.is_empty() && !s.told.is_empty() {
            self.0.corrected.notify_one();
        }
    }
}
