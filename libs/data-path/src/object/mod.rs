//! Object stores.

mod body;
#[cfg(feature = "s3")]
mod closing;
pub mod coding;
pub mod dir;
#[cfg(any(test, feature = "test-hooks"))]
pub mod faulty;
mod health;
pub mod hedge;
mod marked;
pub mod memory;
pub mod prefixed;
mod presigning;
pub mod probe;
mod renewed;
pub mod retry;
#[cfg(feature = "s3")]
pub mod s3;
#[cfg(feature = "s3")]
mod s3_body;
#[cfg(feature = "s3")]
mod s3_errors;
#[cfg(feature = "s3")]
mod s3_headers;
#[cfg(feature = "s3")]
mod s3_http;
#[cfg(feature = "s3")]
mod s3_meter;
#[cfg(feature = "s3")]
mod s3_query;
#[cfg(feature = "s3")]
mod s3_resolver;
pub(crate) mod sending;
pub mod signing;
pub mod source;
pub mod sources;
#[cfg(feature = "s3")]
mod sts;
pub mod watched;

pub use body::ObjectBody;
pub use dir::DirStore;
#[cfg(any(test, feature = "test-hooks"))]
pub use faulty::{FaultCounters, FaultPlan, Faulty};
pub use hedge::Hedged;
pub use memory::MemoryStore;
pub use prefixed::Prefixed;
pub use presigning::{check_signed_urls, presigner};
pub use probe::{claim_marker, open_prefix, probe, probe_record, read_marker, remove_marker, standard_credentials};
pub use renewed::{KeySource, NoKeys, Renewed, StoreKeys};
pub use retry::{RetryPolicy, Retrying};
#[cfg(feature = "s3")]
pub use sts::{check_part_keys, part_keys, source_keys};
pub use watched::{Reporting, Watched};

use async_trait::async_trait;
use bytes::Bytes;
use coding::{coded_data, coded_metadata};
use fusefs_types::{Failure, StoreFault, StoreId};
use fusefs_types::{
    cluster::{StoreCredentials, StoreKind, StoreRecord},
    problems::Problems,
};
use signing::UrlSource;
use std::{ops::Range, path::Path, sync::Arc, time::Duration};

/// Whether a put may replace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PutMode {
    /// Create or replace.
    Any,
    /// Create only; [`StoreError::Exists`] otherwise (If-None-Match: *).
    IfAbsent,
}

/// Why a request to a store failed. The text is for users.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// No such key.
    #[error("no such object")]
    NotFound,
    /// The key exists and the put was conditional.
    #[error("the object exists already")]
    Exists,
    /// No such bucket or directory.
    #[error("no such bucket: {0}")]
    NoBucket(String),
    /// Credentials refused or not allowed to do this.
    #[error("access refused: {0}")]
    Denied(String),
    /// Credentials refused, and nothing says now whether there are newer ones ([`KeySource`]).
    #[error("access refused, and newer keys cannot be had now: {0}")]
    AwaitsKeys(String),
    /// A mount gets no signed URL any more.
    #[error("the mount's session has ended")]
    SessionEnded,
    /// Cannot be reached: name, connection, TLS.
    #[error("the store cannot be reached: {0}")]
    Unreachable(String),
    /// The server lacks the volume's marker, which has this key.
    #[error(
        "writes wait, as the store has no {0}: it may be emptied or on another disk. Bring its objects back, or go on \
         without them: fusefs store probe"
    )]
    Unmarked(String),
    /// 503 SlowDown, 429, 500.
    #[error("the store is busy: {0}")]
    Busy(String),
    /// The store has no space left, or the bucket has reached its quota.
    #[error("the store is full: {0}")]
    Full(String),
    /// No response in time.
    #[error("the store did not answer in time: {0}")]
    TimedOut(String),
    /// A body was cut, or is not what was asked for or sent.
    #[error("broken answer: {0}")]
    Broken(String),
    /// An encrypted or compressed object is not what was written under its key.
    #[error("the object is damaged, cut or swapped")]
    Damaged,
    /// The store keeps the object in a storage class or an access tier that cannot be read.
    #[error("the object is archived; restore it to a storage class that can be read, and stop what archives it")]
    Archived,
    /// Anything else that a retry does not cure.
    #[error("the store refused: {0}")]
    Refused(String),
    /// The bucket is in another region, or behind another endpoint.
    #[error("wrong region or endpoint {0}")]
    WrongRegion(String),
    /// Wrong configuration or a missing feature of this build.
    #[error("{0}")]
    Config(String),
}

