//! The lease of a session: until when this client may serve from memory and accept writes (PROTOCOL 13).

use fusefs_types::{Clock, FsError, FsResult};
use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};
use tokio::sync::{Notify, watch};

/// Until when this client may serve from memory and accept writes, on CLOCK_BOOTTIME, which runs during suspend.
pub(crate) struct Lease {
    clock: Arc<dyn Clock>,
    deadline_ns: AtomicU64,
    ended: AtomicBool,
    /// The session's access token was revoked, and the mount has no valid one.
    suspended: AtomicBool,
    /// No master could be asked last: partitions are asked for proof.
    pub away: AtomicBool,
    /// The master that led does so no more, or cannot be reached: the renewing task looks whether another one leads.
    pub leader_lost: AtomicBool,
    /// Wakes the renewing task.
    pub renew: Notify,
    changed: watch::Sender<()>,
}

impl Lease {
    pub fn new(clock: Arc<dyn Clock>) -> Lease {
        Lease {
            clock,
            deadline_ns: AtomicU64::new(0),
            ended: AtomicBool::new(false),
            suspended: AtomicBool::new(false),
            away: AtomicBool::new(false),
            leader_lost: AtomicBool::new(false),
            renew: Notify::new(),
            changed: watch::Sender::new(()),
        }
    }
    pub fn now_ns(&self) -> u64 {
        self.clock.boot_ns()
    }
    /// A grant of `ms` that was asked for at `asked_ns` (the send instant: the server's clock started later).
    pub fn extend(&self, asked_ns: u64, ms: u64) {
        let deadline = asked_ns.saturating_add(ms.saturating_mul(1_000_000));
        let before = self.deadline_ns.fetch_max(deadline, Ordering::AcqRel);
        // No task waits for a lease that is valid, and every reply of a partition passes through here.
        if before <= self.clock.boot_ns() {
            self.changed.send_replace(());
        }
    }
    pub fn end(&self) {
        self.ended.store(true, Ordering::Release);
        self.changed.send_replace(());
    }
    pub fn ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }
    pub fn set_suspended(&self, is_suspended: bool) {
        if self.suspended.swap(is_suspended, Ordering::AcqRel) != is_suspended {
            self.changed.send_replace(());
        }
    }
    pub fn is_suspended(&self) -> bool {
        self.suspended.load(Ordering::Acquire)
    }
    /// Whether the lease is valid until then (boot ns).
    pub fn lasts(&self, until_ns: u64) -> bool {
        self.deadline_ns.load(Ordering::Acquire) >= until_ns
    }
    pub fn valid(&self) -> bool {
        !self.ended() && !self.is_suspended() && self.clock.boot_ns() < self.deadline_ns.load(Ordering::Acquire)
    }
    pub fn masters_unreachable(&self) -> bool {
        self.away.load(Ordering::Relaxed)
    }
    /// Renew now rather than in time.
    pub fn poke(&self) {
        self.renew.notify_one();
    }
    pub async fn wait_ended(&self) {
        let _ = self.changed.subscribe().wait_for(|()| self.ended()).await; // the sender lives in self
    }
    pub async fn wait_suspended(&self) {
        let _ = self.changed.subscribe().wait_for(|()| self.is_suspended()).await; // the sender lives in self
    }
    pub async fn wait(&self) -> FsResult<()> {
        let mut changed = self.changed.subscribe();
        loop {
            if self.ended() {
                return Err(FsError::Stale);
            }
            if self.is_suspended() {
                return Err(FsError::Unauthenticated);
            }
            if self.valid() {
                return Ok(());
            }
            self.poke();
            // The sender lives in self.
            let _ = changed.changed().await;
        }
    }
}
