//! A machine sleeps until its session has expired, and wakes up.

use super::*;
use fusefs_chaos_tests::{replay::proxy::GateMode, shell::sh};
use fusefs_mount_host::dirs::places::parked_in;
use std::os::unix::process::ExitStatusExt;

const SHORT_SESSIONS: &[(&str, &str)] = &[("FUSEFS_LEASE_MS", "4000"), ("FUSEFS_SESSION_TTL_MS", "8000")];

/// Freezes the first mount until its session has ended, and runs `meanwhile` before it wakes.
fn oversleep(stack: &Stack, meanwhile: impl FnOnce() -> Result<()>) -> Result<()> {
    let frozen = stack.clients[0].serving()?;
    MountedClient::signal(&frozen, Signal::SIGSTOP)?;
    eventually(SOON, || Ok(sessions(stack)? == 1))?;
    meanwhile()?;
    MountedClient::signal(&frozen, Signal::SIGCONT)
}

fn recovers(stack: &Stack) -> Result<()> {
    let begun = now_ns();
    eventually(SOON / 2, || Ok(fs::write(stack.at(0).join("sign"), "back").map(|()| true)?))
        .with_context(|| stack.clients[0].child.log_tail())?;
    println!("recovered after {} ms", (now_ns() - begun) / 1_000_000);
    Ok(())
}

/// The mount stays stale, also when its client is restarted.
fn stays_out(stack: &Stack) -> Result<()> {
    for _ in 0..2 {
        pause(Duration::from_secs(2));
        ensure!(is_stale(stack.at(0)) && sessions(stack)? == 1, "the mount is back");
        kill(Pid::from_raw(stack.clients[0].client()? as i32), Signal::SIGKILL)?;
    }
    Ok(())
}

/// Checks: SEMANTICS suspended-machines.
#[test]
fn a_lookup_that_fails_with_the_session_leaves_the_mounts_below_it() -> Result<()> {
    let (stack, _gate) = two_mounts(1, SHORT_SESSIONS, ("", &["--attr-validity", "600000", "--exact-names"]))?;
    let below = stack.at(0).join("a/secret");
    fs::create_dir(&below)?;
    sh(stack.at(0), "mount", &["-t", "tmpfs", "tmpfs", "a/secret"])?;
    fs::write(below.join("key"), "local")?;
    let frozen = stack.clients[0].serving()?;
    fs::metadata(&below)?;
    MountedClient::signal(&frozen, Signal::SIGSTOP)?;
    // With these options, its first request is a lookup.
    let path = below.join("key");
    let waiting = std::thread::spawn(move || fs::read(path));
    eventually(SOON, || Ok(sessions(&stack)? == 1))?;
    MountedClient::signal(&frozen, Signal::SIGCONT)?;
    recovers(&stack)?;
    ensure!(waiting.join().is_ok() && fs::read(below.join("key"))? == b"local");
    Ok(())
}

