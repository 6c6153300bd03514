//! Whether signed URLs confine a mount in a store (PROTOCOL 108).

use super::{S3Store, signed::SignedUrls};
use crate::object::{
    ObjectStore, PutMode, StoreError, Timeouts, join_prefix,
    signing::{Presigner, UrlSource},
};
use async_trait::async_trait;
use bytes::Bytes;
use fusefs_types::{
    cluster::{MountAccess, StoreCredentials, StoreRecord},
    signing::{RelayOutcome, SignRequest},
};
use std::{sync::Arc, time::Duration};

/// Longest that the check takes.
const CHECK_MAX: Duration = Duration::from_secs(8);
const COPY_SOURCE: &str = "x-amz-copy-source";
const BODY: Bytes = Bytes::from_static(b"signed");

/// Signs what a metanode would: a request without the header that a mount may add afterwards.
struct OwnUrls(Arc<dyn Presigner>);

#[async_trait]
impl UrlSource for OwnUrls {
    async fn url(&self, mut asked: SignRequest) -> Result<Option<String>, StoreError> {
        asked.request.headers.retain(|(name, _)| name != COPY_SOURCE);
        self.0.sign(&asked.request).await.map(Some)
    }

    async fn relay(&self, _: SignRequest) -> Result<RelayOutcome, StoreError> {
        Err(StoreError::Config("a probe tries the URLs of uploads".into()))
    }
}

pub(crate) async fn check(
    record: &StoreRecord,
    keys: &StoreCredentials,
    presigner: Arc<dyn Presigner>,
    timeouts: Timeouts,
    nonce: u64,
) -> Result<MountAccess, StoreError> {
    let urls =
        SignedUrls::new(&StoreRecord { probe: Vec::new(), ..record.clone() }, "", Arc::new(OwnUrls(presigner.clone())));
    let store = S3Store::connect(record, &keys.clone().without_secret(), timeouts, Some(urls), false)?;
    let objects =
        ["a", "b"].map(|name| join_prefix(&record.prefix, &format!("fusefs-probe/{nonce:016x}/signed/{name}")));
    let check = async {
        presigner.learn_time().await;
        try_urls(&store, &objects).await
    };
    let late = |_| Err(StoreError::TimedOut(format!("{} s", CHECK_MAX.as_secs())));
    let checked = tokio::time::timeout(CHECK_MAX, check).await.unwrap_or_else(late);
    let deleted = S3Store::open(record, keys, timeouts)?.delete(&objects).await;
    checked.and_then(|access| deleted.map(|()| access))
}

async fn try_urls(store: &S3Store, [original, copy]: &[String; 2]) -> Result<MountAccess, StoreError> {
    store.put(original, BODY, PutMode::Any).await?;
    if store.get(original, Some(1..3)).await? != BODY[1..3] {
        return Err(StoreError::Refused("a signed URL reads other bytes than were written".into()));
    }
    // With the headers that the bucket demands, or it would refuse the copy for another reason.
    let (line, from) = (store.line(), format!("{}/{original}", store.names.bucket));
    let call = line.client.put_object().bucket(&store.names.bucket).key(copy).content_length(0);
    let call = store.headers.add(call, &Bytes::new().into(), true).customize();
    let call = call.mutate_request(move |request| drop(request.headers_mut().try_insert(COPY_SOURCE, from.clone())));
    match store.within(&line, async { call.send().await.map_err(|e| store.names.explain(e)) }).await {
        Err(error) if error.is_transient() => return Err(error),
        _ => {}
    }
    match store.get(copy, None).await {
        Ok(found) if found == BODY => Ok(MountAccess::Relayed),
        Ok(_) | Err(StoreError::NotFound) => Ok(MountAccess::Signed),
        Err(error) => Err(error),
    }
}
