//! A store whose keys change while it is used: operators replace them, and those of a cloud role expire. Its
//! address and its other settings come with the keys.

use super::{Kept, ObjectBody, ObjectStore, PutMode, StoreError, retry::mix, signing::UrlSource};
use async_trait::async_trait;
use bytes::Bytes;
use fusefs_types::{
    FsError,
    cluster::{MasterRefusal, StoreCredentials, StoreRecord},
};
use parking_lot::{Mutex, RwLock};
use std::{
    ops::Range,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

/// Keys are asked for at most this often.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// After an unsuccessful query, keys that are still good wait so long for the next one.
const AHEAD_AGAIN: Duration = Duration::from_secs(10);
/// Parts of the time in which processes with the same keys ask for new ones.
const SPREAD: u32 = 64;

/// Where the keys of a store come from.
#[async_trait]
pub trait KeySource: Send + Sync + 'static {
    /// The present keys. It ends by itself within a few seconds.
    async fn keys(&self) -> Result<StoreKeys, NoKeys>;

    /// The same with the store's present record, if the source knows it. A bucket's policy refuses an outdated
    /// server-side encryption as it refuses outdated keys.
    async fn keys_and_record(&self) -> Result<(StoreKeys, Option<StoreRecord>), NoKeys> {
        Ok((self.keys().await?, None))
    }

    /// Whether the source has learned of another [`StoreRecord::upload_tag`].
    fn is_outdated(&self, _upload_tag: &str) -> bool {
        false
    }

    /// Where requests are signed while the keys lack their secret.
    fn urls(&self) -> Option<Arc<dyn UrlSource>> {
        None
    }
}

/// Why a source gave no keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NoKeys {
    /// There may be newer ones, and a later query may show it: requests that the store has refused wait for that.
    /// Otherwise their refusal is final.
    pub unknown: bool,
    /// The message for users.
    pub text: String,
}

/// Converts the masters' reply.
impl From<MasterRefusal> for NoKeys {
    fn from(refusal: MasterRefusal) -> NoKeys {
        // Masters refuse a session's secret while the cluster token is being changed.
        let unknown = refusal.error.is_retryable() || refusal.error == FsError::Unauthenticated;
        NoKeys { unknown, text: refusal.message }
    }
}

/// Keys, and how long they last.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreKeys {
    /// The keys.
    pub credentials: StoreCredentials,
    /// Time until they expire; None = they last until an operator changes them.
    pub last: Option<Duration>,
}

impl StoreKeys {
    /// Keys whose expiry is told by the wall clock (`now_ns`).
    pub fn new(credentials: StoreCredentials, now_ns: u64) -> StoreKeys {
        let until = credentials.expires_ns;
        let last = (until != 0).then(|| Duration::from_nanos(until.saturating_sub(now_ns)));
        StoreKeys { credentials, last }
    }
    /// New keys are requested after half of the time, or up to an eighth of it later: the keys of all mounts expire at
    /// one moment, and each new half would bring their queries closer together. `salt` differs between processes.
    fn due(&self, salt: u64) -> Option<Instant> {
        let later = (mix(salt) % u64::from(SPREAD)) as u32;
        self.last.map(|last| Instant::now() + (last / 2 + last / 8 * later / SPREAD).max(ASK_AGAIN))
    }
}

/// Opens the store with other keys.
type Open = dyn Fn(&StoreCredentials, Option<&StoreRecord>) -> Result<Arc<dyn ObjectStore>, StoreError> + Send + Sync;

/// The store as one set of keys opens it.
struct Keyed {
    store: Arc<dyn ObjectStore>,
    credentials: StoreCredentials,
    record: Option<StoreRecord>,
    /// That of the record.
    upload_tag: Option<String>,
    /// When to ask for new keys.
    due: Mutex<Option<Instant>>,
    /// Asks for them while no request does.
    timer: OnceLock<AbortOnDropHandle<()>>,
}

impl Keyed {
    fn open(
        open: &Open,
        (keys, record): (StoreKeys, Option<StoreRecord>),
        salt: u64,
    ) -> Result<Arc<Keyed>, StoreError> {
        let (store, due) = (open(&keys.credentials, record.as_ref())?, Mutex::new(keys.due(salt)));
        let upload_tag = record.as_ref().map(StoreRecord::upload_tag);
        Ok(Arc::new(Keyed { store, credentials: keys.credentials, record, upload_tag, due, timer: OnceLock::new() }))
    }

