//! Random operations, what they do in a directory of the kernel, and what two trees must agree in.

use crate::acls::value;
use crate::rng::{Random, seeds};
use fusefs_fuse_client::vfs::{KEEP_SIZE, PUNCH_HOLE};
use fusefs_types::{FileKind, acl::AclKind, lock::LockOp, ops::XattrMode};
use nix::fcntl::{AT_FDCWD, FallocateFlags, FcntlArg, RenameFlags, fallocate, fcntl, renameat2};
use rustix::fs::{FlockOperation, XattrFlags};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

#[derive(Clone, Debug)]
pub enum Op {
    Create(String),
    Mkdir(String),
    /// Offset, None = appended; then length and byte.
    Write(String, Option<u64>, usize, u8),
    Truncate(String, u64),
    Chmod(String, u16),
    Utimens(String, i64),
    Unlink(String),
    Rmdir(String),
    Rename(String, String),
    Exchange(String, String),
    Link(String, String),
    Symlink(String, String),
    Read(String),
    /// Offset, length and mode. Then the times are set: kernels differ in what a call without an effect does to them.
    Fallocate(String, u64, u64, i32),
    /// copy_file_range from a place to a place, of at most so many bytes.
    Copy((String, u64), (String, u64), u64),
    /// Access control lists, too.
    SetXattr(String, &'static str, Vec<u8>, XattrMode),
    GetXattr(String, &'static str),
    RemoveXattr(String, &'static str),
    /// This holder gives up its locks, closes its file, and opens another one.
    Hold(usize, String),
    /// A lock of a holder on the first to the last byte (F_OFD_SETLK), or on the file (flock). Linux does not convert
    /// the latter in one step, so the holder unlocks first.
    Lock(usize, LockOp, Option<(u64, u64)>),
}

impl Op {
    /// Whether it is about an access control list.
    pub fn is_acl(&self) -> bool {
        matches!(self, Op::SetXattr(_, name, ..) | Op::GetXattr(_, name) | Op::RemoveXattr(_, name)
            if AclKind::of(name.as_bytes()).is_some())
    }
    /// The name that it gives to a new inode.
    pub fn makes(&self) -> Option<&str> {
        match self {
            Op::Create(p) | Op::Mkdir(p) | Op::Symlink(p, _) => Some(p),
            _ => None,
        }
    }
}

/// Files that are open for locks at a time.
pub const HOLDERS: usize = 3;
/// Explicit times end in so many ns.
pub const EXPLICIT_NS: i64 = 7;

/// What one op did: bytes read, or an errno.
pub type Outcome = Result<Vec<u8>, i32>;

/// Seeds of the sequences of a test, `count` of them unless `FUSEFS_WORKLOADS` says another number.
pub fn sequences(count: u64) -> Vec<u64> {
    seeds(std::env::var("FUSEFS_WORKLOADS").map_or(count, |n| n.parse().expect("FUSEFS_WORKLOADS is a number")))
}

/// The operations of one seed. Most paths are such that have led somewhere before.
pub struct Workload {
    pub seed: u64,
    pub rng: Random,
    step: u32,
    files: Vec<String>,
    dirs: Vec<String>,
    /// Path that was opened last for locks.
    held: String,
}

impl Workload {
    pub fn new(seed: u64) -> Workload {
        Workload { seed, rng: Random::new(seed), step: 0, files: Vec::new(), dirs: Vec::new(), held: "a".into() }
    }

    /// Most sequences are short. The long ones are of each kind that tests tell apart by small divisors of the seed.
    pub fn steps(&self) -> u32 {
        if self.seed % 13 == 1 { 600 } else { 60 }
    }

    fn among<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.rng.below(all.len())].clone()
    }

    /// A name of few, so that they meet. Names with `l` are for symbolic links only, which no path goes through.
    fn fresh(&mut self) -> String {
        let name = self.among(&["a", "b", "c", "dd"]);
        match self.rng.below(self.dirs.len() + 1).checked_sub(1) {
            _ if self.rng.below(8) == 0 => format!("{}/{name}", self.path()),
            Some(i) if self.dirs[i].len() < 6 => format!("{}/{name}", self.dirs[i]),
            _ => name.into(),
        }
    }

    /// Most often that of a file.
    fn path(&mut self) -> String {
        let known = match self.rng.below(8) {
            0 => return self.fresh(),
            1 | 2 => &self.dirs,
            _ => &self.files,
        };
        // The newest ones are most likely still there.
        let newest = known.len().saturating_sub(1 + self.rng.below(known.len().clamp(1, 6)));
        known.get(newest).cloned().unwrap_or_else(|| "a".into())
    }

    fn place(&mut self) -> u64 {
        self.rng.below(50_000) as u64
    }

    fn length(&mut self) -> usize {
        self.among(&[1, 100, 5000, 40_000])
    }

    pub fn op(&mut self) -> Op {
        self.step += 1;
        let p = self.path();
        match if self.step <= 6 { self.rng.below(8) } else { self.rng.below(46) } {
            0..5 => Op::Create(self.fresh()),
            5..8 => Op::Mkdir(self.fresh()),
            8..12 => Op::Write(p, Some(self.place()), self.length(), self.rng.next() as u8),
            12 => Op::Write(p, None, self.length(), self.rng.next() as u8),
            13 => Op::Truncate(p, self.place()),
            14 => Op::Chmod(p, 0o700 | self.rng.below(0o100) as u16), // an owner who is not root can still use it
            15 => Op::Utimens(p, self.rng.below(2_000_000_000) as i64 * 1_000_000_000 + EXPLICIT_NS),
            16 | 17 => Op::Unlink(p),
            18 => Op::Rmdir(p),
            19 | 20 => Op::Rename(p, self.fresh()),
            21 => Op::Exchange(p, self.path()),
            22 => Op::Link(p, self.fresh()),
            23 => Op::Symlink(format!("l{}", self.rng.below(3)), p),
            24 => Op::Unlink(format!("l{}", self.rng.below(3))),
            25 | 26 => Op::Read(p),
            27 | 28 => {
                let mode = self.among(&[0, KEEP_SIZE, PUNCH_HOLE | KEEP_SIZE]);
                Op::Fallocate(p, self.place(), self.length() as u64, mode)
            }
            29..32 => Op::Copy((p, self.place() / 2), (self.path(), self.place()), self.length() as u64),
            32..38 => self.xattr(p),
            38 | 39 => {
                if self.rng.below(3) == 0 || !self.files.contains(&self.held) {
                    self.held = p;
                }
                Op::Hold(self.rng.below(HOLDERS), self.held.clone())
            }
            _ => {
                let start = self.rng.below(10) as u64;
                let range = (self.rng.below(3) > 0).then_some((start, start + self.rng.below(10) as u64));
                let op = self.among(&[LockOp::Read, LockOp::Write, LockOp::Write, LockOp::Unlock]);
                Op::Lock(self.rng.below(HOLDERS), op, range)
            }
        }
    }

    fn xattr(&mut self, p: String) -> Op {
        let name = self.among(&["user.a", "user.b", AclKind::Access.name(), AclKind::Default.name()]);
        match self.rng.below(5) {
            0 => Op::GetXattr(p, name),
            1 => Op::RemoveXattr(p, name),
            _ if name.starts_with("user.") => {
                let bytes = vec![self.rng.next() as u8; self.among(&[0, 1, 600])];
                Op::SetXattr(p, name, bytes, self.among(&[XattrMode::Any, XattrMode::Create, XattrMode::Replace]))
            }
            _ => {
                let [user, group, mask, other, parts] = [(); 5].map(|()| self.rng.below(8) as u16);
                let mut list = vec![(0x01, 7, u32::MAX)];
                list.extend((parts & 1 != 0).then_some((0x02, user, 12345)));
                list.push((0x04, group, u32::MAX));
                list.extend((parts & 3 != 0).then_some((0x10, mask, u32::MAX)));
                list.push((0x20, other, u32::MAX));
                Op::SetXattr(p, name, value(&list).to_vec(), XattrMode::Any)
            }
        }
    }

    /// Compares what an operation has done here and in a local directory.
    pub fn judge(&mut self, op: &Op, ours: &Outcome, local: &Outcome) {
        let (seed, step) = (self.seed, self.step);
        let shown = |outcome: &Outcome| outcome.as_ref().map(Vec::len).map_err(|e| io::Error::from_raw_os_error(*e));
        let (here, there) = (shown(ours), shown(local));
        assert!(ours == local, "step {step} (FUSEFS_SEED={seed}): {op:?}\n ours {here:?}\nlocal {there:?}");
        match op {
            _ if local.is_err() => {}
            Op::Mkdir(p) => self.dirs.push(p.clone()),
            Op::Create(p) | Op::Link(_, p) | Op::Rename(_, p) => self.files.push(p.clone()),
            _ => {}
        }
    }
}

/// Kinds of operations, each with how it has ended: a workload in which nearly all fail would compare nothing.
#[derive(Default)]
pub struct Endings(BTreeSet<(String, i32)>);

impl Endings {
    pub fn note(&mut self, op: &Op, outcome: &Outcome) {
        let kind = format!("{op:?}").chars().take_while(char::is_ascii_alphabetic).collect();
        self.0.insert((kind, outcome.as_ref().err().copied().unwrap_or(0)));
    }

