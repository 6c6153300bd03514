//! A second bucket, filled by `backup copy` or by a tool that passes on no deletions.

use super::*;
use fusefs_chaos_tests::shell::sh;

/// Its directory and its URL.
fn second_bucket(stack: &Stack) -> Result<(PathBuf, String)> {
    let dir = stack.bucket_dir().with_file_name("second");
    fs::create_dir(&dir)?;
    Ok((dir, format!("http://{}/second", stack.store)))
}

fn replicate(stack: &Stack) -> Result<()> {
    // Objects may vanish meanwhile.
    eventually(SOON, || sh(&stack.bucket_dir(), "sh", &["-c", "cp -a * ../second"]).map(|_| true))
}

/// Checks: PROTOCOL 97; SEMANTICS backups.
#[test]
fn servers_and_bucket_are_lost_and_the_copy_restores() -> Result<()> {
    let (mut stack, gate, first) = filled(NO_BACKUPS)?;
    let (dir, second) = second_bucket(&stack)?;
    let copy = |stack: &Stack| {
        let out = command(stack, &format!("backup copy {second} --json")).output()?;
        ensure!(out.status.success() && String::from_utf8_lossy(&out.stderr).contains("has backup off"), "{out:?}");
        Ok(serde_json::from_slice::<Value>(&out.stdout)?)
    };
    run(&stack, "snapshot create work last --now")?;
    says(&stack, 1, &format!("backup copy {}", url(&stack)), "belongs to cluster")?;
    ensure!(copy(&stack)?[0]["objects"] != 0 && copy(&stack)?[0]["objects"] == 0);
    let (old, tree) = (objects_in(&dir)?, fill(stack.at(0), "second")?);
    run(&stack, "snapshot create work last --now --replace")?;
    gate.set(GateMode::Late(Duration::from_millis(300)));
    let mut killed = command(&stack, &format!("backup copy {second}")).spawn()?;
    eventually(SOON, || Ok(objects_in(&dir)?.len() > old.len()))?;
    killed.kill()?;
    ensure!(killed.wait()?.code().is_none(), "the copy had ended before the kill");
    gate.set(GateMode::Open);
    let point = format!("{second} last");
    ensure_export(&stack, &point, &first).or_else(|_| ensure_export(&stack, &point, &tree))?;
    copy(&stack)?;
    ensure!(objects_in(&dir)?.iter().all(|key| !old.contains(key)), "expired objects stay");
    lose_all_disks(&mut stack)?;
    fs::remove_dir_all(stack.bucket_dir())?;
    run(&stack, &format!("backup restore main {second} --yes --force --region eu-west-3"))?;
    ensure_volume(&mut stack, "work", &tree)?;
    says(&stack, 1, &format!("backup copy {second}"), "belongs to cluster")
}

#[test]
#[ignore = "full: a rare conflict between a cluster and its copy"]
fn a_drill_on_a_replica_does_not_hide_later_backups() -> Result<()> {
    let (mut stack, _gate, _) = filled(NO_BACKUPS)?;
    let restore = format!("backup restore copy {} --yes --force", second_bucket(&stack)?.1);
    run(&stack, "snapshot create work first --now")?;
    replicate(&stack)?;
    let keys = [("AWS_ACCESS_KEY_ID", &*stack.s3.access_key), ("AWS_SECRET_ACCESS_KEY", &*stack.s3.secret_key)];
    let drill = Stack::start_with(ONE, &keys)?;
    run(&drill, &restore)?;
    run(&drill, "snapshot create work drill --now")?;
    drop(drill);
    let tree = fill(stack.at(0), "later")?;
    run(&stack, "snapshot create work later --now")?;
    replicate(&stack)?;
    lose_all_disks(&mut stack)?;
    says(&stack, 1, &restore, "--generation 0")?;
    run(&stack, &format!("{restore} --generation 0"))?;
    ensure_volume(&mut stack, "work", &tree)
}

