//! Events that users see with `kubectl describe`. Those of a node plugin are on the claim of the volume, else on its
//! persistent volume, else on the node. The plugin never waits for them. There are few per volume; the log has all of
//! them. The controller's are on claims.

use super::api::{ApiError, ApiResult, list_all, within};
use crate::{
    metrics::{MOUNT_EVENTS, Source},
    node::{
        engine::{Event, Events, LogEvents},
        paths::hashed,
    },
};
use fusefs_types::Clock;
use k8s_openapi::{
    api::core::v1::{self as core, EventSource, ObjectReference, PersistentVolume},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
    jiff::Timestamp,
};
use kube::{Api, Client, api::PostParams};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, HashMap},
    path::Path,
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::mpsc,
    task::JoinHandle,
    time::{Instant, sleep_until},
};

/// Events that wait to be written; more are only in the log.
const QUEUE: usize = 256;
/// Longest text of an event that API servers take.
const MESSAGE_BYTES_MAX: usize = 1024;
/// Where events about things without a namespace go.
const NO_NAMESPACE: &str = "default";
/// How often the controller tries to write an event, and how long a try may take.
const POSTS: (u32, Duration) = (3, Duration::from_secs(5));
/// Between two tries.
const POST_PAUSE: Duration = Duration::from_millis(500);

/// All that [`reason`] gives. Prometheus sees a count rise only if it was there before, so each begins at 0.
const REASONS: [&str; 9] = [
    "VolumeParked",
    "VolumeRemounted",
    "VolumeRetired",
    "VolumeFound",
    "VolumeRebound",
    "VolumeRepairFailed",
    "NodeNearlyFull",
    "VolumeCloseDeferred",
    "VolumeNotFlushed",
];

/// How many events are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventLimits {
    /// The same reason for the same volume is written once in this time, with its count.
    pub repeat: Duration,
    /// Events at once.
    pub burst: u32,
    /// After that, one in this time.
    pub period: Duration,
    /// How long a call may take.
    pub limit: Duration,
    /// Attempts to write one.
    pub attempts: u32,
}

impl Default for EventLimits {
    fn default() -> EventLimits {
        EventLimits {
            repeat: Duration::from_secs(300),
            burst: 50,
            period: Duration::from_secs(5),
            limit: Duration::from_secs(5),
            attempts: 6,
        }
    }
}

/// See the module. Events that are not written yet are lost when this is dropped.
pub struct KubeEvents {
    queue: mpsc::Sender<Event>,
    writer: JoinHandle<()>,
    /// How many there were of each reason, written or not.
    told: Mutex<BTreeMap<&'static str, u64>>,
}

impl Drop for KubeEvents {
    fn drop(&mut self) {
        self.writer.abort();
    }
}

impl KubeEvents {
    /// Starts to write events of `node`.
    pub fn start(client: Client, node: &str, clock: Arc<dyn Clock>, limits: EventLimits) -> KubeEvents {
        let (queue, waiting) = mpsc::channel(QUEUE);
        let writer = Writer { client, node: node.to_owned(), clock, limits, volumes: HashMap::new() };
        KubeEvents {
            queue,
            writer: tokio::spawn(writer.run(waiting, EventThrottle::new(limits))),
            told: Mutex::new(REASONS.map(|reason| (reason, 0)).into()),
        }
    }
}

impl Events for KubeEvents {
    fn tell(&self, event: Event) {
        LogEvents.tell(event.clone());
        *self.told.lock().entry(reason(&event).0).or_default() += 1;
        if self.queue.try_send(event).is_err() {
            tracing::debug!("too many events at once: this one is only in the log");
        }
    }
}

impl Source for KubeEvents {
    fn metrics(&self, out: &mut String) {
        MOUNT_EVENTS.begin(out);
        for (reason, count) in &*self.told.lock() {
            MOUNT_EVENTS.line(out, &[reason], count);
        }
    }
}

