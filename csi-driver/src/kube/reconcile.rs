//! Makes the pods that [`super::plan`] asks for. Of several controllers the one that holds the lease does it
//! ([`super::election`]); the others know the same and stand by. If two of them act all the same, it does no harm: both
//! create a pod under one name, and every other change names the uid of its pod.

use super::{
    api::{ApiError, ApiResult, Pods},
    cache::{Pace, PodCache, PodsByName},
    counts::PodCounts,
    election::Election,
    pacing::Replacements,
    plan::{self, Action, KnownPublications, PodStarts, PodsView},
    pod::PodSettings,
    world::{ActionOutcome, ReconcilerShared, World},
};
use crate::{
    cluster::Masters,
    controller::{Claim, PodMaker},
    metrics::Source,
};
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{task::JoinHandle, time::Instant};

/// Calls to the API server at once.
const PARALLEL: usize = 32;
/// So many successive looks at the publications must find a pod needless before it is removed.
const LOOKS: u8 = 2;
/// Consecutive checks without a reply from the masters after which another controller may try.
const BLIND: u32 = 4;
/// Errors with a pod are forgotten after this.
const FORGET: Duration = Duration::from_secs(60);

/// How often the reconciler looks, and how long it waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rhythm {
    /// Between two looks at the publications, when no change is reported.
    pub look: Duration,
    /// The same while a pod waits to be removed.
    pub again: Duration,
    /// How long the reconciler waits for the effect of a call.
    pub settle: Duration,
    /// Pauses after errors, also those of the watch.
    pub pace: Pace,
    /// Between replacements of a pod in a crash loop: the first pause, which doubles, the longest one, and when they
    /// are forgotten.
    pub replace: (Duration, Duration, Duration),
    /// How long this process must have led before running pods get its image. A new version arrives with new node
    /// plugins, which must not be replaced together with fuse pods. Controllers of a version without a lease also set
    /// the old image again until they have ended.
    pub upgrade: Duration,
}

impl Default for Rhythm {
    fn default() -> Rhythm {
        Rhythm {
            look: Duration::from_secs(5),
            again: Duration::from_millis(500),
            settle: Duration::from_secs(2),
            pace: Pace::default(),
            replace: (Duration::from_secs(2), Duration::from_secs(60), Duration::from_secs(600)),
            upgrade: Duration::from_secs(60),
        }
    }
}

/// The reconciler's handle. Dropping it ends the reconciler.
pub struct FusePods {
    shared: Arc<ReconcilerShared>,
    namespace: String,
    task: JoinHandle<()>,
    election: Option<Election>,
}

impl Drop for FusePods {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl FusePods {
    /// Starts the reconciler. With an election it changes pods only while this process leads, without one always.
    pub fn start(
        masters: Masters,
        pods: Arc<dyn Pods>,
        settings: PodSettings,
        rhythm: Rhythm,
        election: Option<Election>,
    ) -> FusePods {
        let shared = Arc::new(ReconcilerShared::new(election.as_ref().map(Election::standing)));
        let namespace = settings.namespace.clone();
        let cache = PodCache::follow(pods.clone(), rhythm.pace);
        let (crowded, late) = (Mutex::default(), Mutex::default());
        let world = Arc::new(World { masters, pods, settings, shared: shared.clone(), crowded, late });
        let task = tokio::spawn(Reconciler::new(world, cache, rhythm).run());
        FusePods { shared, namespace, task, election }
    }

    /// Stops, and lets another controller go on at once instead of after the end of the lease.
    pub async fn resign(&self) {
        self.task.abort();
        if let Some(election) = &self.election {
            election.resign().await;
        }
    }
}

impl PodMaker for FusePods {
    fn claim(&self, volume: &str, node: &str) -> Claim {
        let (shared, name) = (self.shared.clone(), super::pod_name(node, volume));
        shared.claims.lock().take(&name);
        Claim::new(move || {
            shared.claims.lock().release(&name);
            shared.poke();
        })
    }

    fn changed(&self) {
        self.shared.poke();
    }

