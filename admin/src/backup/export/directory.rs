//! An export into a directory. One thread walks the tree, and others make the files. A file gets its name when it is
//! whole, and nothing is ever replaced. Holes are kept, and only root can export devices.

use super::{
    attributes::{set_by_name, set_on_open},
    staging::{ExportId, ExportStaging, enter},
    tree::{PointTree, TreeEntry},
};
use anyhow::{Context, Result, ensure};
use fusefs_types::FileKind;
use parking_lot::Mutex;
use rustix::{
    fs::{self, AtFlags, Mode, OFlags, RenameFlags},
    io::Errno,
};
use std::{
    ffi::OsStr,
    fs::{File, FileTimes},
    ops::Range,
    os::unix::{
        ffi::OsStrExt,
        fs::{FileExt, MetadataExt},
    },
    path::Path,
    sync::{Arc, OnceLock, mpsc},
};

/// Files that are made at a time.
const WORKERS: usize = 16;
/// Levels of directories that stay open. Deeper ones are closed while the walk is below them, because a process may
/// have only 256 descriptors.
const OPEN_LEVELS: usize = 32;
/// Bytes of a hole that are compared at a time.
const COMPARED_BYTES: u64 = 64 << 10;
/// Writeback starts after each 16 MiB.
#[cfg(target_os = "linux")]
const WRITEBACK_SHIFT: u32 = 24;
/// Errors that concern one name: the target cannot have it, or this user cannot make it.
const REFUSALS: [Errno; 10] = [
    Errno::EXIST,
    Errno::PERM,
    Errno::ACCESS,
    Errno::INVAL,
    Errno::ILSEQ,
    Errno::NAMETOOLONG,
    Errno::MLINK,
    Errno::NOTSUP,
    Errno::NOTDIR,
    Errno::LOOP,
];

struct DirectoryExport<'a> {
    tree: &'a PointTree<'a>,
    staging: ExportStaging,
    /// By inode number, so that a single thread makes a file with several links.
    making: [Mutex<()>; 61],
    /// The error that ends the export.
    failure: OnceLock<anyhow::Error>,
}

/// A directory that is being filled. It gets its attributes after its last entry.
struct FillingDir<'a> {
    export: &'a DirectoryExport<'a>,
    /// None while it is closed.
    dir: Mutex<Option<Arc<File>>>,
    /// Its device and inode in the target.
    id: (u64, u64),
    depth: usize,
    /// None for the target.
    entry: Option<TreeEntry>,
}

fn id_of(dir: &File) -> Result<(u64, u64)> {
    Ok(dir.metadata().map(|found| (found.dev(), found.ino()))?)
}

impl<'a> FillingDir<'a> {
    fn new(export: &'a DirectoryExport<'a>, dir: File, depth: usize, entry: Option<TreeEntry>) -> Result<Arc<Self>> {
        Ok(Arc::new(FillingDir { export, id: id_of(&dir)?, dir: Mutex::new(Some(Arc::new(dir))), depth, entry }))
    }

    fn file(&self) -> Result<Arc<File>> {
        self.dir.lock().clone().context("the directory is closed")
    }

    fn enter(&self, dir: File, entry: TreeEntry) -> Result<Arc<Self>> {
        if self.depth >= OPEN_LEVELS {
            *self.dir.lock() = None;
        }
        FillingDir::new(self.export, dir, self.depth + 1, Some(entry))
    }

    /// Opens its parent again. It does not have its own mode yet, which might forbid that.
    fn leave(&self, parent: &Self) -> Result<()> {
        if parent.dir.lock().is_none() {
            let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
            let above = File::from(fs::openat(&*self.file()?, "..", flags, Mode::empty())?);
            ensure!(id_of(&above)? == parent.id, "a directory was moved while it was exported");
            *parent.dir.lock() = Some(Arc::new(above));
        }
        Ok(())
    }
}

impl Drop for FillingDir<'_> {
    fn drop(&mut self) {
        if let (Some(entry), Some(dir), None) = (&self.entry, self.dir.get_mut(), self.export.failure.get()) {
            set_on_open(self.export.tree, entry, dir);
        }
    }
}

pub(super) fn write(tree: &PointTree<'_>, target: &Path, id: ExportId) -> Result<()> {
    let is_single = tree.top.attr.kind != FileKind::Directory;
    let names_the_file =
        is_single && !target.is_dir() && target.file_name() == Some(OsStr::from_bytes(&tree.top.path.name));
    let target = if names_the_file { Path::new(".").join(target).with_file_name("") } else { target.to_owned() };
    let (staging, target) = ExportStaging::open(&target, id, is_single)?;
    let mut export =
        DirectoryExport { tree, staging, making: [const { Mutex::new(()) }; 61], failure: OnceLock::new() };
    if is_single {
        export.note(&tree.top, export.place(&target, &tree.top));
    } else {
        export.fill(target.try_clone()?);
    }
    if is_single {
        export.staging.finish()?;
    }
    export.failure.take().map_or(Ok(()), Err).context("the export is unfinished")?;
    if !is_single && tree.is_complete() {
        export.staging.finish()?;
        set_on_open(tree, &tree.top, &target);
    }
    Ok(())
}