impl StoreError {
    /// Its kind, which reports carry.
    pub fn fault(&self) -> StoreFault {
        use StoreError::*;
        match self {
            NoBucket(_) => StoreFault::NoBucket,
            Denied(_) | AwaitsKeys(_) => StoreFault::Denied,
            Unreachable(_) => StoreFault::Unreachable,
            Busy(_) => StoreFault::Busy,
            TimedOut(_) => StoreFault::TimedOut,
            Refused(_) => StoreFault::Refused,
            WrongRegion(_) => StoreFault::WrongRegion,
            Unmarked(..) => StoreFault::MarkerMissing,
            Full(..) => StoreFault::Full,
            NotFound | Exists | Broken(_) | Damaged | Archived | SessionEnded | Config(_) => StoreFault::Other,
        }
    }

    /// The same error as a failure of this store.
    pub fn of(&self, store: StoreId) -> Failure {
        Failure::of_store(store, self.fault(), self.to_string())
    }

    /// True when waiting may cure it.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            StoreError::AwaitsKeys(_)
                | StoreError::Unreachable(_)
                | StoreError::Unmarked(_)
                | StoreError::Busy(_)
                | StoreError::TimedOut(_)
                | StoreError::Broken(_)
        )
    }
}

/// An object that was not deleted, and why.
pub type Kept = (String, StoreError);

/// A flat space of immutable objects. Keys are relative, `/`-separated, without empty or dot components.
#[async_trait]
pub trait ObjectStore: Send + Sync + 'static {
    /// Stores a whole object; durable when it returns.
    async fn put(&self, key: &str, body: Bytes, mode: PutMode) -> Result<(), StoreError>;
    /// As [`ObjectStore::put`], for a body whose parts lie apart in memory. Stores that cannot write them one after the
    /// other join them, which is 1 copy.
    async fn put_parts(&self, key: &str, body: ObjectBody, mode: PutMode) -> Result<(), StoreError> {
        self.put(key, body.join(), mode).await
    }
    /// Reads an object or a range of it. A range that reaches beyond the end is cut there; one that starts at or behind
    /// the end gives no bytes.
    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError>;
    /// As [`ObjectStore::get`], in parts of `part` bytes; the last one may be shorter. Each has memory of its own, so a
    /// part that is kept pins no other. Stores that cannot cut the bytes as they arrive pay 1 copy more.
    async fn get_parts(&self, key: &str, range: Range<u64>, part: usize) -> Result<ObjectBody, StoreError> {
        Ok(ObjectBody::cut(&self.get(key, Some(range)).await?, part))
    }
    /// Deletes objects; missing ones are no error. Returns those that are still there: one that cannot be deleted (a
    /// lock, a legal hold) holds back no other. An error says nothing about any of them.
    async fn delete_each(&self, keys: &[String]) -> Result<Vec<Kept>, StoreError>;
    /// As [`ObjectStore::delete_each`], for callers that need all of them gone: the first one that stays is an error.
    async fn delete(&self, keys: &[String]) -> Result<(), StoreError> {
        match self.delete_each(keys).await?.into_iter().next() {
            Some((_, error)) => Err(error),
            None => Ok(()),
        }
    }
    /// Why this store deletes objects one by one, None = it has not refused to delete in bulk.
    fn deletes_singly(&self) -> Option<String> {
        None
    }
    /// Whether the store has said that it keeps versions of objects: then deleting one frees no space.
    fn keeps_versions(&self) -> bool {
        false
    }
    /// Writes faults of the store (key `store`) into the list while they last and the returned value lives; a later
    /// call replaces the list. Must be called inside a tokio runtime, which does the work. None = this store does not
    /// follow its requests: what [`open`] returns does, other stores have to be wrapped in [`Watched`].
    fn report(&self, _: &Problems) -> Option<Reporting> {
        None
    }
    /// Keys with the prefix and above `after`, in byte order, at most `limit`: (key, size). An archived object has the
    /// size 0, since none of it can be read. Of a compressed one the size only says whether it is cut
    /// (`docs/design/coding.md`).
    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<(String, u64)>, StoreError>;
}

