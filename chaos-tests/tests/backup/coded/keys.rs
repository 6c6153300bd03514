//! Key changes, and an operator's mistakes with keys.

use super::*;
use fusefs_chaos_tests::replay::nemesis::pause;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

const THREE: Shape = Shape { masters: 3, metanodes: 1 };

fn opens(stack: &Stack, keys: &KeyDir, name: &str) -> bool {
    ends_with(stack, 0, &format!("backup verify {} --key-file {}", url(stack), keys.file(name))).is_ok()
}

#[test]
#[ignore = "full: a rare mistake with keys, on a cluster of its own"]
fn mistakes_with_keys_are_named_and_lose_nothing() -> Result<()> {
    let (mut stack, _gate, keys) = start(ONE, BOTH, &[])?;
    let (bucket, before) = (url(&stack), stack.objects()?);
    fs::write(keys.file("phrase"), "my secret phrase")?;
    keys.create(&stack, "second")?;
    for (line, words) in [
        (format!("key create {}", keys.file("first")), "exists"),
        (format!("store add new {bucket}/new --encrypt phrase"), "phrase.key is malformed"),
        (format!("store add new {bucket}/new --encrypt none"), "none.key"),
        (format!("store add new {bucket}/new --encrypt ../first"), "NAME"),
        (format!("store add main {bucket}"), "exists with --encrypt first and --compress zstd"),
        (format!("store add main {bucket} --encrypt second --rekey"), "exists with --encrypt first"),
        ("store rekey main phrase".into(), "phrase.key is malformed"),
        (format!("backup verify --key-file {}", keys.file("second")), "needs the bucket's URL"),
    ] {
        let said = refusal(&stack, &line)?;
        ensure!(said.contains(words) && !said.contains("my secret"), "{line}: {said}");
    }
    ensure!(stack.objects()? == before && !stack.bucket_dir().join("new").exists());
    let add = format!("store add new {bucket}/new");
    for options in ["", " --encrypt second", BOTH] {
        run(&stack, &format!("{add} --encrypt first"))?;
        run(&stack, "store remove new")?;
        says(&stack, 1, &format!("{add}{options}"), "coding: ")?;
    }

    stack.mount("work", &[])?;
    fs::remove_file(keys.file("first"))?;
    eventually(SOON, || Ok(stack.status()?.contains("first.key")))?;
    let tree = fill(stack.at(0), "first")?;
    run(&stack, "snapshot create work saved --now")?;
    says(&stack, 4, "backup verify", "first.key")?;
    fs::copy(keys.file("second"), keys.file("first"))?;
    says(&stack, 1, &format!("store add main {bucket}{BOTH}"), "first.key does not fit")?;
    run(&stack, &format!("store add main {bucket}{BOTH} --rekey"))?;
    ensure!(opens(&stack, &keys, "second"));
    ends_with(&stack, 0, &format!("backup copy {bucket}/copy"))?;
    fs::remove_dir_all(stack.bucket_dir().join("copy/fusefs-meta/keys"))?;
    says(&stack, 1, &format!("store add new {bucket}/copy"), "without a keyring")?;
    eventually(SOON, || Ok(!stack.status()?.contains("first.key")))?;
    meta_files(&stack, "keys")?.iter().try_for_each(fs::remove_file)?;
    says(&stack, 1, &format!("backup list {bucket}"), "no sound keyring")?;
    says(&stack, 4, "backup verify", "lost its keyring")?;
    run(&stack, "store probe main")?;
    fs::write(&meta_files(&stack, "keys")?[0], "damaged")?;
    ensure_export(&stack, &format!("--key-file {} {bucket} saved", keys.file("second")), &tree)
}

#[test]
#[ignore = "full: a rare mistake with keys, on a cluster of its own"]
fn a_destination_takes_the_copies_of_one_coding() -> Result<()> {
    let (stack, _gate, keys) = start(ONE, BOTH, &[])?;
    run(&stack, &format!("store add plain {}/plain", url(&stack)))?;
    for line in ["volume create open --store plain", "snapshot create open one --now", "snapshot create work two --now"]
    {
        run(&stack, line)?;
    }
    says(&stack, 1, "store rekey plain first", "not encrypted")?;
    says(&stack, 1, &format!("backup list {}/plain --key-file {}", url(&stack), keys.file("first")), "not encrypted")?;
    for (first, second) in [("work", "open"), ("open", "work")] {
        let copy = format!("backup copy {}/{first} --volume", url(&stack));
        ends_with(&stack, 0, &format!("{copy} {first}"))?;
        says(&stack, 4, &format!("{copy} {second}"), "other encryption")?;
    }
    fs::remove_dir_all(stack.bucket_dir().join("work/fusefs-meta/keys"))?;
    says(&stack, 4, &format!("backup copy {}/work --volume open", url(&stack)), "other encryption")
}

