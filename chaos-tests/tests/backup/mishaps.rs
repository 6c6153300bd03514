//! Ordinary events that must not defeat a backup, or pass for a success.

use super::*;
use fusefs_chaos_tests::{replay::nemesis::pause, shell::sh};
use fusefs_cluster_state::family::{Family, IMAGES_MAX};

fn restart_master(stack: &mut Stack) -> Result<()> {
    ensure!(stack.servers.masters[0].kill());
    stack.servers.masters[0].start()?;
    stack.servers.masters[0].wait_http("/readyz")
}

fn status_has(stack: &Stack, words: &str) -> Result<()> {
    eventually(SOON, || Ok(stack.status()?.contains(words))).with_context(|| stack.status().unwrap_or_default())
}

/// Checks: SEMANTICS backups.
#[test]
#[ignore = "full: a rare mishap with backups, on a cluster of its own"]
fn lost_images_and_catalogs_are_noticed_and_replaced() -> Result<()> {
    let (mut stack, gate, tree) = filled(ENV)?;
    newest_after_rest(&stack, &gate)?;
    meta_files(&stack, "images")?.iter().try_for_each(fs::remove_file)?;
    run(&stack, "snapshot create work after --now")?;
    ensure_export(&stack, "after", &tree)?;
    status_has(&stack, "damaged restore point")?;
    newest_after_rest(&stack, &gate)?;
    fs::write(meta_files(&stack, "images")?.pop().context("no image")?, "cut")?;
    meta_files(&stack, "catalogs")?.iter().try_for_each(fs::remove_file)?;
    restart_master(&mut stack)?;
    status_has(&stack, "lost the catalog")?;
    let is_sound = || ensure_export(&stack, "work", &tree).map(|()| true);
    eventually(SOON, is_sound)?;
    newest_after_rest(&stack, &gate)?;
    flip_a_bit(&meta_files(&stack, "images")?.pop().context("no image")?)?;
    says(&stack, 4, "backup verify", "the masters are told")?;
    eventually(SOON, is_sound)?;
    newest_after_rest(&stack, &gate)?;
    meta_files(&stack, "catalogs")?.iter().try_for_each(fs::remove_file)?;
    says(&stack, 4, "backup verify", "catalog of volume work is missing")?;
    eventually(SOON, is_sound)
}

fn rewrite_catalog(stack: &Stack, change: impl FnOnce(&mut Family)) -> Result<u64> {
    let path = meta_files(stack, "catalogs")?.pop().context("no catalog")?;
    let mut family = Family::decode_catalog(&fs::read(&path)?).ok().context("damaged")?;
    change(&mut family);
    fs::remove_file(&path)?;
    fs::write(&path, family.encode_catalog())?;
    Ok(path.metadata()?.len())
}

#[test]
#[ignore = "full: a rare mishap with backups, on a cluster of its own"]
fn the_largest_catalog_is_restored() -> Result<()> {
    let (mut stack, first) = lost_with_two_points()?;
    let bytes = rewrite_catalog(&stack, |family| {
        let points = &mut family.branches.values_mut().next().unwrap().points;
        let mut wide = points[&2].clone();
        (wide.images, wide.ranges) = (wide.images.repeat(64), vec![wide.ranges[0].clone(); 64]);
        for number in 3..(IMAGES_MAX / 64) as u64 {
            wide.names = [format!("s{number}")].into();
            points.insert(number, wide.clone());
        }
    })?;
    ensure!(bytes > 16 << 20, "{bytes}");
    run(&stack, &format!("backup restore main {} --yes --force --point work@1", url(&stack)))?;
    ensure_volume(&mut stack, "work", &first)
}

