//! The steps of the reconciler. Each looks again before it changes anything, and names the uid of the pod that it
//! means.

use super::{
    api::{ApiError, ApiResult, Pods, Update},
    counts::PodCounts,
    election::Standing,
    plan::{self, Action, KnownPublications},
    pod::{self, PodSettings, Seat, fuse_pod},
};
use crate::cluster::Masters;
use fusefs_types::cluster::MasterRefusal;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

/// How long the masters may take to list.
const LIST: Duration = Duration::from_secs(10);
/// Seconds that a needless pod gets to end. Its volume is not attached, so the cluster would refuse what it could still
/// flush. It ends at once, unless the signal came before the container's first process listened: such a signal is lost.
const NEEDLESS_GRACE: u32 = 30;
/// How long an ended claim is remembered.
const CLAIM_MEMORY: Duration = Duration::from_secs(60);
/// How long running fuse pods keep their image while node plugins have an earlier version. A node that is away would
/// hold up all others.
const PLUGINS: Duration = Duration::from_secs(3600);
/// Most remembered names of pods that found no room. Each is needed only until the next pod of that name is made.
const CROWDED_MAX: usize = 4096;

/// Names of pods that calls claim now, or claimed a moment ago: number of claims, last change.
#[derive(Default)]
pub(super) struct Claims(BTreeMap<String, (u32, Instant)>);

impl Claims {
    pub fn take(&mut self, name: &str) {
        let claim = self.0.entry(name.to_owned()).or_insert((0, Instant::now()));
        *claim = (claim.0 + 1, Instant::now());
    }

    pub fn release(&mut self, name: &str) {
        if let Some(claim) = self.0.get_mut(name) {
            *claim = (claim.0.saturating_sub(1), Instant::now());
        }
        self.0.retain(|_, (holders, last)| *holders > 0 || last.elapsed() < CLAIM_MEMORY);
    }

    fn claimed_since(&self, name: &str, moment: Instant) -> bool {
        self.0.get(name).is_some_and(|(holders, last)| *holders > 0 || *last >= moment)
    }
}

/// What the controller's calls and the reconciler share.
pub(super) struct ReconcilerShared {
    pub poked: Notify,
    pub claims: Mutex<Claims>,
    /// None = there is no other controller.
    pub standing: Option<Arc<Standing>>,
    /// None before the first look.
    pub counts: Mutex<Option<PodCounts>>,
}

impl ReconcilerShared {
    pub fn new(standing: Option<Arc<Standing>>) -> ReconcilerShared {
        ReconcilerShared { poked: Notify::new(), claims: Mutex::default(), standing, counts: Mutex::default() }
    }

    /// Whether this process may change fuse pods.
    pub fn leads(&self) -> bool {
        self.standing.as_ref().is_none_or(|s| s.leads())
    }

    /// Lets another controller lead: this process cannot see which pods are needed.
    pub fn give_way(&self) {
        if let Some(standing) = &self.standing {
            standing.give_way();
        }
    }

    /// Publications changed: makes the reconciler look at them now, in this process or in the one that leads.
    pub fn poke(&self) {
        self.poked.notify_one();
        if let Some(standing) = &self.standing {
            standing.call();
        }
    }

    /// Waits until this process or another one reports changed publications, or this one begins to lead.
    pub async fn changed(&self) {
        match &self.standing {
            None => self.poked.notified().await,
            Some(standing) => tokio::select! {
                () = self.poked.notified() => {}
                () = standing.news() => {}
            },
        }
    }
}

/// What the steps need.
pub(super) struct World {
    pub masters: Masters,
    pub pods: Arc<dyn Pods>,
    pub settings: PodSettings,
    pub shared: Arc<ReconcilerShared>,
    /// Names whose last pod found no room on its node.
    pub crowded: Mutex<BTreeSet<String>>,
    /// Since when fuse pods wait for the node plugins.
    pub late: Mutex<Option<Instant>>,
}

/// What came of a step.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ActionOutcome {
    /// The API server did it.
    Done,
    /// It made the pod of this uid.
    Made(String),
    /// The step was not right any more, or this process does not lead.
    Moot,
}

impl World {
    pub async fn look(&self) -> Result<KnownPublications, String> {
        let listed = timeout(LIST, async {
            // In this order: a volume that is published is listed, unless it was deleted in between.
            let publications = self.masters.publications(None).await?;
            Ok::<_, MasterRefusal>((publications, self.masters.list().await?))
        });
        match listed.await {
            Ok(Ok((publications, volumes))) => Ok(KnownPublications::new(&publications, &volumes)),
            Ok(Err(refusal)) => Err(refusal.message),
            Err(_) => Err("the masters do not answer".into()),
        }
    }