#[test]
#[ignore = "full: a rare mistake with keys, on a cluster of its own"]
fn a_key_that_another_store_needs_is_named_and_its_loss_spares_the_rest() -> Result<()> {
    let (mut stack, _gate, keys) = start(ONE, BOTH, &[])?;
    let bucket = url(&stack);
    run(&stack, &format!("store add other {bucket}/other --encrypt first"))?;
    for line in ["volume create rest --store other", "snapshot create rest one --now", "snapshot create work two --now"]
    {
        run(&stack, line)?;
    }
    keys.create(&stack, "second")?;
    ends_with(&stack, 0, &format!("backup copy {bucket}/stale --volume work"))?;
    says(&stack, 0, "store rekey main second", "store other still needs the key first")?;
    ends_with(&stack, 0, &format!("backup copy {bucket}/fresh --volume work"))?;
    let old = format!("{bucket}/fresh --key-file {}", keys.file("first"));
    says(&stack, 4, &format!("backup copy {bucket}/stale {old}"), "has the later key")?;
    ends_with(&stack, 1, &format!("backup list {old}"))?;

    fs::remove_file(keys.file("first"))?;
    eventually(SOON, || Ok(stack.status()?.contains("first.key")))?;
    says(&stack, 4, &format!("backup copy {bucket}/rest --volume rest"), "no key may open this copy")?;
    ensure!(stack.servers.masters[0].kill());
    stack.servers.masters[0].start()?;
    let said = ends_with(&stack, 4, "backup verify")?;
    ensure!(said.contains("first.key") && said.contains("work@"), "{said}");
    says(&stack, 1, "store rekey other second", "restart only the leading master")
}

#[test]
#[ignore = "full: a rare mistake with keys, on a cluster of its own"]
fn an_insecure_master_refuses_a_new_store_but_rescues_one_whose_key_is_lost() -> Result<()> {
    let (mut stack, _gate, keys) = start(ONE, BOTH, &[])?;
    run(&stack, "snapshot create work saved --now")?;
    keys.create(&stack, "others")?;
    for name in ["a1", "a2", "a3", "a4"] {
        run(&stack, &format!("store add {name} {}/{name} --encrypt others", url(&stack)))?;
    }
    let (addr, log) = (stack.dir.master_addrs().remove(0), stack.servers.masters[0].log().to_owned());
    let (anywhere, dir) = (addr.replace("127.0.0.1", "0.0.0.0"), stack.dir.master_dir(0));
    let line = format!("master --insecure --listen {anywhere} --advertise {addr} --data-dir {}", dir.display());
    let args = line.split(' ').map(String::from).collect();
    ensure!(stack.servers.masters[0].kill());
    stack.servers.masters[0] = fusefs_local_cluster::Child::new("master", stack.program(), args, Some(&addr), &log)?
        .env("FUSEFS_TOKEN_FILE", &stack.dir.token_file().display().to_string())
        .env("AWS_ACCESS_KEY_ID", &stack.s3.access_key)
        .env("AWS_SECRET_ACCESS_KEY", &stack.s3.secret_key)
        .env(keys.variable().0, keys.variable().1);
    stack.servers.masters[0].start()?;
    says(&stack, 1, &format!("store add new {}/new --encrypt first", url(&stack)), "require TLS")?;
    eventually(SOON, || Ok(stack.status()?.contains("in plain text; require TLS")))?;
    fs::remove_file(keys.file("first"))?;
    eventually(SOON, || Ok(stack.status()?.contains("restart no master")))?;
    keys.create(&stack, "second")?;
    run(&stack, "store rekey main second")?;
    ensure!(opens(&stack, &keys, "second"));
    Ok(())
}

