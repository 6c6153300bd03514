//! Reports volumes that the driver made and nothing needs: their claims were deleted while they were being made, and no
//! process remembered them. It removes them if it is configured to.
//!
//! A volume goes only when all of this holds:
//! - its record says that this driver made it for this Kubernetes cluster;
//! - for the whole grace, every check found neither a persistent volume, nor its claim, nor a node that may mount it;
//!   a check without a complete reply from the API server and the masters does not count;
//! - another such check came right before;
//! - each of its partitions says that no client has ever changed anything in it;
//! - the masters find no session and no publication when they delete it, and no call of this driver works on it.
//!
//! So what users have written is never removed, whatever else goes wrong.

use super::{
    election::Standing,
    events::{claim_reference, of_controller, post},
    orphans::{Inventory, Origin, claim_uid, untouched},
};
use crate::{
    cluster::Masters,
    controller::{claim_of, requested_as},
    inflight::Inflight,
    metrics::{FORGOTTEN_VOLUMES, Source},
    valid::VolumeName,
};
use async_trait::async_trait;
use fusefs_types::{Clock, VolumeId, cluster::VolumeRecord, ops::PartitionUsage};
use kube::Client;
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep_until, timeout},
};

/// How long masters or partitions may take to reply before a removal.
const PATIENCE: Duration = Duration::from_secs(10);

/// When a volume counts as forgotten, and what happens then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// Remove it. Otherwise it is only reported.
    pub remove: bool,
    /// How long every look must have found that nothing needs it.
    pub grace: Duration,
    /// Between two looks.
    pub look: Duration,
    /// After so long without a look the grace begins anew.
    pub gap: Duration,
}

impl Default for Rules {
    fn default() -> Rules {
        let minutes = |n: u64| Duration::from_secs(60 * n);
        Rules { remove: false, grace: minutes(24 * 60), look: minutes(10), gap: minutes(60) }
    }
}

/// Asks the partitions of a volume.
#[async_trait]
pub trait Partitions: Send + Sync + 'static {
    /// Counters of every partition, from its leader. An error when one does not respond.
    async fn usage(&self, volume: VolumeId) -> Result<Vec<PartitionUsage>, String>;
}

/// What the collector works with.
pub struct Tools {
    /// Masters.
    pub masters: Masters,
    /// API server.
    pub client: Client,
    /// Partitions.
    pub partitions: Arc<dyn Partitions>,
    /// Whether this process is the one that collects; None = there is no other one.
    pub standing: Option<Arc<Standing>>,
    /// Calls of this process.
    pub inflight: Inflight,
    /// For the times of events.
    pub clock: Arc<dyn Clock>,
}

/// See the module. Dropping it ends the collector.
pub struct Collector {
    task: JoinHandle<()>,
    /// Forgotten volumes at the last look; None = this process does not look.
    found: Arc<Mutex<Option<usize>>>,
}

impl Drop for Collector {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Collector {
    /// Starts to look.
    pub fn start(tools: Tools, rules: Rules) -> Collector {
        let found = Arc::new(Mutex::new(None));
        let worker =
            CollectorTask { tools, rules, since: BTreeMap::new(), last: None, found: found.clone(), errors: 0 };
        Collector { task: tokio::spawn(worker.run()), found }
    }
}

impl Source for Collector {
    fn metrics(&self, out: &mut String) {
        if let Some(found) = *self.found.lock() {
            FORGOTTEN_VOLUMES.begin(out);
            FORGOTTEN_VOLUMES.line(out, &[""; 0], found);
        }
    }
}

/// What became of a volume whose grace is over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Settled {
    /// A client has changed something in it, so it may hold data.
    Used,
    /// It was never used, and the rules leave it.
    Left,
    /// It was never used, and is gone.
    Removed,
}

struct CollectorTask {
    tools: Tools,
    rules: Rules,
    /// Since when every check has found a volume forgotten, or when it was last reported.
    since: BTreeMap<VolumeId, Instant>,
    /// The last whole look.
    last: Option<Instant>,
    found: Arc<Mutex<Option<usize>>>,
    errors: u32,
}

impl CollectorTask {
    async fn run(mut self) {
        loop {
            sleep_until(Instant::now() + self.rules.look).await;
            // Before each volume everything is looked at again.
            while self.turn().await {}
        }
    }

    fn leads(&self) -> bool {
        self.tools.standing.as_ref().is_none_or(|standing| standing.leads())
    }

