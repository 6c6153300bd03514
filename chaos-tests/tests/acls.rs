//! Access control lists and flags of chattr(1) with the programs that users run, on two mounts of a volume.

#![cfg(target_os = "linux")]

use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    shell::sh,
    stack::{Stack, eventually},
    tree::{differences, manifest},
};
use fusefs_local_cluster::Shape;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};
use std::{
    fs::{self, Permissions},
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::Path,
    process::Command,
    time::Duration,
};

/// Numbers that no account has.
const USER: u32 = 1_999_996;
const OTHER: u32 = 1_999_997;
const SOON: Duration = Duration::from_secs(20);

/// A volume that is mounted twice, at places that ordinary users reach.
fn stack() -> Result<Stack> {
    fusefs_chaos_tests::needs::root("other users")?;
    let mut stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    fs::set_permissions(stack.tmp(), Permissions::from_mode(0o711))?;
    stack.fusefs(&["volume", "create", "acls"])?;
    for _ in 0..2 {
        stack.mount_supervised("acls", &["--no-protect"], &[])?;
    }
    Ok(stack)
}

/// Runs a script as root.
fn root(dir: &Path, script: &str) -> Result<String> {
    sh(dir, "sh", &["-ec", script])
}

/// Whether a script succeeds for this user.
fn may(uid: u32, dir: &Path, script: &str) -> Result<bool> {
    let id = uid.to_string();
    let mut user = Command::new("setpriv");
    user.args(["--reuid", &id, "--regid", &id, "--clear-groups", "--", "sh", "-ec", script]).current_dir(dir);
    Ok(user.output().context("running setpriv")?.status.success())
}

/// Kills the client of a mount. The next one takes over, and applications wait for it.
fn kill_client(stack: &Stack, mount: usize) -> Result<()> {
    Ok(kill(Pid::from_raw(stack.clients[mount].client()? as i32), Signal::SIGKILL)?)
}

/// Checks: SEMANTICS permissions.
#[test]
fn access_control_lists_hold_on_every_mount_and_new_files_get_them() -> Result<()> {
    let stack = stack()?;
    let (here, there) = (stack.at(0), stack.at(1));
    root(here, &format!("mkdir -m 750 shared; setfacl -m u:{USER}:rwx shared; setfacl -d -m u:{USER}:rwx shared"))?;
    kill_client(&stack, 0)?;
    root(here, "umask 077; echo one >shared/f; mkdir shared/d; mkfifo shared/p")?;
    let list = root(there, "getfacl -cnE shared/f")?;
    let expected = format!("user::rw-\nuser:{USER}:rwx\ngroup::r-x\nmask::rw-\nother::---");
    ensure!(list.trim() == expected, "the umask counts not: {list}");
    ensure!(root(there, "stat -c %a shared/f shared/d")? == "660\n770\n", "modes");

    ensure!(may(USER, there, "echo two >>shared/f; echo three >shared/d/g")?, "the list gives these rights");
    ensure!(!may(OTHER, there, "cat shared/f")?, "another user reads the file");
    let written = || Ok(root(here, "cat shared/f shared/d/g").is_ok_and(|text| text == "one\ntwo\nthree\n"));
    eventually(SOON, written).context("what the user has written")?;
    root(here, "chmod 640 shared/f")?;
    eventually(SOON, || Ok(!may(USER, there, "test -w shared/f")?)).context("chmod changes the mask")?;
    ensure!(may(USER, there, "cat shared/f")?, "the mask leaves the right to read");

    root(here, "cp -a shared copied; mkdir untarred; tar --acls -cf - -C shared . | tar --acls -xpf - -C untarred")?;
    root(here, "rsync -aA shared/ synced")?;
    let lists = |dir: &str| root(there, &format!("cd {dir}; getfacl -nE . f d d/g p"));
    for copy in ["copied", "untarred", "synced"] {
        ensure!(lists(copy)? == lists("shared")?, "{copy}: {}", lists(copy)?);
    }
    root(here, "setfacl -R -b copied")?;
    eventually(SOON, || Ok(root(there, "getfacl -R --skip-base copied")?.trim().is_empty()))?;
    eventually(SOON, || Ok(!may(USER, there, "ls copied/d")?)).context("rights of a list that is gone")
}

