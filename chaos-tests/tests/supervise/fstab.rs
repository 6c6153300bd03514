//! `mount.fusefs`, as mount(8) calls it for a line of fstab, and the mount point after the end of a mount.

use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    remount::Remounts,
    stack::{eventually, is_mounted},
};
use fusefs_mount_host::point::{mountinfo, set_immutable};
use std::{
    fs,
    os::unix::fs::{PermissionsExt, symlink},
    path::Path,
    process::Command,
    time::Duration,
};

const SOON: Duration = Duration::from_secs(20);

/// Mounts the volume `listed` as mount(8) does; whether it succeeded, and its output.
fn from_fstab(all: &Remounts, point: &Path, options: &str) -> Result<(bool, String)> {
    run_helper(all, &["listed"], point, options)
}

/// `first`: flags of mount(8), and the source.
fn run_helper(all: &Remounts, first: &[&str], point: &Path, options: &str) -> Result<(bool, String)> {
    let helper = all.stack.tmp().join("mount.fusefs");
    if !helper.exists() {
        symlink(all.stack.program(), &helper)?;
    }
    let (masters, token) = (all.stack.dir.master_addrs().join("+"), all.stack.dir.token_file());
    let options = format!("{options},master={masters},token_file={},journal_mib=32,no_protect", token.display());
    let out = Command::new(helper).args(first).arg(point).args(["-o", &options]).output()?;
    let said = [out.stdout, out.stderr].map(|b| String::from_utf8_lossy(&b).into_owned()).concat();
    Ok((out.status.success(), said))
}

/// Checks: SEMANTICS permissions.
#[test]
fn restrictions_in_fstab_hold_and_mounting_all_again_succeeds() -> Result<()> {
    let mut all = Remounts::start(&["listed"])?;
    let point = all.point("m")?;
    let strict = "rw,nosuid,nodev,noexec,noatime,_netdev";
    let (mounted, said) = from_fstab(&all, &point, strict)?;
    ensure!(mounted, "{said}");
    let options = mountinfo::at(&mountinfo::read()?, &point).context("not mounted")?.options.clone();
    for name in ["nosuid", "nodev", "noexec", "noatime"] {
        ensure!(options.split(',').any(|o| o == name), "no {name} in {options}");
    }
    let script = point.join("script");
    fs::write(&script, "#!/bin/sh\n")?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
    let ran = Command::new(&script).status();
    ensure!(ran.is_err_and(|e| e.raw_os_error() == Some(libc::EACCES)), "a script ran despite noexec");

    let (again, said) = from_fstab(&all, &point, strict)?;
    ensure!(again && said.contains("already"), "{said}");
    let (looser, said) = from_fstab(&all, &point, "ro")?;
    ensure!(!looser && said.contains("is busy"), "another mount passed for this one: {said}");
    all.stack.fusefs(&["umount", point.to_str().context("path")?])?;
    Ok(())
}

#[test]
fn a_dry_run_mounts_nothing_and_a_source_that_became_a_path_is_mounted() -> Result<()> {
    let mut all = Remounts::start(&["listed"])?;
    let (point, options) = (all.point("m")?, "default_permissions,log=info,keep_parked=1w,io_timeout=30s,uid=nobody");
    let (understood, said) = run_helper(&all, &["-f", "-v", "listed"], &point, options)?;
    ensure!(understood && !is_mounted(&point), "{said}");
    ensure!(!run_helper(&all, &["-f", "listed"], &point, "io_timeout=soon")?.0, "a dry run passes a mistake");
    let (mounted, said) = run_helper(&all, &["/listed"], &point, options)?;
    ensure!(mounted && is_mounted(&point), "{said}");
    all.stack.fusefs(&["umount", point.to_str().context("path")?]).map(drop)
}

