//! A real deployment on loopback: masters, metanodes and clients as processes of the `fusefs` binary, file data in a
//! real S3 server. Everything that it starts dies with it, and everything that it mounts is unmounted.

use crate::{
    versitygw,
    wires::{End, grouped},
};
use anyhow::{Context, Result, bail, ensure};
use fusefs_local_cluster::{Child, ClusterDir, ProcessCluster, Shape, send_signal};
use fusefs_mount_host::{
    control::{Processes, processes},
    dirs,
    point::Unmounter,
    sys,
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    os::fd::AsFd,
    path::{Path, PathBuf},
    process::{Command, Output},
    time::Duration,
};

/// Bucket that the stack creates.
pub const BUCKET: &str = crate::s3double::BUCKET;

/// Token with which tests read the metrics of all servers.
pub const METRICS_TOKEN: &str = "a-token-that-reads-metrics";

/// The address of the servers of [`Stack::start_remote`].
pub const REMOTE: std::net::Ipv4Addr = std::net::Ipv4Addr::new(192, 0, 2, 1);

/// Journal of a supervised mount: small, so that tests meet its limits.
const TEST_JOURNAL_MIB: &str = "32";
/// What a metanode logs when a mount's local reply to a write-behind operation was wrong
/// (`metanode/src/serve/write_behind.rs`).
const OTHERWISE: &str = "this client has answered otherwise than we do";
/// A mount has a client within this time.
const CLIENT_WITHIN: Duration = Duration::from_secs(20);

/// The whole deployment.
pub struct Stack {
    /// Clients by name. First, so that they end before the servers.
    pub clients: Vec<MountedClient>,
    /// Servers.
    pub servers: ProcessCluster,
    /// Ports, token, directories.
    pub dir: ClusterDir,
    /// Object store.
    pub s3: versitygw::S3Server,
    /// `host:port` of the store, or of what stands before it, as the cluster knows it.
    pub store: String,
    /// Mounts run this binary from now on, instead of the one under test.
    pub mount_program: Option<PathBuf>,
    /// Their processes have this primary group from now on.
    pub mount_group: Option<u32>,
    program: PathBuf,
    _tmp: tempfile::TempDir,
}

/// One mounted client process.
pub struct MountedClient {
    /// The process.
    pub child: Child,
    /// Where it is mounted.
    pub mountpoint: PathBuf,
    /// Whether it has a keeper; then it consists of three processes.
    pub supervised: bool,
}

/// The `fusefs` binary: `FUSEFS_BIN`, or beside the test binary's folder. The latter must have the test hooks: without
/// them nothing that a test injects has an effect.
pub fn program() -> Result<PathBuf> {
    if let Ok(path) = std::env::var("FUSEFS_BIN") {
        return Ok(path.into());
    }
    let exe = std::env::current_exe()?;
    let path = exe.ancestors().nth(2).map(|d| d.join("fusefs")).filter(|p| p.exists());
    let path = path.context("the fusefs binary is not built; run: cargo build --workspace")?;
    let version = Command::new(&path).arg("--version").output().context("asking fusefs for its version")?;
    let hooks = String::from_utf8_lossy(&version.stdout).contains("test hooks");
    ensure!(hooks, "{} is built without test hooks; run: cargo build --workspace", path.display());
    Ok(path)
}

/// The binary of the last release, which `scripts/test` builds from the repository's history.
pub fn last_release() -> Result<PathBuf> {
    let tools = std::env::var_os("FUSEFS_TOOLS").context("FUSEFS_TOOLS is not set; run this through scripts/test")?;
    Ok(Path::new(&tools).join("bin/fusefs-b7cace5d"))
}

/// Scratch space on a real disk (tmpfs would make fsync free).
pub fn scratch() -> Result<tempfile::TempDir> {
    let base = std::env::var("FUSEFS_TEST_DIR").map_or_else(|_| PathBuf::from("/var/tmp"), PathBuf::from);
    Ok(tempfile::Builder::new().prefix("fusefs-test-").tempdir_in(base)?)
}

