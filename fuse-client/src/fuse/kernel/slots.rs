//! Requests that survive the client on kernels without RESEND (before Linux 6.9): it reads them straight into a memfd
//! that outlives it (PROTOCOL 44).
//!
//! A place in the file is **occupied** from the moment the kernel copied a request into it until its reply was written:
//! its first word is the length of the message, never 0. The next client process begins with the occupied places. A
//! place whose reply was about to be written also holds that reply: it is sent again, never executed again, because
//! what came after it may already have got its reply.
//!
//! Big places (1 MiB) are what readers read into. A request that has to wait and is small moves to the side table, so
//! that any number of waiting locks leaves the big places free.

use super::abi::{IN_HEADER, REQUEST_BYTES};
use super::buffers::Mapping;
use super::decode::Header;
use fusefs_mount_host::slot_file::{FILE_BYTES, SIDE_BYTES, SIDES, SLOT_BYTES, SLOTS, SUPER_BYTES, SlotFile};
use parking_lot::{Condvar, Mutex};
use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// How requests survive the death of the process that read them. The same for every process of one connection.
#[derive(Debug)]
pub enum Recovery {
    /// The kernel sends them again (Linux 6.9 and later).
    Resend,
    /// They lie in a file that the keeper holds.
    Slots(SlotFile),
}

/// Room behind the request of a big place for the reply about to be sent.
const REPLY_BYTES_ROOM: usize = SLOT_BYTES - REQUEST_BYTES;
/// Largest request that moves aside.
const SIDE_REQUEST_MAX: usize = 1024;
/// Largest reply that is kept; larger ones carry data that was read, which may be read again.
pub(super) const KEPT_REPLY_MAX: usize = 512;
const SIDES_PER_PAGE: usize = 4096 / SIDE_BYTES;

/// A free place gives its memory back when it was not used for this long.
const IDLE: Duration = Duration::from_secs(5);
/// Number of free places, those used last, that keep their memory until then. The others give it back earlier: a burst
/// must not cost 256 MiB afterwards.
const WARM: usize = 16;

/// One place: number below [`SLOTS`] is a big one, the others are the side table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SlotPlace(usize);

impl SlotPlace {
    fn offset(self) -> usize {
        match self.0.checked_sub(SLOTS) {
            None => SUPER_BYTES + self.0 * SLOT_BYTES,
            Some(side) => SUPER_BYTES + SLOTS * SLOT_BYTES + side * SIDE_BYTES,
        }
    }
    fn room(self) -> usize {
        if self.0 < SLOTS { REQUEST_BYTES } else { SIDE_REQUEST_MAX }
    }
}

/// Occupied places of a file into which no requests are read at the moment. Looks only where the file has pages, and
/// with pread(2): a look through the mapping would give every page memory.
fn left_occupied(file: &File) -> io::Result<Vec<SlotPlace>> {
    let sides_at = SlotPlace(SLOTS).offset();
    let mut found = Vec::new();
    let mut at = SUPER_BYTES;
    while at < FILE_BYTES {
        at = match nix::unistd::lseek(file, at as i64, nix::unistd::Whence::SeekData) {
            Ok(data) => usize::try_from(data).unwrap_or(FILE_BYTES),
            Err(nix::errno::Errno::ENXIO) => break,
            Err(e) => return Err(e.into()),
        };
        let (places, next) = if at < sides_at {
            let slot = (at - SUPER_BYTES) / SLOT_BYTES;
            (slot..slot + 1, SlotPlace(slot + 1).offset())
        } else {
            let first = SLOTS + (at - sides_at) / SIDE_BYTES;
            (first..(first + SIDES_PER_PAGE).min(SLOTS + SIDES), at + SUPER_BYTES)
        };
        for place in places.map(SlotPlace) {
            let mut len = [0; 4];
            file.read_exact_at(&mut len, place.offset() as u64)?;
            if len != [0; 4] {
                found.push(place);
            }
        }
        at = next;
    }
    Ok(found)
}

#[derive(Clone, Copy)]
struct Free {
    place: usize,
    since: Instant,
    /// Its pages cannot fault.
    locked: bool,
    /// Its pages were given back.
    punched: bool,
}

struct FreePlaces {
    /// Free big places, last used last.
    slots: Vec<Free>,
    sides: Vec<usize>,
}

/// The places of one serving process.
pub(super) struct Slots {
    file: SlotFile,
    memory: Mapping,
    state: Mutex<FreePlaces>,
    freed: Condvar,
}

