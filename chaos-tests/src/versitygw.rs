//! versitygw (Apache-2.0, Go): an S3 server of another project, as a child process.

use crate::s3double::{credentials, record};
use anyhow::{Context, anyhow, bail, ensure};
use fusefs_types::cluster::{StoreCredentials, StoreRecord};
use std::{
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

const PAUSE: Duration = Duration::from_millis(20);
const TRIES: u32 = 750;

/// Bucket made at the start.
pub const BUCKET: &str = "fusefs";
/// How to get the binary.
pub const INSTALL: &str = "go install github.com/versity/versitygw/cmd/versitygw@latest";

/// A running server; killed when dropped.
pub struct S3Server {
    /// `http://127.0.0.1:port`
    pub endpoint: String,
    /// Root access key.
    pub access_key: String,
    /// Root secret key.
    pub secret_key: String,
    /// The process.
    pub child: Child,
    binary: PathBuf,
}

impl Drop for S3Server {
    fn drop(&mut self) {
        let _ = self.child.kill(); // it may have ended
        let _ = self.child.wait();
    }
}

impl S3Server {
    /// Store record of this server.
    pub fn record(&self) -> StoreRecord {
        record(&self.endpoint, BUCKET)
    }
    /// Credentials of this server.
    pub fn credentials(&self) -> StoreCredentials {
        credentials(&self.access_key, &self.secret_key)
    }
    /// Adds a user who may do everything. Only after [`start_with_users`].
    pub fn add_user(&self, access_key: &str, secret_key: &str) -> anyhow::Result<()> {
        self.admin(&["create-user", "--access", access_key, "--secret", secret_key, "--role", "admin"])
    }
    /// Removes a user: requests with these keys are refused from now on.
    pub fn remove_user(&self, access_key: &str) -> anyhow::Result<()> {
        self.admin(&["delete-user", "--access", access_key])
    }
    /// Kills the server, and starts it again at the same address over `dir`, without users besides root.
    pub fn kill_and_restart(&mut self, dir: &Path) -> anyhow::Result<()> {
        ensure!(self.child.try_wait()?.is_none(), "versitygw had ended before");
        self.child.kill()?;
        self.child.wait()?;
        *self = start_at(&self.binary, dir, None, self.endpoint.trim_start_matches("http://").parse()?)?;
        Ok(())
    }
    fn admin(&self, words: &[&str]) -> anyhow::Result<()> {
        let own = ["admin", "--access", &self.access_key, "--secret", &self.secret_key];
        let out = Command::new(&self.binary).args(own).args(["--endpoint-url", &self.endpoint]).args(words).output()?;
        let said = String::from_utf8_lossy(&out.stderr);
        ensure!(out.status.success(), "versitygw admin {words:?}: {said}");
        Ok(())
    }
}

/// The binary: $FUSEFS_VERSITYGW, PATH, $HOME/go/bin. The quick tier, which needs no Go, names `s3-double` there.
pub fn find() -> Option<PathBuf> {
    if let Some(path) = std::env::var_os("FUSEFS_VERSITYGW") {
        return Some(path.into());
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let go = std::env::var_os("HOME").map(|h| Path::new(&h).join("go/bin"));
    std::env::split_paths(&path).chain(go).map(|d| d.join("versitygw")).find(|p| p.is_file())
}

/// Starts it over `dir` (a file system with user xattrs) with the bucket [`BUCKET`] and waits until it listens. Blocks
/// the calling thread for a moment. The error names how to install it.
pub fn start(dir: &Path) -> anyhow::Result<S3Server> {
    start_as(dir, None)
}

/// The same with users besides root, whose list is in the directory `users`.
pub fn start_with_users(dir: &Path, users: &Path) -> anyhow::Result<S3Server> {
    std::fs::create_dir_all(users).with_context(|| users.display().to_string())?;
    start_as(dir, Some(users))
}

fn start_as(dir: &Path, users: Option<&Path>) -> anyhow::Result<S3Server> {
    let binary = find().with_context(|| format!("versitygw is not installed; to enable this suite: {INSTALL}"))?;
    std::fs::create_dir_all(dir.join(BUCKET)).with_context(|| dir.display().to_string())?; // a bucket is a directory
    let mut last = None;
    for _ in 0..5 {
        match try_start(&binary, dir, users) {
            Ok(s) => return Ok(s),
            Err(e) => last = Some(e), // another process took the port between our look and versitygw's bind
        }
    }
    Err(last.unwrap_or_else(|| anyhow!("versitygw did not start")))
}

fn try_start(binary: &Path, dir: &Path, users: Option<&Path>) -> anyhow::Result<S3Server> {
    let free = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    start_at(binary, dir, users, free)
}

#[allow(clippy::disallowed_methods)] // a foreign process: no event tells that it listens
fn start_at(binary: &Path, dir: &Path, users: Option<&Path>, free: std::net::SocketAddr) -> anyhow::Result<S3Server> {
    let (access_key, secret_key) = ("rootkey".to_string(), "rootsecret".to_string());
    let child = Command::new(binary)
        .env("ROOT_ACCESS_KEY", &access_key)
        .env("ROOT_SECRET_KEY", &secret_key)
        .env("VGW_KEEP_ALIVE", "true") // as real stores do; without it each request needs a new connection
        .args(["--port", &free.to_string()])
        .args(users.map(|users| format!("--iam-dir={}", users.display())))
        .arg("posix")
        .arg(dir)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .with_context(|| binary.display().to_string())?;
    let binary = binary.to_owned();
    let mut server = S3Server { endpoint: format!("http://{free}"), access_key, secret_key, child, binary };
    for _ in 0..TRIES {
        if TcpStream::connect(free).is_ok() {
            return Ok(server);
        }
        if let Some(status) = server.child.try_wait()? {
            let binary = server.binary.display();
            bail!("versitygw ended at once: {status}; run `{binary} --port {free} posix DIR`");
        }
        std::thread::sleep(PAUSE);
    }
    bail!("versitygw does not listen after {:?}", PAUSE * TRIES)
}