/// Space for a disk cache. A cache takes nothing on a disk that is five sixths full, as this machine's may be.
pub fn cache_space() -> Result<tempfile::TempDir> {
    Ok(tempfile::Builder::new().prefix("fusefs-test-").tempdir_in("/dev/shm")?)
}

impl Stack {
    /// Starts servers and the store, adds the store under the name `main`.
    pub fn start(shape: Shape) -> Result<Stack> {
        Stack::start_with(shape, &[])
    }

    /// The same with environment variables for every server (shortened graces and the like).
    pub fn start_with(shape: Shape, env: &[(&str, &str)]) -> Result<Stack> {
        Stack::start_behind(shape, env, |s3| Ok(s3.to_owned()))
    }

    /// The same with something between the cluster and the store: `front` gets the store's endpoint and returns the one
    /// that the cluster uses.
    pub fn start_behind(
        shape: Shape,
        env: &[(&str, &str)],
        front: impl FnOnce(&str) -> Result<String>,
    ) -> Result<Stack> {
        Stack::start_prepared(shape, env, |_| Ok(()), front)
    }

    /// The same, and `prepare` gets the cluster's directory before any server runs: for certificates, for example.
    pub fn start_prepared(
        shape: Shape,
        env: &[(&str, &str)],
        prepare: impl FnOnce(&ClusterDir) -> Result<()>,
        front: impl FnOnce(&str) -> Result<String>,
    ) -> Result<Stack> {
        Stack::launch(program()?, shape, env, |dir| prepare(dir), front)
    }

    /// Like [`Stack::start_with`], but servers, mounts and commands run this binary instead of the one under test.
    pub fn start_program(program: &Path, shape: Shape, env: &[(&str, &str)]) -> Result<Stack> {
        Stack::launch(program.into(), shape, env, |_| Ok(()), |s3| Ok(s3.to_owned()))
    }

    /// The same, with servers at an address that counts as another machine's. It is added to the test's own network.
    pub fn start_remote(program: &Path, shape: Shape, env: &[(&str, &str)]) -> Result<Stack> {
        ensure!(std::env::var_os("FUSEFS_ISOLATED").is_some(), "this test needs scripts/isolate");
        crate::shell::sh(Path::new("/"), "ip", &["address", "replace", &REMOTE.to_string(), "dev", "lo"])?;
        let prepare = |dir: &mut ClusterDir| {
            dir.host = REMOTE;
            Ok(())
        };
        Stack::launch(program.into(), shape, env, prepare, |s3| Ok(s3.to_owned()))
    }

    fn launch(
        program: PathBuf,
        shape: Shape,
        env: &[(&str, &str)],
        prepare: impl FnOnce(&mut ClusterDir) -> Result<()>,
        front: impl FnOnce(&str) -> Result<String>,
    ) -> Result<Stack> {
        let tmp = scratch()?;
        let mut dir = ClusterDir::open(&tmp.path().join("cluster"), shape)?;
        prepare(&mut dir)?;
        let buckets = tmp.path().join("s3");
        std::fs::create_dir_all(buckets.join(BUCKET))?;
        let s3 = versitygw::start(&buckets)?;
        let mut all: Vec<(String, String)> = env.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        all.push(("AWS_ACCESS_KEY_ID".into(), s3.access_key.clone()));
        all.push(("AWS_SECRET_ACCESS_KEY".into(), s3.secret_key.clone()));
        let monitoring = tmp.path().join("metrics-token");
        std::fs::write(&monitoring, METRICS_TOKEN)?;
        all.push(("FUSEFS_METRICS_TOKEN_FILE".into(), monitoring.display().to_string()));
        let ProcessCluster { masters, metanodes } = ProcessCluster::new(&dir, &program, &all)?;
        let known = |children: Vec<Child>, who: fn(usize) -> End| {
            children.into_iter().enumerate().map(|(i, child)| grouped(child, who(i))).collect()
        };
        let mut servers =
            ProcessCluster { masters: known(masters, End::Master), metanodes: known(metanodes, End::Metanode) };
        servers.start()?;
        let endpoint = front(&s3.endpoint)?;
        let store = endpoint.trim_start_matches("http://").to_owned();
        let stack = Stack {
            clients: Vec::new(),
            servers,
            dir,
            s3,
            store,
            mount_program: None,
            mount_group: None,
            program,
            _tmp: tmp,
        };
        stack.fusefs(&["store", "add", "main", &format!("{endpoint}/{BUCKET}")])?;
        Ok(stack)
    }

