//! ListObjectsV2 and ListObjectVersions.
//!
//! AWS: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_ListObjectVersions.html> names `NextKeyMarker` among the
//! encoded elements, and `API_ListObjectsV2.html` calls the continuation token obfuscated.
//!
//! Ceph: `send_versioned_response` in `src/rgw/rgw_rest_s3.cc` of v16.2.15 encodes keys with their slashes, but not
//! `NextKeyMarker`. The continuation token is the last key, not encoded either. Without a version marker, that
//! release lists the key of the key marker again.
//!
//! Google: <https://cloud.google.com/storage/docs/xml-api/get-bucket-list> lists versions as a `ListBucketResult`.

use super::{HttpRequest, HttpResponse, StorageTier, Vendor, VendorBucket, VendorObject};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

fn element(name: &str, text: &str) -> String {
    format!("<{name}>{}</{name}>", text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"))
}

impl VendorBucket {
    fn encoded(&self, request: &HttpRequest, key: &str) -> String {
        let encoded = utf8_percent_encode(key, RESERVED).to_string();
        match self.vendor {
            _ if request.parameter("encoding-type").is_none() => key.to_owned(),
            Vendor::Ceph16 => encoded,
            _ => encoded.replace("%2F", "/").replace("%20", "+"),
        }
    }

    fn page_size(&self, request: &HttpRequest) -> usize {
        let asked = request.parameter("max-keys").and_then(|most| most.parse().ok()).unwrap_or(1000);
        self.page_max.unwrap_or(1000).min(asked)
    }

    fn entry(&self, request: &HttpRequest, key: &str, object: &VendorObject) -> String {
        let (key, size) = (self.encoded(request, key), object.body.len().to_string());
        let class = if object.tier == StorageTier::Standard { "STANDARD" } else { "GLACIER" };
        let restore = match object.tier {
            _ if request.header("x-amz-optional-object-attributes") != Some("RestoreStatus") => String::new(),
            StorageTier::Standard | StorageTier::Archived => String::new(),
            tier => {
                let is_running = element("IsRestoreInProgress", &(tier == StorageTier::Restoring).to_string());
                format!("<RestoreStatus>{is_running}</RestoreStatus>")
            }
        };
        let etag = element("ETag", &object.etag());
        [element("Key", &key), element("Size", &size), etag, element("StorageClass", class), restore].concat()
    }

    /// `next`: the elements that say where a truncated listing continues.
    fn document(&self, request: &HttpRequest, root: &str, rows: &str, next: Option<String>) -> HttpResponse {
        let encoding = request.parameter("encoding-type").map(|url| element("EncodingType", url)).unwrap_or_default();
        let flag =
            if self.omits_truncated { String::new() } else { element("IsTruncated", &next.is_some().to_string()) };
        HttpResponse::new(200, format!("<{root}>{encoding}{flag}{}{rows}</{root}>", next.unwrap_or_default()))
    }

    pub(super) fn list_objects(&self, request: &HttpRequest) -> HttpResponse {
        let token = |key: &str| if self.vendor == Vendor::Ceph16 { key.to_owned() } else { hex::encode(key) };
        let is_due = |key: &str| match request.parameter("continuation-token") {
            Some(after) => token(key).as_str() > after,
            None => Some(key) > request.parameter("start-after"),
        };
        let prefix = request.parameter("prefix").unwrap_or_default();
        let current = self.objects.iter().filter_map(|(key, versions)| Some((key, versions.last()?)));
        let mut due = current.filter(|(key, object)| !object.is_deleted && key.starts_with(prefix) && is_due(key));
        let page: Vec<_> = due.by_ref().take(self.page_size(request)).collect();
        let rows =
            page.iter().map(|(key, object)| format!("<Contents>{}</Contents>", self.entry(request, key, object)));
        let next = due.next().and(page.last()).map(|(key, _)| element("NextContinuationToken", &token(key)));
        self.document(request, "ListBucketResult", &String::from_iter(rows), next)
    }

    pub(super) fn list_versions(&self, request: &HttpRequest) -> HttpResponse {
        let [prefix, after] = ["prefix", "key-marker"].map(|name| request.parameter(name).unwrap_or_default());
        let below = match request.parameter("version-id-marker") {
            None if self.vendor == Vendor::Ceph16 => usize::MAX,
            id => id.and_then(|id| id.parse().ok()).unwrap_or(0),
        };
        let all = self.objects.iter().flat_map(|(key, versions)| {
            let newest_first = versions.iter().enumerate().rev();
            newest_first.map(move |(id, object)| (key.as_str(), id, id + 1 == versions.len(), object))
        });
        let mut due =
            all.filter(|(key, id, ..)| key.starts_with(prefix) && (*key > after || *key == after && *id < below));
        let page: Vec<_> = due.by_ref().take(self.page_size(request)).collect();
        let name = |id: usize| if self.is_versioned { id.to_string() } else { "null".to_owned() };
        let rows = page.iter().map(|(key, id, is_latest, object)| {
            let tag = if object.is_deleted { "DeleteMarker" } else { "Version" };
            let version = [element("VersionId", &name(*id)), element("IsLatest", &is_latest.to_string())].concat();
            format!("<{tag}>{}{version}</{tag}>", self.entry(request, key, object))
        });
        let next = due.next().and(page.last()).map(|(key, id, ..)| {
            let marker = if self.vendor == Vendor::Ceph16 { (*key).to_owned() } else { self.encoded(request, key) };
            [element("NextKeyMarker", &marker), element("NextVersionIdMarker", &name(*id))].concat()
        });
        let root = if self.vendor == Vendor::Google { "ListBucketResult" } else { "ListVersionsResult" };
        self.document(request, root, &String::from_iter(rows), next)
    }
}
