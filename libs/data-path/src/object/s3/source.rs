//! A source in S3. It shares the connections and timeouts of a store.

mod listing;

use super::{S3Store, signed::SignedUrls};
use crate::object::{
    ObjectBody, ObjectStore, StoreError, Timeouts,
    signing::UrlSource,
    source::{ExternalError, ListCursor, ObjectHead, SourcePage, SourceStore},
};
use async_trait::async_trait;
use aws_sdk_s3::{
    config::{ConfigBag, Intercept, RuntimeComponents},
    error::{ProvideErrorMetadata, SdkError},
    operation::get_object::{GetObjectError, GetObjectOutput},
};
use aws_smithy_runtime_api::{box_error::BoxError, client::interceptors::context::BeforeTransmitInterceptorContextMut};
use fusefs_types::{
    cluster::{StoreCredentials, StoreRecord},
    external::ExternalObject,
    hooks, limits,
};
use std::{ops::Range, sync::Arc};

/// See the module.
pub(crate) struct S3Source {
    s3: S3Store,
    name: String,
    /// Empty, or ends with a slash.
    prefix: String,
}

/// Asks for the stored bytes of an object with `Content-Encoding: gzip`. The header is not signed, since Google's
/// front ends change it.
#[derive(Debug)]
struct AcceptsGzip;

impl Intercept for AcceptsGzip {
    fn name(&self) -> &'static str {
        "AcceptsGzip"
    }

    fn modify_before_transmit(
        &self,
        context: &mut BeforeTransmitInterceptorContextMut<'_>,
        _: &RuntimeComponents,
        _: &mut ConfigBag,
    ) -> Result<(), BoxError> {
        context.request_mut().headers_mut().insert("accept-encoding", "gzip");
        Ok(())
    }
}

/// Some servers quote ETags in one kind of response only.
fn unquoted(etag: Option<&str>) -> &str {
    etag.unwrap_or_default().trim_start_matches("W/").trim_matches('"')
}

/// Compares a response with the record. If-Match would not do: some servers ignore it.
fn check(reply: &GetObjectOutput, object: &ExternalObject, range: &Range<u64>) -> Result<(), ExternalError> {
    let sent = reply.content_range().and_then(|sent| sent.split_once('/'));
    let total = sent.map_or(reply.content_length(), |(_, total)| total.parse().ok());
    if unquoted(reply.e_tag()) != object.etag || total != i64::try_from(object.size).ok() {
        return if hooks::injected("ignores-etags") { Ok(()) } else { Err(ExternalError::Replaced) };
    }
    let asked = format!("bytes {}-{}", range.start, range.end - 1);
    let fits = sent.map_or(*range == (0..object.size), |(sent, _)| sent == asked);
    if fits { Ok(()) } else { Err(StoreError::Refused("it does not serve ranges of this object".into()).into()) }
}

impl S3Source {
    /// Nothing is sent yet. Without credentials, requests are not signed.
    pub(crate) fn open(
        place: &StoreRecord,
        keys: &StoreCredentials,
        urls: Option<Arc<dyn UrlSource>>,
    ) -> Result<S3Source, StoreError> {
        let urls = urls.map(|from| SignedUrls::new(place, &place.name, from));
        let prefix = if place.prefix.is_empty() { String::new() } else { format!("{}/", place.prefix) };
        Ok(S3Source {
            s3: S3Store::connect(place, keys, Timeouts::default(), urls, true)?,
            name: place.name.clone(),
            prefix,
        })
    }

    /// If the bucket refuses the region of its record, the one to try.
    pub(crate) async fn other_region(&self) -> Option<String> {
        self.s3.other_region().await
    }

    /// The outer error is a failure of the source, the inner one a fact about the object.
    fn explain(&self, error: SdkError<GetObjectError>) -> Result<ExternalError, StoreError> {
        match (error.raw_response().map(|raw| raw.status().as_u16()), error.code()) {
            (_, Some("NoSuchKey" | "NoSuchVersion")) => Ok(ExternalError::Deleted),
            (_, Some("InvalidObjectState")) => Ok(ExternalError::Archived),
            (Some(412 | 416), _) => Ok(ExternalError::Replaced),
            _ => Err(self.s3.names.explain(error)),
        }
    }

    /// Google and R2 decompress an object with `Content-Encoding: gzip` unless the client accepts that, so it seems
    /// replaced. Only then is gzip accepted, because a proxy might compress other objects and error documents.
    async fn get(
        &self,
        object: &ExternalObject,
        range: &Range<u64>,
        version: &str,
    ) -> Result<ObjectBody, ExternalError> {
        match self.get_once(object, range, version, false).await {
            Err(ExternalError::Replaced) => self.get_once(object, range, version, true).await,
            Err(error) if self.hides_absence(&error, &object.key, version).await? => Err(ExternalError::Deleted),
            read => read,
        }
    }

    /// Whether a refusal stands for a missing object. AWS and Ceph send 403 for one to a client that may not list the
    /// whole bucket, and Ceph does so even if the client may list that key.
    async fn hides_absence(&self, error: &ExternalError, key: &str, version: &str) -> Result<bool, StoreError> {
        if !matches!(error, ExternalError::Source(StoreError::Denied(_))) {
            return Ok(false);
        }
        match self.is_unlisted(&format!("{}{key}", self.prefix), version).await {
            Err(error) if !error.is_transient() => Ok(false),
            found => found,
        }
    }

