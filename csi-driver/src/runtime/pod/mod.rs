//! Runtime `pod`: this process mounts, and an unprivileged pod serves. This process, the node keeper and the pod each
//! hold every descriptor: a mount is lost only when all three are gone at once (PROTOCOL 47).

mod caches;
pub mod dial;
mod keeper;
mod metrics;
mod mount_thread;
mod spare;
#[cfg(test)]
mod tests;

pub use caches::NodeCaches;
pub use keeper::NodeKeeper;
pub use mount_thread::{HostFinder, MountState};

use super::{MountSpec, Runtime, RuntimeStatus, Unstaged, tokens::RENEW_PATIENCE};
use crate::{
    CsiResult, Fault,
    node::{io_fault, mounts::Mounts},
};
use async_trait::async_trait;
use fusefs_mount_host::{
    dirs::{HostedLinks, places},
    items,
    keeper::{Channel, Heartbeat, Store},
    mounter::{HeldMount, HeldPlan},
    point::MountSettings,
    sys,
};
use mount_thread::MountThread;
use parking_lot::Mutex;
use std::{
    collections::{HashMap, HashSet},
    io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    process::Stdio,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::sync::watch;

/// Between two looks whether the node keeper was restarted and is empty.
const KEEPER_LOOK: Duration = Duration::from_millis(200);
/// A lazy unmount waits for no other process.
const DETACH_PATIENCE: Duration = Duration::from_secs(10);

/// How a mount is made.
pub struct MountRequest {
    /// Where and how.
    pub settings: MountSettings,
    /// Options for the client.
    pub spec: Vec<u8>,
    /// Size of a new journal, in bytes.
    pub journal_bytes: u64,
    /// Keep requests in slots on every kernel.
    pub slots: bool,
}

/// What the runtime does not know by itself.
#[async_trait]
pub trait MountMaker: Send + Sync + 'static {
    /// Options of a mount.
    fn request(&self, spec: &MountSpec) -> CsiResult<MountRequest>;
    /// What its client shows to the masters; a secret.
    async fn credential(&self, spec: &MountSpec) -> CsiResult<Vec<u8>>;
    /// Whether a client that has `held` needs another one.
    fn is_due(&self, held: &[u8]) -> bool;
    /// A random id for a mount.
    fn mount_id(&self) -> u128;
    /// Whether the masters know a living session of the volume under this attach generation.
    async fn has_session(&self, _name: &str, _generation: u64) -> CsiResult<bool> {
        Ok(false)
    }
    /// Reports to the masters that the node of a mount is alive.
    async fn vouch(&self, _mount: fusefs_types::MountId, _generation: u64) {}
}

/// Settings of the runtime.
#[derive(Clone)]
pub struct PodSettings {
    /// Directory above the sockets of the mount hosts: kubelet's, at the same path as on the node, or that of
    /// [`super::mountd`].
    pub base: PathBuf,
    /// Journals go below it, one directory per volume.
    pub state_dir: PathBuf,
    /// How long NodeStageVolume waits for the pod and its client.
    pub start_timeout: Duration,
    /// The binary `fusefs`, for unmounts.
    pub binary: PathBuf,
    /// Where commands find the mounts.
    pub links: HostedLinks,
    /// Disk caches on the node, if it has them.
    pub caches: Option<Arc<NodeCaches>>,
}

/// Mounts for fuse pods.
pub struct PodRuntime {
    settings: PodSettings,
    maker: Arc<dyn MountMaker>,
    finder: Arc<dyn HostFinder>,
    keeper: NodeKeeper,
    links: Arc<Mutex<HostedLinks>>,
    mounts: Mutex<HashMap<String, Arc<MountThread>>>,
    /// Keys at the node keeper that were not wanted at the last [`Runtime::collect`].
    unwanted: Mutex<HashSet<String>>,
}