    pub async fn act(&self, action: &Action) -> ApiResult<ActionOutcome> {
        match action {
            Action::Create(seat) => self.create(seat).await,
            Action::Replace { name, uid, .. } => self.replace(name, uid).await,
            Action::Remove { name, uid } => self.remove(name, uid).await,
            Action::SetImage { name, uid, version, restarts, running, orphan_of } => {
                if *running && !self.plugins_are_done().await? {
                    return Ok(ActionOutcome::Moot);
                }
                let owner = match orphan_of {
                    Some(node) => self.owner(node).await?,
                    None => None,
                };
                let (image, generation) = (self.settings.image.clone(), self.settings.generation);
                let (version, restarts) = (version.clone(), *restarts);
                let update = Update { version, image, generation, restarts, owner };
                if !self.shared.leads() {
                    return Ok(ActionOutcome::Moot);
                }
                self.pods.update(name, uid, &update).await.map(|()| ActionOutcome::Done)
            }
        }
    }

    /// Whether running fuse pods may get a new image: plugin and fuse pod of a node must not be replaced together.
    async fn plugins_are_done(&self) -> ApiResult<bool> {
        let done = self.pods.plugins_are_new().await?;
        let mut late = self.late.lock();
        if done {
            *late = None;
            return Ok(true);
        }
        Ok(late.get_or_insert_with(Instant::now).elapsed() >= PLUGINS)
    }

    /// The node as the pod's controller. None: this process may not read nodes. A pod without a controller serves, too.
    async fn owner(&self, node: &str) -> ApiResult<Option<OwnerReference>> {
        match self.pods.node(node).await {
            Ok(Some(uid)) => Ok(Some(pod::owner(node, &uid))),
            Ok(None) => Err(ApiError::NotFound(format!("node {node}"))),
            Err(ApiError::Refused(why)) => {
                tracing::debug!(node, why, "a fuse pod gets no controller: `kubectl drain` will refuse it");
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    async fn create(&self, seat: &Seat) -> ApiResult<ActionOutcome> {
        let name = seat.pod();
        let crowded = self.crowded.lock().contains(&name);
        let settings = if crowded { self.settings.without_requests() } else { self.settings.clone() };
        let mut pod = fuse_pod(&settings, seat);
        pod.metadata.owner_references = self.owner(&seat.node).await?.map(|owner| vec![owner]);
        if !self.shared.leads() {
            return Ok(ActionOutcome::Moot);
        }
        let pod = self.pods.create(&pod).await?;
        self.crowded.lock().remove(&name);
        let uid = plan::uid(&pod);
        tracing::info!(pod = name, node = seat.node, volume = seat.volume, uid, crowded, "fuse pod made");
        Ok(ActionOutcome::Made(uid.to_owned()))
    }

    /// Deletes a broken pod, if it still has this uid and is still broken.
    async fn replace(&self, name: &str, uid: &str) -> ApiResult<ActionOutcome> {
        let Some(pod) = self.pods.get(name).await?.filter(|p| plan::uid(p) == uid && !plan::leaving(p)) else {
            return Ok(ActionOutcome::Moot);
        };
        let Some(why) = plan::broken(&pod).filter(|_| self.shared.leads()) else { return Ok(ActionOutcome::Moot) };
        tracing::warn!(pod = name, uid, why, "fuse pod is replaced");
        if plan::crowded(&pod) {
            let mut crowded = self.crowded.lock();
            if crowded.len() >= CROWDED_MAX {
                crowded.clear();
            }
            crowded.insert(name.to_owned());
        }
        self.pods.delete(name, uid, (!plan::running(&pod)).then_some(0)).await?;
        Ok(ActionOutcome::Done)
    }

    /// Deletes a pod that no publication needs, if that is still so.
    async fn remove(&self, name: &str, uid: &str) -> ApiResult<ActionOutcome> {
        let before = Instant::now();
        let Some(pod) = self.pods.get(name).await?.filter(|p| plan::uid(p) == uid && !plan::leaving(p)) else {
            return Ok(ActionOutcome::Moot);
        };
        let known = self.look().await.map_err(ApiError::Unavailable)?;
        let claimed = self.shared.claims.lock().claimed_since(name, before);
        if !known.orphaned(name, &pod) || claimed || !self.shared.leads() {
            return Ok(ActionOutcome::Moot);
        }
        tracing::info!(pod = name, uid, "fuse pod is removed: its volume is not attached to its node any more");
        self.pods.delete(name, uid, Some(NEEDLESS_GRACE)).await?;
        Ok(ActionOutcome::Done)
    }
}
