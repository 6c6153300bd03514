//! A source in S3. It shares the connections and timeouts of a store.

use super::{
    ARCHIVES, LIST_PAGE, S3Store,
    paging::{check_intact, decoded, is_truncated, next_markers},
};
use crate::object::{
    ObjectBody, ObjectStore, StoreError, Timeouts,
    source::{ExternalError, ListCursor, ListedObject, SourcePage, SourceStore},
};
use async_trait::async_trait;
use aws_sdk_s3::{
    error::{ProvideErrorMetadata, SdkError},
    operation::get_object::{GetObjectError, GetObjectOutput},
    types::EncodingType,
};
use aws_smithy_types::DateTime;
use fusefs_types::{
    Time,
    cluster::{StoreCredentials, StoreRecord},
    external::ExternalObject,
    hooks, limits,
};
use std::ops::Range;

/// See the module.
pub(crate) struct S3Source {
    s3: S3Store,
    name: String,
    /// Empty, or ends with a slash.
    prefix: String,
}

/// What both kinds of listing say of an object.
struct ListingRow<'a> {
    key: Option<&'a str>,
    size: Option<i64>,
    etag: Option<&'a str>,
    version: Option<&'a str>,
    class: Option<&'a str>,
    mtime: Option<DateTime>,
}

/// Some servers quote ETags in one kind of response only.
fn unquoted(etag: Option<&str>) -> &str {
    etag.unwrap_or_default().trim_start_matches("W/").trim_matches('"')
}

/// Compares a response with the record. If-Match would not do: some servers ignore it.
fn check(answer: &GetObjectOutput, object: &ExternalObject, range: &Range<u64>) -> Result<(), ExternalError> {
    let sent = answer.content_range().and_then(|sent| sent.split_once('/'));
    let total = sent.map_or(answer.content_length(), |(_, total)| total.parse().ok());
    if unquoted(answer.e_tag()) != object.etag || total != i64::try_from(object.size).ok() {
        return if hooks::planted("ignores-etags") { Ok(()) } else { Err(ExternalError::Replaced) };
    }
    let asked = format!("bytes {}-{}", range.start, range.end - 1);
    let fits = sent.map_or(*range == (0..object.size), |(sent, _)| sent == asked);
    if fits { Ok(()) } else { Err(StoreError::Refused("it does not serve ranges of this object".into()).into()) }
}

impl S3Source {
    /// Nothing is sent yet. Without credentials, requests are not signed.
    pub(crate) fn open(place: &StoreRecord, keys: &StoreCredentials) -> Result<S3Source, StoreError> {
        let prefix = if place.prefix.is_empty() { String::new() } else { format!("{}/", place.prefix) };
        Ok(S3Source { s3: S3Store::connect(place, keys, Timeouts::default(), true)?, name: place.name.clone(), prefix })
    }

    /// If the bucket refuses the region of its record, the one to try.
    pub(crate) async fn other_region(&self) -> Option<String> {
        self.s3.other_region().await
    }

    fn listed(&self, row: &ListingRow<'_>, encoding: Option<&EncodingType>) -> ListedObject {
        let (raw, size) = (row.key.unwrap_or_default(), row.size.and_then(|size| u64::try_from(size).ok()));
        let key = decoded(raw, encoding).and_then(|key| key.strip_prefix(&self.prefix).map(str::to_owned));
        let flaws = [
            (key.is_none(), "the key is not UTF-8"),
            (size.is_none(), "it is listed without a size"),
            (row.class.is_some_and(|class| ARCHIVES.contains(&class)), "it is archived"),
            (unquoted(row.etag).is_empty(), "it has no ETag, so a change could not be noticed"),
        ];
        let object = ExternalObject {
            source: self.name.clone(),
            key: key.unwrap_or_else(|| raw.to_owned()),
            size: size.unwrap_or(0),
            etag: unquoted(row.etag).to_owned(),
            version: row.version.filter(|id| *id != "null").unwrap_or_default().to_owned(),
        };
        let mtime = Time(row.mtime.and_then(|at| at.as_nanos().try_into().ok()).unwrap_or(0));
        ListedObject { object, mtime, flaw: flaws.into_iter().find_map(|(has, flaw)| has.then_some(flaw)) }
    }