    fn pod(&self, volume: &str, node: &str) -> String {
        format!("{}/{}", self.namespace, super::pod_name(node, volume))
    }
}

impl Source for FusePods {
    fn metrics(&self, out: &mut String) {
        if let Some(counts) = *self.shared.counts.lock() {
            counts.write(self.shared.leads(), out);
        }
    }
}

enum Finished {
    Looked(Result<KnownPublications, String>, PodsByName),
    Acted(Action, ApiResult<ActionOutcome>),
}

/// The name of a pod has to wait.
#[derive(Clone, Debug)]
struct Hold {
    until: Instant,
    errors: u32,
    /// Uid of the new pod that has to appear in the cache.
    made: Option<String>,
}

struct Reconciler {
    world: Arc<World>,
    cache: PodCache,
    rhythm: Rhythm,
    known: Option<KnownPublications>,
    /// The pods that the last plan was made of.
    pods: PodsByName,
    starts: PodStarts,
    /// When the next look at the publications is due; None = one is under way.
    look: Option<Instant>,
    /// The publications changed during the look.
    stale: bool,
    look_errors: u32,
    /// Uids of needless pods, with the number of looks that said so.
    needless: BTreeMap<String, u8>,
    acting: BTreeSet<String>,
    holds: BTreeMap<String, Hold>,
    replaced: Replacements,
    settling: Option<(String, Instant)>,
    /// Since when this process leads.
    leading: Option<Instant>,
    running: FuturesUnordered<BoxFuture<'static, Finished>>,
}

impl Reconciler {
    fn new(world: Arc<World>, cache: PodCache, rhythm: Rhythm) -> Reconciler {
        Reconciler {
            world,
            cache,
            rhythm,
            known: None,
            pods: PodsByName::new(),
            starts: PodStarts::default(),
            look: Some(Instant::now()),
            stale: false,
            look_errors: 0,
            needless: BTreeMap::new(),
            acting: BTreeSet::new(),
            holds: BTreeMap::new(),
            replaced: Replacements::new(rhythm.replace),
            settling: None,
            leading: None,
            running: FuturesUnordered::new(),
        }
    }

    async fn run(mut self) {
        let mut changes = self.cache.changes();
        let world = self.world.clone();
        loop {
            // One moment for all: nothing may fall due between two of these unnoticed.
            let now = Instant::now();
            self.see();
            self.start_look(now);
            self.start_actions(now);
            let wake = self.wake(now);
            tokio::select! {
                Some(finished) = self.running.next() => self.finished(finished),
                _ = changes.changed() => {}
                () = world.shared.changed() => self.poked(),
                () = tokio::time::sleep_until(wake) => {}
            }
        }
    }

    fn poked(&mut self) {
        match &mut self.look {
            Some(at) => *at = Instant::now(),
            None => self.stale = true,
        }
    }

    /// Takes the pods from the cache. If a pod came or went, its name does not have to wait any more.
    fn see(&mut self) {
        let Some(now) = self.cache.all() else { return };
        let of = |pods: &PodsByName, name: &String| pods.get(name).map(|p| plan::uid(p).to_owned());
        let over = |hold: &Hold| hold.made.as_ref().is_some_and(|uid| self.cache.ended(uid));
        self.holds.retain(|name, hold| of(&now, name) == of(&self.pods, name) && !over(hold));
        if let Some((name, until)) = &self.settling {
            let shown = now.get(name).is_none_or(|p| plan::image(p) == Some(self.world.settings.image.as_str()));
            if shown || *until <= Instant::now() {
                self.settling = None;
            }
        }
        self.pods = now;
    }

    fn start_look(&mut self, now: Instant) {
        if self.look.is_none_or(|at| at > now) || self.cache.all().is_none() {
            return;
        }
        self.look = None;
        let (world, pods) = (self.world.clone(), self.pods.clone());
        self.running.push(async move { Finished::Looked(world.look().await, pods) }.boxed());
    }

    fn start_actions(&mut self, now: Instant) {
        self.leading = self.world.shared.leads().then(|| self.leading.unwrap_or(now));
        let Some(known) = &self.known else { return };
        // Also while another controller leads: this process may have to go on.
        self.starts.note(known, &self.pods, now);
        let Some(since) = self.leading else { return };
        if self.acting.len() >= PARALLEL {
            return;
        }
        self.holds.retain(|_, hold| hold.until > now || (hold.errors > 0 && hold.until + FORGET > now));
        self.replaced.expire(now);
        let held = self.holds.iter().filter(|(_, hold)| hold.until > now).map(|(name, _)| name);
        let busy = self.acting.iter().chain(held).cloned().collect();
        let done = self.holds.iter().filter(|(_, hold)| hold.until > now && hold.errors == 0).map(|(name, _)| name);
        let making = self.acting.iter().chain(done).cloned().collect();
        let orphans = self.needless.iter().filter(|(_, n)| **n >= LOOKS).map(|(uid, _)| uid.clone()).collect();
        let fresh = since + self.rhythm.upgrade > now;
        let view = PodsView {
            known,
            pods: &self.pods,
            busy: &busy,
            making: &making,
            starts: &self.starts,
            now,
            orphans: &orphans,
            image: &self.world.settings.image,
            generation: self.world.settings.generation,
            settling: fresh || self.settling.is_some() || self.replaced.any_recent(now),
        };
        for action in plan::plan(view) {
            let name = action.name();
            let paced = matches!(action, Action::Replace { run, .. } if !self.replaced.allows(&name, run, now));
            if paced || self.acting.len() >= PARALLEL || !self.acting.insert(name) {
                continue;
            }
            let world = self.world.clone();
            let acted = async move {
                let result = world.act(&action).await;
                Finished::Acted(action, result)
            };
            self.running.push(acted.boxed());
        }
    }