#[test]
#[ignore = "full: a rare mistake with keys, on a cluster of its own"]
fn a_refused_copy_from_a_restored_cluster_leaves_the_key_of_its_destination() -> Result<()> {
    let (mut stack, _gate, keys) = start(ONE, BOTH, &[])?;
    let bucket = url(&stack);
    for name in ["early", "late"] {
        run(&stack, &format!("snapshot create work {name} --now"))?;
        ends_with(&stack, 0, &format!("backup copy {bucket}/{name}"))?;
    }
    lose_all_disks(&mut stack)?;
    run(&stack, &format!("backup restore main {bucket}/early --encrypt first --yes --force"))?;
    keys.create(&stack, "drill")?;
    run(&stack, "store rekey main drill")?;
    ends_with(&stack, 4, &format!("backup copy {bucket}/late"))?;
    ends_with(&stack, 1, &format!("backup list {bucket}/late --key-file {}", keys.file("drill")))?;
    says(&stack, 0, &format!("backup verify {bucket}/late --key-file {}", keys.file("first")), "0 damaged")
}

#[test]
#[ignore = "full: a rare mistake with keys, on a cluster of its own"]
fn a_removed_store_keeps_the_keyring_of_its_backups() -> Result<()> {
    let (mut stack, _gate, keys) = start(ONE, BOTH, ENV)?;
    let tree = stack.mount("work", &[]).and_then(|mount| fill(stack.at(mount), "first"))?;
    stack.clients[0].stop()?;
    run(&stack, "volume delete work --yes")?;
    fs::remove_dir_all(stack.bucket_dir().join("fusefs-meta/keys"))?;
    ensure!(!opens(&stack, &keys, "first"));
    eventually(SOON, || says(&stack, 0, "store remove main", "stay in the bucket").map(|()| true))?;
    ensure_export(&stack, &format!("--key-file {} {} work", keys.file("first"), url(&stack)), &tree)
}

#[test]
#[ignore = "full: a rare mistake with keys, on a cluster of its own"]
fn an_empty_store_with_a_lost_key_stays_for_the_rescue_of_its_copies() -> Result<()> {
    let (stack, _gate, keys) = start(ONE, BOTH, &[])?;
    let copy = format!("{}/copy", url(&stack));
    for line in [
        "snapshot create work saved --now",
        &format!("backup copy {copy}"),
        "snapshot delete saved",
        "volume delete work --yes --wait",
    ] {
        ends_with(&stack, 0, line)?;
    }
    fs::remove_file(keys.file("first"))?;
    says(&stack, 1, "store remove main", "could not be opened again")?;
    keys.create(&stack, "second")?;
    run(&stack, "store rekey main second")?;
    fusefs_chaos_tests::shell::sh(&stack.bucket_dir(), "cp", &["-a", "fusefs-meta/keys", "copy/fusefs-meta"])?;
    says(&stack, 0, &format!("backup verify {copy} --key-file {}", keys.file("second")), "1 checked, 0 damaged")
}

/// Begins a change to the key named like `step`, at which the leader dies. Returns that master.
fn die_in_rekey(stack: &mut Stack, keys: &KeyDir, steps: &Path, step: &str) -> Result<usize> {
    keys.create(stack, step)?;
    fs::write(steps.join(step), "")?;
    let (mut rekey, mut dead) = (command(stack, &format!("store rekey main {step}")).spawn()?, None);
    let ended = eventually(SOON, || {
        dead = stack.servers.masters.iter_mut().position(|master| master.exited().is_some());
        Ok(dead.is_some())
    });
    rekey.kill()?;
    rekey.wait()?;
    ended.and(dead.context("no master has died"))
}

/// Checks: PROTOCOL 104.
#[test]
#[ignore = "full: a rare mistake with keys, on a cluster of its own"]
fn a_logged_key_opens_the_bucket_unless_a_bug_is_injected() -> Result<()> {
    for bug in ["", "keyring-after-log"] {
        let steps = scratch()?;
        let env = [("FUSEFS_PLANT_REKEY", steps.path().to_str().unwrap()), ("FUSEFS_PLANT", bug)];
        let (mut stack, _gate, keys) = start(ONE, BOTH, &env)?;
        run(&stack, "snapshot create work saved --now")?;
        die_in_rekey(&mut stack, &keys, steps.path(), "logged")?;
        assert_eq!(opens(&stack, &keys, "logged"), bug.is_empty());
    }
    Ok(())
}