    pub fn has(&self, kind: &str, errno: i32) -> bool {
        self.0.contains(&(kind.into(), errno))
    }

    /// Each kind has worked, and locks were in each other's way. One seed need not do that.
    pub fn assert_varied(&self, sequences: usize) {
        const KINDS: usize = 20;
        let worked = self.0.iter().filter(|(_, errno)| *errno == 0).count();
        assert!(sequences == 1 || worked == KINDS && self.has("Lock", libc::EAGAIN), "{:?}", self.0);
    }
}

/// Runs operations through the kernel, each in a directory of the caller's choice.
#[derive(Default)]
pub struct SystemCalls {
    holders: [Option<File>; HOLDERS],
}

impl SystemCalls {
    pub fn run(&mut self, base: &Path, op: &Op) -> Outcome {
        let at = |p: &str| base.join(p);
        let result = match op {
            Op::Read(p) => fs::read(at(p)),
            Op::GetXattr(p, name) => xattr_of(&at(p), name.as_bytes()),
            _ => self.change(base, op).map(|()| Vec::new()),
        };
        result.map_err(|e| e.raw_os_error().unwrap_or(libc::EIO))
    }

    fn change(&mut self, base: &Path, op: &Op) -> io::Result<()> {
        let at = |p: &str| base.join(p);
        let writable = |p: &str| File::options().read(true).write(true).open(at(p));
        match op {
            Op::Create(p) => File::options().write(true).create_new(true).mode(0o644).open(at(p)).map(drop),
            Op::Mkdir(p) => fs::DirBuilder::new().mode(0o755).create(at(p)),
            Op::Write(p, Some(offset), len, byte) => writable(p)?.write_all_at(&vec![*byte; *len], *offset),
            Op::Write(p, None, len, byte) => File::options().append(true).open(at(p))?.write_all(&vec![*byte; *len]),
            Op::Truncate(p, size) => writable(p)?.set_len(*size),
            Op::Chmod(p, mode) => fs::set_permissions(at(p), PermissionsExt::from_mode(u32::from(*mode))),
            Op::Utimens(p, ns) => set_times(&File::open(at(p))?, *ns),
            Op::Unlink(p) => fs::remove_file(at(p)),
            Op::Rmdir(p) => fs::remove_dir(at(p)),
            Op::Rename(p, q) => fs::rename(at(p), at(q)),
            Op::Exchange(p, q) => Ok(renameat2(AT_FDCWD, &at(p), AT_FDCWD, &at(q), RenameFlags::RENAME_EXCHANGE)?),
            Op::Link(p, q) => fs::hard_link(at(p), at(q)),
            Op::Symlink(p, target) => std::os::unix::fs::symlink(target, at(p)),
            Op::Fallocate(p, offset, len, mode) => {
                let file = writable(p)?;
                fallocate(&file, FallocateFlags::from_bits_retain(*mode), *offset as i64, *len as i64)?;
                set_times(&file, EXPLICIT_NS)
            }
            Op::Copy(from, to, len) => copy((&writable(&from.0)?, from.1), (&writable(&to.0)?, to.1), *len),
            Op::SetXattr(p, name, value, mode) => {
                let flags = match mode {
                    XattrMode::Any => XattrFlags::empty(),
                    XattrMode::Create => XattrFlags::CREATE,
                    XattrMode::Replace => XattrFlags::REPLACE,
                };
                Ok(rustix::fs::lsetxattr(at(p), *name, value, flags)?)
            }
            Op::RemoveXattr(p, name) => Ok(rustix::fs::lremovexattr(at(p), *name)?),
            Op::Hold(holder, p) => {
                // The kernel reports a last close in the background.
                if let Some(file) = self.holders[*holder].take() {
                    lock(&file, LockOp::Unlock, None)?;
                    lock(&file, LockOp::Unlock, Some((0, 100)))?;
                }
                self.holders[*holder] = Some(writable(p)?);
                Ok(())
            }
            Op::Lock(holder, op, range) => match &self.holders[*holder] {
                Some(file) => lock(file, *op, *range),
                None => Err(io::Error::from_raw_os_error(libc::EBADF)),
            },
            Op::Read(_) | Op::GetXattr(..) => unreachable!("they change nothing"),
        }
    }

