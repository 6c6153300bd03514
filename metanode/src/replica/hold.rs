//! Holds a partition for a restore point (PROTOCOL 87): its leader proposes nothing until the masters have a reply from
//! all partitions of the volume, or for [`HOLD_MS`].

use super::{Replica, capture::Capture};
use fusefs_types::{FsError, Hlc, backup::HOLD_MS, ops::Refusal};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::{RwLock, RwLockReadGuard, oneshot},
    time::{Instant, timeout_at},
};

/// Lets proposals pass, or holds them.
#[derive(Default)]
pub(super) struct ProposalGate {
    /// Each proposal has it shared until it is applied; a hold has it exclusively.
    lock: Arc<RwLock<()>>,
    /// Dropping it ends the hold.
    held: Mutex<Option<oneshot::Sender<()>>>,
}

impl ProposalGate {
    pub(super) async fn pass(&self) -> RwLockReadGuard<'_, ()> {
        self.lock.read().await
    }

    async fn close(&self) -> bool {
        self.open();
        let end = Instant::now() + Duration::from_millis(HOLD_MS);
        let Ok(guard) = timeout_at(end, self.lock.clone().write_owned()).await else { return false };
        let (held, opened) = oneshot::channel();
        *self.held.lock() = Some(held);
        tokio::spawn(async move {
            let _ = timeout_at(end, opened).await; // either ends the hold
            drop(guard);
        });
        true
    }

    fn open(&self) {
        self.held.lock().take();
    }
}

impl Replica {
    /// Waits for the proposals in flight, delays later ones, and returns the stamp of the state.
    pub(crate) async fn hold(&self) -> Result<Hlc, Refusal> {
        self.lead()?;
        if !self.gate.close().await {
            return Err(FsError::Overloaded.into());
        }
        Ok(self.group.read(|m| m.partition().map(|p| p.last()))?)
    }

    /// Ends the hold. Conflict unless `stamp` has been the newest since it was returned: only this check, and no
    /// clock, makes a point consistent.
    pub(crate) async fn release(&self, stamp: Hlc) -> Result<Capture, Refusal> {
        let confirmed = self.barrier().await.and_then(|()| self.lead());
        let capture = confirmed.and_then(|term| {
            let (frozen, loaded) = self.group.read(|m| m.capture())?;
            Ok(Capture { frozen, loaded, term })
        });
        self.gate.open();
        capture.and_then(|capture| if capture.stamp() == stamp { Ok(capture) } else { Err(FsError::Conflict.into()) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks: PROTOCOL 87.
    #[tokio::test(start_paused = true)]
    async fn a_hold_waits_for_proposals_in_flight_and_ends_by_itself() {
        let (gate, begun) = (ProposalGate::default(), Instant::now());
        let waited = || begun.elapsed().as_millis() as u64;
        let in_flight = gate.pass().await;
        assert_eq!((gate.close().await, waited()), (false, HOLD_MS));
        drop(in_flight);
        assert!(gate.close().await);
        drop(gate.pass().await);
        assert_eq!(waited(), 2 * HOLD_MS, "no release came");
        assert!(gate.close().await);
        gate.open();
        drop(gate.pass().await);
        assert_eq!(waited(), 2 * HOLD_MS, "a release ends it at once");
    }
}