#[test]
#[ignore = "full: a rare mistake with keys, on a cluster of its own"]
fn an_interrupted_rescue_from_a_lost_key_can_be_repeated() -> Result<()> {
    let steps = scratch()?;
    let (mut stack, _gate, keys) = start(ONE, BOTH, &[("FUSEFS_PLANT_REKEY", steps.path().to_str().unwrap())])?;
    stack.mount("work", &[])?;
    fs::remove_file(keys.file("first"))?;
    die_in_rekey(&mut stack, &keys, steps.path(), "stored")?;
    stack.servers.masters[0].start()?;
    eventually(SOON, || Ok(stack.status()?.contains("is unfinished")))?;
    let tree = fill(stack.at(0), "first")?;
    run(&stack, "store rekey main stored")?;
    ensure_volume(&mut stack, "work", &tree)
}

#[test]
#[ignore = "full: a rare mistake with keys, on a cluster of its own"]
fn points_that_are_copied_into_a_new_store_keep_their_own_key() -> Result<()> {
    let (mut stack, _gate, _keys) = start(ONE, BOTH, &[])?;
    stack.mount("work", &[])?;
    let tree = fill(stack.at(0), "first")?;
    run(&stack, "snapshot create work saved --now")?;
    lose_all_disks(&mut stack)?;
    run(&stack, &format!("store add main {}/new{BOTH}", url(&stack)))?;
    fusefs_chaos_tests::shell::sh(&stack.bucket_dir(), "sh", &["-c", "cp -a fusefs-meta fusefs-volume-* new"])?;
    let restore = format!("backup restore main {}/new --encrypt first --yes --force", url(&stack));
    says(&stack, 1, &restore, "another keyring")?;
    run(&stack, "store remove main")?;
    run(&stack, &restore)?;
    ensure_volume(&mut stack, "work", &tree)
}

/// Checks: PROTOCOL 104.
#[test]
#[ignore = "full: a rare mistake with keys, on a cluster of its own"]
fn a_leader_may_die_or_pause_in_a_key_change_under_two_mounts() -> Result<()> {
    let steps = scratch()?;
    let (mut stack, gate, keys) = start(THREE, BOTH, &[("FUSEFS_PLANT_REKEY", steps.path().to_str().unwrap())])?;
    (0..2).try_for_each(|_| stack.mount_supervised("work", &["--no-protect"], &[]).map(drop))?;
    run(&stack, "snapshot create work empty --now")?;
    keys.create(&stack, "spare")?;
    for (step, valid) in [("stored", "first"), ("logged", "logged"), ("deleting", "deleting")] {
        let dead = die_in_rekey(&mut stack, &keys, steps.path(), step)?;
        ensure!(opens(&stack, &keys, valid), "{step}");
        fill(stack.at(0), step)?;
        ensure!(fs::read(stack.at(1).join("d0/f3"))? == bytes(step, 3));
        eventually(SOON, || match step {
            "stored" => Ok(stack.status()?.contains("is unfinished")),
            _ => Ok(meta_files(&stack, "keys")?.len() == 2),
        })
        .with_context(|| format!("the next leader, after {step}"))?;
        ensure!(opens(&stack, &keys, valid), "{step}");
        says(&stack, 1, "store rekey main spare", "does not respond")?;
        run(&stack, &format!("store rekey main {valid}")).context("a repetition")?;
        stack.servers.masters[dead].start()?;
        stack.servers.masters[dead].wait_http("/readyz")?;
        eventually(SOON, || Ok(run(&stack, &format!("store rekey main {valid}")).is_ok()))?;
    }
    keys.create(&stack, "last")?;
    gate.set(GateMode::Hold);
    let (held, mut rekey) = (gate.held(), command(&stack, "store rekey main stored").spawn()?);
    eventually(SOON, || Ok(gate.held() > held))?;
    stack.servers.masters.iter().try_for_each(|master| master.signal(Signal::SIGSTOP))?;
    gate.set(GateMode::Open);
    // A client that restarts now has only the key in its keeper's grant.
    kill(Pid::from_raw(stack.clients[0].client()? as i32), Signal::SIGKILL)?;
    let tree = fill(stack.at(0), "without masters")?;
    pause(Duration::from_secs(15));
    stack.servers.masters.iter().try_for_each(|master| master.signal(Signal::SIGCONT))?;
    rekey.wait()?;
    eventually(SOON, || Ok(run(&stack, "store rekey main last").is_ok()))?;
    run(&stack, "snapshot create work saved")?;
    lose_all_disks(&mut stack)?;
    ["first", "stored", "logged", "deleting"].iter().try_for_each(|name| fs::remove_file(keys.file(name)))?;
    run(&stack, &format!("backup restore main {} --encrypt last --yes --force", url(&stack)))?;
    ensure_volume(&mut stack, "work", &tree)
}

