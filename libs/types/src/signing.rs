//! Requests to a bucket that a mount has signed by a metanode, and which of them it may make (PROTOCOL 108).

use crate::StoreFault;
use bytes::Bytes;

/// Bytes of all texts of one request, at most. A key has up to 1 KiB.
const TEXT_BYTES_MAX: usize = 16 << 10;
/// Parameters or headers of one request, at most.
pub const PAIRS_MAX: usize = 8;

/// The `x-amz-` headers that an upload may have. Others could copy from anywhere, or publish the object.
const UPLOAD_HEADERS: [&str; 4] = [
    "x-amz-checksum-crc32c",
    "x-amz-sdk-checksum-algorithm",
    "x-amz-server-side-encryption",
    "x-amz-server-side-encryption-aws-kms-key-id",
];
/// The parameters of a listing. Others would name a setting of the bucket.
const LIST_PARAMETERS: [&str; 9] = [
    "list-type",
    "versions",
    "prefix",
    "max-keys",
    "start-after",
    "continuation-token",
    "key-marker",
    "version-id-marker",
    "encoding-type",
];

/// The HTTP method of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum StoreMethod {
    /// Reads an object, or lists the bucket.
    Get,
    /// Reads an object's attributes.
    Head,
    /// Writes an object.
    Put,
    /// Deletes an object.
    Delete,
}

impl StoreMethod {
    /// All of them. Their positions are their numbers on the wire.
    pub const ALL: [StoreMethod; 4] = [StoreMethod::Get, StoreMethod::Head, StoreMethod::Put, StoreMethod::Delete];

    /// As HTTP writes it.
    pub fn name(self) -> &'static str {
        match self {
            StoreMethod::Get => "GET",
            StoreMethod::Head => "HEAD",
            StoreMethod::Put => "PUT",
            StoreMethod::Delete => "DELETE",
        }
    }

    /// Whether it leaves the bucket as it is.
    pub fn reads(self) -> bool {
        matches!(self, StoreMethod::Get | StoreMethod::Head)
    }
}

/// What a signature covers. Nothing in it is percent-encoded.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct StoreRequest {
    /// Method.
    pub method: StoreMethod,
    /// The whole key in the bucket; empty for a listing.
    pub key: String,
    /// Parameters.
    pub query: Vec<(String, String)>,
    /// Its `x-amz-` headers, in lower case.
    pub headers: Vec<(String, String)>,
}

/// A mount asks for the URL of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignRequest {
    /// The name of a source; empty = the volume's store.
    pub source: String,
    /// The `StoreRecord::place_tag` of the bucket as the mount knows it. A metanode with another one asks the masters.
    pub place: String,
    /// The bucket has just refused a URL for it, so the metanode's keys or its clock may be wrong.
    pub was_refused: bool,
    /// The request.
    pub request: StoreRequest,
    /// The metanode is to make this upload itself, with its own headers.
    pub upload: Option<RelayedUpload>,
}

/// An object that a metanode uploads for a mount.
#[derive(Clone, PartialEq, Eq)]
pub struct RelayedUpload {
    /// Its bytes.
    pub body: Bytes,
    /// It must not replace another one.
    pub if_absent: bool,
}

impl std::fmt::Debug for RelayedUpload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RelayedUpload({} bytes)", self.body.len())
    }
}

/// How the store has replied to such an upload.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RelayOutcome {
    /// How and why it has failed.
    pub failure: Option<(StoreFault, String)>,
    /// It was sent twice, so a copy may still arrive.
    pub was_repeated: bool,
}

impl StoreRequest {
    /// Whether it only reads, lists, writes or deletes objects below `root`, which is empty or ends with a slash.
    pub fn stays_below(&self, root: &str) -> bool {
        // Some servers resolve dots and backslashes as a file system would.
        let is_below =
            |key: &str| key.strip_prefix(root).is_some_and(|rest| !rest.split(['/', '\\']).any(|c| c == ".."));
        let only = |pairs: &[(String, String)], names: &[&str]| pairs.iter().all(|(name, _)| names.contains(&&**name));
        let (parameters, headers): (&[&str], &[&str]) = match self.method {
            StoreMethod::Get if self.key.is_empty() => (&LIST_PARAMETERS, &[]),
            StoreMethod::Get | StoreMethod::Head => (&["versionId"], &[]),
            StoreMethod::Put => (&[], &UPLOAD_HEADERS),
            StoreMethod::Delete => (&[], &[]),
        };
        let is_inside = if self.key.is_empty() {
            let mut prefixes = self.query.iter().filter(|(name, _)| name == "prefix").map(|(_, prefix)| &**prefix);
            self.method == StoreMethod::Get && is_below(prefixes.next().unwrap_or("")) && prefixes.next().is_none()
        } else {
            is_below(&self.key)
        };
        let pairs = self.query.iter().chain(&self.headers).map(|(_, value)| value.len());
        let is_short = self.key.len() + pairs.sum::<usize>() <= TEXT_BYTES_MAX;
        is_short && is_inside && only(&self.query, parameters) && only(&self.headers, headers)
    }
}

#[cfg(test)]
mod tests {
    use super::{StoreMethod::*, *};

    fn allows(method: StoreMethod, key: &str, query: &[(&str, &str)], headers: &[&str]) -> bool {
        let query = query.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        let headers = headers.iter().map(|name| (name.to_string(), "value".to_string())).collect();
        StoreRequest { method, key: key.into(), query, headers }.stays_below("volume-1/")
    }

    /// Checks: PROTOCOL 108.
    #[test]
    fn only_keys_below_the_root_are_reached() {
        for method in StoreMethod::ALL {
            assert!(allows(method, "volume-1/ab/object", &[], &[]));
            for key in ["", "volume-1", "volume-12/a", "other/volume-1/a", "volume-1/../a", "volume-1/a\\..\\..\\b"] {
                assert!(!allows(method, key, &[], &[]), "{method:?} {key}");
            }
        }
    }

    #[test]
    fn a_listing_has_one_prefix_below_the_root() {
        let inside = ("prefix", "volume-1/a");
        assert!(allows(Get, "", &[("list-type", "2"), inside], &[]));
        for query in [&[("prefix", "volume-1")][..], &[("prefix", "volume-1/../")], &[inside, ("prefix", "")]] {
            assert!(!allows(Get, "", query, &[]), "{query:?}");
        }
        assert!(!allows(Get, "", &[inside, ("policy", "")], &[]));
        assert!(!allows(Delete, "", &[inside], &[]) && !allows(Put, "", &[inside], &[]));
    }

    #[test]
    fn no_header_or_parameter_widens_a_request() {
        assert!(allows(Put, "volume-1/a", &[], &UPLOAD_HEADERS));
        assert!(!allows(Put, "volume-1/a", &[], &["x-amz-copy-source"]) && !allows(Put, "volume-1/a", &[], &["host"]));
        assert!(!allows(Put, "volume-1/a", &[("acl", "")], &[]));
        assert!(allows(Get, "volume-1/a", &[("versionId", "1")], &[]));
        assert!(!allows(Get, "volume-1/a", &[("versionId", &"1".repeat(TEXT_BYTES_MAX))], &[]));
        assert!(!allows(Delete, "volume-1/a", &[("versionId", "1")], &[]), "versions protect against a mount");
    }
}
