//! Room for more: what makes the state of a partition grow is refused before it is proposed while this node runs out of
//! memory or of disk. Replicas have equal state, so nodes of equal size would all be killed for want of memory, and
//! again with each restart; and without room for the log and the next checkpoint nothing can be freed.
//!
//! What frees passes always: unlink, truncate, rename without a whiteout, closing, locks that go. Commits, and most
//! appends, carry bytes that applications were told are taken: for want of memory they pass longer, and then wait
//! instead of failing.

use crate::{heap::Heap, problems::Problems};
use fusefs_raft_host::DiskRoom;
pub use fusefs_types::problems::MEMORY;
use fusefs_types::{
    FsError, FsResult,
    cluster::Fill,
    ops::{StateGrowth, Write},
};
use parking_lot::Mutex;
use std::{
    io,
    sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering},
};

/// How full the node is.
#[derive(Default)]
pub(crate) struct Room {
    /// By its memory: a [`Fill`].
    fill: AtomicU8,
    peak: Mutex<StatePeak>,
    pub(crate) heap: Heap,
    /// The data directory has too little free space.
    disk_full: AtomicBool,
    figures: Mutex<RoomFigures>,
    /// Counts the mutations that wanted room, admitted or not.
    demand: AtomicU64,
    /// Bytes of disk that the images which are being loaded may still take.
    claimed: AtomicU64,
}

/// Disk space for an image, until it is loaded.
pub(crate) struct DiskClaim<'a> {
    room: &'a Room,
    bytes: u64,
}

impl Drop for DiskClaim<'_> {
    fn drop(&mut self) {
        self.room.claimed.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The most state that the node has had. The allocator keeps much of what was freed since for the next growth.
#[derive(Default)]
struct StatePeak {
    state: u64,
    /// The least that the process has needed beside its state since then.
    overhead: u64,
}

impl StatePeak {
    /// Takes a measurement, and returns the bytes in use. Freed state counts as room once, whether the allocator has
    /// kept it or returned it to the kernel.
    fn used(&mut self, resident: u64, state: u64) -> u64 {
        let overhead = resident.saturating_sub(state);
        self.overhead = if state >= self.state { overhead } else { self.overhead.min(overhead) };
        self.state = self.state.max(state);
        resident.saturating_sub(self.state - state).max(state + self.overhead)
    }
}

/// What was measured last, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RoomFigures {
    /// Memory in use, without what the allocator keeps for the next growth.
    pub memory: u64,
    /// Limit of the memory; 0 = none.
    pub memory_limit: u64,
    /// What is free on the disk.
    pub disk_free: u64,
    /// What must be free there.
    pub disk_needed: u64,
    /// What the data directory takes.
    pub disk_used: u64,
}

impl Room {
    /// Takes a new measurement: bytes of the process, bytes of state by estimate, limit (0 = none).
    pub(crate) fn measure(&self, resident: u64, state: u64, limit: u64, problems: &Problems) {
        let used = self.peak.lock().used(resident, state);
        let fill = self.fill().after(used, limit);
        self.fill.store(fill as u8, Ordering::Relaxed);
        let text = || {
            format!(
                "{} of {} MiB of memory are used: its partitions refuse to grow; add metanodes, remove files or \
                 raise the limit",
                used >> 20,
                limit >> 20
            )
        };
        problems.note(MEMORY, "", (fill >= Fill::Full).then(text));
        let mut figures = self.figures.lock();
        (figures.memory, figures.memory_limit) = (used, limit);
    }

    /// How full its memory is.
    pub(crate) fn fill(&self) -> Fill {
        Fill::ALL.get(usize::from(self.fill.load(Ordering::Relaxed))).copied().unwrap_or_default()
    }

    /// Notes what is free on the disk, and what must be.
    pub(crate) fn note_space(&self, free: u64, needed: u64) {
        let mut figures = self.figures.lock();
        (figures.disk_free, figures.disk_needed) = (free, needed);
    }

    /// Notes the size of the data directory.
    pub(crate) fn note_used(&self, bytes: u64) {
        self.figures.lock().disk_used = bytes;
    }

    /// What was measured last.
    pub(crate) fn figures(&self) -> RoomFigures {
        *self.figures.lock()
    }

    /// Notes whether the disk is short of space. The caller keeps the marks apart at which that begins and ends.
    pub(crate) fn note_disk(&self, full: bool) {
        self.disk_full.store(full, Ordering::Relaxed);
    }

    /// Whether the disk is short of space.
    pub(crate) fn disk_full(&self) -> bool {
        self.disk_full.load(Ordering::Relaxed)
    }

