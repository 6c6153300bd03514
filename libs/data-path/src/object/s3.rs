//! S3 and everything that speaks its API. Single attempts: [`super::Retrying`] is the only retry loop.

mod paging;
pub(super) mod presign;
pub(super) mod signed;
pub(super) mod source;
mod traits;
pub(super) mod url_probe;

use super::{
    Kept, ObjectBody, ObjectStore, PutMode, StoreError, Timeouts,
    body::BodyCutter,
    check_key,
    closing::ClosingStore,
    s3_body::{Signing, sdk_body},
    s3_errors::{StoreNames, chain, constrained_region},
    s3_headers::UploadHeaders,
    s3_http::{TokioTimer, http_client},
    s3_meter::UploadMeter,
    s3_query::PlainQuery,
    s3_resolver::StoreResolver,
    sending::Sending,
};
use aws_sdk_s3::{
    Client,
    config::{
        BehaviorVersion, Credentials, Region, RequestChecksumCalculation, ResponseChecksumValidation,
        StalledStreamProtectionConfig,
    },
    types::{Delete, ObjectIdentifier},
};
use aws_smithy_runtime_api::client::http::SharedHttpClient;
use aws_smithy_types::{
    DateTime, byte_stream::ByteStream, date_time::Format, retry::RetryConfig, timeout::TimeoutConfig,
};
use fusefs_deadline::{Deadline, Headway};
use fusefs_types::{
    cluster::{StoreCredentials, StoreRecord},
    limits,
};
use parking_lot::RwLock;
use signed::SignedUrls;
use std::{
    future::Future,
    ops::Range,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{sync::Mutex, time::Instant};

/// Keys in one DeleteObjects call (limit of the API).
const DELETE_BATCH: usize = 1000;
/// Objects deleted at the same time where the store does not delete in bulk.
const DELETE_PARALLEL: usize = 16;
/// Largest body of a whole object: besides the plain bytes it has a header and frame heads.
const BODY_MAX: u64 = 2 * limits::OBJECT_BYTES_MAX as u64;
/// Storage classes whose objects cannot be read.
const ARCHIVES: [&str; 2] = ["GLACIER", "DEEP_ARCHIVE"];
/// Keys in one ListObjectsV2 response (limit of the API).
const LIST_PAGE: usize = 1000;

/// A client younger than this is not replaced: its connections are as new as those that a failure asks for.
const FRESH: Duration = Duration::from_secs(1);

/// The SDK's client with the connections that it keeps.
///
/// A retry must not wait on the connection that failed, nor on one that died with it: when a firewall or a balancer has
/// forgotten the connections, each looks well until it is used. The SDK does little about that, with retries of its own
/// or without: it drops the connection of a response that is a transient error (5xx), and HTTP/1 closes that of a
/// request that was given up. It keeps all others, and an HTTP/2 connection (one for all requests) also after timeouts.
/// So after a timeout or a failed connection the store takes a new client, which has no connections; requests under way
/// end on theirs.
struct Line {
    client: Client,
    since: Instant,
}

impl Line {
    fn new(client: Client) -> Arc<Line> {
        Arc::new(Line { client, since: Instant::now() })
    }
}

/// One bucket.
pub struct S3Store {
    line: RwLock<Arc<Line>>,
    names: StoreNames,
    attempt: Duration,
    silence: Duration,
    /// Held by the write that is being sent twice. Uploads side by side share a slow link, and all are late on it: only
    /// one at a time may add to that.
    twice: Mutex<()>,
    /// Steps while uploads move over a slow link. Then a late one only waits for the others.
    uploads: Headway,
    endpoint: String,
    resolver: StoreResolver,
    signing: Signing,
    headers: UploadHeaders,
    /// See [`StoreCredentials::authorities`].
    authorities: String,
    /// None: it signs its requests itself.
    urls: Option<Arc<SignedUrls>>,
    /// What the store said when it refused to delete in bulk.
    no_bulk: OnceLock<String>,
    /// The response to an upload has named a version.
    versions: AtomicBool,
}

/// How a read waits for its response.
struct Wait<'a> {
    store: &'a S3Store,
    line: &'a Arc<Line>,
    /// All connections were new when it began.
    new: bool,
    headway: Headway,
}