    /// Folder of the bucket's objects on disk.
    pub fn bucket_dir(&self) -> PathBuf {
        self._tmp.path().join("s3").join(BUCKET)
    }

    /// Objects of volumes in the bucket: without the marker, restore points and those of a store's probe. The store may
    /// execute the probe's racing creates after the deletion that cleans up behind them.
    pub fn objects(&self) -> Result<Vec<String>> {
        objects_in(&self.bucket_dir())
    }

    /// Environment of a command-line call against this cluster.
    pub fn env(&self) -> [(&'static str, String); 2] {
        [
            ("FUSEFS_MASTER", self.dir.master_addrs().join(",")),
            ("FUSEFS_TOKEN_FILE", self.dir.token_file().display().to_string()),
        ]
    }

    /// Runs `fusefs ARGS` and returns its output, also when it fails.
    pub fn fusefs_raw(&self, args: &[&str]) -> Result<Output> {
        Command::new(&self.program)
            .args(args)
            .envs(self.env())
            .output()
            .with_context(|| format!("running fusefs {args:?}"))
    }

    /// Runs `fusefs ARGS` and expects success; returns its standard output.
    pub fn fusefs(&self, args: &[&str]) -> Result<String> {
        let out = self.fusefs_raw(args)?;
        let (stdout, stderr) = (String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr));
        ensure!(out.status.success(), "fusefs {} failed: {stderr}{stdout}", args.join(" "));
        Ok(stdout.into_owned())
    }

    /// Output of `fusefs status`, whether it names faults or not.
    pub fn status(&self) -> Result<String> {
        Ok(String::from_utf8_lossy(&self.fusefs_raw(&["status"])?.stdout).into_owned())
    }

    /// The metanodes' log lines about write-behind operations for which a partition's reply differed from the mount's.
    pub fn differing_replies(&self) -> Vec<String> {
        let mut out = Vec::new();
        for node in &self.servers.metanodes {
            // A long log starts over.
            for log in [node.log().with_extension("log.old"), node.log().to_owned()] {
                let text = std::fs::read(log).unwrap_or_default();
                let lines = String::from_utf8_lossy(&text);
                out.extend(lines.lines().filter(|line| line.contains(OTHERWISE)).map(str::to_owned));
            }
        }
        out
    }

    /// Mounts `volume` as users do, with a journal and delegations, and returns the index in `clients`.
    pub fn mount(&mut self, volume: &str, options: &[&str]) -> Result<usize> {
        self.mount_supervised(volume, &[&["--no-protect"], options].concat(), &[])
    }

    /// Mounts `volume` with `--no-keeper`: one process without a journal or delegations, whose death ends the mount.
    pub fn mount_without_keeper(&mut self, volume: &str, options: &[&str]) -> Result<usize> {
        self.mount_as(volume, &[&["--no-keeper"], options].concat(), &[], false)
    }

    /// Mounts `volume` with keeper, supervisor and client, which inherit `env`.
    pub fn mount_supervised(&mut self, volume: &str, options: &[&str], env: &[(&str, &str)]) -> Result<usize> {
        let state = self._tmp.path().join(format!("state{}", self.clients.len())).display().to_string();
        let own = ["--state-dir", &state, "--journal-mib", TEST_JOURNAL_MIB];
        self.mount_as(volume, &[&own, options].concat(), env, true)
    }

    /// Directory of the journal of supervised mount `i`.
    pub fn state_dir(&self, i: usize) -> PathBuf {
        self._tmp.path().join(format!("state{i}"))
    }

    /// Scratch space of this deployment.
    pub fn tmp(&self) -> &Path {
        self._tmp.path()
    }