#[test]
#[ignore = "full: a rare mishap with backups, on a cluster of its own"]
fn a_restore_spares_a_quiet_cluster_and_claims_nothing_on_a_living_one() -> Result<()> {
    let (mut old, gate, _) = filled(NO_BACKUPS)?;
    run(&old, "volume create logs")?;
    run(&old, "snapshot create work last --now")?;
    newest_after_rest(&old, &gate)?;
    let restore = format!("backup restore taken {} --yes", url(&old));
    says(&old, 1, &restore, "nothing was restored")?;
    says(&old, 1, &format!("{restore} --point work@1"), "volume create")?;
    let said = ends_with(&old, 1, &format!("{restore} --credential typo"))?;
    ensure!(said.contains("typo") && !said.contains("no master"), "{said}");
    rewrite_catalog(&old, |f| f.branches.values_mut().flat_map(|b| b.points.values_mut()).for_each(|p| p.at_ns = 1))?;
    let keys = [("AWS_ACCESS_KEY_ID", &*old.s3.access_key), ("AWS_SECRET_ACCESS_KEY", &*old.s3.secret_key)];
    let new = Stack::start_with(ONE, &keys)?;
    says(&new, 1, &restore, "--force")?;
    says(&new, 0, &format!("{restore} --force"), "logs: it had no restore point")?;
    restart_master(&mut old)?;
    status_has(&old, "has taken over")?;
    old.mount("logs", &["--read-only"]).map(drop)
}

#[test]
#[ignore = "full: a rare mishap with backups, on a cluster of its own"]
fn a_clone_without_backups_returns_as_it_was_cloned() -> Result<()> {
    let (mut stack, gate, _) = filled(NO_BACKUPS)?;
    run(&stack, "snapshot create work older --now")?;
    let tree = fill(stack.at(0), "cloned")?;
    stack.clients[0].stop()?;
    run(&stack, "volume create copy --from work")?;
    run(&stack, "volume delete work --yes --wait")?;
    gate.set(GateMode::Open);
    pause(Duration::from_secs(5));
    lose_all_disks(&mut stack)?;
    run(&stack, &format!("backup restore main {} --yes --force", url(&stack)))?;
    ensure_volume(&mut stack, "copy", &tree)
}

#[test]
#[ignore = "full: a rare mishap with backups, on a cluster of its own"]
fn failovers_do_not_postpone_the_first_backup() -> Result<()> {
    let (mut stack, _gate, _) = filled(&[("FUSEFS_BACKUP_MS", "10000")])?;
    eventually(SOON, || {
        restart_master(&mut stack)?;
        pause(Duration::from_secs(5));
        newest(&stack, "work").map(|_| true)
    })
}

#[test]
#[ignore = "full: a rare mishap with backups, on a cluster of its own"]
fn an_overfull_volume_is_cloned_at_its_capacity() -> Result<()> {
    let mut stack = Stack::start_with(ONE, NO_BACKUPS)?;
    run(&stack, "volume create work --capacity 64MiB")?;
    stack.mount("work", &[])?;
    write(&stack.at(0).join("full"), &vec![1; 1 << 20])?;
    run(&stack, "snapshot create work full --now")?;
    lose_all_disks(&mut stack)?;
    rewrite_catalog(&stack, |f| {
        f.branches.values_mut().flat_map(|b| b.points.values_mut()).for_each(|p| p.bytes = 68 << 20)
    })?;
    run(&stack, &format!("backup restore main {} --yes --force", url(&stack)))?;
    says(&stack, 1, "volume create copy --from full --capacity 63MiB", "too small for the source's files")?;
    run(&stack, "volume create copy --from full --capacity 64MiB").map(drop)
}

