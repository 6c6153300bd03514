//! Sends the SDK's unsigned requests to signed URLs. Everything else about a request stays as it is with keys.

use crate::object::{
    ObjectBody, PutMode, StoreError,
    s3_errors::SESSION_ENDED,
    sending::Sending,
    signing::{URL_LASTS, UrlSource},
};
use aws_sdk_s3::config::RuntimeComponents;
use aws_smithy_runtime_api::client::{
    http::{
        HttpClient, HttpConnector, HttpConnectorFuture, HttpConnectorSettings, SharedHttpClient, SharedHttpConnector,
    },
    orchestrator::{HttpRequest, HttpResponse},
    result::ConnectorError,
};
use fusefs_types::{
    StoreFault,
    cluster::{MountAccess, StoreRecord},
    signing::{RelayedUpload, SignRequest, StoreMethod, StoreRequest},
};
use lru::LruCache;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use std::{
    fmt,
    num::NonZeroUsize,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};
use tokio::time::Instant;

/// The endpoint of the SDK's requests, which are in path style. It is replaced before they are sent.
pub(super) const PLACEHOLDER: &str = "http://unsigned.invalid";
/// URLs for reading that are kept. One serves all ranges of an object.
const KEPT_MAX: NonZeroUsize = NonZeroUsize::new(1024).expect("not zero");
const FORBIDDEN: u16 = 403;
const DENIED: &str = "AccessDenied";

/// The URLs of one bucket.
pub(crate) struct SignedUrls {
    from: Arc<dyn UrlSource>,
    /// As in [`SignRequest`].
    source: String,
    place: String,
    /// How the SDK's URLs begin.
    bucket: String,
    kept: Mutex<LruCache<StoreRequest, (String, Instant)>>,
    /// The store's record says so, or an upload has got no URL.
    relays: AtomicBool,
}

impl fmt::Debug for SignedUrls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SignedUrls")
    }
}

impl SignedUrls {
    /// `source` is empty for a volume's store.
    pub(crate) fn new(record: &StoreRecord, source: &str, from: Arc<dyn UrlSource>) -> Arc<SignedUrls> {
        let (source, place) = (source.to_owned(), record.place_tag());
        let (bucket, kept) = (format!("{PLACEHOLDER}/{}", record.bucket), Mutex::new(LruCache::new(KEPT_MAX)));
        let relays = (record.signing() == Some(MountAccess::Relayed)).into();
        Arc::new(SignedUrls { from, source, place, bucket, kept, relays })
    }

    /// Whether uploads must go through [`SignedUrls::relay`].
    pub(super) fn relays(&self) -> bool {
        self.relays.load(Relaxed)
    }

    /// Has a metanode make an upload. A refused one is sent once more, since the store's keys may have been replaced.
    pub(super) async fn relay(&self, key: &str, body: ObjectBody, mode: PutMode) -> Result<(), StoreError> {
        let request =
            StoreRequest { method: StoreMethod::Put, key: key.into(), query: Vec::new(), headers: Vec::new() };
        let upload = Some(RelayedUpload { body: body.join(), if_absent: mode == PutMode::IfAbsent });
        let attempt = async |was_refused| {
            let (source, place) = (self.source.clone(), self.place.clone());
            let asked = SignRequest { source, place, was_refused, request: request.clone(), upload: upload.clone() };
            let outcome = self.from.relay(asked).await?;
            if outcome.was_repeated {
                Sending::current().goes_twice();
            }
            Ok::<_, StoreError>(outcome.failure)
        };
        let failure = match attempt(false).await? {
            Some((StoreFault::Denied, _)) => attempt(true).await?,
            failure => failure,
        };
        failure.map_or(Ok(()), |(fault, text)| Err(relayed_error(fault, format!("a metanode reports: {text}"))))
    }

    /// A client that sends through `inner`.
    pub(super) fn around(self: &Arc<Self>, inner: SharedHttpClient) -> SharedHttpClient {
        SharedHttpClient::new(Signing { inner, urls: self.clone() })
    }

