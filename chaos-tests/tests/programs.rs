//! Programs that users run on a volume, each as it comes. They take minutes and fetch packages, so they run only where
//! `FUSEFS_PROGRAM_SECONDS` says for how long those run that have no end of their own. `scripts/test --soak` sets it.

#![cfg(target_os = "linux")]

use crate::{close_journal, odd::replace_client};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    shell::sh,
    stack::{Stack, eventually},
};
use fusefs_local_cluster::Shape;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs::{self, File, Permissions},
    os::unix::fs::{PermissionsExt, chown},
    path::Path,
    process::{Child, Command},
    time::Duration,
};

const SOON: Duration = Duration::from_secs(120);

/// Runs a test with the seconds that it has, on a volume that is mounted twice. The volume must be sound afterwards.
/// The test runs with the default options, and again with `--close journal`.
fn on_volume(test: impl Fn(&Stack, u64, HandOver<'_>) -> Result<()>) -> Result<()> {
    on_volume_with(&[], &test)?;
    on_volume_with(&close_journal::OPTIONS, &test).context("with --close journal")
}

/// To be called before the second mount reads what the first has written.
type HandOver<'a> = &'a dyn Fn() -> Result<()>;

fn on_volume_with(options: &[&str], test: &impl Fn(&Stack, u64, HandOver<'_>) -> Result<()>) -> Result<()> {
    let seconds = std::env::var("FUSEFS_PROGRAM_SECONDS").unwrap_or_else(|_| "120".into());
    let mut stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    fs::set_permissions(stack.tmp(), Permissions::from_mode(0o755))?;
    stack.fusefs(&["volume", "create", "programs"])?;
    for _ in 0..2 {
        stack.mount("programs", options)?;
    }
    let hand_over = || if options.is_empty() { Ok(()) } else { close_journal::commit_closed(stack.at(0)) };
    test(&stack, seconds.parse().context("FUSEFS_PROGRAM_SECONDS")?, &hand_over)?;
    eventually(SOON, || stack.fusefs(&["fsck", "programs"]).map(|_| true))
}

fn script(dir: &Path, text: &str) -> Result<String> {
    sh(dir, "sh", &["-ec", text])
}

/// PostgreSQL does not run as root, and wants a user with a name.
const AS_NOBODY: [&str; 6] = ["--reuid", "65534", "--regid", "65534", "--clear-groups", "--"];

fn as_nobody(dir: &Path, line: &str) -> Result<String> {
    sh(dir, "setpriv", &[&AS_NOBODY[..], &["sh", "-ec", line]].concat())
}

/// A server that listens at a socket in a directory, and at no port.
struct Postgres<'a> {
    server: Child,
    socket: &'a Path,
}

impl<'a> Postgres<'a> {
    fn start(data: &Path, socket: &'a Path) -> Result<Postgres<'a>> {
        let mut command = Command::new("setpriv");
        command.args(AS_NOBODY).args(["postgres", "-c", "listen_addresses=", "-c", "shared_buffers=8MB", "-D"]);
        command.arg(data).arg("-k").arg(socket).current_dir(socket).stderr(File::create(socket.join("log"))?);
        let postgres = Postgres { server: command.spawn().context("starting postgres")?, socket };
        eventually(SOON, || postgres.ask("SELECT 1").map(|_| true)).with_context(|| postgres.log())?;
        Ok(postgres)
    }
    fn run(&self, line: &str) -> Result<String> {
        as_nobody(self.socket, &format!("export PGHOST=$PWD PGDATABASE=postgres; {line}"))
    }
    fn ask(&self, query: &str) -> Result<u64> {
        let reply = self.run(&format!("psql -XAtc '{query}'"))?;
        reply.trim().parse().context(reply)
    }
    fn log(&self) -> String {
        fs::read_to_string(self.socket.join("log")).unwrap_or_default()
    }
    /// Ends it in order. It must have seen no error.
    fn stop(mut self) -> Result<()> {
        kill(Pid::from_raw(i32::try_from(self.server.id())?), Signal::SIGINT)?;
        let (ended, log) = (self.server.wait()?, self.log());
        ensure!(ended.success() && !["ERROR", "WARNING", "PANIC"].iter().any(|word| log.contains(word)), "{log}");
        Ok(())
    }
}

impl Drop for Postgres<'_> {
    fn drop(&mut self) {
        if matches!(self.server.try_wait(), Ok(None)) {
            // Unlike SIGKILL, this ends its children, too.
            let _ = kill(Pid::from_raw(self.server.id() as i32), Signal::SIGQUIT);
            let _ = self.server.wait();
        }
    }
}

/// Checks: SEMANTICS posix.
#[test]
#[ignore = "soak: runs a third-party program at length"]
fn postgresql_notices_no_kill_of_the_client() -> Result<()> {
    const DONE: &str = "SELECT count(*) FROM pgbench_history";
    const BALANCED: &str = "SELECT count(DISTINCT s) FROM (SELECT sum(abalance) s FROM pgbench_accounts \
        UNION ALL SELECT sum(bbalance) FROM pgbench_branches UNION ALL SELECT sum(delta) FROM pgbench_history) sums";
    on_volume(|stack, seconds, hand_over| {
        let (data, socket) = (stack.at(0).join("data"), stack.tmp().join("socket"));
        for dir in [&data, &socket] {
            fs::create_dir(dir)?;
            chown(dir, Some(65534), Some(65534))?;
        }
        as_nobody(&data, "initdb --data-checksums --no-locale -A trust -D $PWD")?;
        let postgres = Postgres::start(&data, &socket)?;
        postgres.run("pgbench --initialize --quiet --scale 2")?;
        let mut kills = 0;
        let said = std::thread::scope(|s| {
            let bench = s.spawn(|| postgres.run(&format!("pgbench --no-vacuum --client 4 --time {seconds}")));
            while !bench.is_finished() {
                let before = postgres.ask(DONE)?;
                eventually(SOON, || Ok(bench.is_finished() || postgres.ask(DONE)? > before + 50))?;
                kills += u32::from(!bench.is_finished());
                replace_client(stack, 0)?;
            }
            bench.join().map_err(|_| anyhow::anyhow!("the thread of pgbench panicked"))?
        })?;
        let done = postgres.ask(DONE)?;
        println!("{done} transactions, {kills} kills of the client");
        ensure!(kills > 0 && said.contains(&format!("actually processed: {done}\n")), "{said}");
        postgres.stop()?;
        hand_over()?;

        let data = stack.at(1).join("data");
        as_nobody(&data, "pg_checksums --check -D $PWD")?;
        let postgres = Postgres::start(&data, &socket)?;
        ensure!((postgres.ask(DONE)?, postgres.ask(BALANCED)?) == (done, 1), "on the other mount");
        postgres.stop()
    })
}

/// Checks: SEMANTICS posix.
#[test]
#[ignore = "soak: runs a third-party program at length"]
fn npm_installs_what_it_installs_locally() -> Result<()> {
    const INSTALL: &str = "mkdir app; cd app; echo {} >package.json
        npm install --cache ../cache --ignore-scripts --no-audit --no-fund --silent express@4.21.2 lodash@4.17.21";
    on_volume(|stack, _, hand_over| {
        script(stack.at(0), INSTALL)?;
        hand_over()?;
        script(stack.tmp(), INSTALL)?;
        let local = stack.tmp().join("app").display().to_string();
        sh(stack.at(1), "diff", &["-r", "app", &local])?;
        // Not --offline: behind some mirrors npm has to ask where a package is, on any file system.
        let again = "cd app; npm ci --cache ../cache --prefer-offline --ignore-scripts --no-audit --no-fund
            node -e 'require(\"express\")'";
        script(stack.at(1), again).map(drop)
    })
}

/// Checks: SEMANTICS posix.
#[test]
#[ignore = "soak: runs a third-party program at length"]
fn pip_installs_files_with_the_checksums_of_their_packages() -> Result<()> {
    const VERIFY: &str = "
import base64, hashlib, importlib.metadata, pygments.lexers, requests
# Debian's own pip has a file that differs from its list.
packages = [package for package in importlib.metadata.distributions() if package.name != 'pip']
files = [f for package in packages for f in package.files if f.hash]
for f in files:
    found = base64.urlsafe_b64encode(hashlib.new(f.hash.mode, f.read_binary()).digest()).rstrip(b'=')
    assert found.decode() == f.hash.value, f
assert len(files) > 400, len(files)
";
    on_volume(|stack, _, hand_over| {
        let install = "mkdir tmp; python3 -m venv env
            TMPDIR=$PWD/tmp env/bin/pip install --quiet --cache-dir cache requests==2.32.3 pygments==2.18.0";
        script(stack.at(0), install)?;
        hand_over()?;
        sh(stack.at(1), "env", &["env/bin/python", "-c", VERIFY]).map(drop)
    })
}

/// Checks: SEMANTICS posix.
#[test]
#[ignore = "soak: runs a third-party program at length"]
fn dbench_finds_no_error() -> Result<()> {
    on_volume(|stack, seconds, _| {
        let said = script(stack.at(0), &format!("dbench --xattr --directory . --timelimit {seconds} 4 2>&1"))?;
        // dbench takes the semaphore ID 0, the first after a boot, for an error, and then uses the semaphore.
        let said = said.replace("failed to create barrier semaphore", "");
        // It goes on after some calls that have ended otherwise than in its recording.
        let is_sound = !["ERROR", "failed", "expected"].iter().any(|word| said.contains(word));
        ensure!(is_sound, "{said}");
        println!("{}", said.lines().find(|line| line.starts_with("Throughput")).context(said.clone())?);
        Ok(())
    })
}

/// Those of stress-ng's class `filesystem` that work in the directory that they are given. The others work on /proc,
/// /dev, descriptors, or on all mounts and caches of the machine. Then the class `io`, as far as it is about files.
const STRESSORS: &str = "access chattr chdir chmod chown copy-file dentry dir dirdeep dirmany dnotify fallocate fcntl \
    file-ioctl filename flock fpunch fsize hdd inode-flags inotify ioprio lease link locka lockf lockofd mknod open \
    rename symlink sync-file touch utime xattr aio aiol readahead revio seek";
/// Their files have a gigabyte otherwise.
const SIZES: &str = "--hdd-bytes 16M --fallocate-bytes 16M --copy-file-bytes 128M --sync-file-bytes 16M \
    --readahead-bytes 16M --revio-bytes 16M --seek-size 16M --chdir-dirs 64 --dir-dirs 64";

/// Checks: SEMANTICS posix.
#[test]
#[ignore = "soak: runs a third-party program at length"]
fn stress_ng_verifies_what_it_does() -> Result<()> {
    on_volume(|stack, seconds, _| {
        for stressor in STRESSORS.split_whitespace() {
            let each = seconds.div_ceil(10);
            let said = script(stack.at(0), &format!("stress-ng --{stressor} 2 --verify -t {each} {SIZES} 2>&1"))?;
            // For some errors it only prints a message.
            ensure!(!["fail:", "Stale", "Input/output"].iter().any(|word| said.contains(word)), "{said}");
        }
        Ok(())
    })
}

/// Checks: SEMANTICS posix.
#[test]
#[ignore = "soak: runs a third-party program at length"]
fn what_is_written_through_io_uring_is_read_on_another_mount() -> Result<()> {
    on_volume(|stack, _, hand_over| {
        for direct in [0, 1] {
            let job = format!(
                "fio --name ring{direct} --ioengine io_uring --iodepth 16 --direct {direct} --rw randwrite --size 32M \
                 --bsrange 4k-128k --fsync 64 --verify crc32c --verify_state_save 0"
            );
            script(stack.at(0), &job)?;
            hand_over()?;
            script(stack.at(1), &format!("{job} --verify_only"))?;
        }
        Ok(())
    })
}
