//! The trash on a real mount: trees come back as they were, whoever is killed meanwhile, and each user has the own
//! files.

#![cfg(target_os = "linux")]

use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    shell::sh,
    stack::{Stack, eventually},
    tree::{Manifest, differences, manifest},
    users::as_user,
};
use fusefs_local_cluster::Shape;
use fusefs_types::{
    Hlc, Ino,
    trash::{RemovedId, RemovedName, TRASH_XATTR, read_page},
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs::{self, Permissions},
    io::ErrorKind,
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
    time::Duration,
};

const SOON: Duration = Duration::from_secs(60);
/// Younger files are temporary ones, and not kept.
const OLD: Duration = Duration::from_secs(11);

/// A cluster with a volume that keeps what is removed, and a mount of it.
fn stack(metanodes: usize) -> Result<Stack> {
    let mut stack = Stack::start(Shape { masters: 1, metanodes })?;
    stack.fusefs(&["volume", "create", "home", "--mode", "1777"])?;
    // The only master soon knows that there is no earlier one.
    eventually(SOON, || stack.fusefs(&["volume", "set", "home", "--trash", "1h"]).map(|_| true))?;
    stack.mount_supervised("home", &[], &[])?;
    Ok(stack)
}

fn until_old(newest: &Path) -> Result<()> {
    eventually(SOON, || Ok(fs::metadata(newest)?.modified()?.elapsed().is_ok_and(|age| age > OLD)))
}

/// Files of many sizes in directories, with links, modes and attributes. Returns the one that was made last.
fn make_tree(top: &Path) -> Result<PathBuf> {
    fs::create_dir_all(top.join("a/b"))?;
    fs::create_dir(top.join("empty"))?;
    for n in 0..40_usize {
        let file = top.join(["", "a", "a/b"][n % 3]).join(format!("f{n}"));
        fs::write(&file, vec![n as u8; n * 3_000])?;
        fs::set_permissions(&file, Permissions::from_mode(0o600 + n as u32 % 8))?;
        rustix::fs::setxattr(&file, "user.n", n.to_string().as_bytes(), rustix::fs::XattrFlags::empty())?;
    }
    fs::hard_link(top.join("f3"), top.join("a/second"))?;
    symlink("a/b", top.join("link"))?;
    fs::set_permissions(top.join("a"), Permissions::from_mode(0o750))?;
    let last = top.join("last");
    fs::write(&last, "last")?;
    Ok(last)
}

/// Without the times of directories: each name that comes back changes them.
fn seen(top: &Path) -> Result<Manifest> {
    let mut all = manifest(top)?;
    all.values_mut().filter(|node| node.mode & 0o170_000 == 0o040_000).for_each(|node| node.mtime = (0, 0));
    Ok(all)
}

/// Checks: SEMANTICS trash.
#[test]
fn a_removed_tree_comes_back_whoever_is_killed() -> Result<()> {
    let mut stack = stack(3)?;
    let (root, mut before) = (stack.at(0).to_owned(), Vec::new());
    for n in 0..3 {
        let top = root.join(format!("tree{n}"));
        let last = make_tree(&top)?;
        before.push(seen(&top)?);
        if n == 2 {
            until_old(&last)?;
        }
    }
    sh(&root, "rm", &["-rf", "tree0", "tree1", "tree2"])?;
    ensure!(fs::read_dir(&root)?.next().is_none(), "hidden names are not listed");
    let point = root.display().to_string();
    let listed = stack.fusefs(&["trash", "list", &point])?;
    ensure!((0..3).all(|n| listed.contains(&format!("tree{n}/"))), "{listed}");

    // Each partition has lost its leader once in the end.
    for (n, before) in before.iter().enumerate() {
        let client = stack.clients[0].client()?;
        ensure!(stack.servers.metanodes[n].kill(), "it was not running");
        kill(Pid::from_raw(client as i32), Signal::SIGKILL)?;
        let name = format!("tree{n}");
        let said = stack.fusefs(&["trash", "restore", &point, &name])?;
        ensure!(said.contains("restored"), "{said}");
        stack.servers.metanodes[n].start()?;
        stack.servers.metanodes[n].wait_http("/readyz")?;
        eventually(SOON, || stack.fusefs(&["status"]).map(|_| true))?;
        let different = differences(before, &seen(&root.join(&name))?);
        ensure!(different.is_empty(), "{different:?}");
        let mut value = [0; 8];
        let len = rustix::fs::getxattr(root.join(&name).join("a/f1"), "user.n", &mut value[..])?;
        ensure!(&value[..len] == b"1", "an attribute is lost");
        fs::write(root.join(&name).join("a/b/new"), "it is a directory as others")?;
    }
    let problems = stack.fusefs(&["fsck", "home"])?;
    ensure!(problems.contains("clean"), "{problems}");
    Ok(())
}

