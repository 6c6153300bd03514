//! Changes through a descriptor that stayed open while another mount changed the size of the file.

use super::two_mounts;
use crate::backup::start_far;
use anyhow::{Result, anyhow, bail, ensure};
use fusefs_chaos_tests::{
    replay::{nemesis::pause, proxy::GateMode},
    shell::sh,
    stack::Stack,
};
use fusefs_local_cluster::{Shape, send_signal, system::INJECTED_CLOCKS};
use nix::{sys::signal::Signal, unistd::Pid};
use rustix::fs::{FallocateFlags, fallocate};
use std::{
    fs::{self, File, Permissions},
    io::Write,
    os::unix::fs::{FileExt, PermissionsExt},
    time::{Duration, UNIX_EPOCH},
};

/// Checks: SEMANTICS truncations.
#[test]
fn a_truncation_cuts_earlier_writes_and_keeps_later_ones() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    // The data goes inline, is staged, and is uploaded.
    for len in [5, 100_000, 9 << 20] {
        let name = len.to_string();
        fs::write(b.join(&name), "old contents")?;
        let writer = File::options().write(true).open(a.join(&name))?;
        let truncator = File::options().write(true).open(b.join(&name))?;
        writer.write_all_at(b"before", 12)?;
        pause(Duration::from_millis(300)); // within a round trip of the truncation, the write would be kept
        truncator.set_len(3)?;
        writer.sync_all()?;
        ensure!(fs::read(b.join(&name))? == b"old", "a write from before the truncation is back");

        truncator.set_len(1)?;
        let data = vec![b'x'; len];
        writer.write_all_at(&data, 2)?;
        writer.sync_all()?;
        for mount in [&b, &a] {
            let found = fs::read(mount.join(&name))?;
            ensure!(found == [b"o\0", &data[..]].concat(), "{} bytes after a write of {len}", found.len());
        }
    }
    Ok(())
}

/// Checks: SEMANTICS truncations.
#[test]
fn a_write_after_a_truncation_survives_what_happens_before_its_commit() -> Result<()> {
    let (stack, a, b) = two_mounts()?;
    for event in ["chmod", "utimens", "rename", "foreign write", "kill", "append and kill"] {
        fs::write(b.join(event), "old contents")?;
        let mut writer = File::options().write(true).append(event == "append and kill").open(a.join(event))?;
        let other = File::options().read(true).write(true).open(b.join(event))?;
        other.set_len(0)?;
        writer.write_all(b"new")?;
        match event {
            "chmod" => writer.set_permissions(Permissions::from_mode(0o600))?,
            "utimens" => writer.set_modified(UNIX_EPOCH)?,
            "rename" => fs::rename(a.join(event), a.join("renamed"))?,
            "foreign write" => other.write_all_at(b"n", 0).and_then(|()| other.sync_all())?,
            _ => drop(sh(stack.tmp(), "sh", &["-c", &format!("kill -KILL {}", stack.clients[0].client()?)])?),
        }
        writer.sync_all()?;
        let found = fs::read(b.join(if event == "rename" { "renamed" } else { event }))?;
        ensure!(found == b"new", "{event}: {found:?}");
    }
    Ok(())
}

/// Checks: SEMANTICS truncations.
#[test]
fn a_replay_keeps_a_write_after_a_truncation_but_no_mapped_page() -> Result<()> {
    let (mut stack, gate) = start_far(Shape { masters: 1, metanodes: 1 }, &[])?;
    stack.fusefs(&["volume", "create", "home"])?;
    (0..2).try_for_each(|_| stack.mount_supervised("home", &["--no-protect"], &[]).map(drop))?;
    let (a, b) = (stack.at(0), stack.at(1));
    // `sync_file_range` writes the pages back without a commit. The large write cannot be committed without the store.
    let program = "import ctypes, mmap, os, sys
file = os.open(sys.argv[1], os.O_RDWR)
pages = mmap.mmap(file, 0)
pages[0] = 1
os.truncate(sys.argv[2], 0)
os.pwrite(file, b'n' * (4 << 20), 1 << 20)
ctypes.CDLL(None).sync_file_range(file, ctypes.c_int64(0), ctypes.c_int64(0), 7)
os.utime(file, (0, 0))
if sys.argv[3] != '0': os.kill(int(sys.argv[3]), 9)
os.fsync(file)";
    for (name, client) in [("undisturbed", "0".to_owned()), ("killed", stack.clients[0].client()?.to_string())] {
        fs::write(b.join(name), [b'o'; 4096])?;
        let paths = [a, b].map(|mount| mount.join(name).display().to_string());
        gate.set(GateMode::Late(Duration::from_secs(1)));
        sh(stack.tmp(), "python3", &["-c", program, &paths[0], &paths[1], &client])?;
        gate.set(GateMode::Open);
        let found = fs::read(b.join(name))?;
        let count = |byte: u8| found.iter().filter(|one| **one == byte).count();
        ensure!(
            (count(b'o'), count(b'n')) == (0, 4 << 20),
            "{name}: {} old and {} new bytes",
            count(b'o'),
            count(b'n')
        );
    }
    Ok(())
}

/// Checks: SEMANTICS truncations.
#[test]
fn a_hole_is_punched_into_bytes_that_another_mount_has_just_appended() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    fs::write(b.join("f"), "head")?;
    let puncher = File::options().write(true).open(a.join("f"))?;
    File::options().append(true).open(b.join("f"))?.write_all(b"tail")?;
    fallocate(&puncher, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 4, 2)?;
    ensure!(fs::read(b.join("f"))? == b"head\0\0il");
    Ok(())
}

/// The client is killed after the partition has executed its truncation, and before it has read the reply.
/// Checks: SEMANTICS truncations.
#[test]
fn a_replay_does_not_undo_the_own_truncation_of_a_mount_whose_clock_is_ahead() -> Result<()> {
    let mut stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    stack.fusefs(&["volume", "create", "home", "--partitions", "1"])?;
    let clocks = stack.tmp().display().to_string();
    stack.mount_supervised("home", &["--no-protect"], &[(INJECTED_CLOCKS, &clocks)])?;
    stack.mount_supervised("home", &["--no-protect"], &[])?;
    let (a, b, metanode) = (stack.at(0), stack.at(1), &stack.servers.metanodes[0]);
    // On a busy machine, the client may be stopped before it has sent the truncation.
    for round in 1..=8 {
        let (name, client) = (round.to_string(), stack.clients[0].client()?);
        let (clock, client) = (stack.tmp().join(client.to_string()), Pid::from_raw(client as i32));
        fs::write(&clock, "60000")?;
        File::create(b.join(&name)).and_then(|mut file| file.write_all(b"old").and_then(|()| file.sync_all()))?;
        let mut file = File::options().append(true).open(a.join(&name))?;
        file.write_all(&[b'x'; 100])?;
        metanode.signal(Signal::SIGSTOP)?;
        let truncation = std::thread::spawn(move || file.set_len(0).and_then(|()| file.sync_all()));
        pause(Duration::from_millis(100 * round));
        send_signal(client, Signal::SIGSTOP)?;
        metanode.signal(Signal::SIGCONT)?;
        pause(Duration::from_millis(100 * round));
        let is_executed = fs::read(b.join(&name))?.is_empty() && !truncation.is_finished();
        send_signal(client, Signal::SIGKILL)?;
        truncation.join().map_err(|_| anyhow!("the truncation panicked"))??;
        let found = fs::read(b.join(&name))?;
        ensure!(found.is_empty(), "{} truncated bytes are back", found.len());
        if is_executed {
            return Ok(());
        }
    }
    bail!("no kill came between the truncation and its reply")
}
