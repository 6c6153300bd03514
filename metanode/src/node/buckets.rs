//! The buckets for which this node signs, with their keys. They are kept in memory only (PROTOCOL 50).

use super::Metanode;
use fusefs_data_path::object::{
    data_directory, presigner,
    signing::Presigner,
    sources::{SourceAccess, access_in},
};
use fusefs_types::{
    FsError, FsResult, VolumeId,
    cluster::{MasterCall, MountAccess, StoreKind, StoreRecord},
    signing::SignRequest,
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, sleep_until, timeout};

/// The masters are asked for a volume's buckets at most so often, whatever its mounts claim.
const ASK_AGAIN: Duration = Duration::from_millis(250);
/// How long they may take.
const MASTERS_PATIENCE: Duration = Duration::from_secs(2);
/// While the masters respond, a source is confirmed this often: it may have been removed.
const CONFIRM_EVERY: Duration = Duration::from_secs(60);
/// How long the store may take to tell its time.
const TIME_PATIENCE: Duration = Duration::from_secs(1);

/// A volume's part of its store, or one of its sources.
pub(crate) struct Bucket {
    access: SourceAccess,
    /// The prefix of all keys that the volume's mounts may use.
    pub(crate) root: String,
    pub(crate) presigner: Arc<dyn Presigner>,
}

impl Bucket {
    /// Whether a probe has shown that the URL of an upload opens nothing else. A store with an STS has had none.
    pub(crate) fn signs_uploads(&self) -> bool {
        self.access.0.signing() == Some(MountAccess::Signed)
    }
}

#[derive(Default)]
struct VolumeBuckets {
    /// By the name of the source, which is empty for the store. Each with the time at which it was requested.
    known: Mutex<BTreeMap<String, (Arc<Bucket>, Instant)>>,
    /// When the last query to the masters began. Locked during a query.
    asked: tokio::sync::Mutex<Option<Instant>>,
}

/// See the module.
#[derive(Default)]
pub(crate) struct Buckets(Mutex<BTreeMap<VolumeId, Arc<VolumeBuckets>>>);

impl Buckets {
    fn of(&self, volume: VolumeId) -> Arc<VolumeBuckets> {
        self.0.lock().entry(volume).or_default().clone()
    }

    /// Forgets all other volumes.
    pub(crate) fn keep(&self, volumes: &BTreeSet<VolumeId>) {
        self.0.lock().retain(|volume, _| volumes.contains(volume));
    }
}

impl Metanode {
    /// Takes the masters' reply about a volume's store, which was requested at `asked`. The other volumes in that store
    /// get its address and keys too, so that this node can sign for them while the masters are down.
    pub(crate) fn note_store(&self, volume: VolumeId, (part, keys): &SourceAccess, asked: Instant) {
        if part.kind != StoreKind::S3 {
            return;
        }
        self.note_bucket(&self.buckets.of(volume), "", (part.clone(), keys.clone()), asked, false);
        for other in Vec::from_iter(self.buckets.0.lock().values().cloned()) {
            let own = other.known.lock().get("").map(|(bucket, _)| bucket.access.0.clone());
            if let Some(StoreRecord { id, prefix, .. }) = own.filter(|own| own.name == part.name) {
                self.note_bucket(&other, "", (StoreRecord { id, prefix, ..part.clone() }, keys.clone()), asked, false);
            }
        }
    }

    /// Keys that do not expire stay until the bucket refuses them, since their successors may have a typing error.
    fn note_bucket(
        &self,
        volume: &VolumeBuckets,
        source: &str,
        mut access: SourceAccess,
        asked: Instant,
        was_refused: bool,
    ) {
        access.0.probe = access.0.settings_in(&[]); // the results change often
        let mut known = volume.known.lock();
        let serves = |(record, keys): &SourceAccess| {
            *record == access.0 && (*keys == access.1 || (keys.expires_ns == 0 && !was_refused))
        };
        match known.get_mut(source) {
            Some((bucket, at)) if (*at > asked && !was_refused) || serves(&bucket.access) => *at = asked.max(*at),
            _ => {
                let Ok(presigner) = presigner(&access.0, &access.1, self.clock.clone()) else { return };
                let root = if source.is_empty() { data_directory(&access.0) } else { access.0.prefix.clone() };
                let root = if root.is_empty() { root } else { root + "/" };
                known.insert(source.to_owned(), (Arc::new(Bucket { access, root, presigner }), asked));
            }
        }
    }

    /// The bucket of a request. The masters are asked if it is unknown, or if the request casts doubt on it.
    ///
    /// Errors: AccessDenied (the volume has no such bucket), Unavailable.
    pub(crate) async fn bucket_for(&self, volume: VolumeId, request: &SignRequest) -> FsResult<Arc<Bucket>> {
        let (buckets, source, begun) = (self.buckets.of(volume), &request.source, Instant::now());
        let known = || buckets.known.lock().get(source).cloned();
        let is_recent = |asked: &Instant| {
            source.is_empty() || asked.elapsed() < CONFIRM_EVERY || self.takeovers.masters_unheard() > MASTERS_PATIENCE
        };
        let fits = |(bucket, asked): &(Arc<Bucket>, Instant)| {
            !request.was_refused && bucket.access.0.place_tag() == request.place && is_recent(asked)
        };
        if let Some((bucket, _)) = known().filter(fits) {
            return Ok(bucket);
        }
        let mut last = timeout(MASTERS_PATIENCE, buckets.asked.lock()).await.map_err(|_| FsError::Unavailable)?;
        if let Some((bucket, _)) =
            known().filter(|known| fits(known) || (known.1 > begun && last.is_some_and(|at| at > begun)))
        {
            return Ok(bucket);
        }
        sleep_until(last.map_or(begun, |last| last + ASK_AGAIN)).await;
        let asked = *last.insert(Instant::now());
        let call = match source.is_empty() {
            true => MasterCall::StoreAccess(volume),
            false => MasterCall::SourceAccess(volume, source.clone()),
        };
        let reply = timeout(MASTERS_PATIENCE, self.master(call)).await.map_err(|_| FsError::Unavailable)?;
        let access =
            access_in(reply).map_err(|why| if why.unknown { FsError::Unavailable } else { FsError::AccessDenied })?;
        if access.0.kind != StoreKind::S3 {
            return Err(FsError::AccessDenied);
        }
        self.note_bucket(&buckets, source, access, asked, request.was_refused);
        let (bucket, _) = known().ok_or(FsError::Unavailable)?;
        if request.was_refused {
            let _ = timeout(TIME_PATIENCE, bucket.presigner.learn_time()).await; // the own clock is mostly right
        }
        Ok(bucket)
    }
}