#[test]
#[ignore = "full: a rare case of the trash, on a cluster of its own"]
fn names_that_are_taken_stay_and_the_trash_can_be_emptied() -> Result<()> {
    let stack = stack(1)?;
    let (root, point) = (stack.at(0).to_owned(), stack.at(0).display().to_string());
    for name in ["notes", "image"] {
        fs::write(root.join(name), name)?;
    }
    until_old(&root.join("image"))?;
    fs::write(root.join("new"), "new")?;
    fs::rename(root.join("new"), root.join("notes"))?;
    fs::remove_file(root.join("image"))?;

    let refused = stack.fusefs_raw(&["trash", "restore", &point, "notes"])?;
    ensure!(!refused.status.success() && fs::read(root.join("notes"))? == b"new", "a name was replaced");
    let hidden = list(&root)?.iter().find(|n| n.name.as_bytes() == b"notes").context("notes")?.id.hidden_name();
    let replaced = fs::rename(root.join(&hidden), root.join("notes"));
    ensure!(replaced.is_err_and(|e| e.kind() == ErrorKind::AlreadyExists), "nor by rename(2)");
    let said = stack.fusefs(&["trash", "restore", &point, "no*", "--suffix", ".old"])?;
    ensure!(said.contains("notes.old") && fs::read(root.join("notes.old"))? == b"notes", "{said}");

    let would = stack.fusefs(&["trash", "empty", &point, "*", "--dry-run"])?;
    ensure!(would.contains("image") && list(&root)?.len() == 1, "{would}");
    stack.fusefs(&["trash", "empty", &point, "*"])?;
    ensure!(list(&root)?.is_empty());
    eventually(SOON, || Ok(stack.fusefs(&["volume", "show", "home"])?.contains("0 B in 0 inodes, kept for 60 min")))
}

#[test]
#[ignore = "full: a rare case of the trash, on a cluster of its own"]
fn a_full_volume_gives_up_the_oldest_names_and_refuses_by_living_bytes() -> Result<()> {
    let mut stack = Stack::start_with(Shape { masters: 1, metanodes: 1 }, &[("FUSEFS_OBJECT_GRACE_MS", "500")])?;
    stack.fusefs(&["volume", "create", "home", "--capacity", "32MiB"])?;
    eventually(SOON, || stack.fusefs(&["volume", "set", "home", "--trash", "1h"]).map(|_| true))?;
    stack.mount("home", &[])?;
    let (root, point) = (stack.at(0), stack.at(0).display().to_string());
    // Each file is one object of 1 MiB.
    let write = |name: &str, n: u8| fs::write(root.join(format!("{name}{n:02}")), vec![n; 1 << 20]);
    let kept = || -> Result<Vec<String>> {
        let mut names: Vec<_> = list(root)?.iter().map(|n| String::from_utf8_lossy(n.name.as_bytes()).into()).collect();
        names.sort();
        Ok(names)
    };
    (0..16).try_for_each(|n| write("old", n))?;
    until_old(&root.join("old15"))?;
    let old: Vec<String> = (0..16).map(|n| format!("old{n:02}")).collect();
    old.iter().try_for_each(|name| fs::remove_file(root.join(name)))?;
    ensure!(kept()? == old, "there is room for all of them");

    // Together with the trash these do not fit. The mount learns a little later that the removed files do not count.
    for n in 0..24 {
        eventually(SOON, || Ok(write("new", n).map(|()| true)?))?;
    }
    eventually(SOON, || Ok(stack.objects()?.len() <= 32)).context("the bucket has more than the capacity")?;
    let left = kept()?;
    ensure!(left.len() == 8 && old.ends_with(&left), "not the newest are kept: {left:?}");
    stack.fusefs(&["trash", "restore", &point, "old15"])?;
    ensure!(fs::read(root.join("old15"))? == vec![15; 1 << 20], "old15 has other bytes");

    let refused = (24..64).find_map(|n| write("new", n).err().map(|e| (n, e.kind())));
    ensure!(matches!(refused, Some((30.., ErrorKind::StorageFull))), "{refused:?}");
    eventually(SOON, || Ok(kept()?.is_empty())).context("a full volume keeps removed files")?;
    for n in 0..24 {
        ensure!(fs::read(root.join(format!("new{n:02}")))? == vec![n; 1 << 20], "new{n:02} has other bytes");
    }
    Ok(())
}

