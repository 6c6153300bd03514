//! A process that has the kernel drop pages of files, in place of the client.
//!
//! The kernel locks each page that it drops, and waits for a read or write of that page which is under way. Only the
//! reply ends this wait, not even SIGKILL does. So a client that is killed while it waits there stays until its
//! successor sends the reply, and the successor waits for the journal, which the dead client holds: for ever. This
//! process has nothing that a successor needs, and little memory. It ends when its client has ended.

use super::withheld;
use fusefs_mount_host::sys;
use futures::{channel::oneshot, executor::block_on};
use nix::sys::socket::{self, MsgFlags, Shutdown, shutdown};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    fs::File,
    io,
    os::{
        fd::{AsFd, AsRawFd, OwnedFd},
        unix::process::CommandExt,
    },
    path::Path,
    process::{Child, Stdio},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

/// The first word on the command line of this process.
const WORD: &str = "page-dropper";
/// Bytes of the number that a request and its reply have.
const NUMBER: usize = 8;
/// Most bytes of a message for the kernel, with a name.
const MESSAGE_MAX: usize = 64 + 256;
/// Messages that the kernel has at a time. The others wait in the socket.
const THREADS_MAX: usize = 256;
/// Each thread needs little more than a message.
const STACK: usize = 64 << 10;

/// Runs this process if the command line asks for it, and returns false otherwise. First thing in `main`.
pub fn run_if_asked() -> bool {
    if std::env::args_os().nth(1).is_none_or(|word| word != WORD) {
        return false;
    }
    sys::close_inherited();
    sys::name_process(c"fusefs-pages");
    let (client, kernel) = (sys::take_stdin(), sys::duplicate(io::stdout()));
    if let (Ok(client), Ok(kernel)) = (client, kernel) {
        let (idle, threads) = (AtomicUsize::new(0), AtomicUsize::new(1));
        Arc::new(Served { client, kernel: File::from(kernel), idle, threads }).serve();
    }
    true
}

struct Served {
    client: OwnedFd,
    kernel: File,
    /// Threads that wait for a request.
    idle: AtomicUsize,
    threads: AtomicUsize,
}

impl Served {
    /// Serves requests until the client has ended. Before a thread goes to the kernel it makes sure that another one
    /// listens.
    fn serve(self: &Arc<Self>) {
        let mut query = [0; NUMBER + MESSAGE_MAX];
        loop {
            self.idle.fetch_add(1, Ordering::AcqRel);
            let received = sys::receive(self.client.as_fd(), &mut query);
            let last = self.idle.fetch_sub(1, Ordering::AcqRel) == 1;
            let len = match received {
                Ok((len, _)) if len > NUMBER => len,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => continue,
                _ => std::process::exit(0), // with all threads: their client has ended
            };
            if last && self.threads.fetch_add(1, Ordering::AcqRel) < THREADS_MAX {
                let next = self.clone();
                // If it fails, this thread comes back.
                let _ = thread::Builder::new().stack_size(STACK).spawn(move || next.serve());
            }
            let error = match withheld::write(&self.kernel, &query[NUMBER..len]) {
                Ok(()) => 0,
                Err(e) => e.raw_os_error().unwrap_or(libc::EIO),
            };
            let reply = [&query[..NUMBER], &error.to_ne_bytes()].concat();
            let _ = sys::send(self.client.as_fd(), &reply, &[]); // fails when the client has ended
        }
    }
}

/// The client's side. The process is started with the first message.
pub(super) struct PageDropper {
    kernel: OwnedFd,
    running: Mutex<Option<Arc<Running>>>,
}

struct Running {
    socket: OwnedFd,
    asked: Mutex<DropsAsked>,
}

#[derive(Default)]
struct DropsAsked {
    last: u64,
    /// The process has ended.
    over: bool,
    waiting: HashMap<u64, oneshot::Sender<io::Result<()>>>,
}

