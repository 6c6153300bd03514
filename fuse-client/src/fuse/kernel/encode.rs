//! Bodies of replies.

use super::abi::{self, DIRENT, ENTRY, Out, fopen};
use crate::vfs::{DirItem, EntryReply, FsStat, OpenReply, handle::OpenTable};
use fusefs_types::{Attr, FsError, Ino, limits, users::MountUsers};
use std::{sync::Arc, time::Duration};

/// Preferred I/O size shown by stat.
const BLOCK: u32 = 64 << 10;
/// Block size of statfs.
const STATFS_BLOCK: u64 = 4096;
/// STATX_BASIC_STATS and STATX_BTIME.
const STATX_MASK: u32 = 0x7ff | 0x800;

/// The mount's root inode is the kernel's nodeid 1 (PROTOCOL 2); every other inode has its own number there. And the
/// owners that the mount shows, and whether applications see inode numbers of 32 bits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Root(pub Ino, pub MountUsers, pub bool);

/// Knows the generations of files. None while no session of the mount has ended: all are 0.
#[derive(Clone, Default)]
pub(crate) struct Generations(pub Option<Arc<OpenTable>>);

/// An inode number in 32 bits, the same on every mount and for every client process. The place in its range counts up
/// from the lowest bit, and the number of the range down from the highest one. So with up to 2^k ranges two inodes get
/// the same number only when a partition has made 2^(32 - k) of them.
fn folded(number: u64) -> u64 {
    let range = ((number / limits::RANGE_INOS) as u32).reverse_bits(); // there are 2^24 at most
    match number as u32 ^ range {
        // Programs pass over entries with 0, and take 1 for the root.
        taken @ (0 | 1) => u64::from(!taken),
        free => u64::from(free),
    }
}

/// Reply to a failed LOOKUP of a directory that the kernel has. After an error Linux would drop the dentry and detach
/// all mounts below it. Nothing in this reply is valid, so the GETATTR that follows gets the error instead.
pub(super) fn unconfirmed_directory_out(ino: Ino) -> Out {
    let mut out = Out::default();
    out.u64(ino.0).zeros(32).u64(ino.0).zeros(52).u32(libc::S_IFDIR).u32(1).zeros(20);
    out
}

impl Root {
    /// From the kernel.
    pub(crate) fn ino(self, node: u64) -> Ino {
        if node == abi::ROOT_NODE { self.0 } else { Ino(node) }
    }
    /// To the kernel.
    pub(crate) fn node(self, ino: Ino) -> u64 {
        if ino == self.0 { abi::ROOT_NODE } else { ino.0 }
    }

    /// To applications, in st_ino and d_ino. File handles keep the real numbers, also with `inode32`.
    fn shown(self, ino: Ino) -> u64 {
        match self.node(ino) {
            node if self.2 && node != abi::ROOT_NODE => folded(node),
            node => node,
        }
    }

    /// `fuse_attr`.
    fn attr(self, out: &mut Out, a: &Attr) {
        let a = &self.1.shown(a);
        let (atime, mtime, ctime) = (a.atime.split(), a.mtime.split(), a.ctime.split());
        out.u64(self.shown(a.ino)).u64(a.size).u64(a.allocated.div_ceil(512));
        out.u64(atime.0 as u64).u64(mtime.0 as u64).u64(ctime.0 as u64);
        out.u32(atime.1).u32(mtime.1).u32(ctime.1);
        out.u32(a.kind.mode_bits() | u32::from(a.mode)).u32(a.nlink).u32(a.uid).u32(a.gid).u32(a.rdev);
        out.u32(BLOCK).u32(0);
    }

    /// Reply to GETATTR and SETATTR.
    pub(crate) fn attr_out(self, a: &Attr, ttl: Duration) -> Out {
        let mut out = Out::default();
        out.u64(ttl.as_secs()).u32(ttl.subsec_nanos()).u32(0);
        self.attr(&mut out, a);
        out
    }

    /// Reply to STATX.
    pub(crate) fn statx_out(self, a: &Attr, ttl: Duration) -> Out {
        let a = &self.1.shown(a);
        let mut out = Out::default();
        out.u64(ttl.as_secs()).u32(ttl.subsec_nanos()).u32(0).zeros(16);
        out.u32(STATX_MASK).u32(BLOCK).u64(0).u32(a.nlink).u32(a.uid).u32(a.gid);
        out.u16((a.kind.mode_bits() | u32::from(a.mode)) as u16).zeros(2); // 16 bits by definition
        out.u64(self.shown(a.ino)).u64(a.size).u64(a.allocated.div_ceil(512)).u64(0);
        for time in [a.atime, a.btime, a.ctime, a.mtime] {
            let (sec, nsec) = time.split();
            out.u64(sec as u64).u32(nsec).u32(0);
        }
        let (major, minor) = (nix::sys::stat::major(u64::from(a.rdev)), nix::sys::stat::minor(u64::from(a.rdev)));
        out.u32(major as u32).u32(minor as u32).u64(0).zeros(14 * 8);
        out
    }

