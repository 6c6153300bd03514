//! `backup export` and `backup mount`.

use super::*;
use fusefs_chaos_tests::shell::sh;
use rustix::fs::{Mode, OFlags, mkdirat, openat, renameat};
use std::os::unix::fs::{FileExt, MetadataExt};

const ODD: &str = r#"set -e; ln d0/f3 link; ln -s /etc/passwd outside; mkfifo pipe; mknod device c 300 70000
    echo x >"$(printf 'a\377\nb')"; mkdir $(printf %0200d 1); echo y >$(printf %0200d/%0200d 1 2)
    truncate -s 9M holes; echo z >>holes; chown 7:8 d1/f1; chmod 4751 d1/f1; touch -d '1960-01-01 0:0:0.5' d0/f0
    setfattr -n user.tag -v 0x00ff d0/f0; setfacl -m u:9:r d2/f2; setfacl -d -m u:9:rx d2; chmod 500 d1; sync . *[sk]"#;

fn details(dir: &Path) -> Result<String> {
    sh(dir, "sh", &["-ec", "getfattr -d -m - -e hex d0 d0/f0 d2 d2/f2 d2/f5; stat -c %t:%T device"])
}

fn bucket_files(stack: &Stack) -> Result<Manifest> {
    manifest(&stack.bucket_dir())
}

/// Writes a file, and returns the object that has its data.
fn write_object(stack: &Stack, name: &str) -> Result<PathBuf> {
    let others = stack.objects()?;
    write(&stack.at(0).join(name), &[7; 3 << 20])?;
    let objects =
        stack.objects()?.into_iter().filter(|key| !others.contains(key)).map(|key| stack.bucket_dir().join(key));
    objects.max_by_key(|path| path.metadata().map_or(0, |m| m.len())).context("no object")
}

/// Checks: SEMANTICS backups.
#[test]
fn files_come_out_of_the_bucket_without_a_cluster() -> Result<()> {
    let (mut stack, _gate, _) = filled(NO_BACKUPS)?;
    sh(stack.at(0), "sh", &["-c", ODD])?;
    let (tree, odd) = (manifest(stack.at(0))?, details(stack.at(0))?);
    run(&stack, "snapshot create work all --now")?;
    ensure!(stack.kill_everything() == 3);
    let (point, [out, unpacked]) = (format!("{} all", url(&stack)), ["out", "tar"].map(|name| stack.tmp().join(name)));
    ends_with(&stack, 0, &format!("backup list {} --region eu-west-3", url(&stack)))?;
    fs::create_dir(&out)?;
    sh(&out, "setfacl", &["-d", "-m", "u:5:rwx", "."])?;
    let before = bucket_files(&stack)?;
    ends_with(&stack, 0, &format!("backup export {point} {}", out.display()))?;
    says(&stack, 1, &format!("backup export {point} {}", out.display()), "not empty")?;
    let single = format!("backup export {point}/d0/f3 {}", stack.tmp().display());
    ends_with(&stack, 0, &single)?;
    ensure!(fs::read(stack.tmp().join("f3"))? == bytes("first", 3));
    says(&stack, 1, &single, "not created")?;
    ends_with(&stack, 0, &format!("backup export {point}/d1/f4 {}/f4", stack.tmp().display()))?;
    ensure!(stack.tmp().join("f4").is_file(), "the file's own path has become a directory");
    ensure!(std::os::unix::fs::MetadataExt::blocks(&out.join("holes").metadata()?) < 1000, "the hole is filled");
    fs::create_dir(&unpacked)?;
    let archive = File::create(stack.tmp().join("all.tar"))?;
    ensure!(command(&stack, &format!("backup export {point} -")).stdout(archive).status()?.success());
    sh(&unpacked, "tar", &["-xpf", "../all.tar", "--xattrs", "--xattrs-include=*"])?;
    ensure_tree(&unpacked, &tree)?;
    let mount = PointMount::start(&stack, &point)?;
    for dir in [&out, &mount.at] {
        ensure_tree(dir, &tree)?;
        ensure!(details(dir)? == odd, "{dir:?} has {}", details(dir)?);
    }
    File::open(mount.at.join("link"))?.lock_shared()?;
    ensure!(fs::write(mount.at.join("link"), "").is_err_and(|e| e.kind() == std::io::ErrorKind::ReadOnlyFilesystem));
    ensure!(bucket_files(&stack)? == before, "the bucket has changed");
    Ok(())
}

