//! The two listings of a source: of its current objects, and of their versions.

use super::{S3Source, unquoted};
use crate::object::{
    StoreError,
    s3::{
        ARCHIVES, LIST_PAGE,
        paging::{check_intact, decoded, is_truncated, next_markers},
    },
    source::{ListCursor, ListedObject, SourcePage},
};
use aws_sdk_s3::{
    operation::{list_object_versions::ListObjectVersionsOutput, list_objects_v2::ListObjectsV2Output},
    types::{EncodingType, Object, ObjectVersion, OptionalObjectAttributes, RestoreStatus},
};
use aws_smithy_types::DateTime;
use fusefs_types::{Time, external::ExternalObject};

/// What both kinds of listing say of an object.
struct ListingRow<'a> {
    key: Option<&'a str>,
    size: Option<i64>,
    etag: Option<&'a str>,
    version: Option<&'a str>,
    /// Its storage class is an archive, and the listing shows no restored copy.
    is_archived: bool,
    mtime: Option<DateTime>,
}

fn is_archived(class: Option<&str>, restore: Option<&RestoreStatus>) -> bool {
    let is_restored = restore.is_some_and(|restore| restore.is_restore_in_progress() == Some(false));
    class.is_some_and(|class| ARCHIVES.contains(&class)) && !is_restored
}

fn object_row(o: &Object) -> ListingRow<'_> {
    let is_archived = is_archived(o.storage_class().map(|class| class.as_str()), o.restore_status());
    ListingRow { key: o.key(), size: o.size, etag: o.e_tag(), version: None, is_archived, mtime: o.last_modified }
}

fn current_rows(page: &ListObjectVersionsOutput) -> impl Iterator<Item = ListingRow<'_>> {
    page.versions().iter().filter(|o| o.is_latest == Some(true)).map(version_row)
}

fn version_row(o: &ObjectVersion) -> ListingRow<'_> {
    let is_archived = is_archived(o.storage_class().map(|class| class.as_str()), o.restore_status());
    let version = o.version_id();
    ListingRow { key: o.key(), size: o.size, etag: o.e_tag(), version, is_archived, mtime: o.last_modified }
}

/// Only AWS knows this header, so it is sent only for a page that has archived objects.
fn restore_status(is_wanted: bool) -> Option<Vec<OptionalObjectAttributes>> {
    is_wanted.then(|| vec![OptionalObjectAttributes::RestoreStatus])
}

impl S3Source {
    fn listed(&self, row: &ListingRow<'_>, encoding: Option<&EncodingType>) -> ListedObject {
        let (raw, size) = (row.key.unwrap_or_default(), row.size.and_then(|size| u64::try_from(size).ok()));
        let key = decoded(raw, encoding).and_then(|key| key.strip_prefix(&self.prefix).map(str::to_owned));
        let flaws = [
            (key.is_none(), "the key is not UTF-8"),
            (size.is_none(), "it is listed without a size"),
            (row.is_archived, "it is archived"),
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

    async fn list_objects(
        &self,
        prefix: &str,
        token: Option<String>,
        with_restores: bool,
    ) -> Result<ListObjectsV2Output, StoreError> {
        let (s3, line) = (&self.s3, self.s3.line());
        let call = line.client.list_objects_v2().bucket(&s3.names.bucket).prefix(prefix).set_continuation_token(token);
        let call = call.set_optional_object_attributes(restore_status(with_restores));
        let call = call.encoding_type(EncodingType::Url).max_keys(LIST_PAGE as i32).send();
        s3.within(&line, async { call.await.map_err(|e| s3.names.explain(e)) }).await
    }

    async fn list_versions(
        &self,
        prefix: &str,
        (from, id): (Option<String>, Option<String>),
        with_restores: bool,
    ) -> Result<ListObjectVersionsOutput, StoreError> {
        let (s3, line) = (&self.s3, self.s3.line());
        let call = line.client.list_object_versions().bucket(&s3.names.bucket).prefix(prefix);
        let call = call.set_key_marker(from).set_version_id_marker(id);
        let call = call.set_optional_object_attributes(restore_status(with_restores));
        let call = call.encoding_type(EncodingType::Url).max_keys(LIST_PAGE as i32).send();
        s3.within(&line, async { call.await.map_err(|e| s3.names.explain(e)) }).await
    }

    pub(super) async fn objects(&self, prefix: String, token: Option<String>) -> Result<SourcePage, StoreError> {
        let mut page = self.list_objects(&prefix, token.clone(), false).await?;
        if page.contents().iter().any(|o| object_row(o).is_archived) {
            page = fuller(page, self.list_objects(&prefix, token, true).await)?;
        }
        let objects = page.contents().iter().map(|o| self.listed(&object_row(o), page.encoding_type())).collect();
        let token = page.next_continuation_token().filter(|token| !token.is_empty());
        if !is_truncated(page.is_truncated, token) {
            return Ok(SourcePage { objects, next: None });
        }
        token.filter(|_| page.encoding_type().is_none()).map_or(Ok(()), check_intact)?;
        Ok(SourcePage { objects, next: Some(ListCursor::Objects(token.map(str::to_owned))) })
    }

    pub(super) async fn versions(
        &self,
        prefix: String,
        from: Option<String>,
        id: Option<String>,
    ) -> Result<SourcePage, StoreError> {
        let mut page = self.list_versions(&prefix, (from.clone(), id.clone()), false).await?;
        if current_rows(&page).any(|row| row.is_archived) {
            page = fuller(page, self.list_versions(&prefix, (from.clone(), id), true).await)?;
        }
        let objects = current_rows(&page).map(|row| self.listed(&row, page.encoding_type())).collect();
        if !is_truncated(page.is_truncated, page.next_key_marker()) {
            return Ok(SourcePage { objects, next: None });
        }
        let (key, id) = next_markers(&page, from.as_deref())?;
        Ok(SourcePage { objects, next: Some(ListCursor::Versions(key, id)) })
    }

    /// Whether a listing that begins at a whole key passes it without showing that version, or any current one.
    pub(super) async fn is_unlisted(&self, key: &str, version: &str) -> Result<bool, StoreError> {
        // The listed key, and whether the entry is the one that is sought if it has the right key.
        let (rows, has_more): (Vec<(Option<String>, bool)>, bool) = if version.is_empty() {
            let page = self.list_objects(key, None, false).await?;
            let rows = page.contents().iter().map(|o| (o.key().and_then(|k| decoded(k, page.encoding_type())), true));
            (rows.collect(), is_truncated(page.is_truncated, page.next_continuation_token()))
        } else {
            let page = self.list_versions(key, (None, None), false).await?;
            let rows = page
                .versions()
                .iter()
                .map(|o| (o.key().and_then(|k| decoded(k, page.encoding_type())), o.version_id() == Some(version)));
            (rows.collect(), is_truncated(page.is_truncated, page.next_key_marker()))
        };
        let is_listed = rows.iter().any(|(listed, is_sought)| *is_sought && listed.as_deref() == Some(key));
        let has_passed = !has_more || rows.iter().any(|(listed, _)| listed.as_deref() > Some(key));
        Ok(has_passed && !is_listed)
    }
}

/// The page with the status of restores, or the plain one if the server refuses to give that.
fn fuller<P>(plain: P, with_restores: Result<P, StoreError>) -> Result<P, StoreError> {
    match with_restores {
        Err(error) if !error.is_transient() => Ok(plain),
        listed => listed,
    }
}
