//! A read-only bucket that responds as a certain vendor's service does, where the real servers of the tests differ
//! from it. Each difference cites its source. Signatures are not verified.

mod listing;
mod objects;

use parking_lot::{Mutex, MutexGuard};
use percent_encoding::percent_decode_str;
use sha2::{Digest, Sha256};
use std::{
    collections::BTreeMap,
    io::{self, BufRead, BufReader, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::Arc,
};

/// Whose behaviour the bucket has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Vendor {
    /// Amazon S3, by its API reference.
    #[default]
    Aws,
    /// Ceph's RADOS Gateway 16.2.15.
    Ceph16,
    /// The XML API of Google Cloud Storage.
    Google,
}

/// The storage class of an object (<https://docs.aws.amazon.com/AmazonS3/latest/API/API_RestoreStatus.html>).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StorageTier {
    /// It can be read.
    #[default]
    Standard,
    /// In Glacier.
    Archived,
    /// In Glacier, and being restored.
    Restoring,
    /// In Glacier, with a temporary copy that can be read.
    Restored,
}

/// One version of an object.
#[derive(Clone, Debug, Default)]
pub struct VendorObject {
    /// The stored bytes.
    pub body: Vec<u8>,
    /// It is a delete marker.
    pub is_deleted: bool,
    /// User metadata, without `x-amz-meta-`.
    pub metadata: Vec<(String, String)>,
    /// It has `Content-Encoding: gzip`, and decompresses to these bytes.
    pub decompressed: Option<Vec<u8>>,
    /// Its storage class.
    pub tier: StorageTier,
    /// Nobody may read it.
    pub is_denied: bool,
}

impl VendorObject {
    fn etag(&self) -> String {
        format!("\"{}\"", hex::encode(&Sha256::digest(&self.body)[..16]))
    }
}

/// What the bucket holds, and how it responds.
#[derive(Debug, Default)]
pub struct VendorBucket {
    /// See [`Vendor`].
    pub vendor: Vendor,
    /// Versioning is enabled.
    pub is_versioned: bool,
    /// Most entries in a page of a listing. Any server may send fewer than were asked for.
    pub page_max: Option<usize>,
    /// Listings have no `IsTruncated`, which the API reference does not mark as required.
    pub omits_truncated: bool,
    /// Listings of versions are denied, and so is the query whether there are any.
    pub denies_versions: bool,
    /// Clients may list only keys with this prefix.
    pub list_prefix: Option<&'static str>,
    /// The bucket is in this opt-in region, and refuses requests that are signed for another.
    pub opt_in_region: Option<&'static str>,
    /// No access key is known. Unsigned requests are served.
    pub refuses_keys: bool,
    /// Versions by key, oldest first. A version's ID is its index.
    pub objects: BTreeMap<String, Vec<VendorObject>>,
}

/// The head of a request.
struct HttpRequest {
    is_head: bool,
    key: String,
    query: BTreeMap<String, String>,
    /// Names are in lower case.
    headers: BTreeMap<String, String>,
}

impl HttpRequest {
    fn read(client: &TcpStream) -> Option<HttpRequest> {
        let mut lines = BufReader::new(client).lines().map_while(|line| line.ok().filter(|line| !line.is_empty()));
        let first = lines.next()?;
        let target = first.split(' ').nth(1)?;
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        let header = |line: String| line.split_once(": ").map(|(name, value)| (name.to_lowercase(), value.to_owned()));
        Some(HttpRequest {
            is_head: first.starts_with("HEAD "),
            key: decode(path.splitn(3, '/').nth(2).unwrap_or_default()),
            query: pairs.map(|(name, value)| (name.to_owned(), decode(value))).collect(),
            headers: lines.filter_map(header).collect(),
        })
    }

    fn parameter(&self, name: &str) -> Option<&str> {
        self.query.get(name).map(String::as_str)
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }
}

struct HttpResponse {
    status: u16,
    headers: Vec<(String, String)>,
    body: Vec<u8>,
}

impl HttpResponse {
    fn new(status: u16, body: impl Into<Vec<u8>>) -> HttpResponse {
        let body = body.into();
        HttpResponse { status, headers: vec![("content-length".into(), body.len().to_string())], body }
    }

    fn error(status: u16, code: &str) -> HttpResponse {
        HttpResponse::new(status, format!("<Error><Code>{code}</Code></Error>"))
    }

