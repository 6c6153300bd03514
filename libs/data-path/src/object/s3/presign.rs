//! Signs URLs of a bucket with Signature Version 4. The caller of a request never chooses its host or its time.

use super::S3Store;
use crate::object::{
    ObjectStore, PutMode, StoreError, Timeouts,
    sending::Sending,
    signing::{Presigner, URL_LASTS},
};
use async_trait::async_trait;
use aws_sdk_s3::config::{
    Credentials,
    endpoint::{DefaultResolver, Params, ResolveEndpoint},
};
use aws_sigv4::{
    http_request::{
        PercentEncodingMode, SignableBody, SignableRequest, SignatureLocation, SigningSettings,
        UriPathNormalizationMode, sign,
    },
    sign::v4,
};
use aws_smithy_runtime_api::box_error::BoxError;
use fusefs_types::{
    Clock, StoreFault,
    cluster::{StoreCredentials, StoreRecord},
    signing::{RelayOutcome, RelayedUpload, StoreRequest},
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
    time::{Duration, UNIX_EPOCH},
};
use tokio::sync::OnceCell;

const IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
const IN_PATH: &AsciiSet = &IN_QUERY.remove(b'/');
/// URLs are dated back, because some stores refuse one from the future.
const BACKDATED_NS: i64 = 60_000_000_000;

/// See the module.
pub(crate) struct S3Presigner {
    record: StoreRecord,
    keys: StoreCredentials,
    clock: Arc<dyn Clock>,
    timeouts: Timeouts,
    /// By how much the store's clock is ahead of this one.
    skew_ns: AtomicI64,
    /// The bucket's URL, without a slash at its end.
    bucket: OnceCell<String>,
    /// For uploads that are relayed.
    store: OnceCell<S3Store>,
}

fn query<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)>) -> Vec<String> {
    let encode = |text| utf8_percent_encode(text, IN_QUERY);
    pairs.map(|(name, value)| format!("{}={}", encode(name), encode(value))).collect()
}

fn borrowed(pairs: &[(String, String)]) -> impl Iterator<Item = (&str, &str)> {
    pairs.iter().map(|(name, value)| (&**name, &**value))
}

impl S3Presigner {
    pub(crate) fn new(
        record: &StoreRecord,
        keys: &StoreCredentials,
        clock: Arc<dyn Clock>,
        timeouts: Timeouts,
    ) -> S3Presigner {
        S3Presigner {
            record: record.clone(),
            keys: keys.clone(),
            clock,
            timeouts,
            skew_ns: 0.into(),
            bucket: OnceCell::new(),
            store: OnceCell::new(),
        }
    }

    async fn bucket_url(&self) -> Result<String, BoxError> {
        let r = &self.record;
        let params = Params::builder().bucket(&r.bucket).region(super::region(r)).force_path_style(r.path_style);
        let params = params.set_endpoint(Some(r.endpoint.clone()).filter(|url| !url.is_empty())).build()?;
        Ok(DefaultResolver::new().resolve_endpoint(&params).await?.url().trim_end_matches('/').to_owned())
    }

    async fn try_sign(&self, request: &StoreRequest) -> Result<String, BoxError> {
        let bucket = self.bucket.get_or_try_init(|| self.bucket_url()).await?;
        let object = format!("{bucket}/{}", utf8_percent_encode(&request.key, IN_PATH));
        let own = query(borrowed(&request.query));
        let unsigned = if own.is_empty() { object.clone() } else { format!("{object}?{}", own.join("&")) };
        let mut settings = SigningSettings::default();
        settings.signature_location = SignatureLocation::QueryParams;
        settings.expires_in = Some(URL_LASTS);
        settings.percent_encoding_mode = PercentEncodingMode::Single;
        settings.uri_path_normalization_mode = UriPathNormalizationMode::Disabled;
        let token = Some(self.keys.session_token.clone()).filter(|token| !token.is_empty());
        let identity = Credentials::new(&self.keys.access_key, &self.keys.secret_key, token, None, "fusefs").into();
        let at_ns = self.clock.wall_ns().saturating_add_signed(self.skew_ns.load(Relaxed).saturating_sub(BACKDATED_NS));
        let params = v4::SigningParams::builder().identity(&identity).region(super::region(&self.record)).name("s3");
        let params = params.time(UNIX_EPOCH + Duration::from_nanos(at_ns)).settings(settings).build()?.into();
        let (method, headers) = (request.method.name(), borrowed(&request.headers));
        let signed = sign(SignableRequest::new(method, unsigned, headers, SignableBody::UnsignedPayload)?, &params)?;
        let signature = query(signed.output().params().iter().map(|(name, value)| (*name, &**value)));
        Ok(format!("{object}?{}", [own, signature].concat().join("&")))
    }
}

#[async_trait]
impl Presigner for S3Presigner {
    async fn sign(&self, request: &StoreRequest) -> Result<String, StoreError> {
        self.try_sign(request).await.map_err(|e| StoreError::Config(format!("the request cannot be signed: {e}")))
    }

    async fn upload(&self, key: &str, upload: RelayedUpload) -> Option<RelayOutcome> {
        let put = async {
            let open = async || S3Store::open(&self.record, &self.keys, Timeouts::default());
            let mode = if upload.if_absent { PutMode::IfAbsent } else { PutMode::Any };
            self.store.get_or_try_init(open).await?.put(key, upload.body, mode).await
        };
        let (stored, was_repeated) = Arc::<Sending>::default().watch(put).await;
        let failure = match stored {
            Ok(()) => None,
            Err(StoreError::Exists) => return None,
            Err(StoreError::Broken(why)) => Some((StoreFault::Busy, why)),
            Err(error) => Some((error.fault(), error.to_string())),
        };
        Some(RelayOutcome { failure, was_repeated })
    }

    async fn learn_time(&self) {
        let Ok(store) = S3Store::open(&self.record, &self.keys, self.timeouts) else { return };
        if let Some(now_ns) = store.time_ns(&self.record.prefix).await {
            self.skew_ns.store(now_ns.saturating_sub_unsigned(self.clock.wall_ns()), Relaxed);
        }
    }
}
