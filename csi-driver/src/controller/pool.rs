//! The pool: bytes that all volumes together may be promised. The masters list a volume when it is ready, so calls side
//! by side would each find the same bytes free. Hence each call notes what it is about to promise, and the next one
//! counts the notes in.

use super::Controller;
use crate::{CsiResult, fault::Fault, inflight::INFLIGHT_MAX, valid::VolumeName};
use fusefs_types::{
    FsError,
    cluster::{MasterRefusal, VolumeRecord},
    units,
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::Instant;
use tonic::Code;

/// How long a promise counts after a call that got no reply: the masters may still be making the volume.
const UNKNOWN_FOR: Duration = Duration::from_secs(600);
/// Most promises at once: those of calls that run, and those without a reply.
const PROMISES_MAX: usize = 2 * INFLIGHT_MAX;

#[derive(Clone, Copy, Debug)]
struct Promise {
    bytes: u64,
    /// None while the call runs.
    until: Option<Instant>,
}

#[derive(Debug, Default)]
struct PoolShared {
    /// Held from the look at the pool to the note, so that a call that is refused takes nothing from another one.
    turn: tokio::sync::Mutex<()>,
    notes: Mutex<BTreeMap<String, Promise>>,
}

/// What calls of this controller are about to promise, by volume. Clones share it.
#[derive(Clone, Debug, Default)]
pub(super) struct Promises {
    shared: Arc<PoolShared>,
}

/// A promise whose outcome is unknown until it is forgotten.
struct Noted {
    shared: Arc<PoolShared>,
    volume: String,
}

impl Promises {
    fn now(&self) -> BTreeMap<String, u64> {
        let mut notes = self.shared.notes.lock();
        let now = Instant::now();
        notes.retain(|_, p| p.until.is_none_or(|until| now < until));
        notes.iter().map(|(volume, p)| (volume.clone(), p.bytes)).collect()
    }

    fn note(&self, volume: &str, bytes: u64) -> CsiResult<Noted> {
        let mut notes = self.shared.notes.lock();
        // An earlier call for this volume may have had no reply, and may have requested more.
        let before = notes.get(volume).map(|p| p.bytes);
        if before.is_none() && notes.len() >= PROMISES_MAX {
            return Err(Fault::aborted("too many volumes are being created; try again"));
        }
        notes.insert(volume.to_owned(), Promise { bytes: bytes.max(before.unwrap_or(0)), until: None });
        Ok(Noted { shared: self.shared.clone(), volume: volume.to_owned() })
    }

    /// From now on the masters' list tells what the volume has.
    pub(super) fn forget(&self, volume: &VolumeName) {
        self.shared.notes.lock().remove(volume.as_str());
    }
}

impl Drop for Noted {
    fn drop(&mut self) {
        if let Some(promise) = self.shared.notes.lock().get_mut(&self.volume) {
            promise.until = Some(Instant::now() + UNKNOWN_FOR);
        }
    }
}

/// Bytes that a volume takes from the pool.
fn size(v: &VolumeRecord) -> u64 {
    if v.capacity == 0 { v.usage.bytes } else { v.capacity }
}

/// Whether the masters may have done, or may still do, what they were asked for. A volume that exists may still be in
/// the making, and is not listed then.
fn unknown(refused: &MasterRefusal) -> bool {
    refused.error == FsError::Exists || Fault::from(refused.clone()).code == Code::Unavailable
}

impl Controller {
    /// Makes `call`, which gives the volume `capacity` bytes, unless the pool has less. `old` bytes are the volume's
    /// already. The caller holds the volume in [`crate::Inflight`].
    pub(super) async fn within_pool<T>(
        &self,
        volume: &VolumeName,
        capacity: u64,
        old: u64,
        call: impl Future<Output = Result<T, MasterRefusal>>,
    ) -> CsiResult<Result<T, MasterRefusal>> {
        let Some(pool) = self.settings.capacity_pool else { return Ok(call.await) };
        if capacity == 0 {
            return Err(Fault::invalid("a capacity is required: volumes without a limit do not fit into a pool"));
        }
        let _noted = {
            let _turn = self.promises.shared.turn.lock().await;
            let left = self.left(pool, Some(volume)).await?;
            if capacity > left {
                let left = units::exact(left.saturating_sub(old));
                return Err(Fault::exhausted(format!("the pool has {left} left")));
            }
            self.promises.note(volume.as_str(), capacity)?
        };
        let reply = call.await;
        if !reply.as_ref().is_err_and(unknown) {
            self.promises.forget(volume);
        }
        Ok(reply)
    }

    /// Bytes of the pool that are promised to no volume; None without a pool.
    pub(super) async fn pool_free(&self) -> CsiResult<Option<u64>> {
        match self.settings.capacity_pool {
            Some(pool) => self.left(pool, None).await.map(Some),
            None => Ok(None),
        }
    }

    /// What all volumes but `without` leave of the pool.
    async fn left(&self, pool: u64, without: Option<&VolumeName>) -> CsiResult<u64> {
        let without = without.map(VolumeName::as_str);
        // The notes first: what a call promises that ends now is in one of the two.
        let mut promised = self.promises.now();
        let mut volumes = self.masters.list().await?;
        volumes.retain(|v| Some(v.name.as_str()) != without);
        promised.retain(|volume, _| Some(volume.as_str()) != without);
        let free = volumes.iter().fold(pool, |free, v| {
            let promise = promised.remove(&v.name).unwrap_or(0);
            free.saturating_sub(size(v).max(promise))
        });
        Ok(promised.into_values().fold(free, u64::saturating_sub))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_promise_without_an_answer_counts_for_a_while() {
        let promises = Promises::default();
        let (a, b) = (VolumeName::parse("vol-a").expect("a name"), VolumeName::parse("vol-b").expect("a name"));
        let replied = promises.note(a.as_str(), 1).expect("noted");
        let lost = promises.note(b.as_str(), 2).expect("noted");
        promises.forget(&a);
        drop((replied, lost));
        let count = |volume: &VolumeName| promises.now().get(volume.as_str()).copied();
        assert_eq!((count(&a), count(&b)), (None, Some(2)));
        let again = promises.note(b.as_str(), 1).expect("noted");
        tokio::time::advance(2 * UNKNOWN_FOR).await;
        assert_eq!(count(&b), Some(2), "its call runs, and the lost one may have given it more");
        drop(again);
        tokio::time::advance(UNKNOWN_FOR).await;
        assert_eq!(count(&b), None);
    }
}
