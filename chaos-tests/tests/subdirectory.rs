//! Mounts of `VOLUME/DIR`.

use crate::backup::{run, start_far};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::stack::eventually;
use fusefs_local_cluster::Shape;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{fs, io::Write, os::unix::fs::symlink, time::Duration};

#[test]
fn a_mount_keeps_its_directory_through_a_rename_and_a_kill() -> Result<()> {
    let (mut stack, _gate) = start_far(Shape { masters: 1, metanodes: 1 }, &[("FUSEFS_LEVEL_AFTER_MS", "1000")])?;
    run(&stack, "volume create work")?;
    let whole = stack.mount_supervised("work", &["--no-protect"], &[]).map(|n| stack.at(n).to_owned())?;
    fs::create_dir_all(whole.join("home/jane"))?;
    fs::write(whole.join("home/jane/old"), "old")?;
    symlink("jane", whole.join("home/link"))?;
    let limit = format!("quota set {}/home --inodes 1000000", whole.display());
    eventually(Duration::from_secs(60), || run(&stack, &limit).map(|_| true))?;
    let part = stack.mount_supervised("work/home/jane/", &["--no-protect"], &[])?;
    let alone = stack.mount("work/home", &[])?;
    ensure!(fs::read(stack.at(part).join("old"))? == b"old" && fs::read(stack.at(alone).join("jane/old"))? == b"old");
    ensure!(nix::sys::statvfs::statvfs(stack.at(part))?.files() == 1_000_000, "the quota above it is not shown");

    let (mut open, bytes) = (fs::File::create(stack.at(part).join("new"))?, vec![7; 1 << 20]);
    open.write_all(&bytes)?;
    fs::rename(whole.join("home/jane"), whole.join("home/moved"))?;
    fs::create_dir(whole.join("home/jane"))?;
    let killed = stack.clients[part].client()?;
    kill(Pid::from_raw(killed as i32), Signal::SIGKILL)?;
    open.sync_all()?;
    ensure!(stack.clients[part].client()? != killed);
    fs::write(stack.at(part).join("later"), "later")?;
    ensure!(fs::read(whole.join("home/moved/new"))? == bytes && fs::read(whole.join("home/moved/later"))? == b"later");
    run(&stack, &format!("quota set {} --inodes 500", stack.at(part).display()))?;
    let quota = run(&stack, &format!("quota get {}/home/moved --json", whole.display()))?;
    ensure!(serde_json::from_str::<serde_json::Value>(&quota)?["used_inodes"] == 4 && quota.contains("500"), "{quota}");

    let point = stack.tmp().join("refused");
    fs::create_dir(&point)?;
    for (source, why) in [("john", "no such directory"), ("link", "not a directory"), ("..", "without `..`")] {
        for how in ["--no-protect", "--no-keeper"] {
            let line = format!("mount work/home/{source} {} --background --journal-mib 8 {how}", point.display());
            let said = format!("{:#}", run(&stack, &line).err().context(source)?);
            ensure!(said.contains(why), "{said}");
        }
    }
    Ok(())
}