#[async_trait]
impl<T: ObjectStore + ?Sized> ObjectStore for Arc<T> {
    async fn put(&self, key: &str, body: Bytes, mode: PutMode) -> Result<(), StoreError> {
        (**self).put(key, body, mode).await
    }
    async fn put_parts(&self, key: &str, body: ObjectBody, mode: PutMode) -> Result<(), StoreError> {
        (**self).put_parts(key, body, mode).await
    }
    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        (**self).get(key, range).await
    }
    async fn get_parts(&self, key: &str, range: Range<u64>, part: usize) -> Result<ObjectBody, StoreError> {
        (**self).get_parts(key, range, part).await
    }
    async fn delete_each(&self, keys: &[String]) -> Result<Vec<Kept>, StoreError> {
        (**self).delete_each(keys).await
    }
    fn deletes_singly(&self) -> Option<String> {
        (**self).deletes_singly()
    }
    fn keeps_versions(&self) -> bool {
        (**self).keeps_versions()
    }
    fn report(&self, problems: &Problems) -> Option<Reporting> {
        (**self).report(problems)
    }
    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<(String, u64)>, StoreError> {
        (**self).list(prefix, after, limit).await
    }
}

/// Opens a store for use. It keeps its keys below `<prefix>/<store id>/`, retries transient failures with jitter and a
/// budget (the only retry loop), and sends late reads from S3 twice. Does not talk to the store yet.
///
/// Errors: [`StoreError::Config`], also when this build lacks the feature the kind needs.
pub fn open(record: &StoreRecord, credentials: &StoreCredentials) -> Result<Arc<dyn ObjectStore>, StoreError> {
    open_for(record, credentials, 0)
}

/// As [`open`] for one of many processes. `salt` is a number that no other has, its session for example: processes that
/// fail at the same moment with the same key do not come back at the same moment.
pub fn open_for(
    record: &StoreRecord,
    credentials: &StoreCredentials,
    salt: u64,
) -> Result<Arc<dyn ObjectStore>, StoreError> {
    coded_data(layered(record, open_root(record, credentials, Timeouts::default())?, salt), record, credentials)
}

/// As [`open_for`], for longer than its keys may last: when they expire, or the store refuses them, `source` has
/// others. It also follows the record that `source` has, and writes only beside the marker that this requires.
pub fn open_renewed(
    record: &StoreRecord,
    keys: StoreKeys,
    salt: u64,
    source: Arc<dyn KeySource>,
) -> Result<Arc<dyn ObjectStore>, StoreError> {
    if record.kind == StoreKind::Memory {
        return open_for(record, &keys.credentials, salt); // it has neither keys nor markers
    }
    let (first, urls) = (record.clone(), source.urls());
    let open = move |credentials: &StoreCredentials, record: Option<&StoreRecord>| {
        let record = record.unwrap_or(&first);
        let root = match record.kind {
            StoreKind::S3 => open_s3(record, credentials, Timeouts::default(), urls.clone())?,
            StoreKind::Dir | StoreKind::Memory => open_root(record, credentials, Timeouts::default())?,
        };
        let Some(cluster) = record.marker() else { return Ok(root) };
        Ok(Arc::new(marked::Marked::new(root, data_directory(record), cluster)) as Arc<dyn ObjectStore>)
    };
    let root = Renewed::with_record(Box::new(open), (keys.clone(), Some(record.clone())), salt, source)?;
    coded_data(layered(record, Arc::new(root), salt), record, &keys.credentials)
}

/// Opens everything below a record's prefix, with retries: for the marker, catalogs and images.
pub fn open_whole(record: &StoreRecord, credentials: &StoreCredentials) -> Result<Arc<dyn ObjectStore>, StoreError> {
    let below = Prefixed::new(open_root(record, credentials, Timeouts::default())?, &record.prefix);
    coded_metadata(Arc::new(Retrying::new(Arc::new(below), RetryPolicy::default())), record, credentials)
}

/// All keys with a prefix, in byte order, with their sizes.
pub async fn list_all(store: &dyn ObjectStore, prefix: &str) -> Result<Vec<(String, u64)>, StoreError> {
    const PAGE: usize = 1000;
    let mut all: Vec<(String, u64)> = Vec::new();
    loop {
        let page = store.list(prefix, all.last().map(|(key, _)| key.as_str()), PAGE).await?;
        let is_last = page.len() < PAGE;
        all.extend(page);
        if is_last {
            return Ok(all);
        }
    }
}

/// Where a record has its objects, in the bucket or directory.
pub fn data_directory(record: &StoreRecord) -> String {
    join_prefix(&record.prefix, &record.id.to_string())
}