#[test]
#[ignore = "full: repeats an export under faults"]
fn an_export_survives_a_kill_the_retention_and_a_damaged_object() -> Result<()> {
    let (mut stack, gate, _) = filled(ENV)?;
    let hurt = write_object(&stack, "hurt")?;
    let (tree, out) = (manifest(stack.at(0))?, stack.tmp().join("out"));
    newest_after_rest(&stack, &gate)?;
    gate.set(GateMode::Late(Duration::from_secs(1)));
    let export = format!("backup export work {}", out.display());
    let mut first = command(&stack, &export).spawn()?;
    eventually(SOON, || Ok(out.join("d0").exists()))?;
    first.kill()?;
    ensure!(!first.wait()?.success());
    gate.set(GateMode::Open);
    run(&stack, "volume set work --backup-keep 1s")?;
    ensure!(stack.servers.masters[0].kill());
    stack.servers.masters[0].start()?;
    for version in ["second", "third"] {
        fill(stack.at(0), version)?;
        newest_after_rest(&stack, &gate)?;
    }
    fs::rename(&hurt, stack.tmp().join("aside"))?;
    says(&stack, 4, &export, "damaged: ./hurt")?;
    ensure!(!out.join("hurt").exists() && fs::read(out.join("d0/f3"))? == bytes("first", 3));
    fs::rename(stack.tmp().join("aside"), &hurt)?;
    // As after a power failure: a file has its size, but not its data.
    fs::write(out.join("d0/f3"), vec![0; bytes("first", 3).len()])?;
    ensure!(run(&stack, &export).is_err_and(|error| error.to_string().contains("d0/f3: the file there differs")));
    fs::remove_file(out.join("d0/f3"))?;
    ends_with(&stack, 0, &export)?;
    ensure_tree(&out, &tree)
}

#[test]
#[ignore = "full: repeats an export under faults"]
fn a_resumed_export_compares_holes_and_counts_only_what_it_writes() -> Result<()> {
    let (stack, _gate, _) = filled(NO_BACKUPS)?;
    sh(stack.at(0), "sh", &["-ec", "truncate -s 3M early; echo z >>early; echo z >late; truncate -s 3M late; sync *"])?;
    sh(stack.at(0), "sh", &["-ec", "ln -s early bent; ln -s late swapped; sync ."])?;
    let hurt = write_object(&stack, "hurt")?;
    let (tree, out) = (manifest(stack.at(0))?, stack.tmp().join("out"));
    run(&stack, "snapshot create work all --now")?;
    let export = format!("backup export all {}", out.display());
    fs::rename(&hurt, stack.tmp().join("aside"))?;
    says(&stack, 4, &export, "damaged: ./hurt")?;
    fs::rename(stack.tmp().join("aside"), &hurt)?;
    for name in ["early", "late"] {
        FileExt::write_at(&File::options().write(true).open(out.join(name))?, b"x", 2 << 20)?;
    }
    sh(
        &out,
        "sh",
        &["-ec", "truncate -s 1 d0/f0; touch -a -d @1000 d0/f3; ln -sf late bent; rm swapped; mkfifo swapped"],
    )?;
    let said = ends_with(&stack, 1, &export)?;
    ensure!(said.matches("the file there differs").count() == 4 && said.contains("swapped"), "{said}");
    ["early", "late", "d0/f0", "bent", "swapped"].iter().try_for_each(|name| fs::remove_file(out.join(name)))?;
    says(&stack, 0, &export, " 12 B written")?;
    ensure!(sh(&out, "stat", &["-c", "%X", "d0/f3"])?.trim() == "1000", "the comparison has changed an access time");
    ensure_tree(&out, &tree)
}

