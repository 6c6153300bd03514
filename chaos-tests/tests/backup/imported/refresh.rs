//! A source that changes.

use super::*;
use fusefs_chaos_tests::{replay::mounted::metric, stack::MountedClient};
use nix::sys::signal::Signal;

/// Checks: SEMANTICS imported-files.
#[test]
fn a_refresh_follows_the_source_and_keeps_what_users_made() -> Result<()> {
    for inject in ["", "files-apart"] {
        let (mut stack, lake) = start(S3Kind::Versitygw, ONE, &[("FUSEFS_PLANT", inject)])?;
        lake.keep_versions()?;
        lake.put("d/{changed,edited,gone,kept,linked,moved,open,same}", "old ")?;
        (0..2).try_for_each(|_| stack.mount("work", &[]).map(drop))?;
        run(&stack, "import lake/d work/in --owner 5:6 --mode 640")?;
        let writes = || metric(&stack.dir.metanode_addrs()[0], "fusefs_writes_total");
        let before = writes()?;
        says(&stack, 0, "import lake/d work/in --delete", "8 unchanged")?;
        ensure!(before >= 8 && writes()? == before, "an unchanged refresh has sent a mutation");
        let shell = |mount: usize, line| sh(&stack.at(mount).join("in"), "sh", &["-ec", line]);
        shell(1, "cat changed gone; ls -l")?;
        shell(
            0,
            "printf '+ ' | tee -a edited kept; ln linked x; mv moved y; cp gone z; setfattr -n user.a -v b changed",
        )?;
        let open = File::options().write(true).open(stack.at(1).join("in/open"))?;
        lake.put("d/{added,changed,edited,linked,open}", "new ")?;
        lake.delete("d/{gone,kept,moved}")?;
        for option in [" --dry-run", ""] {
            let (code, words) = if option.is_empty() { (2, "1 deleted, 2 kept, 1 skipped") } else { (0, "1 deleted") };
            says(&stack, code, &format!("import lake/d work/in --delete{option}"), words)?;
        }
        open.write_all_at(b"c", 0)?;
        drop(open);
        for mount in 0..2 {
            let all = shell(mount, "cat added changed edited kept linked open same x y z; ! cat gone")?;
            assert_eq!(all, "new new old + old + old cld old old old old ");
            assert_eq!(
                shell(mount, "stat -c %a:%u:%g . changed; getfattr --only-values -n user.a changed")?,
                "750:5:6\n640:5:6\nb"
            );
        }
        run(&stack, "fsck work --read-data")?;
        lake.reads()?;
    }
    Ok(())
}

/// Checks: PROTOCOL 107.
#[test]
#[ignore = "full: a rare race of a refresh"]
fn a_paused_writer_keeps_its_file_through_a_failover_unless_a_bug_is_injected() -> Result<()> {
    for bug in ["", "supersedes-open"] {
        let (mut stack, lake) = start(S3Kind::Versitygw, ONE, &[("FUSEFS_PLANT", bug)])?;
        lake.keep_versions()?;
        lake.put("file", "old")?;
        run(&stack, "import lake work")?;
        stack.mount_supervised("work", &["--no-protect"], &[])?;
        let (mut writer, mount) = (crate::eviction::Application::start(stack.at(0))?, stack.clients[0].serving()?);
        writer.does("file = open('file', O_RDWR)")?;
        MountedClient::signal(&mount, Signal::SIGSTOP)?;
        ensure!(stack.servers.metanodes[0].kill());
        stack.servers.metanodes[0].start()?;
        lake.put("file", "new")?;
        let refreshed = ends_with(&stack, if bug.is_empty() { 2 } else { 0 }, "import lake work");
        MountedClient::signal(&mount, Signal::SIGCONT)?;
        refreshed?;
        writer.tries("write(file, b'c'); close(file)")?;
        stack.mount("work", &[])?;
        assert_eq!(fs::read(stack.at(1).join("file"))? == b"cld", bug.is_empty());
    }
    Ok(())
}

/// Checks: PROTOCOL 106; SEMANTICS imported-files.
#[test]
#[ignore = "full: needs MinIO or rclone"]
fn a_replaced_object_gives_old_bytes_or_eio_unless_a_bug_is_injected() -> Result<()> {
    for kind in [S3Kind::Versitygw, S3Kind::Minio, S3Kind::Rclone] {
        let ((mut stack, lake), [old, new]) =
            (start(kind, ONE, NO_BACKUPS)?, [1, 2].map(|seed| random(seed, 40 << 20)));
        lake.put("d/file", &old)?;
        run(&stack, "import lake work")?;
        run(&stack, "snapshot create work saved --now")?;
        for bug in ["", "ignores-etags"] {
            lake.put("d/file", &old)?;
            let mount = stack.mount_supervised("work", &["--no-protect"], &[("FUSEFS_PLANT", bug)])?;
            let (file, mut page, mut failed, mut wrong) =
                (File::open(stack.at(mount).join("d/file"))?, [0; 4096], 0, 0);
            file.read_exact_at(&mut page, 0)?;
            lake.put("d/file", &new)?;
            for at in (0..old.len()).step_by(3 << 20) {
                match file.read_exact_at(&mut page, at as u64) {
                    Ok(()) => wrong += usize::from(!old[at..].starts_with(&page)),
                    Err(error) if error.raw_os_error() == Some(libc::EIO) => failed += 1,
                    Err(error) => return Err(error.into()),
                }
            }
            assert_eq!((failed > 0, wrong == 0), (bug.is_empty(), bug.is_empty()));
        }
        eventually(SOON, || Ok(stack.status()?.contains("\"d/file\" of source lake: the object was replaced")))?;
        for line in ["fsck work", "fsck work --repair", "backup verify", "import lake work --copy-only"] {
            let said = refusal(&stack, line)?;
            ensure!(said.contains("d/file") && said.contains("was replaced"), "{line}: {said}");
        }
        says(&stack, 0, "import lake work", "1 replaced")?;
        ensure!(fs::read(stack.at(0).join("d/file"))? == new);
        lake.reads()?;
    }
    Ok(())
}