impl Slots {
    /// Takes the file over. Occupied places are given out by [`Slots::occupied`] only.
    pub(crate) fn open(file: SlotFile) -> io::Result<Arc<Slots>> {
        let memory = Mapping::shared(file.as_fd(), FILE_BYTES)?;
        let left: HashSet<usize> = left_occupied(file.file())?.into_iter().map(|p| p.0).collect();
        let since = Instant::now();
        let free = |range: std::ops::Range<usize>| range.rev().filter(|p| !left.contains(p));
        let slots = free(0..SLOTS).map(|place| Free { place, since, locked: false, punched: true }).collect();
        let state = Mutex::new(FreePlaces { slots, sides: free(SLOTS..SLOTS + SIDES).collect() });
        Ok(Arc::new(Slots { file, memory, state, freed: Condvar::new() }))
    }

    /// A word of a place that the next process reads too.
    fn word(&self, place: SlotPlace, at: usize) -> &AtomicU32 {
        let offset = place.offset() + at;
        #[allow(unsafe_code)]
        // SAFETY: inside the mapping (places and offsets are constants below its length), 4-byte aligned, valid as long
        // as `self`; each access in this process is atomic, or made by the owner of the place.
        unsafe {
            AtomicU32::from_ptr(self.memory.base().add(offset).cast().as_ptr())
        }
    }
    fn request_len(&self, place: SlotPlace) -> &AtomicU32 {
        self.word(place, 0)
    }
    fn reply_len(&self, place: SlotPlace) -> &AtomicU32 {
        self.word(place, place.room())
    }

    #[allow(unsafe_code)]
    #[allow(clippy::mut_from_ref)]
    /// A part of a place.
    ///
    /// # Safety
    /// The caller owns the place (a [`HeldSlot`], or the file before requests are read into it), `at + len` lies inside
    /// it, and there is no other reference to that part.
    unsafe fn part(&self, place: SlotPlace, at: usize, len: usize) -> &mut [u8] {
        // SAFETY: inside the mapping, see above.
        unsafe { std::slice::from_raw_parts_mut(self.memory.base().add(place.offset() + at).as_ptr(), len) }
    }

    /// A free big place, ready to be read into. Waits while all are occupied; None when none came free within
    /// `patience`.
    pub(crate) fn take(self: &Arc<Self>, patience: Duration) -> io::Result<Option<HeldSlot>> {
        let mut state = self.state.lock();
        let free = loop {
            if let Some(free) = state.slots.pop() {
                break free;
            }
            if self.freed.wait_for(&mut state, patience).timed_out() {
                return Ok(None);
            }
        };
        drop(state);
        let held = HeldSlot { slots: self.clone(), place: SlotPlace(free.place), locked: free.locked, replied: true };
        held.clear();
        held.prepare(free)
    }

    /// Everything that an earlier process read and did not reply to, each request once.
    pub(crate) fn occupied(self: &Arc<Self>) -> io::Result<Vec<HeldSlot>> {
        let mut seen = HashSet::new();
        let mut found = Vec::new();
        for place in left_occupied(self.file.file())? {
            let mut held = HeldSlot { slots: self.clone(), place, locked: false, replied: false };
            match Header::parse(held.message()) {
                // A process that died while it moved a request aside left it there twice.
                Ok(h) if seen.insert(h.raw_unique) => found.push(held),
                _ => held.release(),
            }
        }
        Ok(found)
    }

    fn give_back(&self, place: SlotPlace, locked: bool) {
        let mut state = self.state.lock();
        if place.0 < SLOTS {
            state.slots.push(Free { place: place.0, since: Instant::now(), locked, punched: false });
            drop(state);
            self.freed.notify_one();
        } else {
            state.sides.push(place.0);
        }
    }

    /// Gives back the memory of free places that were not used for [`IDLE`], and of all but the [`WARM`] that were used
    /// last.
    pub(crate) fn punch_idle(&self) {
        let now = Instant::now();
        let idle: Vec<Free> = {
            let mut state = self.state.lock();
            let mut cold = state.slots.len().saturating_sub(WARM);
            let (idle, busy) = state.slots.drain(..).partition(|f| {
                let is_cold = cold > 0;
                cold = cold.saturating_sub(1);
                !f.punched && (is_cold || now.saturating_duration_since(f.since) >= IDLE)
            });
            state.slots = busy;
            idle
        };
        let mut punched = Vec::with_capacity(idle.len());
        for free in idle {
            let offset = SlotPlace(free.place).offset();
            if free.locked {
                self.memory.unlock(offset, SLOT_BYTES);
            }
            let flags =
                nix::fcntl::FallocateFlags::FALLOC_FL_PUNCH_HOLE | nix::fcntl::FallocateFlags::FALLOC_FL_KEEP_SIZE;
            let done = nix::fcntl::fallocate(&self.file, flags, offset as i64, SLOT_BYTES as i64);
            punched.push(Free { locked: false, punched: done.is_ok(), ..free });
        }
        if !punched.is_empty() {
            // At the front: `take` uses them last.
            self.state.lock().slots.splice(0..0, punched);
            self.freed.notify_all();
        }
    }
}

