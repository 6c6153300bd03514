//! MinIO as a child process, with a bucket and a user: its AssumeRole gives keys to users, and none to root.

use anyhow::{Context, Result, bail, ensure};
use std::{
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

/// Bucket made at the start.
pub const BUCKET: &str = "fusefs";
/// Access key of the user, who may read and write.
pub const USER: &str = "fusefs-user";
/// Secret key of the user.
pub const SECRET: &str = "fusefs-user-secret";
/// How long the keys are good that it makes, whatever is asked for. It makes none for a shorter time.
pub const KEYS_LAST: Duration = Duration::from_secs(15 * 60);
/// The only key of its built-in KMS.
pub const KMS_KEY: &str = "fusefs-key";
/// Why there is no server.
pub const MISSING: &str = "minio and mc are not in PATH; `scripts/test --soak` installs them";

const ROOT: (&str, &str) = ("minio-root", "minio-root-secret");
const PAUSE: Duration = Duration::from_millis(50);
const TRIES: u32 = 600;

/// A running server; killed when dropped.
pub struct MinioServer {
    /// `http://127.0.0.1:port`
    pub endpoint: String,
    child: Child,
    dir: PathBuf,
}

impl MinioServer {
    /// Adds a user who may read and write.
    pub fn add_user(&self, user: &str, secret: &str) -> Result<()> {
        mc(&self.dir, &["admin", "user", "add", "t", user, secret])?;
        mc(&self.dir, &["admin", "policy", "attach", "t", "readwrite", "--user", user])
    }

    /// Runs MinIO's client as root, to which the server is `t`.
    pub fn mc(&self, words: &[&str]) -> Result<()> {
        mc(&self.dir, words)
    }

    /// Removes a user, and so ends all keys that were made with the user's own.
    pub fn remove_user(&self, user: &str) -> Result<()> {
        mc(&self.dir, &["admin", "user", "remove", "t", user])
    }
}

impl Drop for MinioServer {
    fn drop(&mut self) {
        let _ = self.child.kill(); // it may have ended
        let _ = self.child.wait();
    }
}

fn installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| dir.join(program).is_file())
}

/// Runs MinIO's client, which keeps the server's address below `dir`.
fn mc(dir: &Path, words: &[&str]) -> Result<()> {
    let out = Command::new("mc").arg("--config-dir").arg(dir.join("mc")).args(words).output()?;
    ensure!(out.status.success(), "mc {words:?}: {}", String::from_utf8_lossy(&out.stderr));
    Ok(())
}

/// Starts it below `dir`. None: it is not installed.
#[allow(clippy::disallowed_methods)] // a foreign process: no event tells that it listens
pub fn start(dir: &Path) -> Result<Option<MinioServer>> {
    if !installed("minio") || !installed("mc") {
        return Ok(None);
    }
    let free = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let child = Command::new("minio")
        .args(["server", "--quiet", "--address", &free.to_string()])
        .arg(dir.join("minio"))
        .env("MINIO_ROOT_USER", ROOT.0)
        .env("MINIO_ROOT_PASSWORD", ROOT.1)
        .env("MINIO_STS_DURATION", format!("{}s", KEYS_LAST.as_secs()))
        .env("MINIO_KMS_SECRET_KEY", format!("{KMS_KEY}:{}=", "A".repeat(43)))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .context("minio")?;
    let mut server = MinioServer { endpoint: format!("http://{free}"), child, dir: dir.to_owned() };
    for _ in 0..TRIES {
        // It listens before it takes calls.
        let alias = ["alias", "set", "t", &server.endpoint, ROOT.0, ROOT.1];
        if TcpStream::connect(free).is_ok() && mc(dir, &alias).is_ok() {
            mc(dir, &["mb", &format!("t/{BUCKET}")])?;
            server.add_user(USER, SECRET)?;
            return Ok(Some(server));
        }
        if let Some(status) = server.child.try_wait()? {
            bail!("minio ended at once: {status}");
        }
        std::thread::sleep(PAUSE);
    }
    bail!("minio does not listen after {:?}", PAUSE * TRIES)
}