/// Checks: PROTOCOL 98; SEMANTICS suspended-machines.
#[test]
fn old_descriptors_and_mappings_fail_and_unwritten_data_is_parked() -> Result<()> {
    let (stack, gate) = two_mounts(1, SHORT_SESSIONS, ("", &[]))?;
    let (a, b, mut old) = (stack.at(0), stack.at(1), Application::start(&stack.at(0).join("a"))?);
    fs::write(a.join("a/mapped"), "first")?;
    old.does(&format!("{TAKE_LOCK}; flock(lock, LOCK_UN)"))?;
    old.does("m = open('mapped', O_RDWR); page = mmap.mmap(m, 5); page[:] = b'stale'")?;
    gate.set(GateMode::Hold);
    old.does("log = open('log', O_WRONLY | O_CREAT); write(log, b'x' * 2**20)")?;
    old.does("write(open('unsynced', O_WRONLY | O_CREAT), b'y' * 2**20)")?;
    oversleep(&stack, || {
        gate.set(GateMode::Open);
        Ok(["a/mapped", "a/log"].iter().try_for_each(|name| fs::write(b.join(name), "newer"))?)
    })?;
    recovers(&stack)?;
    // Before and after the kernel has new inodes for the files.
    for _ in 0..2 {
        for call in ["write(log, b'late')", "fsync(log)", "ftruncate(m, 0)", "pread(m, 5, 0)", "flock(lock, LOCK_EX)"] {
            ensure!(["ESTALE", "EIO"].contains(&&*old.tries(call)?), "{call} has worked");
        }
        old.does("assert [read(open(name, O_RDWR), 9) for name in ('mapped', 'log')] == [b'newer'] * 2")?;
        kill(Pid::from_raw(stack.clients[0].client()? as i32), Signal::SIGKILL)?;
    }
    for expected in ["ESTALE", "ok"] {
        ensure!(old.tries("fsync(open('unsynced', O_RDONLY))")? == expected, "the fsync does not say {expected}");
    }
    ensure!(old.tries("page[0] = 1")?.is_empty() && old.0.wait()?.signal() == Some(libc::SIGBUS));
    ensure!(fs::read(b.join("a/mapped"))? == b"newer" && fs::read(b.join("a/log"))? == b"newer");
    let parked = parked_in(&stack.state_dir(0)).pop().context("no journal is parked")?.display().to_string();
    eventually(SOON, || Ok(stack.status()?.contains("ended with unwritten data")))?;
    let out = stack.tmp().join("exported");
    run(&stack, &format!("journal export {parked} {}", out.display()))?;
    ensure!(fs::read_dir(out)?.flatten().any(|file| fs::read(file.path()).is_ok_and(|data| data == [b'x'; 1 << 20])));
    Ok(())
}

/// Checks: SEMANTICS suspended-machines.
#[test]
#[ignore = "full: evicts a mount for one rare way to return"]
fn the_mount_is_stale_until_each_descriptor_that_held_a_lock_is_closed() -> Result<()> {
    let (mut stack, gate) = two_mounts(1, SHORT_SESSIONS, ("", &["--recovery", "slots"]))?;
    let mut holder = Application::start(stack.at(0))?;
    for order in [["lock", "range"], ["range", "lock"]] {
        holder.does(&format!("{TAKE_LOCK}; range = open('range', O_RDWR | O_CREAT); lockf(range, LOCK_EX, 1)"))?;
        oversleep(&stack, || Ok(()))?;
        for descriptor in order {
            stays_out(&stack)?;
            holder.tries(&format!("close({descriptor})"))?;
        }
        recovers(&stack)?;
    }
    // The new journal is replayed like any other.
    gate.set(GateMode::Hold);
    holder.does("write(open('last', O_WRONLY | O_CREAT), b'x' * 2**20)")?;
    ensure!(stack.clients[0].kill());
    gate.set(GateMode::Open);
    stack.clients[0].start()?;
    ensure!(fs::read(stack.at(0).join("last"))?.len() == 1 << 20 && parked_in(&stack.state_dir(0)).is_empty());
    Ok(())
}

/// Checks: SEMANTICS suspended-machines.
#[test]
#[ignore = "full: evicts a mount for one rare way to return"]
fn a_range_that_was_unlocked_does_not_keep_the_mount_stale() -> Result<()> {
    let (stack, _gate) = two_mounts(1, SHORT_SESSIONS, ("", &[]))?;
    let mut holder = Application::start(stack.at(0))?;
    holder.does("db = open('db', O_RDWR | O_CREAT); lockf(db, LOCK_EX, 1, 5); lockf(db, LOCK_UN, 1, 5)")?;
    oversleep(&stack, || Ok(()))?;
    recovers(&stack)
}

/// Otherwise the next open would get a new inode from the kernel, and with it a lock that the holder still has.
/// Checks: SEMANTICS local-locks.
#[test]
#[ignore = "full: evicts a mount for one rare way to return"]
fn the_mount_with_local_locks_is_stale_until_its_files_are_closed() -> Result<()> {
    let (stack, _gate) = two_mounts(1, SHORT_SESSIONS, ("", &["--local-locks"]))?;
    let mut holder = Application::start(stack.at(0))?;
    holder.does(TAKE_LOCK)?;
    oversleep(&stack, || Ok(()))?;
    stays_out(&stack)?;
    holder.tries("close(lock)")?;
    recovers(&stack)
}