impl Wait<'_> {
    /// The next part of the response. When nothing comes for `silence`, the store gives up all connections, and the
    /// read ends: its retry gets a new connection. A read that began on new ones waits on: then it is the store that is
    /// slow.
    async fn next<T>(&self, part: impl Future<Output = T>) -> Result<T, StoreError> {
        tokio::pin!(part);
        self.headway.step();
        if let Ok(part) = tokio::time::timeout(self.store.silence, &mut part).await {
            return Ok(part);
        }
        self.store.renew(self.line);
        if self.new {
            return Ok(part.await);
        }
        Err(StoreError::TimedOut(format!("nothing came for {} s", self.store.silence.as_secs())))
    }
}

fn region(record: &StoreRecord) -> &str {
    if record.region.is_empty() { "us-east-1" } else { &record.region }
}

fn through(urls: Option<&Arc<SignedUrls>>, http: SharedHttpClient) -> SharedHttpClient {
    match urls {
        Some(urls) => urls.around(http),
        None => http,
    }
}

impl S3Store {
    /// Opens the bucket of a record; nothing is sent yet. An endpoint without a scheme is refused.
    pub fn open(r: &StoreRecord, c: &StoreCredentials, t: Timeouts) -> Result<S3Store, StoreError> {
        S3Store::connect(r, c, t, None, false)
    }

    /// `urls` are used if the credentials lack their secret.
    pub(super) fn connect(
        r: &StoreRecord,
        c: &StoreCredentials,
        t: Timeouts,
        urls: Option<Arc<SignedUrls>>,
        may_be_public: bool,
    ) -> Result<S3Store, StoreError> {
        let urls = urls.filter(|_| c.lacks_secret());
        let plain = r.endpoint.starts_with("http://");
        if !r.endpoint.is_empty() && !plain && !r.endpoint.starts_with("https://") {
            return Err(StoreError::Config(format!(
                "the endpoint {:?} must start with http:// or https://",
                r.endpoint
            )));
        }
        if r.bucket.is_empty() {
            return Err(StoreError::Config("the store has no bucket name".into()));
        }
        if c.access_key.is_empty() && !may_be_public {
            return Err(StoreError::Config(
                "no S3 credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY for the masters, or name a \
                 credential with `fusefs store add --credential`"
                    .into(),
            ));
        }
        let token = (!c.session_token.is_empty()).then(|| c.session_token.clone());
        let resolver = StoreResolver::new(&r.endpoint);
        let mut config = aws_sdk_s3::Config::builder()
            .behavior_version(BehaviorVersion::latest())
            .region(Region::new(region(r).to_owned()))
            .force_path_style(r.path_style || urls.is_some())
            .http_client(through(urls.as_ref(), http_client(&r.endpoint, &c.authorities, resolver.clone())))
            .interceptor(ClosingStore::default())
            .interceptor(PlainQuery)
            .sleep_impl(aws_sdk_s3::config::SharedAsyncSleep::new(TokioTimer))
            .retry_config(RetryConfig::disabled())
            .timeout_config(TimeoutConfig::builder().connect_timeout(t.connect).build())
            .stalled_stream_protection(StalledStreamProtectionConfig::disabled())
            .request_checksum_calculation(RequestChecksumCalculation::WhenRequired)
            .response_checksum_validation(ResponseChecksumValidation::WhenRequired);
        config = match c.access_key.is_empty() || urls.is_some() {
            true => config.allow_no_auth(),
            false => config.credentials_provider(Credentials::new(&c.access_key, &c.secret_key, token, None, "fusefs")),
        };
        let endpoint = if urls.is_some() { signed::PLACEHOLDER } else { &r.endpoint };
        if !endpoint.is_empty() {
            config = config.endpoint_url(endpoint);
        }
        Ok(S3Store {
            line: RwLock::new(Line::new(Client::from_conf(config.build()))),
            names: StoreNames { bucket: r.bucket.clone(), access_key: c.access_key.clone() },
            attempt: t.attempt,
            silence: t.silence,
            twice: Mutex::new(()),
            uploads: Headway::default(),
            endpoint: r.endpoint.clone(),
            resolver,
            signing: Signing::new(&r.endpoint),
            headers: UploadHeaders::new(r)?,
            authorities: c.authorities.clone(),
            urls,
            no_bulk: OnceLock::new(),
            versions: AtomicBool::new(false),
        })
    }

