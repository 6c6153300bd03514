//! Snapshots, clones, restores and encrypted stores.

use super::*;
use crate::backup::{
    coded::{BOTH, KeyDir},
    ensure_export, ensure_volume, fill, lose_all_disks, url,
};
use fusefs_chaos_tests::stack::objects_in;

/// Checks: SEMANTICS backups.
#[test]
fn the_bucket_restores_a_volume_and_its_snapshot_after_all_servers_are_lost() -> Result<()> {
    let mut stack = two_mounts(SINGLE, "--partitions 2")?;
    let first = fill(stack.at(0), "first")?;
    run(&stack, "snapshot create work first --now")?;
    let second = fill(stack.at(0), "second")?;
    run(&stack, "snapshot create work second --now")?;
    lose_all_disks(&mut stack)?;
    run(&stack, &format!("backup restore main {} --yes --force", url(&stack)))?;
    ensure_volume(&mut stack, "work", &second)?;
    run(&stack, "volume create clone --from first")?;
    ensure_volume(&mut stack, "clone", &first)?;
    ensure_export(&stack, "first", &first)
}

#[test]
fn a_deleted_volume_comes_back_after_a_restart() -> Result<()> {
    let mut stack = two_mounts(SINGLE, "")?;
    let tree = fill(stack.at(0), "first")?;
    stack.clients.iter_mut().try_for_each(|mount| mount.stop())?;
    run(&stack, "volume delete work --yes")?;
    ensure!(stack.servers.kill_all() == 2);
    stack.servers.start()?;
    eventually(HANG, || run(&stack, "volume undelete work").map(|_| true))?;
    ensure_volume(&mut stack, "work", &tree)
}

#[test]
fn an_encrypted_and_compressed_store_hides_data_that_survives_a_kill() -> Result<()> {
    let keys = KeyDir::new()?;
    let mut stack = Stack::start_with(SINGLE, &[keys.variable()])?;
    keys.replace_store(&stack, BOTH)?;
    mount_twice(&mut stack, "")?;
    // Random bytes do not compress, so only the encryption can hide them.
    let data = random(2, 1 << 20);
    fs::write(stack.at(0).join("secret"), &data)?;
    kill_client(&stack, 1)?;
    ensure!(fs::read(stack.at(1).join("secret"))? == data);
    let objects = objects_in(&stack.bucket_dir())?;
    ensure!(!objects.is_empty(), "the file is in no object");
    objects.iter().try_for_each(|key| {
        let stored = fs::read(stack.bucket_dir().join(key))?;
        ensure!(!stored.windows(32).any(|bytes| bytes == &data[1000..1032]), "{key} has plaintext");
        Ok(())
    })
}