/// Checks: SEMANTICS suspended-machines.
#[test]
#[ignore = "full: evicts a mount for one rare way to return"]
fn the_mount_stays_out_if_names_were_lost() -> Result<()> {
    let (mut stack, _gate) = two_mounts(1, SHORT_SESSIONS, ("", &[]))?;
    let paused = crate::write_behind::pause(&stack, |_| Ok(()), |dir| fs::create_dir(dir.join("lost")))?;
    crate::write_behind::replace_metanode(&mut stack)?;
    eventually(SOON, || Ok(sessions(&stack)? == 1))?;
    MountedClient::signal(&paused.processes, Signal::SIGCONT)?;
    stays_out(&stack)
}

#[test]
#[ignore = "full: evicts a mount for one rare way to return"]
fn the_mount_stays_out_of_a_new_volume_with_its_name() -> Result<()> {
    let (mut stack, _gate) = two_mounts(1, SHORT_SESSIONS, ("", &[]))?;
    oversleep(&stack, || {
        ["volume delete home --yes --force", "volume create home"]
            .iter()
            .try_for_each(|line| run(&stack, line).map(drop))
    })?;
    stack.mount("home", &[])?;
    stays_out(&stack)
}

#[test]
#[ignore = "full: evicts a mount for one rare way to return"]
fn the_mount_stays_out_if_a_quickly_closed_file_was_lost() -> Result<()> {
    let (stack, gate) = two_mounts(1, SHORT_SESSIONS, ("", &["--close", "journal"]))?;
    gate.set(GateMode::Hold);
    fs::write(stack.at(0).join("closed"), vec![7; 1 << 20])?;
    oversleep(&stack, || Ok(()))?;
    gate.set(GateMode::Open);
    stays_out(&stack)
}

#[test]
#[ignore = "full: evicts a mount for one rare way to return"]
fn the_export_has_the_data_that_write_behind_commits_carry() -> Result<()> {
    let (mut stack, _gate) = two_mounts(1, &[], ("", &["--close", "journal"]))?;
    let save = |dir: &Path| fs::write(dir.join("tmp"), "saved").and(fs::rename(dir.join("tmp"), dir.join("file")));
    let paused = crate::write_behind::pause(&stack, |_| Ok(()), save)?;
    MountedClient::signal(&paused.processes, Signal::SIGKILL)?;
    stack.clients[0].kill();
    let out = stack.tmp().join("exported");
    // The killed client may still have the journal's lock.
    let export = format!("journal export {} {}", stack.state_dir(0).display(), out.display());
    eventually(SOON, || run(&stack, &export).map(|_| true))?;
    ensure!(fs::read_to_string(out.join("operations.txt"))?.contains("write 5 bytes"), "no commit was pending");
    ensure!(fs::read_dir(out)?.flatten().any(|file| fs::read(file.path()).is_ok_and(|data| data == b"saved")));
    Ok(())
}

#[test]
#[ignore = "full: evicts a mount for one rare way to return"]
fn the_lost_stores_of_a_mapping_fail_its_next_fsync_or_rename() -> Result<()> {
    let (stack, _gate) = two_mounts(1, SHORT_SESSIONS, ("", &[]))?;
    let mut saver = Application::start(stack.at(0))?;
    ["step/shards", "whole/shards"].iter().try_for_each(|dir| fs::create_dir_all(stack.at(0).join(dir)))?;
    for (n, name) in ["synced", "renamed", "linked", "moved", "step/shards/0"].iter().enumerate() {
        fs::write(stack.at(0).join(name), [0; 5])?;
        saver.does(&format!("m{n} = mmap.mmap(open('{name}', O_RDWR), 5); m{n}[:] = b'draft'"))?;
    }
    oversleep(&stack, || Ok(()))?;
    recovers(&stack)?;
    saver.does("rename('whole', 'unharmed')")?;
    for (call, error) in [
        ("fsync(open('synced', O_RDONLY))", "ESTALE"),
        ("rename('renamed', 'document')", "EIO"),
        ("link('linked', 'published')", "EIO"),
        ("rename('step', 'checkpoint')", "EIO"),
    ] {
        ensure!(saver.tries(call)? == error, "{call} hides the loss");
        saver.does(call)?;
    }
    ensure!(saver.tries("fsync(open('checkpoint/shards/0', O_RDONLY))")? == "ESTALE", "the rename has used it up");
    // It copies the file after any error of the rename.
    ensure!(saver.tries("__import__('shutil').move('moved', 'sign')")? == "EIO");
    ensure!(fs::read(stack.at(0).join("sign"))? == b"back" && fs::read(stack.at(0).join("moved"))? == [0; 5]);
    Ok(())
}