/// An occupied place, or one about to be. Dropping an occupied one leaves it occupied: only [`HeldSlot::release`]
/// frees it.
pub(super) struct HeldSlot {
    slots: Arc<Slots>,
    place: SlotPlace,
    locked: bool,
    /// Not occupied (any more): may go back when dropped.
    replied: bool,
}

impl HeldSlot {
    fn prepare(mut self, free: Free) -> io::Result<Option<HeldSlot>> {
        if !self.locked {
            let offset = self.place.offset();
            if let Err(e) = self.slots.memory.populate(offset, SLOT_BYTES) {
                self.replied = true;
                return Err(e);
            }
            // Tried once per life of the pages: a limit that was too small stays too small.
            self.locked = free.punched && self.slots.memory.lock(offset, SLOT_BYTES);
        }
        Ok(Some(self))
    }

    /// Where the kernel reads into.
    pub(crate) fn buffer(&mut self) -> &mut [u8] {
        self.replied = false;
        #[allow(unsafe_code)]
        // SAFETY: the place is ours and the borrow of `self` excludes any other access.
        unsafe {
            self.slots.part(self.place, 0, self.place.room())
        }
    }

    /// The message that was read.
    pub(crate) fn message(&self) -> &[u8] {
        let len = self.slots.request_len(self.place).load(Ordering::Acquire) as usize;
        #[allow(unsafe_code)]
        // SAFETY: the place is ours, and nothing writes to it while `self` is borrowed.
        unsafe {
            self.slots.part(self.place, 0, len.min(self.place.room()))
        }
    }

    /// The message, without a borrow of the place, so that the place can go into the reply while the message is
    /// decoded.
    ///
    /// # Safety
    /// The slice must not be used any more once [`HeldSlot::release`] was called, in any thread.
    #[allow(unsafe_code)]
    pub(crate) unsafe fn message_apart<'a>(&self) -> &'a [u8] {
        let message = self.message();
        // SAFETY: the memory is mapped as long as `Slots` lives, which every `HeldSlot` keeps; see above for the rest.
        unsafe { std::slice::from_raw_parts(message.as_ptr(), message.len()) }
    }

    /// The reply that the earlier process was about to send, if it came that far.
    pub(crate) fn kept_reply(&self) -> Option<&[u8]> {
        let len = self.slots.reply_len(self.place).load(Ordering::Acquire) as usize;
        #[allow(unsafe_code)]
        // SAFETY: as in `message`; the length is checked against the room.
        (len != 0 && len <= KEPT_REPLY_MAX)
            .then(|| unsafe { &*self.slots.part(self.place, self.place.room() + 4, len) })
    }

    /// Keeps the reply before it is written: if this process dies now, the next one sends it.
    pub(crate) fn keep_reply(&mut self, reply: &[u8]) {
        if reply.len() > KEPT_REPLY_MAX {
            return;
        }
        #[allow(unsafe_code)]
        // SAFETY: the place is ours, `self` is borrowed mutably, and the room behind the request holds KEPT_REPLY_MAX.
        unsafe { self.slots.part(self.place, self.place.room() + 4, reply.len()) }.copy_from_slice(reply);
        self.slots.reply_len(self.place).store(reply.len() as u32, Ordering::Release); // at most KEPT_REPLY_MAX
    }

    /// Moves a small request that has to wait out of the big places.
    pub(crate) fn move_aside(&mut self) {
        let len = self.message().len();
        if self.place.0 >= SLOTS || !(IN_HEADER..=SIDE_REQUEST_MAX).contains(&len) {
            return;
        }
        let Some(side) = self.slots.state.lock().sides.pop() else { return };
        let side = SlotPlace(side);
        #[allow(unsafe_code)]
        // SAFETY: both places are ours; the parts lie in different places.
        let (from, to) = unsafe { (self.slots.part(self.place, 0, len), self.slots.part(side, 0, len)) };
        self.slots.reply_len(side).store(0, Ordering::Release);
        // The length comes last: with it the copy is valid, and only then the original may go.
        to[4..].copy_from_slice(&from[4..]);
        self.slots.request_len(side).store(len as u32, Ordering::Release); // at most SIDE_REQUEST_MAX
        self.clear();
        self.slots.give_back(self.place, self.locked);
        (self.place, self.locked) = (side, false);
    }

    fn clear(&self) {
        self.slots.request_len(self.place).store(0, Ordering::Release);
        self.slots.reply_len(self.place).store(0, Ordering::Release);
    }

