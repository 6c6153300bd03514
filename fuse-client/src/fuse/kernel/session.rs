//! A served connection: settings, start, end.

use super::decode::KernelMessage;
use super::encode::Root;
use super::init::{InitRecord, resend};
use super::live::{self, Counter, LiveServer};
use super::locks::Locks;
use super::notify::Notifier;
use super::reader;
use super::reply::KernelLink;
use super::run::Job;
use super::server::KernelServer;
use super::slots::{Recovery, Slots};
use super::stats::ServeStats;
use crate::vfs::Vfs;
use fusefs_mount_host::{point::default_readers, sys::connection_gone};
use parking_lot::Mutex;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

/// Number of the first request of a connection, as the kernel counts (`FUSE_REQ_ID_STEP`).
const INIT_UNIQUE: u64 = 2;

/// How often idle slots are looked for.
const PUNCH_INTERVAL: Duration = Duration::from_secs(2);

/// Knobs of [`serve`].
pub struct ServeSettings {
    /// Threads that read requests, at least 1.
    pub readers: usize,
    /// Operations that wait fail with EIO after this long; None waits as long as it takes.
    pub io_timeout: Option<Duration>,
    /// See [`Recovery`].
    pub recovery: Recovery,
    /// Where lock requests go; only if INIT asked for them ([`super::InitOptions::locks`]).
    pub locks: Option<Arc<dyn Locks>>,
    /// An application in a foreign pid namespace that was interrupted in the middle of a change waits this much longer
    /// (PROTOCOL 39).
    pub close_timeout: Duration,
    /// An interrupted query waits this much longer for its reply before it ends with EINTR.
    pub interrupt_patience: Duration,
    /// The mount was made in another pid namespace, or may have been. The kernel gives numbers of processes as they are
    /// there, so they say nothing here.
    pub foreign_pids: bool,
}

impl ServeSettings {
    /// Defaults.
    pub fn new(recovery: Recovery) -> ServeSettings {
        ServeSettings {
            readers: default_readers(),
            io_timeout: None,
            recovery,
            locks: None,
            close_timeout: Duration::from_secs(30),
            interrupt_patience: Duration::from_secs(1),
            foreign_pids: false,
        }
    }
}

/// A connection that is being served. Dropping it changes nothing: the threads serve until the unmount.
pub struct Serving {
    server: Arc<KernelServer>,
    readers: Vec<JoinHandle<io::Result<()>>>,
}

/// Serves a connection until it is unmounted, with threads of its own that read and `runtime` for what has to wait.
///
/// `resumed`: another client process served this connection before; what it read and did not reply to comes first.
/// `init` is what [`super::handshake`] returned, in this process or an earlier one. An error means that nothing was
/// read yet: an INIT record of another format, or a kernel without RESEND.
pub fn serve(
    fd: OwnedFd,
    init: InitRecord,
    resumed: bool,
    vfs: Arc<Vfs>,
    runtime: Handle,
    settings: ServeSettings,
) -> io::Result<Serving> {
    let negotiated = init.open()?;
    if !negotiated.posix_acl {
        vfs.refuse_acls();
    }
    if negotiated.clears_privileges {
        vfs.trust_privilege_flags();
    }
    if negotiated.maps_direct_handles() {
        vfs.allow_direct_mappings();
    }
    let link = Arc::new(KernelLink::new(fd));
    let slots = match settings.recovery {
        Recovery::Resend => None,
        Recovery::Slots(file) => Some(Slots::open(file)?),
    };
    let by_resend = resumed && slots.is_none();
    let readers = settings.readers.max(1);
    let server = Arc::new(KernelServer {
        root: Root(vfs.settings().root, vfs.settings().users, vfs.settings().inode32),
        generations: super::encode::Generations((vfs.open.epoch().0 > 0).then(|| vfs.open.clone())),
        vfs,
        runtime,
        link,
        negotiated,
        slots,
        locks: settings.locks,
        io_timeout: settings.io_timeout,
        close_timeout: settings.close_timeout,
        interrupt_patience: settings.interrupt_patience,
        foreign_pids: settings.foreign_pids,
        in_flight: Arc::default(),
        poisoned: CancellationToken::new(),
        is_poisoned: AtomicBool::new(false),
        resuming: AtomicBool::new(by_resend),
        standby: Default::default(),
        resume: Mutex::new(()),
        readers_left: AtomicUsize::new(readers),
        ended: CancellationToken::new(),
    });
    // Before the first read: what this process reads must not be asked for again.
    if by_resend && server.link.write(&resend()).is_err() {
        // Newer kernels take this only after the reply to INIT. So an earlier process died before it sent that.
        let replied = server.link.write(&server.negotiated.reply(INIT_UNIQUE));
        // Or it died after the unmount. Then the readers end at once, and this process flushes the journal.
        if !connection_gone(server.link.device.as_fd()) {
            replied?;
        }
    }
    if resumed {
        server.serve_again()?;
    }
    server.punch_regularly();
    let readers = (0..readers).map(|i| reader::start(server.clone(), i)).collect::<io::Result<_>>()?;
    Ok(Serving { server, readers })
}