    /// If the store refuses the region of the record: the one that it names, or else the usual one.
    pub(super) async fn other_region(&self) -> Option<String> {
        let line = self.line();
        let call = line.client.list_objects_v2().bucket(&self.names.bucket).max_keys(1).send();
        let refusal = Deadline::after(self.attempt).wait(call).await?.err()?;
        let named = refusal.raw_response()?.headers().get("x-amz-bucket-region").map(String::from);
        named.or_else(|| match self.names.explain(refusal) {
            StoreError::WrongRegion(why) => Some(constrained_region(&why).unwrap_or_else(|| "us-east-1".into())),
            _ => None,
        })
    }

    /// The `Last-Modified` of an object (Unix ns).
    pub(super) async fn written_at(&self, key: &str) -> Result<Option<u64>, StoreError> {
        let line = self.line();
        let call = line.client.get_object().bucket(&self.names.bucket).key(key).range("bytes=0-0").send();
        let reply = self.within(&line, async { call.await.map_err(|e| self.names.explain(e)) }).await?;
        Ok(reply.last_modified.and_then(|at| at.as_nanos().try_into().ok()))
    }

    /// The store's time (Unix ns), from its reply about an object below `prefix` that does not exist.
    async fn time_ns(&self, prefix: &str) -> Option<i64> {
        let (line, key) = (self.line(), super::join_prefix(prefix, "fusefs-probe/time"));
        let call = line.client.get_object().bucket(&self.names.bucket).key(key).send();
        let refusal = Deadline::after(self.attempt).wait(call).await?.err()?;
        let date = refusal.raw_response()?.headers().get("date")?;
        DateTime::from_str(date, Format::HttpDate).ok()?.as_nanos().try_into().ok()
    }

    fn line(&self) -> Arc<Line> {
        self.line.read().clone()
    }

    /// Requests that begin from now on use none of the connections of `failed`, unless it is younger than [`FRESH`].
    fn renew(&self, failed: &Arc<Line>) {
        if failed.since.elapsed() < FRESH || !Arc::ptr_eq(&self.line.read(), failed) {
            return;
        }
        let http = through(self.urls.as_ref(), http_client(&self.endpoint, &self.authorities, self.resolver.clone()));
        let config = failed.client.config().to_builder().http_client(http).build();
        let fresh = Line::new(Client::from_conf(config));
        let mut line = self.line.write();
        if Arc::ptr_eq(&line, failed) {
            *line = fresh;
        }
    }

    /// Bounds an attempt with a small body.
    async fn within<T>(
        &self,
        line: &Arc<Line>,
        f: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        self.while_moving(line, &Headway::default(), f).await
    }

    /// Bounds an attempt from its last progress on, the reading of the body included.
    async fn while_moving<T>(
        &self,
        line: &Arc<Line>,
        headway: &Headway,
        f: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let done = Deadline::since_step(self.attempt, headway).wait(f).await;
        let done = done.unwrap_or_else(|| Err(StoreError::TimedOut(format!("{} s", self.attempt.as_secs()))));
        if matches!(done, Err(StoreError::TimedOut(_) | StoreError::Unreachable(_))) {
            self.renew(line);
        }
        self.resolver.explain(done).await
    }

    /// The end of a write that was sent twice: the object may exist because the other copy got through.
    async fn settled(&self, key: &str, body: &ObjectBody, done: Result<(), StoreError>) -> Result<(), StoreError> {
        match done {
            Err(StoreError::Exists) if body.is(&self.get(key, None).await?) => Ok(()),
            done => done,
        }
    }

    /// Whether a refused object is missing. Keys that may list only a part of the bucket get the same response from AWS
    /// for both.
    async fn is_missing(&self, key: &str) -> bool {
        let listed = self.list(key, None, 1).await;
        listed.is_ok_and(|found| found.first().is_none_or(|(first, _)| first != key))
    }

