//! The model's dentries, and the system calls on paths.

use super::{
    Linux,
    pages::{Descriptor, Inode, MODE, TIMES},
};
use bytes::Bytes;
use fusefs_fuse_client::vfs::{EntryReply, Lookup};
use fusefs_types::{FileKind, FsError, FsResult, Ino, ops::RenameMode};
use std::{collections::HashMap, sync::Arc};

#[derive(Clone, Copy)]
pub struct Dentry {
    ino: Ino,
    pub until: u64,
}

/// One try of a system call.
#[derive(Clone, Copy)]
struct Walk {
    thread: u32,
    /// `LOOKUP_REVAL`
    is_retry: bool,
}

/// The locks that a lookup's caller holds.
#[derive(Clone, Copy, PartialEq)]
enum Holding {
    Nothing,
    Directory,
    RenameLock,
}

/// The versions of all inodes when a request was sent.
type Versions = HashMap<Ino, u64>;

fn bytes(name: &str) -> Bytes {
    Bytes::copy_from_slice(name.as_bytes())
}

impl Linux {
    /// `retry_estale`
    async fn retried<T, F>(&self, thread: u32, call: libc::c_long, attempt: impl Fn(Walk) -> F) -> FsResult<T>
    where
        F: Future<Output = FsResult<T>>,
    {
        self.calls.lock().insert(thread, call);
        let result = match attempt(Walk { thread, is_retry: false }).await {
            Err(FsError::Stale) => attempt(Walk { thread, is_retry: true }).await,
            result => result,
        };
        self.calls.lock().remove(&thread);
        result
    }

    fn inode(&self, ino: Ino, kind: FileKind) -> Arc<Inode> {
        self.inodes.lock().entry(ino).or_insert_with(|| Arc::new(Inode::new(ino, kind))).clone()
    }

    fn versions(&self) -> Versions {
        self.inodes.lock().iter().map(|(ino, inode)| (*ino, inode.version())).collect()
    }

    fn dentry(&self, dir: &Inode, name: &str) -> Option<Dentry> {
        self.dentries.lock().get(&(dir.ino, name.to_owned())).copied()
    }

    fn remove_dentry(&self, dir: &Inode, name: &str) -> Option<Dentry> {
        self.dentries.lock().remove(&(dir.ino, name.to_owned()))
    }

    fn trusted(&self, walk: Walk, dir: &Inode, name: &str) -> Option<Arc<Inode>> {
        let dentry = self.dentry(dir, name).filter(|dentry| !walk.is_retry && self.now() < dentry.until)?;
        self.inodes.lock().get(&dentry.ino).cloned()
    }

    /// `fuse_iget` and `d_splice_alias`
    async fn add_dentry(&self, dir: &Inode, name: &str, entry: &EntryReply, asked: Option<&Versions>) -> Arc<Inode> {
        let (ino, inode) = (entry.attr.ino, self.inode(entry.attr.ino, entry.attr.kind));
        let asked = asked.map(|versions| versions.get(&ino).copied().unwrap_or(0));
        self.apply(&inode, &entry.attr, entry.attr_ttl, asked).await;
        let mut dentries = self.dentries.lock();
        dentries.retain(|_, other| inode.kind != FileKind::Directory || other.ino != ino);
        dentries.insert((dir.ino, name.to_owned()), Dentry { ino, until: self.valid_until(entry.entry_ttl) });
        drop(dentries);
        inode
    }

    async fn send_lookup(&self, thread: u32, dir: Ino, name: &str) -> FsResult<(EntryReply, Versions)> {
        let asked = self.versions();
        match self.request(thread, |vfs, rq| async move { vfs.lookup(&rq, dir, bytes(name)).await }).await? {
            Lookup::Found(entry) => Ok((entry, asked)),
            Lookup::Absent(_) => Err(FsError::NotFound),
        }
    }

    /// `lookup_fast`, then `lookup_slow`
    async fn lookup(&self, walk: Walk, dir: &Inode, name: &str, holding: Holding) -> FsResult<Arc<Inode>> {
        if let Some(inode) = self.trusted(walk, dir, name) {
            return Ok(inode);
        }
        if let Some(known) = self.dentry(dir, name) {
            let reply = self.send_lookup(walk.thread, dir.ino, name).await;
            let is_cached = self.dentry(dir, name).is_some_and(|now| now.ino == known.ino);
            match reply {
                Ok((entry, asked)) if entry.attr.ino == known.ino && is_cached => {
                    return Ok(self.add_dentry(dir, name, &entry, Some(&asked)).await);
                }
                Ok((entry, _)) if entry.attr.ino == known.ino => return Ok(self.inode(known.ino, entry.attr.kind)),
                _ if is_cached => _ = self.remove_dentry(dir, name),
                _ => {}
            }
        }
        let _locked = if holding == Holding::Nothing { Some(dir.lock.read().await) } else { None };
        let (entry, asked) = self.send_lookup(walk.thread, dir.ino, name).await?;
        let has_other_parent =
            self.dentries.lock().iter().any(|((parent, _), other)| other.ino == entry.attr.ino && *parent != dir.ino);
        if entry.attr.kind == FileKind::Directory && has_other_parent && holding == Holding::RenameLock {
            return Err(FsError::Stale);
        }
        Ok(self.add_dentry(dir, name, &entry, Some(&asked)).await)
    }

