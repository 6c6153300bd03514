//! Keys of one provider, such as the standard AWS chain. A cloud role gives keys that expire: they are requested again
//! in time, and those that are still valid are used while the provider does not respond.

use fusefs_data_path::StoreError;
use fusefs_types::{Clock, cluster::StoreCredentials};
use std::{sync::Arc, time::Duration};
use tokio::sync::Mutex;

/// Keys that expire are requested again after this time, in ns: all mounts that start meanwhile share one reply.
const SHARED_NS: u64 = 60_000_000_000;
/// Keys that are good for a short time are shared only for this part of it. Mounts ask for new ones after half of it.
const SHARED_PART: u64 = 4;

/// Keys; None = there are none.
type RoleResult = Result<Option<StoreCredentials>, StoreError>;

/// How long a failed request counts, in ns, when no other one follows.
const IN_VAIN_NS: u64 = 600_000_000_000;

/// A request that the provider did not serve while older keys were valid.
#[derive(Clone, Copy)]
struct InVain {
    /// When it was sent (boot ns).
    at: u64,
    /// When these keys expire (wall clock).
    expires_ns: u64,
}

/// The outcome of the last request to the chain.
struct RoleReply {
    /// When it was sent (boot ns).
    at: u64,
    /// What the callers received.
    keys: RoleResult,
    /// How long other callers receive the same, in ns.
    shared_ns: u64,
}

/// The keys of the chain.
pub(crate) struct RoleKeys {
    clock: Arc<dyn Clock>,
    /// Locked during a request to the chain: the other callers wait for the same reply.
    last: Mutex<Option<RoleReply>>,
    in_vain: parking_lot::Mutex<Option<InVain>>,
}

impl RoleKeys {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> RoleKeys {
        RoleKeys { clock, last: Mutex::default(), in_vain: parking_lot::Mutex::default() }
    }

    /// How long the keys are still good, if their provider gives no newer ones now.
    pub(crate) fn ending(&self) -> Option<Duration> {
        let recent = |q: &InVain| self.clock.boot_ns().saturating_sub(q.at) < IN_VAIN_NS;
        let query = (*self.in_vain.lock()).filter(recent)?;
        Some(Duration::from_nanos(query.expires_ns.saturating_sub(self.clock.wall_ns())))
    }

    /// Whether keys are kept that are still good.
    pub(crate) fn has_keys(&self) -> bool {
        let Ok(last) = self.last.try_lock() else { return true }; // they are being asked for
        let keys = last.as_ref().and_then(|reply| reply.keys.as_ref().ok()?.as_ref());
        keys.is_some_and(|keys| keys.expires_ns > self.clock.wall_ns())
    }

    /// Retries if the last request failed and the older keys are still valid. Mounts may not request keys for a long
    /// time, and until then one failure would look like an outage.
    pub(crate) async fn ask_again(self: &Arc<Self>, ask: impl Future<Output = RoleResult> + Send + 'static) {
        if self.ending().is_some_and(|left| !left.is_zero()) {
            let _ = self.get(ask).await; // what came of it is noted
        }
    }

    /// The keys, from the chain (`ask`) or from the last reply. None: this master has none.
    pub(crate) async fn get(self: &Arc<Self>, ask: impl Future<Output = RoleResult> + Send + 'static) -> RoleResult {
        // It runs in its own task: a slow provider's reply must serve the next caller when this one has given up.
        let (role, begin) = (self.clone(), self.clock.boot_ns());
        let told = tokio::spawn(async move { role.shared(begin, ask).await }).await;
        told.unwrap_or_else(|e| Err(StoreError::Broken(format!("the request for keys ended: {e}"))))
    }

