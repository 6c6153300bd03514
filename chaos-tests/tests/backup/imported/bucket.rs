//! A user's bucket, in an S3 server of its own.

use super::*;
use fusefs_chaos_tests::{
    minio::{self, BUCKET},
    stack::scratch,
};
use std::net::{TcpListener, TcpStream};

/// Those of the cluster's store, which its masters have in their environment.
const KEYS: (&str, &str) = ("rootkey", "rootsecret");

#[derive(Clone, Copy, PartialEq)]
pub enum S3Kind {
    Versitygw,
    Minio,
    Rclone,
}

/// The cluster reaches it through a gate that records all requests, 25 ms away.
pub struct SourceBucket {
    pub gate: TcpGate,
    pub minio: Option<minio::MinioServer>,
    address: String,
    child: Option<Child>,
    dir: tempfile::TempDir,
}

impl SourceBucket {
    pub fn start(kind: S3Kind) -> Result<SourceBucket> {
        let (dir, (user, secret)) = (scratch()?, KEYS);
        let (mut address, mut minio) = (TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string(), None);
        sh(dir.path(), "mkdir", &["-p", "versions", &format!("s3/{BUCKET}")])?;
        let serve = |line: String| {
            Command::new("sh")
                .args(["-c", &format!("exec {line} $PWD/s3 >log 2>&1")])
                .current_dir(&dir)
                .spawn()
                .map(Some)
        };
        let child = match kind {
            S3Kind::Versitygw => serve(format!(
                "versitygw -a {user} -s {secret} --keep-alive --port {address} posix --versioning-dir $PWD/versions"
            ))?,
            S3Kind::Rclone => serve(format!("rclone serve s3 --auth-key {user},{secret} --addr {address}"))?,
            S3Kind::Minio => {
                let server = minio.insert(minio::start(dir.path())?.context(minio::MISSING)?);
                address = server.endpoint.replace("http://", "");
                server.add_user(user, secret).map(|()| None)?
            }
        };
        let bucket = SourceBucket { gate: TcpGate::start(&address)?, minio, address, child, dir };
        bucket.gate.set(GateMode::Late(Duration::from_millis(25)));
        bucket.gate.record();
        eventually(SOON, || Ok(TcpStream::connect(&bucket.address).is_ok())).map(|()| bucket)
    }

    pub fn url(&self) -> String {
        format!("http://{}/{BUCKET}", self.gate.addr)
    }

    fn send(&self, method: &str, path: &str, body: &[u8]) -> Result<()> {
        self.send_with(method, path, body, "")
    }

    /// `headers` are options of curl, each followed by a space.
    fn send_with(&self, method: &str, path: &str, body: &[u8], headers: &str) -> Result<()> {
        fs::write(self.dir.path().join("body"), body)?;
        let (address, (user, secret)) = (&self.address, KEYS);
        let line = format!(
            "-sS --fail-with-body --noproxy * --aws-sigv4 aws:amz:us-east-1:s3 -u {user}:{secret} -X {method} \
             -H x-amz-content-sha256:UNSIGNED-PAYLOAD -H content-type:a/b --data-binary @body \
             {headers}http://{address}/{BUCKET}{path}"
        );
        sh(self.dir.path(), "curl", &Vec::from_iter(line.split(' '))).map(drop)
    }

    /// The key is as in a URL, and may have ranges such as `[1-9]`.
    pub fn put(&self, key: &str, body: impl AsRef<[u8]>) -> Result<()> {
        self.send("PUT", &format!("/{key}"), body.as_ref())
    }

    /// Stores an object as s3fs does (`s3fs_symlink` and its neighbours in `src/s3fs.cpp` of s3fs-fuse).
    pub fn put_as_s3fs(&self, key: &str, body: &str, mode: u32, (uid, gid): (u32, u32)) -> Result<()> {
        let metadata = [("gid", gid), ("mode", mode), ("mtime", 1_500_000_000), ("uid", uid)];
        let headers = String::from_iter(metadata.map(|(name, value)| format!("-H x-amz-meta-{name}:{value} ")));
        self.send_with("PUT", &format!("/{key}"), body.as_bytes(), &headers)
    }

    pub fn delete(&self, key: &str) -> Result<()> {
        self.send("DELETE", &format!("/{key}"), b"")
    }

    pub fn remove(&self) -> Result<()> {
        self.send("DELETE", "", b"")
    }

    pub fn keep_versions(&self) -> Result<()> {
        self.send("PUT", "?versioning=", b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>")
    }

    /// The number of GET requests since the last call. Fails if there was any other but HEAD.
    pub fn reads(&self) -> Result<usize> {
        let tape = String::from_utf8_lossy(&self.gate.record()).into_owned();
        let requests = || tape.lines().filter(|line| line.ends_with(" HTTP/1.1"));
        // The POST asks the server's STS for read-only keys. Its body has no line end, so the next request follows it.
        let is = |line: &str, method: &str| line.split(' ').next().is_some_and(|first| first.ends_with(method));
        let change =
            requests().find(|line| !(is(line, "GET") || is(line, "HEAD") || line.ends_with("POST / HTTP/1.1")));
        ensure!(change.is_none(), "the source has got {change:?}");
        Ok(requests().filter(|line| is(line, "GET")).count())
    }
}

impl Drop for SourceBucket {
    fn drop(&mut self) {
        let _ = self.child.as_mut().map(|child| child.kill().and_then(|()| child.wait()));
    }
}
