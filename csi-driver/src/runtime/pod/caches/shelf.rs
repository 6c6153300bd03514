//! The directories of a node's disk caches, and which data goes when they exceed their limit.
//!
//! A cache is `VOLUME.NUMBER.KEY/files`. A mount host owns `files` and gets its descriptor. Only the plugin can enter
//! the directory above, so `..` leads nowhere. That directory's modification time is when the cache was last mounted.

use super::content::CacheContent;
use fusefs_types::VolumeId;
use nix::sys::{stat::futimens, statvfs::statvfs, time::TimeSpec};
use parking_lot::Mutex;
use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt, MetadataExt, fchown},
    path::{Path, PathBuf},
};

const FILES: &str = "files";
/// Start of the name of a cache that is being removed. No volume's name has it.
const DISCARDED: &str = "_discarded-";
/// Most caches without a mount.
pub(super) const UNMOUNTED_MAX: usize = 256;
/// They leave a fifth of the disk free, so they go before clients shrink their own caches to leave a sixth.
const FREE_PARTS: u64 = 5;

/// Whose cache it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CacheName {
    pub volume: String,
    /// Never reused, unlike the name.
    pub number: VolumeId,
    /// Of the mount: directories of a volume are mounted separately.
    pub key: String,
}

impl CacheName {
    fn parse(text: &str) -> Option<CacheName> {
        let (volume, rest) = text.split_once('.')?;
        let (number, key) = rest.split_once('.')?;
        Some(CacheName { volume: volume.into(), number: VolumeId(number.parse().ok()?), key: key.into() })
    }
}

/// All caches of a node. Each call waits for the disk.
pub(super) struct CacheShelf {
    root: PathBuf,
    /// Limit of all together.
    pub bytes: u64,
    /// Locked while a mount's directory is chosen.
    choosing: Mutex<()>,
}

impl CacheShelf {
    pub fn new(root: PathBuf, bytes: u64) -> CacheShelf {
        CacheShelf { root, bytes, choosing: Mutex::default() }
    }

    fn path(&self, name: &CacheName) -> PathBuf {
        self.root.join(format!("{}.{}.{}", name.volume, name.number.0, name.key))
    }

    fn entries(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.root).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    pub fn names(&self) -> Vec<CacheName> {
        self.entries().iter().filter_map(|entry| CacheName::parse(entry)).collect()
    }

    /// Makes a cache if it is missing, in place of that of an earlier volume with its name.
    pub fn prepare(&self, name: &CacheName) -> io::Result<()> {
        let _choosing = self.choosing.lock();
        self.names().iter().filter(|old| old.key == name.key && *old != name).try_for_each(|old| self.discard(old))?;
        self.make(name).map(drop)
    }

    fn make(&self, name: &CacheName) -> io::Result<File> {
        let files = self.path(name).join(FILES);
        DirBuilder::new().recursive(true).mode(0o700).create(&files)?;
        File::open(files)
    }

    /// Gives the prepared cache of a mount to a user.
    pub fn open(&self, key: &str, user: u32) -> io::Result<File> {
        let _choosing = self.choosing.lock();
        let name = self.names().into_iter().find(|name| name.key == key);
        let name = name.ok_or_else(|| io::Error::other("it gets one when the volume is next staged"))?;
        let mut dir = self.make(&name)?;
        if dir.metadata()?.uid() != user {
            // A client trusts no file of another user.
            self.discard(&name)?;
            dir = self.make(&name)?;
            fchown(&dir, Some(user), None)?;
        }
        Ok(dir)
    }

    /// Takes a cache out of use at once. [`CacheShelf::trim`] removes its files.
    pub fn discard(&self, name: &CacheName) -> io::Result<()> {
        let path = self.path(name);
        fs::rename(&path, self.root.join(format!("{DISCARDED}{}", fs::metadata(&path)?.ino())))
    }

    /// Removes all caches.
    pub fn clear(&self) {
        self.names().iter().for_each(|name| self.report(self.discard(name)));
        self.remove_discarded();
    }

    fn remove_discarded(&self) {
        for entry in self.entries().iter().filter(|entry| entry.starts_with(DISCARDED)) {
            let dir = self.root.join(entry);
            CacheContent::read(dir.join(FILES)).remove_all();
            let _ = fs::remove_dir(dir.join(FILES)); // if it is left, the next step fails
            self.report(fs::remove_dir(dir));
        }
    }

    /// Bytes by which the disk is too full for caches without a mount.
    pub fn shortage(&self) -> u64 {
        let Ok(disk) = statvfs(&self.root) else { return 0 };
        (disk.blocks() / FREE_PARTS).saturating_sub(disk.blocks_available()).saturating_mul(disk.fragment_size())
    }

    /// Evicts until the limit holds: from caches without a mount, the longest unused first, then from the largest.
    pub fn trim(&self, is_mounted: impl Fn(&CacheName) -> bool, mut shortage: u64) {
        let (mounted, mut unmounted): (Vec<_>, Vec<_>) = self.names().into_iter().partition(is_mounted);
        mounted.iter().for_each(|name| _ = touch(&self.path(name))); // only the order of eviction depends on it
        unmounted.sort_by_cached_key(|name| fs::metadata(self.path(name)).and_then(|dir| dir.modified()).ok());
        let surplus = unmounted.len().saturating_sub(UNMOUNTED_MAX);
        unmounted.drain(..surplus).for_each(|name| self.report(self.discard(&name)));
        self.remove_discarded();

        let read = |name: &CacheName| CacheContent::read(self.path(name).join(FILES));
        let [mut mounted, mut unmounted] = [mounted, unmounted].map(|all| all.iter().map(read).collect::<Vec<_>>());
        let mut used: u64 = mounted.iter().chain(&unmounted).map(CacheContent::bytes).sum();
        for cache in &mut unmounted {
            while (used > self.bytes || shortage > 0)
                && let Some(freed) = cache.evict()
            {
                (used, shortage) = (used.saturating_sub(freed), shortage.saturating_sub(freed));
            }
        }
        while used > self.bytes
            && let Some(freed) = mounted.iter_mut().max_by_key(|cache| cache.bytes()).and_then(CacheContent::evict)
        {
            used = used.saturating_sub(freed);
        }
    }

    fn report(&self, removal: io::Result<()>) {
        if let Err(error) = removal {
            tracing::warn!(dir = %self.root.display(), %error, "a disk cache cannot be removed now");
        }
    }
}

fn touch(dir: &Path) -> io::Result<()> {
    Ok(futimens(File::open(dir)?, &TimeSpec::UTIME_OMIT, &TimeSpec::UTIME_NOW)?)
}