    async fn get_once(
        &self,
        object: &ExternalObject,
        range: &Range<u64>,
        version: &str,
        accepts_gzip: bool,
    ) -> Result<ObjectBody, ExternalError> {
        let (s3, line) = (&self.s3, self.s3.line());
        let call = line.client.get_object().bucket(&s3.names.bucket).key(format!("{}{}", self.prefix, object.key));
        let call = call.range(format!("bytes={}-{}", range.start, range.end - 1));
        let call = call.set_version_id(Some(version.to_owned()).filter(|id| !id.is_empty()));
        let (wait, len) = (s3.wait_on(&line), range.end - range.start);
        let call = if accepts_gzip { call.customize().interceptor(AcceptsGzip) } else { call.customize() };
        let read = async {
            let reply = match wait.next(call.send()).await? {
                Ok(reply) => reply,
                Err(error) => return self.explain(error).map(Err),
            };
            if let Err(error) = check(&reply, object, range) {
                return Ok(Err(error));
            }
            let body = S3Store::body(&wait, reply.body, reply.content_length, len, limits::FRAME_BYTES).await?;
            if body.len() == len { Ok(Ok(body)) } else { Err(StoreError::Broken("the body is cut".into())) }
        };
        s3.while_moving(&line, &wait.headway, read).await?
    }
}

#[async_trait]
impl SourceStore for S3Source {
    async fn has_versions(&self, prefix: &str) -> Result<bool, ExternalError> {
        let (s3, line) = (&self.s3, self.s3.line());
        let call = line.client.get_bucket_versioning().bucket(&s3.names.bucket).send();
        let mut found =
            s3.within(&line, async { Ok(call.await.map_err(|e| s3.names.explain(e))?.status.is_some()) }).await;
        if let Err(StoreError::Denied(_)) = found {
            let first = self.versions(format!("{}{prefix}", self.prefix), None, None).await;
            // Any later page may have the first object that was written with versioning.
            found = first.map(|page| page.next.is_some() || page.objects.iter().any(|x| !x.object.version.is_empty()));
        }
        match found {
            Err(error) if error.is_transient() => Err(error.into()),
            found => Ok(found.unwrap_or(false)),
        }
    }

    async fn list(&self, prefix: &str, from: &ListCursor) -> Result<SourcePage, ExternalError> {
        let prefix = format!("{}{prefix}", self.prefix);
        if hooks::injected("writes-source") {
            let _ = self.s3.delete(&[format!("{prefix}planted")]).await; // the test looks at the request
        }
        let page = match from.clone() {
            ListCursor::Objects(token) => self.objects(prefix, token).await?,
            ListCursor::Versions(key, id) => self.versions(prefix, key, id).await?,
        };
        let restarts = matches!(page.next, Some(ListCursor::Objects(None) | ListCursor::Versions(None, _)));
        if restarts || page.next.as_ref() == Some(from) {
            return Err(StoreError::Refused("its listing does not get any further".into()).into());
        }
        Ok(page)
    }

    async fn read(&self, object: &ExternalObject, range: Range<u64>) -> Result<ObjectBody, ExternalError> {
        if range.is_empty() {
            return Ok(ObjectBody::default());
        }
        match self.get(object, &range, &object.version).await {
            // The current object will do if it has the same ETag: the bucket may be a copy, or deny reads of versions.
            Err(error) if !error.is_transient() && !object.version.is_empty() => {
                self.get(object, &range, "").await.map_err(|second| if second.is_transient() { second } else { error })
            }
            read => read,
        }
    }

    async fn head(&self, key: &str) -> Result<Option<ObjectHead>, ExternalError> {
        let (s3, line) = (&self.s3, self.s3.line());
        let call = line.client.head_object().bucket(&s3.names.bucket).key(format!("{}{key}", self.prefix)).send();
        let head = match s3.within(&line, async { call.await.map_err(|e| s3.names.explain(e)) }).await {
            Ok(head) => head,
            Err(StoreError::NotFound) => return Ok(None),
            Err(error) => {
                let error = ExternalError::Source(error);
                return if self.hides_absence(&error, key, "").await? { Ok(None) } else { Err(error) };
            }
        };
        Ok(Some(ObjectHead {
            etag: unquoted(head.e_tag()).to_owned(),
            has_version: head.version_id().is_some_and(|id| !["", "null"].contains(&id)),
            metadata: head.metadata.unwrap_or_default().into_iter().collect(),
        }))
    }

    async fn lacks(&self, key: &str) -> Result<bool, ExternalError> {
        let any = ExternalObject { key: key.to_owned(), ..ExternalObject::default() };
        match self.get_once(&any, &(0..1), "", false).await {
            Err(error) if self.hides_absence(&error, key, "").await? => Ok(true),
            Err(error @ ExternalError::Source(_)) => Err(error),
            found => Ok(matches!(found, Err(ExternalError::Deleted))),
        }
    }
}
