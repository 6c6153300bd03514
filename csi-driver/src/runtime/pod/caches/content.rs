//! Measures and removes what a fuse pod has put into its cache directory. The plugin trusts none of it (PROTOCOL 47):
//! it reads no file, follows no link, and does a bounded amount of work at a time.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs::{self, File},
    io,
    os::{
        fd::AsRawFd,
        unix::fs::{DirEntryExt, MetadataExt, OpenOptionsExt},
    },
    path::{Path, PathBuf},
};

/// A directory with so many names is no cache: a client makes about 320 at most.
pub(super) const NAMES_MAX: usize = 1024;
/// Unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// The files of one cache.
pub(super) struct CacheContent {
    /// Bytes on the disk and paths, by name without extension. So data and index go together, and the oldest are first.
    files: BTreeMap<OsString, (u64, Vec<PathBuf>)>,
}

impl CacheContent {
    /// Lists a cache, and removes what cannot be measured.
    pub fn read(dir: PathBuf) -> CacheContent {
        let entries: Vec<_> = fs::read_dir(&dir).into_iter().flatten().take(NAMES_MAX).flatten().collect();
        let mut content = CacheContent { files: BTreeMap::new() };
        for (path, found) in entries.iter().filter_map(|entry| Some((entry.path(), entry.metadata().ok()?))) {
            if found.is_dir() {
                let _ = dissolve(&path, &dir); // the next listing goes on
                continue;
            }
            let (bytes, paths) = content.files.entry(path.file_stem().unwrap_or_default().into()).or_default();
            *bytes += found.blocks() * BLOCK_BYTES;
            paths.push(path);
        }
        if entries.len() == NAMES_MAX {
            content.remove_all();
        }
        content
    }

    pub fn bytes(&self) -> u64 {
        self.files.values().map(|(bytes, _)| bytes).sum()
    }

    /// Removes the oldest data, and returns its bytes. The client's lock file takes no room, and stays.
    pub fn evict(&mut self) -> Option<u64> {
        let (_, (bytes, paths)) = self.files.extract_if(.., |_, (bytes, _)| *bytes > 0).next()?;
        paths.into_iter().for_each(remove);
        Some(bytes)
    }

    pub fn remove_all(&mut self) {
        std::mem::take(&mut self.files).into_values().flat_map(|(_, paths)| paths).for_each(remove);
    }
}

/// Holds what has this name now, without opening or following it. The path leads to it while the descriptor lives.
fn pin(path: &Path, flags: i32) -> io::Result<(File, PathBuf)> {
    let pinned = File::options().read(true).custom_flags(libc::O_PATH | libc::O_NOFOLLOW | flags).open(path)?;
    let path = format!("/proc/self/fd/{}", pinned.as_raw_fd()).into();
    Ok((pinned, path))
}

/// Removes a file and empties it: its client has it open, which would keep its room.
fn remove(path: PathBuf) {
    let removed = pin(&path, 0).and_then(|(pinned, same)| {
        fs::remove_file(&path)?;
        let found = pinned.metadata()?;
        if found.is_file() && found.nlink() == 0 {
            File::options().write(true).custom_flags(libc::O_NONBLOCK).open(same)?.set_len(0)?;
        }
        Ok(())
    });
    if let Some(error) = removed.err().filter(|e| e.kind() != io::ErrorKind::NotFound) {
        tracing::warn!(?path, %error, "a file of a disk cache cannot be removed");
    }
}

/// Moves the entries of a subdirectory to `top`, where they count. A recursive removal has no bound on its depth.
fn dissolve(dir: &Path, top: &Path) -> io::Result<()> {
    let (_pinned, same) = pin(dir, libc::O_DIRECTORY)?;
    for entry in fs::read_dir(same)?.take(NAMES_MAX).flatten() {
        fs::rename(entry.path(), top.join(format!("-{}", entry.ino())))?;
    }
    fs::remove_dir(dir)
}
