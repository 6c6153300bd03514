//! The sources of one process, opened by name at their first use. Their addresses and credentials may change.

use super::{
    NoKeys, ObjectBody, RetryPolicy, StoreError,
    signing::UrlSource,
    source::{ExternalError, SourceStore},
};
use fusefs_deadline::Deadline;
use fusefs_types::{
    FsError,
    cluster::{MasterRefusal, MasterReply, StoreCredentials, StoreRecord},
    external::ExternalObject,
};
use futures::{FutureExt, future::BoxFuture};
use lru::LruCache;
use parking_lot::Mutex;
use std::{fmt, num::NonZeroUsize, ops::Range, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep_until};

const OPEN_MAX: NonZeroUsize = NonZeroUsize::new(64).expect("not zero");
/// Access to a source is asked for at most this often.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// A source that takes longer for one byte counts as unresponsive.
const PROBE_MAX: Duration = Duration::from_secs(10);

/// Address and credentials of a source.
pub type SourceAccess = (StoreRecord, StoreCredentials);
type AskAccess = dyn Fn(String) -> BoxFuture<'static, Result<SourceAccess, NoKeys>> + Send + Sync;

#[derive(Default)]
struct OpenSource {
    present: Mutex<Option<(SourceAccess, Arc<dyn SourceStore>)>>,
    /// When the last query ended, and how. Locked during a query.
    asked: tokio::sync::Mutex<Option<(Instant, Result<Arc<dyn SourceStore>, StoreError>)>>,
}

/// See the module.
pub struct Sources {
    ask: Box<AskAccess>,
    /// For sources whose credentials lack their secret.
    urls: Option<Arc<dyn UrlSource>>,
    open: Mutex<LruCache<String, Arc<OpenSource>>>,
}

impl fmt::Debug for Sources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sources")
    }
}

/// The access in a reply of the masters.
pub fn access_in(reply: Result<MasterReply, MasterRefusal>) -> Result<SourceAccess, NoKeys> {
    // The masters lack its credentials. With a retryable error, their client would keep the cause to itself.
    let refused = |r: MasterRefusal| {
        if r.error == FsError::WouldBlock { NoKeys { unknown: true, text: r.message } } else { r.into() }
    };
    match reply.map_err(refused)? {
        MasterReply::StoreAccess(place, keys) => Ok((place, keys)),
        _ => Err(NoKeys { unknown: false, text: "the masters sent an unexpected reply".into() }),
    }
}

