//! Notifies users when a volume has fewer replicas than its StorageClass promises, and when it has them again: by an
//! event on its claim, and by the claim's condition [`REDUNDANT`], which `kubectl describe pvc` shows.
//!
//! Only the controller that holds the lease does so. What it has reported is in the condition, and the next one does
//! not report it again. Kubernetes takes conditions of any type, and its controllers leave this one alone, but for the
//! resizer, which drops it when the claim grows. Therefore all claims are read again from time to time.

use super::{
    api::{ApiError, ApiResult, list_parts, within},
    election::Standing,
    events::{claim_reference, of_controller, post},
    orphans::claim_uid,
};
use crate::{
    cluster::Masters,
    controller::{claim_of, promised_replicas, requested_as},
    metrics::{SHORT_VOLUMES, Source},
};
use fusefs_types::{Clock, cluster::VolumeRecord};
use k8s_openapi::{
    api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimCondition},
    apimachinery::pkg::apis::meta::v1::Time,
    jiff::Timestamp,
};
use kube::{
    Api, Client,
    api::{Patch, PatchParams},
};
use parking_lot::Mutex;
use serde_json::json;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep_until, timeout},
};

/// Type of the condition. `True`: the volume has all its replicas. A claim gets it when replicas were missing once.
pub const REDUNDANT: &str = "fusefs.io/Redundant";
/// Reasons of the condition and of its events: replicas are missing, and all are up.
const REASONS: [&str; 2] = ["VolumeNotRedundant", "VolumeRedundant"];
/// How long the masters may take to list volumes.
const VOLUMES: Duration = Duration::from_secs(10);
/// How long the API server may take for one claim.
const CLAIM: Duration = Duration::from_secs(5);
/// How long it may take to list all claims.
const CLAIMS: Duration = Duration::from_secs(60);

/// When claims are notified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShortageRules {
    /// Replicas of volumes whose StorageClass does not say how many; 0 = the usual number.
    pub replicas: u32,
    /// Between two looks at the volumes.
    pub look: Duration,
    /// How long something must have been so. A metanode that is started again is away for less.
    pub lasting: Duration,
    /// Most claims that are notified in one pass: a metanode may have replicas of every volume.
    pub claims: usize,
    /// Between two looks at all claims, while replicas are missing.
    pub relist: Duration,
}

impl Default for ShortageRules {
    fn default() -> ShortageRules {
        let seconds = Duration::from_secs;
        ShortageRules { replicas: 0, look: seconds(30), lasting: seconds(180), claims: 30, relist: seconds(300) }
    }
}

/// What the watch works with.
pub struct ShortageTools {
    /// Masters.
    pub masters: Masters,
    /// API server.
    pub client: Client,
    /// Whether this process is the one that notifies claims; None = there is no other one.
    pub standing: Option<Arc<Standing>>,
    /// For the times of conditions and events.
    pub clock: Arc<dyn Clock>,
}

/// See the module. Dropping it ends the watch.
pub struct ShortageWatch {
    task: JoinHandle<()>,
    /// Volumes that lack replicas; None = this process does not look.
    short: Arc<Mutex<Option<usize>>>,
}

impl Drop for ShortageWatch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl ShortageWatch {
    /// Starts to look.
    pub fn start(tools: ShortageTools, rules: ShortageRules) -> ShortageWatch {
        let short = Arc::new(Mutex::new(None));
        let worker = ShortageTask { tools, rules, book: ClaimBook::default(), short: short.clone(), errors: 0 };
        ShortageWatch { task: tokio::spawn(worker.run()), short }
    }
}

impl Source for ShortageWatch {
    fn metrics(&self, out: &mut String) {
        if let Some(short) = *self.short.lock() {
            SHORT_VOLUMES.begin(out);
            SHORT_VOLUMES.line(out, &[""; 0], short);
        }
    }
}

/// What the condition of a claim says.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ClaimWords {
    redundant: bool,
    message: String,
}

impl ClaimWords {
    /// What it should say of a volume.
    fn of(v: &VolumeRecord, default: u32) -> ClaimWords {
        let promised = promised_replicas(v, default);
        let made = match v.replicas < promised {
            true => format!("it was made with {} of {promised} replicas; ", v.replicas),
            false => String::new(),
        };
        let redundant = v.replicas.saturating_sub(v.missing) >= promised;
        let advice = if redundant { "" } else { " (see `fusefs status`)" };
        ClaimWords { redundant, message: format!("volume {}: {made}{}{advice}", v.name, v.redundancy) }
    }

