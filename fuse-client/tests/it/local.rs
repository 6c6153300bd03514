//! The same random workload on the vfs and on a local directory: every outcome and the whole tree must be the same.

use crate::cluster::{Client, Cluster};
use crate::rng::delegates;
use crate::workload::{
    EXPLICIT_NS, Endings, HOLDERS, Node, Op, Outcome, SystemCalls, Workload, assert_same, explicit, sequences,
    tree_of_directory, xattr_names,
};
use bytes::Bytes;
use fusefs_fuse_client::vfs::{Change, VfsLock};
use fusefs_types::{
    FileKind, FsError, FsResult, Ino, Time,
    lock::{LOCK_END, LockOp},
    ops::{RenameMode, SetTime},
    quota::Amount,
};
use std::collections::BTreeMap;

/// After so long a client trusts nothing that it remembers.
const FORGOTTEN_MS: u64 = 11_000;

/// Runs operations on a vfs, each on a client of the caller's choice. As a kernel would: what that checks itself before
/// it asks is checked here.
#[derive(Default)]
struct VfsCalls<'a> {
    holders: [Option<(&'a Client, Ino, u64)>; HOLDERS],
}

impl<'a> VfsCalls<'a> {
    async fn run(&mut self, c: &'a Client, op: &Op) -> Outcome {
        let result = async {
            match op {
                Op::Read(p) => {
                    regular(c, p).await?;
                    c.get(p).await
                }
                Op::GetXattr(p, name) => {
                    Ok(c.vfs.getxattr(&c.rq(), c.walk(p).await?.ino, Bytes::from(*name)).await?.to_vec())
                }
                _ => self.change(c, op).await.map(|()| Vec::new()),
            }
        };
        result.await.map_err(|e| e.errno())
    }

    async fn change(&mut self, c: &'a Client, op: &Op) -> FsResult<()> {
        match op {
            Op::Create(p) => {
                let (attr, fh) = c.create(p).await?;
                c.close(attr.ino, fh).await
            }
            Op::Mkdir(p) => c.mkdir(p).await.map(drop),
            Op::Write(p, offset, len, byte) => {
                let flags = if offset.is_some() { libc::O_RDWR } else { libc::O_WRONLY | libc::O_APPEND };
                let (ino, fh) = open(c, p, flags).await?;
                let written = c.pwrite(ino, fh, offset.unwrap_or(0), &vec![*byte; *len], flags).await;
                assert_eq!(written, Ok(*len as u32));
                c.close(ino, fh).await
            }
            Op::Truncate(p, size) => {
                let (ino, fh) = open(c, p, libc::O_RDWR).await?;
                c.truncate(p, *size).await.and(c.close(ino, fh).await)
            }
            Op::Chmod(p, mode) => c.set(p, Change { mode: Some(*mode), ..Change::default() }).await.map(drop),
            Op::Utimens(p, ns) => set_times(c, p, *ns).await,
            Op::Unlink(p) => c.unlink(p).await,
            Op::Rmdir(p) => c.rmdir(p).await,
            Op::Rename(p, q) => rename(c, p, q, RenameMode::Replace).await,
            Op::Exchange(p, q) => rename(c, p, q, RenameMode::Exchange).await,
            Op::Link(p, q) => c.link(p, q).await,
            Op::Symlink(p, target) => c.symlink(p, target).await,
            Op::Fallocate(p, offset, len, mode) => {
                let (ino, fh) = open(c, p, libc::O_RDWR).await?;
                c.vfs.fallocate(&c.rq(), ino, fh, *offset, *len, *mode).await?;
                set_times(c, p, EXPLICIT_NS).await.and(c.close(ino, fh).await)
            }
            Op::Copy(from, to, len) => copy(c, from, to, *len).await,
            Op::SetXattr(p, name, value, mode) => {
                let ino = c.walk(p).await?.ino;
                c.vfs.setxattr(&c.rq(), ino, Bytes::from(*name), value.clone().into(), *mode).await
            }
            Op::RemoveXattr(p, name) => c.vfs.removexattr(&c.rq(), c.walk(p).await?.ino, Bytes::from(*name)).await,
            Op::Hold(holder, p) => {
                if let Some((before, ino, fh)) = self.holders[*holder] {
                    self.lock(*holder, LockOp::Unlock, None).await?;
                    self.lock(*holder, LockOp::Unlock, Some((0, LOCK_END))).await?;
                    self.holders[*holder] = None;
                    before.close(ino, fh).await?;
                }
                let (ino, fh) = open(c, p, libc::O_RDWR).await?;
                self.holders[*holder] = Some((c, ino, fh));
                Ok(())
            }
            Op::Lock(holder, op, range) => {
                if range.is_none() {
                    self.lock(*holder, LockOp::Unlock, None).await?;
                }
                self.lock(*holder, *op, *range).await
            }
            Op::Read(_) | Op::GetXattr(..) => unreachable!("they change nothing"),
        }
    }

    async fn lock(&self, holder: usize, op: LockOp, range: Option<(u64, u64)>) -> FsResult<()> {
        let (c, ino, fh) = self.holders[holder].ok_or(FsError::BadHandle)?;
        let (start, end) = range.unwrap_or((0, LOCK_END));
        let lock = VfsLock { owner: 1 + holder as u64, start, end, op, pid: 42 };
        c.vfs.setlk(&c.rq(), ino, fh, lock, range.is_none(), false).await
    }
}

/// The inode and size of what must be a file.
async fn regular(c: &Client, path: &str) -> FsResult<(Ino, u64)> {
    let attr = c.walk(path).await?;
    if attr.kind == FileKind::Directory { Err(FsError::IsDirectory) } else { Ok((attr.ino, attr.size)) }
}

/// The kernel asks to open no directory as a file.
async fn open(c: &Client, path: &str, flags: i32) -> FsResult<(Ino, u64)> {
    regular(c, path).await?;
    c.open(path, flags).await
}

async fn set_times(c: &Client, path: &str, ns: i64) -> FsResult<()> {
    let time = Some(SetTime::At(Time(ns)));
    c.set(path, Change { atime: time, mtime: time, ..Change::default() }).await.map(drop)
}

async fn rename(c: &Client, p: &str, q: &str, mode: RenameMode) -> FsResult<()> {
    for (dir, _) in [p, q].iter().filter_map(|path| path.rsplit_once('/')) {
        if c.walk(dir).await?.kind != FileKind::Directory {
            return Err(FsError::NotDirectory);
        }
    }
    c.walk(p).await?;
    let is_below = |path: &str, dir: &str| path.starts_with(&format!("{dir}/"));
    match mode {
        RenameMode::Exchange if is_below(p, q) || is_below(q, p) => c.walk(q).await.and(Err(FsError::Invalid)),
        _ if is_below(q, p) => Err(FsError::Invalid),
        _ if is_below(p, q) => Err(FsError::NotEmpty),
        _ => c.rename(p, q, mode).await,
    }
}

async fn copy(c: &Client, from: &(String, u64), to: &(String, u64), len: u64) -> FsResult<()> {
    let (source, size) = regular(c, &from.0).await?;
    let (ino, fh) = open(c, &to.0, libc::O_RDWR).await?;
    let (len, mut done) = (len.min(size.saturating_sub(from.1)), 0);
    let copied = async {
        while done < len {
            let n = c.vfs.copy_file_range(&c.rq(), (source, from.1 + done), (ino, fh, to.1 + done), len - done).await?;
            assert_ne!(n, 0);
            done += u64::from(n);
        }
        Ok::<_, FsError>(())
    };
    copied.await.and(c.close(ino, fh).await)
}

async fn tree_of_vfs(c: &Client) -> BTreeMap<String, Node> {
    let mut tree = BTreeMap::new();
    let mut dirs = vec![String::new()];
    while let Some(dir) = dirs.pop() {
        for name in c.list(&dir).await.unwrap() {
            let path = if dir.is_empty() { name } else { format!("{dir}/{name}") };
            let attr = c.walk(&path).await.unwrap();
            let content = match attr.kind {
                FileKind::Directory => {
                    dirs.push(path.clone());
                    Vec::new()
                }
                FileKind::Symlink => c.readlink(&path).await.unwrap().into_bytes(),
                _ => c.get(&path).await.unwrap(),
            };
            let mut xattrs = BTreeMap::new();
            for name in xattr_names(&c.vfs.listxattr(&c.rq(), attr.ino).await.unwrap()) {
                let value = c.vfs.getxattr(&c.rq(), attr.ino, Bytes::copy_from_slice(name)).await;
                xattrs.insert(name.to_vec(), value.unwrap().to_vec());
            }
            let size = if attr.kind == FileKind::Directory { 0 } else { attr.size };
            let (mode, nlink, mtime) = (u32::from(attr.mode), u64::from(attr.nlink), explicit(attr.mtime.0));
            tree.insert(path, Node { kind: attr.kind, mode, nlink, size, content, mtime, xattrs });
        }
    }
    tree
}

/// One sequence, in which two clients take turns. `inodes`: it runs in a directory whose quota allows so many.
async fn compare(seed: u64, inodes: Option<u64>, endings: &mut Endings) {
    let (dir, cluster) = (tempfile::tempdir().unwrap(), Cluster::new());
    cluster.raise();
    let mut root = Ino::ROOT;
    if let Some(inodes) = inodes {
        root = cluster.client().mkdir("top").await.unwrap();
        cluster.set_quota(root, Amount { bytes: 0, inodes });
    }
    let _journal = (inodes.is_none() && delegates(seed, 3)).then(|| cluster.delegate());
    // Tiny caches for half of the seeds: eviction must not be visible. But a quota counts for what a client knows.
    let entries = if inodes.is_none() && seed.is_multiple_of(2) { 16 } else { 1 << 20 };
    let client = || cluster.client_with(|s| (s.root, s.inodes, s.dentries) = (root, entries, entries));
    let (clients, mut turn) = ([client(), client()], 0);
    let (mut work, mut ours, mut local) = (Workload::new(seed), VfsCalls::default(), SystemCalls::default());
    for _ in 0..work.steps() {
        let op = work.op();
        let got = ours.run(&clients[turn], &op).await;
        endings.note(&op, &got);
        if got == Err(libc::EDQUOT) {
            let is_free = op.makes().is_some_and(|name| dir.path().join(name).symlink_metadata().is_err());
            assert!(is_free && Some(local.inodes(dir.path())) == inodes, "FUSEFS_SEED={seed}: {op:?} was refused");
        } else {
            work.judge(&op, &got, &local.run(dir.path(), &op));
            assert!(inodes.is_none_or(|most| local.inodes(dir.path()) <= most), "FUSEFS_SEED={seed}: {op:?}");
        }
        // A refusal for a quota holds for a quarter of a second.
        cluster.clock.advance_ms(if inodes.is_some() { 300 } else { work.rng.below(300) as u64 });
        if work.rng.below(10) == 0 {
            // In so long a time a client has sent its write-behind operations.
            clients[turn].vfs.sync_all().await.unwrap();
            turn = 1 - turn;
            cluster.clock.advance_ms(FORGOTTEN_MS);
        }
    }
    let want = tree_of_directory(dir.path());
    assert_same(seed, &tree_of_vfs(&clients[turn]).await, &want);
    clients[turn].vfs.sync_all().await.unwrap();
    // A client that remembers nothing.
    assert_same(seed, &tree_of_vfs(&client()).await, &want);
}

/// Checks: PROTOCOL 59; SEMANTICS posix.
#[tokio::test]
async fn random_operations_do_what_a_local_directory_does() {
    compare_sequences(500).await;
}

#[tokio::test]
#[ignore = "full: repeats a test with more seeds"]
async fn many_random_operations_do_what_a_local_directory_does() {
    compare_sequences(3000).await;
}

async fn compare_sequences(count: u64) {
    let (seeds, mut endings) = (sequences(count), Endings::default());
    for seed in &seeds {
        compare(*seed, None, &mut endings).await;
    }
    endings.assert_varied(seeds.len());
}

/// Time is paused: a refusal waits for what was removed.
/// Checks: SEMANTICS quotas.
#[tokio::test(start_paused = true)]
async fn random_operations_are_refused_exactly_at_a_quota() {
    let (seeds, mut endings) = (sequences(60), Endings::default());
    for seed in &seeds {
        compare(*seed, Some(4 + seed % 8), &mut endings).await;
    }
    assert!(seeds.len() == 1 || endings.has("Create", libc::EDQUOT), "nothing was refused");
}

#[tokio::test]
async fn large_sparse_and_preallocated_files_have_the_right_bytes() {
    use fusefs_fuse_client::vfs::{KEEP_SIZE, PUNCH_HOLE, SEEK_DATA, SEEK_HOLE, ZERO_RANGE};
    let cluster = Cluster::new();
    let a = cluster.client();
    let (attr, fh) = a.create("f").await.unwrap();
    let ino = attr.ino;
    const FAR: u64 = 5 << 30;
    a.pwrite(ino, fh, FAR, &[9; 200_000], 0).await.unwrap();
    a.pwrite(ino, fh, 0, &vec![7; 3 << 20], 0).await.unwrap();
    assert_eq!(a.vfs.getattr(&a.rq(), ino).await.unwrap().0.size, FAR + 200_000);
    assert_eq!(a.vfs.lseek(&a.rq(), ino, 0, SEEK_HOLE).await, Ok(3 << 20));
    assert_eq!(a.vfs.lseek(&a.rq(), ino, 3 << 20, SEEK_DATA).await, Ok(FAR));
    assert_eq!(a.vfs.lseek(&a.rq(), ino, FAR, SEEK_HOLE).await, Ok(FAR + 200_000));
    assert!(a.vfs.lseek(&a.rq(), ino, FAR + 200_000, SEEK_DATA).await.is_err());
    let punch = PUNCH_HOLE | KEEP_SIZE;
    a.vfs.fallocate(&a.rq(), ino, fh, 1 << 20, 1 << 20, punch).await.unwrap();
    a.vfs.fallocate(&a.rq(), ino, fh, FAR + 100_000, 1 << 20, ZERO_RANGE | KEEP_SIZE).await.unwrap();
    a.vfs.fallocate(&a.rq(), ino, fh, FAR + 100_000, 200_000, 0).await.unwrap();
    assert!(a.vfs.fallocate(&a.rq(), ino, fh, 0, 4096, 0x08).await.is_err(), "collapse is not supported");
    a.close(ino, fh).await.unwrap();

    let b = cluster.client();
    let (ino, fh) = b.open("f", libc::O_RDONLY).await.unwrap();
    assert_eq!(b.vfs.getattr(&b.rq(), ino).await.unwrap().0.size, FAR + 300_000);
    let all = |b: &[u8], v: u8| b.iter().all(|x| *x == v);
    assert!(all(&b.pread(ino, fh, 0, 1 << 20).await.unwrap(), 7));
    assert!(all(&b.pread(ino, fh, 1 << 20, 1 << 20).await.unwrap(), 0), "punched");
    assert!(all(&b.pread(ino, fh, 2 << 20, 1 << 20).await.unwrap(), 7));
    assert!(all(&b.pread(ino, fh, FAR, 100_000).await.unwrap(), 9));
    let end = b.pread(ino, fh, FAR + 100_000, 1 << 20).await.unwrap();
    assert!(end.len() == 200_000 && all(&end, 0), "zeroed and grown");
    let (copy, copy_fh) = a.create("copy").await.unwrap();
    let n = a.vfs.copy_file_range(&a.rq(), (ino, 0), (copy.ino, copy_fh, 5), 3 << 20).await.unwrap();
    assert_eq!(n, 3 << 20);
    a.close(copy.ino, copy_fh).await.unwrap();
    let bytes = b.get("copy").await.unwrap();
    assert!(bytes.len() == 5 + (3 << 20) && all(&bytes[..5], 0) && all(&bytes[5..5 + (1 << 20)], 7));
    assert!(all(&bytes[5 + (1 << 20)..5 + (2 << 20)], 0));
}

/// Checks: SEMANTICS file-sizes.
#[tokio::test]
async fn a_file_may_end_at_the_last_byte_that_there_is() {
    use fusefs_fuse_client::vfs::{SEEK_DATA, SEEK_HOLE};
    const END: u64 = fusefs_types::limits::FILE_SIZE_MAX;
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    let (attr, fh) = a.create("f").await.unwrap();
    assert_eq!(a.pwrite(attr.ino, fh, END - 3, b"end", 0).await, Ok(3));
    assert_eq!(a.pread(attr.ino, fh, END - 4096, 4096).await.unwrap()[4093..], *b"end", "before it is committed");
    a.close(attr.ino, fh).await.unwrap();
    let (ino, fh) = b.open("f", libc::O_RDWR).await.unwrap();
    assert_eq!(b.walk("f").await.unwrap().size, END);
    let last = b.pread(ino, fh, END - 5000, 1 << 20).await.unwrap();
    assert!(last.len() == 5000 && last[..4997].iter().all(|byte| *byte == 0) && last[4997..] == *b"end");
    let seek = async |from, whence| b.vfs.lseek(&b.rq(), ino, from, whence).await;
    assert_eq!((seek(0, SEEK_DATA).await, seek(END - 3, SEEK_HOLE).await), (Ok(END - 3), Ok(END)));
    let too_big = Err(fusefs_types::FsError::FileTooBig);
    assert_eq!(b.pwrite(ino, fh, END - 2, b"end", 0).await, too_big);
    assert_eq!(b.truncate("f", END + 1).await.map(|_| 0), too_big);
    b.truncate("f", END - 2).await.unwrap();
    assert_eq!(b.pread(ino, fh, END - 4, 9).await.unwrap(), &b"\0e"[..]);
    b.close(ino, fh).await.unwrap();
}

#[tokio::test]
async fn a_large_directory_is_listed_once_each_whatever_changes_around() {
    let cluster = Cluster::new();
    let a = cluster.client();
    a.mkdir("d").await.unwrap();
    for i in 0..3000 {
        let (attr, fh) = a.create(&format!("d/f{i}")).await.unwrap();
        a.close(attr.ino, fh).await.unwrap();
    }
    let b = cluster.client();
    b.meta.take_counts();
    let mut names = b.list("d").await.unwrap();
    assert!(b.meta.take_counts()["readdir"] <= 4, "pages of a thousand");
    names.sort();
    names.dedup();
    assert_eq!(names.len(), 3000);
    assert!(!b.exists("d/first").await);
    assert_eq!(b.rpcs(), 2, "takes leases on both directories");
    assert!(!b.exists("d/none").await && b.exists("d/f2999").await);
    assert_eq!(b.rpcs(), 0, "listed completely, attributes included");
    a.unlink("d/f7").await.unwrap();
    assert_eq!(a.list("d").await.unwrap().len(), 2999);
}

/// A file written in bulk, then in records that are synced one by one: a database's log, a mailbox, a queue. All of its
/// inline bytes together are more than a message may have.
/// Checks: SEMANTICS file-sizes.
#[tokio::test]
async fn a_file_of_many_synced_records_is_read_sought_and_copied() {
    use fusefs_fuse_client::vfs::{SEEK_DATA, SEEK_HOLE};
    const BULK: u64 = 5 << 20;
    const RECORD: usize = 16 << 10;
    const RECORDS: u64 = 700;
    const SIZE: u64 = BULK + RECORDS * RECORD as u64;
    let cluster = Cluster::new();
    let a = cluster.client();
    let (attr, fh) = a.create("log").await.unwrap();
    a.pwrite(attr.ino, fh, 0, &vec![255; BULK as usize], 0).await.unwrap();
    for i in 0..RECORDS {
        a.pwrite(attr.ino, fh, BULK + i * RECORD as u64, &[i as u8; RECORD], 0).await.unwrap();
        a.vfs.fsync(&a.rq(), attr.ino).await.unwrap();
    }
    assert!(cluster.usage().inline_bytes > fusefs_types::limits::GRPC_MESSAGE_BYTES_MAX as u64);

    let b = cluster.client();
    let (ino, fh) = b.open("log", libc::O_RDONLY).await.unwrap();
    assert_eq!(b.vfs.lseek(&b.rq(), ino, 0, SEEK_DATA).await, Ok(0));
    assert_eq!(b.vfs.lseek(&b.rq(), ino, BULK, SEEK_HOLE).await, Ok(SIZE));
    b.meta.take_counts();
    let bytes = b.get("log").await.unwrap();
    assert_eq!(bytes.len() as u64, SIZE);
    let want = |at: usize| if at < BULK as usize { 255 } else { ((at - BULK as usize) / RECORD) as u8 };
    assert!(bytes.iter().enumerate().all(|(at, byte)| *byte == want(at)));
    // 11 MiB of inline bytes at 1 MiB each, and what finds the places.
    let asked = b.meta.take_counts()["extents"];
    assert!(asked <= 16, "{asked} questions for extents");
    let (copy, copy_fh) = b.create("copy").await.unwrap();
    assert_eq!(b.vfs.copy_file_range(&b.rq(), (ino, 0), (copy.ino, copy_fh, 0), SIZE).await, Ok(SIZE as u32));
    b.close(copy.ino, copy_fh).await.unwrap();
    b.close(ino, fh).await.unwrap();
    assert!(a.get("copy").await.unwrap() == bytes);
}
