//! A seeded model of Linux's caches of names, sizes and pages, in front of the real vfs and one real partition.
//!
//! It implements the rules that `vfs/kernel_cache` lists, with paused time. The seed delays each request, reply,
//! notification and RPC, and chooses the kernel's version and whether callers have PID 0. It does not preempt a thread
//! between two steps that send no request, and reads one page at a time.
//!
//! `races` and `name_races` have the scenarios, each of which fails without its mend. `conformance` compares the model
//! with the running kernel. `FUSEFS_SEED=n` runs one seed.

mod conformance;
mod name_races;
mod names;
mod pages;
mod races;

use crate::{
    cluster::{Client, Cluster},
    rng::Random,
};
use async_trait::async_trait;
use fusefs_fuse_client::{
    Vfs, VfsSettings,
    vfs::{KernelCaches, Request, request::SystemCall},
};
use fusefs_types::{Clock, Ino, Name};
use names::Dentry;
use pages::{ALL, Inode};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    fs::File,
    num::NonZeroU64,
    ops::Range,
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

/// The kernel rounds validities up to its timer tick.
const TICK_NS: u64 = 4_000_000;

async fn sleep_ms(ms: usize) {
    sleep_until(Instant::now() + Duration::from_millis(ms as u64)).await;
}

#[derive(Clone, Copy, Debug)]
struct Options {
    /// Linux 6.6 or later.
    maps_direct: bool,
    /// All callers are in another PID namespace.
    hides_pids: bool,
    validity: Duration,
}

impl Options {
    fn apply(self, settings: &mut VfsSettings) {
        settings.attr_validity = self.validity;
    }
}

/// One machine with one mount.
struct Linux {
    options: Options,
    cluster: Arc<Cluster>,
    /// The client process, and its death.
    process: Mutex<(Arc<Client>, CancellationToken)>,
    /// The table of open handles, which outlives that process.
    handles: File,
    is_running: watch::Sender<bool>,
    rng: Mutex<Random>,
    inodes: Mutex<HashMap<Ino, Arc<Inode>>>,
    dentries: Mutex<HashMap<(Ino, String), Dentry>>,
    /// `s_vfs_rename_mutex`
    rename_lock: tokio::sync::Mutex<()>,
    /// What /proc shows of the threads that are in a call on a path.
    calls: Mutex<HashMap<u32, libc::c_long>>,
}

impl Linux {
    fn mount(cluster: &Arc<Cluster>, options: Options, seed: u64) -> Arc<Linux> {
        let handles = tempfile::tempfile().unwrap();
        *cluster.handles.lock() = Some(handles.try_clone().unwrap());
        let client = cluster.client_with(|settings| options.apply(settings));
        let linux = Arc::new(Linux {
            options,
            cluster: cluster.clone(),
            process: Mutex::new((Arc::new(client), CancellationToken::new())),
            handles,
            is_running: watch::Sender::new(true),
            rng: Mutex::new(Random::new(seed)),
            inodes: Mutex::default(),
            dentries: Mutex::default(),
            rename_lock: tokio::sync::Mutex::default(),
            calls: Mutex::default(),
        });
        linux.connect();
        linux
    }

    fn connect(self: &Arc<Self>) {
        *self.cluster.handles.lock() = None;
        let (client, death) = self.process.lock().clone();
        if self.options.maps_direct {
            client.vfs.allow_direct_mappings();
        }
        client.vfs.set_kernel_caches(Arc::new(Notifier { linux: Arc::downgrade(self), death }));
    }

    /// Kills the client and starts its successor, which gets the outstanding requests again. There is no journal.
    fn restart(self: &Arc<Self>) {
        let (old, death) = self.process.lock().clone();
        death.cancel();
        old.meta.calls_left.store(0, Ordering::SeqCst);
        *self.cluster.handles.lock() = Some(self.handles.try_clone().unwrap());
        let client = self.cluster.successor_with(&old, |settings| {
            self.options.apply(settings);
            settings.resumed = true;
        });
        client.vfs.resumed();
        *self.process.lock() = (Arc::new(client), CancellationToken::new());
        self.connect();
    }