impl PodRuntime {
    /// Makes the directory of the journals (mode 0700), and watches over the node keeper as long as the runtime lives.
    pub fn new(
        settings: PodSettings,
        maker: Arc<dyn MountMaker>,
        finder: Arc<dyn HostFinder>,
        keeper: NodeKeeper,
    ) -> io::Result<Arc<PodRuntime>> {
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&settings.state_dir)?;
        let runtime = Arc::new(PodRuntime {
            links: Arc::new(Mutex::new(settings.links.clone())),
            settings,
            maker,
            finder,
            keeper,
            mounts: Mutex::default(),
            unwanted: Mutex::default(),
        });
        let (watched, heartbeat) = (Arc::downgrade(&runtime), Heartbeat::new()?);
        std::thread::Builder::new().name("node-keeper".into()).spawn(move || {
            let mut link = None;
            while let Some(runtime) = watched.upgrade() {
                heartbeat.beat();
                runtime.refill(&mut link, &heartbeat);
                drop(runtime);
                super::pause(KEEPER_LOOK); // nothing tells when its socket is there again
            }
        })?;
        Ok(runtime)
    }

    /// Gives everything to a node keeper that was restarted. `link` stays open as long as that keeper lives.
    fn refill(&self, link: &mut Option<Channel>, heartbeat: &Heartbeat) {
        use std::os::fd::AsFd;
        if let Some(channel) = link {
            if sys::readiness(channel.as_fd(), nix::poll::PollFlags::POLLIN, 0).is_none() {
                return;
            }
            *link = None;
        }
        let Ok(Some(channel)) = self.keeper.connect() else { return };
        let all: Vec<_> = self.mounts.lock().values().cloned().collect();
        for mount in all {
            if let Err(error) = mount.share(Some(&channel)) {
                tracing::warn!(volume = mount.volume, %error, "the node keeper does not take a mount");
                return;
            }
        }
        *link = heartbeat.give(&channel).is_ok().then_some(channel); // otherwise the next look begins again
    }

    fn state_of(&self, spec: &MountSpec) -> PathBuf {
        self.settings.state_dir.join(&spec.key)
    }

    /// The mount if its kernel connection lives here.
    fn living(&self, spec: &MountSpec) -> Option<Arc<MountThread>> {
        let mount = self.mounts.lock().get(&spec.key).cloned()?;
        mount.alive().then_some(mount)
    }

    /// Gives the mount to the node keeper, too, and starts a thread that looks after it.
    async fn start_thread(&self, spec: &MountSpec, held: HeldMount, ending: bool) -> CsiResult<Arc<MountThread>> {
        let journal_bytes = self.maker.request(spec)?.journal_bytes;
        let (state, _) = watch::channel(MountState::Waiting("its fuse pod is looked for".into()));
        let mount = Arc::new(MountThread {
            key: spec.key.clone(),
            volume: spec.volume.clone(),
            name: spec.name.clone(),
            generation: spec.generation,
            staging: spec.staging.clone(),
            links: self.links.clone(),
            caches: self.settings.caches.clone(),
            maker: self.maker.clone(),
            base: self.settings.base.clone(),
            journal_bytes,
            finder: self.finder.clone(),
            keeper: self.keeper.clone(),
            runtime: tokio::runtime::Handle::current(),
            held: Mutex::new(Some(held)),
            sharing: Mutex::default(),
            state,
            counts: Mutex::default(),
            sizes: Mutex::default(),
            asked: Mutex::default(),
            was_served: false.into(),
            ending: ending.into(),
            // An earlier plugin may have ended before it gave the last one to the host.
            renewed: true.into(),
            bell: sys::pair().map_err(|e| io_fault("making a pipe", &e))?,
        });
        self.mounts.lock().insert(spec.key.clone(), mount.clone());
        // Only after the insertion: [`PodRuntime::refill`] gives everything in `mounts` to a keeper that is away now.
        blocking(&mount, MountThread::share_or_warn).await?;
        tokio::spawn(MountThread::vouch(Arc::downgrade(&mount)));
        let worker = mount.clone();
        let started = std::thread::Builder::new().name("mount".into()).spawn(move || worker.run());
        started.map_err(|e| io_fault("starting a thread", &e))?;
        Ok(mount)
    }

    /// Waits for a client that serves.
    async fn served(&self, spec: &MountSpec, mount: &Arc<MountThread>) -> CsiResult<()> {
        let mut state = mount.state.subscribe();
        let ready = state.wait_for(|s| !matches!(s, MountState::Waiting(_)));
        let found = tokio::time::timeout(self.settings.start_timeout, ready).await;
        drop(found); // a borrow of the state
        let found = mount.state.borrow().clone();
        let why = match found {
            MountState::Serving => return Ok(()),
            MountState::Poisoned => "the cluster has ended its session".to_owned(),
            MountState::Waiting(why) => why,
            MountState::Ended(outcome) => {
                self.drop_failed(spec, mount).await?;
                match outcome {
                    items::HostOutcome::Failed(why) => format!("{why}; its fuse pod's log says more"),
                    other => format!("it ended: {other:?}"),
                }
            }
        };
        Err(Fault::unavailable(format!("volume {} is not served: {why}", spec.name)))
    }

    /// Removes a mount whose client never served, so no pod has used it.
    async fn drop_failed(&self, spec: &MountSpec, mount: &Arc<MountThread>) -> CsiResult<()> {
        self.detach(&spec.staging).await?;
        self.let_go(mount, false).await
    }

    async fn detach(&self, staging: &Path) -> CsiResult<()> {
        if is_mounted(staging)? && !self.umount(staging, true, DETACH_PATIENCE).await? && is_mounted(staging)? {
            return Err(Fault::unavailable(format!("{} cannot be unmounted", staging.display())));
        }
        Ok(())
    }

    /// `fusefs umount` in a process of its own, because it may wait for the mount's client. False = it failed, or did
    /// not end in time.
    async fn umount(&self, staging: &Path, lazy: bool, patience: Duration) -> CsiResult<bool> {
        let mut command = tokio::process::Command::new(&self.settings.binary);
        command.arg("umount").args(lazy.then_some("--lazy")).arg("--").arg(staging).env_clear().kill_on_drop(true);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let status = tokio::time::timeout(patience, command.status()).await;
        let status = status.ok().transpose().map_err(|e| io_fault("starting fusefs umount", &e))?;
        Ok(status.is_some_and(|s| s.success()))
    }

    /// Closes every descriptor here and at the node keeper.
    async fn let_go(&self, mount: &Arc<MountThread>, clean: bool) -> CsiResult<()> {
        blocking(mount, move |t| t.let_go(clean)).await?;
        self.mounts.lock().remove(&mount.key);
        Ok(())
    }

    /// Finds a mount that an earlier call has unmounted, perhaps one to an earlier plugin, without seeing its end: the
    /// last flush may be under way, or still to be made.
    async fn ended(&self, spec: &MountSpec) -> CsiResult<Option<Arc<MountThread>>> {
        let known = self.mounts.lock().get(&spec.key).cloned();
        if let Some(mount) = known.filter(|t| t.held.lock().is_some()) {
            return Ok(Some(mount));
        }
        // The host first: the node keeper may still have an earlier mount.
        let (keeper, key, base, state) =
            (self.keeper.clone(), spec.key.clone(), self.settings.base.clone(), self.state_of(spec));
        let path = self.finder.find(&spec.volume).await.ok().flatten();
        let found = crate::panics::spawn_blocking(move || {
            let has = |store: &Store| store.fd(items::names::FUSE).is_some();
            let host = path.and_then(|path| dial::dial(&base, &path).and_then(|host| host.all()).ok());
            let store = host.filter(has).or_else(|| keeper.items(&key).ok().filter(has));
            store.map_or(Ok(None), |store| HeldMount::adopt_ended(store, &state))
        });
        let held = found.await?;
        let held = held.map_err(|e| Fault::unavailable(format!("the end of {}: {e}", spec.name)))?;
        match held {
            Some(held) => self.start_thread(spec, held, true).await.map(Some),
            None => Ok(None),
        }
    }

    /// Items of a living mount, from the node keeper or else from the pod.
    async fn found(&self, spec: &MountSpec) -> Option<Store> {
        let (keeper, key) = (self.keeper.clone(), spec.key.clone());
        let kept = crate::panics::spawn_blocking(move || keeper.items(&key)).await;
        match kept {
            // The node keeper may still have an earlier mount that has ended.
            Ok(Ok(store)) if alive(&store) => return Some(store),
            Ok(Err(error)) => tracing::warn!(%error, "the node keeper does not answer"),
            _ => {}
        }
        let path = self.finder.find(&spec.volume).await.ok().flatten()?;
        let base = self.settings.base.clone();
        let asked = crate::panics::spawn_blocking(move || dial::dial(&base, &path)?.all()).await;
        asked.ok()?.ok().filter(alive)
    }
}

