//! The partition map of the volume, kept fresh in the background.

use crate::{backoff::Backoff, state::SessionState};
use futures::StreamExt;
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::Instant;

/// A newer map that no master returned is requested again after this time, although each reply of a metanode names it,
/// and each operation that finds no leader wants it.
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// Asks for a newer map; returns when to ask for the next one.
async fn refresh(inner: &SessionState) -> Instant {
    let had = inner.cache.generation();
    inner.refresh(had).await;
    let pause = if inner.cache.generation() > had { Duration::ZERO } else { ASK_AGAIN };
    Instant::now() + pause
}

/// Waits until a newer map is wanted, and at least until then.
async fn wanted(inner: &SessionState, after: Instant) {
    tokio::time::sleep_until(after).await;
    inner.map_wanted.notified().await;
}

/// Waits until a newer map is wanted, and requests it. The caller watches the masters' stream meanwhile, because it may
/// end while no master replies to the request.
async fn newer(inner: &SessionState, after: Instant) -> Instant {
    wanted(inner, after).await;
    refresh(inner).await
}

/// Keeps the map fresh: by the masters' stream, and by asking for it when a server names a newer generation, or when an
/// operation finds no leader for a while.
///
/// The stream comes from the master that leads; the others name that master. When it dies, hangs or cannot be reached,
/// the stream ends within some seconds, so that an idle mount need not wait for its next renewal to find out that no
/// master responds.
pub(crate) async fn watch_map(inner: Arc<SessionState>) {
    let volume = inner.identity.who().volume;
    let (mut backoff, mut next) = (Backoff::new(100, 5_000), Instant::now());
    loop {
        if let Some(mut maps) = inner.master.watch(volume).await {
            let mut led = false;
            loop {
                tokio::select! {
                    biased;
                    again = newer(&inner, next) => next = again,
                    item = maps.next() => match item {
                        Some(Ok(Ok(map))) => {
                            backoff = Backoff::new(100, 5_000);
                            inner.put_map(map);
                            led = true;
                        }
                        Some(Ok(Err(refusal))) => {
                            inner.master.led_by(refusal.leader);
                            break;
                        }
                        Some(Err(_)) | None => break,
                    },
                }
            }
            inner.lease.leader_lost.fetch_or(led, Ordering::Relaxed);
        }
        let pause = backoff.next(&*inner.rng, Duration::ZERO);
        if tokio::time::timeout(pause, wanted(&inner, next)).await.is_ok() {
            next = refresh(&inner).await;
        }
    }
}
