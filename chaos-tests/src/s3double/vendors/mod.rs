//! A read-only bucket that responds as a certain vendor's service does, where the real servers of the tests differ
//! from it. Each difference cites its source. Signatures are not verified.

mod listing;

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
}

/// One version of an object.
#[derive(Clone, Debug, Default)]
pub struct VendorObject {
    /// The stored bytes.
    pub body: Vec<u8>,
    /// It is a delete marker.
    pub is_deleted: bool,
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
    /// Versions by key, oldest first. A version's ID is its index.
    pub objects: BTreeMap<String, Vec<VendorObject>>,
}

/// The head of a request.
struct HttpRequest {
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
        if !request.key.is_empty() {
            self.object(request)
        } else if request.parameter("versioning").is_some() {
            let status = if self.is_versioned { "<Status>Enabled</Status>" } else { "" };
            HttpResponse::new(200, format!("<VersioningConfiguration>{status}</VersioningConfiguration>"))
        } else if request.parameter("versions").is_some() {
            self.list_versions(request)
        } else {
            self.list_objects(request)
        }
    }

    fn object(&self, request: &HttpRequest) -> HttpResponse {
        let found = self.objects.get(&request.key).and_then(|versions| match request.parameter("versionId") {
            Some(id) => versions.get(id.parse::<usize>().ok()?),
            None => versions.last(),
        });
        let Some(object) = found.filter(|object| !object.is_deleted) else {
            return HttpResponse::error(404, "NoSuchKey");
        };
        let range = request.header("range").and_then(|range| range.strip_prefix("bytes=")?.split_once('-'));
        let range = range.and_then(|(first, last)| first.parse::<usize>().ok().zip(last.parse::<usize>().ok()));
        let size = object.body.len();
        let response = match range {
            None => HttpResponse::new(200, &object.body[..]),
            Some((first, _)) if first >= size => return HttpResponse::error(416, "InvalidRange"),
            Some((first, last)) => {
                let last = last.min(size - 1);
                let part = HttpResponse::new(206, &object.body[first..=last]);
                part.with("content-range", format!("bytes {first}-{last}/{size}"))
            }
        };
        response.with("etag", object.etag())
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