    /// Reply to LOOKUP, MKDIR, LINK and the like.
    pub(crate) fn entry_out(self, e: &EntryReply, all: &Generations) -> Out {
        let mut out = Out::default();
        self.entry(&mut out, e, all);
        out
    }

    fn entry(self, out: &mut Out, e: &EntryReply, all: &Generations) {
        let open = all.0.as_ref().filter(|_| e.attr.kind == fusefs_types::FileKind::Regular);
        let generation = open.map_or(0, |open| open.tell_generation(e.attr.ino));
        out.u64(self.node(e.attr.ino)).u64(generation.into()).u64(e.entry_ttl.as_secs()).u64(e.attr_ttl.as_secs());
        out.u32(e.entry_ttl.subsec_nanos()).u32(e.attr_ttl.subsec_nanos());
        self.attr(out, &e.attr);
    }

    /// Reply to CREATE.
    pub(crate) fn created_out(self, e: &EntryReply, o: &OpenReply, all: &Generations) -> Out {
        let mut out = self.entry_out(e, all);
        opened(&mut out, o);
        out
    }

    /// Appends a readdir entry to `page` of at most `size` bytes; false when it has no room.
    pub(crate) fn dirent(self, page: &mut Vec<u8>, size: usize, item: &DirItem, plus: bool, all: &Generations) -> bool {
        let head = if plus { ENTRY + DIRENT } else { DIRENT };
        let whole = (head + item.name.len()).next_multiple_of(8);
        if page.len() + whole > size {
            return false;
        }
        let end = page.len() + whole;
        if plus {
            let mut out = Out::default();
            match &item.entry {
                Some(known) => self.entry(&mut out, known, all),
                // nodeid 0: the kernel keeps nothing and looks the name up when an application asks for it.
                None => _ = out.zeros(ENTRY),
            }
            page.extend_from_slice(out.body());
        }
        page.extend_from_slice(&self.shown(item.ino).to_ne_bytes());
        page.extend_from_slice(&item.offset.to_ne_bytes());
        page.extend_from_slice(&(item.name.len() as u32).to_ne_bytes()); // at most NAME_MAX
        page.extend_from_slice(&(item.kind as u32).to_ne_bytes());
        page.extend_from_slice(&item.name);
        page.resize(end, 0);
        true
    }
}

/// "No such name, and that may be remembered".
pub(crate) fn absent_out(ttl: Duration) -> Out {
    let mut out = Out::default();
    out.zeros(16).u64(ttl.as_secs()).zeros(8).u32(ttl.subsec_nanos());
    out.zeros(ENTRY - 36);
    out
}

fn opened(out: &mut Out, o: &OpenReply) {
    let keep = if o.keep_cache { fopen::KEEP_CACHE } else { 0 };
    let direct = if o.direct_io { fopen::DIRECT_IO } else { 0 };
    out.u64(o.fh).u32(keep | direct).u32(0);
}

/// Reply to OPEN and OPENDIR.
pub(crate) fn opened_out(o: &OpenReply) -> Out {
    let mut out = Out::default();
    opened(&mut out, o);
    out
}

/// Reply to STATFS.
pub(crate) fn statfs_out(s: &FsStat) -> Out {
    let free = s.bytes_free / STATFS_BLOCK;
    let mut out = Out::default();
    out.u64(s.bytes / STATFS_BLOCK).u64(free).u64(free).u64(s.inodes).u64(s.inodes_free);
    out.u32(STATFS_BLOCK as u32).u32(limits::NAME_MAX as u32).u32(STATFS_BLOCK as u32).zeros(4 + 24);
    out
}

/// A reply of one word and padding: WRITE, GETXATTR's size, POLL.
pub(crate) fn word_out(v: u32) -> Out {
    let mut out = Out::default();
    out.u32(v).u32(0);
    out
}

/// A reply of one long word: LSEEK, COPY_FILE_RANGE_64.
pub(crate) fn long_out(v: u64) -> Out {
    let mut out = Out::default();
    out.u64(v);
    out
}

/// Reply to IOCTL: no error, then words for the caller, with zeroes up to its `room`.
pub(crate) fn ioctl_out(words: &[u32], room: usize) -> Out {
    let mut out = Out::default();
    out.zeros(4 * 4);
    for word in words {
        out.u32(*word);
    }
    out.zeros(room.saturating_sub(words.len() * 4));
    out
}

