//! Names that another mount has moved or replaced.

use super::{SOON, two_mounts};
use crate::swarm::world::spills;
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    distance::{Distance, FAR_GROUP},
    replay::nemesis::pause,
    shell::sh,
    stack::{Stack, eventually},
    wires::Network,
};
use fusefs_local_cluster::{Shape, send_signal};
use nix::{
    errno::Errno,
    sys::signal::Signal,
    unistd::{Pid, truncate},
};
use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{ErrorKind, Write},
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    thread,
    time::Duration,
};

/// A cluster in which no file is in the partition of its name, and a mount.
fn spilling() -> Result<(Stack, PathBuf)> {
    let mut stack = Stack::start_with(Shape { masters: 1, metanodes: 1 }, &[("FUSEFS_PLANT", "files-apart")])?;
    stack.fusefs(&["volume", "create", "home", "--partitions", "2"])?;
    let a = mount(&mut stack)?;
    eventually(SOON, || spills(&a))?;
    Ok((stack, a))
}

fn mount(stack: &mut Stack) -> Result<PathBuf> {
    let client = stack.mount_supervised("home", &["--no-protect"], &[])?;
    Ok(stack.at(client).to_owned())
}

pub(super) fn signal(pid: Option<u32>, signal: Signal) -> Result<()> {
    send_signal(Pid::from_raw(pid.context("no such process")? as i32), signal)
}

/// B reads a file, A renames it, `between` gets the new name on B, and B writes to the old name.
fn ensure_kept(a: &Path, b: &Path, name: &str, between: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    let kept = format!("{name}.kept");
    fs::write(a.join(name), "old")?;
    fs::read(b.join(name))?;
    fs::rename(a.join(name), a.join(&kept))?;
    between(&b.join(&kept))?;
    fs::write(b.join(name), "new")?;
    ensure!(fs::read(a.join(&kept))? == b"old", "{kept} is overwritten");
    ensure!(fs::read(a.join(name))? == b"new");
    Ok(())
}

/// Checks: SEMANTICS replaced-files.
#[test]
fn a_write_does_not_reach_a_spilled_file_that_was_renamed_away() -> Result<()> {
    let (mut stack, a) = spilling()?;
    let b = mount(&mut stack)?;
    (0..5).try_for_each(|n| ensure_kept(&a, &b, &format!("report{n}"), |_| Ok(())))
}

/// Checks: SEMANTICS replaced-files.
#[test]
fn a_write_does_not_reach_a_renamed_file_whose_new_name_was_seen() -> Result<()> {
    let (mut stack, a, b) = two_mounts()?;
    let alone = stack.mount("home", &[])?;
    for (n, b) in [&b, stack.at(alone)].into_iter().enumerate() {
        ensure_kept(&a, b, &format!("found{n}"), |kept| Ok(fs::read(kept).map(drop)?))?;
        ensure_kept(&a, b, &format!("listed{n}"), |_| Ok(fs::read_dir(b)?.try_for_each(|entry| entry.map(drop))?))?;
    }
    Ok(())
}

/// Checks: SEMANTICS replaced-files.
#[test]
fn a_write_does_not_reach_a_renamed_file_after_a_client_restart() -> Result<()> {
    let (stack, a, b) = two_mounts()?;
    let client = stack.clients[1].serving()?.client;
    ensure_kept(&a, &b, "report", |_| signal(client, Signal::SIGKILL))?;
    let client = stack.clients[1].serving()?.client;
    fs::write(a.join("linked"), "")?;
    fs::hard_link(a.join("linked"), a.join("backup"))?;
    ensure_kept(&a, &b, "linked", |_| {
        fs::metadata(b.join("backup"))?;
        signal(client, Signal::SIGKILL)
    })
}

