//! One controller at a time changes fuse pods and claims: the holder of a Lease. The others watch the lease and wait.
//!
//! Clocks are not compared. A waiting controller measures with its own monotonic clock how long the lease has not
//! changed; the holder stops well before the others may take the lease.

use super::api::{ApiError, ApiResult, WATCH_SECONDS, believed, within};
use fusefs_types::Clock;
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use k8s_openapi::{api::coordination::v1::Lease, apimachinery::pkg::apis::meta::v1::MicroTime, jiff::Timestamp};
use kube::{
    Api, Client,
    api::{Patch, PatchParams, PostParams, WatchEvent, WatchParams},
};
use parking_lot::Mutex;
use serde_json::json;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::Notify,
    task::JoinHandle,
    time::{Instant, sleep_until},
};

/// Name of the lease, in the namespace of the fuse pods, or without these in that of the controllers.
pub const LEASE: &str = "fusefs-controller";
/// Annotation of the lease: changed by a controller that has recorded a publication and does not hold the lease.
const CALL: &str = "fusefs.io/call";
/// Between two calls: a burst of publications becomes one call.
const CALL_PAUSE: Duration = Duration::from_millis(100);
/// After so many errors without a change of the lease the log has a warning.
const LOUD: u32 = 4;
/// Attempts to give the lease back.
const RESIGN_TRIES: usize = 3;

/// How the lease is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Terms {
    /// A lease that has not changed for so long is free. Its holder stops after two thirds of it.
    pub duration: Duration,
    /// Between two renewals.
    pub renew: Duration,
    /// How long a call may take.
    pub call: Duration,
    /// Pause after an error.
    pub pause: Duration,
}

impl Default for Terms {
    fn default() -> Terms {
        Terms {
            duration: Duration::from_secs(15),
            renew: Duration::from_secs(5),
            call: Duration::from_secs(2),
            pause: Duration::from_millis(200),
        }
    }
}

/// Whether this process may change fuse pods now.
#[derive(Default)]
pub struct Standing {
    until: Mutex<Option<Instant>>,
    news: Notify,
    wanted: Notify,
    gives_way: AtomicBool,
}

impl Standing {
    /// Whether this process holds the lease, and no other controller can think that it ended.
    pub fn leads(&self) -> bool {
        self.until.lock().is_some_and(|until| until > Instant::now())
    }

    /// Notifies the holder that publications changed, if that is another process.
    pub fn call(&self) {
        if !self.leads() {
            self.wanted.notify_one();
        }
    }

    /// Waits until this process begins to lead, or another one calls it while it leads. For one waiter.
    pub async fn news(&self) {
        self.news.notified().await;
    }

    /// Lets another controller try: this one cannot do what a leader has to do.
    pub fn give_way(&self) {
        if self.leads() {
            self.gives_way.store(true, Ordering::Relaxed);
        }
    }

    fn lead(&self, until: Instant) {
        let led = self.leads();
        *self.until.lock() = Some(until);
        if !led {
            self.gives_way.store(false, Ordering::Relaxed);
            tracing::info!("this controller looks after fuse pods and claims from now on");
            self.news.notify_one();
        }
    }

    fn stop(&self) {
        if self.until.lock().take().is_some() {
            tracing::info!("this controller looks after fuse pods and claims no longer");
        }
    }
}

/// Takes part in the election until it is dropped or resigns.
pub struct Election {
    leases: Leases,
    me: String,
    standing: Arc<Standing>,
    task: JoinHandle<()>,
}

impl Drop for Election {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Election {
    /// Takes part under the name `me`, which no other living process has. `namespace` is that of the lease.
    pub fn start(client: Client, namespace: &str, me: &str, clock: Arc<dyn Clock>, terms: Terms) -> Election {
        let leases = Leases { api: Api::namespaced(client, namespace), limit: terms.call };
        let standing = Arc::new(Standing::default());
        let elector = Elector {
            leases: leases.clone(),
            me: me.to_owned(),
            clock,
            terms,
            standing: standing.clone(),
            seen: None,
            fresh: false,
            renewed: None,
            retry: Instant::now(),
            errors: 0,
        };
        Election { leases, me: me.to_owned(), standing, task: tokio::spawn(elector.run()) }
    }

    /// What this process may do.
    pub fn standing(&self) -> Arc<Standing> {
        self.standing.clone()
    }

    /// Gives the lease back, so that the next controller need not wait for its end.
    pub async fn resign(&self) {
        self.task.abort();
        self.standing.stop();
        for _ in 0..RESIGN_TRIES {
            match self.give_back().await {
                Ok(()) => return,
                Err(error) => tracing::debug!(%error, "the lease is not given back yet"),
            }
        }
    }

