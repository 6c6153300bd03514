//! Files of one directory of the real file system.

use super::{Disk, DiskFile, close_aside};
use fusefs_types::hooks::{HOOKS, variable};
use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{Arc, LazyLock},
    time::Duration,
};

/// Environment variable with the directory in which tests put slow disks. The file named like the process id holds how
/// many milliseconds each sync takes longer, and may change at any time. Only with the test hooks.
pub const INJECTED_DISKS: &str = "FUSEFS_PLANT_DISKS";

/// Waits for as long as a test wants a sync to take.
#[allow(clippy::disallowed_methods)] // it plays a disk, and the test's file has no event to wait for
fn wait_as_injected() {
    const STEP_MS: u64 = 20;
    static FILE: LazyLock<Option<PathBuf>> =
        LazyLock::new(|| Some(Path::new(&variable(INJECTED_DISKS)?).join(std::process::id().to_string())));
    let wanted_ms = || fs::read_to_string(FILE.as_ref()?).ok()?.trim().parse::<u64>().ok();
    let mut waited_ms = 0;
    while wanted_ms().is_some_and(|ms| waited_ms < ms) {
        std::thread::sleep(Duration::from_millis(STEP_MS));
        waited_ms += STEP_MS;
    }
}

/// A directory on a real disk, locked against other processes until [`Disk::release`] or the end of the process.
pub struct RealDisk {
    root: PathBuf,
    lock: File,
}

impl RealDisk {
    /// Creates the directory if needed and locks it.
    ///
    /// # Errors
    /// WouldBlock when another process uses it; otherwise what the file system says.
    pub fn open(root: impl AsRef<Path>) -> io::Result<Arc<RealDisk>> {
        let root = root.as_ref().to_path_buf();
        fs::create_dir_all(&root)?;
        let lock = OpenOptions::new().create(true).truncate(false).write(true).open(root.join("lock"))?;
        lock.try_lock().map_err(|e| match e {
            fs::TryLockError::WouldBlock => {
                io::Error::new(io::ErrorKind::WouldBlock, format!("{} is in use by another process", root.display()))
            }
            fs::TryLockError::Error(e) => e,
        })?;
        Ok(Arc::new(RealDisk { root, lock }))
    }

    fn path(&self, name: &str) -> PathBuf {
        if name.is_empty() { self.root.clone() } else { self.root.join(name) }
    }
}

impl Disk for RealDisk {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(true).open(self.path(name))?;
        Ok(Arc::new(RealFile(Some(file))))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let path = self.path(name);
        if let Some(parent) = path.parent()
            && !parent.exists()
        {
            fs::create_dir_all(parent)?;
            // The new directory's own entry; nesting is one level, so the root suffices.
            File::open(&self.root)?.sync_all()?;
        }
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path)?;
        Ok(Arc::new(RealFile(Some(file))))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path(from), self.path(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        match fs::remove_file(self.path(name)) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
            _ => Ok(()),
        }
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let entries = match fs::read_dir(self.path(dir)) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            other => other?,
        };
        let mut names = Vec::new();
        for entry in entries {
            let entry = entry?;
            if entry.file_type()?.is_file()
                && let Some(name) = entry.file_name().to_str()
            {
                names.push(name.to_owned());
            }
        }
        names.sort();
        Ok(names)
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        File::open(self.path(dir))?.sync_all()
    }

    fn free(&self) -> io::Result<Option<u64>> {
        let stat = nix::sys::statvfs::statvfs(&self.root)?;
        #[allow(clippy::useless_conversion)] // the number of blocks has 32 bits on macOS
        let blocks = u64::from(stat.blocks_available());
        #[allow(clippy::useless_conversion)]
        let size = u64::from(stat.fragment_size());
        Ok(Some(blocks.saturating_mul(size)))
    }

    #[allow(clippy::useless_conversion)] // as above
    fn size(&self) -> io::Result<Option<u64>> {
        let stat = nix::sys::statvfs::statvfs(&self.root)?;
        let bytes = u64::from(stat.blocks()).saturating_mul(u64::from(stat.fragment_size()));
        Ok(Some(bytes).filter(|bytes| *bytes > 0))
    }

    fn release(&self) {
        let _ = self.lock.unlock();
    }
}

/// `None` only while it is dropped.
struct RealFile(Option<File>);

impl RealFile {
    fn file(&self) -> io::Result<&File> {
        self.0.as_ref().ok_or_else(|| io::Error::other("the file is closed"))
    }
}

impl Drop for RealFile {
    fn drop(&mut self) {
        if let Some(file) = self.0.take() {
            close_aside(file);
        }
    }
}

impl DiskFile for RealFile {
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.file()?.write_all_at(data, offset)
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.file()?.read_exact_at(buf, offset)
    }

    fn sync(&self) -> io::Result<()> {
        if HOOKS {
            wait_as_injected();
        }
        self.file()?.sync_data()
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        {
            let wide = i64::try_from(len).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
            match nix::fcntl::posix_fallocate(self.file()?, 0, wide) {
                Ok(()) => return Ok(()),
                Err(nix::errno::Errno::EOPNOTSUPP | nix::errno::Errno::ENOSYS) => {}
                Err(e) => return Err(e.into()),
            }
        }
        self.file()?.set_len(len)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.file()?.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file()?.metadata()?.len())
    }
}
