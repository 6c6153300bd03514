//! A store that loses file data while its marker, catalogs and images stay.

use super::*;
use std::path::PathBuf;

const LOST: &str = "the store has lost file data of volume home";

/// Writes a file, and returns the path of its object.
fn write(stack: &Stack, name: &str) -> Result<PathBuf> {
    let before = stack.objects()?;
    fs::write(stack.at(0).join(name), vec![1; 1 << 20])?;
    let key = stack.objects()?.into_iter().find(|key| !before.contains(key)).context("no new object")?;
    Ok(stack.bucket_dir().join(key))
}

#[test]
fn lost_file_data_is_reported_without_a_read_until_it_is_back() -> Result<()> {
    let mut stack = Stack::start_with(ONE, &[("FUSEFS_BACKUP_MS", "0"), ("FUSEFS_PLANT_DATA_CHECK_MS", "500")])?;
    run(&stack, "volume create home")?;
    stack.mount("home", &[])?;
    let (object, aside) = (write(&stack, "file")?, stack.tmp().join("aside"));
    fs::rename(&object, &aside)?;
    soon_says(&stack, "status", LOST)?;
    fs::rename(&aside, &object)?;
    soon_says(&stack, "status", "no problems")?;

    run(&stack, "snapshot create home monday --now")?;
    fs::remove_file(stack.at(0).join("file"))?;
    let cut = fs::File::options().write(true).open(&object)?;
    cut.set_len(cut.metadata()?.len() - 1)?;
    soon_says(&stack, "status", "only restore points need it")?;
    run(&stack, "snapshot delete monday")?;
    soon_says(&stack, "status", "no problems")
}

#[test]
#[ignore = "full: waits for two checks of each object"]
fn a_loss_is_found_in_each_range_of_a_volume_that_is_checked_in_several() -> Result<()> {
    let env = [("FUSEFS_PLANT_DATA_CHECK_MS", "200"), ("FUSEFS_PLANT_DATA_CHECK_OBJECTS", "2")];
    let mut stack = Stack::start_with(ONE, &env)?;
    run(&stack, "volume create home --partitions 1")?;
    run(&stack, "volume set home --backup off")?;
    stack.mount("home", &[])?;
    let objects = (0..6).map(|n| write(&stack, &n.to_string())).collect::<Result<Vec<_>>>()?;
    let aside = stack.tmp().join("aside");
    for object in objects {
        fs::rename(&object, &aside)?;
        run(&stack, "store probe main")?;
        soon_says(&stack, "status", LOST)?;
        fs::rename(&aside, &object)?;
        soon_says(&stack, "status", "no problems")?;
    }
    Ok(())
}

#[test]
#[ignore = "full: a rare mistake of an operator, on a cluster of its own"]
fn verify_a_probe_and_a_new_leader_check_the_store_at_once() -> Result<()> {
    let mut stack = Stack::start(ONE)?;
    run(&stack, "volume create home")?;
    stack.mount("home", &[])?;
    let (object, aside) = (write(&stack, "file")?, stack.tmp().join("aside"));
    run(&stack, "snapshot create home monday --now")?;
    fs::rename(&object, &aside)?;
    fails_with(&stack, "backup verify", "DAMAGED")?;
    soon_says(&stack, "status", LOST)?;
    stack.servers.masters[0].kill();
    stack.servers.masters[0].start()?;
    soon_says(&stack, "status", "`fusefs fsck home` names the files")?;
    fails_with(&stack, "snapshot create home monday --now --replace", "snapshot monday is kept")?;

    fs::rename(&aside, &object)?;
    stack.servers.metanodes[0].kill();
    run(&stack, "store probe main")?;
    soon_says(&stack, "status", "has been unresponsive")?;
    stack.servers.metanodes[0].start()?;
    soon_says(&stack, "status", "no problems")?;

    fs::remove_dir_all(stack.bucket_dir().join("fusefs-meta/images"))?;
    run(&stack, "store probe main")?;
    soon_says(&stack, "status", "damaged restore point")
}

#[test]
fn a_snapshot_is_replaced_only_after_a_check_of_the_file_data() -> Result<()> {
    let mut stack = Stack::start_with(ONE, &[("FUSEFS_BACKUP_MS", "0")])?;
    let replace = "snapshot create home nightly --now --replace";
    run(&stack, "volume create home")?;
    stack.mount("home", &[])?;
    write(&stack, "file")?;
    run(&stack, replace)?;
    let (object, aside) = (write(&stack, "file")?, stack.tmp().join("aside"));
    fs::rename(&object, &aside)?;
    fails_with(&stack, replace, "snapshot nightly is kept")?;
    run(&stack, &format!("backup export nightly {}", stack.tmp().join("out").display()))?;
    fs::rename(&aside, &object)?;
    run(&stack, replace).map(drop)
}
