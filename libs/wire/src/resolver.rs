//! Resolves the names of servers, also while a name server is down.
//!
//! glibc waits 5 s for a name server before it asks the next one, which is longer than a connection attempt may take.
//! So a lookup outlives the attempt that began it, and while it is slow, attempts use the last known addresses if
//! these are recent.

use futures::{
    FutureExt, TryFutureExt,
    future::{BoxFuture, Shared},
};
use hyper_util::client::legacy::connect::dns::Name;
use lru::LruCache;
use parking_lot::Mutex;
use std::{
    io::Error,
    net::SocketAddr,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio::time::Instant;
use tonic::codegen::Service;

/// How long an attempt waits for a lookup before it uses the last known addresses.
const PATIENCE: Duration = Duration::from_millis(200);
/// How long the result of a lookup is used. An older address may have a new owner, who would receive credentials.
const LIFETIME: Duration = Duration::from_secs(30);
/// Names that are remembered.
const NAMES_MAX: usize = 4096;

type Resolution = Result<Vec<SocketAddr>, Arc<Error>>;
/// Ends with the result, and the time when it came.
type RunningLookup = Shared<BoxFuture<'static, (Resolution, Instant)>>;

#[derive(Default)]
struct ResolvedName {
    /// Result of the last successful lookup before `lookup`, and when it came.
    last: Option<(Vec<SocketAddr>, Instant)>,
    lookup: Option<RunningLookup>,
}

/// The names that a process connects to. Clones share them.
#[derive(Clone)]
pub struct NameResolver(Arc<Mutex<LruCache<String, ResolvedName>>>);

impl Default for NameResolver {
    fn default() -> NameResolver {
        NameResolver(Arc::new(Mutex::new(LruCache::unbounded())))
    }
}

impl NameResolver {
    /// The addresses of a name, with port 0.
    ///
    /// # Errors
    /// Those of the system's resolver.
    pub async fn addresses(&self, name: &str) -> Result<Vec<SocketAddr>, Arc<Error>> {
        self.resolve(name, ask_system(name.to_owned())).await
    }

    /// The addresses of a name. `ask` runs unless a lookup of the name is running already.
    async fn resolve(&self, name: &str, ask: impl Future<Output = Resolution> + Send + 'static) -> Resolution {
        let (lookup, last) = self.join_lookup(name, ask);
        let lookup = lookup.map(|(resolution, _)| resolution);
        match last {
            Some(last) => tokio::time::timeout(PATIENCE, lookup).await.unwrap_or(Ok(last)),
            None => lookup.await,
        }
    }

    /// The running lookup of a name, and its last known addresses unless they have expired.
    fn join_lookup(
        &self,
        name: &str,
        ask: impl Future<Output = Resolution> + Send + 'static,
    ) -> (RunningLookup, Option<Vec<SocketAddr>>) {
        let mut names = self.0.lock();
        if names.len() >= NAMES_MAX && !names.contains(name) {
            names.pop_lru();
        }
        let known = names.get_or_insert_mut(name.to_owned(), ResolvedName::default);
        if let Some((ended, at)) = known.lookup.clone().and_then(FutureExt::now_or_never) {
            known.lookup = None;
            if let Ok(addresses) = ended {
                known.last = Some((addresses, at));
            }
        }
        let begin = || {
            let task = tokio::spawn(ask.map(|resolution| (resolution, Instant::now())));
            task.unwrap_or_else(|e| (Err(Arc::new(Error::other(e))), Instant::now())).boxed().shared()
        };
        let recent = known.last.as_ref().filter(|(_, at)| at.elapsed() < LIFETIME);
        (known.lookup.get_or_insert_with(begin).clone(), recent.map(|(addresses, _)| addresses.clone()))
    }
}

async fn ask_system(name: String) -> Resolution {
    Ok(tokio::net::lookup_host((name.as_str(), 0)).await?.collect())
}

impl Service<Name> for NameResolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = Arc<Error>;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let resolver = self.clone();
        Box::pin(async move { resolver.addresses(name.as_str()).await.map(Vec::into_iter) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{sleep_until, timeout};

    const SLOW: Duration = Duration::from_secs(5);

    /// A connection attempt of 2 s while lookups take `delay` and find this host, or none. None: it has timed out.
    async fn attempt(resolver: &NameResolver, delay: Duration, host: Option<u8>) -> Option<Result<String, String>> {
        let replied = Instant::now() + delay;
        let ask = async move {
            sleep_until(replied).await;
            let host = host.ok_or_else(|| Error::other("no such name"))?;
            Ok(vec![SocketAddr::from(([127, 0, 0, host], 0))])
        };
        let found = timeout(Duration::from_secs(2), resolver.resolve("peer", ask)).await.ok()?;
        Some(found.map(|addresses| addresses[0].ip().to_string()).map_err(|e| e.to_string()))
    }

    #[tokio::test(start_paused = true)]
    async fn attempts_that_are_shorter_than_a_lookup_get_its_result_and_follow_a_move() {
        let resolver = NameResolver::default();
        assert_eq!(attempt(&resolver, SLOW, Some(1)).await, None);
        sleep_until(Instant::now() + SLOW).await;
        assert_eq!(attempt(&resolver, SLOW, Some(2)).await, Some(Ok("127.0.0.1".into())));
        sleep_until(Instant::now() + SLOW).await;
        assert_eq!(attempt(&resolver, SLOW, None).await, Some(Ok("127.0.0.2".into())));
        sleep_until(Instant::now() + SLOW).await;
        assert_eq!(attempt(&resolver, SLOW, None).await, Some(Ok("127.0.0.2".into())), "all name servers are down");
    }

    #[tokio::test(start_paused = true)]
    async fn an_old_address_is_not_used() {
        let resolver = NameResolver::default();
        assert_eq!(attempt(&resolver, Duration::ZERO, Some(1)).await, Some(Ok("127.0.0.1".into())));
        sleep_until(Instant::now() + LIFETIME).await;
        assert_eq!(attempt(&resolver, SLOW, Some(2)).await, None);
        sleep_until(Instant::now() + SLOW).await;
        assert_eq!(attempt(&resolver, SLOW, None).await, Some(Ok("127.0.0.2".into())));
    }

    #[tokio::test(start_paused = true)]
    async fn a_prompt_answer_always_counts() {
        let (resolver, prompt) = (NameResolver::default(), Duration::from_millis(20));
        assert_eq!(attempt(&resolver, prompt, Some(1)).await, Some(Ok("127.0.0.1".into())));
        assert_eq!(attempt(&resolver, prompt, Some(2)).await, Some(Ok("127.0.0.2".into())));
        assert_eq!(attempt(&resolver, prompt, None).await, Some(Err("no such name".into())));
    }
}
