//! A directory as a store (development): durable and atomic by fsync and rename.

use super::{Kept, ObjectBody, ObjectStore, PutMode, StoreError, check_key, clip};
use async_trait::async_trait;
use bytes::Bytes;
use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    hash::{BuildHasher, RandomState},
    io::{ErrorKind, Read, Seek, SeekFrom, Write},
    ops::Range,
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::{Path, PathBuf},
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

/// Directory of half-written bodies. No key of fusefs has this as its first component.
const TMP: &str = ".fusefs-tmp";

/// Names of half-written bodies begin so, and their writers have them locked.
const LOCKED: &str = "self.";

/// Tells this process from all others that use the directory. A pid does not: containers have their own ones.
static PROCESS: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(TMP));
static NEXT_TMP: AtomicU64 = AtomicU64::new(0);

/// A store in a directory. Keys are paths below it.
#[derive(Clone, Debug)]
pub struct DirStore {
    root: Arc<PathBuf>,
    /// [`TMP`] was there once. If it is gone, the disk is away, and puts fail instead of filling its mount point.
    had_tmp: Arc<AtomicBool>,
}

impl DirStore {
    /// Opens the directory, which the first put makes; removes half-written bodies of processes that are gone.
    pub fn open(root: &Path) -> Result<DirStore, StoreError> {
        if !root.is_absolute() {
            return Err(StoreError::Config(format!("the store directory {} is not an absolute path", root.display())));
        }
        let tmp = root.join(TMP);
        let entries = match fs::read_dir(&tmp) {
            Err(e) if e.kind() == ErrorKind::NotFound => None,
            entries => Some(entries.map_err(|e| fault(&tmp, &e))?),
        };
        let had_tmp = Arc::new(AtomicBool::new(entries.is_some()));
        for entry in entries.into_iter().flatten().flatten() {
            remove_if_left(&entry.path());
        }
        Ok(DirStore { root: Arc::new(root.to_path_buf()), had_tmp })
    }

    fn put_sync(&self, key: &str, body: &ObjectBody, mode: PutMode) -> Result<(), StoreError> {
        if !self.had_tmp.load(Ordering::Relaxed) {
            self.make_root().map_err(|e| fault(&self.root, &e))?;
            self.had_tmp.store(true, Ordering::Relaxed);
        }
        let target = self.root.join(key);
        let n = NEXT_TMP.fetch_add(1, Ordering::Relaxed);
        let tmp = self.root.join(TMP).join(format!("{LOCKED}{:016x}.{n}", *PROCESS));
        let done = (|| {
            let mut f = OpenOptions::new().write(true).create_new(true).open(&tmp)?;
            let _ = f.lock(); // where files cannot be locked, no process removes it
            if f.metadata()?.nlink() == 0 {
                return Err(std::io::Error::from(ErrorKind::Interrupted)); // another process saw it before it was locked
            }
            body.parts().iter().try_for_each(|part| f.write_all(part))?;
            f.sync_all()?;
            self.make_parents(&target)?;
            let placed = match mode {
                PutMode::Any => fs::rename(&tmp, &target),
                PutMode::IfAbsent => fs::hard_link(&tmp, &target), // atomic: one of several creators wins
            };
            // Where locks end at the machine, a process on another one may have taken the body for a left one.
            placed.map_err(|e| if e.kind() == ErrorKind::NotFound { ErrorKind::Interrupted.into() } else { e })?;
            sync_dir(target.parent().unwrap_or(&self.root))
        })();
        if mode == PutMode::IfAbsent || done.is_err() {
            let _ = fs::remove_file(&tmp); // a leftover is removed at the next open
        }
        done.map_err(|e: std::io::Error| match e.kind() {
            ErrorKind::AlreadyExists => StoreError::Exists,
            _ => fault(&target, &e),
        })
    }

    /// A new directory is private, because its objects hold the data of private files. One that exists keeps its mode,
    /// since users may share it.
    fn make_root(&self) -> std::io::Result<()> {
        self.root.parent().map_or(Ok(()), fs::create_dir_all)?;
        DirBuilder::new().recursive(true).mode(0o700).create(&*self.root)?;
        fs::create_dir_all(self.root.join(TMP))
    }

    /// Makes the directories of a key and their names durable.
    fn make_parents(&self, target: &Path) -> std::io::Result<()> {
        let Some(dir) = target.parent() else { return Ok(()) };
        if dir.is_dir() {
            return Ok(());
        }
        fs::create_dir_all(dir)?;
        let mut at = dir;
        while let Some(up) = at.parent().filter(|u| u.starts_with(self.root.as_path())) {
            sync_dir(up)?;
            at = up;
        }
        Ok(())
    }

