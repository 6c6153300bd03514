//! The object store of a session. Its keys and its address may change while the mount lives: then the masters have the
//! new ones.

use async_trait::async_trait;
use fusefs_data_path::{
    ObjectStore, Sources, StoreError,
    object::{self, KeySource, NoKeys, StoreKeys, sources::access_in},
};
use fusefs_meta_client::MetaClient;
use fusefs_types::{
    Clock,
    cluster::{MasterCall, StoreRecord},
};
use std::sync::{Arc, Weak};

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
    Sources::new(move |name| {
        let meta = meta.upgrade().ok_or_else(|| NoKeys { unknown: false, text: "the mount has ended".into() });
        async move { access_in(meta?.master(MasterCall::SourceAccess(volume, name)).await) }
    })
}