/// Every error that goes to the kernel passes here. ENOSYS would make the kernel switch the operation off until the
/// unmount, so it is never sent (PROTOCOL 43).
pub(crate) fn errno(e: FsError) -> i32 {
    match e {
        FsError::NotImplemented => libc::EOPNOTSUPP,
        e => e.errno(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use fusefs_types::{FileKind, Hlc, Time};

    fn attr() -> Attr {
        Attr {
            ino: Ino(7),
            kind: FileKind::Regular,
            mode: 0o640,
            uid: 1,
            gid: 2,
            nlink: 3,
            rdev: 0,
            size: 1000,
            allocated: 513,
            atime: Time(-1_200_000_000),
            mtime: Time(5),
            ctime: Time(6),
            btime: Time(7),
            change: Hlc(9),
            trunc_seq: 0,
            flags: 0,
            project: 0,
            parent: Ino(0),
            has_xattr: false,
        }
    }

    #[test]
    fn replies_have_the_kernels_sizes() {
        let root = Root(Ino(1), MountUsers::default(), false);
        let e = EntryReply { attr: attr(), attr_ttl: Duration::from_secs(1), entry_ttl: Duration::from_secs(2) };
        let o = OpenReply { fh: 1, keep_cache: true, direct_io: false };
        for (out, size) in [
            (root.attr_out(&attr(), Duration::ZERO), 104),
            (root.statx_out(&attr(), Duration::ZERO), 288),
            (root.entry_out(&e, &Generations::default()), 128),
            (root.created_out(&e, &o, &Generations::default()), 144),
            (absent_out(Duration::from_millis(1500)), 128),
            (opened_out(&o), 16),
            (statfs_out(&FsStat::default()), 80),
            (word_out(1), 8),
            (long_out(1), 8),
            (ioctl_out(&[], 0), 16),
            (ioctl_out(&[1], 4), 20),
            (ioctl_out(&[1, 0, 0, 2], 28), 44),
        ] {
            assert_eq!(out.body().len(), size);
        }
    }

    #[test]
    fn times_before_the_epoch_keep_their_fraction() {
        let out = Root(Ino(1), MountUsers::default(), false).attr_out(&attr(), Duration::ZERO);
        let word = |at: usize| i64::from_ne_bytes(out.body()[at..at + 8].try_into().unwrap());
        let half = |at: usize| u32::from_ne_bytes(out.body()[at..at + 4].try_into().unwrap());
        assert_eq!((word(16 + 24), half(16 + 48)), (-2, 800_000_000));
    }

    #[test]
    fn an_absent_name_is_valid_for_its_time() {
        let out = absent_out(Duration::from_millis(1500));
        let mut f = abi::Fields(out.body());
        assert_eq!((f.u64(), f.u64(), f.u64(), f.u64()), (Ok(0), Ok(0), Ok(1), Ok(0)));
        assert_eq!((f.u32(), f.u32()), (Ok(500_000_000), Ok(0)));
    }

    #[test]
    fn directory_entries_stop_at_the_room_and_hide_unknown_inodes() {
        let item =
            DirItem { name: Bytes::from_static(b"abc"), ino: Ino(9), kind: FileKind::Regular, offset: 5, entry: None };
        let (mut page, all) = (Vec::new(), Generations::default());
        let root = Root(Ino(1), MountUsers::default(), false);
        assert!(root.dirent(&mut page, 64, &item, false, &all) && root.dirent(&mut page, 64, &item, false, &all));
        assert!(!root.dirent(&mut page, 64, &item, false, &all));
        assert_eq!(page.len(), 64);
        let mut plus = Vec::new();
        assert!(root.dirent(&mut plus, 160, &item, true, &all));
        assert_eq!((&plus[..ENTRY], plus.len()), (&[0u8; ENTRY][..], 160));
    }

    /// Checks: SEMANTICS file-handles.
    #[test]
    fn numbers_of_32_bits_differ_until_a_partition_has_used_its_share() {
        let root = Root(Ino(1), MountUsers::default(), true);
        for (ranges, each) in [(1, 1_u64 << 32), (3, 1 << 30), (u64::from(limits::PARTITIONS_MAX), 1 << 22)] {
            let places = || (0..50).chain(each / 2..each / 2 + 50).chain(each - 50..each);
            let inos = (0..ranges).flat_map(|range| places().map(move |place| Ino(range * limits::RANGE_INOS + place)));
            let shown: Vec<u64> = inos.skip(1).map(|ino| root.shown(ino)).collect();
            assert!(shown.iter().all(|number| (1..1 << 32).contains(number)));
            assert_eq!(shown.iter().collect::<std::collections::BTreeSet<_>>().len(), shown.len(), "{ranges} ranges");
        }
        assert!([1 << 32, (1 << 32) + 1].iter().all(|ino| root.shown(Ino(*ino)) > 1));
    }

    /// Checks: PROTOCOL 43.
    #[test]
    fn no_error_becomes_enosys() {
        for e in FsError::ALL {
            assert_ne!(errno(*e), libc::ENOSYS, "{e:?}");
        }
    }
}