#[test]
#[ignore = "full: evicts a mount for one rare way to return"]
fn the_rename_after_a_refused_link_fails_too_and_a_rewritten_file_is_sound() -> Result<()> {
    let (stack, _gate) = two_mounts(1, SHORT_SESSIONS, ("", &[]))?;
    let mut saver = Application::start(stack.at(0))?;
    for name in ["draft", "again"] {
        fs::write(stack.at(0).join(name), [0; 5])?;
        saver.does(&format!("{name} = mmap.mmap(open('{name}', O_RDWR), 5); {name}[:] = b'draft'"))?;
    }
    oversleep(&stack, || Ok(()))?;
    recovers(&stack)?;
    let errors = [saver.tries("link('draft', 'final')")?, saver.tries("rename('draft', 'final')")?];
    // As any other caller from outside the mount's PID namespace could, before a copy begins.
    saver.does("rename('sign', 'unrelated')")?;
    ensure!(saver.tries("open('draft', O_RDONLY)")? == "EIO", "another rename lets a copy publish the file");
    let saved =
        saver.tries("f = open('again', O_WRONLY | O_TRUNC); write(f, b'whole'); fsync(f); rename('again', 'b')")?;
    ensure!(errors == ["EIO", "EIO"] && saved == "ok", "link and rename: {errors:?}; the rewritten file: {saved}");
    ensure!(!stack.at(1).join("final").exists() && fs::read(stack.at(1).join("b"))? == b"whole");
    Ok(())
}

#[test]
#[ignore = "full: evicts a mount for one rare way to return"]
fn stores_whose_writeback_has_timed_out_fail_the_rename_of_their_file() -> Result<()> {
    let (stack, _gate) = two_mounts(1, SHORT_SESSIONS, ("", &["--io-timeout", "2", "--no-delegations"]))?;
    let mut saver = Application::start(stack.at(0))?;
    fs::write(stack.at(0).join("draft"), "first")?;
    saver.does("m = mmap.mmap(open('draft', O_RDWR), 5); m[:] = b'later'")?;
    stack.servers.metanodes[0].signal(Signal::SIGSTOP)?;
    pause(Duration::from_secs(2));
    let flushed = saver.tries("m.flush()");
    stack.servers.metanodes[0].signal(Signal::SIGCONT)?;
    ensure!(flushed? == "EIO", "the writeback has not timed out");
    recovers(&stack)?;
    ensure!(saver.tries("rename('draft', 'final')")? == "EIO" && !stack.at(1).join("final").exists());
    Ok(())
}

#[test]
#[ignore = "full: evicts a mount for one rare way to return"]
fn the_inode_of_an_old_mapping_is_not_opened_again() -> Result<()> {
    let (stack, _gate) = two_mounts(1, SHORT_SESSIONS, ("", &["--attr-validity", "600000"]))?;
    let mut old = Application::start(stack.at(0))?;
    fs::write(stack.at(0).join("mapped"), "first")?;
    old.does("m = open('mapped', O_RDWR); page = mmap.mmap(m, 5); page[0]")?;
    oversleep(&stack, || Ok(fs::write(stack.at(1).join("mapped"), "newer")?))?;
    recovers(&stack)?;
    let reopened = old.tries("close(open(f'/proc/self/fd/{m}', O_RDWR))")?;
    old.does("new = mmap.mmap(open('mapped', O_RDWR), 5); assert new[:] == b'newer'")?;
    ensure!(old.tries("page[:] = b'stale'")?.is_empty(), "the old mapping shares the pages of the new one");
    ensure!(reopened == "ESTALE" && fs::read(stack.at(1).join("mapped"))? == b"newer", "{reopened}");
    Ok(())
}