    async fn put_over(&self, line: &Arc<Line>, key: &str, body: ObjectBody, mode: PutMode) -> Result<(), StoreError> {
        let signed = self.signing.signs();
        let done = self.put_checked(line, key, &body, mode, signed).await;
        if signed || !self.signing.may_insist(&done) {
            return done;
        }
        let again = self.put_checked(line, key, &body, mode, true).await;
        self.signing.insisted(again.is_ok());
        again
    }

    /// Repeats an upload that is refused for want of a checksum.
    async fn put_checked(
        &self,
        line: &Arc<Line>,
        key: &str,
        body: &ObjectBody,
        mode: PutMode,
        signed: bool,
    ) -> Result<(), StoreError> {
        let put = || Box::pin(self.put_signed(line, key, body, mode, signed));
        let done = put().await;
        if self.headers.learn(&done) { put().await } else { done }
    }

    /// `signed`: the signature covers the payload, too. Then it is joined, and hashed.
    async fn put_signed(
        &self,
        line: &Arc<Line>,
        key: &str,
        body: &ObjectBody,
        mode: PutMode,
        signed: bool,
    ) -> Result<(), StoreError> {
        let stream = ByteStream::new(sdk_body(body, signed));
        let mut call =
            line.client.put_object().bucket(&self.names.bucket).key(key).body(stream).content_length(body.len() as i64);
        if mode == PutMode::IfAbsent {
            call = call.if_none_match("*");
        }
        let call = self.headers.add(call, body, signed);
        let (body, own, begun) = (body.clone(), Headway::default(), Instant::now());
        let meter = UploadMeter { body, headways: [own.clone(), self.uploads.clone()], sending: Sending::current() };
        let mut call = call.customize().interceptor(meter);
        if !signed {
            call = call.disable_payload_signing();
        }
        match self.while_moving(line, &own, async { call.send().await.map_err(|e| self.names.explain(e)) }).await {
            Ok(stored) => {
                // A body that fits into the socket's buffers shows a slow link only by its late response.
                if begun.elapsed() >= self.silence / 2 {
                    self.uploads.step();
                }
                self.versions
                    .fetch_or(stored.version_id().is_some_and(|id| !["", "null"].contains(&id)), Ordering::Relaxed);
                Ok(())
            }
            Err(StoreError::NotFound) => {
                Err(StoreError::NoBucket(format!("the bucket {:?} does not exist", self.names.bucket)))
            }
            Err(e) => Err(e),
        }
    }

    /// At most [`DELETE_BATCH`] keys: in one call, or one by one where the store knows no such call.
    async fn delete_batch(&self, keys: &[String]) -> Result<Vec<Kept>, StoreError> {
        // The signature of a URL does not cover the keys in the body.
        if keys.len() == 1 || self.urls.is_some() || self.deletes_singly().is_some() {
            return self.delete_singly(keys).await;
        }
        let refused = match self.delete_at_once(keys).await {
            Err(e) if !e.is_transient() && !matches!(e, StoreError::NoBucket(_)) => e,
            other => return other,
        };
        // MissingContentMD5, NotImplemented, MethodNotAllowed ...: what counts is whether the other way works.
        let kept = self.delete_singly(keys).await?;
        tracing::warn!(
            bucket = self.names.bucket,
            error = %refused,
            "the store deletes no objects in bulk: they are deleted one by one"
        );
        let _ = self.no_bulk.set(refused.to_string()); // another call has found the same
        Ok(kept)
    }

    async fn delete_at_once(&self, keys: &[String]) -> Result<Vec<Kept>, StoreError> {
        let mut ids = Vec::with_capacity(keys.len());
        for key in keys {
            ids.push(ObjectIdentifier::builder().key(key).build().map_err(|e| StoreError::Refused(e.to_string()))?);
        }
        let delete = Delete::builder().set_objects(Some(ids)).quiet(true).build();
        let delete = delete.map_err(|e| StoreError::Refused(e.to_string()))?;
        let line = self.line();
        let call = line.client.delete_objects().bucket(&self.names.bucket).delete(delete).send();
        let done = self.within(&line, async { call.await.map_err(|e| self.names.explain(e)) }).await?;
        let kept = done.errors().iter().filter_map(|e| {
            let code = e.code().unwrap_or("");
            let status = match code {
                "NoSuchKey" => return None,
                "AccessDenied" => 403,
                "InternalError" | "SlowDown" | "ServiceUnavailable" => 503,
                _ => 400,
            };
            Some((e.key().unwrap_or("").to_string(), self.names.explain_code(status, code, e.message())))
        });
        Ok(kept.collect())
    }