#[test]
#[ignore = "full: a rare conflict between a cluster and its copy"]
fn a_reused_name_or_missing_data_in_a_replica_blocks_no_other_volume() -> Result<()> {
    let (mut stack, _gate, first) = filled(NO_BACKUPS)?;
    let (dir, second) = second_bucket(&stack)?;
    run(&stack, "snapshot create work first --now")?;
    for _ in 0..2 {
        run(&stack, "volume create scratch")?;
        run(&stack, "snapshot create scratch draft --now")?;
        replicate(&stack)?;
        run(&stack, "snapshot delete draft")?;
        run(&stack, "volume delete scratch --yes --wait")?;
    }
    let early = objects_in(&dir)?;
    fill(stack.at(0), "second")?;
    run(&stack, "snapshot create work second --now")?;
    replicate(&stack)?;
    objects_in(&dir)?.iter().filter(|key| !early.contains(key)).try_for_each(|key| fs::write(dir.join(key), ""))?;
    says(&stack, 4, &format!("backup verify {second}"), "work@1, is sound")?;
    lose_all_disks(&mut stack)?;
    let restore = format!("backup restore main {second} --yes --force");
    says(&stack, 1, &restore, "--point work@1 is complete")?;
    ensure!(json(&stack, "volume list")?.as_array().map(Vec::len) == Some(2));
    run(&stack, &format!("{restore} --volume work --point work@1"))?;
    says(&stack, 1, &format!("{restore} --point work@2"), "nothing was restored")?;
    ensure_volume(&mut stack, "work", &first)
}

/// Checks: PROTOCOL 97.
#[test]
#[ignore = "full: a rare conflict between a cluster and its copy"]
fn a_cluster_that_was_restored_from_an_older_copy_spares_a_newer_one() -> Result<()> {
    let (mut stack, _gate, _) = filled(NO_BACKUPS)?;
    let (older, second) = (tempfile::tempdir_in(stack.tmp())?, second_bucket(&stack)?.1);
    run(&stack, "snapshot create work first --now")?;
    run(&stack, &format!("backup copy {}", older.path().display()))?;
    let tree = fill(stack.at(0), "later")?;
    run(&stack, "snapshot create work later --now")?;
    ends_with(&stack, 0, &format!("backup copy {second}"))?;
    lose_all_disks(&mut stack)?;
    run(&stack, &format!("backup restore main {} --yes --force", older.path().display()))?;
    run(&stack, "snapshot create work restored --now")?;
    lose_all_disks(&mut stack)?;
    run(&stack, &format!("backup restore main {} --yes --force", older.path().display()))?;
    let said = ends_with(&stack, 4, &format!("backup copy {second}"))?;
    let generation =
        said.split_once("--generation ").and_then(|(_, rest)| rest.lines().next()).context(said.clone())?;
    ensure_export(&stack, &format!("{second} later"), &tree)?;
    ends_with(&stack, 0, &format!("backup copy {second} --generation {generation}"))?;
    fs::remove_dir_all(older.path().join("fusefs-meta/images"))?;
    run(&stack, "snapshot create work restored --now --replace")?;
    fs::remove_dir_all(older.path().join("fusefs-meta/images"))?;
    says(&stack, 4, &format!("backup copy {second} --skip-damaged"), "keeps its earlier points")?;
    ends_with(&stack, 0, &format!("backup verify {second}")).map(drop)
}

/// Checks: PROTOCOL 97.
#[test]
#[ignore = "full: a rare conflict between a cluster and its copy"]
fn a_source_that_was_reverted_to_a_disk_snapshot_never_replaces_its_copy() -> Result<()> {
    let (mut stack, _gate, _) = filled(NO_BACKUPS)?;
    let second = second_bucket(&stack)?.1;
    let copy = format!("backup copy {second}");
    let offline = |stack: &mut Stack, script: &str| {
        stack.clients[0].stop()?;
        stack.kill_everything();
        sh(stack.tmp(), "sh", &["-ec", script])?;
        stack.restart_everything()
    };
    run(&stack, "snapshot create work first --now")?;
    offline(&mut stack, "mkdir disks; cp -a cluster s3/fusefs-test disks")?;
    let tree = fill(stack.at(0), "later")?;
    run(&stack, "snapshot create work later --now")?;
    ends_with(&stack, 0, &copy)?;
    offline(&mut stack, "rm -r cluster s3/fusefs-test; mv disks/cluster .; mv disks/fusefs-test s3")?;
    says(&stack, 4, &copy, "another bucket or prefix")?;
    for round in 0..4 {
        fs::write(stack.at(0).join("other"), round.to_string())?;
        run(&stack, "snapshot create work other --now --replace")?;
    }
    says(&stack, 4, &copy, "the receipt of the last copy")?;
    ensure_export(&stack, &format!("{second} later"), &tree)
}