#[test]
#[ignore = "full: a rare race of a refresh"]
fn a_replaced_file_does_not_take_the_writes_of_a_dead_mount_with_it() -> Result<()> {
    let (mut stack, lake) = start(S3Kind::Versitygw, ONE, NO_BACKUPS)?;
    lake.put("file", "old")?;
    run(&stack, "import lake work")?;
    stack.mount_supervised("work", &["--no-protect"], &[])?;
    let mut writer = crate::eviction::Application::start(stack.at(0))?;
    writer.does("file = open('file', O_RDWR)")?;
    stack.servers.metanodes[0].signal(Signal::SIGSTOP)?;
    writer.does("write(file, b'unsent')")?;
    stack.clients[0].kill();
    drop(writer);
    ensure!(stack.servers.metanodes[0].kill());
    stack.servers.metanodes[0].start()?;
    crate::supervise::revoke_all(&stack, "work")?;
    lake.put("file", "new")?;
    eventually(SOON, || Ok(says(&stack, 0, "import lake work", "1 replaced").is_ok()))?;
    run(&stack, "import lake work --copy-only")?;
    let journal = stack.state_dir(0);
    says(&stack, 0, &format!("journal replay {} work --yes", journal.display()), "checked the export")?;
    sh(&journal, "sh", &["-c", "grep -r unsent exported-*"]).map(drop)
}

#[test]
#[ignore = "full: a rare race of a refresh"]
fn a_replaced_object_leaves_an_open_file_in_a_delegated_directory_alone() -> Result<()> {
    let (mut stack, lake) = start(S3Kind::Versitygw, ONE, NO_BACKUPS)?;
    lake.keep_versions()?;
    lake.put("d/file", "old")?;
    run(&stack, "import lake work")?;
    stack.mount_supervised("work", &["--no-protect"], &[])?;
    let (dir, mut made) = (stack.at(0).join("d"), 0);
    lake.put("d/file", "new")?;
    eventually(SOON, || {
        made += 1;
        (0..20).try_for_each(|n| fs::write(dir.join(format!("{made}-{n}")), ""))?;
        Ok(metric(&stack.dir.metanode_addrs()[0], "fusefs_answered_total")? > 0)
    })?;
    let open = File::options().write(true).open(dir.join("file"))?;
    says(&stack, 2, "import lake work", "1 skipped")?;
    open.write_all_at(b"c", 0)?;
    drop(open);
    stack.mount("work", &[])?;
    ensure!(fs::read(stack.at(1).join("d/file"))? == b"cld");
    Ok(())
}

#[test]
fn a_synced_copy_of_an_imported_file_outlives_its_object() -> Result<()> {
    let ((mut stack, lake), old) = (start(S3Kind::Versitygw, ONE, &[])?, random(1, 5 << 20));
    lake.put("{whole,edited}", &old)?;
    run(&stack, "volume create one --partitions 1")?;
    run(&stack, "import lake one")?;
    stack.mount_supervised("one", &["--no-protect"], &[])?;
    edit(&stack.at(0).join("edited"), 0, &old[..4096])?;
    for name in ["whole", "edited"] {
        let copy = stack.at(0).join(format!("{name}-copy"));
        fs::copy(stack.at(0).join(name), &copy)?; // uses copy_file_range, as cp does
        File::open(&copy)?.sync_all()?;
        ensure!(external_bytes(&stack, &copy)? == 0, "the copy of {name} depends on the source");
    }
    lake.put("{whole,edited}", "new")?;
    stack.mount_supervised("one", &["--no-protect"], &[])?;
    for name in ["whole-copy", "edited-copy"] {
        ensure!(fs::read(stack.at(1).join(name))? == old, "{name} differs");
    }
    Ok(())
}

#[test]
#[ignore = "full: waits out --evict-after"]
fn a_replaced_object_is_refreshed_once_its_dead_reader_can_be_evicted() -> Result<()> {
    let (mut stack, lake) = start(S3Kind::Versitygw, ONE, NO_BACKUPS)?;
    lake.put("d/[10-49]", "old")?;
    run(&stack, "volume set work --evict-after 30s")?;
    run(&stack, "import lake work")?;
    stack.mount_supervised("work", &["--no-protect", "--read-only"], &[])?;
    let opened_ahead = || metric(&stack.dir.metanode_addrs()[0], "fusefs_opened_ahead_total");
    eventually(SOON, || {
        sh(stack.at(0), "sh", &["-ec", "ls d; cat d/[123]?"])?;
        Ok(opened_ahead()? > 0)
    })?;
    stack.clients[0].kill();
    lake.put("d/[10-49]", "new")?;
    says(&stack, 2, "import lake work", "does not respond")?;
    let silent_ms = || json(&stack, "session list").map(|all| all[0]["silent_ms"].as_u64());
    eventually(SOON, || Ok(silent_ms()?.is_none_or(|ms| ms >= 30_000)))?;
    says(&stack, 0, "import lake work", "0 skipped")?;
    stack.mount_supervised("work", &["--no-protect"], &[])?;
    assert_eq!(sh(stack.at(1), "sh", &["-ec", "cat d/*"])?, "new".repeat(40));
    Ok(())
}
