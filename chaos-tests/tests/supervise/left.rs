//! Nothing that was acknowledged is left behind in a journal, wherever it lies and whatever is mounted next.

use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    remount::{Remounts, compare, content},
    replay::proxy::GateMode,
    stack::{MountedClient, eventually},
};
use fusefs_mount_host::{
    dirs::{self, places},
    point::Unmounter,
};
use nix::sys::signal::Signal;
use std::{fs, io::Write, path::Path, time::Duration};

const FILES: &[&str] = &["a", "b", "c"];
const SOON: Duration = Duration::from_secs(20);

/// `umount M; fusefs mount V M` at once.
/// Checks: SEMANTICS journal-replay.
#[test]
fn a_mount_waits_for_an_earlier_one_that_still_writes() -> Result<()> {
    let mut all = Remounts::start(&["again"])?;
    let point = all.point("m")?;
    all.mount("again", &point, &["--close-timeout", "1"])?;
    // Each close fails after a second and leaves its bytes to the journal.
    drop(all.write_open(&point, FILES, 1)?);
    eventually(SOON, || Ok(Unmounter::new(&point).unmount().is_ok()))?;
    ensure!(dirs::must_wait(&point, None), "the earlier mount has nothing to write: this proves nothing");
    let said = std::thread::scope(|scope| -> Result<String> {
        let next = scope.spawn(|| all.mount("again", &point, &[]));
        eventually(SOON, || Ok(next.is_finished() || all.gate.refused() > 3))?;
        ensure!(!next.is_finished(), "it did not wait");
        all.gate.set(GateMode::Open);
        next.join().map_err(|_| anyhow::anyhow!("a panic"))?
    })?;
    ensure!(said.contains("still writes its last data"), "{said}");
    compare(&point, FILES, 1)?;
    all.stack.fusefs(&["umount", point.to_str().context("path")?])?;
    ensure!(!dirs::default_state(&point)?.join("journal.0").exists(), "a journal is left");
    Ok(())
}

/// The kernel resumes a stopped client when its parent dies. An adopted client is not the supervisor's child, so it
/// stays frozen, with the journal's lock, unless it is killed itself.
#[test]
fn a_frozen_mount_that_was_adopted_is_killed_whole_and_mounted_again() -> Result<()> {
    let mut stack = super::stack("adopted", &[], &[])?;
    fs::write(stack.at(0).join("file"), "kept")?;
    let mount = &mut stack.clients[0];
    let first = mount.serving()?;
    super::sigkill(first.supervisor)?;
    eventually(SOON, || Ok(mount.serving()?.supervisor != first.supervisor))?;
    let adopted = mount.serving()?;
    ensure!(adopted.client == first.client, "the client was not adopted");
    MountedClient::signal(&adopted, Signal::SIGSTOP)?;
    ensure!(mount.kill());
    eventually(SOON, || Ok(!adopted.client.is_some_and(super::runs))).context("the frozen client is left")?;
    mount.start()?;
    ensure!(fs::read_to_string(mount.mountpoint.join("file"))? == "kept");
    Ok(())
}

/// A mount is killed with data that is in its journal only; the next one has another mount point or state directory.
/// Checks: SEMANTICS journal-replay.
#[test]
fn a_journal_is_found_wherever_it_lies() -> Result<()> {
    let mut all = Remounts::start(&["found", "other"])?;
    let (a, b) = (all.point("a")?, all.point("b")?);
    let elsewhere = all.stack.tmp().join("elsewhere").display().to_string();
    let moved = ["--state-dir", elsewhere.as_str()];
    let ways: [(&str, &Path, &[&str], &Path, &[&str]); 5] = [
        ("another mount point", &a, &[], &b, &[]),
        ("the state directory was moved", &a, &[], &a, &moved),
        ("the state directory was moved back", &a, &moved, &a, &[]),
        ("both", &a, &moved, &b, &[]),
        ("without a journal of its own", &a, &[], &b, &["--no-keeper"]),
    ];
    for (seed, (way, first, options, second, others)) in (1..).zip(ways) {
        all.gate.set(GateMode::Open);
        all.mount("found", first, options).context(way)?;
        let files = all.write_open(first, FILES, seed)?;
        all.kill(first)?;
        drop(files);
        all.gate.set(GateMode::Open);
        let said = all.mount("found", second, others).context(way)?;
        compare(second, FILES, seed).with_context(|| format!("{way}: {said}"))?;
        ensure!(said.contains("had left in"), "{way}: it does not say what it found: {said}");
        all.stack.fusefs(&["umount", second.to_str().context("path")?])?;
        detach(first);
    }
    // Another volume gets the mount point first, and cannot write the journal.
    all.mount("found", &a, &[])?;
    let files = all.write_open(&a, FILES, 9)?;
    all.kill(&a)?;
    drop(files);
    all.gate.set(GateMode::Open);
    let said = all.mount("other", &a, &[])?;
    ensure!(said.contains("could not be written to this volume"), "{said}");
    ensure!(fs::read_dir(&a)?.next().is_none(), "the other volume got files");
    all.mount("found", &b, &[])?;
    compare(&b, FILES, 9)
}