    /// What it says.
    fn read(claim: &PersistentVolumeClaim) -> Option<ClaimWords> {
        let condition = condition(claim)?;
        let message = condition.message.clone().unwrap_or_default();
        Some(ClaimWords { redundant: condition.status == "True", message })
    }
}

fn condition(claim: &PersistentVolumeClaim) -> Option<&PersistentVolumeClaimCondition> {
    claim.status.as_ref()?.conditions.iter().flatten().find(|c| c.type_ == REDUNDANT)
}

/// A claim, and what it should say.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ClaimNews {
    namespace: String,
    name: String,
    words: ClaimWords,
}

/// Claims by their uid: what each says, and since when it should say something else. Pure.
#[derive(Default)]
struct ClaimBook {
    /// All claims at the last look at them, and what they were told since. None = it does not have the condition.
    says: BTreeMap<String, Option<ClaimWords>>,
    /// When that look was; None = there was none, or a claim may say something else since.
    read: Option<Instant>,
    /// Whether the volume is redundant in truth, and since when the claim does not say so.
    since: BTreeMap<String, (bool, Instant)>,
    /// The last change that this process sent or tried to send: whether all replicas were up, and whether its event was
    /// written.
    events: BTreeMap<String, (bool, bool)>,
}

impl ClaimBook {
    /// Whether a claim must be notified. One never notified of missing replicas need not know that all are up.
    fn is_news(&self, uid: &str, words: &ClaimWords) -> bool {
        match self.says.get(uid) {
            None => false,
            // The response to the change of the condition was lost, so its event is still to be written.
            _ if self.events.get(uid) == Some(&(words.redundant, false)) => true,
            Some(None) => !words.redundant,
            Some(Some(said)) if words.redundant => !said.redundant,
            Some(Some(said)) => said != words,
        }
    }

    /// Notes what the claims should say now. Returns those that should have said it for as long as `lasting`.
    fn due(&mut self, truth: &BTreeMap<String, ClaimNews>, lasting: Duration) -> Vec<String> {
        let now = Instant::now();
        let news: Vec<(&String, bool)> = truth
            .iter()
            .filter(|(uid, claim)| self.is_news(uid, &claim.words))
            .map(|(uid, claim)| (uid, claim.words.redundant))
            .collect();
        let before = std::mem::take(&mut self.since);
        let mut due = Vec::new();
        for (uid, redundant) in news {
            let since = before.get(uid).filter(|(was, _)| *was == redundant).map_or(now, |(_, since)| *since);
            self.since.insert(uid.clone(), (redundant, since));
            if since + lasting <= now {
                due.push(uid.clone());
            }
        }
        self.events.retain(|uid, _| truth.contains_key(uid));
        due
    }

    /// Whether all claims have to be read: at first, and now and then while replicas are missing or were.
    fn is_old(&self, truth: &BTreeMap<String, ClaimNews>, relist: Duration) -> bool {
        let Some(read) = self.read else { return true };
        let short = truth.values().any(|claim| !claim.words.redundant)
            || self.says.values().flatten().any(|words| !words.redundant);
        short && read + relist <= Instant::now()
    }
}

struct ShortageTask {
    tools: ShortageTools,
    rules: ShortageRules,
    book: ClaimBook,
    short: Arc<Mutex<Option<usize>>>,
    errors: u32,
}

impl ShortageTask {
    async fn run(mut self) {
        loop {
            sleep_until(Instant::now() + self.rules.look).await;
            if !self.leads() {
                // Another controller notifies the claims meanwhile.
                self.book = ClaimBook::default();
                *self.short.lock() = None;
                continue;
            }
            match self.turn().await {
                Ok(()) => self.errors = 0,
                Err(why) => {
                    self.errors = self.errors.saturating_add(1);
                    if self.errors.is_power_of_two() {
                        tracing::warn!(why, errors = self.errors, "claims cannot be told of missing replicas");
                    }
                }
            }
        }
    }

    fn leads(&self) -> bool {
        self.tools.standing.as_ref().is_none_or(|standing| standing.leads())
    }

