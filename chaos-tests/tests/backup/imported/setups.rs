//! Imports beside limits, restores, credentials, earlier releases and `fusefs dev`.

use super::*;

#[test]
#[ignore = "full: a rare setup of sources, on a cluster of its own"]
fn limits_stop_an_import_and_a_restore_brings_its_source_back() -> Result<()> {
    let (mut stack, lake) = start(S3Kind::Versitygw, ONE, NO_BACKUPS)?;
    lake.put("[1-9]", random(1, 1 << 20))?;
    run(&stack, "volume create small --capacity 4MiB")?;
    stack.mount("work", &[])?;
    fs::create_dir(stack.at(0).join("tight"))?;
    run(&stack, &format!("quota set {}/tight --bytes 2MiB", stack.at(0).display()))?;
    let alias = lake.url().replace("127.0.0.1", "localhost");
    for (line, words) in [
        ("import lake small", "the volume is full"),
        ("import lake work/tight", "quota is reached"),
        ("import pond work", "no source is named pond"),
        ("import lake/typo work --delete", "has no objects"),
        (&format!("source add lake {}/other", lake.url()), "choose another name"),
        (&format!("source add pond {}x", lake.url()), "cannot be listed"),
        (&format!("store add new {}", lake.url()), "would lie in store"),
        (&format!("store add new {alias}"), "would lie in store"),
        (&format!("backup copy {}/copy", lake.url()), "lies in source lake"),
        (&format!("backup copy {alias}"), "lies in source lake"),
        (&format!("dev m --import {} --s3 {alias}", lake.url()), "lies in the store"),
    ] {
        says(&stack, 1, line, words)?;
    }
    run(&stack, "import lake work")?;
    let tree = stack.mount("work", &[]).and_then(|mount| manifest(stack.at(mount)))?;
    run(&stack, "snapshot create work saved --now")?;
    let copy = format!("{}/copy", url(&stack));
    says(&stack, 0, &format!("backup copy {copy} --volume work"), "depends on its source")?;
    run(&stack, "volume create native --partitions 1")?;
    run(&stack, "snapshot create native own --now")?;
    lose_all_disks(&mut stack)?;
    says(&stack, 1, &format!("backup copy {} {} --volume native", url(&stack), lake.url()), "lies in source lake")?;
    ensure_tree(&PointMount::start(&stack, &format!("{copy} saved"))?.at, &tree)?;
    says(&stack, 0, &format!("backup restore main {copy} --yes --force"), "depends on its source")?;
    ensure_volume(&mut stack, "work", &tree)?;
    says(&stack, 0, "import lake work", "9 unchanged")?;
    says(&stack, 0, "source show lake", "@saved")?;
    says(&stack, 64, "import lake work/tight --copy-only", "whole volume")?;
    lake.reads()?;
    lake.put("inner/{mine,fusefs-notes/mine}", "data")?;
    run(&stack, &format!("store add inner {}/inner", lake.url()))?;
    run(&stack, "volume create within --store inner --partitions 1")?;
    stack.mount("within", &[]).and_then(|mount| write(&stack.at(mount).join("own"), &random(2, 5 << 20)))?;
    run(&stack, "snapshot create within inner --now")?;
    run(&stack, &format!("source add lake {alias}"))?;
    says(&stack, 0, "source show lake", "may lie below \"inner\"")?;
    says(&stack, 0, "import lake work", "2 created")
}

#[test]
#[ignore = "full: needs MinIO or rclone"]
fn minio_pins_versions_and_issues_temporary_credentials() -> Result<()> {
    let (mut stack, lake) = start(S3Kind::Minio, ONE, NO_BACKUPS)?;
    let sts = &lake.minio.as_ref().context("no MinIO")?.endpoint;
    lake.put("d/before/[0-1000]", "")?; // a whole page without versions
    lake.keep_versions()?;
    lake.put("d/{replaced,deleted}", "old")?;
    run(&stack, &format!("source add part {}/d --sts {sts}", lake.url()))?;
    run(&stack, "import part work")?;
    lake.put("d/replaced", "new")?;
    lake.delete("d/deleted")?;
    lake.reads()?;
    stack.mount("work", &[])?;
    assert_eq!(sh(stack.at(0), "cat", &["replaced", "deleted"])?, "oldold");
    says(&stack, 0, "import part work --delete", "1 replaced (3 B), 1001 unchanged, 1 deleted")?;
    let tape = String::from_utf8(lake.gate.record())?;
    ensure!(tape.contains("x-amz-security-token") && !tape.contains("rootkey"), "{tape}");
    Ok(())
}

