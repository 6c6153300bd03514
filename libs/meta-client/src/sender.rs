//! Who sends: the identity in the envelopes.

use bytes::Bytes;
use fusefs_types::{ClusterId, Hlc, Rng, SessionId, Token, VolumeId, ops::Envelope};
use parking_lot::RwLock;
use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

/// The sender, for envelopes; shared by all calls of one client.
pub(crate) struct SenderIdentity {
    who: RwLock<Who>,
    hlc: AtomicU64,
    trace: AtomicU64,
}

/// The fixed part of an envelope.
#[derive(Clone, Debug, Default)]
pub(crate) struct Who {
    pub cluster: ClusterId,
    pub volume: VolumeId,
    pub session: SessionId,
    pub token: Token,
    pub credential: Bytes,
}

impl SenderIdentity {
    pub fn new(credential: Bytes, rng: &dyn Rng) -> SenderIdentity {
        SenderIdentity {
            who: RwLock::new(Who { credential, ..Who::default() }),
            hlc: AtomicU64::new(0),
            trace: AtomicU64::new(rng.next_u64()),
        }
    }
    pub fn set(&self, who: Who) {
        *self.who.write() = who;
    }
    pub fn who(&self) -> Who {
        self.who.read().clone()
    }
    /// Takes note of a server's clock. Ours does not matter here: servers check each other's.
    pub fn observe(&self, seen: Hlc) {
        self.hlc.fetch_max(seen.0, Ordering::Relaxed);
    }
    /// The highest timestamp that was seen or issued.
    pub fn last(&self) -> Hlc {
        Hlc(self.hlc.load(Ordering::Relaxed))
    }
    /// Issues a timestamp above all earlier ones, and not below this time.
    pub fn advance(&self, time_ns: u64) -> Hlc {
        let next = |last: u64| time_ns.max(last.saturating_add(1));
        let (Ok(last) | Err(last)) =
            self.hlc.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |last| Some(next(last)));
        Hlc(next(last))
    }
    /// Envelope of a call that waits at most `wait`.
    pub fn envelope(&self, map_generation: u64, wait: Duration) -> Envelope {
        let who = self.who.read();
        Envelope {
            cluster: who.cluster,
            volume: who.volume,
            session: who.session,
            token: who.token,
            op: None,
            hlc: self.last(),
            map_generation,
            feature_level: crate::FEATURE_LEVEL,
            credential: who.credential.clone(),
            deadline_ms: wait.as_millis().try_into().unwrap_or(u32::MAX),
            trace: self.trace.fetch_add(1, Ordering::Relaxed),
            acks: Vec::new(),
            order: 0,
            relay: String::new(),
            prove: false,
            build: fusefs_types::build::Build::own(),
        }
    }
}
