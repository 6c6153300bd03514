//! Ordinary users of this machine, made for a test. They exist in a mount namespace of its own, which also has a usable
//! `/dev/fuse` and an `/etc/fuse.conf` that the test may change: no account, file or mount is left on the machine.

use crate::{
    csi::namespace::Namespace,
    stack::{self, eventually},
    versitygw,
};
use anyhow::{Context, Result, bail, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::{Gid, Pid, Uid, chown, setfsgid, setfsuid},
};
use std::{
    fs::{self, File, Permissions},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Output, Stdio},
    time::Duration,
};

/// First number of our users, far above those that accounts get.
const FIRST_UID: u32 = 2_000_000;
/// Most users of a single process.
const USERS: u32 = 8;
/// How long a program may take to get ready or to end.
const SOON: Duration = Duration::from_secs(60);

/// Does something in a thread that has the rights of this user on file systems, and of the group with this number.
pub fn as_user<T: Send>(uid: u32, act: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let begin = || {
        setfsgid(Gid::from_raw(uid));
        setfsuid(Uid::from_raw(uid));
        act()
    };
    std::thread::scope(|s| s.spawn(begin).join()).map_err(|_| anyhow::anyhow!("it panicked"))?
}

/// The namespace with its users. Their processes are killed when it is dropped.
pub struct UserMachine {
    users: Vec<(String, u32)>,
    space: Namespace,
    tmp: tempfile::TempDir,
}

/// A user of the machine. Group and user have the same number.
pub struct User<'a> {
    /// Number.
    pub uid: u32,
    /// Home directory, mode 0711.
    pub home: PathBuf,
    machine: &'a UserMachine,
}

/// A process of a user that runs in the background.
pub struct Running {
    child: Child,
    log: PathBuf,
}

impl UserMachine {
    /// Makes the users. Needs root. Tests that run at the same time must be different processes: the users' numbers
    /// come from the process id.
    pub fn new(names: &[&str]) -> Result<UserMachine> {
        ensure!(Uid::effective().is_root(), "making users for a test needs root");
        let tmp = stack::scratch()?;
        fs::set_permissions(tmp.path(), Permissions::from_mode(0o755))?;
        let first = FIRST_UID + std::process::id() % 1_000_000 * USERS;
        let users: Vec<_> = names.iter().map(|n| (*n).to_owned()).zip(first..).collect();
        let (etc, program) = (tmp.path().join("etc"), stack::program()?.canonicalize()?);
        fs::create_dir(&etc)?;
        for file in ["passwd", "group", "fuse.conf"] {
            let text = fs::read_to_string(Path::new("/etc").join(file)).unwrap_or_default();
            fs::write(etc.join(file), if file == "fuse.conf" { String::new() } else { text })?;
        }
        for (name, uid) in &users {
            let home = tmp.path().join(name);
            append(&etc.join("passwd"), &format!("{name}:x:{uid}:{uid}::{}:/bin/sh\n", home.display()))?;
            append(&etc.join("group"), &format!("{name}:x:{uid}:\n"))?;
            for (dir, mode) in [(home, 0o711), (tmp.path().join(format!("run-{uid}")), 0o700)] {
                fs::create_dir(&dir)?;
                fs::set_permissions(&dir, Permissions::from_mode(mode))?;
                chown(&dir, Some(Uid::from_raw(*uid)), Some(Gid::from_raw(*uid)))?;
            }
        }
        let mut script = format!(
            "cd '{}'; mkdir dev bin; touch /etc/fuse.conf; \
             for f in passwd group fuse.conf; do mount --bind etc/$f /etc/$f; done; \
             mount -t tmpfs -o mode=755 tmpfs dev; mknod -m 666 dev/fuse c 10 229; mount --bind dev/fuse /dev/fuse; \
             mount --bind '{}' bin",
            tmp.path().display(),
            program.parent().context("a program has a directory")?.display(),
        );
        if let Some(server) = versitygw::find() {
            script.push_str(&format!("; touch versitygw; mount --bind '{}' versitygw", server.display()));
        }
        Ok(UserMachine { users, space: Namespace::new(None, "private", &script)?, tmp })
    }

    /// User number `i` in the order of their names.
    pub fn user(&self, i: usize) -> User<'_> {
        let (name, uid) = &self.users[i];
        User { uid: *uid, home: self.tmp.path().join(name), machine: self }
    }

    /// Scratch space, which users see but cannot write.
    pub fn tmp(&self) -> &Path {
        self.tmp.path()
    }

    /// Runs a script as root in the users' namespace.
    pub fn root(&self, script: &str) -> Result<String> {
        let (good, said) = self.space.run(&["sh", "-c", script])?;
        ensure!(good, "{script}: {said}");
        Ok(said)
    }

    /// The `fusefs` binary as users find it.
    pub fn program(&self) -> Result<PathBuf> {
        let name = stack::program()?;
        Ok(self.tmp.path().join("bin").join(name.file_name().context("a program has a name")?))
    }

    /// Checks that nothing is mounted, that no process of the users runs, and that they have no files in /run, /var and
    /// /tmp.
    pub fn is_clean(&self) -> Result<()> {
        let mounts = self.space.mounts()?;
        ensure!(mounts.is_empty(), "still mounted: {mounts:?}");
        for (name, uid) in &self.users {
            eventually(SOON, || Ok(processes(*uid).is_empty()))
                .with_context(|| format!("processes of {name} are left: {:?}", processes(*uid)))?;
            let own = self.tmp.path().display();
            let find =
                format!("find /run /var /tmp -xdev -path '{own}' -prune -o -uid {uid} -print 2>/dev/null || true");
            let left = self.root(&find)?;
            ensure!(left.is_empty(), "files of {name} are left:\n{left}");
        }
        Ok(())
    }
}

