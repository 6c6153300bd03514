//! Kills, pauses and outages.

use super::*;
use fusefs_chaos_tests::replay::{mounted::metric, nemesis::pause};
use fusefs_local_cluster::send_signal;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

/// Starts an import, and returns when it has used the source so many times. It samples up to 16 objects of its first
/// page.
fn under_way(stack: &Stack, lake: &SourceBucket, line: &str, requests: u64) -> Result<Child> {
    let (before, child) = (lake.gate.requests(), command(stack, line).spawn()?);
    eventually(SOON, || Ok(lake.gate.requests() >= before + requests)).map(|()| child)
}

/// Checks: SEMANTICS imported-files.
#[test]
#[ignore = "full: waits out failures of a source or a server"]
fn random_writes_on_two_mounts_survive_copies_and_kills() -> Result<()> {
    let (mut stack, lake) = start(S3Kind::Versitygw, Shape { masters: 3, metanodes: 3 }, ENV)?;
    let (mut rng, mut local) = (Rng::new(1, 1), Vec::from_iter((0..12).map(|n| random(n, 9 << 20))));
    (0..2).try_for_each(|_| stack.mount("work", &[]).map(drop))?;
    lake.gate.set(GateMode::Late(Duration::from_millis(400)));
    for round in 0..3 {
        (4 * round..4 * round + 4).try_for_each(|n| lake.put(&format!("d/{n}"), &local[n]))?;
        run(&stack, "import lake work")?;
        let mut copy = under_way(&stack, &lake, "import lake work --copy", 6 + 4 * (round as u64 + 1))?;
        for step in 0..60 {
            let (n, at) = (4 * round + rng.below(4) as usize, rng.below(7 << 20) as usize);
            let (path, data) = (stack.at(step % 2).join(format!("d/{n}")), random(rng.next(), 1 << rng.below(20)));
            edit(&path, at as u64, &data)?;
            local[n][at..][..data.len()].copy_from_slice(&data);
            if rng.chance(10) {
                local[n].resize(rng.between(8 << 20, 10 << 20) as usize, 0);
                File::options().write(true).open(path)?.set_len(local[n].len() as u64)?;
            }
            if step == 3 {
                ensure!(copy.try_wait()?.is_none(), "the copy has ended too early");
                copy.kill()?;
                copy.wait()?;
                let leads = |addr: &String| metric(addr, "fusefs_replica_leader").is_ok_and(|groups| groups > 0);
                let addresses = stack.dir.metanode_addrs();
                let leaders = stack.servers.metanodes.iter_mut().zip(&addresses).filter(|(_, addr)| leads(addr));
                for server in
                    Vec::from_iter(leaders.map(|(server, _)| server).chain([&mut stack.servers.masters[round]]))
                {
                    ensure!(server.kill());
                    server.start()?;
                }
            }
        }
    }
    lake.gate.set(GateMode::Open);
    ensure!(json(&stack, "import lake work --copy")?["external_bytes"] == 0);
    lake.reads()?;
    drop(lake);
    stack.mount("work", &[])?;
    for (mount, n) in (0..3).flat_map(|mount| (0..12).map(move |n| (mount, n))) {
        ensure!(fs::read(stack.at(mount).join(format!("d/{n}")))? == local[n], "file {n} on mount {mount}");
    }
    run(&stack, "fsck work --read-data").map(drop)
}

#[test]
#[ignore = "full: waits out failures of a source or a server"]
fn an_importer_may_die_or_pause_and_readers_outwait_an_outage() -> Result<()> {
    let (mut stack, lake) = start(S3Kind::Versitygw, ONE, &[])?;
    lake.put("[1-7]/[1-300]", "data")?;
    lake.gate.set(GateMode::Late(Duration::from_secs(1)));
    let mut killed = under_way(&stack, &lake, "import lake work", 16 + 4)?;
    killed.kill()?;
    ensure!(killed.wait()?.code().is_none(), "it had ended");
    let mut paused = under_way(&stack, &lake, "import lake work", 16 + 5)?;
    send_signal(Pid::from_raw(paused.id() as i32), Signal::SIGSTOP)?;
    let has_importers = || run(&stack, "session list").map(|all| all.contains("fusefs import"));
    let (was_open, expired) = (has_importers(), eventually(4 * SOON, || Ok(!has_importers()?)));
    kill(Pid::from_raw(paused.id() as i32), Signal::SIGCONT)?;
    ensure!(paused.wait()?.success() && was_open?);
    expired?;
    says(&stack, 0, "import lake work", "2100 unchanged")?;

    stack.mount("work", &[])?;
    lake.gate.set(GateMode::Hold);
    let mut reader = Command::new("grep").args(["-q", "data"]).arg(stack.at(0).join("7/300")).spawn()?;
    eventually(2 * SOON, || Ok(stack.status()?.contains("reads wait for key \"7/300\"")))?;
    write(&stack.at(0).join("own"), &random(1, 5 << 20))?;
    lake.gate.set(GateMode::Unavailable);
    pause(Duration::from_secs(35));
    lake.gate.set(GateMode::Open);
    ensure!(reader.wait()?.success());
    run(&stack, "fsck work").map(drop)
}