impl DirectoryExport<'_> {
    fn fill(&self, target: File) {
        let (queue, jobs) = mpsc::sync_channel::<(Arc<FillingDir<'_>>, Arc<File>, TreeEntry)>(WORKERS);
        let jobs = Mutex::new(jobs);
        let work = || {
            // The parent gets its attributes when its last job lets go of it.
            for (_parent, dir, entry) in
                std::iter::from_fn(|| jobs.lock().recv().ok()).filter(|_| self.failure.get().is_none())
            {
                self.note(&entry, self.place(&dir, &entry));
            }
        };
        std::thread::scope(|scope| {
            (0..WORKERS).for_each(|_| drop(scope.spawn(work)));
            let walked = FillingDir::new(self, target, 0, None).and_then(|top| {
                self.tree.walk(
                    top,
                    |parent, entry| {
                        ensure!(self.failure.get().is_none(), "a file has failed");
                        let above = parent.file()?;
                        if entry.attr.kind != FileKind::Directory {
                            let sent = queue.send((parent.clone(), above, entry));
                            return sent.ok().context("no thread is left").map(|()| None);
                        }
                        self.note(&entry, self.make_dir(&above, &entry)).map(|dir| parent.enter(dir, entry)).transpose()
                    },
                    |finished, parent| finished.leave(parent),
                )
            });
            if let Err(error) = walked {
                self.failure.get_or_init(|| error);
            }
            drop(queue);
        });
    }

    fn note<T>(&self, entry: &TreeEntry, done: Result<T>) -> Option<T> {
        let note = |error: anyhow::Error| match error.downcast_ref::<Errno>() {
            Some(errno) if REFUSALS.contains(errno) => self.tree.refused(entry, errno),
            _ => _ = self.failure.get_or_init(|| error.context(entry.shown())),
        };
        done.map_err(note).ok()
    }

    fn make_dir(&self, parent: &File, entry: &TreeEntry) -> Result<File> {
        let dir = enter(parent, &entry.path.name)?;
        if self.staging.is_resumed {
            let _ = fs::fchmod(&dir, Mode::RWXU); // if it stays read-only, its entries say so
        }
        self.tree.count(|counts| counts.entries += 1);
        Ok(dir)
    }

    /// Gives anything but a directory its name. One with several links stays in the staging directory until the end.
    fn place(&self, parent: &File, entry: &TreeEntry) -> Result<()> {
        let (attr, name, staging) = (&entry.attr, &entry.path.name[..], &self.staging.dir);
        if let Ok(found) = fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
            let kind = fs::FileType::from_raw_mode(attr.kind.mode_bits() as _); // 16 bits on macOS
            ensure!(self.staging.is_resumed && fs::FileType::from_raw_mode(found.st_mode) == kind, Errno::EXIST);
            if !self.is_intact(parent, name, entry)? {
                self.tree.refused(entry, "the file there differs from the restore point; remove it, and repeat");
                return Ok(());
            }
        } else if attr.nlink > 1 {
            let (_one, whole) = (self.making[attr.ino.0 as usize % self.making.len()].lock(), attr.ino.0.to_string());
            if fs::statat(staging, &whole, AtFlags::SYMLINK_NOFOLLOW).is_err()
                || !self.is_intact(staging, whole.as_bytes(), entry)?
            {
                let Some(draft) = self.make(entry)? else { return Ok(()) };
                fs::renameat(staging, draft, staging, &whole)?;
            }
            fs::linkat(staging, &whole, parent, name, AtFlags::empty())?;
        } else {
            let Some(draft) = self.make(entry)? else { return Ok(()) };
            match fs::renameat_with(staging, &draft, parent, name, RenameFlags::NOREPLACE) {
                Err(Errno::INVAL | Errno::NOTSUP) => fs::renameat(staging, &draft, parent, name)?, // NFS lacks the flag
                renamed => renamed?,
            }
        }
        self.tree.count(|counts| counts.entries += 1);
        Ok(())
    }

    /// Whether a file of an earlier run has the right bytes on the disk. Its writeback may have failed unseen.
    fn is_intact(&self, dir: &File, name: &[u8], entry: &TreeEntry) -> Result<bool> {
        if self.staging.is_resumed && entry.attr.kind == FileKind::Symlink {
            return Ok(fs::readlinkat(dir, name, Vec::new())?.as_bytes() == &self.tree.link_target(entry.attr.ino)?[..]);
        }
        if !self.staging.is_resumed || entry.attr.kind != FileKind::Regular {
            return Ok(true);
        }
        let file = open_own(dir, name)?;
        let before = file.metadata()?;
        // Pages whose writeback has failed stay in the cache as if they were written.
        #[cfg(target_os = "linux")]
        fs::fadvise(&file, 0, None, fs::Advice::DontNeed)?;
        let (mut is_same, mut found, mut end) = (before.len() == entry.attr.size, Vec::new(), 0);
        // If the point's file is damaged, that is reported, and this one may be the last copy.
        let is_read = self.tree.read(entry, true, |at, bytes| {
            found.resize(bytes.len(), 0);
            is_same &= is_zero(&file, end..at) && file.read_exact_at(&mut found, at).is_ok() && found == bytes;
            end = at + bytes.len() as u64;
            self.tree.count(|counts| counts.compared += bytes.len() as u64);
            Ok(())
        })?;
        is_same &= !is_read || is_zero(&file, end..entry.attr.size);
        let _ = file.set_times(FileTimes::new().set_accessed(before.accessed()?)); // a target may refuse times
        Ok(is_same)
    }

    /// Its name in the staging directory. None: it is left out, which is reported.
    fn make(&self, entry: &TreeEntry) -> Result<Option<String>> {
        let (staging, draft) = (&self.staging.dir, format!("{}.part", entry.attr.ino.0));
        let _ = fs::unlinkat(staging, &draft, AtFlags::empty()); // usually there is none
        match entry.attr.kind {
            FileKind::Regular => return self.make_file(entry, draft),
            FileKind::Symlink => fs::symlinkat(&self.tree.link_target(entry.attr.ino)?[..], staging, &draft)?,
            FileKind::CharDevice | FileKind::BlockDevice if !nix::unistd::geteuid().is_root() => {
                self.tree.lessened(entry, "only root makes devices");
                return Ok(None);
            }
            #[cfg(target_os = "linux")]
            kind => {
                let ((major, minor), kind) =
                    (super::tree::device(&entry.attr), fs::FileType::from_raw_mode(kind.mode_bits()));
                fs::mknodat(staging, &draft, kind, Mode::RUSR, fs::makedev(major, minor))?;
            }
            #[cfg(not(target_os = "linux"))]
            _ => return Err(Errno::NOTSUP.into()),
        }
        set_by_name(self.tree, entry, staging, &draft);
        Ok(Some(draft))
    }

    fn make_file(&self, entry: &TreeEntry, draft: String) -> Result<Option<String>> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let file = File::from(fs::openat(&self.staging.dir, &draft, flags, Mode::RUSR | Mode::WUSR)?);
        if !self.tree.read(entry, true, |at, bytes| write_through(&file, at, bytes))? {
            fs::unlinkat(&self.staging.dir, &draft, AtFlags::empty())?;
            return Ok(None);
        }
        file.set_len(entry.attr.size)?;
        set_on_open(self.tree, entry, &file);
        // A network file system reports failed writes only now.
        nix::unistd::close(file)?;
        Ok(Some(draft))
    }
}

