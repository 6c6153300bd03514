//! Mount flags, and the users that a mount shows, where they matter: at the kernel, with ordinary users beside root.

#![cfg(target_os = "linux")]

use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::stack::{Stack, eventually};
use fusefs_local_cluster::Shape;
use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt, chown},
    path::{Path, PathBuf},
    process::{Command, Output},
    time::Duration,
};

const VOLUME: &str = "flags";
/// Numbers that no account has.
const USER: u32 = 1_999_998;
const OTHER: u32 = 1_999_999;
const NOBODY: u32 = 65_534;
const SOON: Duration = Duration::from_secs(20);

/// A cluster with a volume, whose mount points ordinary users reach.
fn stack() -> Result<Stack> {
    fusefs_chaos_tests::needs::root("other users")?;
    let stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    fs::set_permissions(stack.tmp(), Permissions::from_mode(0o711))?;
    stack.fusefs(&["volume", "create", VOLUME])?;
    Ok(stack)
}

/// Ends with its test, also with one that fails: nothing must look for files in a mount without servers.
struct Mounted<'a> {
    stack: &'a Stack,
    point: PathBuf,
}

impl Drop for Mounted<'_> {
    fn drop(&mut self) {
        if let Err(e) = self.point.to_str().context("path").and_then(|p| self.stack.fusefs(&["umount", p])) {
            println!("unmounting {}: {e:#}", self.point.display());
        }
    }
}

impl std::ops::Deref for Mounted<'_> {
    type Target = Path;
    fn deref(&self) -> &Path {
        &self.point
    }
}

fn mount<'a>(stack: &'a Stack, name: &str, options: &[&str]) -> Result<Mounted<'a>> {
    let point = stack.tmp().join(name);
    fs::create_dir_all(&point)?;
    let words = ["mount", VOLUME, path(&point)?, "--background", "--journal-mib", "32", "--no-protect"];
    stack.fusefs(&[&words[..], options].concat())?;
    Ok(Mounted { stack, point })
}

fn path(point: &Path) -> Result<&str> {
    point.to_str().context("path")
}

/// Runs a script as an ordinary user.
fn run_as(uid: u32, script: &str) -> Result<Output> {
    let uid = uid.to_string();
    let user = ["--reuid", &uid, "--regid", &uid, "--clear-groups", "--", "sh", "-c", script];
    Command::new("setpriv").args(user).output().context("running setpriv")
}

fn errno<T>(result: io::Result<T>) -> Option<i32> {
    result.err().and_then(|e| e.raw_os_error())
}

/// Checks: SEMANTICS permissions.
#[test]
fn set_id_programs_and_devices_count_only_when_root_asks_for_them() -> Result<()> {
    let stack = stack()?;
    for (options, known, device) in [(&[][..], USER, false), (&["--suid", "--dev"][..], 0, true)] {
        let point = mount(&stack, "m", options)?;
        let (id, null) = (point.join("id"), point.join("null"));
        if !id.exists() {
            fs::copy("/usr/bin/id", &id)?;
            fs::set_permissions(&id, Permissions::from_mode(0o4755))?;
            let made = Command::new("mknod").args(["-m", "666", path(&null)?, "c", "1", "3"]).status()?;
            ensure!(made.success(), "mknod: {made}");
        }
        let said = run_as(USER, &format!("{} -u", id.display()))?;
        let said = String::from_utf8_lossy(&said.stdout).trim().to_owned();
        ensure!(said == known.to_string(), "{options:?}: a set-id program of root runs as {said}");
        let opened = run_as(USER, &format!("cat {}", null.display()))?.status.success();
        ensure!(opened == device, "{options:?}: the device could be opened: {opened}");
    }
    Ok(())
}

/// Checks: SEMANTICS set-id-bits.
#[test]
fn every_change_of_a_file_clears_the_privileges_that_another_mount_has_set() -> Result<()> {
    let stack = stack()?;
    let (here, there) = (mount(&stack, "here", &[])?, mount(&stack, "there", &[])?);
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("guest/privileges.py");
    let status = Command::new("python3").arg(script).args([&*here, &*there]).status()?;
    ensure!(status.success(), "privileges.py: {status}");
    Ok(())
}

/// Checks: SEMANTICS permissions.
#[test]
fn squashed_root_has_the_rights_of_an_ordinary_user() -> Result<()> {
    let stack = stack()?;
    let usual = mount(&stack, "usual", &[])?;
    fs::write(usual.join("secret"), "s")?;
    fs::set_permissions(usual.join("secret"), Permissions::from_mode(0o600))?;
    fs::create_dir(usual.join("open"))?;
    fs::set_permissions(usual.join("open"), Permissions::from_mode(0o1777))?;
    fs::write(usual.join("open/theirs"), "t")?;
    // Not a sticky one: with fs.protected_regular=2 the kernel takes what squashed root makes there for another user's.
    fs::create_dir(usual.join("public"))?;
    fs::set_permissions(usual.join("public"), Permissions::from_mode(0o777))?;

    let squashed = mount(&stack, "squashed", &["--squash", "root"])?;
    let (secret, own) = (squashed.join("secret"), squashed.join("public/own"));
    ensure!(errno(fs::read(&secret)) == Some(libc::EACCES), "it reads what only root may read");
    ensure!(errno(fs::write(squashed.join("new"), "")) == Some(libc::EACCES), "it writes into a directory of root");
    ensure!(errno(fs::remove_file(squashed.join("open/theirs"))) == Some(libc::EPERM), "it removes files of others");
    ensure!(errno(chown(&secret, Some(USER), None)) == Some(libc::EPERM), "it gives files of others away");
    fs::write(&own, "o")?;
    fs::set_permissions(&own, Permissions::from_mode(0o640))?;
    ensure!(fs::read(&own)? == b"o" && fs::metadata(&own)?.uid() == NOBODY, "its own files belong to another user");
    Ok(())
}

/// Checks: SEMANTICS permissions.
#[test]
fn a_mount_for_one_user_shows_all_files_as_theirs() -> Result<()> {
    let stack = stack()?;
    let usual = mount(&stack, "usual", &[])?;
    fs::write(usual.join("of-root"), "r")?;
    fs::set_permissions(usual.join("of-root"), Permissions::from_mode(0o644))?;

    let number = USER.to_string();
    let options = ["--squash", "all", "--uid", &number, "--gid", &number, "--umask", "077"];
    let single = mount(&stack, "single", &options)?;
    let shown = fs::metadata(single.join("of-root"))?;
    ensure!((shown.uid(), shown.gid(), shown.mode() & 0o7777) == (USER, USER, 0o600), "{shown:?}");
    let script = "echo w >>of-root && echo n >new && chmod 644 new && touch -d 2020-01-01 new";
    let out = run_as(USER, &format!("cd {} && {script}", path(&single)?))?;
    ensure!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    let read = run_as(OTHER, &format!("cat {}/of-root", path(&single)?))?;
    ensure!(!read.status.success(), "another user reads it despite the umask");
    fs::write(single.join("by-root"), "b")?;

    let owner = |name: &str| fs::metadata(usual.join(name)).map(|m| m.uid()).ok();
    eventually(SOON, || Ok(owner("new") == Some(USER) && owner("by-root") == Some(USER)))
        .context("what is made there belongs to that user everywhere")?;
    ensure!(owner("of-root") == Some(0), "what was there keeps its owner");
    Ok(())
}
