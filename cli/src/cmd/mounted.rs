//! `fusefs umount` and `fusefs upgrade`: commands for a mount that exists. They touch no mount of others.

#[cfg(target_os = "linux")]
use super::mount::FLUSH_TIMEOUT;
use crate::{args::UmountArgs, done::Done, misuse::Misuse, show::json};
#[cfg(target_os = "linux")]
use anyhow::bail;
use anyhow::{Context, Result};
use fusefs_mount_host::point::Unmounter;
#[cfg(target_os = "linux")]
use fusefs_mount_host::{
    control::{self, Unmounted, Unmounting},
    dirs,
    point::{self, FoundMount, copies},
};
use std::path::{Path, PathBuf};
#[cfg(target_os = "linux")]
use std::time::Duration;

const CAN_DETACH: bool = cfg!(target_os = "linux");
const FORCE: &str = "--force, which loses what open files have not synced";
/// How long an unmount waits after the flush for the end of the processes.
#[cfg(target_os = "linux")]
const END: Duration = Duration::from_secs(30);

/// Unmounts a mount of fusefs, dead or alive. A regular unmount returns when everything is flushed and the mount's
/// processes are gone, or go on for a copy of the mount only.
#[cfg(target_os = "linux")]
pub fn umount(a: &UmountArgs) -> Result<()> {
    check_manner(a, CAN_DETACH)?;
    if let Some((point, _)) = point::nfs::find(&a.mountpoint)? {
        unmount(&point, a.lazy)?;
        return told(a, (true, !a.lazy, Vec::new()), ""); // the NFS client commits each file that is closed
    }
    let Some(point) = own_mount(&a.mountpoint)? else {
        // When all processes of a mount were killed, no process is left that makes its mount point writable again.
        if !dirs::release_point(&point::untouched_point(&a.mountpoint)) {
            bail!("nothing is mounted at {}", a.mountpoint.display());
        }
        let text = format!("{} was not mounted any more; its directory is writable again", a.mountpoint.display());
        return told(a, (false, true, Vec::new()), &text);
    };
    let before = if a.lazy { None } else { watch(&point) };
    let device = copies::device(&point).unwrap_or_default();
    unmount(&point, a.lazy)?;
    dirs::release_point(&point);
    let Some(mount) = before else {
        told(a, (true, false, Vec::new()), "")?;
        return if a.lazy { Ok(()) } else { check_left(&point, None) };
    };
    let state = mount.state();
    let end = wait(mount);
    match end {
        Unmounted::Ended => told(a, (true, true, Vec::new()), "")?,
        Unmounted::Unflushed(_) => told(a, (true, false, Vec::new()), "")?,
        Unmounted::Copied { flushed } => {
            let holders = copies::holders(&device);
            let names: Vec<String> = holders.iter().map(ToString::to_string).collect();
            let copy = match names.is_empty() {
                true => "a process has a copy of the mount, which ends with it,".into(),
                false => format!("a copy of the mount ends with {},", names.join(", ")),
            };
            let rest = if flushed { "" } else { "; what is not in the object store yet is in its journal" };
            let pids = holders.iter().map(|holder| holder.pid).collect();
            told(a, (true, flushed, pids), &format!("unmounted here; {copy} and is served until then{rest}"))?;
        }
        Unmounted::Writing => {}
    }
    check(&end)?;
    check_left(&point, state.as_deref())
}

/// An error if a mount at this place has died with pending changes. Parked ones, which stay until their owner decides,
/// are only named.
#[cfg(target_os = "linux")]
pub(super) fn check_left(point: &Path, state: Option<&Path>) -> Result<()> {
    let (parked, dead): (Vec<_>, Vec<_>) =
        dirs::left_journals(point, state).into_iter().partition(|dir| dirs::places::is_parked(dir));
    for dir in parked {
        eprintln!(
            "fusefs: a parked journal has changes that are in no volume; see: fusefs journal list {}",
            dir.display()
        );
    }
    let is_served = || !dirs::find(point).is_empty();
    dead.into_iter().next().filter(|_| !is_served()).map_or(Ok(()), |journal| check(&Unmounted::Unflushed(journal)))
}

/// The newest supervised mount of this user at a mount point; to be called before its unmount.
#[cfg(target_os = "linux")]
pub(super) fn watch(point: &Path) -> Option<Unmounting> {
    Unmounting::begin(&dirs::find(point).pop()?)
}

/// Waits for the final flush of a mount that was unmounted.
#[cfg(target_os = "linux")]
pub(super) fn wait(mount: Unmounting) -> Unmounted {
    mount.wait(FLUSH_TIMEOUT + END)
}

/// An error if the final flush has failed or is not finished.
#[cfg(target_os = "linux")]
pub(super) fn check(end: &Unmounted) -> Result<()> {
    match end {
        Unmounted::Ended | Unmounted::Copied { .. } => Ok(()),
        Unmounted::Unflushed(journal) => bail!(
            "unmounted, but some changes are not in the volume; they are kept in the journal, see: fusefs journal \
             list {}",
            journal.display()
        ),
        Unmounted::Writing => bail!("unmounted, but the last data is still being written; see: fusefs journal list"),
    }
}

/// Unmounts a path.
#[cfg(not(target_os = "linux"))]
pub fn umount(a: &UmountArgs) -> Result<()> {
    check_manner(a, CAN_DETACH)?;
    unmount(&a.mountpoint, a.force)?;
    told(a, (true, false, Vec::new()), &if a.force { format!("unmounted with {FORCE}") } else { String::new() })
}