/// Removes the journal in `state` after an end that was not clean, unless something is pending there or a client still
/// has it. A fenced mount often has no pod that could end it, and each would leave an empty journal on the node.
async fn forget_empty(state: PathBuf) -> bool {
    let looked = crate::panics::spawn_blocking(move || !places::in_use(&state) && HeldMount::forget_unheld(&state));
    looked.await.unwrap_or(false)
}

/// Does something with a mount on a thread of its own, because it waits for another process or the disk.
async fn blocking(mount: &Arc<MountThread>, work: impl FnOnce(&MountThread) + Send + 'static) -> CsiResult<()> {
    let mount = mount.clone();
    crate::panics::spawn_blocking(move || work(&mount)).await
}

fn alive(store: &Store) -> bool {
    store.fd(items::names::FUSE).is_some_and(|fd| !sys::connection_gone(fd))
}

fn is_mounted(staging: &Path) -> CsiResult<bool> {
    let mounts = Mounts::read().map_err(|e| io_fault("reading mountinfo", &e))?;
    Ok(mounts.top(staging).is_some_and(crate::node::plan::ours))
}

#[async_trait]
impl Runtime for PodRuntime {
    async fn stage(&self, spec: &MountSpec) -> CsiResult<()> {
        if let Some(mount) = self.living(spec) {
            return self.served(spec, &mount).await;
        }
        let request = self.maker.request(spec)?;
        let credential = self.maker.credential(spec).await?;
        if let Some(caches) = &self.settings.caches {
            caches.prepare(spec).await?;
        }
        let (mount_id, state) = (self.maker.mount_id(), self.state_of(spec));
        let made = crate::panics::spawn_blocking(move || {
            HeldMount::make(&HeldPlan {
                mount: &request.settings,
                state: &state,
                journal_bytes: request.journal_bytes,
                slots: request.slots,
                spec: &request.spec,
                mount_id,
                credential: &credential,
            })
        });
        let held = made.await?;
        let held = held.map_err(|e| Fault::unavailable(format!("mounting volume {}: {e}", spec.name)))?;
        let mount = self.start_thread(spec, held, false).await?;
        self.served(spec, &mount).await
    }