/// Checks: SEMANTICS trash.
#[test]
fn a_tree_that_is_removed_from_a_full_volume_stays_until_writes_need_its_room() -> Result<()> {
    let mut stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    stack.fusefs(&["volume", "create", "home", "--capacity", "16MiB"])?;
    eventually(SOON, || stack.fusefs(&["volume", "set", "home", "--trash", "1h"]).map(|_| true))?;
    stack.mount("home", &[])?;
    let (root, point) = (stack.at(0), stack.at(0).display().to_string());
    fs::create_dir_all(root.join("old/below"))?;
    let write = |name: String| fs::write(root.join(name), vec![7; 1 << 20]);
    (0..16).try_for_each(|n| write(format!("old/below/{n}")))?;
    until_old(&root.join("old/below/15"))?;
    fs::remove_dir_all(root.join("old"))?;
    let kept = |size: &str| {
        let shown = || stack.fusefs(&["volume", "show", "home"]);
        eventually(SOON, || Ok(shown()?.contains(size))).with_context(|| format!("{:?}", shown()))
    };
    kept("16.0 MiB in 18 inodes, kept")?;
    let purged = eventually(Duration::from_secs(3), || Ok(list(root)?.len() < 18));
    ensure!(purged.is_err(), "the trash was purged without a write");

    // The mount learns a little later that the removed files do not count.
    (0..6).try_for_each(|n| eventually(SOON, || Ok(write(format!("new{n}")).map(|()| true)?)))?;
    eventually(SOON, || Ok(list(root)?.len() <= 12))?;
    stack.fusefs(&["trash", "restore", &point, "old"])?;
    let restored = fs::read_dir(root.join("old/below"))?.map(|file| fs::read(file?.path()));
    ensure!(restored.collect::<Result<Vec<_>, _>>()? == vec![vec![7; 1 << 20]; 10]);
    Ok(())
}

/// The own names in the trash, as the mount lists them.
fn list(dir: &Path) -> Result<Vec<RemovedName>> {
    let (mut value, first) = (vec![0; 64 << 10], RemovedId { ino: Ino(0), removed: Hlc(0) });
    let len = rustix::fs::getxattr(dir, format!("{TRASH_XATTR}{first}").as_str(), &mut value[..])?;
    Ok(read_page(&value[..len])?.0)
}

#[test]
#[ignore = "full: a rare case of the trash, on a cluster of its own"]
fn users_restore_their_own_files_and_no_others() -> Result<()> {
    const ANN: u32 = 2_000_001;
    const BOB: u32 = 2_000_002;
    let stack = stack(1)?;
    let root = stack.at(0);
    fs::set_permissions(stack.tmp(), Permissions::from_mode(0o755))?;
    fs::write(root.join("of-root"), "root")?;
    as_user(ANN, || Ok(fs::write(root.join("of-ann"), "ann")?))?;
    until_old(&root.join("of-ann"))?;
    fs::remove_file(root.join("of-root"))?;
    as_user(ANN, || Ok(fs::remove_file(root.join("of-ann"))?))?;

    let hidden = |name: &str| -> Result<String> {
        Ok(list(root)?.iter().find(|n| n.name.as_bytes() == name.as_bytes()).context("not kept")?.id.hidden_name())
    };
    let (of_root, of_ann) = (hidden("of-root")?, hidden("of-ann")?);
    as_user(BOB, || {
        ensure!(list(root)?.is_empty(), "bob sees what others have removed");
        for name in [&of_root, &of_ann] {
            let stolen = fs::rename(root.join(name), root.join("mine"));
            ensure!(stolen.is_err_and(|e| e.kind() == ErrorKind::NotFound), "bob finds what others have removed");
            ensure!(fs::remove_file(root.join(name)).is_err(), "bob frees what others have removed");
        }
        Ok(())
    })?;
    as_user(ANN, || {
        ensure!(list(root)?.len() == 1, "ann sees the own file");
        fs::rename(root.join(&of_ann), root.join("back"))?;
        ensure!(fs::read(root.join("back"))? == b"ann");
        Ok(())
    })?;
    ensure!(list(root)?.len() == 1, "root sees what is left");
    Ok(())
}