/// Checks: SEMANTICS backups.
#[test]
#[ignore = "full: repeats an export under faults"]
fn an_export_amid_renames_across_partitions_has_each_file_once() -> Result<()> {
    let mut stack = Stack::start_with(ONE, &[("FUSEFS_BACKUP_MS", "0"), ("FUSEFS_PLANT", "files-apart")])?;
    run(&stack, "volume create work --partitions 3")?;
    let (mounts, stop) = ([stack.mount("work", &[])?, stack.mount("work", &[])?], AtomicBool::new(false));
    (0..6).try_for_each(|n| fs::create_dir(stack.at(0).join(n.to_string())))?;
    write(&stack.at(0).join("0/m0"), b"file")?;
    fs::create_dir(stack.at(0).join("0/m1"))?;
    std::thread::scope(|scope| {
        for mount in mounts {
            let (root, stop) = (stack.at(mount), &stop);
            let at = move |n: usize| root.join(format!("{}/m{mount}", n % 6));
            scope.spawn(move || {
                (0..).take_while(|_| !stop.load(SeqCst)).for_each(|n| fs::rename(at(n), at(n + 1)).unwrap())
            });
        }
        let checked = (0..20).try_for_each(|n| {
            let out = stack.tmp().join(format!("out{n}"));
            run(&stack, "snapshot create work moving --now --replace")?;
            run(&stack, &format!("backup export moving {}", out.display()))?;
            let tree = manifest(&out)?;
            ensure!(["m0", "m1"].map(|name| tree.keys().filter(|p| p.ends_with(name)).count()) == [1, 1], "{tree:#?}");
            Ok(())
        });
        stop.store(true, SeqCst);
        checked
    })
}

#[test]
fn a_tar_stream_keeps_holes() -> Result<()> {
    let (stack, _gate, _) = filled(NO_BACKUPS)?;
    let make = r#"long=$(printf %0150d 1); truncate -s 8M empty image $long; ln image linked
        for at in 1 700001 3000001; do seq 30000 | dd of=image seek=$at oflag=seek_bytes conv=notrunc; done
        echo end >>$long; sync empty image $long"#;
    sh(stack.at(0), "sh", &["-ec", make])?;
    let (tree, archive) = (manifest(stack.at(0))?, stack.tmp().join("all.tar"));
    run(&stack, "snapshot create work all --now")?;
    // Options may stand between the words.
    let export = format!("backup export {} --region us-east-1 all --log warn -", url(&stack));
    ensure!(command(&stack, &export).stdout(File::create(&archive)?).status()?.success());
    ensure!(archive.metadata()?.len() < 4 << 20, "the stream has {} bytes", archive.metadata()?.len());
    let unpack = "mkdir gnu python; tar -C gnu -xpf all.tar; python3 -m tarfile -e all.tar python; diff -r gnu python";
    sh(stack.tmp(), "sh", &["-ec", unpack])?;
    ensure_tree(&stack.tmp().join("gnu"), &tree)
}

#[test]
#[ignore = "full: writes 25,100 ranges"]
fn a_tar_stream_keeps_the_holes_of_a_file_with_many_ranges() -> Result<()> {
    const RANGES: u64 = 25_100;
    let mut stack = Stack::start_with(ONE, NO_BACKUPS)?;
    run(&stack, "volume create work")?;
    stack.mount("work", &[])?;
    let (file, archive) = (File::create(stack.at(0).join("image"))?, stack.tmp().join("all.tar"));
    (0..RANGES).try_for_each(|n| file.write_all_at(&n.to_le_bytes(), n << 13))?;
    file.sync_all()?;
    run(&stack, "snapshot create work all --now")?;
    ensure!(command(&stack, "backup export all -").stdout(File::create(&archive)?).status()?.success());
    ensure!(archive.metadata()?.len() < RANGES * 1024, "the stream has {} bytes", archive.metadata()?.len());
    sh(stack.tmp(), "sh", &["-ec", "mkdir gnu; tar -C gnu -xf all.tar"])?;
    let (unpacked, mut found) = (File::open(stack.tmp().join("gnu/image"))?, [0; 8]);
    for n in 0..RANGES {
        unpacked.read_exact_at(&mut found, n << 13)?;
        ensure!(found == n.to_le_bytes(), "range {n}");
    }
    Ok(())
}

/// More levels than one way up in `fsck` remembers.
const DEPTH: usize = 4200;

fn below(dir: &File, name: &str) -> Result<File> {
    Ok(openat(dir, name, OFlags::RDONLY, Mode::empty())?.into())
}

/// A snapshot `all` with a chain of directories of this name. The oldest directory, `old`, was moved to its end.
fn deep_tree(name: &str) -> Result<Stack> {
    let mut stack = Stack::start_with(ONE, NO_BACKUPS)?;
    run(&stack, "volume create work --partitions 1")?;
    stack.mount("work", &[])?;
    fs::create_dir(stack.at(0).join("old"))?;
    write(&stack.at(0).join("old/file"), b"deep")?;
    let root = File::open(stack.at(0))?;
    let mut dir = root.try_clone()?;
    for level in 0..DEPTH {
        mkdirat(&dir, name, Mode::from_raw_mode(0o750))?;
        if level % 500 == 0 {
            rustix::fs::symlinkat("target", &dir, "link")?;
        }
        dir = below(&dir, name)?;
    }
    renameat(&root, "old", &dir, "old")?;
    [&dir, &root].into_iter().try_for_each(File::sync_all)?;
    run(&stack, "snapshot create work all --now")?;
    Ok(stack)
}