#[test]
#[ignore = "full: a rare setup of sources, on a cluster of its own"]
fn dev_imports_once() -> Result<()> {
    let (lake, dir) = (SourceBucket::start(S3Kind::Versitygw)?, fusefs_chaos_tests::stack::scratch()?);
    lake.put("{kept,removed}", "data")?;
    let script = r#"mkdir m; export HOME=$PWD AWS_ACCESS_KEY_ID=rootkey AWS_SECRET_ACCESS_KEY=rootsecret
        for want in datadata data; do
            "$0" dev m --data-dir d --import "$1" >log 2>&1 &
            until grep -qs "$PWD/m " /proc/mounts; do kill -0 $! || { cat log; exit 1; }; sleep .1; done
            [ "$(cat m/*)" = $want ]; rm -f m/removed
            until "$0" umount m; do sleep .1; done; wait
        done"#;
    let program = fusefs_chaos_tests::stack::program()?;
    sh(dir.path(), "bash", &["-exc", script, program.to_str().unwrap(), &lake.url()])?;
    lake.reads().map(drop)
}

#[test]
#[ignore = "full: a rare setup of sources, on a cluster of its own"]
fn a_new_source_needs_its_credential_on_every_master() -> Result<()> {
    let (most, one) = (coded::KeyDir::new()?, coded::KeyDir::new()?);
    let (mut stack, lake) = start(S3Kind::Versitygw, Shape { masters: 3, metanodes: 1 }, &[most.variable()])?;
    let give = |dir: &coded::KeyDir, secret| {
        let line = "mkdir -p reader; printf rootkey >reader/access_key; printf $0 >reader/secret_key";
        sh(Path::new(dir.variable().1), "sh", &["-ec", line, secret])
    };
    give(&most, "rootsecret")?;
    let mut follower = stack.servers.masters.remove(2).env(one.variable().0, one.variable().1);
    ensure!(follower.kill());
    run(&stack, "source remove lake")?;
    follower.start()?;
    stack.servers.masters.push(follower);
    let add = format!("source add lake {} --credential reader", lake.url());
    let missing = format!("on master {}", stack.dir.master_addrs()[2]);
    // A master counts once the leader has received a message from it.
    eventually(SOON, || Ok(says(&stack, 1, &add, &missing).is_ok()))?;
    give(&one, "mistyped")?;
    says(&stack, 1, &add, "differs between the masters")?;
    give(&one, "rootsecret")?;
    run(&stack, &add)?;
    eventually(SOON, || Ok(!stack.status()?.contains(&missing)))?;
    fs::remove_dir_all(Path::new(one.variable().1).join("reader"))?;
    eventually(SOON, || Ok(stack.status()?.contains(&missing)))
}

/// The archive has a source, the stopped `fusefs dev` that imported it, and its tree as `files`, which a snapshot has
/// too. The copy of an edited file is still queued. Its records name /srv and the source's port.
#[test]
#[ignore = "full: a rare setup of sources, on a cluster of its own"]
fn the_first_imports_are_read() -> Result<()> {
    let script = r#"tar --xattrs -xf "$1/tests/fixtures/imported-1.tar.xz"; mount --bind . /srv; cd /srv
        export HOME=$PWD AWS_ACCESS_KEY_ID=rootkey AWS_SECRET_ACCESS_KEY=rootsecret; trap 'kill $(jobs -p); wait' EXIT
        versitygw --port 127.0.0.1:9731 -a rootkey -s rootsecret \
            posix --versioning-dir /srv/versions /srv/s3 >s3.log 2>&1 &
        "$0" dev m --data-dir d >log 2>&1 &
        until grep -qs " /srv/m " /proc/mounts; do kill -0 $! || { cat log; exit 1; }; sleep .1; done
        diff -r files m
        "$0" backup export /srv/d/objects saved out; diff -r files out
        until "$0" info m/edited --json | grep '"external_bytes": 0'; do [ $SECONDS -lt 200 ]; sleep 1; done
        "$0" fsck dev --read-data"#;
    let (program, dir) = (fusefs_chaos_tests::stack::program()?, fusefs_chaos_tests::stack::scratch()?);
    let line = ["--mount", "bash", "-exc", script, program.to_str().unwrap(), env!("CARGO_MANIFEST_DIR")];
    sh(dir.path(), "unshare", &line).map(drop)
}

