//! A killed mount's journal never replaces what another machine has written since, and is replayed otherwise.

use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    remount::Remounts,
    replay::{nemesis::pause, proxy::GateMode},
    stack::{MountedClient, eventually},
};
use fusefs_data_path::journal::inspect;
use fusefs_mount_host::dirs::places;
use nix::sys::signal::Signal;
use std::{
    fs::{self, File},
    io::Write,
    os::unix::fs::{FileExt, PermissionsExt},
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

const SOON: Duration = Duration::from_secs(20);
/// So many bytes need the object store.
const LARGE: usize = 300_000;

/// Two mounts that cannot see each other's journals, and files of 8 KiB that the second has created.
fn two_machines(names: &[&str]) -> Result<(Remounts, PathBuf, PathBuf)> {
    let mut all = Remounts::start(&["work"])?;
    for i in 0..2 {
        places::mark_private(&all.stack.state_dir(i))?;
        all.stack.mount_supervised("work", &["--no-protect"], &[])?;
    }
    let (a, b) = (all.stack.at(0).to_owned(), all.stack.at(1).to_owned());
    names.iter().try_for_each(|name| fs::write(b.join(name), [b'0'; 8192]))?;
    File::open(&b)?.sync_all()?;
    Ok((all, a, b))
}

fn write(path: &Path, byte: u8, len: usize) -> Result<File> {
    let file = File::options().write(true).open(path)?;
    file.write_all_at(&vec![byte; len], 0)?;
    Ok(file)
}

fn expect(path: &Path, want: &[u8]) -> Result<()> {
    let have = fs::read(path)?;
    ensure!(have == want, "{} has {} bytes, the first of which is {:?}", path.display(), have.len(), have.first());
    Ok(())
}

/// Mounts the first machine again. Returns its parked journals.
fn mount_again(all: &mut Remounts) -> Result<Vec<PathBuf>> {
    all.stack.clients[0].start()?;
    all.stack.clients[0].serving()?;
    let entries = fs::read_dir(all.stack.state_dir(0))?.flatten();
    Ok(entries.map(|entry| entry.path()).filter(|path| places::is_parked(path)).collect())
}

fn wait_for_commit_in_flight(all: &Remounts) -> Result<()> {
    let files = places::open(&all.stack.state_dir(0))?;
    eventually(SOON, || Ok(inspect(&files).is_ok_and(|found| found.stats.intents > 0))).context("no commit was sent")
}

#[test]
fn a_replay_spares_what_another_machine_has_written_since() -> Result<()> {
    let (mut all, a, b) = two_machines(&["db", "renamed", "log", "untouched"])?;
    let lock = File::open(a.join("untouched"))?;
    lock.lock()?;
    all.gate.set(GateMode::Unavailable);
    let files = ["db", "renamed", "untouched"].map(|name| write(&a.join(name), b'A', LARGE));
    let files = files.into_iter().collect::<Result<Vec<File>>>()?;
    let mut log = File::options().append(true).open(a.join("log"))?;
    log.write_all(&vec![b'A'; LARGE])?;
    ensure!(all.stack.clients[0].kill());
    drop((files, log, lock));
    all.gate.set(GateMode::Open);
    for name in ["db", "renamed"] {
        write(&b.join(name), b'B', 8192)?.sync_all()?;
    }
    fs::rename(b.join("renamed"), b.join("new-name"))?;
    File::options().append(true).open(b.join("log"))?.write_all(b"B")?;

    let parked = mount_again(&mut all)?;
    expect(&a.join("db"), &[b'B'; 8192])?;
    expect(&a.join("new-name"), &[b'B'; 8192])?;
    expect(&a.join("untouched"), &vec![b'A'; LARGE])?;
    expect(&a.join("log"), &[vec![b'0'; 8192], vec![b'B'], vec![b'A'; LARGE]].concat())?;
    let kept = inspect(&places::open(parked.first().context("nothing is parked")?)?)?;
    ensure!((kept.files.len(), kept.stats.bytes) == (2, 2 * LARGE as u64), "{:?}", kept.files);
    let untouched = File::open(a.join("untouched"))?;
    eventually(SOON, || Ok(untouched.try_lock().is_ok())).context("the killed mount keeps its lock")
}

#[test]
fn a_commit_that_never_arrived_spares_newer_data_too() -> Result<()> {
    let (mut all, a, b) = two_machines(&["db"])?;
    let file = write(&a.join("db"), b'A', 4096)?;
    all.stack.servers.metanodes[0].kill();
    wait_for_commit_in_flight(&all)?;
    ensure!(all.stack.clients[0].kill());
    drop(file);
    all.stack.servers.metanodes[0].start()?;
    write(&b.join("db"), b'B', 8192)?.sync_all()?;
    ensure!(mount_again(&mut all)?.len() == 1, "the journal is not parked");
    expect(&a.join("db"), &[b'B'; 8192])?;
    let unmounted = all.stack.fusefs_raw(&["umount", &a.display().to_string()])?;
    ensure!(String::from_utf8_lossy(&unmounted.stderr).contains("a parked journal has changes"), "{unmounted:?}");
    Ok(())
}

#[test]
fn a_commit_whose_reply_was_lost_is_no_conflict() -> Result<()> {
    let (mut all, a, b) = two_machines(&["db"])?;
    let processes = all.stack.clients[0].serving()?;
    let file = write(&a.join("db"), b'A', 9000)?;
    all.stack.servers.metanodes[0].signal(Signal::SIGSTOP)?;
    wait_for_commit_in_flight(&all)?;
    pause(Duration::from_millis(300)); // the request follows its record
    MountedClient::signal(&processes, Signal::SIGSTOP)?;
    all.stack.servers.metanodes[0].signal(Signal::SIGCONT)?;
    eventually(SOON, || Ok(fs::metadata(b.join("db"))?.len() == 9000)).context("the commit did not arrive")?;
    MountedClient::signal(&processes, Signal::SIGKILL)?;
    all.stack.clients[0].kill();
    drop(file);
    ensure!(mount_again(&mut all)?.is_empty(), "the journal is parked");
    expect(&a.join("db"), &[b'A'; 9000])
}

#[test]
fn changes_of_names_and_attributes_are_no_conflict() -> Result<()> {
    let names = ["rename", "link", "chmod", "xattr", "touch", "backdate", "truncate", "foreign"];
    let (mut all, a, b) = two_machines(&names)?;
    all.gate.set(GateMode::Unavailable);
    let mut files = names.iter().map(|name| write(&a.join(name), b'A', LARGE)).collect::<Result<Vec<File>>>()?;
    fs::rename(a.join("rename"), a.join("renamed"))?;
    fs::hard_link(a.join("link"), a.join("linked"))?;
    files[2].set_permissions(fs::Permissions::from_mode(0o600))?;
    rustix::fs::fsetxattr(&files[3], "user.a", b"b", rustix::fs::XattrFlags::empty())?;
    let now = rustix::fs::Timespec { tv_sec: 0, tv_nsec: rustix::fs::UTIME_NOW };
    rustix::fs::futimens(&files[4], &rustix::fs::Timestamps { last_access: now, last_modification: now })?;
    files[5].set_modified(UNIX_EPOCH)?;
    files[6].set_len(0)?;
    files[6].write_all_at(&vec![b'A'; LARGE], 0)?;
    files.push(File::create(a.join("created"))?);
    files[8].write_all_at(&vec![b'A'; LARGE], 0)?;
    ensure!(all.stack.clients[0].kill());
    drop(files);
    all.gate.set(GateMode::Open);
    ensure!(inspect(&places::open(&all.stack.state_dir(0))?)?.files.len() == 9, "some data was committed");
    fs::set_permissions(b.join("foreign"), fs::Permissions::from_mode(0o600))?;
    ensure!(mount_again(&mut all)?.is_empty(), "the journal is parked");
    names[1..].iter().chain(&["renamed", "created"]).try_for_each(|name| expect(&a.join(name), &vec![b'A'; LARGE]))
}

#[test]
fn a_write_whose_mtime_was_set_back_is_a_conflict_and_status_reports_the_journal() -> Result<()> {
    let names = ["in-place", "empty", "both-set"];
    let (mut all, a, b) = two_machines(&names)?;
    File::create(b.join("empty"))?.sync_all()?;
    all.gate.set(GateMode::Unavailable);
    let files = names.iter().map(|name| write(&a.join(name), b'A', LARGE)).collect::<Result<Vec<File>>>()?;
    files[2].set_modified(UNIX_EPOCH + Duration::from_secs(1))?;
    ensure!(all.stack.clients[0].kill());
    drop(files);
    all.gate.set(GateMode::Open);
    for name in names {
        let file = write(&b.join(name), b'B', 8192)?;
        file.sync_all()?;
        file.set_modified(UNIX_EPOCH + Duration::from_secs(2))?;
    }
    let parked = mount_again(&mut all)?;
    names.iter().try_for_each(|name| expect(&a.join(name), &[b'B'; 8192]))?;
    let parked = parked.first().context("nothing is parked")?.display().to_string();
    eventually(SOON, || Ok(all.stack.status()?.contains(&parked))).context("status is silent")?;
    fs::remove_dir_all(&parked)?;
    eventually(SOON, || Ok(!all.stack.status()?.contains("unwritten data"))).context("status still reports it")
}

#[test]
fn a_commit_that_never_arrived_spares_a_write_whose_mtime_was_set_back() -> Result<()> {
    let (mut all, a, b) = two_machines(&["db"])?;
    let file = write(&a.join("db"), b'A', 4096)?;
    all.stack.servers.metanodes[0].kill();
    wait_for_commit_in_flight(&all)?;
    ensure!(all.stack.clients[0].kill());
    drop(file);
    all.stack.servers.metanodes[0].start()?;
    let file = write(&b.join("db"), b'B', 8192)?;
    file.sync_all()?;
    file.set_modified(UNIX_EPOCH)?;
    ensure!(mount_again(&mut all)?.len() == 1, "the journal is not parked");
    expect(&a.join("db"), &[b'B'; 8192])
}
