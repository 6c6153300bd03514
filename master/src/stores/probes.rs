//! One probe of a store for all who ask at the same time: forty new volumes need not write forty times to their bucket.

use fusefs_types::{Failure, StoreId, cluster::ProbeCheck};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};
use tokio::time::Instant;

/// The last probe of a store, and when it began.
type LastProbe = tokio::sync::Mutex<Option<(Instant, Vec<ProbeCheck>)>>;

/// Stores that are being probed.
#[derive(Default)]
pub(crate) struct SharedProbes(Mutex<BTreeMap<StoreId, Arc<LastProbe>>>);

impl SharedProbes {
    /// What a probe found that began after this call: `probe`, or that of another caller.
    pub async fn get(&self, store: StoreId, probe: impl Future<Output = Vec<ProbeCheck>>) -> Vec<ProbeCheck> {
        let asked = Instant::now();
        let shared = self.0.lock().entry(store).or_default().clone();
        let found = {
            let mut last = shared.lock().await;
            match last.as_ref().filter(|(begun, _)| *begun > asked) {
                Some((_, found)) => found.clone(),
                None => {
                    let begun = Instant::now();
                    let found = probe.await;
                    *last = Some((begun, found.clone()));
                    found
                }
            }
        };
        drop(shared);
        self.0.lock().retain(|_, probe| Arc::strong_count(probe) > 1); // only callers that wait need it
        found
    }
}

pub(crate) fn result(name: &str, found: Result<String, String>) -> ProbeCheck {
    ProbeCheck {
        name: name.into(),
        ok: found.is_ok(),
        required: true,
        detail: found.unwrap_or_else(|why| why),
        fault: None,
    }
}

/// A required check that has failed.
pub(crate) fn failed(name: &str, why: Failure) -> ProbeCheck {
    ProbeCheck { fault: why.store_fault(), ..result(name, Err(why.text)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        sync::atomic::{AtomicU32, Ordering},
        time::Duration,
    };

    #[tokio::test(start_paused = true)]
    async fn callers_share_a_probe_that_began_after_they_asked() {
        let (probes, made) = (SharedProbes::default(), AtomicU32::new(0));
        let probe = |after: u64| {
            let (probes, made) = (&probes, &made);
            async move {
                tokio::time::sleep_until(Instant::now() + Duration::from_millis(after)).await;
                let probe = async {
                    made.fetch_add(1, Ordering::Relaxed);
                    tokio::time::sleep_until(Instant::now() + Duration::from_secs(1)).await;
                    Vec::new()
                };
                probes.get(StoreId(1), probe).await
            }
        };
        futures::future::join_all((0..40).map(probe)).await;
        assert_eq!(made.load(Ordering::Relaxed), 2, "the first one, and one for all who came while it was under way");
        probe(0).await;
        assert_eq!(made.load(Ordering::Relaxed), 3, "an old result says nothing of now");
        assert!(probes.0.lock().is_empty());
    }
}