/// A tree with all that archives can keep. Its times are old ones: rsync compares whole seconds, and does not set the
/// time of a copy that it has made within the original's second.
const ORIGINAL: &str = "mkdir -p original/d; cd original; echo one >f; ln f d/hard; ln -s ../f d/soft; mkfifo p
    echo start >sparse; truncate -s 4M sparse; echo end >>sparse; seq 50000 >d/long; chown 7:8 d/long; chmod 4755 d/long
    setfattr -n user.a -v 1 f; setfattr -n user.empty d; setfattr -n trusted.b -v 0x00ff d/long
    setfacl -m u:1999996:rw,g:1999997:r f p; setfacl -d -m u:1999996:rx d
    touch -d '2001-02-03 04:05:06.123456789' . d p sparse d/long
    touch -hd '1969-02-03 04:05:06.789' d/soft f";

/// Checks: SEMANTICS posix.
#[test]
fn tar_and_rsync_bring_back_all_that_they_have_put_on_a_volume() -> Result<()> {
    const TAR: &str = "tar --xattrs --xattrs-include='*' --acls --sparse --numeric-owner --format=posix";
    let stack = stack()?;
    root(stack.tmp(), ORIGINAL)?;
    let original = stack.tmp().join("original");
    let attributes = |dir: &Path| root(dir, "find . | sort | xargs getfattr -h -d -e hex -m '^(user|trusted|system)'");
    let by_tar = format!("mkdir TO; {TAR} -cf - -C FROM . | {TAR} -xpf - -C TO");
    for (name, line) in [("tar", &*by_tar), ("rsync", "rsync -aHAXS --numeric-ids FROM/ TO")] {
        let (here, there, back) = (stack.at(0).join(name), stack.at(1).join(name), stack.tmp().join(name));
        for (from, to) in [(&original, &here), (&there, &back)] {
            let line = line.replace("FROM", "\"$0\"").replace("TO", "\"$1\"");
            sh(stack.tmp(), "sh", &["-ec", &line, &from.to_string_lossy(), &to.to_string_lossy()])?;
            root(to, "find . -type d -exec sync {} +")?; // until then another mount may see older times of directories
        }
        for copy in [&there, &back] {
            let different = differences(&manifest(&original)?, &manifest(copy)?);
            ensure!(different.is_empty(), "{}: {different:#?}", copy.display());
            ensure!(attributes(copy)? == attributes(&original)?, "{}: {}", copy.display(), attributes(copy)?);
            ensure!(fs::metadata(copy.join("sparse"))?.blocks() < 1000, "{}: the hole is filled", copy.display());
        }
    }
    Ok(())
}

/// Checks: SEMANTICS permissions.
#[test]
fn flags_of_chattr_hold_on_every_mount() -> Result<()> {
    let stack = stack()?;
    let (here, there) = (stack.at(0), stack.at(1));
    root(here, "echo one >fixed; echo one >log; mkdir dir; touch dir/f; chattr +i fixed dir; chattr +a log")?;
    kill_client(&stack, 0)?;
    for mount in [here, there] {
        for script in [
            "rm -f fixed",
            "mv fixed other",
            "ln fixed other",
            "chmod 600 fixed",
            "echo two >>fixed",
            "touch dir/g",
            "rm -f dir/f",
            "rm -f log",
            "echo two >log",
        ] {
            ensure!(root(mount, script).is_err(), "{script} at {}", mount.display());
        }
        root(mount, "echo more >>log")?;
    }
    ensure!(root(there, "cat fixed log")? == "one\none\nmore\nmore\n", "their contents");
    let shown = root(there, "lsattr -d fixed dir log")?;
    let flags: Vec<&str> = shown.lines().filter_map(|line| line.split_whitespace().next()).collect();
    let expected = [('i', 'a'), ('i', 'a'), ('a', 'i')];
    let right = flags.iter().zip(expected).all(|(flags, (has, not))| flags.contains(has) && !flags.contains(not));
    ensure!(flags.len() == 3 && right, "{shown}");
    ensure!(!may(USER, there, "chattr -i fixed")?, "only root may");
    ensure!(root(there, "chattr +c log").is_err(), "there is no compression");
    root(there, "chattr -i fixed dir; chattr -a log")?;
    root(here, "touch removed moved")?;
    let open = [fs::File::open(here.join("removed"))?, fs::File::open(here.join("moved"))?];
    root(here, "rm -r fixed dir log removed")?;
    eventually(SOON, || root(there, "mv moved away").map(|_| true))?;
    for file in open {
        ioctl_setflags(&file, IFlags::NODUMP).context("a file that has lost its name")?;
        ensure!(ioctl_getflags(&file)? == IFlags::NODUMP);
    }
    Ok(())
}