    async fn adopt(&self, spec: &MountSpec) -> CsiResult<()> {
        if let Some(mount) = self.living(spec) {
            let failed = matches!(*mount.state.borrow(), MountState::Ended(items::HostOutcome::Failed(_)));
            // The call that made the mount returned before its client failed.
            return if failed { self.drop_failed(spec, &mount).await } else { Ok(()) };
        }
        if !is_mounted(&spec.staging)? {
            return Ok(());
        }
        let Some(store) = self.found(spec).await else { return Ok(()) };
        let adopted = HeldMount::adopt(store, &self.state_of(spec));
        let Some(held) = adopted.map_err(|e| Fault::unavailable(format!("taking over {}: {e}", spec.name)))? else {
            return Ok(());
        };
        tracing::info!(volume = spec.volume, "took over a live mount");
        self.start_thread(spec, held, false).await.map(drop)
    }

    async fn refresh(&self, spec: &MountSpec) {
        let Some(mount) = self.living(spec) else { return };
        let held = mount.held.lock().as_ref().map(|held| held.credential().to_vec());
        if !held.is_some_and(|held| self.maker.is_due(&held)) {
            return;
        }
        let credential = tokio::time::timeout(RENEW_PATIENCE, self.maker.credential(spec)).await;
        match credential.unwrap_or_else(|_| Err(Fault::unavailable("no master answers"))) {
            Ok(credential) => {
                if let Some(held) = &mut *mount.held.lock() {
                    held.set_credential(credential);
                }
                mount.renewed.store(true, Ordering::Release);
                let _ = blocking(&mount, MountThread::share_or_warn).await; // it logs what is wrong
            }
            Err(fault) => tracing::warn!(volume = spec.volume, "the mount token cannot be renewed: {}", fault.message),
        }
    }