    async fn give_back(&self) -> ApiResult<()> {
        let Some(lease) = self.leases.get().await? else { return Ok(()) };
        if holder(&lease) != self.me {
            return Ok(());
        }
        self.leases.put(&free(lease)).await.map(drop)
    }
}

/// Name of the holder; empty = the lease is free.
fn holder(lease: &Lease) -> &str {
    lease.spec.as_ref().and_then(|s| s.holder_identity.as_deref()).unwrap_or_default()
}

/// The same lease without a holder.
fn free(mut lease: Lease) -> Lease {
    if let Some(spec) = &mut lease.spec {
        spec.holder_identity = None;
    }
    lease
}

fn last_call(lease: &Lease) -> Option<&String> {
    lease.metadata.annotations.as_ref()?.get(CALL)
}

/// Versions of one API server grow, so the newer lease has the higher one.
fn version(lease: &Lease) -> u64 {
    lease.metadata.resource_version.as_ref().and_then(|v| v.parse().ok()).unwrap_or(u64::MAX)
}

/// What a watch reports about the lease. After an error the lease has to be read again.
type News = BoxStream<'static, ApiResult<Lease>>;

#[derive(Clone)]
struct Leases {
    api: Api<Lease>,
    limit: Duration,
}

impl Leases {
    async fn get(&self) -> ApiResult<Option<Lease>> {
        within(self.limit, self.api.get_opt(LEASE)).await
    }

    /// Creates the lease, or replaces it if the server still has the version that `lease` has.
    async fn put(&self, lease: &Lease) -> ApiResult<Lease> {
        let params = PostParams::default();
        match &lease.metadata.resource_version {
            None => within(self.limit, self.api.create(&params, lease)).await,
            Some(_) => within(self.limit, self.api.replace(LEASE, &params, lease)).await,
        }
    }

    /// Changes the annotation, even if the holder renews the lease meanwhile.
    async fn call(&self, value: &str) -> ApiResult<Lease> {
        let patch = Patch::Merge(json!({ "metadata": { "annotations": { CALL: value } } }));
        within(self.limit, self.api.patch(LEASE, &PatchParams::default(), &patch)).await
    }

    async fn watch(&self, version: &str) -> ApiResult<News> {
        let params = WatchParams {
            field_selector: Some(format!("metadata.name={LEASE}")),
            timeout: Some(WATCH_SECONDS),
            ..WatchParams::default()
        };
        let events = within(self.limit, self.api.watch(&params, version)).await?;
        let told = |event: Result<WatchEvent<Lease>, kube::Error>| async move {
            match event {
                Ok(WatchEvent::Added(lease) | WatchEvent::Modified(lease)) => Some(Ok(lease)),
                Ok(WatchEvent::Bookmark(_)) => None,
                Ok(WatchEvent::Deleted(_)) => Some(Err(ApiError::NotFound(LEASE.into()))),
                Ok(WatchEvent::Error(status)) => Some(Err((*status).into())),
                Err(error) => Some(Err(ApiError::from(error))),
            }
        };
        Ok(believed(events).filter_map(told).boxed())
    }
}

struct Elector {
    leases: Leases,
    me: String,
    clock: Arc<dyn Clock>,
    terms: Terms,
    standing: Arc<Standing>,
    /// The lease as it was seen last, and since when its spec has not changed.
    seen: Option<(Lease, Instant)>,
    /// `seen` is the newest version, as far as this process knows.
    fresh: bool,
    /// When the renewal was sent that succeeded last.
    renewed: Option<Instant>,
    /// The lease is not read, renewed or taken before this moment.
    retry: Instant,
    /// Errors since the lease changed last: a server may let it be read, and refuse every change.
    errors: u32,
}

impl Elector {
    async fn run(mut self) {
        let (mut news, mut reopen): (News, Instant) = (stream::pending().boxed(), Instant::now());
        loop {
            let now = Instant::now();
            if self.due() <= now {
                let stepped = self.step().await;
                self.stepped(stepped);
                continue;
            }
            if let (Some((lease, _)), true) = (&self.seen, reopen <= now) {
                let from = lease.metadata.resource_version.clone().unwrap_or_default();
                // The server ends it before this.
                reopen = now + 2 * Duration::from_secs(WATCH_SECONDS.into());
                match self.leases.watch(&from).await {
                    Ok(opened) => news = opened,
                    Err(_) => reopen = Instant::now() + self.terms.pause,
                }
                continue;
            }
            // A watch needs the version of a lease that was seen.
            let wake = if self.seen.is_some() { self.due().min(reopen) } else { self.due() };
            tokio::select! {
                told = news.next() => match told {
                    Some(Ok(lease)) => self.learn(lease),
                    ended => {
                        (news, reopen) = (stream::pending().boxed(), Instant::now() + self.terms.pause);
                        if ended.is_some() {
                            self.doubt();
                        }
                    }
                },
                () = self.standing.wanted.notified() => self.call().await,
                () = sleep_until(wake) => {}
            }
        }
    }