/// What stands between this process and the bare store.
fn layered(record: &StoreRecord, root: Arc<dyn ObjectStore>, salt: u64) -> Arc<dyn ObjectStore> {
    let below = Arc::new(Prefixed::new(root, &data_directory(record)));
    let once: Arc<dyn ObjectStore> = match record.kind {
        StoreKind::S3 => Arc::new(Hedged::new(below)),
        StoreKind::Dir | StoreKind::Memory => below, // a second read would wait for the same disk
    };
    Arc::new(Retrying::new(Arc::new(Watched::new(once)), RetryPolicy::default()).salted(salt))
}

/// How long single attempts may take.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// TCP and TLS.
    pub connect: Duration,
    /// One request, counted from its last progress.
    pub attempt: Duration,
    /// Longest wait for more of a read's response; then the connection is taken for dead. On a new one, a slow store
    /// has all of `attempt`.
    pub silence: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Timeouts {
            connect: Duration::from_secs(3),
            attempt: Duration::from_secs(60),
            silence: Duration::from_secs(6), // an unresponsive store is reported before its reads are sent again
        }
    }
}

/// The bare store of a record, rooted at the bucket or directory: no prefix, no retries.
pub fn open_root(
    record: &StoreRecord,
    credentials: &StoreCredentials,
    timeouts: Timeouts,
) -> Result<Arc<dyn ObjectStore>, StoreError> {
    match record.kind {
        StoreKind::Memory => Ok(MemoryStore::named(&record.endpoint)),
        StoreKind::Dir => Ok(Arc::new(DirStore::open(Path::new(&record.endpoint))?)),
        StoreKind::S3 => open_s3(record, credentials, timeouts, None),
    }
}

#[cfg(feature = "s3")]
fn open_s3(
    r: &StoreRecord,
    c: &StoreCredentials,
    t: Timeouts,
    urls: Option<Arc<dyn UrlSource>>,
) -> Result<Arc<dyn ObjectStore>, StoreError> {
    let urls = urls.map(|from| s3::signed::SignedUrls::new(r, "", from));
    Ok(Arc::new(s3::S3Store::connect(r, c, t, urls, false)?))
}

#[cfg(not(feature = "s3"))]
fn open_s3(
    _: &StoreRecord,
    _: &StoreCredentials,
    _: Timeouts,
    _: Option<Arc<dyn UrlSource>>,
) -> Result<Arc<dyn ObjectStore>, StoreError> {
    Err(StoreError::Config("this build has no S3 support; build with --features s3".into()))
}

/// Without the `s3` feature no store has keys.
#[cfg(not(feature = "s3"))]
pub async fn part_keys(
    _: &StoreRecord,
    _: &StoreCredentials,
    _: &fusefs_types::cluster::StoreSts,
    _: bool,
) -> Result<StoreCredentials, StoreError> {
    Err(StoreError::Config("this build has no S3 support; build with --features s3".into()))
}

/// Nor has any source.
#[cfg(not(feature = "s3"))]
pub async fn source_keys(
    place: &StoreRecord,
    own: &StoreCredentials,
    sts: &fusefs_types::cluster::StoreSts,
) -> Result<StoreCredentials, StoreError> {
    part_keys(place, own, sts, true).await
}

/// The same for their check.
#[cfg(not(feature = "s3"))]
pub async fn check_part_keys(
    record: &StoreRecord,
    own: &StoreCredentials,
    sts: &fusefs_types::cluster::StoreSts,
    _: u64,
) -> Result<String, StoreError> {
    part_keys(record, own, sts, false).await.map(|_| String::new())
}

/// Joins two prefixes without empty components.
pub fn join_prefix(a: &str, b: &str) -> String {
    let (a, b) = (a.trim_matches('/'), b.trim_matches('/'));
    match (a.is_empty(), b.is_empty()) {
        (true, _) => b.to_string(),
        (_, true) => a.to_string(),
        _ => format!("{a}/{b}"),
    }
}

/// Whether a key is relative, with plain components, and of a sane length.
pub fn valid_key(key: &str) -> bool {
    key.len() <= 1024 && !key.contains('\0') && key.split('/').all(|c| !c.is_empty() && c != "." && c != "..")
}

pub(crate) fn check_key(key: &str) -> Result<(), StoreError> {
    if valid_key(key) { Ok(()) } else { Err(StoreError::Refused(format!("invalid key {key:?}"))) }
}

/// Cuts a range to a body of `len` bytes.
pub(crate) fn clip(range: &Option<Range<u64>>, len: u64) -> Range<u64> {
    match range {
        None => 0..len,
        Some(r) => r.start.min(len)..r.end.min(len).max(r.start.min(len)),
    }
}