#[test]
#[ignore = "full: evicts a mount for one rare way to return"]
fn bind_mounts_of_closed_files_stay_valid_and_new_ones_survive_a_kill() -> Result<()> {
    let (stack, _gate) = two_mounts(1, SHORT_SESSIONS, ("", &[]))?;
    let shell = |script: &str| sh(stack.tmp(), "sh", &["-ec", script]);
    shell("echo 1 >mnt0/closed; echo 1 >mnt0/held; touch closed held; mount --bind mnt0/closed closed")?;
    let mut old = Application::start(stack.at(0))?;
    old.does("held = open('held', O_RDONLY)")?;
    oversleep(&stack, || Ok(()))?;
    recovers(&stack)?;
    shell("exec 3>>closed; cat mnt0/closed; echo 2 >&3; sync closed").context("the bind mount of a closed file")?;
    shell("ls -l mnt0; mount --bind mnt0/held held")?;
    kill(Pid::from_raw(stack.clients[0].client()? as i32), Signal::SIGKILL)?;
    shell("echo 2 >>held; umount closed held").context("a new bind mount after a kill")?;
    ensure!(shell("cat mnt1/closed mnt1/held")?.split_whitespace().eq(["1", "2", "1", "2"]));
    Ok(())
}

#[test]
#[ignore = "full: evicts a mount for one rare way to return"]
fn the_mount_returns_while_the_only_master_that_it_was_given_is_down() -> Result<()> {
    let (mut stack, _gate) = start_far(Shape { masters: 3, metanodes: 1 }, SHORT_SESSIONS)?;
    run(&stack, "volume create home")?;
    let given = stack.dir.master_addrs().remove(0);
    stack.mount_supervised("home", &["--no-protect", "--master", &given], &[])?;
    stack.mount_supervised("home", &["--no-protect"], &[])?;
    stack.clients.iter().try_for_each(|mount| mount.serving().map(drop))?;
    ensure!(stack.servers.masters[0].kill());
    oversleep(&stack, || Ok(()))?;
    recovers(&stack)
}

#[test]
#[ignore = "full: evicts a mount for one rare way to return"]
fn the_mount_waits_for_room_for_a_small_second_journal() -> Result<()> {
    waits_for_room(false)
}

#[test]
#[ignore = "full: evicts a mount for one rare way to return"]
fn the_removal_of_a_parked_journal_makes_room_for_the_next() -> Result<()> {
    waits_for_room(true)
}

fn waits_for_room(removes_parked: bool) -> Result<()> {
    let (mut stack, gate) = start_far(Shape { masters: 1, metanodes: 1 }, SHORT_SESSIONS)?;
    run(&stack, "volume create home")?;
    sh(stack.tmp(), "sh", &["-ec", "mkdir state0; mount -t tmpfs -o size=128m,mode=700 none state0"])?;
    (0..2).try_for_each(|_| stack.mount_supervised("home", &["--no-protect"], &[]).map(drop))?;
    let (state, mut writer) = (stack.state_dir(0), Application::start(stack.at(0))?);
    gate.set(GateMode::Hold);
    writer.does("write(open('log', O_WRONLY | O_CREAT), b'x' * 2**20)")?;
    fs::create_dir(state.join("room"))?;
    fs::write(state.join("room/file"), vec![0; 6 << 20])?;
    ensure!(fs::write(state.join("ballast"), vec![0; 128 << 20]).is_err(), "the disk is not full");
    oversleep(&stack, || Ok(()))?;
    gate.set(GateMode::Open);
    eventually(SOON, || Ok(!parked_in(&state).is_empty()))?;
    let upgrade = run(&stack, &format!("upgrade {}", stack.at(0).display()));
    ensure!(upgrade.is_err_and(|error| error.to_string().contains("waits for free space")));
    let doctor = String::from_utf8(stack.fusefs_raw(&["doctor"])?.stdout)?;
    ensure!(doctor.contains("waits for free space"), "{doctor}");
    kill(Pid::from_raw(stack.clients[0].processes().supervisor.context("no supervisor")? as i32), Signal::SIGKILL)?;
    pause(Duration::from_secs(6));
    ensure!(sessions(&stack)? == 1, "the mount goes on with the parked files");
    fs::remove_dir_all(if removes_parked { parked_in(&state).remove(0) } else { state.join("room") })?;
    recovers(&stack)?;
    ensure!(fs::read(stack.at(1).join("sign"))? == b"back" && state.join("journal.0").exists());
    sh(stack.tmp(), "umount", &["-l", "state0"]).map(drop)
}