    /// The binary under test.
    pub fn program(&self) -> &Path {
        &self.program
    }

    /// Commands and new mounts run this binary from now on.
    pub fn set_program(&mut self, program: &Path) {
        self.program = program.into();
    }

    fn mount_as(&mut self, volume: &str, options: &[&str], env: &[(&str, &str)], supervised: bool) -> Result<usize> {
        let n = self.clients.len();
        let mountpoint = self._tmp.path().join(format!("mnt{n}"));
        std::fs::create_dir_all(&mountpoint)?;
        let mut args =
            vec!["mount".into(), volume.into(), mountpoint.display().to_string(), "--exit-with-parent".into()];
        args.extend(options.iter().map(|&option| option.to_owned()));
        let log = self.dir.root().join("log").join(format!("client-{n}.log"));
        let program = self.mount_program.as_ref().unwrap_or(&self.program);
        let mut child = Child::new(&format!("client-{n}"), program, args, None, &log)?;
        for (k, v) in self.env().iter().map(|(k, v)| (*k, v.as_str())).chain(env.iter().copied()) {
            child = child.env(k, v);
        }
        let child = self.mount_group.into_iter().fold(grouped(child, End::Clients), Child::group);
        let mut client = MountedClient { child, mountpoint, supervised };
        client.start()?;
        self.clients.push(client);
        Ok(n)
    }

    /// Mount point of client `i`.
    pub fn at(&self, i: usize) -> &Path {
        &self.clients[i].mountpoint
    }

    /// Kills all clients and servers, but not the store; returns how many of them were running.
    pub fn kill_everything(&mut self) -> usize {
        let clients = self.clients.iter_mut().map(MountedClient::kill).filter(|k| *k).count();
        clients + self.servers.kill_all()
    }

    /// Starts the servers and clients again with cold caches.
    pub fn restart_everything(&mut self) -> Result<()> {
        self.servers.start()?;
        self.clients.iter_mut().try_for_each(MountedClient::start)
    }
}

/// Objects of volumes in the bucket whose folder on disk is `root`; see [`Stack::objects`].
pub fn objects_in(root: &Path) -> Result<Vec<String>> {
    let mut out = Vec::new();
    let mut stack = vec![root.to_owned()];
    while let Some(dir) = stack.pop() {
        let entries = match std::fs::read_dir(&dir) {
            // The store removes a folder with its last object.
            Err(e) if e.kind() == std::io::ErrorKind::NotFound && dir != root => continue,
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            let path = entry.path();
            if entry.file_type()?.is_dir() {
                stack.push(path);
            } else {
                let name = path.strip_prefix(root)?.display().to_string();
                let own =
                    name.contains("marker") || name.starts_with("fusefs-probe/") || name.starts_with("fusefs-meta/");
                if !own && !name.starts_with('.') {
                    out.push(name);
                }
            }
        }
    }
    out.sort();
    Ok(out)
}

/// Drops the kernel's caches where we may.
pub fn drop_caches() {
    let _ = std::fs::write("/proc/sys/vm/drop_caches", "3");
}

