//! What a program does to a path, with the same system calls on a mount and in a local directory.

use fusefs_chaos_tests::replay::Rng;
use nix::{
    errno::Errno,
    fcntl::{FcntlArg, fcntl},
    sys::wait::{WaitPidFlag, WaitStatus, waitpid},
    unistd::Pid,
};
use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, Write},
    os::{fd::IntoRawFd, unix::fs::MetadataExt},
    path::Path,
};

/// Names that only make a directory large begin with this.
pub const FILLER: &str = "filler";

/// Bytes that follow from a number.
#[derive(Clone, Copy, Debug)]
pub struct Data {
    pub id: u64,
    pub len: usize,
}

impl Data {
    pub fn bytes(self) -> Vec<u8> {
        Rng::new(self.id, 0).bytes(self.len)
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Writing {
    Truncating,
    Appending,
    InPlace,
    Exclusive,
    Mapped,
}

#[derive(Clone, Copy, Debug)]
pub enum Locking {
    Flock,
    OpenFile,
    Process,
}

/// What is done to a path.
#[derive(Clone, Debug)]
pub enum Call {
    Read,
    Stat,
    /// With a `stat` of the entries as they come.
    List,
    Write(Writing, Data),
    Truncate(i64),
    Rename(String),
    Link(String),
    Unlink,
    Mkdir,
    Rmdir,
    /// Opens, locks without waiting, and closes.
    TryLock(Locking),
}

#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    Done,
    Bytes { len: usize, sum: u32 },
    File { len: u64 },
    Directory,
    Names { names: BTreeSet<String>, fillers: usize },
}

pub type Outcome = Result<Answer, Errno>;

impl Call {
    /// `syncs`: a write ends with fsync.
    pub fn run(&self, root: &Path, path: &str, syncs: bool) -> Outcome {
        let path = &root.join(path);
        let done = |result: io::Result<()>| result.map(|()| Answer::Done);
        let outcome = match self {
            Call::Read => fs::read(path).map(|all| Answer::Bytes { len: all.len(), sum: crc32c::crc32c(&all) }),
            Call::Stat => fs::metadata(path).map(|found| describe(&found)),
            Call::List => list(path),
            Call::Write(how, data) => done(write(path, *how, &data.bytes(), syncs)),
            Call::Truncate(len) => done(nix::unistd::truncate(path, *len).map_err(Into::into)),
            Call::Rename(to) => done(fs::rename(path, root.join(to))),
            Call::Link(to) => done(fs::hard_link(path, root.join(to))),
            Call::Unlink => done(fs::remove_file(path)),
            Call::Mkdir => done(fs::create_dir(path)),
            Call::Rmdir => done(fs::remove_dir(path)),
            Call::TryLock(how) => done(open_or_create(path).and_then(|file| try_lock(&file, *how))),
        };
        outcome.map_err(|error| Errno::from_raw(error.raw_os_error().unwrap_or(0)))
    }
}

pub fn describe(found: &fs::Metadata) -> Answer {
    if found.is_dir() { Answer::Directory } else { Answer::File { len: found.size() } }
}

pub fn open_or_create(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).create(true).truncate(false).open(path)
}

fn list(dir: &Path) -> io::Result<Answer> {
    let (mut names, mut fillers) = (BTreeSet::new(), 0);
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with(FILLER) {
            fillers += 1;
        } else if !names.insert(name) {
            return Err(Errno::ENOTUNIQ.into());
        } else {
            entry.metadata()?;
        }
    }
    Ok(Answer::Names { names, fillers })
}

pub fn write(path: &Path, how: Writing, bytes: &[u8], syncs: bool) -> io::Result<()> {
    let mut file = match how {
        Writing::Truncating => File::create(path)?,
        Writing::Appending => File::options().append(true).create(true).open(path)?,
        Writing::InPlace => File::options().write(true).open(path)?,
        Writing::Exclusive => File::create_new(path)?,
        Writing::Mapped => return write_mapped(path, bytes),
    };
    file.write_all(bytes)?;
    if syncs {
        file.sync_all()?;
    }
    Ok(nix::unistd::close(file)?)
}

/// ftruncate, mmap, close, store, munmap, in a child with an address space of its own.
///
/// munmap locks the address space until the mount has taken the pages. In this process that would stop the relays
/// through which the mount reaches its servers. The child shares the descriptors: copies would keep others' files open.
#[allow(unsafe_code)] // a mapping has no safe interface
fn write_mapped(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let (file, len, access) = (open_or_create(path)?, bytes.len(), libc::PROT_READ | libc::PROT_WRITE);
    file.set_len(len as u64)?;
    // SAFETY: like fork. The child only makes system calls and copies bytes, and never returns.
    let child =
        Errno::result(unsafe { libc::syscall(libc::SYS_clone, libc::CLONE_FILES, 0usize, 0usize, 0usize, 0usize) })?;
    let fd = file.into_raw_fd(); // the child closes it
    if child == 0 {
        // SAFETY: a new mapping of `len` bytes of a file that is as long. It is checked, and unmapped once.
        unsafe {
            let start = libc::mmap(std::ptr::null_mut(), len, access, libc::MAP_SHARED, fd, 0);
            let errno = Errno::last_raw();
            libc::close(fd);
            if start == libc::MAP_FAILED {
                libc::_exit(errno);
            }
            std::ptr::copy_nonoverlapping(bytes.as_ptr(), start.cast(), len);
            libc::munmap(start, len);
            libc::_exit(0);
        }
    }
    match waitpid(Pid::from_raw(child as libc::pid_t), Some(WaitPidFlag::__WALL))? {
        WaitStatus::Exited(_, 0) => Ok(()),
        WaitStatus::Exited(_, errno) => Err(io::Error::from_raw_os_error(errno)),
        status => Err(io::Error::other(format!("a store through a mapping ended with {status:?}"))),
    }
}

/// An exclusive lock on a whole file.
pub const WHOLE: libc::flock =
    libc::flock { l_type: libc::F_WRLCK as i16, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 };

pub fn try_lock(file: &File, how: Locking) -> io::Result<()> {
    match how {
        Locking::Flock => rustix::fs::flock(file, rustix::fs::FlockOperation::NonBlockingLockExclusive)?,
        Locking::OpenFile => _ = fcntl(file, FcntlArg::F_OFD_SETLK(&WHOLE))?,
        Locking::Process => _ = fcntl(file, FcntlArg::F_SETLK(&WHOLE))?,
    }
    Ok(())
}