impl PageDropper {
    /// `kernel`: the connection.
    pub fn new(kernel: OwnedFd) -> PageDropper {
        PageDropper { kernel, running: Mutex::new(None) }
    }

    /// Has the process write a message to the kernel, and waits as long as that takes. When the process has died, a new
    /// one gets the message once more: pages may be dropped twice. None when there is no process that could.
    pub fn send(&self, message: &[u8]) -> Option<io::Result<()>> {
        for _ in 0..2 {
            let process = self.process().inspect_err(|error| tracing::warn!(%error, "starting the process for pages"));
            if let Some(Ok(sent)) = process.ok()?.ask(message, MsgFlags::empty()).map(block_on) {
                return Some(sent);
            }
        }
        None
    }

    /// As [`PageDropper::send`] without a blocked thread, whose two wake-ups would delay each append that drops a
    /// follower's page. None: the process is not running or has no room, so the caller must use `send`.
    pub async fn try_send(&self, message: &[u8]) -> Option<io::Result<()>> {
        let process = self.running.try_lock()?.clone()?;
        process.ask(message, MsgFlags::MSG_DONTWAIT)?.await.ok()
    }

    fn process(&self) -> io::Result<Arc<Running>> {
        let mut running = self.running.lock();
        if let Some(process) = running.as_ref().filter(|process| !process.asked.lock().over) {
            return Ok(process.clone());
        }
        let (ours, theirs) = sys::pair()?;
        let exe = sys::executable(Path::new("/proc/self/exe"))?;
        let mut command = sys::command(exe.as_fd());
        command.arg(WORD).stdin(Stdio::from(theirs)).stdout(Stdio::from(self.kernel.try_clone()?));
        let child = command.process_group(0).current_dir("/").spawn()?;
        let process = Arc::new(Running { socket: ours, asked: Mutex::default() });
        let listening = process.clone();
        thread::Builder::new().name("pages".into()).spawn(move || listening.listen(child))?;
        Ok(running.insert(process).clone())
    }
}

impl Drop for PageDropper {
    fn drop(&mut self) {
        if let Some(process) = self.running.lock().take() {
            let _ = shutdown(process.socket.as_raw_fd(), Shutdown::Both); // fails when the process has ended
        }
    }
}

impl Running {
    /// Sends a message, and returns the channel for the kernel's result, which closes if the process ends first.
    fn ask(&self, message: &[u8], flags: MsgFlags) -> Option<oneshot::Receiver<io::Result<()>>> {
        let (sender, reply) = oneshot::channel();
        let number = {
            let mut asked = self.asked.lock();
            if asked.over {
                return None;
            }
            asked.last += 1;
            let number = asked.last;
            asked.waiting.insert(number, sender);
            number
        };
        let query = [&number.to_ne_bytes(), message].concat();
        if let Err(error) = socket::send(self.socket.as_raw_fd(), &query, flags | MsgFlags::MSG_NOSIGNAL) {
            tracing::debug!(%error, "the process that drops pages");
            self.asked.lock().waiting.remove(&number);
            return None;
        }
        Some(reply)
    }

    /// Passes replies on until the process has ended.
    fn listen(&self, mut child: Child) {
        let mut reply = [0; NUMBER + 4];
        loop {
            match sys::receive(self.socket.as_fd(), &mut reply) {
                Ok((len, _)) if len == reply.len() => {
                    let (number, error) = reply.split_at(NUMBER);
                    let number = u64::from_ne_bytes(number.try_into().unwrap_or_default());
                    let error = i32::from_ne_bytes(error.try_into().unwrap_or_default());
                    if let Some(waiting) = self.asked.lock().waiting.remove(&number) {
                        let sent = if error == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(error)) };
                        let _ = waiting.send(sent); // its caller may have stopped waiting
                    }
                }
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                _ => break,
            }
        }
        let waiting = {
            let mut asked = self.asked.lock();
            asked.over = true;
            std::mem::take(&mut asked.waiting)
        };
        drop(waiting); // their senders ask a new process
        let _ = child.wait();
    }
}
