//! What the store reports to the task that waits for a put, through all the layers between them.

use fusefs_deadline::Headway;
use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

tokio::task_local! {
    static SENDING: Arc<Sending>;
}

/// All attempts to store one body.
#[derive(Debug, Default)]
pub(crate) struct Sending {
    #[cfg_attr(not(feature = "s3"), expect(dead_code, reason = "only S3 uploads are metered"))]
    headway: Headway,
    /// Most bytes that an attempt has sent over a slow link.
    crawled: AtomicU64,
    twice: AtomicBool,
}

impl Sending {
    /// `headway` steps while the body gets further than it has before: retries alone are no progress.
    pub fn new(headway: &Headway) -> Arc<Sending> {
        Arc::new(Sending { headway: headway.clone(), ..Sending::default() })
    }

    /// Waits for a put, and says whether its body was sent twice. Then the store may execute the copy that it has not
    /// responded to after the object has been deleted, and only a sweep finds what that leaves.
    pub async fn watch<T>(self: &Arc<Self>, put: impl Future<Output = T>) -> (T, bool) {
        (SENDING.scope(self.clone(), put).await, self.twice.swap(false, Relaxed))
    }

    /// Whether the link, and not the store, has held it up.
    pub fn has_crawled(&self) -> bool {
        self.crawled.load(Relaxed) > 0
    }
}

#[cfg(feature = "s3")]
impl Sending {
    /// That of the running put. Not every caller has one.
    pub(super) fn current() -> Arc<Sending> {
        SENDING.try_with(Arc::clone).unwrap_or_default()
    }

    pub(super) fn goes_twice(&self) {
        self.twice.store(true, Relaxed);
    }

    /// A slow attempt has sent so many bytes.
    pub(super) fn crawls_to(&self, bytes: u64) {
        if self.crawled.fetch_max(bytes, Relaxed) < bytes {
            self.headway.step();
        }
    }
}