impl MountedClient {
    /// Starts the client and waits until it has mounted the volume.
    pub fn start(&mut self) -> Result<()> {
        let mountpoint = self.mountpoint.clone();
        self.child.start()?;
        self.child.wait_for(|| is_mounted(&mountpoint))
    }
    /// The processes of a supervised mount that run now.
    pub fn processes(&self) -> Processes {
        dirs::find(&self.mountpoint).last().map(|d| processes(d)).unwrap_or_default()
    }
    /// The client that serves the mount. A new one may need a moment to be there.
    pub fn client(&self) -> Result<u32> {
        eventually(CLIENT_WITHIN, || Ok(self.processes().client.is_some())).context("no client serves the mount")?;
        self.processes().client.context("the client has just ended")
    }
    /// The three processes of a supervised mount, once it serves. The mount is there before its client.
    pub fn serving(&self) -> Result<Processes> {
        std::fs::File::open(&self.mountpoint).context("the mount does not serve")?;
        let is_whole = |p: Processes| p.supervisor.and(p.keeper).and(p.client).is_some();
        eventually(CLIENT_WITHIN, || Ok(is_whole(self.processes())))
            .context("a process of the mount does not start")?;
        Ok(self.processes())
    }
    /// Sends a signal to these processes of a mount, all three of which must run: SIGSTOP freezes it, as a paused
    /// machine or container does.
    pub fn signal(processes: &Processes, signal: Signal) -> Result<()> {
        let mut all = [processes.supervisor, processes.keeper, processes.client];
        if signal == Signal::SIGKILL {
            all.reverse(); // the kernel continues a stopped process whose group is orphaned by its parent's death
        }
        for pid in all {
            send_signal(Pid::from_raw(pid.context("a process of the mount is missing")? as i32), signal)?;
        }
        Ok(())
    }
    /// Kills all processes of the mount, then detaches the dead mount. Returns whether it was served.
    pub fn kill(&mut self) -> bool {
        let served = self.supervised && self.kill_family();
        let killed = self.child.kill();
        detach(&self.mountpoint);
        killed || served
    }
    /// Keeper and supervisor start each other again, so both are stopped before they are killed. Returns whether there
    /// was a client.
    fn kill_family(&self) -> bool {
        let mut served = false;
        for dir in dirs::find(&self.mountpoint) {
            let mut p = processes(&dir);
            // A frozen keeper or supervisor does not name the client, but the kernel knows who listens on its socket.
            p.client = p.client.or_else(|| {
                let socket = sys::connect_to(&dirs::client_socket(&dir)).ok()?;
                sys::peer(socket.as_fd()).ok().map(|(pid, _)| pid).filter(|pid| *pid != 0)
            });
            served |= p.client.or(p.supervisor).is_some();
            for signal in [Signal::SIGSTOP, Signal::SIGKILL] {
                for pid in [p.supervisor, p.keeper, p.client].into_iter().flatten() {
                    let _ = kill(Pid::from_raw(pid as i32), signal); // gone already
                }
            }
            let _ = std::fs::remove_dir_all(&dir); // only sockets without an owner
        }
        served
    }
    /// Stops the client, which must flush everything and unmount.
    pub fn stop(&mut self) -> Result<()> {
        match self.child.stop() {
            Some(status) if status.success() => {}
            other => bail!("{} ended with {other:?}: {}", self.child.name(), self.child.log_tail()),
        }
        ensure!(!is_mounted(&self.mountpoint), "{} is still mounted", self.mountpoint.display());
        Ok(())
    }
}

impl Drop for MountedClient {
    fn drop(&mut self) {
        self.kill();
        // A mount that was killed leaves the directory underneath unwritable.
        let _ = fusefs_mount_host::point::set_immutable(&self.mountpoint, false);
    }
}

/// Whether mountinfo names `path` as a fuse mount. Never touches the mount itself.
pub fn is_mounted(path: &Path) -> bool {
    let text = std::fs::read_to_string("/proc/thread-self/mountinfo").unwrap_or_default();
    text.lines().any(|l| l.split(' ').nth(4) == path.to_str() && l.contains(" - fuse"))
}

fn detach(path: &Path) {
    while is_mounted(path) {
        if Unmounter::new(path).detach().is_err() {
            return;
        }
    }
}

/// Polls `check` until it returns true or `limit` passes; the error says why the last call failed.
#[allow(clippy::disallowed_methods)] // another process has no event to wait for
pub fn eventually(limit: Duration, mut check: impl FnMut() -> Result<bool>) -> Result<()> {
    let start = std::time::Instant::now();
    loop {
        match check() {
            Ok(true) => return Ok(()),
            Ok(false) if start.elapsed() > limit => bail!("not true within {limit:?}"),
            Err(e) if start.elapsed() > limit => return Err(e.context(format!("not true within {limit:?}"))),
            _ => std::thread::sleep(Duration::from_millis(50)),
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn metanodes_log_wrong_answers_in_these_words() {
        assert!(include_str!("../../metanode/src/serve/write_behind.rs").contains(super::OTHERWISE));
    }
}