    /// The request has got its reply, or needs none.
    pub(crate) fn release(&mut self) {
        self.clear();
        self.replied = true;
    }
}

impl Drop for HeldSlot {
    fn drop(&mut self) {
        if self.replied {
            self.slots.give_back(self.place, self.locked);
        }
    }
}

const _: () = assert!(SIDE_REQUEST_MAX + 4 + KEPT_REPLY_MAX <= SIDE_BYTES && 4 + KEPT_REPLY_MAX <= REPLY_BYTES_ROOM);

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(held: &mut HeldSlot, unique: u64, len: usize) {
        let buffer = held.buffer();
        buffer[4..len].fill(3);
        buffer[8..16].copy_from_slice(&unique.to_ne_bytes());
        buffer[..4].copy_from_slice(&(len as u32).to_ne_bytes());
    }

    fn again(file: &SlotFile) -> Vec<(usize, bool)> {
        let slots = Slots::open(SlotFile::from_fd(file.try_clone().unwrap().into()).unwrap()).unwrap();
        slots.occupied().unwrap().iter().map(|h| (h.message().len(), h.kept_reply().is_some())).collect()
    }

    /// Checks: PROTOCOL 44.
    #[test]
    fn a_request_stays_until_it_is_answered_and_its_reply_is_kept() {
        let file = SlotFile::create().unwrap();
        let slots = Slots::open(file.try_clone().unwrap()).unwrap();
        let mut held = slots.take(Duration::ZERO).unwrap().unwrap();
        assert_eq!(again(&file), []);
        fill(&mut held, 2, REQUEST_BYTES);
        assert_eq!(again(&file), [(REQUEST_BYTES, false)]);
        held.keep_reply(&[1; 16]);
        assert_eq!(again(&file), [(REQUEST_BYTES, true)]);
        held.release();
        assert_eq!(again(&file), []);
        drop(held);
        let mut held = slots.take(Duration::ZERO).unwrap().unwrap();
        fill(&mut held, 4, 100);
        drop(held); // a process that dies
        assert_eq!(again(&file), [(100, false)]);
    }

    #[test]
    fn waiting_requests_leave_the_big_places_free() {
        let file = SlotFile::create().unwrap();
        let slots = Slots::open(file.try_clone().unwrap()).unwrap();
        let mut waiting = Vec::new();
        for i in 0..2 * SLOTS as u64 {
            let mut held = slots.take(Duration::ZERO).unwrap().unwrap();
            fill(&mut held, 2 * i + 2, 88);
            held.move_aside();
            waiting.push(held);
        }
        assert_eq!(again(&file).len(), 2 * SLOTS);
        let mut large: Vec<HeldSlot> = (0..SLOTS as u64)
            .map(|i| {
                let mut held = slots.take(Duration::ZERO).unwrap().unwrap();
                fill(&mut held, (1 << 20) | (2 * i), SIDE_REQUEST_MAX + 1);
                held.move_aside();
                held
            })
            .collect();
        assert!(slots.take(Duration::ZERO).unwrap().is_none(), "all big places are occupied");
        large[7].release();
        large.swap_remove(7);
        assert!(slots.take(Duration::ZERO).unwrap().is_some());
        assert_eq!(again(&file).len(), 3 * SLOTS - 1);
    }

    #[test]
    fn a_request_that_was_being_moved_is_found_once() {
        let file = SlotFile::create().unwrap();
        let slots = Slots::open(file.try_clone().unwrap()).unwrap();
        let (mut a, mut b) =
            (slots.take(Duration::ZERO).unwrap().unwrap(), slots.take(Duration::ZERO).unwrap().unwrap());
        fill(&mut a, 6, 88);
        fill(&mut b, 6, 88);
        assert_eq!(again(&file).len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn idle_places_give_their_memory_back() {
        let file = SlotFile::create().unwrap();
        let slots = Slots::open(file.try_clone().unwrap()).unwrap();
        let blocks = || nix::sys::stat::fstat(&file).unwrap().st_blocks * 512;
        let used: Vec<HeldSlot> = (0..8).map(|_| slots.take(Duration::ZERO).unwrap().unwrap()).collect();
        assert!(blocks() >= 8 << 20);
        drop(used);
        slots.punch_idle();
        assert!(blocks() >= 8 << 20, "not idle yet");
        tokio::time::advance(IDLE).await;
        slots.punch_idle();
        assert!(blocks() < 1 << 20, "{}", blocks());
        let mut held = slots.take(Duration::ZERO).unwrap().unwrap();
        fill(&mut held, 2, 100);
        assert_eq!(again(&file), [(100, false)]);
    }
}