#[test]
#[ignore = "full: a rare setup of sources, on a cluster of its own"]
fn commands_name_all_that_still_needs_a_bucket() -> Result<()> {
    let ((mut stack, lake), other) =
        (start(S3Kind::Versitygw, ONE, NO_BACKUPS)?, SourceBucket::start(S3Kind::Versitygw)?);
    lake.put("d/file", "data")?;
    run(&stack, "import lake work/live")?;
    says(&stack, 0, "import lake work/old/frozen --copy", "files outside that directory")?;
    says(&stack, 0, "import lake work/old/frozen --copy", "no file in work/old/frozen/ depends")?;
    stack.mount("work", &[])?;
    for (path, bytes) in [("live/d/file", 4), ("old/frozen/d/file", 0)] {
        assert_eq!(external_bytes(&stack, &stack.at(0).join(path))?, bytes, "{path}");
    }
    says(&stack, 0, &format!("source add lake {}", other.url()), "volume work cannot read key \"d/file\"")?;
    ensure!(!ends_with(&stack, 0, &format!("source add lake {}", lake.url()))?.contains("warning"));
    run(&stack, &format!("source add part {}/d", lake.url()))?;
    says(&stack, 0, "source remove part", "source lake may have the same objects")?;
    for line in ["snapshot create work early --now", "import lake work --copy-only", "snapshot create work late --now"]
    {
        run(&stack, line)?;
    }
    says(&stack, 0, &format!("backup copy {}/copy", url(&stack)), "depends on its source for 4 B")
}

#[test]
#[ignore = "full: a rare setup of sources, on a cluster of its own"]
fn a_key_that_two_pages_have_counts_once() -> Result<()> {
    let (stack, lake) = start(S3Kind::Versitygw, ONE, NO_BACKUPS)?;
    lake.put("[0-1000]", "")?;
    lake.keep_versions()?;
    says(&stack, 0, "import lake work --dry-run", "1001 created")
}

#[test]
#[ignore = "full: a rare setup of sources, on a cluster of its own"]
fn no_key_is_left_out_after_a_page_that_ends_at_an_old_version() -> Result<()> {
    let (stack, lake) = start(S3Kind::Versitygw, ONE, NO_BACKUPS)?;
    lake.put("[1000-1599]", "")?;
    lake.keep_versions()?;
    lake.put("[1000-1549]", "")?;
    lake.put("[2000-2009]", "")?;
    says(&stack, 0, "import lake work --dry-run", "610 created")?;
    // With its first version, this key fills a page by itself.
    lake.put("1599?unused=[1-999]", "")?;
    says(&stack, 0, "import lake work --dry-run", "610 created")
}

#[test]
#[ignore = "full: a rare setup of sources, on a cluster of its own"]
fn the_backups_of_a_removed_store_are_said_to_need_their_source() -> Result<()> {
    let (stack, lake) = start(S3Kind::Versitygw, ONE, ENV)?;
    lake.put("file", "data")?;
    run(&stack, "import lake work")?;
    run(&stack, "volume delete work --yes")?;
    eventually(SOON, || says(&stack, 0, "store remove main", "may depend on source lake").map(|()| true))?;
    says(&stack, 0, "source remove lake", "in removed stores")?;
    run(&stack, &format!("backup restore main {} --yes", url(&stack)))?;
    says(&stack, 0, "volume undelete work", "depends on its source for 4 B")
}

/// Without later backups, a restore starts from that point.
#[test]
#[ignore = "full: a rare setup of sources, on a cluster of its own"]
fn a_source_stays_for_the_base_of_a_clone() -> Result<()> {
    let (stack, lake) = start(S3Kind::Versitygw, ONE, NO_BACKUPS)?;
    lake.put("file", "data")?;
    for line in ["import lake work", "volume create clone --from work"] {
        run(&stack, line)?;
    }
    for volume in ["work", "clone"] {
        run(&stack, &format!("import lake {volume} --copy-only"))?;
        let before = newest(&stack, volume)?;
        run(&stack, &format!("volume set {volume} --backup 1s"))?;
        eventually(SOON, || Ok(newest(&stack, volume)?["taken_ms"] != before["taken_ms"]))?;
    }
    says(&stack, 1, "source remove lake", "need source lake")?;
    run(&stack, "volume delete clone --yes --wait")?;
    eventually(SOON, || Ok(run(&stack, "source remove lake").is_ok()))
}