/// A detached mount that is still in use keeps its state directory, so the next mount at the same place has another.
/// Checks: SEMANTICS journal-replay.
#[test]
fn a_journal_of_a_second_mount_at_one_place_is_found() -> Result<()> {
    let mut all = Remounts::start(&["second"])?;
    let point = all.point("m")?;
    all.mount("second", &point, &[])?;
    let held = fs::File::create(point.join("held"))?;
    all.stack.fusefs(&["umount", "--lazy", point.to_str().context("path")?])?;
    all.mount("second", &point, &[])?;
    ensure!(dirs::find(&point).len() == 2, "two mounts");
    let files = all.write_open(&point, FILES, 1)?;
    all.kill(&point)?;
    drop((files, held));
    all.gate.set(GateMode::Open);
    all.mount("second", &point, &[])?;
    compare(&point, FILES, 1)
}

/// A mount that fails leaves the journal to the next one.
/// Checks: SEMANTICS journal-replay.
#[test]
fn a_failed_mount_leaves_the_journal_alone() -> Result<()> {
    let mut all = Remounts::start(&["failed"])?;
    let point = all.point("m")?;
    all.mount("failed", &point, &[])?;
    let files = all.write_open(&point, FILES, 1)?;
    all.kill(&point)?;
    drop(files);
    all.gate.set(GateMode::Open);
    let wrong = all.stack.tmp().join("wrong-token");
    fs::write(&wrong, "0123456789abcdef0123456789abcdef")?;
    let (mounted, said) = all.try_mount("failed", &point, &["--token-file", wrong.to_str().context("path")?])?;
    ensure!(!mounted, "{said}");
    all.mount("failed", &point, &[])?;
    compare(&point, FILES, 1)
}

/// Two mounts of one volume: what the living one wrote after the death of the other is newer.
/// Checks: SEMANTICS journal-replay.
#[test]
fn a_dead_mounts_bytes_never_replace_what_another_mount_wrote_since() -> Result<()> {
    let mut all = Remounts::start(&["two"])?;
    let (a, b, c) = (all.point("a")?, all.point("b")?, all.point("c")?);
    all.mount("two", &a, &["--no-delegations"])?; // a wait for its directory would evict it
    all.mount("two", &b, &[])?;
    let files = all.write_open(&a, FILES, 1)?;
    all.kill(&a)?;
    drop(files);
    all.gate.set(GateMode::Open);
    let mut newer = fs::File::create(b.join("b"))?;
    newer.write_all(&content("b", 2))?;
    newer.sync_all()?;
    let said = all.mount("two", &c, &[])?;
    compare(&c, &["a", "c"], 1)?;
    compare(&c, &["b"], 2).with_context(|| said.clone())?;
    ensure!(said.contains("see: fusefs journal list"), "{said}");
    let parked: Vec<_> = places::journals().into_iter().filter(|d| places::is_parked(d)).collect();
    ensure!(parked.iter().any(|d| said.contains(&d.display().to_string())), "{parked:?}: {said}");
    ensure!(dirs::find(&b).len() == 1, "the living mount was not touched");
    Ok(())
}

fn detach(point: &Path) {
    while fusefs_chaos_tests::stack::is_mounted(point) && Unmounter::new(point).detach().is_ok() {}
}
