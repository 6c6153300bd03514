//! Where a paged listing continues.
//!
//! A marker that sorts after the true one skips keys without any error, so a marker is compared with the keys of its
//! page before it is used. Where that cannot settle it, the listing repeats keys or fails.

use crate::object::StoreError;
use aws_sdk_s3::{operation::list_object_versions::ListObjectVersionsOutput, types::EncodingType};

/// What MinIO appends to the last key to resume its cached listing.
const MINIO_SUFFIX: &str = "[minio_cache:";

/// A listed key, or None if it is not UTF-8. Some servers ignore the request to encode keys.
pub(super) fn decoded(key: &str, encoding: Option<&EncodingType>) -> Option<String> {
    if encoding != Some(&EncodingType::Url) {
        return Some(key.to_owned());
    }
    percent_encoding::percent_decode_str(&key.replace('+', " ")).decode_utf8().ok().map(Into::into)
}

/// Whether another page follows. A server that omits `IsTruncated` says so by sending a marker.
pub(super) fn is_truncated(flag: Option<bool>, marker: Option<&str>) -> bool {
    flag.unwrap_or(marker.is_some_and(|marker| !marker.is_empty()))
}

/// Refuses a marker in which the server may have replaced a character that XML cannot carry, as Go's encoder does.
/// U+FFFD sorts after nearly all keys.
pub(super) fn check_intact(marker: &str) -> Result<(), StoreError> {
    if marker.contains(char::REPLACEMENT_CHARACTER) {
        let why = format!("its listing cannot continue after the key {marker:?}, which it garbles; rename that object");
        return Err(StoreError::Refused(why));
    }
    Ok(())
}

/// The key and version markers of the request that follows a truncated page. `from` is the page's own key marker.
pub(super) fn next_markers(
    page: &ListObjectVersionsOutput,
    from: Option<&str>,
) -> Result<(Option<String>, Option<String>), StoreError> {
    let versions = page.versions().iter().map(|o| (o.key(), o.version_id(), o.is_latest));
    let markers = page.delete_markers().iter().map(|o| (o.key(), o.version_id(), o.is_latest));
    let rows = markers.chain(versions).filter_map(|(key, id, is_latest)| {
        Some(VersionRow { key: decoded(key?, page.encoding_type())?, id, is_latest: is_latest == Some(true) })
    });
    let rows: Vec<VersionRow<'_>> = rows.collect();
    let Some(sent) = page.next_key_marker().filter(|marker| !marker.is_empty()) else { return Ok((None, None)) };
    if page.encoding_type() != Some(&EncodingType::Url) {
        check_intact(sent)?;
    }
    // AWS encodes the marker like the keys. Ceph's RGW 16 encodes only the keys.
    let forms: Vec<String> = decoded(sent, page.encoding_type()).into_iter().chain([sent.to_owned()]).collect();
    let (key, keeps_version) = match key_on_page(&forms, &rows) {
        Some(key) => (Some(key), true),
        None if forms.iter().all(|form| form == sent) => (Some(sent.to_owned()), true),
        None if rows.is_empty() => (forms.into_iter().filter(|form| Some(&**form) >= from).min(), true),
        None => (rows.iter().map(|row| row.key.clone()).max(), false),
    };
    let id = page.next_version_id_marker().filter(|id| keeps_version && !id.is_empty());
    let id = key.as_deref().zip(id).and_then(|(key, id)| version_marker(&rows, key, id, from == Some(key)));
    Ok((key, id.map(str::to_owned)))
}

/// A version or a delete marker, with its decoded key.
struct VersionRow<'a> {
    key: String,
    id: Option<&'a str>,
    is_latest: bool,
}

/// The last key of the page that is named by a form of the marker. For the folder object `a/`, versitygw sends `a`,
/// which sorts before `a-1`. MinIO's suffix is kept.
fn key_on_page(forms: &[String], rows: &[VersionRow<'_>]) -> Option<String> {
    let named = |form: &String| {
        let row = |matches: &dyn Fn(&str) -> bool| rows.iter().find(|row| matches(&row.key)).map(|row| row.key.clone());
        let cached = || form.rsplit_once(MINIO_SUFFIX).map(|_| form.clone());
        row(&|key| key.strip_suffix('/') == Some(form)).or_else(|| row(&|key| key == form)).or_else(cached)
    };
    forms.iter().filter_map(named).max()
}

/// The version marker to send. After the marker `null`, versitygw leaves keys out, so that is avoided.
///
/// A key whose current version is on the page needs no marker, unless it `fills` the page: versitygw would begin with
/// it again. Any other of its versions on the page does as well as `null`.
fn version_marker<'a>(rows: &[VersionRow<'a>], key: &str, sent: &'a str, fills: bool) -> Option<&'a str> {
    let own = || rows.iter().filter(|row| row.key == key);
    match sent {
        _ if !fills && own().any(|row| row.is_latest) => None,
        "null" => own().filter_map(|row| row.id).rfind(|id| *id != "null").or(Some("null")),
        id => Some(id),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use aws_sdk_s3::types::ObjectVersion;

    fn page(keys: &[&str], marker: &str) -> ListObjectVersionsOutput {
        let rows = keys.iter().map(|key| ObjectVersion::builder().key(*key).version_id("1").is_latest(true).build());
        let page = ListObjectVersionsOutput::builder().encoding_type(EncodingType::Url);
        page.set_versions(Some(rows.collect())).next_key_marker(marker).next_version_id_marker("1").build()
    }

    #[test]
    fn a_marker_never_sorts_after_the_last_listed_key() {
        let cases: [(&[&str], &str, &str); 9] = [
            (&["a%253A"], "a%253A", "a%3A"),
            (&["a%253A"], "a%3A", "a%3A"),
            (&["a%20b", "a%2Bb"], "a+b", "a+b"),
            (&["a%253A", "a%3A"], "a%3A", "a:"),
            (&["a%25FF"], "a%FF", "a%FF"),
            (&["a-1", "a/"], "a", "a/"),
            (&["a+b"], "a+b%5Bminio_cache%3Av2%5D", "a b[minio_cache:v2]"),
            (&["a", "b"], "c%3A", "b"),
            (&[], "c%3A", "c%3A"),
        ];
        for (keys, marker, want) in cases {
            let (key, _) = next_markers(&page(keys, marker), None).unwrap();
            assert_eq!(key.as_deref(), Some(want), "{keys:?} and {marker}");
        }
    }

    #[test]
    fn a_garbled_marker_is_refused() {
        let mut page = page(&["a\u{FFFD}"], "a\u{FFFD}");
        assert!(next_markers(&page, None).is_ok());
        page.encoding_type = None;
        assert!(matches!(next_markers(&page, None), Err(StoreError::Refused(_))));
    }
}