    /// The directory of a path's last name, and that name.
    async fn parent<'a>(&self, walk: Walk, mut path: &'a str) -> FsResult<(Arc<Inode>, &'a str)> {
        let mut dir = self.inode(Ino::ROOT, FileKind::Directory);
        loop {
            self.refresh(walk.thread, &dir, MODE).await?;
            let Some((name, rest)) = path.split_once('/') else { return Ok((dir, path)) };
            let next = self.lookup(walk, &dir, name, Holding::Nothing).await?;
            (dir, path) = (next, rest);
        }
    }

    async fn resolve(&self, walk: Walk, path: &str) -> FsResult<Arc<Inode>> {
        let (dir, name) = self.parent(walk, path).await?;
        self.lookup(walk, &dir, name, Holding::Nothing).await
    }

    /// `filename_create`. Its errors are not retried, so ESTALE becomes another one here.
    async fn check_absent(&self, walk: Walk, dir: &Inode, name: &str) -> FsResult<()> {
        match self.lookup(walk, dir, name, Holding::Directory).await {
            Err(FsError::NotFound) => Ok(()),
            Err(FsError::Stale) => Err(FsError::Io),
            found => found.and(Err(FsError::Exists)),
        }
    }

    async fn try_open(&self, walk: Walk, path: &str, all_flags: i32) -> FsResult<Descriptor> {
        let (thread, flags) = (walk.thread, all_flags & !(libc::O_CREAT | libc::O_TRUNC));
        let (dir, name) = self.parent(walk, path).await?;
        let inode = if all_flags & libc::O_CREAT == 0 || self.trusted(walk, &dir, name).is_some() {
            self.lookup(walk, &dir, name, Holding::Nothing).await?
        } else {
            let (parent, _locked) = (dir.ino, dir.lock.write().await);
            match self.lookup(walk, &dir, name, Holding::Directory).await {
                Err(FsError::NotFound) => {
                    let create = self.request(thread, |vfs, rq| async move {
                        vfs.create(&rq, parent, bytes(name), 0o644, all_flags).await
                    });
                    let (entry, opened) = create.await?;
                    let inode = self.add_dentry(&dir, name, &entry, None).await;
                    return Ok(self.opened(thread, inode, flags, opened).await);
                }
                found => found?,
            }
        };
        self.refresh(thread, &inode, MODE).await?;
        let ino = inode.ino;
        let opened = self.request(thread, |vfs, rq| async move { vfs.open(&rq, ino, flags).await }).await?;
        let file = self.opened(thread, inode, flags, opened).await;
        if all_flags & libc::O_TRUNC != 0 {
            self.truncate(&file, 0).await?;
        }
        Ok(file)
    }

    pub async fn open(&self, thread: u32, path: &str, flags: i32) -> FsResult<Descriptor> {
        self.retried(thread, libc::SYS_openat, |walk| self.try_open(walk, path, flags)).await
    }

    /// The size that `stat` reports.
    pub async fn stat(&self, thread: u32, path: &str) -> FsResult<u64> {
        self.retried(thread, libc::SYS_statx, |walk| async move {
            let inode = self.resolve(walk, path).await?;
            self.stat_inode(thread, &inode).await
        })
        .await
    }

    /// `chdir`
    pub async fn enter(&self, thread: u32, path: &str) -> FsResult<Arc<Inode>> {
        self.retried(thread, libc::SYS_chdir, |walk| self.resolve(walk, path)).await
    }

    /// Looks a name up in a working directory.
    pub async fn access_at(&self, thread: u32, dir: &Inode, name: &str) -> FsResult<()> {
        self.retried(thread, libc::SYS_faccessat, |walk| self.lookup(walk, dir, name, Holding::Nothing)).await.map(drop)
    }

    pub async fn mkdir(&self, thread: u32, path: &str) -> FsResult<()> {
        self.retried(thread, libc::SYS_mkdirat, |walk| async move {
            let (dir, name) = self.parent(walk, path).await?;
            let (parent, _locked) = (dir.ino, dir.lock.write().await);
            self.check_absent(walk, &dir, name).await?;
            let mkdir = self.request(thread, |vfs, rq| async move { vfs.mkdir(&rq, parent, bytes(name), 0o755).await });
            self.add_dentry(&dir, name, &mkdir.await?, None).await;
            Ok(())
        })
        .await
    }

    /// `unlink` or `rmdir`
    pub async fn remove(&self, thread: u32, path: &str) -> FsResult<()> {
        self.retried(thread, libc::SYS_unlinkat, |walk| async move {
            let (dir, name) = self.parent(walk, path).await?;
            let (parent, _locked) = (dir.ino, dir.lock.write().await);
            let is_directory = self.lookup(walk, &dir, name, Holding::Directory).await?.kind == FileKind::Directory;
            let removal = self.request(thread, |vfs, rq| async move {
                if is_directory {
                    vfs.rmdir(&rq, parent, bytes(name)).await
                } else {
                    vfs.unlink(&rq, parent, bytes(name)).await
                }
            });
            removal.await.map(|()| _ = self.remove_dentry(&dir, name))
        })
        .await
    }

    async fn try_link(&self, walk: Walk, from: &str, to: &str) -> FsResult<()> {
        let ino = self.resolve(walk, from).await?.ino;
        let (dir, name) = self.parent(walk, to).await?;
        let (parent, _locked) = (dir.ino, dir.lock.write().await);
        self.check_absent(walk, &dir, name).await?;
        let link = self.request(walk.thread, |vfs, rq| async move { vfs.link(&rq, ino, parent, bytes(name)).await });
        self.add_dentry(&dir, name, &link.await?, None).await;
        Ok(())
    }

    pub async fn link(&self, thread: u32, from: &str, to: &str) -> FsResult<()> {
        self.retried(thread, libc::SYS_linkat, |walk| self.try_link(walk, from, to)).await
    }

    async fn try_rename(&self, walk: Walk, from: &str, to: &str) -> FsResult<()> {
        let ((old_dir, old), (new_dir, new)) = (self.parent(walk, from).await?, self.parent(walk, to).await?);
        let (dirs, is_within) = ((old_dir.ino, new_dir.ino), old_dir.ino == new_dir.ino);
        let _renaming = if is_within { None } else { Some(self.rename_lock.lock().await) };
        let _locked = (old_dir.lock.write().await, if is_within { None } else { Some(new_dir.lock.write().await) });
        let holding = if is_within { Holding::Directory } else { Holding::RenameLock };
        let source = self.lookup(walk, &old_dir, old, holding).await?;
        match self.lookup(walk, &new_dir, new, holding).await {
            Ok(target) if target.ino == source.ino => return Ok(()),
            Ok(_) | Err(FsError::NotFound) => {}
            Err(error) => return Err(error),
        }
        let rename = self.request(walk.thread, |vfs, rq| async move {
            vfs.rename(&rq, (dirs.0, bytes(old)), (dirs.1, bytes(new)), RenameMode::Replace).await
        });
        rename.await?;
        source.invalidate(TIMES);
        let moved = self.remove_dentry(&old_dir, old).map(|dentry| ((dirs.1, new.to_owned()), dentry));
        self.dentries.lock().extend(moved);
        Ok(())
    }

    pub async fn rename(&self, thread: u32, from: &str, to: &str) -> FsResult<()> {
        self.retried(thread, libc::SYS_renameat2, |walk| self.try_rename(walk, from, to)).await
    }

    /// READDIRPLUS of the root directory.
    pub async fn list_root(&self, thread: u32) -> FsResult<()> {
        let (root, asked) = (self.inode(Ino::ROOT, FileKind::Directory), self.versions());
        let _locked = root.lock.read().await;
        let listing = self.request(thread, |vfs, rq| async move {
            let page = vfs.readdir_known(&rq, Ino::ROOT, 0, 0).await?;
            let items = (2..).map_while(|i| vfs.dir_item(&page, i, true));
            let items = items.map(|item| vfs.withhold_if_unsafe(Ino::ROOT, item)).inspect(|item| vfs.gave(&page, item));
            FsResult::Ok(items.collect::<Vec<_>>())
        });
        for item in listing.await? {
            if let Some(entry) = item.entry {
                self.add_dentry(&root, &String::from_utf8_lossy(&item.name), &entry, Some(&asked)).await;
            }
        }
        Ok(())
    }

    pub async fn write_file(&self, thread: u32, path: &str, flags: i32, data: &[u8]) -> FsResult<()> {
        let file = self.open(thread, path, libc::O_WRONLY | libc::O_CREAT | flags).await?;
        self.write(&file, 0, data).await?;
        self.close(file).await
    }

    pub async fn read_file(&self, thread: u32, path: &str) -> FsResult<Vec<u8>> {
        let file = self.open(thread, path, libc::O_RDONLY).await?;
        let data = self.read(&file, 0).await?;
        self.close(file).await.map(|()| data)
    }
}