    /// One look, and what follows from it. True when there may be more to do.
    async fn turn(&mut self) -> bool {
        if !self.leads() {
            self.last = None;
            *self.found.lock() = None;
            return false;
        }
        let forgotten = match self.look().await {
            Ok(forgotten) => forgotten,
            Err(why) => {
                self.errors = self.errors.saturating_add(1);
                if self.errors.is_power_of_two() {
                    tracing::warn!(why, errors = self.errors, "forgotten volumes cannot be looked for");
                }
                return false;
            }
        };
        self.errors = 0;
        *self.found.lock() = Some(forgotten.len());
        let (now, mut due) = (Instant::now(), self.due(&forgotten).into_iter());
        let Some(v) = due.next() else { return false };
        // Whatever comes of it, the next time needs a whole grace again.
        self.since.insert(v.id, now);
        match self.settle(&v).await {
            Ok(Settled::Used) => {
                let text = "its claim is gone, and a client has written to it: it stays until `fusefs volume delete`";
                tracing::info!(volume = v.name, "{text}");
            }
            Ok(Settled::Removed) => self.tell(&v, "VolumeRemoved", "it was never used, and is removed").await,
            Ok(Settled::Left) => {
                let text =
                    "it was never used; `fusefs volume delete` removes it, or the driver with --remove-forgotten";
                self.tell(&v, "VolumeForgotten", text).await;
            }
            Err(why) => self.tell(&v, "VolumeForgotten", &format!("it is not removed yet: {why}")).await,
        }
        due.next().is_some()
    }

    /// Volumes that nothing needs now.
    async fn look(&self) -> Result<Vec<VolumeRecord>, String> {
        // In this order: what appears meanwhile in a later list only keeps a volume.
        let mut volumes = self.tools.masters.list().await.map_err(|refused| refused.message)?;
        let publications = self.tools.masters.publications(None).await.map_err(|refused| refused.message)?;
        let inventory = Inventory::read(&self.tools.client).await.map_err(|error| error.to_string())?;
        volumes.retain(|v| inventory.origin(v, &publications) == Some(Origin::Forgotten));
        Ok(volumes)
    }

    /// Notes what a whole look has found. Returns the volumes whose grace is over.
    fn due(&mut self, forgotten: &[VolumeRecord]) -> Vec<VolumeRecord> {
        let now = Instant::now();
        if self.last.replace(now).is_none_or(|last| last + self.rules.gap < now) {
            self.since.clear();
        }
        self.since.retain(|id, _| forgotten.iter().any(|v| v.id == *id));
        let grace = self.rules.grace;
        let over = |v: &&VolumeRecord| *self.since.entry(v.id).or_insert(now) + grace <= now;
        forgotten.iter().filter(over).cloned().collect()
    }

    /// Looks whether a client has ever written to a volume, and removes it if none has and the rules allow it.
    async fn settle(&self, v: &VolumeRecord) -> Result<Settled, String> {
        let name = VolumeName::parse(&v.name).map_err(|fault| fault.message)?;
        let _busy = self.tools.inflight.enter(name.as_str()).map_err(|fault| fault.message)?;
        let late = |_| "the cluster does not answer in time".to_owned();
        let usage = timeout(PATIENCE, self.tools.partitions.usage(v.id)).await.map_err(late)??;
        if !untouched(&usage) {
            return Ok(Settled::Used);
        }
        if !self.rules.remove {
            return Ok(Settled::Left);
        }
        let found = timeout(PATIENCE, self.tools.masters.find(&name)).await.map_err(late)?;
        if found.map_err(|refused| refused.message)?.is_none_or(|found| found.id != v.id) {
            return Err("another volume has its name now".into());
        }
        if !self.leads() {
            return Err("another controller looks after such volumes now".into());
        }
        // Never by force: the masters refuse while a session is open or a node may mount the volume.
        let deleted = timeout(PATIENCE, self.tools.masters.delete(&name)).await.map_err(late)?;
        deleted.map(|()| Settled::Removed).map_err(|refused| refused.message)
    }

    /// Reports in the log, and as an event of the former claim: users look for what became of it in its namespace.
    async fn tell(&self, v: &VolumeRecord, reason: &str, what: &str) {
        let claim = claim_of(v);
        let of = claim.as_ref().map_or_else(String::new, |(namespace, name)| format!("{namespace}/{name}"));
        let message = format!("the claim that volume {} was made for is gone: {what}", v.name);
        tracing::warn!(volume = v.name, claim = of, reason, "{message}");
        let Some((namespace, name)) = claim else { return };
        let uid = requested_as(v).and_then(claim_uid).map(str::to_owned);
        let about = claim_reference(namespace, name, uid);
        let event = of_controller(about, (reason, true), message, self.tools.clock.wall_ns());
        if let Err(error) = post(&self.tools.client, &event).await {
            // Its namespace may be gone, too.
            tracing::debug!(%error, volume = v.name, "this is only in the log");
        }
    }
}