    /// Claims the space for a replica that starts from an image of this size. It must not take the disk below its mark,
    /// where all other volumes would stop growing.
    pub(crate) fn claim_disk(&self, image_bytes: u64, disk: Option<DiskRoom>) -> io::Result<DiskClaim<'_>> {
        // Inline data is in the checkpoint and in the blob file, and the next checkpoint needs half as much again.
        let bytes = image_bytes.saturating_mul(2);
        let (others, claim) = (self.claimed.fetch_add(bytes, Ordering::Relaxed), DiskClaim { room: self, bytes });
        let more = others.saturating_add(bytes).saturating_add((image_bytes / 2).saturating_mul(3));
        match disk.and_then(|disk| DiskRoom { needed: disk.needed.saturating_add(more), ..disk }.lack(false)) {
            Some(lack) => Err(io::Error::new(io::ErrorKind::StorageFull, format!("No space left on device: {lack}"))),
            None => Ok(claim),
        }
    }

    /// Whether the state of one more partition would be too much.
    pub(crate) fn is_short(&self) -> bool {
        self.fill() >= Fill::Full || self.disk_full()
    }

    /// A number that changes with each mutation that wants room.
    pub(crate) fn demand(&self) -> u64 {
        self.demand.load(Ordering::Relaxed)
    }

    /// Whether a mutation may be proposed. NoSpace: it would make the state grow. Overloaded: as a commit, it waits.
    /// `rated`: how full its partition is said to be. `spills`: it is a create, and only the name stays here.
    pub(crate) fn admit(&self, write: &Write, rated: Fill, spills: bool) -> FsResult<()> {
        if write.growth() != StateGrowth::Negligible {
            self.demand.fetch_add(1, Ordering::Relaxed);
        }
        let (fill, disk_full) = (self.fill().max(rated), self.disk_full());
        if fill < if spills { Fill::Sealed } else { Fill::Full } && !disk_full {
            return Ok(());
        }
        match write.growth() {
            StateGrowth::Refusable => Err(FsError::NoSpace),
            StateGrowth::Acknowledged if disk_full => Err(FsError::NoSpace),
            StateGrowth::Acknowledged if fill == Fill::Overfull => Err(FsError::Overloaded),
            StateGrowth::Acknowledged | StateGrowth::Negligible => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{
        Clock, Ino, Name,
        ops::{Append, Rename, RenameMode, SetAttr},
    };
    use std::sync::Arc;

    struct Still;
    impl Clock for Still {
        fn wall_ns(&self) -> u64 {
            0
        }
        fn boot_ns(&self) -> u64 {
            0
        }
    }

    #[test]
    fn freed_state_counts_as_room_once() {
        let mut peak = StatePeak::default();
        assert_eq!(peak.used(850, 600), 850);
        assert_eq!(peak.used(850, 450), 700, "the allocator keeps all");
        assert_eq!(peak.used(750, 450), 700, "it has returned some");
        assert_eq!(peak.used(900, 450), 750, "buffers come");
        assert_eq!(peak.used(850, 450), 700, "and go");
        assert_eq!(peak.used(650, 450), 650, "there were some at the peak, too");
    }

    /// Checks: SEMANTICS full-servers.
    #[test]
    fn growth_is_refused_until_enough_is_freed() {
        let (room, problems) = (Room::default(), Problems::new(Arc::new(Still)));
        let append = Write::Append(Append::new(Ino(2), vec![], 1));
        let truncate = Write::SetAttr(SetAttr { ino: Ino(2), size: Some(0), ..SetAttr::default() });
        let step = |resident, state| {
            room.measure(resident, state, 1_000, &problems);
            assert_eq!(room.admit(&truncate, Fill::Open, false), Ok(()), "what frees passes");
            assert_eq!(problems.list().len(), usize::from(room.admit(&append, Fill::Open, false).is_err()));
            room.admit(&append, Fill::Open, false)
        };
        assert_eq!(step(840, 600), Ok(()));
        assert_eq!(step(850, 610), Err(FsError::NoSpace));
        assert_eq!(step(850, 600), Err(FsError::NoSpace), "a little below is not enough");
        assert_eq!(step(850, 570), Ok(()), "the process keeps what was freed, and uses it again");
        assert_eq!(step(860, 610), Err(FsError::NoSpace));
        let acknowledged = Write::Append(Append { acknowledged: true, ..Append::new(Ino(2), vec![], 1) });
        assert_eq!(room.admit(&acknowledged, Fill::Open, false), Ok(()), "its application was told that it is taken");
        assert_eq!(step(700, 610), Ok(()));
        assert_eq!((room.figures().memory, room.figures().memory_limit), (700, 1_000));
        room.measure(5_000, 5_000, 0, &problems);
        assert_eq!(room.admit(&append, Fill::Open, false), Ok(()), "no limit");
        assert_eq!(room.admit(&append, Fill::Full, false), Err(FsError::NoSpace), "a follower is full");
        assert_eq!([Fill::Full, Fill::Sealed].map(|rated| room.admit(&append, rated, true).is_ok()), [true, false]);
        room.note_disk(true);
        assert_eq!(
            (room.admit(&append, Fill::Open, false), room.admit(&truncate, Fill::Open, false)),
            (Err(FsError::NoSpace), Ok(()))
        );
        let (parent, name) = (Ino::ROOT, Name::new("n").unwrap());
        let rename = |mode| {
            Write::Rename(Rename { parent, name: name.clone(), new_parent: parent, new_name: name.clone(), mode })
        };
        let whiteout = RenameMode::Whiteout { uid: 0, gid: 0, no_replace: false };
        let admitted = [RenameMode::Replace, whiteout].map(|mode| room.admit(&rename(mode), Fill::Open, false));
        assert_eq!(admitted, [Ok(()), Err(FsError::NoSpace)], "a whiteout is a new file");
        room.note_disk(false);
        assert_eq!(room.admit(&append, Fill::Open, false), Ok(()));
    }
}