    /// Stops the client for this long, starting with the requests of the next moment.
    async fn pause(&self, ms: u64) {
        self.is_running.send_replace(false);
        sleep_ms(20).await;
        self.cluster.clock.advance_ms(ms);
        self.is_running.send_replace(true);
    }

    fn now(&self) -> u64 {
        self.cluster.clock.boot_ns()
    }

    fn valid_until(&self, ttl: Duration) -> u64 {
        if ttl.is_zero() { 0 } else { self.now() + ttl.as_nanos() as u64 + TICK_NS }
    }

    fn draw(&self, below: usize) -> usize {
        self.rng.lock().below(below)
    }

    /// The time that a thread takes to be scheduled.
    async fn schedule(&self) {
        match self.draw(16) {
            0..8 => tokio::task::yield_now().await,
            8..15 => sleep_ms(1).await,
            _ => sleep_ms(self.draw(12)).await,
        }
    }

    /// Sends a request of a thread, and returns its reply.
    async fn request<F: Future>(&self, thread: u32, serve: impl Fn(Arc<Vfs>, Arc<Request>) -> F) -> F::Output {
        let unique = self.process.lock().0.rq().unique;
        let (mut is_running, mut resent) = (self.is_running.subscribe(), false);
        loop {
            while !*is_running.borrow_and_update() {
                is_running.changed().await.unwrap();
            }
            self.schedule().await;
            let (client, death) = self.process.lock().clone();
            let mut rq = Request::new(unique, 0, 0);
            (rq.pid, rq.resent) = (if self.options.hides_pids { 0 } else { thread }, resent);
            let number = self.calls.lock().get(&rq.pid).copied();
            (rq.thread, rq.system_call) = (number.map_or(0, |_| thread), SystemCall { number }.into());
            let rq = Arc::new(rq);
            let served = Box::pin(serve(client.vfs.clone(), rq.clone()));
            let Some(reply) = death.run_until_cancelled(served).await else {
                resent = true;
                continue;
            };
            self.schedule().await;
            return reply;
        }
    }
}

/// The notifications of one client process.
struct Notifier {
    linux: Weak<Linux>,
    death: CancellationToken,
}

impl Notifier {
    async fn reach(&self, ino: Ino) -> Option<(Arc<Linux>, Arc<Inode>)> {
        let linux = self.linux.upgrade().filter(|_| !self.death.is_cancelled())?;
        linux.schedule().await;
        let inode = linux.inodes.lock().get(&ino).cloned()?;
        Some((linux, inode))
    }

    /// `fuse_reverse_inval_inode`. It goes on in a task of its own if the client stops waiting.
    async fn invalidate(&self, ino: Ino, pages: Range<u64>) {
        let this = Notifier { linux: self.linux.clone(), death: self.death.clone() };
        let notification = tokio::spawn(async move {
            let Some((linux, inode)) = this.reach(ino).await else { return };
            inode.invalidate_attrs();
            linux.drop_pages(&inode, pages).await;
            linux.schedule().await;
        });
        notification.await.unwrap();
    }
}

#[async_trait]
impl KernelCaches for Notifier {
    async fn inval_inode(&self, ino: Ino) {
        self.invalidate(ino, ALL).await;
    }
    async fn inval_attr(&self, ino: Ino) {
        self.invalidate(ino, 0..0).await;
    }
    async fn inval_pages(&self, ino: Ino, range: Range<u64>) {
        self.invalidate(ino, range).await;
    }
    async fn raise_size(&self, ino: Ino, size: NonZeroU64) {
        if let Some((linux, inode)) = self.reach(ino).await {
            inode.store_beyond_end(size.get());
            linux.schedule().await;
        }
    }
    async fn drop_name(&self, dir: Ino, name: Name) {
        // `fuse_reverse_inval_entry`
        let Some((linux, inode)) = self.reach(dir).await else { return };
        let _locked = inode.lock.write().await;
        linux.dentries.lock().remove(&(dir, String::from_utf8_lossy(name.as_bytes()).into_owned()));
    }
}