impl Drop for UserMachine {
    fn drop(&mut self) {
        // Keepers and supervisors start each other again, so all are stopped first.
        for signal in [Signal::SIGSTOP, Signal::SIGKILL] {
            for (pid, _) in self.users.iter().flat_map(|(_, uid)| processes(*uid)) {
                let _ = kill(Pid::from_raw(pid as i32), signal); // it may have ended
            }
        }
    }
}

fn append(path: &Path, text: &str) -> Result<()> {
    use std::io::Write;
    Ok(File::options().append(true).open(path)?.write_all(text.as_bytes())?)
}

/// Number and command line of each process of a user, without zombies.
pub fn processes(uid: u32) -> Vec<(u32, String)> {
    let all = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = all.filter_map(|e| e.file_name().to_str()?.parse::<u32>().ok());
    pids.filter_map(|pid| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let owner = status.lines().find(|l| l.starts_with("Uid:"))?.split_whitespace().nth(1)?.parse::<u32>().ok()?;
        let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let line = String::from_utf8_lossy(&line).replace('\0', " ");
        (owner == uid && !line.is_empty()).then_some((pid, line))
    })
    .collect()
}

/// Whether a keeper has been handed its whole mount. The last thing that it gets is its supervisor's pidfd.
pub fn guards_supervisor(keeper: impl std::fmt::Display) -> bool {
    let mut descriptors = fs::read_dir(format!("/proc/{keeper}/fd")).into_iter().flatten().flatten();
    descriptors.any(|fd| fs::read_link(fd.path()).is_ok_and(|target| target.to_string_lossy().contains("pidfd")))
}

impl User<'_> {
    /// A program in the home directory with a login's environment.
    pub fn command(&self, program: impl AsRef<Path>, args: &[&str], env: &[(&str, &str)]) -> Command {
        let mut words = self.machine.space.enter();
        let uid = self.uid.to_string();
        words.extend(
            ["setpriv", "--reuid", &uid, "--regid", &uid, "--clear-groups", "--", "env", "-i"].map(String::from),
        );
        words.extend(["-C".into(), self.home.display().to_string(), format!("HOME={}", self.home.display())]);
        words.push(format!("XDG_RUNTIME_DIR={}", self.runtime().display()));
        words.push(format!("PATH={}", std::env::var("PATH").unwrap_or_default()));
        words.extend(env.iter().map(|(k, v)| format!("{k}={v}")));
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).arg(program.as_ref()).args(args).stdin(Stdio::null());
        command
    }

    /// The user's `XDG_RUNTIME_DIR`, which logind would remove at the end of the last login session.
    pub fn runtime(&self) -> PathBuf {
        self.machine.tmp.path().join(format!("run-{}", self.uid))
    }

    /// Runs a shell script and returns its output, also when it fails.
    pub fn try_sh(&self, script: &str) -> Result<Output> {
        Ok(self.command("sh", &["-c", script], &[]).output()?)
    }

    /// Runs a shell script that must succeed; returns its output.
    pub fn sh(&self, script: &str) -> Result<String> {
        expect(script, self.try_sh(script)?)
    }

    /// Runs a shell script that must fail; returns its output.
    pub fn sh_fails(&self, script: &str) -> Result<String> {
        let out = self.try_sh(script)?;
        ensure!(!out.status.success(), "{script} succeeded: {}", text(&out));
        Ok(text(&out))
    }

    /// Starts a program in the background; its messages go to a file.
    pub fn start(&self, program: impl AsRef<Path>, args: &[&str], env: &[(&str, &str)]) -> Result<Running> {
        let log = tempfile::Builder::new().prefix("log-").tempfile_in(self.machine.tmp.path())?;
        let (file, log) = log.keep()?;
        let child = self.command(program, args, env).stdout(file.try_clone()?).stderr(file).spawn()?;
        Ok(Running { child, log })
    }

    /// The process of this user whose command line contains `words`.
    pub fn process(&self, words: &str) -> Option<u32> {
        processes(self.uid).into_iter().find(|(_, line)| line.contains(words)).map(|(pid, _)| pid)
    }
}

/// Standard output and standard error of a program.
pub fn text(out: &Output) -> String {
    String::from_utf8_lossy(&[out.stdout.as_slice(), out.stderr.as_slice()].concat()).into_owned()
}

fn expect(what: &str, out: Output) -> Result<String> {
    ensure!(out.status.success(), "{what} ended with {}: {}", out.status, text(&out));
    Ok(text(&out))
}

impl Running {
    /// Output so far.
    pub fn said(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }
    /// Waits until the output contains `words`.
    pub fn wait_for(&mut self, words: &str) -> Result<()> {
        eventually(SOON, || {
            if self.said().contains(words) {
                return Ok(true);
            }
            ensure!(self.child.try_wait()?.is_none(), "it has ended");
            Ok(false)
        })
        .with_context(|| format!("waiting for {words:?}: {}", self.said()))
    }
    /// Sends a signal.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill(Pid::from_raw(self.child.id() as i32), signal)?)
    }
    /// Waits until the process ends; returns its status and its output.
    pub fn end(mut self) -> Result<(ExitStatus, String)> {
        let mut status = None;
        eventually(SOON, || {
            status = self.child.try_wait()?;
            Ok(status.is_some())
        })
        .with_context(|| format!("it does not end: {}", self.said()))?;
        match status {
            Some(status) => Ok((status, self.said())),
            None => bail!("no status"),
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill(); // it may have ended
        let _ = self.child.wait();
    }
}
