//! Lets a refresh outwait the eviction of a dead mount.
//!
//! A leader refuses to replace a file that a silent session may have open, and reports that session to the masters.
//! They evict it only after another session has waited for a while, so the refresh has to keep trying.

use fusefs_meta_client::MasterClient;
use fusefs_types::{
    VolumeId,
    cluster::{MasterCall, MasterReply, VolumeRecord, eviction::evict_after_s},
};
use std::time::Duration;
use tokio::{sync::Mutex, time::Instant};

/// How long one import waits for evictions in all. The silent session may not be the one that has the file open.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// How long it keeps trying after the session has gone from the masters' list.
const SETTLE: Duration = Duration::from_secs(5);
/// The sessions are listed at most this often.
const LIST_EVERY: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Sightings {
    listed: Option<Instant>,
    /// The first and the last time that a session was overdue.
    overdue: Option<(Instant, Instant)>,
}

/// See the module.
pub(crate) struct EvictionWait<'a> {
    masters: &'a MasterClient,
    volume: VolumeId,
    /// None if the volume evicts no session.
    evict_after_ms: Option<u64>,
    seen: Mutex<Sightings>,
}

impl<'a> EvictionWait<'a> {
    pub fn new(masters: &'a MasterClient, volume: &VolumeRecord) -> EvictionWait<'a> {
        let evict_after_ms = evict_after_s(&volume.labels).map(|seconds| seconds * 1000);
        EvictionWait { masters, volume: volume.id, evict_after_ms, seen: Mutex::default() }
    }

    /// Whether a file that is in use may be freed by an eviction soon.
    pub async fn is_pending(&self) -> bool {
        let Some(limit_ms) = self.evict_after_ms else { return false };
        let mut seen = self.seen.lock().await;
        if seen.listed.is_none_or(|at| at.elapsed() >= LIST_EVERY) {
            let sessions = self.masters.call(MasterCall::ListSessions(self.volume)).await;
            let now = Instant::now();
            seen.listed = Some(now);
            if matches!(&sessions, Ok(MasterReply::Sessions(all)) if all.iter().any(|x| x.silent_ms >= limit_ms)) {
                seen.overdue = Some((seen.overdue.map_or(now, |(first, _)| first), now));
            }
        }
        seen.overdue.is_some_and(|(first, last)| first.elapsed() < WAIT_MAX && last.elapsed() < SETTLE)
    }
}