    /// The keys for a caller that came at `begin`. It accepts any reply to a later request.
    async fn shared(&self, begin: u64, ask: impl Future<Output = RoleResult>) -> RoleResult {
        let mut last = self.last.lock().await;
        let (now, wall) = (self.clock.boot_ns(), self.clock.wall_ns());
        let mut good = None;
        if let Some(RoleReply { at, keys, shared_ns }) = &*last {
            good = keys.clone().ok().flatten().filter(|keys| keys.expires_ns > wall);
            if *at >= begin || (good.is_some() && now.saturating_sub(*at) < *shared_ns) {
                return keys.clone();
            }
        }
        let keys = match (ask.await, good) {
            (Ok(Some(keys)), _) => {
                *self.in_vain.lock() = None;
                Ok(Some(keys))
            }
            (_, Some(keys)) => {
                tracing::warn!("the provider of the store's keys does not answer; the last ones are good for a while");
                *self.in_vain.lock() = Some(InVain { at: now, expires_ns: keys.expires_ns });
                Ok(Some(keys))
            }
            (none, None) => {
                // Keys that have ended are still missed.
                if let Some(query) = &mut *self.in_vain.lock() {
                    query.at = now;
                }
                none
            }
        };
        let left_ns = |keys: &StoreCredentials| keys.expires_ns.saturating_sub(wall) / SHARED_PART;
        let shared_ns = keys.as_ref().ok().and_then(Option::as_ref).map_or(0, left_ns).min(SHARED_NS);
        *last = Some(RoleReply { at: now, keys: keys.clone(), shared_ns });
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    const SECOND: u64 = 1_000_000_000;

    #[derive(Default)]
    struct At(AtomicU64);

    impl Clock for At {
        fn wall_ns(&self) -> u64 {
            self.0.load(Relaxed)
        }
        fn boot_ns(&self) -> u64 {
            self.0.load(Relaxed)
        }
    }

    fn keys(name: &str, expires_ns: u64) -> StoreCredentials {
        StoreCredentials { access_key: name.into(), expires_ns, ..StoreCredentials::default() }
    }

    /// Checks: SEMANTICS rotation.
    #[tokio::test]
    async fn keys_of_a_role_are_shared_and_outlast_a_provider_that_is_away() {
        let clock = Arc::<At>::default();
        let role = Arc::new(RoleKeys::new(clock.clone()));
        let get = async |second: u64, chain: Result<Option<StoreCredentials>, StoreError>| {
            clock.0.store(second * SECOND, Relaxed);
            role.get(std::future::ready(chain)).await.map(|found| found.map(|keys| keys.access_key))
        };
        let named = |name: &str| Ok(Some(name.to_owned()));
        assert_eq!(get(1, Ok(Some(keys("a", 3600 * SECOND)))).await, named("a"));
        assert_eq!(get(50, Ok(Some(keys("b", 3700 * SECOND)))).await, named("a"), "asked a moment ago");
        assert_eq!(get(70, Ok(Some(keys("b", 3700 * SECOND)))).await, named("b"));
        assert_eq!(role.ending(), None);
        assert_eq!(get(3600, Ok(None)).await, named("b"));
        assert_eq!(role.ending(), Some(Duration::from_secs(100)));
        assert_eq!(get(3650, Err(StoreError::Unreachable("no metadata".into()))).await, named("b"));
        assert_eq!(get(3700, Ok(None)).await, Ok(None), "expired");
        assert_eq!(get(4300, Ok(None)).await, Ok(None));
        assert_eq!(role.ending(), Some(Duration::ZERO), "they are missed as long as mounts ask");
        assert_eq!(get(4301, Ok(Some(keys("fixed", 0)))).await, named("fixed"));
        assert_eq!(role.ending(), None);
        assert_eq!(get(4302, Ok(Some(keys("other", 0)))).await, named("other"), "keys of people are read each time");
    }

    #[tokio::test]
    async fn keys_that_end_soon_are_replaced_before_half_of_their_time() {
        let clock = Arc::<At>::default();
        let role = Arc::new(RoleKeys::new(clock.clone()));
        assert!(!role.has_keys());
        for (second, told) in [(0, "0"), (4, "0"), (5, "5"), (9, "5"), (10, "10")] {
            clock.0.store(second * SECOND, Relaxed);
            let fresh = keys(&second.to_string(), (second + 20) * SECOND);
            let got = role.get(std::future::ready(Ok(Some(fresh)))).await.unwrap().unwrap();
            assert_eq!((got.access_key.as_str(), role.has_keys()), (told, true), "second {second}");
        }
        clock.0.store(30 * SECOND, Relaxed);
        assert!(!role.has_keys());
    }

    #[tokio::test]
    async fn a_query_in_vain_is_repeated_although_no_mount_asks() {
        let clock = Arc::<At>::default();
        let role = Arc::new(RoleKeys::new(clock.clone()));
        let at = |second: u64| clock.0.store(second * SECOND, Relaxed);
        let newer = || std::future::ready(Ok(Some(keys("b", 7200 * SECOND))));
        at(1);
        role.get(std::future::ready(Ok(Some(keys("a", 3600 * SECOND))))).await.unwrap();
        at(1800);
        role.ask_again(newer()).await; // nothing is missed yet
        role.get(std::future::ready(Ok(None))).await.unwrap();
        at(1830);
        role.ask_again(newer()).await;
        assert_eq!(role.ending(), Some(Duration::from_secs(1770)), "the provider was asked a moment ago");
        at(1860);
        role.ask_again(newer()).await;
        assert_eq!(role.ending(), None);
    }

    #[tokio::test]
    async fn callers_at_the_same_moment_are_one_query() {
        let (role, asked) = (Arc::new(RoleKeys::new(Arc::<At>::default())), Arc::<AtomicU64>::default());
        let get = |_| {
            let asked = asked.clone();
            role.get(async move {
                asked.fetch_add(1, Relaxed);
                tokio::task::yield_now().await;
                Ok(Some(keys("a", SECOND)))
            })
        };
        let told = futures::future::join_all((0..50).map(get)).await;
        assert!(told.iter().all(|keys| keys.as_ref().is_ok_and(Option::is_some)), "{told:?}");
        assert_eq!(asked.load(Relaxed), 1);
    }
}