    /// Inodes in this directory, itself included, and those without a name that are open.
    pub fn inodes(&self, base: &Path) -> u64 {
        let named = paths_below(base).into_iter().map(|path| fs::symlink_metadata(path).unwrap());
        let all = named.chain(self.holders.iter().flatten().map(|file| file.metadata().unwrap()));
        1 + all.map(|found| found.ino()).collect::<BTreeSet<_>>().len() as u64
    }
}

fn set_times(file: &File, ns: i64) -> io::Result<()> {
    let time = UNIX_EPOCH + Duration::from_nanos(ns as u64);
    file.set_times(fs::FileTimes::new().set_accessed(time).set_modified(time))
}

fn copy((source, mut from): (&File, u64), (target, mut to): (&File, u64), len: u64) -> io::Result<()> {
    let end = source.metadata()?.len().min(from + len);
    while from < end {
        let left = (end - from) as usize;
        assert_ne!(rustix::fs::copy_file_range(source, Some(&mut from), target, Some(&mut to), left)?, 0);
    }
    Ok(())
}

fn lock(file: &File, op: LockOp, range: Option<(u64, u64)>) -> io::Result<()> {
    let (kind, whole) = match op {
        LockOp::Read => (libc::F_RDLCK, FlockOperation::NonBlockingLockShared),
        LockOp::Write => (libc::F_WRLCK, FlockOperation::NonBlockingLockExclusive),
        LockOp::Unlock => (libc::F_UNLCK, FlockOperation::Unlock),
    };
    let Some((first, last)) = range else {
        rustix::fs::flock(file, FlockOperation::Unlock)?;
        return Ok(rustix::fs::flock(file, whole)?);
    };
    let (l_start, l_len) = (first as i64, (last - first + 1) as i64);
    fcntl(file, FcntlArg::F_OFD_SETLK(&libc::flock { l_type: kind as i16, l_whence: 0, l_start, l_len, l_pid: 0 }))?;
    Ok(())
}

fn xattr_of(path: &Path, name: &[u8]) -> io::Result<Vec<u8>> {
    let mut room = [0; 4096];
    let len = rustix::fs::lgetxattr(path, name, &mut room[..])?;
    Ok(room[..len].to_vec())
}

/// The names in a reply to listxattr, without those that security modules give to local files.
pub fn xattr_names(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    list.split(|byte| *byte == 0).filter(|name| !name.is_empty() && !name.starts_with(b"security."))
}

/// One inode of a tree, as far as file systems must agree.
#[derive(Debug, PartialEq, Eq)]
pub struct Node {
    pub kind: FileKind,
    pub mode: u32,
    pub nlink: u64,
    pub size: u64,
    /// Bytes or link target.
    pub content: Vec<u8>,
    /// Explicitly set times only: others come from different clocks.
    pub mtime: Option<i64>,
    pub xattrs: BTreeMap<Vec<u8>, Vec<u8>>,
}

pub fn explicit(ns: i64) -> Option<i64> {
    (ns % 1_000_000_000 == EXPLICIT_NS).then_some(ns)
}

fn paths_below(dir: &Path) -> Vec<PathBuf> {
    let mut all = Vec::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        if entry.file_type().unwrap().is_dir() {
            all.extend(paths_below(&entry.path()));
        }
        all.push(entry.path());
    }
    all
}