#[test]
fn a_remount_changes_what_the_kernel_enforces_and_refuses_the_rest() -> Result<()> {
    let mut all = Remounts::start(&["listed"])?;
    let (point, other) = (all.point("m")?, all.point("other")?);
    let error = |point: &Path| fs::write(point.join("file"), "new").err().and_then(|e| e.raw_os_error());
    let refusal =
        |point: &Path, options: &str| from_fstab(&all, point, options).map(|(done, said)| (!done).then_some(said));
    ensure!(refusal(&point, "remount")?.is_some_and(|said| said.contains("no volume is mounted")));
    ensure!(refusal(&point, "cache_mib=64")?.is_none() && refusal(&other, "ro")?.is_none());
    let open = fs::File::create(point.join("open"))?;
    ensure!(refusal(&point, "remount,ro")?.is_some_and(|said| said.contains("busy")));
    drop(open);
    ensure!(run_helper(&all, &["-f", "listed"], &point, "remount,ro")?.0 && error(&point).is_none());
    ensure!(refusal(&point, "remount,ro,noexec,cache_mib=64")?.is_none() && error(&point) == Some(libc::EROFS));
    let options = mountinfo::at(&mountinfo::read()?, &point).context("not mounted")?.options.clone();
    ensure!(options.starts_with("ro,nosuid,nodev,noexec"), "{options}");
    for option in ["cache_mib=32", "sync", "exact_names"] {
        let said = refusal(&point, &format!("remount,rw,{option}"))?.context(option)?;
        ensure!(said.contains("mount it again") && error(&point) == Some(libc::EROFS), "{said}");
    }
    ensure!(refusal(&point, "remount,rw")?.is_none() && error(&point).is_none());
    ensure!(fs::read(other.join("file"))? == b"new");
    ensure!(refusal(&other, "remount,rw")?.is_some_and(|said| said.contains("first mounted read-only")));
    [point, other].iter().try_for_each(|point| all.stack.fusefs(&["umount", &point.to_string_lossy()]).map(drop))
}

/// The directory underneath is unwritable only while a volume is, or should be, mounted there.
/// Checks: SEMANTICS unmounting.
#[test]
fn a_mount_point_is_usable_after_every_end_of_a_mount() -> Result<()> {
    let mut all = Remounts::start(&["deleted", "kept"])?;
    let point = all.point("m")?;
    ensure!(set_immutable(&point, true)?, "the scratch file system has no immutable flag; set FUSEFS_TEST_DIR");
    set_immutable(&point, false)?;
    let result = usable_after_every_end(&all, &point);
    let _ = set_immutable(&point, false); // so that a failed test can be removed
    result
}

fn usable_after_every_end(all: &Remounts, point: &Path) -> Result<()> {
    let name = point.to_str().context("path")?;
    let mount = |volume: &str, options: &[&str]| {
        let words = ["mount", volume, name, "--background", "--journal-mib", "32"];
        all.stack.fusefs(&[&words[..], options].concat()).map(drop)
    };
    let usable = |after: &str| {
        ensure!(!is_mounted(point), "{after}: still mounted");
        eventually(SOON, || Ok(fs::write(point.join("local"), b"").is_ok())).with_context(|| after.to_owned())?;
        fs::remove_file(point.join("local")).with_context(|| after.to_owned())
    };

    mount("deleted", &[])?;
    let open = fs::File::create(point.join("open"))?;
    all.stack.fusefs(&["volume", "delete", "deleted", "--yes", "--force"])?;
    all.stack.fusefs(&["umount", name, "--lazy"])?;
    usable("the volume was deleted, and a file is still open")?;

    mount("kept", &[])?;
    drop(open);
    all.stack.fusefs(&["umount", name])?;
    usable("an earlier mount there ended meanwhile")?;

    // The directory is unwritable already when the next mount comes, which has another state directory.
    mount("kept", &[])?;
    all.kill(point)?;
    let elsewhere = all.stack.tmp().join("elsewhere").display().to_string();
    mount("kept", &["--state-dir", &elsewhere])?;
    all.stack.fusefs(&["umount", name])?;
    usable("the mount before was killed")?;

    mount("kept", &[])?;
    all.kill(point)?;
    all.stack.fusefs(&["umount", name])?;
    usable("no process of the mount is left")
}