#[test]
#[ignore = "full: a rare setup of sources, on a cluster of its own"]
fn a_store_with_the_bucket_name_of_a_source_is_restored() -> Result<()> {
    let mut stack = Stack::start_with(ONE, NO_BACKUPS)?;
    let (own, lake) = (SourceBucket::start(S3Kind::Versitygw)?, SourceBucket::start(S3Kind::Versitygw)?);
    run(&stack, &format!("store add two {}", own.url()))?;
    run(&stack, "volume create work --store two --partitions 1")?;
    run(&stack, "snapshot create work saved --now")?;
    lose_all_disks(&mut stack)?;
    run(&stack, &format!("source add lake {}", lake.url()))?;
    run(&stack, &format!("backup restore two {} --yes --force", own.url()))?;
    says(&stack, 0, "snapshot list", "saved")
}

#[test]
#[ignore = "full: a rare setup of sources, on a cluster of its own"]
fn neither_a_damaged_catalog_nor_a_partial_restore_hides_what_needs_a_source() -> Result<()> {
    let (mut stack, lake) = start(S3Kind::Versitygw, ONE, NO_BACKUPS)?;
    lake.put("file", "data")?;
    for line in ["volume create native --partitions 1", "snapshot create native own --now"] {
        run(&stack, line)?;
    }
    for line in ["snapshot create work empty --now", "import lake work", "snapshot create work saved --now"] {
        run(&stack, line)?;
    }
    run(&stack, "import lake work --copy-only")?;
    let catalog = meta_files(&stack, "catalogs")?.pop().context("no catalog")?;
    let whole = fs::read(&catalog)?;
    flip_a_bit(&catalog)?;
    says(&stack, 1, "source remove lake", "catalog cannot be read")?;
    fs::write(&catalog, whole)?;

    lose_all_disks(&mut stack)?;
    run(&stack, &format!("backup restore main {} --volume native --yes --force", url(&stack)))?;
    run(&stack, &format!("source add lake {}", lake.url()))?;
    says(&stack, 0, "source show lake", "volume work in store main is not restored")
}

#[test]
#[ignore = "full: a rare setup of sources, on a cluster of its own"]
fn a_listing_goes_on_behind_a_folder_object() -> Result<()> {
    let (stack, lake) = start(S3Kind::Versitygw, ONE, NO_BACKUPS)?;
    lake.keep_versions()?;
    for key in ["data-[10-46]?unused=[1-27]", "data/", "data/a", "z"] {
        lake.put(key, "")?;
    }
    says(&stack, 0, "import lake work --dry-run", "39 created")
}

#[test]
#[ignore = "full: a rare setup of sources, on a cluster of its own"]
fn a_complete_point_does_not_give_way_to_one_with_a_lost_object() -> Result<()> {
    let ((mut stack, lake), out) = (start(S3Kind::Versitygw, ONE, NO_BACKUPS)?, tempfile::tempdir()?);
    let (copy, replace) =
        (format!("backup copy {}", out.path().display()), "snapshot create work nightly --now --replace");
    lake.put("first", "data")?;
    for line in ["import lake work --copy", replace, &copy] {
        run(&stack, line)?;
    }
    let complete = stack.mount("work", &[]).and_then(|mount| manifest(stack.at(mount)))?;
    stack.clients[0].stop()?;
    lake.put("second", "data")?;
    run(&stack, "import lake work")?;
    lake.put("second", "other")?;
    says(&stack, 1, replace, "key \"second\"")?;
    ensure_export(&stack, "nightly", &complete)?;
    for line in ["snapshot create work damaged --now", "snapshot delete nightly"] {
        run(&stack, line)?;
    }
    // The old point never had that key, and the copy must get the volume's own files.
    says(&stack, 0, &copy, "unreadable imported files")?;
    ends_with(&stack, 0, &format!("backup export {} damaged/first {}", out.path().display(), stack.tmp().display()))?;

    // A point that is damaged itself gives way.
    run(&stack, "import lake work")?;
    lake.put("second", "third")?;
    for line in ["snapshot create work damaged --now --replace", &copy] {
        says(&stack, 0, line, "unreadable files, as the old one had")?;
    }
    lake.put("more[1-2]", "data")?;
    run(&stack, "import lake work")?;
    lake.delete("more[1-2]")?;
    says(&stack, 1, "snapshot create work damaged --now --replace", "is kept")?;
    lose_all_disks(&mut stack)?;
    says(&stack, 0, &format!("backup restore main {} --yes --force", url(&stack)), "`fusefs fsck work` names")
}

