//! The object store of a session. Its keys and its address may change while the mount lives: then the masters have the
//! new ones.

use async_trait::async_trait;
use fusefs_data_path::{
    ObjectStore, Sources, StoreError,
    object::{self, KeySource, NoKeys, StoreKeys, signing::UrlSource, sources::access_in},
};
use fusefs_meta_client::MetaClient;
use fusefs_types::{
    Clock, FsError,
    cluster::{MasterCall, StoreRecord},
    signing::{RelayOutcome, SignRequest},
};
use std::sync::{Arc, Weak};

const NO_SIGNER: &str =
    "a metanode has not signed or relayed the request; if this lasts, check the metanodes and the masters";

/// Asks the masters for a session.
struct SessionKeys {
    meta: Weak<MetaClient>,
    clock: Arc<dyn Clock>,
}

#[async_trait]
impl KeySource for SessionKeys {
    async fn keys(&self) -> Result<StoreKeys, NoKeys> {
        Ok(self.keys_and_record().await?.0)
    }

    async fn keys_and_record(&self) -> Result<(StoreKeys, Option<StoreRecord>), NoKeys> {
        let ended = || NoKeys { unknown: false, text: "the mount has ended".into() };
        let meta = self.meta.upgrade().ok_or_else(ended)?;
        let (store, keys) = meta.store_access().await?;
        Ok((StoreKeys::new(keys, self.clock.wall_ns()), Some(store)))
    }

    fn is_outdated(&self, upload_tag: &str) -> bool {
        self.meta.upgrade().is_some_and(|meta| !meta.has_upload_tag(upload_tag))
    }

    fn urls(&self) -> Option<Arc<dyn UrlSource>> {
        Some(Arc::new(SessionUrls(self.meta.clone())))
    }
}

/// Has the metanodes sign for a session.
struct SessionUrls(Weak<MetaClient>);

impl SessionUrls {
    fn meta(&self) -> Result<Arc<MetaClient>, StoreError> {
        self.0.upgrade().ok_or_else(|| StoreError::Denied("the mount has ended".into()))
    }
}

fn store_error(error: FsError) -> StoreError {
    match error {
        FsError::Unavailable => StoreError::AwaitsKeys(NO_SIGNER.into()),
        FsError::Stale => StoreError::SessionEnded,
        FsError::Exists => StoreError::Exists,
        error => StoreError::Denied(error.text().into()),
    }
}

#[async_trait]
impl UrlSource for SessionUrls {
    async fn url(&self, asked: SignRequest) -> Result<Option<String>, StoreError> {
        self.meta()?.sign(asked).await.map_err(store_error)
    }

    async fn relay(&self, asked: SignRequest) -> Result<RelayOutcome, StoreError> {
        self.meta()?.relay(asked).await.map_err(|error| match error {
            FsError::Unavailable => StoreError::Unreachable(NO_SIGNER.into()),
            error => store_error(error),
        })
    }
}

/// Opens the store that the session was granted.
pub(crate) fn open_store(meta: &Arc<MetaClient>, clock: &Arc<dyn Clock>) -> Result<Arc<dyn ObjectStore>, StoreError> {
    let grant = meta.grant();
    let keys = StoreKeys::new(grant.credentials.clone(), clock.wall_ns());
    let source = Arc::new(SessionKeys { meta: Arc::downgrade(meta), clock: clock.clone() });
    object::open_renewed(&grant.store, keys, grant.session.0 as u64, source)
}

/// The sources of the session's imported files.
pub(crate) fn sources(meta: &Arc<MetaClient>) -> Arc<Sources> {
    let (volume, meta) = (meta.grant().volume.id, Arc::downgrade(meta));
    let urls = Arc::new(SessionUrls(meta.clone()));
    let ask = move |name| {
        let meta = meta.upgrade().ok_or_else(|| NoKeys { unknown: false, text: "the mount has ended".into() });
        async move { access_in(meta?.master(MasterCall::SourceAccess(volume, name)).await) }
    };
    Sources::with_urls(ask, Some(urls))
}