#[test]
#[ignore = "full: a rare conflict between a cluster and its copy"]
fn a_source_that_is_reverted_during_a_copy_gets_no_receipt() -> Result<()> {
    let (stack, gate, _) = filled(NO_BACKUPS)?;
    let (dir, second) = second_bucket(&stack)?;
    let in_meta = |script: &str| sh(&stack.bucket_dir().join("fusefs-meta"), "sh", &["-ec", script]);
    run(&stack, "snapshot create work first --now")?;
    in_meta("cp -a catalogs ../../../earlier")?;
    fill(stack.at(0), "later")?;
    run(&stack, "snapshot create work later --now")?;
    gate.set(GateMode::Late(Duration::from_millis(300)));
    let mut copy = command(&stack, &format!("backup copy {second}")).spawn()?;
    eventually(SOON, || Ok(dir.join("fusefs-meta/images").exists()))?;
    let revert = "test ! -e ../../second/fusefs-meta/copied; rm -r catalogs receipt-*; mv ../../../earlier catalogs";
    in_meta(&format!("kill -STOP {0}; trap 'kill -CONT {0}' EXIT; {revert}", copy.id()))?;
    gate.set(GateMode::Open);
    ensure!(copy.wait()?.success() && dir.join("fusefs-meta/copied").exists());
    ensure!(!in_meta("ls")?.contains("receipt"), "the reverted source passes for the copied one");
    Ok(())
}

#[test]
#[ignore = "full: a rare conflict between a cluster and its copy"]
fn a_copy_that_was_overtaken_leaves_the_receipt_of_the_newer_one() -> Result<()> {
    let (stack, gate, _) = filled(NO_BACKUPS)?;
    let (dir, second) = second_bucket(&stack)?;
    let copy = format!("backup copy {second}");
    let in_meta = |script: &str| sh(&stack.bucket_dir().join("fusefs-meta"), "sh", &["-ec", script]);
    run(&stack, "snapshot create work last --now")?;
    gate.set(GateMode::Late(Duration::from_millis(300)));
    let mut slow = command(&stack, &copy).spawn()?;
    eventually(SOON, || Ok(dir.join("fusefs-meta/images").exists()))?;
    in_meta(&format!("kill -STOP {}; mkdir ../../../earlier; cp -a receipt-* ../../../earlier", slow.id()))?;
    gate.set(GateMode::Open);
    let tree = fill(stack.at(0), "later")?;
    let newer = run(&stack, "snapshot create work last --now --replace").and_then(|_| ends_with(&stack, 0, &copy));
    in_meta(&format!("kill -CONT {}", slow.id()))?;
    ensure!(slow.wait()?.code() == Some(4) && newer.is_ok(), "the first copy was not overtaken: {newer:?}");
    // What a revert to the time of the stop leaves, once the points that would tell have gone.
    in_meta("rm receipt-*; mv ../../../earlier/* .")?;
    fill(stack.at(0), "other")?;
    run(&stack, "snapshot create work last --now --replace")?;
    says(&stack, 4, &copy, "the receipt of the last copy")?;
    ensure_export(&stack, &format!("{second} last"), &tree)
}