/// Reason, and whether it is a warning. Reasons are part of the interface: alerts and the documentation name them.
fn reason(event: &Event) -> (&'static str, bool) {
    match event {
        Event::Parked(..) | Event::JournalParked(..) => ("VolumeParked", true),
        Event::SharedDeferredClose(_) => ("VolumeCloseDeferred", true),
        Event::NotFlushed(..) => ("VolumeNotFlushed", true),
        Event::Remounted(_) | Event::Renewed(_) => ("VolumeRemounted", true),
        Event::Retired(_) => ("VolumeRetired", false),
        Event::Found(_) => ("VolumeFound", false),
        Event::Rebound(..) => ("VolumeRebound", false),
        Event::Failed(..) => ("VolumeRepairFailed", true),
        Event::NearlyFull(..) => ("NodeNearlyFull", true),
    }
}

/// Id of the volume that an event is about; empty = it is about the node.
fn volume(event: &Event) -> &str {
    match event {
        Event::NearlyFull(..) => "",
        Event::JournalParked(v, _) | Event::SharedDeferredClose(v) | Event::NotFlushed(v, _) => v.as_str(),
        Event::Parked(v, _) | Event::Rebound(v, _) | Event::Failed(v, _) => v.as_str(),
        Event::Remounted(v) | Event::Renewed(v) | Event::Retired(v) | Event::Found(v) => v.as_str(),
    }
}

fn message(event: &Event) -> String {
    match event {
        Event::Parked(v, why) => {
            format!("volume {v} was unstaged with data that is not in the object store yet: {why}")
        }
        Event::JournalParked(v, dir) => format!(
            "volume {v} was mounted without unwritten data of an earlier mount; see in the node plugin: fusefs journal \
             list {}",
            dir.display()
        ),
        Event::SharedDeferredClose(v) => format!(
            "volume {v} has close: journal and may be mounted on several nodes, which can read old contents of a \
             closed file; use that parameter for ReadWriteOnce claims"
        ),
        Event::NotFlushed(v, why) => {
            format!("a pod has left volume {v}, and files that it closed may be only in this node's journal: {why}")
        }
        Event::Remounted(v) => format!(
            "every holder of the mount of volume {v} was gone, so it was mounted again; programs that had files open \
             need a restart"
        ),
        Event::Renewed(v) => format!(
            "the cluster had ended the session of volume {v} on this node, so it was mounted again; programs that had \
             files open need a restart"
        ),
        Event::Retired(v) => {
            format!("volume {v} is not attached to this node any more; what was left of its mount was removed")
        }
        Event::Found(v) => {
            format!(
                "the node's records of volume {v} were lost; they were written again from what the masters and kubelet \
                 know"
            )
        }
        Event::Rebound(v, target) => format!("volume {v} was bound again for pod {}", pod_of(target)),
        Event::Failed(v, why) => format!("volume {v} could not be repaired yet, it is tried again: {why}"),
        Event::NearlyFull(volumes, most) => format!(
            "{volumes} fusefs volumes are in use on this node; with {most} the scheduler sends no more pods with \
             volumes here: add nodes, or see csi.node.maxVolumes"
        ),
    }
}

/// Uid of the pod that a target belongs to.
fn pod_of(target: &Path) -> &str {
    let mut parts = target.iter().filter_map(|p| p.to_str()).skip_while(|p| *p != "pods");
    parts.nth(1).unwrap_or("unknown")
}

/// Name of the persistent volume in a target's path.
fn persistent_volume_of(event: &Event) -> Option<&str> {
    let Event::Rebound(_, target) = event else { return None };
    let mut parts = target.iter().filter_map(|p| p.to_str()).skip_while(|p| *p != "kubernetes.io~csi");
    parts.nth(1)
}

/// The longest beginning of a text that an event may have.
fn clipped(mut message: String) -> String {
    let end = (0..=MESSAGE_BYTES_MAX).rev().find(|n| message.is_char_boundary(*n)).unwrap_or(0);
    message.truncate(end.min(message.len()));
    message
}

/// A claim, as events name it.
pub(super) fn claim_reference(namespace: String, name: String, uid: Option<String>) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".into()),
        kind: Some("PersistentVolumeClaim".into()),
        namespace: Some(namespace),
        name: Some(name),
        uid,
        ..ObjectReference::default()
    }
}