#[test]
#[ignore = "full: a rare setup of sources, on a cluster of its own"]
fn a_source_name_that_was_used_twice_leaves_out_only_the_older_volume() -> Result<()> {
    let (mut stack, lake) = start(S3Kind::Versitygw, ONE, NO_BACKUPS)?;
    let copy = format!("{}/copy", url(&stack));
    lake.put("sub/file", "data")?;
    for line in [
        "import lake work --copy",
        "snapshot create work old --now",
        &format!("backup copy {copy}"),
        "snapshot delete old",
        "volume delete work --yes --wait",
        "source remove lake",
        &format!("source add lake {}/sub", lake.url()),
        "volume create later --partitions 1",
        "import lake later",
        "snapshot create later new --now",
        &format!("backup copy {copy}"),
    ] {
        ends_with(&stack, 0, line)?;
    }
    lose_all_disks(&mut stack)?;
    let said = ends_with(&stack, 1, &format!("backup restore main {copy} --yes --force"))?;
    ensure!(said.contains("not restored: work") && said.contains("another source named lake"), "{said}");
    let mount = stack.mount("later", &[])?;
    assert_eq!(fs::read(stack.at(mount).join("file"))?, b"data");
    Ok(())
}

#[test]
#[ignore = "full: a rare setup of sources, on a cluster of its own"]
fn a_copy_keeps_a_snapshot_whose_replacement_has_lost_an_object() -> Result<()> {
    let ((stack, lake), out) = (start(S3Kind::Versitygw, ONE, NO_BACKUPS)?, tempfile::tempdir()?);
    let (copy, replace) =
        (format!("backup copy {}", out.path().display()), "snapshot create work nightly --now --replace");
    lake.put("file", "data")?;
    for line in ["import lake work", replace, &copy] {
        run(&stack, line)?;
    }
    lake.put("file", "second")?;
    for line in ["import lake work", replace] {
        run(&stack, line)?;
    }
    // The object of the copied snapshot is back, and that of its replacement is lost.
    lake.put("file", "data")?;
    for line in ["import lake work", "snapshot create work newest --now"] {
        run(&stack, line)?;
    }
    says(&stack, 4, &copy, "replace snapshot nightly")?;
    run(&stack, replace)?;
    run(&stack, &copy).map(drop)
}

#[test]
#[ignore = "full: a rare setup of sources, on a cluster of its own"]
fn a_source_that_does_not_respond_hides_no_loss_of_another() -> Result<()> {
    let ((stack, lake), pond) = (start(S3Kind::Versitygw, ONE, NO_BACKUPS)?, SourceBucket::start(S3Kind::Versitygw)?);
    let replace = "snapshot create work nightly --now --replace";
    lake.put("lost", "data")?;
    pond.put("unknown", "data")?;
    for line in [replace, &format!("source add pond {}", pond.url()), "import lake work", "import pond work"] {
        run(&stack, line)?;
    }
    lake.put("lost", "other")?;
    pond.gate.set(GateMode::Unavailable);
    says(&stack, 1, replace, "key \"lost\"")
}

#[test]
fn a_snapshot_right_after_an_import_has_its_size() -> Result<()> {
    let (stack, lake) = start(S3Kind::Versitygw, ONE, NO_BACKUPS)?;
    lake.gate.set(GateMode::Open);
    for round in 1..=3 {
        lake.put(&format!("{round}/file"), random(1, 4 << 20))?;
        run(&stack, "import lake work")?;
        run(&stack, &format!("snapshot create work at{round} --now"))?;
        let clone = format!("volume create clone --from at{round} --capacity 2MiB");
        says(&stack, 1, &clone, &format!("give at least {}MiB", 4 * round))?;
    }
    Ok(())
}