impl KernelServer {
    /// Finishes what lies in the slots. Everything is registered before the first of it runs.
    fn serve_again(self: &Arc<Self>) -> io::Result<()> {
        let Some(slots) = &self.slots else { return Ok(()) };
        let _inside = self.runtime.enter();
        let mut admitted: Vec<(KernelMessage<'_>, Job)> = Vec::new();
        for mut held in slots.occupied()? {
            if let Some(reply) = held.kept_reply() {
                // ENOENT when the kernel had it already.
                let _ = self.link.write(reply);
                self.link.stats.add(&self.link.stats.rewritten);
                held.release();
                continue;
            }
            self.link.stats.add(&self.link.stats.reserved);
            #[allow(unsafe_code)]
            // SAFETY: the place is released by the reply only, which `dispatch` gives after its last look at the
            // message.
            let message = unsafe { held.message_apart() };
            admitted.extend(reader::admit(self, message, Some(held), true));
        }
        self.vfs.resumed();
        for (message, job) in admitted {
            reader::serve(self, job, &message);
        }
        Ok(())
    }

    fn punch_regularly(self: &Arc<Self>) {
        let Some(slots) = self.slots.clone() else { return };
        let ended = self.ended.clone();
        drop(self.runtime.spawn(async move {
            let mut turn = tokio::time::interval(PUNCH_INTERVAL);
            while ended.run_until_cancelled(turn.tick()).await.is_some() {
                slots.punch_idle();
            }
        }));
    }
}

impl Serving {
    /// Waits until the file system has been unmounted, by this process or another one. It is no error if a reader fails
    /// and the others go on.
    ///
    /// An error means that a reader has failed and all have ended, although the kernel connection lives: what was read
    /// gets no reply, so that the next process receives it.
    pub fn wait(self) -> io::Result<()> {
        let mut result = Ok(());
        for reader in self.readers {
            let ended =
                reader.join().unwrap_or_else(|_| Err(io::Error::other("a thread that reads requests panicked")));
            result = result.and(ended);
        }
        let link = &self.server.link;
        if result.is_err() && connection_gone(link.device.as_fd()) {
            tracing::warn!(error = ?result.err(), "a thread that read requests had ended before the unmount");
            return Ok(());
        }
        if result.is_err() {
            link.abandoned.store(true, Ordering::Release);
        }
        result
    }

    /// Sends notifications to this kernel.
    pub fn notifier(&self) -> Notifier {
        let server = &self.server;
        Notifier { link: server.link.clone(), root: server.root, runtime: server.runtime.clone(), dropper: None }
    }

    /// Counters.
    pub fn stats(&self) -> &ServeStats {
        &self.server.link.stats
    }

    /// The same counters, to be read after [`Serving::wait`], too.
    pub(crate) fn shared_stats(&self) -> Arc<ServeStats> {
        self.server.link.stats.clone()
    }

    /// Counts the mount, also after [`Serving::wait`]. `takeovers`: client processes before this one.
    pub(crate) fn counter(&self, takeovers: u64) -> Counter {
        live::counter(&self.server, takeovers)
    }

    /// Serves other commands that query, in the mount's runtime directory, what it is doing, until the returned value
    /// is dropped.
    pub(crate) fn listen(&self, counter: Counter, runtime: &Path) -> io::Result<LiveServer> {
        live::listen(&self.server, counter, runtime)
    }

    /// Requests that wait in the runtime now.
    pub fn waiting(&self) -> usize {
        self.server.in_flight.len()
    }

    /// The mount cannot go on: every request, also those that wait, gets ESTALE from now on (PROTOCOL 41).
    pub fn poison(&self) {
        self.server.poison();
    }

    /// Plays dead, for tests of the resumption: no more replies are sent, and each reader ends with the next request
    /// that it reads, which gets no reply either, as if the process had been killed.
    #[doc(hidden)]
    pub fn abandon(&self) {
        self.server.link.abandoned.store(true, Ordering::Release);
    }
}