#[test]
fn names_reach_the_terminal_escaped() -> Result<()> {
    let stack = stack(1)?;
    let (file, point) = (stack.at(0).join("a\x1b[2J\nb"), stack.at(0).display().to_string());
    fs::write(&file, "old")?;
    until_old(&file)?;
    fs::remove_file(&file)?;
    fs::write(&file, "new")?;
    // The first one fails, because the name is taken.
    for words in ["restore", "empty --dry-run", "restore --suffix .old --dry-run", "restore --suffix .old"] {
        let mut args = Vec::from_iter(["trash"].into_iter().chain(words.split(' ')));
        args.extend([point.as_str(), "a*"]);
        let out = stack.fusefs_raw(&args)?;
        let said = String::from_utf8([out.stdout, out.stderr].concat())?;
        ensure!(said.contains(r"/a\u{1b}[2J\nb") && !said.contains('\x1b'), "{words}: {said:?}");
    }
    Ok(())
}

#[test]
#[ignore = "full: a rare case of the trash, on a cluster of its own"]
fn a_tree_whose_paths_exceed_path_max_comes_back_whole() -> Result<()> {
    let stack = stack(1)?;
    let (root, name) = (stack.at(0), "d".repeat(250));
    sh(root, "bash", &["-ec", &format!("for _ in $(seq 20); do mkdir {name}; cd -P {name}; echo x >file; done")])?;
    fs::write(root.join("last"), "")?;
    until_old(&root.join("last"))?;
    sh(root, "rm", &["-r", &name])?;
    stack.fusefs(&["trash", "restore", &root.display().to_string(), &name])?;
    sh(root, "bash", &["-ec", "test $(find . -name file -size 2c | wc -l) = 20"])?;
    let partly = stack.fusefs_raw(&["trash", "restore", "--recursive", &root.display().to_string(), "*"])?;
    ensure!(String::from_utf8_lossy(&partly.stderr).contains("1 of 1 could not be restored"), "{partly:?}");
    Ok(())
}

#[test]
fn a_restored_tree_lacks_what_programs_had_removed_there_earlier() -> Result<()> {
    let stack = stack(1)?;
    let (root, app) = (stack.at(0), stack.at(0).join("app"));
    fs::create_dir(&app)?;
    ["db", "db-wal"].iter().try_for_each(|name| fs::write(app.join(name), "old"))?;
    until_old(&app.join("db-wal"))?;
    fs::remove_file(app.join("db-wal"))?;
    // Each step is clearly later than the one before.
    for (text, seconds) in [("changed", 1), ("new", 7)] {
        fs::write(app.join("db"), text)?;
        let age = || anyhow::Ok(fs::metadata(app.join("db"))?.modified()?.elapsed().unwrap_or_default());
        eventually(SOON, || Ok(age()?.as_secs() >= seconds))?;
    }
    fs::remove_dir_all(&app)?;
    let said = stack.fusefs_raw(&["trash", "restore", &root.display().to_string(), "app"])?;
    ensure!(said.status.success() && String::from_utf8_lossy(&said.stderr).contains("1 name(s)"), "{said:?}");
    ensure!(fs::read(app.join("db"))? == b"new" && !app.join("db-wal").exists());
    stack.fusefs(&["trash", "restore", &app.display().to_string(), "db-wal"])?;

    // Like a journal at a commit, it now goes after the last write.
    fs::remove_file(app.join("db-wal"))?;
    fusefs_chaos_tests::replay::nemesis::pause(std::time::Duration::from_secs(6));
    fs::remove_dir_all(&app)?;
    let said = stack.fusefs_raw(&["trash", "restore", &root.display().to_string(), "app"])?;
    ensure!(said.status.code() == Some(1) && format!("{said:?}").contains("db-wal"), "{said:?}");
    ensure!(fs::read(app.join("db"))? == b"new" && !app.join("db-wal").exists());
    Ok(())
}