/// Checks: SEMANTICS replaced-files.
#[test]
#[ignore = "full: provokes a rare race between two mounts"]
fn an_open_that_waits_out_a_pause_does_not_reach_a_renamed_file() -> Result<()> {
    let (stack, a, _) = two_mounts()?;
    for round in 0..16 {
        let end = [Signal::SIGKILL, Signal::SIGCONT][round / 2 % 2];
        let (b, pid) = (stack.at(1), stack.clients[1].serving()?.client);
        let names: Vec<_> = (0..8).map(|n| (format!("{round}.{n}"), format!("{round}.{n}.kept"))).collect();
        names.iter().try_for_each(|(name, _)| fs::write(a.join(name), "old"))?;
        if round >= 12 {
            names.iter().try_for_each(|(name, _)| fs::hard_link(a.join(name), a.join(format!("{name}.link"))))?;
        }
        names.iter().try_for_each(|(name, _)| fs::read(b.join(name)).map(drop))?;
        // The kernel drops the attributes of a changed file, so its next open waits in GETATTR instead of OPEN.
        for (name, _) in names.iter().filter(|_| round % 2 == 1) {
            fs::write(a.join(name), "old")?;
            File::open(b.join(name))?;
        }
        names.iter().try_for_each(|(name, kept)| fs::rename(a.join(name), a.join(kept)))?;
        fs::metadata(b)?;
        signal(pid, Signal::SIGSTOP)?;
        thread::scope(|scope| {
            let looks = names.iter().map(|(_, kept)| scope.spawn(move || fs::metadata(b.join(kept)).map(drop)));
            let writes = names.iter().map(|(name, _)| scope.spawn(move || fs::write(b.join(name), "new")));
            let calls: Vec<_> = looks.chain(writes).collect();
            pause(Duration::from_millis(1200));
            signal(pid, end)?;
            calls.into_iter().try_for_each(|call| anyhow::Ok(call.join().ok().context("a panic")??))
        })?;
        for (_, kept) in &names {
            ensure!(fs::read(a.join(kept))? == b"old", "{kept} is overwritten");
        }
    }
    Ok(())
}

/// The kernel asks for the file's capabilities between its path and the truncation.
/// Checks: SEMANTICS replaced-files.
#[test]
#[ignore = "full: provokes a rare race between two mounts"]
fn a_truncation_that_waits_for_a_metanode_does_not_reach_a_renamed_file() -> Result<()> {
    let (stack, a, b) = two_mounts()?;
    for round in 0..6 {
        let (name, kept) = (format!("report{round}"), format!("kept{round}"));
        fs::write(a.join(&name), "old")?;
        sh(&a, "setfattr", &["-n", "user.tag", "-v", "x", &name])?;
        fs::read(b.join(&name))?;
        fs::rename(a.join(&name), a.join(&kept))?;
        stack.servers.metanodes[0].signal(Signal::SIGSTOP)?;
        thread::scope(|scope| {
            scope.spawn(|| fs::metadata(b.join(&kept)).unwrap());
            for _ in 0..3 {
                scope.spawn(|| assert_eq!(truncate(&b.join(&name), 1), Err(Errno::ENOENT)));
            }
            pause(Duration::from_millis(1300));
            // The later ones wait for the inode's lock while the metanode is slow.
            for (signal, ms) in [(Signal::SIGCONT, 1), (Signal::SIGSTOP, 40)].repeat(round) {
                stack.servers.metanodes[0].signal(signal)?;
                pause(Duration::from_millis(ms));
            }
            stack.servers.metanodes[0].signal(Signal::SIGCONT)
        })?;
        ensure!(fs::read(a.join(&kept))? == b"old");
        truncate(&b.join(&kept), 1)?;
    }
    Ok(())
}

/// Checks: SEMANTICS new-names.
#[test]
fn a_spilled_file_that_is_saved_by_rename_appears_with_its_size() -> Result<()> {
    let (mut stack, a) = spilling()?;
    let b = mount(&mut stack)?;
    let names = ["first", "second", "new"];
    names.iter().try_for_each(|name| fs::write(a.join(name), ""))?;
    // With the second file B gets the attributes of the next inodes.
    names[..2].iter().try_for_each(|name| fs::metadata(b.join(name)).map(drop))?;
    fs::write(a.join("new"), "whole")?;
    fs::rename(a.join("new"), a.join("saved"))?;
    ensure!(fs::metadata(b.join("saved"))?.len() == 5);
    Ok(())
}

/// Checks: SEMANTICS concurrent-renames.
#[test]
fn a_rename_by_a_cached_name_shows_the_inode_that_it_has_moved() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    for (name, file) in [("file", ""), ("dir", "/input")] {
        let make = |text: &str| {
            let path = a.join(format!("{name}{file}"));
            path.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::write(path, text))
        };
        make("first")?;
        fs::metadata(b.join(name))?;
        fs::rename(a.join(name), a.join(format!("{name}.a")))?;
        make("the second")?;
        fs::rename(b.join(name), b.join(format!("{name}.b")))?;
        ensure!(fs::metadata(b.join(format!("{name}.b{file}")))?.len() == 10, "B sees the {name} that A has claimed");
    }
    Ok(())
}