    async fn turn(&mut self) -> Result<(), String> {
        let listed = self.volumes().await;
        if listed.is_err() {
            // What was so at the last look may have changed twice until the next one.
            self.book.since.clear();
        }
        let volumes = listed?;
        let truth: BTreeMap<String, ClaimNews> = volumes.iter().filter_map(|v| self.news(v)).collect();
        if self.book.is_old(&truth, self.rules.relist) {
            self.book.says = self.read_claims().await.map_err(|error| error.to_string())?;
            self.book.read = Some(Instant::now());
        }
        let here = truth.iter().filter(|(uid, _)| self.book.says.contains_key(*uid));
        *self.short.lock() = Some(here.filter(|(_, claim)| !claim.words.redundant).count());
        let due = self.book.due(&truth, self.rules.lasting);
        for (uid, claim) in due.iter().take(self.rules.claims).filter_map(|uid| truth.get_key_value(uid)) {
            match self.tell(uid, claim).await {
                Ok(true) => _ = self.book.says.insert(uid.clone(), Some(claim.words.clone())),
                Err(ApiError::Unavailable(why)) => {
                    // Perhaps only the response was lost, and the claim says something else by now.
                    self.book.read = None;
                    return Err(why);
                }
                Err(ApiError::Conflict(_)) => {} // it was changed in this moment; the next look tries again
                // It is gone: the next look at all claims decides.
                Ok(false) => _ = self.book.says.remove(uid),
                Err(error) => {
                    tracing::debug!(%error, claim = claim.name, "a claim cannot be told of its volume's replicas");
                    self.book.says.remove(uid);
                }
            }
        }
        Ok(())
    }

    async fn volumes(&self) -> Result<Vec<VolumeRecord>, String> {
        let listed = timeout(VOLUMES, self.tools.masters.list()).await.map_err(|_| "the masters do not answer")?;
        listed.map_err(|refused| refused.message)
    }

    /// The claim that a volume was made for, by its uid. None = it was made without one.
    fn news(&self, v: &VolumeRecord) -> Option<(String, ClaimNews)> {
        let uid = requested_as(v).and_then(claim_uid)?.to_owned();
        let (namespace, name) = claim_of(v)?;
        Some((uid, ClaimNews { namespace, name, words: ClaimWords::of(v, self.rules.replicas) }))
    }

    /// What every claim of the cluster says.
    async fn read_claims(&self) -> ApiResult<BTreeMap<String, Option<ClaimWords>>> {
        let claims: Api<PersistentVolumeClaim> = Api::all(self.tools.client.clone());
        let said = |claim: PersistentVolumeClaim| Some((claim.metadata.uid.clone()?, ClaimWords::read(&claim)));
        let (all, _) = within(CLAIMS, list_parts(&claims, None, None, said)).await?;
        Ok(all.into_iter().collect())
    }