    fn stepped(&mut self, result: ApiResult<()>) {
        let Err(error) = result else { return };
        self.errors = self.errors.saturating_add(1);
        // A single error may only mean that another controller was faster.
        if self.errors >= LOUD && self.errors.is_power_of_two() {
            tracing::warn!(
                %error,
                errors = self.errors,
                "the lease cannot be kept: this controller makes no fuse pods"
            );
        }
        self.doubt();
    }

    /// Makes the next step read the lease again: `seen` may be old.
    fn doubt(&mut self) {
        self.fresh = false;
        self.retry = self.retry.max(Instant::now() + self.terms.pause);
    }

    /// When the lease has to be read, renewed or taken.
    fn due(&self) -> Instant {
        let at = match &self.seen {
            Some((lease, since)) if self.fresh => match holder(lease) {
                "" => *since,
                name if name == self.me => self.renewed.map_or(*since, |at| at + self.terms.renew),
                _ => *since + self.terms.duration,
            },
            _ => self.retry,
        };
        at.max(self.retry)
    }

    async fn step(&mut self) -> ApiResult<()> {
        if !self.fresh {
            // Nothing is newer than this response. A smaller version means that the server was restored.
            let found = self.leases.get().await?;
            self.seen =
                self.seen.take().filter(|(known, _)| found.as_ref().is_some_and(|f| version(f) >= version(known)));
            if let Some(lease) = found {
                self.learn(lease);
                return Ok(());
            }
        }
        let mut lease = self.seen.as_ref().map(|(lease, _)| lease.clone()).unwrap_or_default();
        if holder(&lease) == self.me && self.standing.gives_way.load(Ordering::Relaxed) {
            return self.step_down(lease).await;
        }
        self.sign(&mut lease);
        let sent = Instant::now();
        let lease = self.leases.put(&lease).await?;
        self.learn(lease);
        self.renewed = Some(sent);
        self.standing.lead(sent + self.terms.duration * 2 / 3);
        Ok(())
    }

    /// Lets other controllers take the lease. If none of them does, this process takes it again.
    async fn step_down(&mut self, lease: Lease) -> ApiResult<()> {
        self.standing.stop();
        let lease = self.leases.put(&free(lease)).await?;
        self.learn(lease);
        self.standing.gives_way.store(false, Ordering::Relaxed);
        self.retry = Instant::now() + self.terms.duration;
        Ok(())
    }

    /// Makes this process the holder. The time is for operators; its change shows the other controllers that the holder
    /// is alive.
    fn sign(&self, lease: &mut Lease) {
        lease.metadata.name = Some(LEASE.to_owned());
        let spec = lease.spec.get_or_insert_default();
        let last = spec.renew_time.as_ref().map_or(0, |t| t.0.as_microsecond());
        let wall = i64::try_from(self.clock.wall_ns() / 1000).unwrap_or(0);
        let at = Timestamp::from_microsecond(wall.max(last.saturating_add(1))).ok().map(MicroTime);
        if spec.holder_identity.as_deref() != Some(self.me.as_str()) {
            spec.holder_identity = Some(self.me.clone());
            spec.lease_transitions = Some(spec.lease_transitions.unwrap_or(0).saturating_add(1));
            spec.acquire_time.clone_from(&at);
        }
        let seconds = i32::try_from(self.terms.duration.as_secs()).unwrap_or(i32::MAX);
        spec.lease_duration_seconds = Some(seconds.max(1));
        spec.renew_time = at;
    }

    /// Takes over what the server has sent, unless a newer version is known.
    fn learn(&mut self, lease: Lease) {
        let before = self.seen.take();
        if let Some((known, _)) = &before
            && version(known) > version(&lease)
        {
            self.seen = before;
            return;
        }
        let same = before.as_ref().filter(|(known, _)| known.spec == lease.spec);
        if same.is_none() {
            self.errors = 0;
        }
        let since = same.map_or_else(Instant::now, |(_, since)| *since);
        let called = before.is_some_and(|(known, _)| last_call(&known) != last_call(&lease));
        if holder(&lease) != self.me {
            self.standing.stop();
        } else if called {
            self.standing.news.notify_one();
        }
        (self.seen, self.fresh) = (Some((lease, since)), true);
    }

    /// Tells the holder, which watches the lease, that publications changed. If this fails, it finds out at its next
    /// regular look.
    async fn call(&mut self) {
        let value = format!("{} {}", self.me, self.clock.wall_ns());
        match self.leases.call(&value).await {
            Ok(lease) => self.learn(lease),
            Err(error) => tracing::debug!(%error, "the controller that makes fuse pods is not told of a publication"),
        }
        sleep_until(Instant::now() + CALL_PAUSE).await;
    }
}