/// Refuses the option that this system does not have.
fn check_manner(a: &UmountArgs, can_detach: bool) -> Result<()> {
    match can_detach {
        true if a.force => Err(Misuse::error("--force is for macOS; here --lazy detaches a busy mount without loss")),
        false if a.lazy => Err(Misuse::error(format!("macOS has no lazy unmount; close the files, or use {FORCE}"))),
        _ => Ok(()),
    }
}

fn unmount(point: &Path, lazy: bool) -> Result<()> {
    let unmounter = Unmounter::new(point);
    let ended = if lazy { unmounter.detach() } else { unmounter.unmount() };
    let (finder, option) = if CAN_DETACH { ("fuser -vm", "--lazy") } else { ("lsof", FORCE) };
    ended.with_context(|| {
        format!("unmounting {0}; files open there? see: {finder} {0}, or use {option}", point.display())
    })
}

/// `end`: unmounted, flushed, and processes with copies.
fn told(a: &UmountArgs, end: (bool, bool, Vec<u32>), text: &str) -> Result<()> {
    let (unmounted, flushed, copies) = end;
    if a.output.json {
        let mountpoint: PathBuf = a.mountpoint.clone();
        return json(&Done::Unmounted { mountpoint, unmounted, flushed, copies });
    }
    if !text.is_empty() {
        println!("{text}");
    }
    Ok(())
}

/// The mount point of the fusefs at a path; None = nothing is mounted there.
#[cfg(target_os = "linux")]
fn own_mount(path: &Path) -> Result<Option<PathBuf>> {
    match point::find_mount(path) {
        Ok(FoundMount::Ours(point)) => Ok(Some(point)),
        Ok(FoundMount::Nothing) => Ok(None),
        Ok(FoundMount::Foreign { point, kind, source }) => {
            bail!("{} is a mount of {kind} ({source}), and not of fusefs; nothing was done", point.display())
        }
        Err(_) => Ok(Some(point::untouched_point(path))), // without /proc the kernel has to say it
    }
}

/// Replaces the client of a mount.
#[cfg(target_os = "linux")]
pub fn upgrade(a: &crate::args::UpgradeArgs) -> Result<()> {
    let found = own_mount(&a.mountpoint)?;
    let point = found.clone().unwrap_or_else(|| point::untouched_point(&a.mountpoint));
    let Some(runtime) = dirs::find(&point).pop() else {
        match found {
            None => bail!("nothing is mounted at {}", point.display()),
            Some(_) => bail!(
                "{} is no mount of this user with a keeper; `fusefs mount` without --no-keeper makes one",
                point.display()
            ),
        }
    };
    let binary = a.binary.clone().map_or_else(std::env::current_exe, Ok)?;
    check_token(&point).context("the mount was not touched, and needs a valid token and CA for an upgrade")?;
    let before = control::processes(&runtime).client;
    control::request_upgrade(&runtime, &binary, Duration::from_secs(u64::from(a.timeout)))
        .with_context(|| format!("upgrading {} to {}", point.display(), binary.display()))?;
    let client = control::processes(&runtime).client;
    if a.output.json {
        return json(&Done::Upgraded { mountpoint: point, before, client, binary });
    }
    let pid = |p: Option<u32>| p.map_or_else(|| "?".to_owned(), |p| p.to_string());
    println!("{}: client {} replaced by {} ({})", point.display(), pid(before), pid(client), binary.display());
    Ok(())
}

/// A client of another version may not start without a token that the masters accept.
#[cfg(target_os = "linux")]
fn check_token(point: &Path) -> Result<()> {
    use crate::{args::MountArgs, cluster, networking::speak, process::run_client};
    let spec = fusefs_mount_host::condition::local_mount(point).map(|mount| mount.spec).unwrap_or_default();
    let Ok(mount) = serde_json::from_slice::<MountArgs>(&spec) else { return Ok(()) };
    let Some(file) = mount.credential_file() else { return Ok(()) };
    speak(fusefs_wire::Networking::beside(Some(file), mount.cluster.insecure));
    let settings =
        fusefs_meta_client::MetaSettings::showing(mount.cluster.master.clone(), cluster::token_source(Some(file))?);
    let (components, attach) = (cluster::components(), mount.options.attach_generation);
    match run_client(fusefs_fuse_client::client::token_refusal(settings, &components, attach))? {
        Some(r)
            if r.error == fusefs_types::FsError::Unauthenticated
                || r.cause.is_some_and(fusefs_types::Cause::is_tls) =>
        {
            bail!("{}: {}", file.display(), r.message)
        }
        _ => Ok(()),
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_mac_refuses_a_lazy_unmount_and_says_what_a_forced_one_loses() {
        let check = |lazy, force, can_detach| {
            let a = UmountArgs { mountpoint: "/m".into(), lazy, force, output: Default::default() };
            check_manner(&a, can_detach).map_err(|e| e.to_string())
        };
        assert!(check(true, false, false).unwrap_err().contains("--force, which loses"));
        assert!(check(false, true, true).unwrap_err().contains("--lazy"));
        assert_eq!((check(false, true, false), check(true, false, true)), (Ok(()), Ok(())));
    }

    #[test]
    fn mounts_of_others_are_refused_by_name() {
        let refused = own_mount(Path::new("/proc")).unwrap_err().to_string();
        assert!(
            refused.starts_with("/proc is a mount of proc (") && refused.ends_with("nothing was done"),
            "{refused}"
        );
        assert_eq!(own_mount(Path::new("/proc/self")).unwrap(), None);
    }
}
