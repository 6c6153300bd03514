//! What revoking a token, its expiry and the deletion of its volume do to mounts.

use super::*;
use fusefs_chaos_tests::{
    remount::{Remounts, compare},
    replay::proxy::GateMode,
    secrets::replace,
    shell::sh,
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs::File,
    io::{ErrorKind, Write},
    os::unix::fs::PermissionsExt,
    path::PathBuf,
};

fn token_file(stack: &Stack) -> PathBuf {
    stack.tmp().join("home.token")
}

/// Puts a new token of the volume into the token file, and returns its ID.
fn issue(stack: &Stack, name: &str) -> Result<String> {
    let made = json(stack, &format!("token create {name} --role volume --volume home"))?;
    replace(&token_file(stack), made["secret"].as_str().context("no secret")?)?;
    Ok(made["token"].as_str().context("no ID")?.to_owned())
}

fn mount(stack: &mut Stack, volume: &str) -> Result<usize> {
    let mount = stack.mount(volume, &["--token-file", &token_file(stack).display().to_string()])?;
    stack.clients[mount].serving()?;
    Ok(mount)
}

/// Creates, writes and syncs files until a call fails or `is_done`.
#[allow(clippy::disallowed_methods)] // a real deadline, against hangs
fn work(dir: &std::path::Path, is_done: impl Fn() -> bool) -> std::io::Result<()> {
    let deadline = std::time::Instant::now() + SOON;
    for number in (0u64..).take_while(|_| !is_done() && std::time::Instant::now() < deadline) {
        let mut file = File::create(dir.join(format!("work{number}")))?;
        file.write_all(b"some bytes")?;
        file.sync_all()?;
    }
    Ok(())
}

/// Checks: PROTOCOL 50; SEMANTICS token-scope.
#[test]
fn a_revoked_mount_fails_and_resumes_with_its_unsent_data() -> Result<()> {
    let mut all = Remounts::start(&["home"])?;
    let id = issue(&all.stack, "farm")?;
    // Each process that this test starts flushes the open files.
    let file = token_file(&all.stack).display().to_string();
    all.stack.mount("home", &["--token-file", &file, "--close-timeout", "1"])?;
    all.stack.mount("home", &[])?;
    let (stack, root) = (&all.stack, all.stack.at(0));
    let unsent = all.write_open(root, &["a", "b"], 1)?;
    let (revoked, worked) = std::thread::scope(|scope| {
        let worker = scope.spawn(|| work(root, || false));
        (run(stack, &format!("token revoke {id}")), worker.join())
    });
    ensure!(worked.is_ok_and(|worked| worked.is_err()), "the mount works on");
    ensure!(revoked?.contains("is suspended"));
    all.gate.set(GateMode::Open);
    let is_denied = || Ok(File::open(root.join("a")).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied));
    ensure!(is_denied()? && unsent[0].sync_all().is_err());
    let listed = run(stack, "session list")?;
    ensure!(listed.lines().any(|line| line.contains("suspended") && line.contains(&format!("{id} farm"))), "{listed}");
    soon_says(stack, "status", "its access token was revoked")?;

    kill(Pid::from_raw(stack.clients[0].client()? as i32), Signal::SIGKILL)?;
    eventually(SOON, is_denied).context("a restarted client has access again")?;
    issue(stack, "next")?;
    eventually(SOON, || Ok(File::open(root.join("a")).is_ok()))?;
    unsent.iter().try_for_each(File::sync_all)?;
    compare(stack.at(1), &["a", "b"], 1)?;
    ensure!(json(stack, "session list")?.as_array().map(Vec::len) == Some(2), "it has opened another session");
    Ok(())
}