#[test]
#[ignore = "full: waits out failures of a source or a server"]
fn an_import_outwaits_a_partition_that_only_its_final_count_needs() -> Result<()> {
    let (mut stack, lake) = start(S3Kind::Versitygw, Shape { masters: 1, metanodes: 3 }, NO_BACKUPS)?;
    lake.put("file", "data")?;
    run(&stack, "volume create spread --replicas 1 --partitions 3")?;
    run(&stack, "import lake spread")?;
    for node in 0..3 {
        ensure!(stack.servers.metanodes[node].kill());
        let mut import = command(&stack, "import lake spread").spawn()?;
        pause(Duration::from_secs(5));
        let early = import.try_wait()?;
        stack.servers.metanodes[node].start()?;
        ensure!(early.is_none() && import.wait()?.success(), "metanode {node}: {early:?}");
    }
    Ok(())
}

#[test]
#[ignore = "full: waits out failures of a source or a server"]
fn mounts_and_leaders_follow_a_source_that_moves_or_lacks_an_object_for_a_while() -> Result<()> {
    let ((mut stack, old), new) = (start(S3Kind::Versitygw, ONE, NO_BACKUPS)?, SourceBucket::start(S3Kind::Versitygw)?);
    [&old, &new].iter().try_for_each(|lake| lake.put("{a,b,c}/f", "data"))?;
    run(&stack, "import lake work")?;
    stack.mount("work", &[])?;
    ensure!(fs::read(stack.at(0).join("a/f"))? == b"data");
    old.delete("{b,c}/f")?;
    edit(&stack.at(0).join("b/f"), 4, b"+")?;
    eventually(SOON, || Ok(stack.status()?.contains("cannot copy key \"b/f\"")))?;
    run(&stack, &format!("source add lake {}", new.url()))?;
    eventually(SOON, || Ok(external_bytes(&stack, &stack.at(0).join("b/f"))? == 0))?;
    assert_eq!(sh(stack.at(0), "cat", &["b/f", "c/f"])?, "data+data");
    Ok(())
}

#[test]
#[ignore = "full: waits out failures of a source or a server"]
fn a_missing_credential_is_named_and_waited_for() -> Result<()> {
    let keys = coded::KeyDir::new()?;
    let (mut stack, lake) = start(S3Kind::Versitygw, ONE, &[keys.variable()])?;
    let shell = |line| sh(Path::new(keys.variable().1), "sh", &["-ec", line]);
    shell("mkdir reader; printf rootkey >reader/access_key; printf rootsecret >reader/secret_key")?;
    lake.put("file", "data")?;
    run(&stack, &format!("source add lake {} --credential reader", lake.url()))?;
    run(&stack, "import lake work")?;
    shell("mv reader away")?;
    eventually(SOON, || Ok(stack.status()?.contains("source lake"))).context("while nobody reads")?;
    stack.mount("work", &[])?;
    let mut reader = Command::new("grep").args(["-q", "data"]).arg(stack.at(0).join("file")).spawn()?;
    says(&stack, 1, "fsck work", "reader")?;
    eventually(SOON, || stack.status().map(|said| said.contains("reads wait for") && said.contains("reader")))?;
    shell("mv away reader")?;
    ensure!(reader.wait()?.success());
    Ok(())
}

#[test]
#[ignore = "full: waits out failures of a source or a server"]
fn the_lost_object_of_an_edited_file_in_the_trash_can_be_given_up() -> Result<()> {
    let (mut stack, lake) = start(S3Kind::Versitygw, ONE, NO_BACKUPS)?;
    lake.put("{lost,kept}", "data")?;
    run(&stack, "volume set work --trash 1h")?;
    run(&stack, "import lake work")?;
    stack.mount("work", &[])?;
    lake.delete("lost")?;
    edit(&stack.at(0).join("lost"), 4, b"+")?;
    pause(Duration::from_secs(11)); // the trash skips younger files
    fs::remove_file(stack.at(0).join("lost"))?;
    eventually(SOON, || Ok(stack.status()?.contains("give it up: fusefs import SOURCE/KEY VOLUME --copy-only")))?;
    says(&stack, 2, "import lake/lost work --copy-only", "not copied: \"lost\"")?;
    ensure!(external_bytes(&stack, &stack.at(0).join("kept"))? == 4);
    eventually(SOON, || Ok(!stack.status()?.contains("cannot copy"))).context("the job still fails")
}