/// Checks: SEMANTICS replaced-files.
#[test]
#[ignore = "full: provokes a rare race between two mounts"]
fn no_thread_of_several_reaches_a_renamed_file() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    for round in 0..60 {
        let path = &b.join(round.to_string());
        if round % 4 == 0 {
            fs::write(path, "")?;
            fs::hard_link(path, path.with_extension("backup"))?;
        }
        ensure_kept(&a, &b, &round.to_string(), |_| {
            let write = |n: u64| {
                pause(Duration::from_micros(n * round * 20));
                fs::write(path, "new")
            };
            thread::scope(|scope| {
                let writers: Vec<_> = (0..8).map(|n| scope.spawn(move || write(n))).collect();
                writers.into_iter().try_for_each(|writer| Ok(writer.join().ok().context("a panic")??))
            })
        })?;
    }
    Ok(())
}

/// Checks: SEMANTICS replaced-files.
#[test]
fn hard_links_do_not_lead_to_a_renamed_file() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    fs::write(a.join("once"), "")?;
    fs::hard_link(b.join("once"), b.join("twice"))?;
    fs::remove_file(b.join("twice"))?;
    ensure_kept(&a, &b, "once", |_| Ok(()))?;
    fs::hard_link(a.join("once"), a.join("backup"))?;
    fs::metadata(b.join("backup"))?;
    fs::remove_file(a.join("once"))?;
    fs::write(b.join("once"), "third")?;
    ensure!(fs::read(a.join("backup"))? == b"new", "the backup is overwritten");
    fs::hard_link(b.join("once"), b.join("twice"))?;
    fs::remove_file(a.join("once"))?;
    fs::rename(a.join("twice"), a.join("last"))?;
    ensure!(fs::read(b.join("last")).context("both known names are gone")? == b"third");
    fs::hard_link(b.join("last"), b.join("listed"))?;
    ensure_kept(&a, &b, "listed", |_| Ok(fs::read_dir(&b)?.try_for_each(|entry| entry.map(drop))?))?;
    ensure_kept(&a, &b, "mail", |_| {
        fs::write(a.join("mail"), "next")?;
        fs::hard_link(b.join("mail"), b.join("taken"))?;
        ensure!(fs::read(a.join("taken"))? == b"next", "the renamed file was linked");
        Ok(())
    })
}

/// Checks: SEMANTICS replaced-files.
#[test]
#[ignore = "full: provokes a rare race between two mounts"]
fn a_kept_version_survives_while_its_file_gets_many_links() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    for round in 0..40 {
        let (a, b) = (&a.join(round.to_string()), &b.join(round.to_string()));
        fs::create_dir(a)?;
        fs::write(a.join("f"), "old")?;
        fs::hard_link(a.join("f"), a.join("kept"))?;
        fs::write(a.join("next"), "next")?;
        let (links, stop) = (AtomicU64::new(0), AtomicBool::new(false));
        let link = || {
            while !stop.load(SeqCst) {
                let name = b.join(links.fetch_add(1, SeqCst).to_string());
                fs::hard_link(b.join("f"), &name).context("link")?;
                File::open(name).context("open")?;
            }
            anyhow::Ok(())
        };
        let save = || {
            eventually(SOON, || Ok(links.load(SeqCst) > 10 + round))?;
            fs::rename(a.join("next"), a.join("f"))?;
            anyhow::Ok(fs::write(b.join("f"), "new")?)
        };
        thread::scope(|scope| {
            let linkers = [(); 4].map(|()| scope.spawn(link));
            let saved = save();
            stop.store(true, SeqCst);
            linkers.into_iter().try_for_each(|linker| linker.join().ok().context("a panic")?).and(saved)
        })?;
        ensure!(fs::read(a.join("kept"))? == b"old", "overwritten in round {round}");
    }
    Ok(())
}