    fn parse(&self, request: &HttpRequest) -> Option<StoreRequest> {
        let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let rest = request.uri().strip_prefix(&self.bucket)?;
        let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let pairs = query.split('&').filter(|pair| !pair.is_empty()).map(|p| p.split_once('=').unwrap_or((p, "")));
        let headers = request.headers().iter().filter(|(name, _)| name.starts_with("x-amz-"));
        Some(StoreRequest {
            method: StoreMethod::ALL.into_iter().find(|method| method.name() == request.method())?,
            key: decode(path.strip_prefix('/').unwrap_or(path)),
            query: pairs.map(|(name, value)| (decode(name), decode(value))).collect(),
            headers: headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        })
    }

    async fn url(&self, request: &StoreRequest, was_refused: bool) -> Result<String, StoreError> {
        let is_good = |(_, asked): &(String, Instant)| !was_refused && asked.elapsed() < URL_LASTS / 3;
        if let Some((url, _)) = self.kept.lock().get(request).filter(|kept| is_good(kept)) {
            return Ok(url.clone());
        }
        let (source, place, asked) = (self.source.clone(), self.place.clone(), Instant::now());
        let sign = SignRequest { source, place, was_refused, request: request.clone(), upload: None };
        let Some(url) = self.from.url(sign).await? else {
            self.relays.store(true, Relaxed);
            return Err(StoreError::Denied("uploads are relayed".into()));
        };
        if request.method.reads() {
            self.kept.lock().put(request.clone(), (url.clone(), asked));
        }
        Ok(url)
    }

    /// A refused request is sent once more, since the store's keys may have been replaced.
    async fn send(
        &self,
        inner: &SharedHttpConnector,
        mut request: HttpRequest,
    ) -> Result<HttpResponse, ConnectorError> {
        request.headers_mut().remove("x-amz-user-agent"); // stores refuse an `x-amz-` header that is not signed
        let Some(parsed) = self.parse(&request) else { return denial(DENIED, "no such request can be signed") };
        let mut was_refused = false;
        loop {
            let copy = request.try_clone().filter(|_| !was_refused);
            match self.url(&parsed, was_refused).await {
                Ok(url) => request.set_uri(url).map_err(|e| ConnectorError::other(e.into(), None))?,
                Err(StoreError::AwaitsKeys(why)) => return Err(ConnectorError::other(why.into(), None)),
                Err(StoreError::SessionEnded) => return denial(SESSION_ENDED, ""),
                Err(_) => return denial(DENIED, "the metanodes do not sign this request for this mount"),
            }
            let response = inner.call(request).await?;
            match copy {
                Some(copy) if is_refusal(&response) => (request, was_refused) = (copy, true),
                _ => return Ok(response),
            }
        }
    }
}

fn relayed_error(fault: StoreFault, text: String) -> StoreError {
    match fault {
        StoreFault::NoBucket => StoreError::NoBucket(text),
        StoreFault::Denied => StoreError::Denied(text),
        StoreFault::Unreachable => StoreError::Unreachable(text),
        StoreFault::Busy => StoreError::Busy(text),
        StoreFault::TimedOut => StoreError::TimedOut(text),
        StoreFault::WrongRegion => StoreError::WrongRegion(text),
        StoreFault::Full => StoreError::Full(text),
        _ => StoreError::Refused(text),
    }
}

/// AWS reports an expired session token with 400.
fn is_refusal(response: &HttpResponse) -> bool {
    [400, 401, FORBIDDEN].contains(&response.status().as_u16())
}

/// What a store would reply to keys that do not allow a request.
fn denial(code: &str, why: &str) -> Result<HttpResponse, ConnectorError> {
    let status = FORBIDDEN.try_into().map_err(|e| ConnectorError::other(Box::new(e), None))?;
    Ok(HttpResponse::new(status, format!("<Error><Code>{code}</Code><Message>{why}</Message></Error>").into()))
}

/// A client or a connector with signed URLs.
#[derive(Clone, Debug)]
struct Signing<T> {
    inner: T,
    urls: Arc<SignedUrls>,
}

impl HttpClient for Signing<SharedHttpClient> {
    fn http_connector(&self, settings: &HttpConnectorSettings, components: &RuntimeComponents) -> SharedHttpConnector {
        let inner = self.inner.http_connector(settings, components);
        SharedHttpConnector::new(Signing { inner, urls: self.urls.clone() })
    }
}

impl HttpConnector for Signing<SharedHttpConnector> {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let Signing { inner, urls } = self.clone();
        HttpConnectorFuture::new(async move { urls.send(&inner, request).await })
    }
}