#[test]
#[ignore = "full: a rare mishap with backups, on a cluster of its own"]
fn a_clone_or_restore_that_does_not_fit_is_refused() -> Result<()> {
    let mut stack = Stack::start_with(ONE, &[("FUSEFS_BACKUP_MS", "0"), ("FUSEFS_MEMORY", "419430400")])?;
    run(&stack, "volume create work --partitions 2")?;
    stack.mount("work", &[])?;
    let script =
        "import os\nfor n in range(2900): open(str(n), 'w').close(); os.setxattr(str(n), 'user.a', os.urandom(60000))";
    sh(stack.at(0), "python3", &["-c", script])?;
    pause(Duration::from_secs(3));
    run(&stack, "snapshot create work large --now")?;
    says(&stack, 1, "volume create copy --from large", "backup mount")?;
    run(&stack, "volume create small")?;
    run(&stack, "snapshot create small empty --now")?;
    stack.kill_everything();
    let keys = [("AWS_ACCESS_KEY_ID", &*stack.s3.access_key), ("AWS_SECRET_ACCESS_KEY", &*stack.s3.secret_key)];
    let restore = format!("backup restore lost {} --yes --force", url(&stack));
    let mut new = Stack::start_with(ONE, &[keys[0], keys[1], ("FUSEFS_MEMORY", "157286400")])?;
    says(&new, 1, &restore, "volume work: its metadata needs")?;
    ensure!(json(&new, "volume list")?.as_array().map(Vec::len) == Some(1), "not only the small volume is restored");
    let mut metanode = new.servers.metanodes.remove(0);
    ensure!(metanode.kill());
    new.servers.metanodes.push(metanode.env("FUSEFS_MEMORY", "419430400"));
    new.servers.metanodes[0].start()?;
    eventually(SOON, || says(&new, 0, &restore, "2 volume(s)").map(|()| true))
}

#[test]
#[ignore = "full: a rare mishap with backups, on a cluster of its own"]
fn a_volume_without_replicas_is_deleted_and_comes_back() -> Result<()> {
    let (mut stack, gate, tree) = filled(ENV)?;
    newest_after_rest(&stack, &gate)?;
    let node = json(&stack, "node list")?[0]["id"].as_str().context("no id")?.to_owned();
    ensure!(stack.clients[0].kill() && stack.servers.metanodes[0].kill());
    fs::remove_dir_all(stack.dir.metanode_dir(0))?;
    stack.servers.metanodes[0].start()?;
    run(&stack, "volume delete work --yes --force")?;
    eventually(SOON, || run(&stack, &format!("node remove {node}")).map(|_| true))?;
    eventually(SOON, || Ok(json(&stack, "node list")?.as_array().map(Vec::len) == Some(1)))?;
    run(&stack, "volume undelete work")?;
    ensure_volume(&mut stack, "work", &tree)
}

/// Checks: SEMANTICS backups.
#[test]
#[ignore = "full: a rare mishap with backups, on a cluster of its own"]
fn a_removed_store_keeps_the_backups_of_deleted_volumes() -> Result<()> {
    let (mut stack, _gate, tree) = filled(ENV)?;
    stack.clients[0].stop()?;
    run(&stack, "volume delete work --yes")?;
    eventually(SOON, || says(&stack, 0, "store remove main", "stay in the bucket").map(|()| true))?;
    says(&stack, 0, &format!("backup restore main {} --yes", url(&stack)), "volume undelete work")?;
    run(&stack, "volume undelete work")?;
    ensure_volume(&mut stack, "work", &tree)
}

#[test]
fn a_cluster_whose_clock_is_ahead_does_not_take_the_store_of_a_living_one() -> Result<()> {
    let (old, clocks, disk) = (Stack::start(ONE)?, tempfile::tempdir()?, fusefs_chaos_tests::stack::scratch()?);
    let injected = [(fusefs_local_cluster::system::INJECTED_CLOCKS, clocks.path().to_str().context("a path")?)];
    let mut new = Stack::start_with(ONE, &injected)?;
    // A second cluster has other keys, so it gets a copy of the points in its own bucket.
    let (dir, bucket) = (disk.path().display().to_string(), format!("{}/copy", url(&new)));
    for line in [&*format!("store add disk {dir}"), "volume create work --store disk", "snapshot create work one --now"]
    {
        run(&old, line)?;
    }
    ends_with(&new, 0, &format!("backup copy {dir} {bucket}"))?;
    for server in new.servers.all() {
        fs::write(clocks.path().join(server.pid().context("no process")?.to_string()), "360000")?;
    }
    for place in [dir, bucket] {
        says(&new, 1, &format!("backup restore taken {place} --yes"), "so it may still run")?;
    }
    run(&old, "snapshot create work two --now").map(drop)
}