#[test]
#[ignore = "full: a rare conflict between a cluster and its copy"]
fn a_snapshot_that_is_replaced_during_a_copy_stays_at_the_destination() -> Result<()> {
    let (stack, gate, _) = filled(NO_BACKUPS)?;
    let (dir, second) = second_bucket(&stack)?;
    let signal = |name: &str, pid: u32| sh(&dir, "sh", &["-c", &format!("kill -{name} {pid}")]);
    let mut copied = Manifest::new();
    // Without the cluster, nothing keeps the old snapshot.
    let (replace, rotate) = (["create work nightly --now --replace"], ["create work next --now", "delete nightly"]);
    let rounds = [(String::new(), &replace[..], 0), (url(&stack) + " ", &replace, 4), (String::new(), &rotate, 4)];
    for (source, lines, code) in rounds {
        let (others, tree) = (stack.objects()?, fill(stack.at(0), &format!("old {code}"))?);
        let objects = Vec::from_iter(stack.objects()?.into_iter().filter(|key| !others.contains(key)));
        run(&stack, "snapshot create work nightly --now --replace")?;
        fill(stack.at(0), "newest")?;
        run(&stack, "snapshot create work newest --now --replace")?;
        let images = || objects_in(&dir.join("fusefs-meta/images")).unwrap_or_default();
        let before = images();
        gate.set(GateMode::Late(Duration::from_millis(300)));
        let mut copy = command(&stack, &format!("backup copy {source}{second}")).spawn()?;
        eventually(SOON, || Ok(images() != before))?;
        signal("STOP", copy.id())?;
        gate.set(GateMode::Open);
        let replaced = lines.iter().try_for_each(|line| run(&stack, &format!("snapshot {line}")).map(drop)).map(|()| {
            let has_lost = || stack.objects().map(|now| objects.iter().any(|key| !now.contains(key)));
            eventually(Duration::from_secs(if code == 0 { 10 } else { 60 }), has_lost).is_ok()
        });
        signal("CONT", copy.id())?;
        let (ended, has_lost) = (copy.wait()?, replaced?);
        ensure!(ended.code() == Some(code) && has_lost == (code != 0), "from {source:?}: {ended}, {has_lost}");
        copied = if code == 0 { tree } else { copied };
        ensure_export(&stack, &format!("{second} nightly"), &copied)?;
    }
    Ok(())
}

#[test]
#[ignore = "full: a rare conflict between a cluster and its copy"]
fn a_damaged_object_is_copied_only_when_it_is_repaired() -> Result<()> {
    let (stack, _gate, tree) = filled(NO_BACKUPS)?;
    let second = second_bucket(&stack)?.1;
    run(&stack, "snapshot create work first --now")?;
    let objects = stack.objects()?;
    let flip = || {
        objects.iter().map(|key| stack.bucket_dir().join(key)).try_for_each(|path| {
            let mut body = fs::read(&path)?;
            let middle = body.len() / 2;
            body[middle] ^= 1;
            fs::write(path, body)
        })
    };
    flip()?;
    says(&stack, 4, &format!("backup copy {second}"), "is not copied")?;
    flip()?;
    ends_with(&stack, 0, &format!("backup copy {second}"))?;
    ensure_export(&stack, &format!("{second} first"), &tree)
}

#[test]
#[ignore = "full: a rare conflict between a cluster and its copy"]
fn a_copy_goes_on_after_a_lossless_restore_and_hides_no_later_volume_of_a_name() -> Result<()> {
    let (mut stack, _gate, _) = filled(NO_BACKUPS)?;
    let second = second_bucket(&stack)?.1;
    let copy = format!("backup copy {second}");
    run(&stack, "snapshot create work last --now")?;
    ends_with(&stack, 0, &copy)?;
    fill(stack.at(0), "later")?;
    run(&stack, "snapshot create work last --now --replace")?;
    lose_all_disks(&mut stack)?;
    run(&stack, &format!("backup restore main {} --yes --force", url(&stack)))?;
    ends_with(&stack, 0, &copy)?;
    for line in [
        "snapshot delete last",
        "volume delete work --yes --wait",
        "volume create work",
        "snapshot create work new --now",
        "volume delete work --yes",
    ] {
        run(&stack, line)?;
    }
    ends_with(&stack, 0, &copy)?;
    says(&stack, 1, &format!("backup export {second} work {}", stack.tmp().join("out").display()), "several restore")
}