    async fn unstage(&self, spec: &MountSpec, patience: Duration) -> CsiResult<Unstaged> {
        self.adopt(spec).await?;
        let mount = match self.living(spec) {
            Some(mount) => Some(mount),
            None => self.ended(spec).await?,
        };
        let Some(mount) = mount else {
            self.detach(&spec.staging).await?;
            self.finder.release(&spec.volume).await;
            let empty = forget_empty(self.state_of(spec)).await;
            return Ok(if empty { Unstaged::Flushed } else { Unstaged::Parked("nobody served the mount".into()) });
        };
        let deadline = tokio::time::Instant::now() + patience;
        mount.expect_end();
        if !self.umount(&spec.staging, false, patience).await? {
            self.detach(&spec.staging).await?;
        }
        let mut state = mount.state.subscribe();
        let ended = tokio::time::timeout_at(deadline, state.wait_for(|s| matches!(s, MountState::Ended(_)))).await;
        let ended = ended.ok().and_then(Result::ok).map(|s| s.clone());
        // Then the client has counted what is not in the store. A journal whose disk failed does not have it.
        let counted = matches!(ended, Some(MountState::Ended(items::HostOutcome::Ended(_))));
        let journal = self.state_of(spec);
        let left =
            |why: &str| Unstaged::Parked(format!("{why}; what is not in the object store is in {}", journal.display()));
        let (reply, clean) = match ended {
            Some(MountState::Ended(items::HostOutcome::Ended(0))) => (Unstaged::Flushed, true),
            Some(MountState::Ended(other)) => (left(&format!("the end was not clean ({other:?})")), false),
            _ => (left("the flush did not end in time"), false),
        };
        self.let_go(&mount, clean).await?;
        self.finder.release(&spec.volume).await;
        if !counted && forget_empty(journal).await {
            return Ok(Unstaged::Flushed);
        }
        Ok(reply)
    }

    async fn collect(&self, wanted: &HashSet<String>) {
        // A mount that died before its volume was unstaged has no other end here.
        self.mounts.lock().retain(|key, mount| wanted.contains(key) || mount.held.lock().is_some());
        self.links.lock().retain(self.mounts.lock().values().map(|mount| (&*mount.volume, &*mount.staging)));
        if let Some(caches) = &self.settings.caches {
            caches.set_mounted(wanted);
        }
        let keeper = self.keeper.clone();
        let kept = crate::panics::spawn_blocking(move || keeper.keys()).await;
        let Ok(Ok(kept)) = kept else { return }; // it is away; the next call looks again
        let here: HashSet<String> = self.mounts.lock().keys().cloned().collect();
        let unwanted: HashSet<String> = kept.into_iter().filter(|k| !wanted.contains(k) && !here.contains(k)).collect();
        let before = std::mem::replace(&mut *self.unwanted.lock(), unwanted.clone());
        let (keeper, gone) = (self.keeper.clone(), unwanted.intersection(&before).cloned().collect::<Vec<_>>());
        let forgetting = crate::panics::spawn_blocking(move || {
            for key in gone {
                // A living mount may belong to a volume whose record was lost.
                if keeper.items(&key).is_ok_and(|store| alive(&store)) {
                    continue;
                }
                tracing::warn!(key, "the node keeper holds a mount that nobody wants; it lets go");
                if let Err(error) = keeper.forget(&key) {
                    tracing::warn!(%error, "the node keeper does not answer");
                }
            }
        });
        let _ = forgetting.await; // the next call tries again
        self.finder.collect(wanted).await;
    }

    fn state_dir(&self, spec: &MountSpec) -> Option<PathBuf> {
        Some(self.state_of(spec))
    }

    async fn status(&self, spec: &MountSpec) -> RuntimeStatus {
        match self.living(spec).map(|t| t.state.borrow().clone()) {
            Some(MountState::Serving | MountState::Poisoned) => RuntimeStatus::Running,
            Some(_) => RuntimeStatus::Unknown,
            None => RuntimeStatus::Absent,
        }
    }

    fn is_starting(&self, spec: &MountSpec) -> bool {
        self.living(spec).is_some_and(|mount| matches!(*mount.state.borrow(), MountState::Waiting(_)))
    }

    fn metrics(&self, out: &mut String) {
        metrics::write(self, out);
    }
}