impl Sources {
    /// `ask` gives the present access to the source of a name, and ends by itself.
    pub fn new<F>(ask: impl Fn(String) -> F + Send + Sync + 'static) -> Arc<Sources>
    where
        F: Future<Output = Result<SourceAccess, NoKeys>> + Send + 'static,
    {
        Sources::with_urls(ask, None)
    }

    /// The same for a mount, which may get signed URLs in the place of keys.
    pub fn with_urls<F>(
        ask: impl Fn(String) -> F + Send + Sync + 'static,
        urls: Option<Arc<dyn UrlSource>>,
    ) -> Arc<Sources>
    where
        F: Future<Output = Result<SourceAccess, NoKeys>> + Send + 'static,
    {
        let open = Mutex::new(LruCache::new(OPEN_MAX));
        Arc::new(Sources { ask: Box::new(move |name| ask(name).boxed()), urls, open })
    }

    async fn reopen(&self, name: &str, source: &OpenSource) -> Result<Arc<dyn SourceStore>, StoreError> {
        let (begun, mut asked) = (Instant::now(), source.asked.lock().await);
        match &*asked {
            Some((ended, reply)) if *ended > begun => return reply.clone(),
            Some((ended, _)) => sleep_until(*ended + ASK_AGAIN).await,
            None => {}
        }
        let refused =
            |why: NoKeys| if why.unknown { StoreError::AwaitsKeys(why.text) } else { StoreError::Denied(why.text) };
        let reply = (self.ask)(name.to_owned()).await.map_err(refused).and_then(|access| {
            let mut present = source.present.lock();
            let same = present.as_ref().filter(|(old, _)| *old == access).map(|(_, store)| store.clone());
            let store = same.map_or_else(|| open_with(&access, self.urls.clone()), Ok)?;
            *present = Some((access, store.clone()));
            Ok(store)
        });
        *asked = Some((Instant::now(), reply.clone()));
        reply
    }

    /// The source at its present address, if that is known soon. An earlier address may have been emptied.
    async fn moved(&self, name: &str, source: &OpenSource) -> Option<Arc<dyn SourceStore>> {
        let present = async {
            let recent = source.asked.lock().await.clone().filter(|(ended, _)| ended.elapsed() < ASK_AGAIN);
            match recent {
                Some((_, reply)) => reply,
                None => self.reopen(name, source).await,
            }
        };
        Deadline::after(RetryPolicy::default().patience).wait(present).await?.ok()
    }

    /// One attempt; and a second one, if it fails and the access has changed.
    pub async fn attempt<T, F: Future<Output = Result<T, ExternalError>>>(
        &self,
        name: &str,
        request: impl Fn(Arc<dyn SourceStore>) -> F,
    ) -> Result<T, ExternalError> {
        let source = self.open.lock().get_or_insert_ref(name, Arc::default).clone();
        let present = source.present.lock().as_ref().map(|(_, store)| store.clone());
        let Some(store) = present else { return request(self.reopen(name, &source).await?).await };
        let error = match request(store.clone()).await {
            Err(ExternalError::Source(error)) if !matches!(error, StoreError::Busy(_) | StoreError::Broken(_)) => error,
            Err(loss) if loss.is_loss() => {
                return match self.moved(name, &source).await.filter(|newer| !Arc::ptr_eq(newer, &store)) {
                    Some(newer) => request(newer).await,
                    None => Err(loss),
                };
            }
            done => return done,
        };
        match self.reopen(name, &source).await {
            Ok(newer) if !Arc::ptr_eq(&newer, &store) => request(newer).await,
            Err(unknown @ StoreError::AwaitsKeys(_)) if !error.is_transient() => Err(unknown.into()),
            _ => Err(error.into()),
        }
    }

    /// Repeats that after transient failures, for so long.
    pub async fn insist<T, F: Future<Output = Result<T, ExternalError>>>(
        &self,
        (name, patience): (&str, Duration),
        request: impl Fn(Arc<dyn SourceStore>) -> F,
    ) -> Result<T, ExternalError> {
        let (deadline, mut tries) = (Deadline::after(patience), 0);
        loop {
            match deadline.count(self.attempt(name, &request)).await {
                Err(error) if !error.is_transient() => return Err(error),
                Err(error) => {
                    if !deadline.back_off(RetryPolicy::default().backoff(tries, 0)).await {
                        return Err(error);
                    }
                    tries += 1;
                }
                Ok(done) => return Ok(done),
            }
        }
    }

    /// Reads a range, as far as the object has it, with the retries of a store.
    pub async fn read(&self, object: &ExternalObject, range: Range<u64>) -> Result<ObjectBody, ExternalError> {
        let range = &(range.start..range.end.min(object.size));
        let read = |store: Arc<dyn SourceStore>| async move { store.read(object, range.clone()).await };
        self.insist((&object.source, RetryPolicy::default().patience), read).await
    }

    /// Fails if the source of an object is unavailable. A refusal or a lost object is a response.
    pub async fn probe(&self, object: &ExternalObject) -> Result<(), ExternalError> {
        let read = |store: Arc<dyn SourceStore>| async move { store.read(object, 0..1).await };
        match tokio::time::timeout(PROBE_MAX, self.insist((&object.source, PROBE_MAX / 2), read)).await {
            Err(_) => Err(StoreError::TimedOut(format!("{} s", PROBE_MAX.as_secs())).into()),
            Ok(Err(error)) if error.is_transient() => Err(error),
            Ok(_) => Ok(()),
        }
    }
}

/// Opens a source; nothing is sent yet.
pub fn open(access: &SourceAccess) -> Result<Arc<dyn SourceStore>, StoreError> {
    open_with(access, None)
}

#[cfg(feature = "s3")]
fn open_with(
    (place, keys): &SourceAccess,
    urls: Option<Arc<dyn UrlSource>>,
) -> Result<Arc<dyn SourceStore>, StoreError> {
    Ok(Arc::new(super::s3::source::S3Source::open(place, keys, urls)?))
}

/// The region of a source that refuses the one in its record.
#[cfg(feature = "s3")]
pub async fn other_region((place, keys): &SourceAccess) -> Option<String> {
    super::s3::source::S3Source::open(place, keys, None).ok()?.other_region().await
}

/// Every source is a bucket.
#[cfg(not(feature = "s3"))]
fn open_with(_: &SourceAccess, _: Option<Arc<dyn UrlSource>>) -> Result<Arc<dyn SourceStore>, StoreError> {
    Err(StoreError::Config("this build has no S3 support; build with --features s3".into()))
}

/// None without S3.
#[cfg(not(feature = "s3"))]
pub async fn other_region(_: &SourceAccess) -> Option<String> {
    None
}