/// Checks: SEMANTICS replaced-files.
#[test]
fn a_replaced_link_is_not_followed_while_its_directory_is_locked() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    for (round, names) in [["kept", "d/f"], ["d/f", "kept"]].repeat(2).into_iter().enumerate() {
        let (a, b) = (&a.join(round.to_string()), &b.join(round.to_string()));
        fs::create_dir_all(a.join("d"))?;
        fs::write(a.join("kept"), "old")?;
        fs::hard_link(a.join("kept"), a.join("d/f"))?;
        fs::write(a.join("d/next"), "next")?;
        names.iter().try_for_each(|name| fs::metadata(b.join(name)).map(drop))?;
        fs::rename(a.join("d/next"), a.join("d/f"))?;
        // A takes a lease on the names, for which B's create or unlink waits with the directory locked.
        ensure!((0..3).all(|_| !a.join("d/other").exists()));
        let removes = round >= 2;
        thread::scope(|scope| {
            let other =
                scope.spawn(|| if removes { fs::remove_file(b.join("d/f")) } else { fs::write(b.join("d/other"), "") });
            pause(Duration::from_millis(20));
            if !removes {
                fs::read(b.join("kept"))?;
            }
            fs::write(b.join("d/f"), "new")?;
            anyhow::Ok(other.join().ok().context("a panic")??)
        })?;
        ensure!(fs::read(a.join("kept"))? == b"old", "overwritten in round {round}");
        ensure!(removes || fs::read(a.join("d/f"))? == b"new");
    }
    Ok(())
}

#[test]
fn a_link_gives_the_local_answer_after_another_mount_has_changed_its_source() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    let link = |at: &Path, from: &str, to: &str| fs::hard_link(at.join(from), at.join(to));
    for name in ["mail", "many", "saved"] {
        fs::write(a.join(name), "old")?;
        fs::metadata(b.join(name))?;
    }
    link(&a, "mail", "claimed")?;
    fs::remove_file(a.join("mail"))?;
    let second = link(&b, "mail", "claimed").map_err(|error| error.kind());
    ensure!(matches!(second, Err(ErrorKind::NotFound | ErrorKind::AlreadyExists)), "{second:?}");

    ["g", "h"].iter().try_for_each(|name| link(&b, "many", name))?;
    ["g", "h"].iter().try_for_each(|name| fs::remove_file(a.join(name)))?;
    link(&b, "many", "i").context("its other names are gone")?;

    let _held = File::open(a.join("saved"))?;
    fs::write(a.join("new"), "new")?;
    fs::rename(a.join("new"), a.join("saved"))?;
    sh(&b, "stat", &["--cached=never", "saved"])?;
    link(&b, "saved", "copy").context("it was replaced")?;
    ensure!(fs::read(a.join("copy"))? == b"new");
    Ok(())
}

#[test]
fn a_file_can_replace_another_when_both_were_just_renamed() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    for name in ["f", "g"] {
        fs::write(a.join(name), name)?;
        fs::read(b.join(name))?;
        fs::rename(a.join(name), a.join(format!("{name}.1")))?;
    }
    fs::rename(b.join("f.1"), b.join("g.1"))?;
    ensure!(fs::read(a.join("g.1"))? == b"f");
    Ok(())
}

/// Checks: SEMANTICS replaced-files.
#[test]
fn a_truncation_does_not_reach_a_renamed_file() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    ensure_kept(&a, &b, "log", |_| {
        ensure!(truncate(&b.join("log"), 0) == Err(Errno::ENOENT));
        Ok(())
    })
}

/// Checks: SEMANTICS new-names.
#[test]
fn a_file_that_is_replaced_before_a_long_listing_is_found() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    (0..1200).try_for_each(|n| symlink("x", a.join(n.to_string())))?;
    // Two names on the first page. A name keeps its position.
    let listed = fs::read_dir(&a)?.collect::<Result<Vec<_>, _>>()?;
    let (name, kept) = (listed[0].file_name(), listed[1].file_name());
    [&name, &kept].iter().try_for_each(|name| fs::remove_file(a.join(name)))?;
    fs::write(a.join(&name), "old")?;
    fs::metadata(b.join(&name))?;
    fs::rename(a.join(&name), a.join(&kept))?;
    fs::write(a.join(&name), "new")?;
    fs::read_dir(&b)?.try_for_each(|entry| entry.map(drop))?;
    pause(Duration::from_millis(1100));
    for _ in 0..3 {
        ensure!(!b.join("absent").try_exists()?);
    }
    ensure!(fs::read(b.join(&name))? == b"new");
    Ok(())
}