#[test]
#[ignore = "full: a rare mistake with keys, on a cluster of its own"]
fn dev_keeps_its_settings_and_asks_for_its_key() -> Result<()> {
    let script = r#"mkdir m; export HOME=$PWD; "$0" key create a; "$0" key create b
        serve() { "$0" dev m --data-dir d "$@" >log 2>&1 &
            until grep -qs "$PWD/m " /proc/mounts; do kill -0 $!; sleep .1; done; }
        stop() { until "$0" umount m; do sleep .1; done; wait; }
        refused() { "$0" dev m --data-dir d "${@:2}" 2>&1 | grep "$1"; }
        serve --encrypt a --compress zstd; yes marked | head -c 3000000 | tee plain >m/file; stop
        [ -z "$(grep -r marked d/objects)" ]; [ "$(du -sk d/objects | cut -f 1)" -lt 300 ]
        serve --processes; cmp plain m/file
        ln -s "$PWD/a" d/credentials/second.key; until "$0" store rekey local second; do sleep .1; done; stop
        refused "no regular file" --encrypt <(cat a)
        mv a moved; refused "name its key"; refused "$("$0" key show moved)" --encrypt b
        serve --encrypt moved; cmp plain m/file; stop"#;
    let program = fusefs_chaos_tests::stack::program()?;
    fusefs_chaos_tests::shell::sh(scratch()?.path(), "bash", &["-exc", script, program.to_str().unwrap()]).map(drop)
}

#[test]
#[ignore = "full: a rare mistake with keys, on a cluster of its own"]
fn a_coded_store_on_an_empty_mount_point_is_not_removed() -> Result<()> {
    let ((stack, _gate, _keys), disks) = (start(ONE, BOTH, &[])?, scratch()?);
    let (place, away) = (disks.path().join("store"), disks.path().join("away"));
    fs::create_dir(&place)?;
    run(&stack, &format!("store add disk {} --encrypt first", place.display()))?;
    fs::rename(&place, &away)?;
    fs::create_dir(&place)?;
    says(&stack, 1, "store remove disk", "as if it is on another disk")?;
    fs::rename(&away, &place)?;
    run(&stack, "store remove disk").map(drop)
}

#[test]
fn a_probe_on_a_wrong_disk_does_not_let_the_last_keyring_go() -> Result<()> {
    let ((stack, _gate, keys), disks) = (start(ONE, BOTH, ENV)?, scratch()?);
    let (place, away) = (disks.path().join("store"), disks.path().join("away"));
    fs::create_dir(&place)?;
    run(&stack, &format!("store add disk {} --encrypt first", place.display()))?;
    for line in ["volume create kept --store disk", "volume set kept --backup 1h", "volume delete kept --yes"] {
        run(&stack, line)?;
    }
    let verify = format!("backup verify {} --key-file {}", place.display(), keys.file("first"));
    eventually(SOON, || says(&stack, 0, &verify, " 0 damaged").map(|()| true))?;
    fs::rename(&place, &away)?;
    fs::create_dir_all(&place)?; // an upload may have made it again
    fs::remove_dir_all(away.join("fusefs-meta/keys"))?;
    stack.fusefs_raw(&["store", "probe", "disk"])?;
    ensure!(place.join("fusefs-meta/keys").exists(), "the probe has written no keyring");
    says(&stack, 1, "store remove disk", "as if it is on another disk")?;
    fs::rename(&place, disks.path().join("wrong"))?;
    fs::rename(&away, &place)?;
    // The deletion may have written its last images to the wrong disk.
    let merge = "if [ -d wrong/fusefs-meta/images ]; then cp -a wrong/fusefs-meta/images store/fusefs-meta; fi";
    fusefs_chaos_tests::shell::sh(disks.path(), "sh", &["-ec", merge])?;
    eventually(SOON, || run(&stack, "store remove disk").map(|_| true))?;
    says(&stack, 0, &verify, " 0 damaged")
}