    /// Deletes one by one. An error when none of the first keys could be deleted: then it is no matter of single
    /// objects.
    async fn delete_singly(&self, keys: &[String]) -> Result<Vec<Kept>, StoreError> {
        let mut kept: Vec<Kept> = Vec::new();
        for (i, some) in keys.chunks(DELETE_PARALLEL).enumerate() {
            let calls = some.iter().map(|key| async move {
                let line = self.line();
                let call = line.client.delete_object().bucket(&self.names.bucket).key(key).send();
                match self.within(&line, async { call.await.map_err(|e| self.names.explain(e)) }).await {
                    Ok(_) | Err(StoreError::NotFound) => None,
                    Err(e) => Some((key.clone(), e)),
                }
            });
            kept.extend(futures::future::join_all(calls).await.into_iter().flatten());
            if i == 0 && kept.len() == some.len() {
                return Err(kept.swap_remove(0).1);
            }
        }
        Ok(kept)
    }

    fn wait_on<'a>(&'a self, line: &'a Arc<Line>) -> Wait<'a> {
        // Reads that waited on the old connections begin their retries within this time after those were given up.
        Wait { store: self, line, new: line.since.elapsed() < 2 * self.silence, headway: Headway::default() }
    }

    /// An object or a range of it, in parts of `part` bytes.
    async fn read(&self, key: &str, range: Option<Range<u64>>, part: usize) -> Result<ObjectBody, StoreError> {
        check_key(key)?;
        let line = self.line();
        let mut call = line.client.get_object().bucket(&self.names.bucket).key(key);
        if let Some(r) = &range {
            if r.is_empty() {
                return Ok(ObjectBody::default());
            }
            call = call.range(format!("bytes={}-{}", r.start, r.end - 1));
        }
        let wait = self.wait_on(&line);
        let read = self.while_moving(&line, &wait.headway, async {
            let reply = match wait.next(call.send()).await? {
                Ok(a) => a,
                Err(e) if e.raw_response().is_some_and(|r| r.status().as_u16() == 416) => {
                    return Ok(ObjectBody::default());
                }
                Err(e) => return Err(self.names.explain(e)),
            };
            // A server that ignores Range sends the whole object.
            let sent = range.as_ref().filter(|_| reply.content_range.is_some());
            let most = sent.map_or(BODY_MAX, |r| r.end - r.start);
            let body = |part| Self::body(&wait, reply.body, reply.content_length, most, part);
            if range.is_none() || sent.is_some() {
                return body(part).await;
            }
            let whole = body(usize::MAX).await?.join();
            let r = super::clip(&range, whole.len() as u64);
            Ok(ObjectBody::cut(&whole[r.start as usize..r.end as usize], part))
        });
        let read = read.await;
        let missing = matches!(read, Err(StoreError::Denied(_))) && self.is_missing(key).await;
        if missing { Err(StoreError::NotFound) } else { read }
    }

    /// The body of a response, at most `most` bytes: a store (or a proxy's page) that sends more is cut off.
    async fn body(
        wait: &Wait<'_>,
        mut stream: ByteStream,
        expected: Option<i64>,
        most: u64,
        part: usize,
    ) -> Result<ObjectBody, StoreError> {
        let room = expected.and_then(|n| u64::try_from(n).ok()).unwrap_or(0).min(most);
        let mut body = BodyCutter::new(part, room as usize);
        while let Some(piece) = wait.next(stream.next()).await? {
            let piece = piece.map_err(|e| StoreError::Broken(chain(&e)))?;
            if (body.len() + piece.len()) as u64 > most {
                return Err(StoreError::Broken(format!("more than the {most} bytes that were asked for")));
            }
            body.add(&piece);
        }
        Ok(body.finish())
    }
}
