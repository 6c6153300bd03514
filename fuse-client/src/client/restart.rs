//! The last resort: a client whose keeper and supervisor were both killed starts them again, from its own copies.

use fusefs_mount_host::{
    dirs::keeper_socket,
    items::names,
    keeper::{Channel, KeptItem, protocol::Message},
    sys,
};
use std::{
    ffi::OsString,
    fs::File,
    io,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::process::CommandExt,
    },
    path::Path,
    process::{Command, Stdio},
};

/// What this process can give back besides what it wrote itself.
pub(crate) struct ClientCopies {
    /// Items as the keeper had them.
    pub items: Vec<(String, KeptItem)>,
    /// Journal files. Never duplicated here: closing a duplicate would free the journal's lock.
    pub journal: &'static [File],
}

/// Starts a keeper, hands it everything, and starts a supervisor that adopts this process. Until the supervisor has
/// said itself how to restart it, the keeper does it with the same arguments. `own` = what the client wrote.
pub(crate) fn restart_both<'a>(
    runtime: &Path,
    copies: &ClientCopies,
    own: impl Iterator<Item = (&'a String, &'a Vec<u8>)>,
) -> io::Result<()> {
    let exe = sys::executable(Path::new("/proc/self/exe"))?;
    let (ours, theirs) = sys::pair()?;
    let mut keeper = sys::command(exe.as_fd());
    keeper.arg("keeper").arg("--socket").arg(keeper_socket(runtime));
    start(keeper.stdin(Stdio::from(theirs)))?;
    let keeper = Channel::new(ours);
    for (name, item) in &copies.items {
        keeper.put(name, item)?;
    }
    // The client of an upgrade has the item from before it.
    lend(&keeper, names::BINARY, exe.as_fd())?;
    for (n, file) in copies.journal.iter().enumerate() {
        lend(&keeper, &format!("{}{n}", names::JOURNAL), file.as_fd())?;
    }
    for (name, bytes) in own {
        keeper.put(name, &KeptItem { bytes: bytes.clone(), fd: None })?;
    }
    let supervisor = start(sys::command(exe.as_fd()).args(supervisor_args()).stdin(Stdio::null()))?;
    keeper.watch(supervisor.as_fd(), exe.as_fd(), None, &supervisor_args())
}

/// Starts a supervisor that adopts this process from a living keeper. It ends if the mount has a supervisor already.
pub(crate) fn start_supervisor() -> io::Result<()> {
    let exe = sys::executable(Path::new("/proc/self/exe"))?;
    start(sys::command(exe.as_fd()).args(supervisor_args()).stdin(Stdio::null())).map(drop)
}

/// The client's arguments are `client`, the runtime directory, how to log, and text for users. All but the first are
/// the supervisor's, too.
fn supervisor_args() -> Vec<OsString> {
    std::iter::once("adopt".into()).chain(std::env::args_os().skip(2)).collect()
}

/// Starts a process that only a thread here waits for: keeper and supervisor outlive this client, or restart each
/// other. Returns its pidfd.
fn start(command: &mut Command) -> io::Result<OwnedFd> {
    let mut child = command.stdout(Stdio::null()).process_group(0).spawn()?;
    let pidfd = sys::pidfd(child.id())?;
    std::thread::Builder::new().name("reap".into()).spawn(move || child.wait())?;
    Ok(pidfd)
}

fn lend(keeper: &Channel, name: &str, fd: BorrowedFd<'_>) -> io::Result<()> {
    match keeper.call(&Message::Put { name: name.into(), bytes: Vec::new() }, &[fd])?.0 {
        Message::Ok => Ok(()),
        _ => Err(io::Error::other(format!("the keeper refused the item {name}"))),
    }
}