#[test]
#[ignore = "full: evicts a mount for one rare way to return"]
fn the_client_of_an_upgrade_restarts_keeper_and_supervisor_with_its_own_program() -> Result<()> {
    let (stack, _gate) = two_mounts(1, &[], ("", &[]))?;
    let (mount, newer) = (&stack.clients[0], stack.tmp().join("newer"));
    mount.serving()?;
    sh(stack.tmp(), "sh", &["-ec", &format!("cp {} newer; ./newer upgrade mnt0", stack.program().display())])?;
    let before = mount.serving()?;
    for signal in [Signal::SIGSTOP, Signal::SIGKILL] {
        for pid in [before.keeper, before.supervisor] {
            kill(Pid::from_raw(pid.context("no process")? as i32), signal)?;
        }
    }
    eventually(SOON, || mount.serving().map(|now| now.keeper != before.keeper && now.supervisor != before.supervisor))?;
    kill(Pid::from_raw(mount.client()? as i32), Signal::SIGKILL)?;
    eventually(SOON, || Ok(mount.serving()?.client != before.client))?;
    ensure!(fs::read_link(format!("/proc/{}/exe", mount.client()?))? == newer, "the earlier version is back");
    Ok(())
}

#[test]
#[ignore = "full: waits twice for a session to expire"]
fn a_loss_that_an_fsync_has_reported_is_not_reported_to_the_next_program() -> Result<()> {
    let (stack, gate) = two_mounts(1, SHORT_SESSIONS, ("", &[]))?;
    // The second round shows that the report of the first does not hide a later loss.
    for (reported, unreported) in [("one", "two"), ("two", "one")] {
        let mut old = Application::start(stack.at(0))?;
        old.does(&format!("{TAKE_LOCK}; one, two = [open(name, O_WRONLY | O_CREAT) for name in ('one', 'two')]"))?;
        old.does("fsync(one); fsync(two)")?;
        gate.set(GateMode::Hold);
        old.does("write(one, b'x' * 2**20); write(two, b'x' * 2**20)")?;
        oversleep(&stack, || Ok(()))?;
        gate.set(GateMode::Open);
        ensure!(old.tries(&format!("fsync({reported})"))? == "ESTALE");
        drop(old);
        recovers(&stack)?;
        let mut new = Application::start(stack.at(0))?;
        new.does(&format!("fsync(open('{reported}', O_RDWR))"))?;
        ensure!(new.tries(&format!("fsync(open('{unreported}', O_RDWR))"))? == "ESTALE", "a loss is hidden");
    }
    Ok(())
}

#[test]
fn a_write_behind_commit_is_replayed_after_the_end_of_its_session() -> Result<()> {
    let (mut stack, _gate) = two_mounts(1, SHORT_SESSIONS, ("", &["--close", "journal"]))?;
    let create = |dir: &Path| ["file", "log"].iter().try_for_each(|name| fs::write(dir.join(name), "old "));
    let paused = crate::write_behind::pause(&stack, create, |dir| {
        fs::File::options().write(true).open(dir.join("file"))?.write_all(b"twelve bytes")?;
        fs::File::options().append(true).open(dir.join("log"))?.write_all(b"new")
    })?;
    MountedClient::signal(&paused.processes, Signal::SIGKILL)?;
    stack.clients[0].kill();
    crate::write_behind::replace_metanode(&mut stack)?;
    eventually(SOON, || Ok(sessions(&stack)? == 1))?;
    let state = stack.state_dir(0).display().to_string();
    ensure!(run(&stack, &format!("journal list {state}"))?.contains("write 12 bytes"), "no commit was pending");
    run(&stack, &format!("journal replay {state} home --yes"))?;
    ensure!(
        fs::read(paused.there.join("file"))? == b"twelve bytes" && fs::read(paused.there.join("log"))? == b"old new"
    );
    Ok(())
}
