//! What the end of a session means for open handles (`docs/design/eviction.md`): which of them held locks, and which
//! are stale. Both are marks in the upper bits of a slot's request number.

use super::{HandleHeader, HandleSlot, OpenHandle, OpenInodes, OpenTable, generations::GENERATION};
use fusefs_types::{Ino, SessionId};
use std::{
    collections::{HashMap, hash_map::Entry},
    io,
};

const LOCKED: u64 = 1 << 63;
const STALE: u64 = 1 << 62;
/// As a stale handle: the file's data was parked or refused, and no call has reported that.
const UNREPORTED: u64 = 0;
/// As a stale handle, until the epoch ends: an `fsync` has reported that the file's data cannot be written.
const REPORTED: u64 = 1;

impl OpenInodes {
    fn mark(&self, ino: Ino, handle: &OpenHandle, marks: u64) -> io::Result<()> {
        let Some((file, slot)) = self.file.as_ref().zip(handle.slot) else { return Ok(()) };
        file.replace(slot, &HandleSlot { ino: ino.0, unique: handle.unique | marks, fh: handle.fh })
    }

    fn note_unreported(&mut self, ino: Ino) -> io::Result<()> {
        self.note_loss(ino, UNREPORTED)
    }

    fn note_loss(&mut self, ino: Ino, fh: u64) -> io::Result<()> {
        if let (Some(file), Entry::Vacant(entry)) = (&mut self.file, self.stale.entry((ino, fh))) {
            entry.insert(file.insert(&HandleSlot { ino: ino.0, unique: STALE, fh })?);
        }
        Ok(())
    }

    pub(super) fn unreported(&self) -> impl Iterator<Item = Ino> {
        self.stale.keys().filter(|(_, fh)| *fh == UNREPORTED).map(|(ino, _)| *ino)
    }

    pub(super) fn set_header(&mut self, header: HandleHeader) -> io::Result<()> {
        self.header = header;
        self.file.as_ref().map_or(Ok(()), |file| file.set_header(header))
    }

    /// Any handle of a client that marked none may hold a lock.
    pub(super) fn restore_handle(&mut self, number: u32, HandleSlot { ino, unique, fh }: HandleSlot) -> io::Result<()> {
        let ino = Ino(ino);
        if unique == GENERATION {
            self.restore_generation(ino, fh, number);
            return Ok(());
        }
        if unique & STALE != 0 {
            self.stale.insert((ino, fh), number);
            return Ok(());
        }
        let is_locked = unique & LOCKED != 0;
        let handle = OpenHandle { fh, unique: unique & !LOCKED, slot: Some(number), was_flushed: true, is_locked };
        self.keep(ino, handle);
        self.told.insert(ino);
        Ok(())
    }
}

impl OpenTable {
    /// A lock was granted through this handle. None: the mount holds no lock on the inode any more.
    pub(in crate::vfs) fn note_lock(&self, ino: Ino, through: Option<u64>) {
        let mut s = self.state.lock();
        let mut changed = Vec::new();
        for handle in s.open.get_mut(&ino).into_iter().flat_map(|(handles, _)| handles) {
            if through.is_none_or(|fh| fh == handle.fh) && handle.is_locked != through.is_some() {
                handle.is_locked = through.is_some();
                changed.push(*handle);
            }
        }
        if let Err(error) = changed.iter().try_for_each(|h| s.mark(ino, h, if h.is_locked { LOCKED } else { 0 })) {
            tracing::error!(%ino, %error, "the table of open handles does not say which of them hold locks");
        }
    }

    /// Whether a lock may be held through an open handle.
    pub(crate) fn has_locks(&self) -> bool {
        self.state.lock().open.values().flat_map(|(handles, _)| handles).any(|handle| handle.is_locked)
    }

    /// How many sessions of the mount have ended, and the last of them.
    pub(crate) fn epoch(&self) -> (u32, SessionId) {
        let header = self.state.lock().header;
        (header.epoch, header.ended)
    }

    /// Makes all handles stale, for the next client process. The header comes last, so a kill only repeats this.
    pub(crate) fn end_epoch(self, ended: SessionId, unwritten: &[Ino]) -> io::Result<()> {
        self.forget_lockers(&self.take_lockers().iter().map(|locker| locker.slot).collect::<Vec<u32>>());
        let mut s = self.state.into_inner();
        let epoch = s.header.epoch.saturating_add(1);
        s.renew_generations(epoch)?;
        for (ino, (handles, _)) in &s.open {
            handles.iter().try_for_each(|handle| s.mark(*ino, handle, STALE))?;
        }
        let reported: HashMap<Ino, u32> =
            s.stale.iter().filter(|((_, fh), _)| *fh == REPORTED).map(|((ino, _), slot)| (*ino, *slot)).collect();
        unwritten.iter().filter(|ino| !reported.contains_key(*ino)).try_for_each(|ino| s.note_unreported(*ino))?;
        if let Some(file) = &mut s.file {
            reported.values().try_for_each(|slot| file.remove(*slot))?;
        }
        s.set_header(HandleHeader { epoch, ended, ..s.header })
    }

    /// Whether a handle is of a session that has ended.
    pub(crate) fn is_stale(&self, ino: Ino, fh: u64) -> bool {
        self.state.lock().stale.contains_key(&(ino, fh))
    }

    /// Pages of a mapping were refused, which only `msync` would tell the program.
    pub(crate) fn note_lost_pages(&self, ino: Ino) {
        if let Err(error) = self.state.lock().note_unreported(ino) {
            tracing::error!(%ino, %error, "stores into a mapping are lost, and no fsync will report it");
        }
    }

    /// An `fsync` fails because the session has ended. The next session does not report that file's loss again.
    pub(crate) fn note_reported(&self, ino: Ino) {
        self.release_stale(ino, UNREPORTED);
        let _ = self.state.lock().note_loss(ino, REPORTED); // without the note, it is reported twice
    }

    /// The files for which [`OpenTable::take_unreported`] is true.
    pub(in crate::vfs) fn unreported(&self) -> Vec<Ino> {
        self.state.lock().unreported().collect()
    }

    /// True once for a file whose data an ended session has left unwritten.
    pub(crate) fn take_unreported(&self, ino: Ino) -> bool {
        let is_unreported = self.is_stale(ino, UNREPORTED);
        self.release_stale(ino, UNREPORTED);
        is_unreported
    }

    /// A stale handle is released.
    pub(crate) fn release_stale(&self, ino: Ino, fh: u64) {
        let mut s = self.state.lock();
        if let (Some(slot), Some(file)) = (s.stale.remove(&(ino, fh)), &mut s.file) {
            let _ = file.remove(slot); // it only takes room
        }
    }
}
