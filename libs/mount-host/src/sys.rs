//! The few system calls that no crate wraps safely: fds over sockets, pidfds, executables by fd. And the clock of the
//! processes that have no runtime.

use nix::sys::socket::{
    AddressFamily, Backlog, ControlMessage, ControlMessageOwned, MsgFlags, SockFlag, SockType, UnixAddr, accept4, bind,
    connect, getsockopt, listen, recvmsg, sendmsg, setsockopt, socket, socketpair,
    sockopt::{PeerCredentials, SendTimeout},
};
use nix::sys::time::TimeVal;
use std::{
    ffi::CStr,
    fs::File,
    io::{self, IoSlice, IoSliceMut},
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd},
        unix::fs::OpenOptionsExt,
    },
    path::{Path, PathBuf},
    process::Command,
};

/// The kernel passes at most this many fds with one message (SCM_MAX_FD); room for all of them, so that none can leak.
const KERNEL_FDS_MAX: usize = 253;
/// How long a listener may take to accept, and a peer to make room for a message.
const SEND_PATIENCE: TimeVal = TimeVal::new(1, 0);
/// Connections that may wait to be accepted.
const BACKLOG: i32 = 16;

/// A connected pair of sockets that keep message boundaries.
pub fn pair() -> io::Result<(OwnedFd, OwnedFd)> {
    Ok(socketpair(AddressFamily::Unix, SockType::SeqPacket, None, SockFlag::SOCK_CLOEXEC)?)
}

/// Address of the socket at `path`. A path that is too long for an address (107 bytes) leads through the directory's
/// descriptor, which must live until the address was used.
fn address(path: &Path) -> io::Result<(UnixAddr, Option<File>)> {
    if let Ok(address) = UnixAddr::new(path) {
        return Ok((address, None));
    }
    let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let dir = File::options().read(true).custom_flags(libc::O_PATH | libc::O_DIRECTORY).open(dir)?;
    let short = Path::new("/proc/self/fd").join(dir.as_raw_fd().to_string()).join(name);
    Ok((UnixAddr::new(&short)?, Some(dir)))
}

/// Listens at `path`, which must not exist. Non-blocking.
pub fn listener(path: &Path) -> io::Result<OwnedFd> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let fd = socket(AddressFamily::Unix, SockType::SeqPacket, flags, None)?;
    let (address, _dir) = address(path)?;
    bind(fd.as_raw_fd(), &address)?;
    listen(&fd, Backlog::new(BACKLOG)?)?;
    Ok(fd)
}

/// Connects to the listener at `path`. WouldBlock when it does not accept any more (a stopped process whose backlog is
/// full); the same for messages when it does not read.
pub fn connect_to(path: &Path) -> io::Result<OwnedFd> {
    let fd = socket(AddressFamily::Unix, SockType::SeqPacket, SockFlag::SOCK_CLOEXEC, None)?;
    setsockopt(&fd, SendTimeout, &SEND_PATIENCE)?; // holds for connect(2), too
    let (address, _dir) = address(path)?;
    connect(fd.as_raw_fd(), &address)?;
    Ok(fd)
}

/// The next connection of a listener; None when no process waits.
pub fn accept(listener: BorrowedFd<'_>) -> io::Result<Option<OwnedFd>> {
    match accept4(listener, SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK) {
        Ok(fd) => Ok(Some(fd)),
        Err(nix::errno::Errno::EAGAIN | nix::errno::Errno::ECONNABORTED | nix::errno::Errno::EINTR) => Ok(None),
        Err(e) => Err(e.into()),
    }
}

/// Process and user at the other end.
pub fn peer(fd: BorrowedFd<'_>) -> io::Result<(u32, u32)> {
    let who = getsockopt(&fd, PeerCredentials)?;
    Ok((u32::try_from(who.pid()).unwrap_or(0), who.uid()))
}

/// Sends one message with fds; never raises SIGPIPE.
pub fn send(fd: BorrowedFd<'_>, bytes: &[u8], fds: &[BorrowedFd<'_>]) -> io::Result<()> {
    let raw: Vec<RawFd> = fds.iter().map(AsRawFd::as_raw_fd).collect();
    let rights = [ControlMessage::ScmRights(&raw)];
    let control = if raw.is_empty() { &rights[..0] } else { &rights[..] };
    let sent = sendmsg::<()>(fd.as_raw_fd(), &[IoSlice::new(bytes)], control, MsgFlags::MSG_NOSIGNAL, None)?;
    if sent == bytes.len() { Ok(()) } else { Err(io::Error::other("a message was cut")) }
}