pub fn tree_of_directory(base: &Path) -> BTreeMap<String, Node> {
    let mut tree = BTreeMap::new();
    for path in paths_below(base) {
        let m = fs::symlink_metadata(&path).unwrap();
        let kind = FileKind::from_mode(m.mode()).unwrap();
        let content = match kind {
            FileKind::Directory => Vec::new(),
            FileKind::Symlink => fs::read_link(&path).unwrap().into_os_string().into_encoded_bytes(),
            _ => fs::read(&path).unwrap(),
        };
        let mut list = [0; 4096];
        let len = match rustix::fs::llistxattr(&path, &mut list[..]) {
            Err(rustix::io::Errno::OPNOTSUPP) => 0,
            listed => listed.unwrap(),
        };
        let xattrs = xattr_names(&list[..len]).map(|name| (name.to_vec(), xattr_of(&path, name).unwrap())).collect();
        let name = path.strip_prefix(base).unwrap().to_str().unwrap().to_owned();
        let size = if kind == FileKind::Directory { 0 } else { m.len() };
        let mtime = explicit(m.mtime() * 1_000_000_000 + m.mtime_nsec());
        tree.insert(name, Node { kind, mode: m.mode() & 0o7777, nlink: m.nlink(), size, content, mtime, xattrs });
    }
    tree
}

pub fn assert_same(seed: u64, ours: &BTreeMap<String, Node>, local: &BTreeMap<String, Node>) {
    for (path, node) in local {
        let mine = ours.get(path).unwrap_or_else(|| panic!("FUSEFS_SEED={seed}: {path} is missing"));
        if mine != node {
            let head = |n: &Node| (n.kind, format!("{:o}", n.mode), n.nlink, n.size, n.mtime, n.xattrs.clone());
            let at = mine.content.iter().zip(&node.content).position(|(a, b)| a != b);
            let (mine, node) = (head(mine), head(node));
            panic!("FUSEFS_SEED={seed}: {path}: {mine:?} here, {node:?} locally, first difference at {at:?}");
        }
    }
    let extra: Vec<_> = ours.keys().filter(|p| !local.contains_key(*p)).collect();
    assert!(extra.is_empty(), "FUSEFS_SEED={seed}: {extra:?} should not exist");
}