/// The client is stopped, so it learns nothing from the masters.
/// Checks: SEMANTICS token-scope.
#[test]
fn partitions_refuse_a_revoked_mount_while_the_masters_are_down() -> Result<()> {
    let mut stack = Stack::start(ONE)?;
    run(&stack, "volume create home")?;
    let id = issue(&stack, "farm")?;
    let file = token_file(&stack).display().to_string();
    stack.mount_without_keeper("home", &["--token-file", &file, "--io-timeout", "5"])?;
    stack.mount("home", &[])?;
    for mount in [0, 1] {
        File::create(stack.at(mount).join(mount.to_string()))?.sync_all()?;
    }
    stack.clients[0].child.signal(Signal::SIGSTOP)?;
    let revoked = run(&stack, &format!("token revoke {id}"));
    stack.servers.masters[0].kill();
    stack.clients[0].child.signal(Signal::SIGCONT)?;
    revoked?;
    ensure!(File::create(stack.at(0).join("late")).is_err(), "the partition serves the revoked mount");
    File::create(stack.at(1).join("other"))?.sync_all()?;
    stack.servers.masters[0].start()
}

/// Checks: SEMANTICS rotation.
#[test]
fn replacing_the_file_and_then_revoking_interrupts_nothing() -> Result<()> {
    let mut stack = Stack::start(ONE)?;
    run(&stack, "volume create home")?;
    let first = issue(&stack, "first")?;
    mount(&mut stack, "home")?;
    let stack = &stack;
    std::thread::scope(|scope| {
        let operator = scope.spawn(|| {
            let second = issue(stack, "second")?;
            run(stack, &format!("token revoke {first}"))?;
            soon_says(stack, "session list", &format!("{second} second"))?;
            // Without a revocation, the mount presents it with its next renewal.
            let third = issue(stack, "third")?;
            soon_says(stack, "session list", &format!("{third} third"))?;
            ensure!(!run(stack, &format!("token revoke {second}"))?.contains("suspended"));
            Ok(())
        });
        work(stack.at(0), || operator.is_finished())?;
        operator.join().map_err(|_| anyhow::anyhow!("a panic"))?
    })
}

/// Checks: SEMANTICS token-scope.
#[test]
fn a_token_follows_its_volume_through_undeletions_and_opens_no_namesake() -> Result<()> {
    let mut stack = Stack::start(ONE)?;
    run(&stack, "volume create home")?;
    issue(&stack, "farm")?;
    let first = mount(&mut stack, "home")?;
    fs::write(stack.at(first).join("file"), "kept")?;
    stack.clients[first].stop()?;
    let point = stack.tmp().join("point");
    fs::create_dir(&point)?;
    let rest = format!("{} --background --no-keeper --token-file {}", point.display(), token_file(&stack).display());
    for name in ["home", "old"] {
        run(&stack, "volume delete home --yes")?;
        if name == "old" {
            run(&stack, "volume create home")?;
        }
        ensure!(json(&stack, "token list")?[0]["trouble"] == "its volume was deleted");
        fails_with(&stack, &format!("mount home {rest}"), "the volume of this access token was deleted")?;
        run(&stack, &format!("volume undelete home --as {name}"))?;
        let mount = mount(&mut stack, name)?;
        ensure!(fs::read(stack.at(mount).join("file"))? == b"kept");
        stack.clients[mount].stop()?;
        let listed = json(&stack, "token list")?;
        ensure!(listed[0]["trouble"] == "" && listed[0]["volume"] == name, "{listed}");
    }
    fails_with(&stack, &format!("mount home {rest}"), "is for another volume")
}

#[test]
fn a_token_that_is_written_to_a_file_is_private() -> Result<()> {
    let stack = Stack::start(ONE)?;
    let [(_, master), (_, token)] = stack.env();
    let create = format!("{} token create jane --role operator", stack.program().display());
    let line = format!("umask 022; {create} --master {master} --token-file {token} >jane.token");
    sh(stack.tmp(), "sh", &["-ec", &line])?;
    let file = stack.tmp().join("jane.token");
    ensure!(fs::metadata(&file)?.permissions().mode() & 0o777 == 0o600);
    run(&stack, &format!("volume list --token-file {}", file.display())).map(drop)
}