/// An event of the controller. `happened`: wall time in ns. The same event has the same name: it exists once, however
/// often it is written.
pub(super) fn of_controller(
    about: ObjectReference,
    (reason, warning): (&str, bool),
    message: String,
    happened: u64,
) -> core::Event {
    let at = Timestamp::from_nanosecond(i128::from(happened)).map(Time).ok();
    core::Event {
        metadata: ObjectMeta {
            name: Some(format!("fusefs.{}", hashed(format!("{reason} {message} {happened}").as_bytes()))),
            namespace: about.namespace.clone(),
            ..ObjectMeta::default()
        },
        involved_object: about,
        reason: Some(reason.to_owned()),
        message: Some(clipped(message)),
        type_: Some(if warning { "Warning" } else { "Normal" }.to_owned()),
        count: Some(1),
        first_timestamp: at.clone(),
        last_timestamp: at,
        source: Some(EventSource { component: Some(crate::DRIVER_NAME.to_owned()), host: None }),
        ..core::Event::default()
    }
}

/// Writes an event of the controller.
pub(super) async fn post(client: &Client, event: &core::Event) -> ApiResult<()> {
    let namespace = event.metadata.namespace.as_deref().unwrap_or(NO_NAMESPACE);
    let api: Api<core::Event> = Api::namespaced(client.clone(), namespace);
    let (tries, limit) = POSTS;
    for left in (0..tries).rev() {
        match within(limit, api.create(&PostParams::default(), event)).await {
            Ok(_) | Err(ApiError::Exists(_)) => break,
            Err(ApiError::Unavailable(_)) if left > 0 => sleep_until(Instant::now() + POST_PAUSE).await,
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Holds back events beyond the limits.
struct EventThrottle {
    limits: EventLimits,
    said: HashMap<(String, &'static str), (Instant, i32)>,
    tokens: u32,
    filled: Instant,
}

impl EventThrottle {
    fn new(limits: EventLimits) -> EventThrottle {
        EventThrottle { limits, said: HashMap::new(), tokens: limits.burst, filled: Instant::now() }
    }

    /// How often it happened since it was written last; None = it is not written now.
    fn pass(&mut self, event: &Event) -> Option<i32> {
        let now = Instant::now();
        while self.tokens < self.limits.burst && now >= self.filled + self.limits.period {
            self.tokens += 1;
            self.filled += self.limits.period;
        }
        if self.tokens == self.limits.burst {
            self.filled = now;
        }
        let repeat = self.limits.repeat;
        self.said.retain(|_, (last, _)| *last + repeat * 4 > now);
        let key = (volume(event).to_owned(), reason(event).0);
        if let Some((last, count)) = self.said.get_mut(&key)
            && *last + repeat > now
        {
            *count = count.saturating_add(1);
            return None;
        }
        self.tokens = self.tokens.checked_sub(1)?;
        let missed = self.said.insert(key, (now, 0)).map_or(0, |(_, count)| count);
        Some(missed.saturating_add(1))
    }
}

struct Writer {
    client: Client,
    node: String,
    clock: Arc<dyn Clock>,
    limits: EventLimits,
    /// Claims and persistent volumes that events are about, by volume id.
    volumes: HashMap<String, ObjectReference>,
}

impl Writer {
    async fn run(mut self, mut waiting: mpsc::Receiver<Event>, mut throttle: EventThrottle) {
        while let Some(event) = waiting.recv().await {
            let Some(count) = throttle.pass(&event) else { continue };
            if let Err(error) = self.write_patiently(&event, count).await {
                tracing::debug!(%error, ?event, "the event is only in the log");
            }
        }
    }

    /// Retries while the API server is unreachable. A lost response makes no second event: the name is the same.
    async fn write_patiently(&mut self, event: &Event, count: i32) -> ApiResult<()> {
        let happened = self.clock.wall_ns();
        let mut pause = Duration::from_millis(500);
        for attempt in 1.. {
            match self.write(event, count, happened).await {
                Ok(()) | Err(ApiError::Exists(_)) => break,
                Err(error @ ApiError::Unavailable(_)) if attempt < self.limits.attempts => {
                    tracing::debug!(%error, attempt, "an event cannot be written; it is tried again");
                    sleep_until(Instant::now() + pause).await;
                    pause *= 2;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn write(&mut self, event: &Event, count: i32, happened: u64) -> ApiResult<()> {
        let object = self.object(event).await?;
        let namespace = object.namespace.clone().unwrap_or_else(|| NO_NAMESPACE.to_owned());
        let event = self.made(event, object, &namespace, (count, happened));
        let api: Api<core::Event> = Api::namespaced(self.client.clone(), &namespace);
        within(self.limits.limit, api.create(&PostParams::default(), &event)).await.map(|_| ())
    }

    fn made(&self, event: &Event, object: ObjectReference, namespace: &str, when: (i32, u64)) -> core::Event {
        let (count, happened) = when;
        let (reason, warning) = reason(event);
        let at = Timestamp::from_nanosecond(i128::from(happened)).map(Time).ok();
        let message = clipped(message(event));
        let id = format!("{} {reason} {} {happened}", self.node, volume(event));
        core::Event {
            metadata: ObjectMeta {
                name: Some(format!("fusefs.{}", hashed(id.as_bytes()))),
                namespace: Some(namespace.to_owned()),
                ..ObjectMeta::default()
            },
            involved_object: object,
            reason: Some(reason.to_owned()),
            message: Some(message),
            type_: Some(if warning { "Warning" } else { "Normal" }.to_owned()),
            count: Some(count),
            first_timestamp: at.clone(),
            last_timestamp: at,
            source: Some(EventSource { component: Some(crate::DRIVER_NAME.to_owned()), host: Some(self.node.clone()) }),
            reporting_component: Some(crate::DRIVER_NAME.to_owned()),
            reporting_instance: Some(self.node.clone()),
            ..core::Event::default()
        }
    }

    /// What the event is about.
    async fn object(&mut self, event: &Event) -> ApiResult<ObjectReference> {
        let id = volume(event);
        if id.is_empty() {
            return Ok(self.own_node());
        }
        if let Some(known) = self.volumes.get(id) {
            return Ok(known.clone());
        }
        // Dynamic volumes are named like their persistent volume.
        let name = persistent_volume_of(event).unwrap_or(id);
        let found = match self.persistent_volume(name, id).await? {
            Some(v) => Some(v),
            None => self.search(id).await?,
        };
        let Some(found) = found else { return Ok(self.own_node()) };
        let about = reference(found);
        if self.volumes.len() >= QUEUE {
            self.volumes.clear();
        }
        self.volumes.insert(id.to_owned(), about.clone());
        Ok(about)
    }

    /// As kubelet names it in its events.
    fn own_node(&self) -> ObjectReference {
        let name = Some(self.node.clone());
        ObjectReference { kind: Some("Node".into()), uid: name.clone(), name, ..ObjectReference::default() }
    }

    async fn persistent_volume(&self, name: &str, id: &str) -> ApiResult<Option<PersistentVolume>> {
        // An id may be no name of an object at all.
        if !name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-.".contains(&b)) {
            return Ok(None);
        }
        let api: Api<PersistentVolume> = Api::all(self.client.clone());
        match within(self.limits.limit, api.get_opt(name)).await {
            Ok(found) => Ok(found.filter(|v| is_of(v, id))),
            Err(ApiError::NotFound(_) | ApiError::Refused(_)) => Ok(None),
            Err(e) => Err(e),
        }
    }

    async fn search(&self, id: &str) -> ApiResult<Option<PersistentVolume>> {
        let api: Api<PersistentVolume> = Api::all(self.client.clone());
        match within(self.limits.limit * 3, list_all(&api, None, None)).await {
            Ok((all, _)) => Ok(all.into_iter().find(|v| is_of(v, id))),
            Err(ApiError::Refused(_)) => Ok(None),
            Err(e) => Err(e),
        }
    }
}

fn is_of(v: &PersistentVolume, id: &str) -> bool {
    let csi = v.spec.as_ref().and_then(|s| s.csi.as_ref());
    csi.is_some_and(|csi| csi.driver == crate::DRIVER_NAME && csi.volume_handle == id)
}

/// The claim, because users know it; the persistent volume if it has no claim.
fn reference(v: PersistentVolume) -> ObjectReference {
    match v.spec.and_then(|s| s.claim_ref).filter(|c| c.name.is_some() && c.namespace.is_some()) {
        Some(claim) => {
            let (namespace, name) = (claim.namespace.unwrap_or_default(), claim.name.unwrap_or_default());
            claim_reference(namespace, name, claim.uid)
        }
        None => ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("PersistentVolume".to_owned()),
            name: v.metadata.name,
            uid: v.metadata.uid,
            ..ObjectReference::default()
        },
    }
}