#[test]
#[ignore = "full: waits out failures of a source or a server"]
fn a_source_that_hangs_spares_other_files() -> Result<()> {
    let ((mut stack, lake), own) = (start(S3Kind::Versitygw, ONE, NO_BACKUPS)?, random(1, 9 << 20));
    stack.mount("work", &[])?;
    write(&stack.at(0).join("own"), &own)?;
    lake.put("d/[1-100]", "data")?;
    run(&stack, "import lake work")?;
    stack.mount("work", &[])?;

    lake.gate.set(GateMode::Hold);
    let all = "ls | xargs -P 100 -I {} dd if={} bs=4k iflag=direct status=none of=/dev/null";
    let mut readers = Command::new("sh").args(["-c", all]).current_dir(stack.at(1).join("d")).spawn()?;
    eventually(2 * SOON, || Ok(stack.status()?.contains("reads wait for key")))?;
    ensure!(fs::read(stack.at(1).join("own"))? == own && readers.try_wait()?.is_none());
    lake.gate.set(GateMode::Open);
    ensure!(readers.wait()?.success());
    Ok(())
}

#[test]
#[ignore = "full: waits out failures of a source or a server"]
fn a_removal_of_the_source_beside_an_import_leaves_no_unreadable_file() -> Result<()> {
    let (mut stack, lake) = start(S3Kind::Versitygw, ONE, NO_BACKUPS)?;
    lake.put("file", "data")?;
    run(&stack, "import lake work --copy")?;
    lake.put("later", "data")?;
    lake.gate.set(GateMode::Late(Duration::from_secs(5)));
    let mut importer = command(&stack, "import lake work").spawn()?;
    eventually(SOON, || Ok(run(&stack, "session list")?.contains("fusefs import")))?;
    says(&stack, 1, "source remove lake", "an import may be using")?;
    lake.gate.set(GateMode::Open);
    ensure!(importer.wait()?.success());
    stack.mount("work", &[])?;
    ensure!(fs::read(stack.at(0).join("later"))? == b"data");
    Ok(())
}

#[test]
#[ignore = "full: waits out failures of a source or a server"]
fn a_source_stays_for_the_pending_last_backup_of_a_deleted_volume() -> Result<()> {
    let (mut stack, lake) = start(S3Kind::Versitygw, ONE, &[])?;
    lake.put("file", "data")?;
    run(&stack, "import lake work")?;
    stack.servers.metanodes[0].signal(Signal::SIGSTOP)?;
    run(&stack, "volume delete work --yes")?;
    says(&stack, 1, "source remove lake", "the last backup of work is still being written")?;
    stack.servers.metanodes[0].signal(Signal::SIGCONT)?;
    says(&stack, 1, "source remove lake", "restore points need source lake")?;
    run(&stack, "volume undelete work")?;
    stack.mount("work", &[])?;
    ensure!(fs::read(stack.at(0).join("file"))? == b"data");
    Ok(())
}

#[test]
#[ignore = "full: waits out failures of a source or a server"]
fn the_files_of_a_deleted_bucket_are_named_and_stay() -> Result<()> {
    let (stack, lake) = start(S3Kind::Versitygw, ONE, NO_BACKUPS)?;
    lake.put("lost", "data")?;
    run(&stack, "import lake work")?;
    lake.delete("lost").and_then(|()| lake.remove())?;
    says(&stack, 1, "import lake work --delete", "no such bucket")?;
    says(&stack, 2, "import lake work --copy-only", "not copied: \"lost\"")?;
    says(&stack, 4, "fsck work", "/lost")
}

#[test]
#[ignore = "full: waits for a source to count as unresponsive"]
fn a_source_that_hangs_is_reported_and_spares_the_copies_from_others() -> Result<()> {
    let ((mut stack, lake), pond) =
        (start(S3Kind::Versitygw, ONE, NO_BACKUPS)?, SourceBucket::start(S3Kind::Versitygw)?);
    lake.put("{apart,beside}/file", "data")?;
    pond.put("[1-32]/file", "data")?;
    run(&stack, &format!("source add pond {}", pond.url()))?;
    for line in [
        "volume create far --partitions 8",
        "import pond far",
        "import lake/apart work",
        "import lake/beside far/1/own",
    ] {
        run(&stack, line)?;
    }
    for volume in ["work", "far"] {
        stack.mount_supervised(volume, &["--no-protect"], &[])?;
    }
    // The source hangs in the middle of the copy, when half of the partitions still wait for their turns.
    pond.gate.set(GateMode::Late(Duration::from_secs(3)));
    let mut copy = under_way(&stack, &pond, "import pond far --copy-only", 9)?;
    let held = pond.gate.held();
    pond.gate.set(GateMode::Hold);
    copy.kill()?;
    copy.wait()?;
    eventually(SOON, || Ok(pond.gate.held() >= held + 4)).context("no read hangs")?;
    let edited = [stack.at(0).join("file"), stack.at(1).join("1/own/file")];
    edited.iter().try_for_each(|file| edit(file, 4, b"+"))?;
    // A read of the source that hangs would time out only after a minute.
    for file in &edited {
        eventually(SOON * 3 / 4, || Ok(external_bytes(&stack, file)? == 0)).context("the copy waits")?;
    }
    eventually(SOON / 2, || Ok(stack.status()?.contains("of source pond"))).context("it is not reported")?;
    pond.gate.set(GateMode::Open);
    ensure!(json(&stack, "import pond far --copy-only")?["external_bytes"] == 0);
    Ok(())
}