    /// Sets the condition of a claim, and writes the event if its status changes with that. False = nothing was done:
    /// the claim is gone, or this process does not lead any more.
    async fn tell(&mut self, uid: &str, news: &ClaimNews) -> ApiResult<bool> {
        let ClaimNews { namespace, name, words } = news;
        let claims: Api<PersistentVolumeClaim> = Api::namespaced(self.tools.client.clone(), namespace);
        let found = within(CLAIM, claims.get_opt(name)).await?;
        let Some(claim) = found.filter(|claim| claim.metadata.uid.as_deref() == Some(uid)) else { return Ok(false) };
        let before = condition(&claim);
        let status = if words.redundant { "True" } else { "False" };
        let reason = REASONS[usize::from(words.redundant)];
        let same = before.filter(|c| c.status == status);
        let wall = self.tools.clock.wall_ns();
        let now = Timestamp::from_nanosecond(i128::from(wall)).map(Time).ok();
        let condition = PersistentVolumeClaimCondition {
            type_: REDUNDANT.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(words.message.clone()),
            last_probe_time: now.clone(),
            last_transition_time: same.map_or(now, |c| c.last_transition_time.clone()),
        };
        if !self.leads() {
            return Ok(false);
        }
        if same.is_none() && self.book.events.get(uid).is_none_or(|(told, _)| *told != words.redundant) {
            self.book.events.insert(uid.to_owned(), (words.redundant, false));
        }
        // Of two controllers that both believe to lead, one changes this version of the claim, and writes the event.
        let version = &claim.metadata.resource_version;
        let patch = json!({
            "metadata": { "uid": uid, "resourceVersion": version },
            "status": { "conditions": [condition] },
        });
        let patch = Patch::Strategic(patch); // other conditions stay
        within(CLAIM, claims.patch_status(name, &PatchParams::default(), &patch)).await?;
        // No event is due if the resizer had dropped the condition. One is if an earlier try's response was lost.
        if let Some((_, written)) = self.book.events.get_mut(uid).filter(|(_, written)| !*written) {
            *written = true;
            tracing::info!(claim = format!("{namespace}/{name}"), reason, "{}", words.message);
            let about = claim_reference(namespace.clone(), name.clone(), Some(uid.to_owned()));
            let event = of_controller(about, (reason, !words.redundant), words.message.clone(), wall);
            if let Err(error) = post(&self.tools.client, &event).await {
                tracing::debug!(%error, "this is only in the log and in the claim's condition");
            }
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{StoreId, VolumeId, cluster::VolumeState, ops::PartitionUsage};

    const LASTING: Duration = Duration::from_secs(180);

    fn volume(replicas: u32, missing: u32, parameters: &str) -> VolumeRecord {
        VolumeRecord {
            id: VolumeId(1),
            name: "pvc-1".into(),
            state: VolumeState::Ready,
            store: StoreId(1),
            capacity: 0,
            inodes: 0,
            replicas,
            missing,
            backup: Default::default(),
            hash_key: [0; 16],
            redundancy: "words of the masters".into(),
            labels: vec![("csi.fusefs.io/parameters".into(), parameters.into())],
            usage: PartitionUsage::default(),
        }
    }

    #[test]
    fn a_class_promises_what_it_says_or_else_the_default() {
        let class = "store= inodes=0 partitions=0 replicas=";
        for (v, default, redundant) in [
            (volume(3, 0, &format!("{class}0")), 0, true),
            (volume(3, 1, &format!("{class}0")), 0, false),
            (volume(1, 0, &format!("{class}3 minReplicas=1")), 0, false),
            (volume(1, 0, &format!("{class}1")), 3, true),
            (volume(1, 0, &format!("{class}0")), 1, true),
            (volume(5, 1, &format!("{class}3")), 0, false),
        ] {
            assert_eq!(ClaimWords::of(&v, default).redundant, redundant, "{v:?}, default {default}");
        }
        let words = ClaimWords::of(&volume(1, 0, &format!("{class}3 minReplicas=1")), 0);
        assert!(words.message.starts_with("volume pvc-1: it was made with 1 of 3 replicas; words"), "{words:?}");
    }

    fn truth(redundant: bool, message: &str) -> BTreeMap<String, ClaimNews> {
        let words = ClaimWords { redundant, message: message.into() };
        BTreeMap::from([("u".to_owned(), ClaimNews { namespace: "n".into(), name: "c".into(), words })])
    }

    /// Checks: SEMANTICS provisioning.
    #[tokio::test(start_paused = true)]
    async fn a_claim_is_told_only_of_what_lasts() {
        let mut book = ClaimBook { says: BTreeMap::from([("u".to_owned(), None)]), ..ClaimBook::default() };
        assert!(book.due(&truth(false, "2 of 3"), LASTING).is_empty());
        tokio::time::advance(LASTING / 2).await;
        assert!(book.due(&truth(true, "3"), LASTING).is_empty(), "a metanode was started again");
        tokio::time::advance(LASTING / 2).await;
        assert!(book.due(&truth(false, "2 of 3"), LASTING).is_empty(), "it begins anew");
        tokio::time::advance(LASTING / 2).await;
        assert!(book.due(&truth(false, "1 of 3"), LASTING).is_empty());
        tokio::time::advance(LASTING / 2).await;
        assert_eq!(book.due(&truth(false, "1 of 3"), LASTING), ["u"], "other words do not begin it anew");
        book.says.insert("u".into(), Some(truth(false, "1 of 3")["u"].words.clone()));
        assert!(book.due(&truth(false, "1 of 3"), Duration::ZERO).is_empty(), "it knows");
        assert_eq!(book.due(&truth(true, "3"), Duration::ZERO), ["u"]);
        book.says.clear();
        assert!(book.due(&truth(false, "2 of 3"), Duration::ZERO).is_empty(), "a claim of another cluster");
    }

    #[tokio::test(start_paused = true)]
    async fn claims_are_read_again_only_while_replicas_are_missing() {
        let mut book = ClaimBook::default();
        assert!(book.is_old(&truth(true, "3"), LASTING));
        book.read = Some(Instant::now());
        tokio::time::advance(LASTING).await;
        assert!(!book.is_old(&truth(true, "3"), LASTING));
        assert!(book.is_old(&truth(false, "2 of 3"), LASTING));
        assert!(!book.is_old(&truth(false, "2 of 3"), LASTING * 2));
    }
}