    fn get_sync(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        let path = self.root.join(key);
        let read = || -> std::io::Result<Vec<u8>> {
            let mut f = File::open(&path)?;
            let r = clip(&range, f.metadata()?.len());
            let mut body = Vec::with_capacity((r.end - r.start) as usize);
            f.seek(SeekFrom::Start(r.start))?;
            f.take(r.end - r.start).read_to_end(&mut body)?;
            Ok(body)
        };
        read().map(Bytes::from).map_err(|e| fault(&path, &e))
    }

    fn delete_sync(&self, keys: &[String]) -> Result<Vec<Kept>, StoreError> {
        let mut kept = Vec::new();
        for key in keys {
            let path = self.root.join(key);
            match fs::remove_file(&path) {
                Ok(()) => {}
                Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {}
                Err(e) => kept.push((key.clone(), fault(&path, &e))),
            }
        }
        Ok(kept)
    }

    fn list_sync(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<(String, u64)>, StoreError> {
        let base = prefix.rsplit_once('/').map_or("", |(dir, _)| dir);
        let mut found = Vec::new();
        let mut todo = vec![base.to_string()];
        while let Some(dir) = todo.pop() {
            let path = self.root.join(&dir);
            let entries = match fs::read_dir(&path) {
                Ok(e) => e,
                Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => continue,
                Err(e) => return Err(fault(&path, &e)),
            };
            for entry in entries {
                let entry = entry.map_err(|e| fault(&path, &e))?;
                let Some(name) = entry.file_name().to_str().map(str::to_string) else { continue };
                let key = super::join_prefix(&dir, &name);
                let meta = match entry.metadata() {
                    Ok(meta) => meta,
                    Err(e) if e.kind() == ErrorKind::NotFound => continue, // deleted meanwhile
                    Err(e) => return Err(fault(&entry.path(), &e)),
                };
                if meta.is_dir() {
                    if name != TMP && (key.starts_with(prefix) || prefix.starts_with(&format!("{key}/"))) {
                        todo.push(key);
                    }
                } else if key.starts_with(prefix) && after.is_none_or(|a| key.as_str() > a) {
                    found.push((key, meta.len()));
                }
            }
        }
        found.sort();
        found.truncate(limit);
        Ok(found)
    }

    async fn blocking<T: Send + 'static>(
        &self,
        f: impl FnOnce(&DirStore) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let this = self.clone();
        match tokio::task::spawn_blocking(move || f(&this)).await {
            Ok(r) => r,
            Err(e) => Err(StoreError::Broken(format!("file task ended: {e}"))),
        }
    }
}

/// Removes a half-written body whose writer is gone.
fn remove_if_left(path: &Path) {
    let lock = OpenOptions::new().write(true).open(path).ok().filter(|f| f.try_lock().is_ok());
    if lock.is_some() {
        let _ = fs::remove_file(path); // another process may clean up at the same time
    }
    drop(lock); // after the removal: a writer that waits for it sees that its file is gone
}

fn sync_dir(dir: &Path) -> std::io::Result<()> {
    File::open(dir)?.sync_all()
}

fn fault(path: &Path, e: &std::io::Error) -> StoreError {
    let text = format!("{}: {e}", path.display());
    match e.kind() {
        ErrorKind::NotFound | ErrorKind::NotADirectory => StoreError::NotFound,
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => StoreError::Denied(text),
        ErrorKind::Interrupted => StoreError::Busy(text),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => StoreError::Full(text),
        _ => StoreError::Refused(text),
    }
}

#[async_trait]
impl ObjectStore for DirStore {
    async fn put(&self, key: &str, body: Bytes, mode: PutMode) -> Result<(), StoreError> {
        self.put_parts(key, body.into(), mode).await
    }
    async fn put_parts(&self, key: &str, body: ObjectBody, mode: PutMode) -> Result<(), StoreError> {
        check_key(key)?;
        let key = key.to_string();
        self.blocking(move |s| s.put_sync(&key, &body, mode)).await
    }
    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        check_key(key)?;
        let key = key.to_string();
        self.blocking(move |s| s.get_sync(&key, range)).await
    }
    async fn delete_each(&self, keys: &[String]) -> Result<Vec<Kept>, StoreError> {
        for key in keys {
            check_key(key)?;
        }
        let keys = keys.to_vec();
        self.blocking(move |s| s.delete_sync(&keys)).await
    }
    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<(String, u64)>, StoreError> {
        let (prefix, after) = (prefix.to_string(), after.map(str::to_string));
        self.blocking(move |s| s.list_sync(&prefix, after.as_deref(), limit)).await
    }
}
