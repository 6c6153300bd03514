//! `mount -o remount`: changes the restrictions that the kernel enforces. All other options stay as they are.

use super::mount::kernel_settings;
use crate::{args::MountArgs, misuse::Misuse};
use anyhow::{Context, Result, bail, ensure};
use clap::{Args, FromArgMatches};
use fusefs_mount_host::{
    control,
    items::names,
    point::{self, FoundMount, MountFlags},
};
use serde_json::Value;
use std::ffi::OsString;

/// Fields of [`MountArgs`] that a remount changes, or for which mount(8) passes what the kernel shows.
const KERNELS: &[&str] = &["read_only", "nosuid", "suid", "nodev", "dev", "noexec", "allow_other"];
const AGAIN: &str = "unmount it and mount it again";

/// `args`: the command line of `fusefs mount` that the options mean.
pub fn remount(args: &[OsString], is_dry_run: bool) -> Result<()> {
    let parsed = MountArgs::augment_args(clap::Command::new("mount")).try_get_matches_from(args.iter().skip(1));
    let asked = parsed.and_then(|matches| MountArgs::from_arg_matches(&matches));
    let asked = asked.map_err(|e| Misuse::error(e.to_string()))?;
    let FoundMount::Ours(point) = point::find_mount(&asked.mountpoint)? else {
        bail!("no volume is mounted through FUSE at {}", asked.mountpoint.display())
    };
    let spec = control::item(&point, names::SPEC);
    let spec = spec.with_context(|| format!("{} is no mount of this user with a keeper; {AGAIN}", point.display()))?;
    let running: MountArgs = serde_json::from_slice(&spec).context("options of the mount")?;
    if let Some(option) = refused_change(&asked, &running)? {
        bail!("a remount changes only ro, rw, nosuid, nodev and noexec; for {option}, {AGAIN}");
    }
    ensure!(asked.options.read_only || !running.options.read_only, "it was first mounted read-only; for rw, {AGAIN}");
    let had = kernel_settings(&running.volume, &point, &running.options).flags;
    let o = &asked.options;
    let (nosuid, nodev) = (o.nosuid || had.nosuid && !o.suid, o.nodev || had.nodev && !o.dev);
    if is_dry_run {
        return Ok(());
    }
    point::restrict(&point, o.read_only, MountFlags { nosuid, nodev, noexec: o.noexec, ..MountFlags::default() })
        .with_context(|| format!("remounting {}", point.display()))
}

/// An option that is asked for and that the running mount does not have.
fn refused_change(asked: &MountArgs, running: &MountArgs) -> Result<Option<String>> {
    // mount(8) passes these two back if the mount has them, so their absence is a wish too.
    let (new, old) = (&asked.options, &running.options);
    let shown = [("sync", new.sync != old.sync), ("noatime", new.noatime != old.noatime)];
    if let Some((name, _)) = shown.into_iter().find(|(_, differs)| *differs) {
        return Ok(Some(name.into()));
    }
    let (asked, running) = (serde_json::to_value(asked)?, serde_json::to_value(running)?);
    let defaults = serde_json::to_value(MountArgs::default())?;
    for group in ["cluster", "options", "supervision"] {
        let is_changed = |(name, value): &(&String, &Value)| {
            !KERNELS.contains(&name.as_str()) && **value != defaults[group][name] && **value != running[group][name]
        };
        if let Some((name, _)) = asked[group].as_object().into_iter().flatten().find(is_changed) {
            return Ok(Some(name.clone()));
        }
    }
    Ok(None)
}