    /// Whether opening it with these would change nothing.
    fn has(&self, keys: &StoreKeys, record: Option<&StoreRecord>) -> bool {
        let settings = |record: &StoreRecord| (record.upload_tag(), record.sse());
        keys.credentials == self.credentials && record.map(settings) == self.record.as_ref().map(settings)
    }
}

/// A query to the source.
struct KeyQuery {
    begun: Instant,
    /// Whether the source could say which keys are the present ones. None: the request that asked was given up.
    reply: Option<Result<(), NoKeys>>,
}

struct Renewal {
    open: Box<Open>,
    source: Arc<dyn KeySource>,
    salt: u64,
    present: RwLock<Arc<Keyed>>,
    /// The last query. Locked while the source is queried: the other requests wait for the same reply.
    asked: tokio::sync::Mutex<Option<KeyQuery>>,
    /// A task asks ahead of time.
    ahead: AtomicBool,
}

impl Renewal {
    fn present(&self) -> Arc<Keyed> {
        self.present.read().clone()
    }

    /// The store with newer keys than those of `old`. None: there are none.
    ///
    /// # Errors
    /// Those of [`KeySource::keys`].
    async fn newer(self: &Arc<Self>, old: &Arc<Keyed>) -> Result<Option<Arc<Keyed>>, NoKeys> {
        let begin = Instant::now();
        let mut asked = self.asked.lock().await;
        let present = self.present();
        if !Arc::ptr_eq(&present, old) {
            return Ok(Some(present)); // another request has asked
        }
        if let Some(last) = &*asked {
            match &last.reply {
                // The reply to the other request holds for this one, too.
                Some(told) if last.begun >= begin => return told.clone().map(|()| None),
                _ => tokio::time::sleep_until(last.begun + ASK_AGAIN).await,
            }
        }
        let begun = Instant::now();
        *asked = Some(KeyQuery { begun, reply: None });
        let newer = self.ask(old).await;
        *asked = Some(KeyQuery { begun, reply: Some(newer.as_ref().map(|_| ()).map_err(NoKeys::clone)) });
        newer
    }

    async fn ask(self: &Arc<Self>, old: &Keyed) -> Result<Option<Arc<Keyed>>, NoKeys> {
        let told = self.source.keys_and_record().await;
        let newer = match told.map(|(keys, record)| (keys, record.or_else(|| old.record.clone()))) {
            Ok((keys, record)) if old.has(&keys, record.as_ref()) => {
                *old.due.lock() = keys.due(self.salt);
                return Ok(None);
            }
            Ok(keys) => {
                let opened = Keyed::open(&*self.open, keys, self.salt);
                opened.map_err(|e| NoKeys { unknown: false, text: e.to_string() })
            }
            Err(why) => Err(why),
        };
        match newer {
            Ok(newer) => {
                tracing::info!(access_key = newer.credentials.access_key, "the object store has new keys or settings");
                *self.present.write() = newer.clone();
                self.start_timer(&newer);
                Ok(Some(newer))
            }
            Err(why) => {
                tracing::warn!(why = why.text, "the keys of the object store cannot be renewed");
                if let Some(due) = &mut *old.due.lock() {
                    *due = Instant::now() + AHEAD_AGAIN;
                }
                Err(why)
            }
        }
    }

    fn is_outdated(&self, keyed: &Keyed) -> bool {
        keyed.upload_tag.as_ref().is_some_and(|tag| self.source.is_outdated(tag))
    }

    /// The store at its present address.
    async fn current(self: &Arc<Self>) -> Result<Arc<Keyed>, StoreError> {
        let present = self.present();
        if !self.is_outdated(&present) {
            return Ok(present);
        }
        let unknown = |why: NoKeys| StoreError::Unreachable(format!("its record has changed, and {}", why.text));
        Ok(self.newer(&present).await.map_err(unknown)?.unwrap_or(present))
    }

    /// Renews keys that expire although the store is idle. Otherwise its next use would depend on the masters.
    fn start_timer(self: &Arc<Self>, keyed: &Arc<Keyed>) {
        let Some(mut due) = *keyed.due.lock() else { return };
        let (renewal, keys) = (Arc::downgrade(self), Arc::downgrade(keyed));
        // By a clock that is far ahead, all keys have expired.
        let pause = move |due: Instant| tokio::time::sleep_until(due.max(Instant::now() + AHEAD_AGAIN));
        let timer = async move {
            loop {
                pause(due).await;
                let Some((renewal, keyed)) = renewal.upgrade().zip(keys.upgrade()) else { return };
                renewal.ask_ahead(&keyed);
                let Some(next) = *keyed.due.lock() else { return };
                due = next;
            }
        };
        keyed.timer.get_or_init(|| AbortOnDropHandle::new(tokio::spawn(timer)));
    }