    /// When the loop has to wake up if nothing happens before.
    fn wake(&self, now: Instant) -> Instant {
        let holds = self.holds.values().map(|h| h.until).chain(self.replaced.ends_of_pauses());
        let upgrade = self.leading.map(|since| since + self.rhythm.upgrade);
        let times = holds.chain(self.look).chain(self.settling.as_ref().map(|(_, until)| *until)).chain(upgrade);
        // The first list of pods wakes the loop by itself, and a look that is due waits for it.
        let next = times.filter(|t| *t > now).min();
        next.unwrap_or(now + self.rhythm.look)
    }

    fn finished(&mut self, finished: Finished) {
        match finished {
            Finished::Looked(Ok(known), pods) => self.looked(known, &pods),
            Finished::Looked(Err(error), _) => {
                self.look_errors += 1;
                if self.look_errors.is_power_of_two() {
                    tracing::warn!(
                        error,
                        errors = self.look_errors,
                        "publications cannot be listed; no fuse pod is removed"
                    );
                }
                if self.look_errors.is_multiple_of(BLIND) {
                    self.world.shared.give_way();
                }
                self.look = Some(Instant::now() + self.rhythm.pace.pause(self.look_errors));
            }
            Finished::Acted(action, result) => self.acted(action, result),
        }
    }

    /// Counts the looks that found a pod needless. `pods` are those that existed before the look.
    fn looked(&mut self, known: KnownPublications, pods: &PodsByName) {
        self.look_errors = 0;
        let needless = pods.iter().filter(|(name, pod)| known.orphaned(name, pod)).map(|(_, pod)| {
            let uid = plan::uid(pod).to_owned();
            let looks = self.needless.get(&uid).map_or(1, |n| n.saturating_add(1));
            (uid, looks)
        });
        let needless: BTreeMap<_, _> = needless.collect();
        let soon = needless.values().any(|n| *n < LOOKS);
        self.needless = needless;
        let counts = PodCounts::of(&known, &self.pods, &self.world.settings.image);
        self.known = Some(known);
        let pause = if soon { self.rhythm.again } else { self.rhythm.look };
        let pause = if std::mem::take(&mut self.stale) { Duration::ZERO } else { pause };
        *self.world.shared.counts.lock() = Some(counts);
        self.look = Some(Instant::now() + pause);
    }

    /// Whether the pods that were seen last show the effect of the action.
    fn shown(&self, action: &Action) -> bool {
        let seen = |name: &String| self.pods.get(name).map(|p| plan::uid(p));
        match action {
            Action::Create(seat) => seen(&seat.pod()).is_some(),
            Action::Replace { name, uid, .. } | Action::Remove { name, uid } => seen(name) != Some(uid),
            Action::SetImage { .. } => false,
        }
    }

    fn acted(&mut self, action: Action, result: ApiResult<ActionOutcome>) {
        let name = action.name();
        self.acting.remove(&name);
        let (now, settle) = (Instant::now(), self.rhythm.settle);
        let errors = if result.is_ok() { 0 } else { self.holds.get(&name).map_or(0, |h| h.errors) + 1 };
        let wait = if errors == 0 { settle } else { self.rhythm.pace.pause(errors) };
        let made = if let Ok(ActionOutcome::Made(uid)) = &result { Some(uid.clone()) } else { None };
        if errors == 0 && self.shown(&action) {
            self.holds.remove(&name);
        } else {
            self.holds.insert(name.clone(), Hold { until: now + wait, errors, made });
        }
        if let Err(error) = &result {
            complain(&action, error, errors);
        }
        match action {
            Action::Replace { run, .. } if result == Ok(ActionOutcome::Done) => self.replaced.note(name, run, now),
            // Without a response the image may have changed, or may change yet.
            Action::SetImage { .. } => self.settling = Some((name, now + settle.max(wait))),
            _ => {}
        }
    }
}

fn complain(action: &Action, error: &ApiError, errors: u32) {
    let pod = action.name();
    match error {
        ApiError::Exists(_) | ApiError::Conflict(_) | ApiError::NotFound(_) if errors < 5 => {
            tracing::debug!(pod, ?action, %error, "somebody else was faster");
        }
        ApiError::Refused(_) | ApiError::Exists(_) if errors.is_power_of_two() => {
            tracing::error!(
                pod, ?action, %error, errors,
                "the API server refuses a change of a fuse pod; check its quota, roles and policies"
            );
        }
        _ if errors.is_power_of_two() => {
            tracing::warn!(pod, ?action, %error, errors, "a fuse pod cannot be changed; it is tried again")
        }
        _ => {}
    }
}