/// Receives one message into `buffer` with its fds; (0, none) when the other end has closed.
pub fn receive(fd: BorrowedFd<'_>, buffer: &mut [u8]) -> io::Result<(usize, Vec<OwnedFd>)> {
    let mut control = nix::cmsg_space!([RawFd; KERNEL_FDS_MAX]);
    let mut parts = [IoSliceMut::new(buffer)];
    let message = recvmsg::<()>(fd.as_raw_fd(), &mut parts, Some(&mut control), MsgFlags::MSG_CMSG_CLOEXEC)?;
    let mut fds = Vec::new();
    for c in message.cmsgs()? {
        if let ControlMessageOwned::ScmRights(raw) = c {
            fds.extend(raw.into_iter().map(own));
        }
    }
    if message.flags.contains(MsgFlags::MSG_TRUNC) {
        return Err(io::Error::other("a message is longer than the limit"));
    }
    Ok((message.bytes, fds))
}

#[allow(unsafe_code)]
fn own(fd: RawFd) -> OwnedFd {
    // SAFETY: the kernel has just made this fd for us (accept, SCM_RIGHTS, pidfd_open); no other code knows it.
    unsafe { OwnedFd::from_raw_fd(fd) }
}

/// An fd that becomes readable when the process ends; close-on-exec.
#[allow(unsafe_code)]
pub fn pidfd(pid: u32) -> io::Result<OwnedFd> {
    // SAFETY: takes two integers and touches no memory of ours.
    let fd = unsafe { libc::syscall(libc::SYS_pidfd_open, libc::c_long::from(pid), 0 as libc::c_long) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    RawFd::try_from(fd).map(own).map_err(io::Error::other)
}

/// SIGKILL through a pidfd: never hits another process that got the number.
#[allow(unsafe_code)]
pub fn kill(pidfd: BorrowedFd<'_>) -> io::Result<()> {
    let none = std::ptr::null::<libc::siginfo_t>();
    // SAFETY: a null siginfo is allowed; the fd is open while borrowed.
    let r = unsafe { libc::syscall(libc::SYS_pidfd_send_signal, pidfd.as_raw_fd(), libc::SIGKILL, none, 0) };
    if r < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Whether the process behind a pidfd has ended.
pub fn ended(pidfd: BorrowedFd<'_>) -> bool {
    readiness(pidfd, nix::poll::PollFlags::POLLIN, 0).is_some_and(|f| f.contains(nix::poll::PollFlags::POLLIN))
}

/// Whether the kernel connection behind a /dev/fuse fd is gone (unmounted or aborted). Never touches the mount.
pub fn connection_gone(fuse: BorrowedFd<'_>) -> bool {
    readiness(fuse, nix::poll::PollFlags::empty(), 0).is_some_and(|f| f.contains(nix::poll::PollFlags::POLLERR))
}

/// Waits up to `ms` for one fd; None when nothing happened.
pub fn readiness(fd: BorrowedFd<'_>, events: nix::poll::PollFlags, ms: u16) -> Option<nix::poll::PollFlags> {
    let mut one = [nix::poll::PollFd::new(fd, events)];
    match nix::poll::poll(&mut one, nix::poll::PollTimeout::from(ms)) {
        Ok(n) if n > 0 => one[0].revents(),
        _ => None,
    }
}

/// Waits until an fd can be read, or its connection is gone; a signal may end the wait earlier.
pub fn wait_readable(fd: BorrowedFd<'_>) {
    let mut one = [nix::poll::PollFd::new(fd, nix::poll::PollFlags::POLLIN)];
    let _ = nix::poll::poll(&mut one, nix::poll::PollTimeout::NONE); // the next read says what is wrong
}

/// When a process started (clock ticks since boot): with the pid it names the process for good. None when it is gone.
pub fn start_time(pid: u32) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name in parentheses may hold anything; the fields after it are numbers. State is field 3, this is 22.
    let mut rest = text.rsplit_once(')')?.1.split_ascii_whitespace();
    if matches!(rest.next()?, "Z" | "X") {
        return None;
    }
    rest.nth(18)?.parse().ok()
}

/// Heaps that glibc's allocator may keep beside each other in a process of a mount. Its own rule is eight for each
/// core. Each keeps its gaps, and all of them together took a client beyond its memory limit.
const HEAPS: (&str, &str) = ("MALLOC_ARENA_MAX", "2");

/// A command that runs the executable behind `exe`, even when its file was replaced or deleted meanwhile.
pub fn command(exe: BorrowedFd<'_>) -> Command {
    use std::os::unix::process::CommandExt;
    let mut c = Command::new(PathBuf::from(format!("/proc/self/fd/{}", exe.as_raw_fd())));
    c.arg0("fusefs");
    if std::env::var_os(HEAPS.0).is_none() {
        c.env(HEAPS.0, HEAPS.1); // else the user knows better
    }
    c
}

/// Opens an executable for [`command`].
pub fn executable(path: &Path) -> io::Result<OwnedFd> {
    use nix::{fcntl::OFlag, sys::stat::Mode};
    Ok(nix::fcntl::open(path, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())?)
}

/// Milliseconds on a clock that only runs while the machine does.
pub(crate) fn now_ms() -> u64 {
    let now = nix::time::clock_gettime(nix::time::ClockId::CLOCK_MONOTONIC);
    now.map_or(0, |t| t.tv_sec().max(0) as u64 * 1000 + t.tv_nsec().max(0) as u64 / 1_000_000)
}

/// The name that ps and /proc show for this process (started through an fd it would be a number).
pub fn name_process(name: &CStr) {
    let _ = nix::sys::prctl::set_name(name); // cosmetic
}

/// An anonymous file, which lives as long as any fd of it.
pub fn memfd(name: &CStr) -> io::Result<OwnedFd> {
    Ok(nix::sys::memfd::memfd_create(name, nix::sys::memfd::MFdFlags::MFD_CLOEXEC)?)
}

/// A second fd of the same open file.
pub fn duplicate(fd: impl AsFd) -> io::Result<OwnedFd> {
    fd.as_fd().try_clone_to_owned()
}

/// Closes all fds that the process inherited, except its standard streams. Among them may be a file that an application
/// has open on the mount: closing it would flush it, and the flush would wait for this very process. Call it first in
/// `main`, before any fd of ours exists.
#[allow(unsafe_code)]
pub fn close_inherited() {
    // SAFETY: nothing in this process has opened these, so no owner of an fd loses it.
    let _ = unsafe { libc::syscall(libc::SYS_close_range, 3 as libc::c_uint, libc::c_uint::MAX, 0 as libc::c_uint) };
}

/// Takes the standard input away from this process (it becomes /dev/null) and returns it.
pub fn take_stdin() -> io::Result<OwnedFd> {
    let taken = duplicate(io::stdin())?;
    let null = std::fs::File::open("/dev/null")?;
    nix::unistd::dup2_stdin(null)?;
    Ok(taken)
}

/// The number under which the kernel knows a file of a FUSE mount, whatever stat shows. A symbolic link is not
/// followed.
#[allow(unsafe_code)]
pub fn fuse_node(path: &Path) -> io::Result<u64> {
    /// FILEID_INO64_GEN: the upper and the lower half of the number, and a generation.
    const NUMBER_AND_GENERATION: u32 = 0x81;
    let name = std::ffi::CString::new(path.as_os_str().as_encoded_bytes())?;
    // A `struct file_handle`: bytes of room, kind, and that room.
    let (mut handle, mut mount): ([u32; 5], libc::c_int) = ([12, 0, 0, 0, 0], 0);
    let (place, no_flags): (_, libc::c_int) = (handle.as_mut_ptr(), 0);
    // SAFETY: the kernel reads the path, and writes one integer, and as much of the handle as its first word says.
    let done = unsafe {
        libc::syscall(libc::SYS_name_to_handle_at, libc::AT_FDCWD, name.as_ptr(), place, &raw mut mount, no_flags)
    };
    match handle {
        _ if done != 0 => Err(io::Error::last_os_error()),
        [_, NUMBER_AND_GENERATION, upper, lower, _] => Ok(u64::from(upper) << 32 | u64::from(lower)),
        _ => Err(io::ErrorKind::Unsupported.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processes_of_a_mount_get_few_heaps() {
        let exe = executable(Path::new("/bin/true")).unwrap();
        let started = command(exe.as_fd());
        let limited = started.get_envs().any(|(name, value)| name == HEAPS.0 && value.is_some_and(|v| v == HEAPS.1));
        assert!(limited || std::env::var_os(HEAPS.0).is_some());
    }
}
