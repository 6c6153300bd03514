//! What ends with an open file, of which Linux tells the client only afterwards: its locks and its mappings.

use super::two_mounts;
use crate::{
    backup::start_far,
    swarm::calls::{Locking, WHOLE, Writing, open_or_create, try_lock, write},
};
use anyhow::{Result, ensure};
use fusefs_chaos_tests::{
    replay::{nemesis::pause, now_ns, proxy::GateMode},
    shell::sh,
};
use fusefs_local_cluster::Shape;
use nix::fcntl::{FcntlArg, fcntl};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::{
    fs::{self, File},
    thread,
    time::Duration,
};

/// Checks: SEMANTICS mappings.
#[test]
fn stores_into_a_mapping_that_outlives_its_descriptor_are_seen_after_a_rename() -> Result<()> {
    let (mut stack, _gate) = start_far(Shape { masters: 1, metanodes: 1 }, &[])?;
    stack.fusefs(&["volume", "create", "home"])?;
    (0..2).try_for_each(|_| stack.mount_supervised("home", &["--no-protect"], &[]).map(drop))?;
    let (a, b) = (stack.at(0), stack.at(1));
    for len in [5, 100_000, 9 << 20] {
        let mut right = vec![b'x'; len];
        write(&a.join("new"), Writing::Mapped, &right, false)?;
        fs::rename(a.join("new"), a.join("out"))?;
        ensure!(fs::read(b.join("out"))? == right, "{len} bytes have not arrived");
        write(&b.join("out"), Writing::InPlace, b"NEW", true)?;
        File::open(a.join("out"))?.sync_all()?;
        right[..3].copy_from_slice(b"NEW");
        ensure!(fs::read(b.join("out"))? == right, "{len} bytes have overwritten a later write");
    }
    Ok(())
}

/// Checks: SEMANTICS mappings.
#[test]
#[ignore = "full: provokes a rare race between two mounts"]
fn every_rename_that_moves_a_mapped_file_waits_for_a_slow_store() -> Result<()> {
    let (mut stack, gate) = start_far(Shape { masters: 1, metanodes: 1 }, &[])?;
    stack.fusefs(&["volume", "create", "home"])?;
    (0..2).try_for_each(|_| stack.mount_supervised("home", &["--no-protect"], &[]).map(drop))?;
    let (a, b, right) = (stack.at(0), stack.at(1), vec![b'x'; 1 << 20]);
    fs::write(a.join("swapped"), "")?;
    for (from, to, flags, seen) in [
        ("d/e/f", "killed", RenameFlags::empty(), "killed"),
        ("d", "moved", RenameFlags::empty(), "moved/e/f"),
        ("swapped", "d/e/f", RenameFlags::EXCHANGE, "swapped"),
    ] {
        fs::create_dir_all(a.join("d/e"))?;
        gate.set(GateMode::Hold);
        write(&a.join("d/e/f"), Writing::Mapped, &right, false)?;
        if to == "killed" {
            sh(stack.tmp(), "sh", &["-c", &format!("kill -KILL {}", stack.clients[0].client()?)])?;
        }
        thread::scope(|scope| {
            scope.spawn(|| {
                pause(Duration::from_secs(2));
                gate.set(GateMode::Open);
            });
            renameat_with(CWD, a.join(from), CWD, a.join(to), flags)?;
            ensure!(fs::read(b.join(seen))? == right, "{seen} lacks its data");
            Ok(())
        })?;
    }
    Ok(())
}

/// Checks: SEMANTICS lock-release.
#[test]
fn a_lock_is_free_when_its_last_descriptor_is_closed() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    let is_free = |file: &File, how: Option<Locking>| {
        let mut found = WHOLE;
        match how {
            Some(how) => try_lock(file, how).is_ok(),
            None => fcntl(file, FcntlArg::F_OFD_GETLK(&mut found)).is_ok() && found.l_type == libc::F_UNLCK as i16,
        }
    };
    let (flock, open_file) = (Locking::Flock, Locking::OpenFile);
    for (kind, (held, asked)) in
        [(flock, Some(flock)), (open_file, Some(open_file)), (open_file, None)].into_iter().enumerate()
    {
        for round in 0..60 {
            let name = format!("{kind}.{round}");
            let (first, second) = (open_or_create(&a.join(&name))?, open_or_create(&[&a, &b][round % 2].join(&name))?);
            try_lock(&first, held)?;
            drop(first.try_clone()?);
            ensure!(round > 0 || !is_free(&second, asked), "{held:?} has ended with a duplicate");
            let closed = now_ns();
            drop(first);
            // The partition waits 0.5 s for the release, which a stalled machine can exceed.
            let is_right = is_free(&second, asked)
                || now_ns() - closed >= 500_000_000 && {
                    fusefs_chaos_tests::stack::eventually(super::SOON, || Ok(is_free(&second, asked))).is_ok()
                };
            ensure!(is_right, "{held:?} is still held for {asked:?} in round {round}");
        }
    }
    Ok(())
}