#[test]
#[ignore = "full: makes 4,200 nested directories"]
fn fsck_passes_a_very_deep_tree() -> Result<()> {
    says(&deep_tree("d")?, 0, "fsck work", "clean")
}

#[test]
fn a_very_deep_tree_is_exported_with_little_memory_and_few_descriptors() -> Result<()> {
    let name = "n".repeat(250);
    let stack = deep_tree(&name)?;
    // The whole paths of all levels would take 2 GB.
    let measure = "import resource as r, subprocess, sys; r.setrlimit(r.RLIMIT_NOFILE, (256, 256)); \
        subprocess.run(sys.argv[1:], check=True); print(r.getrusage(r.RUSAGE_CHILDREN).ru_maxrss >> 10)";
    let (mut export, out) = (Command::new("python3"), stack.tmp().join("out"));
    export.args(["-c", measure]).arg(stack.program()).args(["backup", "export", "all"]).arg(&out).envs(stack.env());
    let ended = export.output()?;
    let compared = (|| {
        ensure!(ended.status.success(), "{:.2000}", String::from_utf8_lossy(&ended.stderr));
        let mib: u64 = str::from_utf8(&ended.stdout)?.trim().parse()?;
        ensure!(mib < 400, "the export took {mib} MiB");
        let mut dir = File::open(&out)?;
        for level in 0..DEPTH {
            ensure!(rustix::fs::readlinkat(&dir, "link", Vec::new()).is_ok() == (level % 500 == 0), "level {level}");
            dir = below(&dir, &name)?;
            ensure!(dir.metadata()?.mode() & 0o777 == 0o750, "level {level}");
        }
        ensure!(std::io::read_to_string(below(&dir, "old/file")?)? == "deep");
        Ok(())
    })();
    // The standard library would need a descriptor and a stack frame for each level.
    sh(stack.tmp(), "rm", &["-rf", "out"]).and(compared)
}

#[test]
fn fsck_names_the_file_of_a_truncated_object_without_reading_the_data() -> Result<()> {
    let (stack, _gate, _) = filled(NO_BACKUPS)?;
    let object = File::options().write(true).open(write_object(&stack, "hurt")?)?;
    says(&stack, 0, "fsck work", "clean")?;
    object.set_len(object.metadata()?.len() - 1)?;
    let said = ends_with(&stack, 4, "fsck work")?;
    ensure!(said.contains("  /hurt\n") && said.contains("cut"), "{said}");
    Ok(())
}

#[test]
fn a_copy_counts_the_incomplete_point_that_it_has_written() -> Result<()> {
    let ((stack, _gate, _), second) = (filled(NO_BACKUPS)?, tempfile::tempdir()?);
    let hurt = write_object(&stack, "hurt")?;
    run(&stack, "snapshot create work all --now")?;
    fs::remove_file(hurt)?;
    let copy = format!("backup copy {} --region us-east-1 {}", url(&stack), second.path().display());
    says(&stack, 4, &copy, "work: 0 point(s); ")?;
    says(&stack, 4, &format!("{copy} --skip-damaged"), "work: 1 point(s), 1 incomplete; ")
}

#[test]
fn an_export_takes_an_older_point_only_by_its_number_if_the_newest_catalog_is_damaged() -> Result<()> {
    let mut stack = Stack::start_with(ONE, NO_BACKUPS)?;
    run(&stack, "volume create work --partitions 1")?;
    let mount = stack.mount("work", &[])?;
    let first = fill(stack.at(mount), "first")?;
    run(&stack, "snapshot create work first --now")?;
    fill(stack.at(mount), "second")?;
    run(&stack, "snapshot create work second --now")?;
    ensure!(stack.servers.masters[0].kill());
    flip_a_bit(&meta_files(&stack, "catalogs")?.pop().context("no catalog")?)?;
    let line = format!("backup export {} work {}", url(&stack), stack.tmp().join("out").display());
    says(&stack, 1, &line, "VOLUME@NUMBER")?;
    ensure_export(&stack, &format!("{} work@1", url(&stack)), &first)
}