/// Opens a file of an earlier run for reading, also if its mode denies that to its owner.
fn open_own(dir: &File, name: &[u8]) -> Result<File, Errno> {
    let open = || fs::openat(dir, name, OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty());
    match open() {
        Err(Errno::ACCESS) => {
            let mode = Mode::from_raw_mode(fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?.st_mode);
            fs::chmodat(dir, name, mode | Mode::RUSR, AtFlags::empty())?;
            let file = open();
            fs::chmodat(dir, name, mode, AtFlags::empty())?;
            file
        }
        file => file,
    }
    .map(File::from)
}

/// Whether a range of a file can be read, and has only zeros. Its holes are not read.
fn is_zero(file: &File, mut range: Range<u64>) -> bool {
    let mut found = Vec::new();
    while !range.is_empty() {
        range.start = match fs::seek(file, fs::SeekFrom::Data(range.start)) {
            Err(Errno::NXIO) => return true,
            data => data.unwrap_or(range.start).min(range.end), // not every file system knows its holes
        };
        found.resize((range.end - range.start).min(COMPARED_BYTES) as usize, 0);
        if file.read_exact_at(&mut found, range.start).is_err() || found.iter().any(|byte| *byte != 0) {
            return false;
        }
        range.start += found.len() as u64;
    }
    true
}

/// Starts the writeback of a large file early, so that the disk works during the download and not only after it.
fn write_through(file: &File, at: u64, bytes: &[u8]) -> std::io::Result<()> {
    file.write_all_at(bytes, at)?;
    #[cfg(target_os = "linux")]
    if at >> WRITEBACK_SHIFT != (at + bytes.len() as u64) >> WRITEBACK_SHIFT {
        let _ = fs::fadvise(file, 0, None, fs::Advice::DontNeed); // only a hint
    }
    Ok(())
}