    /// Asks for new keys beside the requests, when it is time.
    fn ask_ahead(self: &Arc<Self>, present: &Arc<Keyed>) {
        let due = present.due.lock().is_some_and(|due| Instant::now() >= due);
        if !due || self.ahead.swap(true, Ordering::AcqRel) {
            return;
        }
        let (renewal, present) = (self.clone(), present.clone());
        tokio::spawn(async move {
            let _ = renewal.newer(&present).await; // after an error, a later request asks again
            renewal.ahead.store(false, Ordering::Release);
        });
    }
}

/// Asks its source for new keys after half of their life, and when the store refuses them. A refused request is sent
/// again with the new ones; those under way end with the old ones.
pub struct Renewed(Arc<Renewal>);

impl Renewed {
    /// `open` opens the store with some keys; it is called once now. `salt` is as in [`super::open_for`]. Keys that
    /// expire need a tokio runtime.
    pub fn new(
        open: impl Fn(&StoreCredentials) -> Result<Arc<dyn ObjectStore>, StoreError> + Send + Sync + 'static,
        keys: StoreKeys,
        salt: u64,
        source: Arc<dyn KeySource>,
    ) -> Result<Renewed, StoreError> {
        Renewed::with_record(Box::new(move |credentials, _| open(credentials)), (keys, None), salt, source)
    }

    /// The same for a store that also follows changes of its record.
    pub(super) fn with_record(
        open: Box<Open>,
        keys: (StoreKeys, Option<StoreRecord>),
        salt: u64,
        source: Arc<dyn KeySource>,
    ) -> Result<Renewed, StoreError> {
        let present = RwLock::new(Keyed::open(&*open, keys, salt)?);
        let (asked, ahead) = (tokio::sync::Mutex::default(), AtomicBool::new(false));
        let renewal = Arc::new(Renewal { open, source, salt, present, asked, ahead });
        renewal.start_timer(&renewal.present());
        Ok(Renewed(renewal))
    }

    async fn run<T, F: Future<Output = Result<T, StoreError>>>(
        &self,
        attempt: impl Fn(Arc<dyn ObjectStore>) -> F,
    ) -> Result<T, StoreError> {
        let present = self.0.current().await?;
        self.0.ask_ahead(&present);
        match attempt(present.store.clone()).await {
            Err(StoreError::Denied(why)) => match self.0.newer(&present).await {
                Ok(Some(newer)) => attempt(newer.store.clone()).await,
                Err(NoKeys { unknown: true, text }) => Err(StoreError::AwaitsKeys(format!("{why}; {text}"))),
                Ok(None) | Err(_) => Err(StoreError::Denied(why)),
            },
            // What the old address has taken or lacks says nothing about the new one.
            _ if self.0.is_outdated(&present) => Err(StoreError::Broken("its record has changed meanwhile".into())),
            done => done,
        }
    }
}

#[async_trait]
impl ObjectStore for Renewed {
    async fn put(&self, key: &str, body: Bytes, mode: PutMode) -> Result<(), StoreError> {
        let body = &body;
        self.run(|store| async move { store.put(key, body.clone(), mode).await }).await
    }
    async fn put_parts(&self, key: &str, body: ObjectBody, mode: PutMode) -> Result<(), StoreError> {
        let body = &body;
        self.run(|store| async move { store.put_parts(key, body.clone(), mode).await }).await
    }
    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        let range = &range;
        self.run(|store| async move { store.get(key, range.clone()).await }).await
    }
    async fn get_parts(&self, key: &str, range: Range<u64>, part: usize) -> Result<ObjectBody, StoreError> {
        let range = &range;
        self.run(|store| async move { store.get_parts(key, range.clone(), part).await }).await
    }
    async fn delete_each(&self, keys: &[String]) -> Result<Vec<Kept>, StoreError> {
        self.run(|store| async move { store.delete_each(keys).await }).await
    }
    fn deletes_singly(&self) -> Option<String> {
        self.0.present().store.deletes_singly()
    }
    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<(String, u64)>, StoreError> {
        self.run(|store| async move { store.list(prefix, after, limit).await }).await
    }
}