    async fn objects(&self, prefix: String, token: Option<String>) -> Result<SourcePage, StoreError> {
        let (s3, line) = (&self.s3, self.s3.line());
        let call = line.client.list_objects_v2().bucket(&s3.names.bucket).prefix(prefix).set_continuation_token(token);
        let call = call.encoding_type(EncodingType::Url).max_keys(LIST_PAGE as i32).send();
        let page = s3.within(&line, async { call.await.map_err(|e| s3.names.explain(e)) }).await?;
        let rows = page.contents().iter().map(|o| {
            let class = o.storage_class().map(|class| class.as_str());
            ListingRow { key: o.key(), size: o.size, etag: o.e_tag(), version: None, class, mtime: o.last_modified }
        });
        let objects = rows.map(|row| self.listed(&row, page.encoding_type())).collect();
        let token = page.next_continuation_token().filter(|token| !token.is_empty());
        if !is_truncated(page.is_truncated, token) {
            return Ok(SourcePage { objects, next: None });
        }
        token.filter(|_| page.encoding_type().is_none()).map_or(Ok(()), check_intact)?;
        Ok(SourcePage { objects, next: Some(ListCursor::Objects(token.map(str::to_owned))) })
    }

    async fn versions(
        &self,
        prefix: String,
        from: Option<String>,
        id: Option<String>,
    ) -> Result<SourcePage, StoreError> {
        let (s3, line) = (&self.s3, self.s3.line());
        let call = line.client.list_object_versions().bucket(&s3.names.bucket).prefix(prefix);
        let call = call.set_key_marker(from.clone()).set_version_id_marker(id);
        let call = call.encoding_type(EncodingType::Url).max_keys(LIST_PAGE as i32).send();
        let page = s3.within(&line, async { call.await.map_err(|e| s3.names.explain(e)) }).await?;
        let rows = page.versions().iter().filter(|o| o.is_latest == Some(true)).map(|o| {
            let (class, version) = (o.storage_class().map(|class| class.as_str()), o.version_id());
            ListingRow { key: o.key(), size: o.size, etag: o.e_tag(), version, class, mtime: o.last_modified }
        });
        let objects = rows.map(|row| self.listed(&row, page.encoding_type())).collect();
        if !is_truncated(page.is_truncated, page.next_key_marker()) {
            return Ok(SourcePage { objects, next: None });
        }
        let (key, id) = next_markers(&page, from.as_deref())?;
        Ok(SourcePage { objects, next: Some(ListCursor::Versions(key, id)) })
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

    async fn get(
        &self,
        object: &ExternalObject,
        range: &Range<u64>,
        version: &str,
    ) -> Result<ObjectBody, ExternalError> {
        let (s3, line) = (&self.s3, self.s3.line());
        let call = line.client.get_object().bucket(&s3.names.bucket).key(format!("{}{}", self.prefix, object.key));
        let call = call.range(format!("bytes={}-{}", range.start, range.end - 1));
        let call = call.set_version_id(Some(version.to_owned()).filter(|id| !id.is_empty()));
        let (wait, len) = (s3.wait_on(&line), range.end - range.start);
        let read = async {
            let answer = match wait.next(call.send()).await? {
                Ok(answer) => answer,
                Err(error) => return self.explain(error).map(Err),
            };
            if let Err(error) = check(&answer, object, range) {
                return Ok(Err(error));
            }
            let body = S3Store::body(&wait, answer.body, answer.content_length, len, limits::FRAME_BYTES).await?;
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
        if hooks::planted("writes-source") {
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

    async fn lacks(&self, key: &str) -> Result<bool, ExternalError> {
        match self.get(&ExternalObject { key: key.to_owned(), ..ExternalObject::default() }, &(0..1), "").await {
            Err(error @ ExternalError::Source(_)) => Err(error),
            found => Ok(matches!(found, Err(ExternalError::Deleted))),
        }
    }
}