    fn with(mut self, name: &str, value: impl Into<String>) -> HttpResponse {
        self.headers.push((name.to_owned(), value.into()));
        self
    }

    fn send(&self, mut client: &TcpStream) -> io::Result<()> {
        let headers = String::from_iter(self.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")));
        let head = format!("HTTP/1.1 {} X\r\nconnection: close\r\n{headers}\r\n", self.status);
        client.write_all(&[head.as_bytes(), &self.body].concat())
    }
}

impl VendorBucket {
    /// Adds a version, and returns it for further changes.
    pub fn put(&mut self, key: &str, body: impl Into<Vec<u8>>) -> &mut VendorObject {
        let versions = self.objects.entry(key.to_owned()).or_default();
        if !self.is_versioned {
            versions.clear();
        }
        versions.push(VendorObject { body: body.into(), ..VendorObject::default() });
        versions.last_mut().expect("just added")
    }

    fn respond(&self, request: &HttpRequest) -> HttpResponse {
        if let Some(refusal) = self.refusal(request) {
            refusal
        } else if !request.key.is_empty() {
            let response = self.object(request);
            if request.is_head { HttpResponse { body: Vec::new(), ..response } } else { response }
        } else if request.parameter("versioning").is_some() {
            let status = if self.is_versioned { "<Status>Enabled</Status>" } else { "" };
            HttpResponse::new(200, format!("<VersioningConfiguration>{status}</VersioningConfiguration>"))
        } else if request.parameter("versions").is_some() {
            self.list_versions(request)
        } else {
            self.list_objects(request)
        }
    }

    /// The codes are those of <https://docs.aws.amazon.com/AmazonS3/latest/API/ErrorResponses.html>. The response for
    /// an opt-in region is the one that <https://github.com/aws/aws-cli/pull/9113> handles. The header that names the
    /// region is not documented for it, so it is left out.
    fn refusal(&self, request: &HttpRequest) -> Option<HttpResponse> {
        let signature = request.header("authorization");
        if let Some((region, signature)) = self.opt_in_region.zip(signature)
            && !signature.contains(&format!("/{region}/"))
        {
            let body = format!(
                "<Error><Code>IllegalLocationConstraintException</Code><Message>The {region} location constraint is \
                 incompatible for the region specific endpoint this request was sent to.</Message></Error>"
            );
            return Some(HttpResponse::new(400, body));
        }
        if self.refuses_keys && signature.is_some() {
            return Some(HttpResponse::error(403, "InvalidAccessKeyId"));
        }
        let asks_versions = request.parameter("versions").or(request.parameter("versioning")).is_some();
        let prefix = request.parameter("prefix").unwrap_or_default();
        let is_outside = request.key.is_empty() && self.list_prefix.is_some_and(|own| !prefix.starts_with(own));
        (is_outside || asks_versions && self.denies_versions).then(|| HttpResponse::error(403, "AccessDenied"))
    }
}

/// A running server with one bucket, whatever its name. It ends when dropped.
pub struct VendorDouble {
    address: SocketAddr,
    bucket: Arc<Mutex<VendorBucket>>,
}

impl VendorDouble {
    /// Listens on a free port of the loopback address.
    pub fn start(bucket: VendorBucket) -> io::Result<VendorDouble> {
        let (listener, bucket) = (TcpListener::bind("127.0.0.1:0")?, Arc::new(Mutex::new(bucket)));
        let (address, served) = (listener.local_addr()?, Arc::downgrade(&bucket));
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Some(bucket) = served.upgrade() else { return };
                std::thread::spawn(move || {
                    let response = HttpRequest::read(&client).map(|request| bucket.lock().respond(&request));
                    let _ = response.map(|response| response.send(&client)); // the client may have gone
                });
            }
        });
        Ok(VendorDouble { address, bucket })
    }

    /// `http://127.0.0.1:PORT`
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// The bucket, to be changed while it is served.
    pub fn bucket(&self) -> MutexGuard<'_, VendorBucket> {
        self.bucket.lock()
    }
}

impl Drop for VendorDouble {
    fn drop(&mut self) {
        self.bucket = Arc::default();
        let _ = TcpStream::connect(self.address); // wakes the listener, which finds no bucket
    }
}