/// Checks: SEMANTICS concurrent-renames.
#[test]
fn a_directory_that_another_mount_has_moved_can_be_moved() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    ["new", "work", "done"].iter().try_for_each(|dir| fs::create_dir(a.join(dir)))?;
    for (from, to) in [("new/j", "done/x"), ("new/j", "new/again"), ("j", "back")] {
        fs::create_dir(a.join(from))?;
        fs::write(a.join(from).join("input"), to)?;
        fs::rename(b.join(from), b.join("work/j"))?;
        fs::rename(a.join("work/j"), a.join(to)).context(to)?;
        ensure!(fs::read_to_string(b.join(to).join("input"))? == to);
    }
    Ok(())
}

/// Checks: SEMANTICS concurrent-renames.
#[test]
fn a_mount_point_follows_a_directory_that_another_mount_has_moved() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    ["old/d/below", "new"].iter().try_for_each(|dir| fs::create_dir_all(a.join(dir)))?;
    sh(&a, "mount", &["-t", "tmpfs", "tmpfs", "old/d/below"])?;
    fs::write(a.join("old/d/below/f"), "local")?;
    fs::rename(b.join("old/d"), b.join("new/d"))?;
    ensure!(fs::read(a.join("new/d/below/f"))? == b"local");
    Ok(())
}

/// Checks: SEMANTICS new-names.
#[test]
#[ignore = "full: provokes a rare race between two mounts"]
fn a_distant_mount_finds_a_spilled_file_that_is_replaced_all_the_time() -> Result<()> {
    let network = Network::enter()?.context("a network of its own needs root")?;
    let (mut stack, a) = spilling()?;
    let distance = Distance::to(network, &stack.dir.metanode_addrs(), Duration::from_millis(200))?;
    stack.mount_group = Some(FAR_GROUP);
    let far = mount(&mut stack)?.join("f");
    fs::write(a.join("f"), "whole")?;
    let reader = thread::spawn(move || {
        (0..3).try_for_each(|_| {
            ensure!(fs::metadata(&far).context("stat")?.len() == 5 && fs::read(&far).context("read")? == b"whole");
            Ok(())
        })
    });
    while !reader.is_finished() {
        fs::write(a.join("new"), "whole")?;
        fs::rename(a.join("new"), a.join("f"))?;
        pause(Duration::from_millis(30));
    }
    ensure!(distance.delayed() > 0, "the mount was not far away");
    reader.join().ok().context("a panic")?
}

/// Checks: SEMANTICS exactly-once.
#[test]
#[ignore = "full: provokes a rare race between two mounts"]
fn a_spilled_file_is_created_once_although_its_client_is_killed() -> Result<()> {
    let (mut stack, a) = spilling()?;
    let b = mount(&mut stack)?;
    let dirs: Vec<String> = (0..8).map(|n| format!("d{n}")).collect();
    dirs.iter().try_for_each(|dir| fs::create_dir(a.join(dir)))?;
    let mut seen = BTreeSet::new();
    let mut remove_all = || {
        for dir in &dirs {
            for entry in fs::read_dir(b.join(dir))? {
                let path = entry?.path();
                fs::remove_file(&path)?;
                ensure!(seen.insert(path.clone()), "{} was created twice", path.display());
            }
        }
        Ok(())
    };
    for round in 0..6 {
        let processes = stack.clients[0].serving()?;
        let make = |dir: &String| {
            let (dir, name) = (a.join(dir), move |n| format!("{round}.{n}"));
            thread::spawn(move || (0..30).try_for_each(|n| File::create_new(dir.join(name(n)))?.write_all(b"x")))
        };
        let makers: Vec<_> = dirs.iter().map(make).collect();
        pause(Duration::from_millis(30));
        signal(processes.supervisor, Signal::SIGSTOP)?;
        signal(processes.client, Signal::SIGKILL)?;
        (0..3).try_for_each(|_| remove_all().map(|()| pause(Duration::from_millis(500))))?;
        signal(processes.supervisor, Signal::SIGCONT)?;
        makers.into_iter().try_for_each(|maker| anyhow::Ok(maker.join().ok().context("a panic")??))?;
        remove_all()?;
    }
    ensure!(seen.len() == 6 * 8 * 30, "{} files have arrived", seen.len());
    Ok(())
}
