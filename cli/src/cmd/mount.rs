//! `fusefs mount`.

use super::{in_process, nfs_restart};
use crate::{
    args::{CloseArg, MountArgs, MountOptions, SettledArgs, SquashArg},
    cluster::{own_credential, token_source},
    done::Done,
    misuse::Misuse,
    process::run_client,
    show::json,
};
use anyhow::{Context, Result, bail, ensure};
use fusefs_data_path::{DiskCache, DiskCacheSettings};
use fusefs_fuse_client::{ClientSettings, root};
use fusefs_mount_host::{
    memory::{self, Budgets, Wishes},
    point::{MountFlags, MountSettings},
};
use fusefs_types::{
    auth::CredentialSource,
    users::{MountUsers, Squash},
};
use std::{
    ffi::OsString,
    path::{Path, PathBuf},
    time::Duration,
};

/// What is for the command that starts a mount in the background, and not for the mount.
const PARENTS: &[&str] = &["--background", "-b", "--json"];
/// How long the end of a mount waits for data that is not in the store yet.
pub(super) const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);

/// The kernel's side of a mount, from the command line.
pub fn kernel_settings(volume: &str, mountpoint: &Path, o: &MountOptions) -> MountSettings {
    let mut mount = MountSettings::new(mountpoint, format!("fusefs#{volume}"));
    mount.read_only = o.read_only;
    mount.flags = MountFlags { nosuid: !o.suid, nodev: !o.dev, noexec: o.noexec, noatime: o.noatime, sync: o.sync };
    (mount.strictatime, mount.nodiratime) = (o.strictatime, o.nodiratime);
    mount.inode32 = o.inode32;
    mount.quick_close = o.close == CloseArg::Journal;
    mount.delegations = !o.no_delegations || mount.quick_close;
    mount.exact_names = o.exact_names;
    mount.local_locks = o.local_locks;
    mount.mac_names |= o.mac_names;
    mount.nfs_tcp = o.nfs_tcp;
    let squash = match o.squash {
        None => Squash::Off,
        Some(SquashArg::Root) => Squash::Root,
        Some(SquashArg::All) => Squash::All,
    };
    mount.users = MountUsers { squash, uid: o.uid, gid: o.gid, umask: o.umask.unwrap_or(0) };
    mount.allow_other = o.allow_other.then_some(true);
    mount.readers = o.threads.max(1);
    mount.io_timeout = (o.io_timeout > 0).then(|| Duration::from_secs(o.io_timeout));
    mount
}

/// Whether the mount is there already. What holds only by default may be missing: earlier versions did not set it.
#[cfg(target_os = "linux")]
fn is_mounted(a: &MountArgs) -> bool {
    let mut asked = kernel_settings(&a.volume, &a.mountpoint, &a.options);
    (asked.flags.nosuid, asked.flags.nodev) = (a.options.nosuid, a.options.nodev);
    if a.options.uses_nfs() {
        return state_dir(a).is_ok_and(|state| fusefs_fuse_client::is_nfs_served(&a.volume, &asked, &state));
    }
    fusefs_mount_host::point::is_present(&asked)
}

/// Settings of a client that runs in this process, from the command line.
pub fn settings(
    volume: &str,
    mountpoint: &Path,
    masters: Vec<String>,
    credential: impl Into<CredentialSource>,
    o: &MountOptions,
) -> ClientSettings {
    let mut mount = kernel_settings(volume, mountpoint, o);
    let limit = memory::limit();
    let memory = Budgets::within(limit, &wishes(o));
    mount.read_lease_bytes = if o.no_read_leases { 0 } else { memory.leased };
    let data = fusefs_data_path::DataSettings {
        cache_bytes: memory.cache,
        available_memory: (limit.is_none() && o.cache_mib.is_none()).then_some(memory::spare),
        dirty_bytes_max: memory.writes,
        bodies_bytes: memory.bodies,
        reads_bytes: memory.reads,
        map_bytes: memory.maps,
        disk: o.disk_cache().map(|(dir, bytes)| DiskCacheSettings::new(dir, bytes, memory.disk)),
        close_timeout: Duration::from_secs(o.close_timeout.max(1)),
        io_timeout: mount.io_timeout,
        ..fusefs_data_path::DataSettings::default()
    };
    ClientSettings {
        masters,
        credential: credential.into(),
        volume: volume.to_owned(),
        attach: o.attach_generation,
        name: format!("{} pid {} at {}", host_name(), std::process::id(), mountpoint.display()),
        mount,
        validity: Duration::from_millis(o.attr_validity),
        cache_inodes: usize::try_from(memory.inodes).unwrap_or(usize::MAX),
        delegation_bytes: memory.delegations,
        data,
        flush_timeout: FLUSH_TIMEOUT,
    }
}

pub(super) fn wishes(o: &MountOptions) -> Wishes {
    let mib = |n: Option<u64>| n.map(|n| n << 20);
    Wishes {
        cache: mib(o.cache_mib),
        writes: mib(o.write_buffer_mib),
        inodes: o.cache_inodes,
        disk: o.disk_cache().map(|(_, bytes)| bytes),
        threads: o.threads.max(1) as u64,
    }
}

/// Refuses options that do not fit into the memory that this process may use. Only for new mounts: one that
/// applications use already goes on with less.
pub fn check_memory(o: &MountOptions) -> Result<()> {
    Budgets::new(memory::limit(), &wishes(o)).map(drop).context("memory")
}

/// Refuses `--close journal` for a mount without one: each close would wait all the same. It needs delegations, too.
pub fn check_close(o: &MountOptions, has_journal: bool) -> Result<()> {
    if o.close == CloseArg::Journal && o.no_delegations {
        return Err(Misuse::error("--close journal needs delegations: leave it out, or --no-delegations"));
    }
    if o.close == CloseArg::Journal && !has_journal {
        return Err(Misuse::error(
            "--close journal needs a journal, and mounts with --no-keeper, with --nfs or on macOS have none",
        ));
    }
    Ok(())
}

/// Refuses a disk cache in the volume itself. Reports why another one cannot be used now: the mount goes on without it.
pub fn check_cache(o: &MountOptions, mountpoint: &Path) -> Result<()> {
    let Some((dir, _)) = o.disk_cache() else { return Ok(()) };
    // The directories above a relative path that does not exist yet would not be looked at.
    let dir = &std::path::absolute(dir)?;
    #[cfg(target_os = "linux")]
    let inside = fusefs_mount_host::dirs::lies_in(dir, &fusefs_mount_host::point::untouched_point(mountpoint));
    #[cfg(not(target_os = "linux"))]
    let inside = dir.starts_with(mountpoint);
    ensure!(!inside, "the disk cache {} lies below the mount point; choose another --cache-dir", dir.display());
    if let Err(e) = DiskCache::check(dir) {
        eprintln!("fusefs: the disk cache {} cannot be used now: {e}; files come from the object store", dir.display());
    }
    Ok(())
}

fn host_name() -> String {
    nix::unistd::gethostname().map_or_else(|_| "host".into(), |name| name.to_string_lossy().into_owned())
}

/// Mounts and serves until unmounted or told to end.
pub fn run(mut a: MountArgs, common: Vec<OsString>) -> Result<()> {
    #[cfg(target_os = "linux")]
    if a.unless_mounted && is_mounted(&a) {
        if a.output.json {
            return json(&mounted(&a, None, None));
        }
        println!("{} is mounted at {} already", a.volume, a.mountpoint.display());
        return Ok(());
    }
    check_memory(&a.options)?;
    let is_supervised = !a.supervision.no_keeper && a.options.can_be_supervised();
    check_close(&a.options, is_supervised)?;
    in_process::check_nfs(&a.options)?;
    if a.background {
        return background(&a);
    }
    if !is_supervised {
        return run_client(alone(a))?;
    }
    credential(&a)?;
    #[cfg(target_os = "linux")]
    {
        use fusefs_mount_host::{point, supervisor, sys};
        sys::close_inherited();
        let what = format!("mounting {} at {}", a.volume, a.mountpoint.display());
        // From here on our working directory must not matter: other processes of the mount start us again.
        a.mountpoint = point::prepare(&a.mountpoint).with_context(|| what.clone())?;
        let absolute = |p: &mut Option<PathBuf>| -> std::io::Result<()> {
            *p = p.as_deref().map(std::path::absolute).transpose()?;
            Ok(())
        };
        absolute(&mut a.cluster.token_file)?;
        absolute(&mut a.mount_token_file)?;
        absolute(&mut a.supervision.state_dir)?;
        absolute(&mut a.options.cache_dir)?;
        check_cache(&a.options, &a.mountpoint)?;
        if let Some(file) = a.credential_file().filter(|file| fusefs_mount_host::dirs::lies_in(file, &a.mountpoint)) {
            // Each client reads it before it serves the mount.
            return Err(Misuse::error(format!(
                "the token file {} lies below the mount point; move it",
                file.display()
            )));
        }
        let ended = supervisor::mount(plan(&a, common)?).with_context(|| what)?;
        return told(&ended);
    }
    #[allow(unreachable_code)] // only where the block above does not exist
    {
        let _ = (&mut a, common);
        bail!("mounts are not supported on this system")
    }
}

/// For scripts. `pid`: the process that serves.
fn mounted(a: &MountArgs, pid: Option<u32>, log: Option<PathBuf>) -> Done {
    Done::Mounted { volume: a.volume.clone(), mountpoint: a.mountpoint.clone(), pid, log }
}

/// What the supervisor needs.
#[cfg(target_os = "linux")]
pub fn plan(a: &MountArgs, common: Vec<OsString>) -> Result<fusefs_mount_host::supervisor::MountPlan> {
    use fusefs_mount_host::supervisor::MountPlan;
    let (volume, point, announce) = (a.volume.clone(), a.mountpoint.clone(), a.announce);
    let ready = a.output.json.then(|| mounted(a, Some(std::process::id()), None));
    Ok(MountPlan {
        mount: kernel_settings(&a.volume, &a.mountpoint, &a.options),
        state_dir: a.supervision.state_dir.clone(),
        journal_bytes: a.journal_bytes(),
        keep_parked: a.supervision.keep_parked,
        protect: !a.supervision.no_protect,
        slots: a.supervision.recovery == crate::args::RecoveryArg::Slots,
        watchdog: !a.supervision.no_watchdog,
        exit_with_parent: a.exit_with_parent,
        mount_id: crate::cluster::components().rng.next_u128(),
        spec: serde_json::to_vec(a).context("options of the mount")?,
        common_args: common,
        labels: vec![a.volume.clone().into(), a.mountpoint.clone().into_os_string()],
        announce: Box::new(move || {
            eprintln!("{volume} is mounted at {}", point.display());
            if announce {
                tell_parent(&volume, &point);
            }
            if let Some(ready) = &ready {
                let _ = json(ready); // the mount goes on without its reader
            }
        }),
    })
}

/// The end of a supervised mount, for the exit code.
#[cfg(target_os = "linux")]
pub fn told(ended: &fusefs_mount_host::supervisor::MountEnd) -> Result<()> {
    let Some(journal) = &ended.journal else { return Ok(()) };
    bail!(
        "not everything could be written to the object store; it is kept in {}: mount again to write it, or see: \
         fusefs journal list {}",
        journal.display(),
        journal.display()
    )
}

fn credential(a: &MountArgs) -> Result<CredentialSource> {
    match &a.mount_token_file {
        Some(file) => token_source(Some(file)),
        None => own_credential(a.cluster.token_file.as_deref()),
    }
}

/// One process serves, without a journal.
async fn alone(a: MountArgs) -> Result<()> {
    let mut server = None;
    if a.options.uses_nfs() {
        let state = state_dir(&a)?;
        let settled = SettledArgs::variable(&a.cluster, &a.mountpoint, &state, &a.options)?;
        server = nfs_restart::enter(&a.mountpoint, &state, settled, a.exit_with_parent).await?;
        if server.is_none() {
            return Ok(());
        }
    }
    let credential = credential(&a)?;
    check_cache(&a.options, &a.mountpoint)?;
    let settings = settings(&a.volume, &a.mountpoint, a.cluster.master.clone(), credential, &a.options);
    let client = in_process::attach(&settings, &a.options, || state_dir(&a), server.as_ref())
        .await
        .with_context(|| format!("mounting {} at {}", a.volume, a.mountpoint.display()))?;
    let end = in_process::end_of(server.as_ref(), a.exit_with_parent)?;
    eprintln!("{} is mounted at {}", a.volume, a.mountpoint.display());
    if a.announce {
        tell_parent(&a.volume, &a.mountpoint);
    }
    if a.output.json {
        let command = if server.is_some() { std::os::unix::process::parent_id() } else { std::process::id() };
        json(&mounted(&a, Some(command), None))?;
    }
    in_process::serve(client, end).await
}

/// Tells the command that started this one in the background that the volume is mounted.
fn tell_parent(volume: &str, point: &Path) {
    // It may have left this process in the automounter's group. A session leader gets EPERM, and has its own already.
    let own = nix::unistd::Pid::this();
    let _ = nix::unistd::setpgid(own, own);
    println!("{volume} is mounted at {}", point.display());
}

/// Starts the same command without --background and returns when it is mounted. What it says later goes to a file.
fn background(a: &MountArgs) -> Result<()> {
    use std::io::{BufRead, BufReader};
    use std::os::unix::process::CommandExt;
    use std::process::{Command, Stdio};
    let log = std::path::absolute(log_file(a)?)?; // other processes of the mount work elsewhere
    #[cfg(target_os = "linux")]
    {
        use fusefs_mount_host::{dirs, point::untouched_point};
        if dirs::must_wait(&untouched_point(&a.mountpoint), a.supervision.state_dir.as_deref()) {
            eprintln!("an earlier mount at {} still writes its last data; waiting for its end", a.mountpoint.display());
        }
    }
    let _ = crate::logging::start_over(&log); // there may be none yet
    let from = std::fs::metadata(&log).map_or(0, |m| m.len());
    let file = std::fs::OpenOptions::new().create(true).append(true).open(&log);
    let file = file.with_context(|| format!("opening the log {}", log.display()))?;
    #[cfg(target_os = "linux")]
    let stays_in_group = fusefs_mount_host::point::is_automounted(&a.mountpoint);
    #[cfg(not(target_os = "linux"))]
    let stays_in_group = false;
    let mut command = Command::new(std::env::current_exe()?);
    if !stays_in_group {
        command.process_group(0);
    }
    let mut child = command
        .args(foreground(own_arguments()))
        .env(fusefs_local_cluster::process::LOG_FILE, &log)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(file)
        .spawn()?;
    let Some(stdout) = child.stdout.take() else { bail!("no pipe to the mount process") };
    // It writes nothing else there.
    if let Some(Ok(line)) = BufReader::new(stdout).lines().next() {
        // What earlier mounts left and where it is, and whether its user can write here.
        said(&log, from).lines().filter(is_for_people).for_each(|l| eprintln!("{l}"));
        if a.output.json {
            return json(&mounted(a, Some(child.id()), Some(log)));
        }
        println!("{line} (pid {}, log {})", child.id(), log.display());
        return Ok(());
    }
    let status = child.wait()?;
    let said = said(&log, from);
    let told: Vec<&str> = said.lines().filter(is_for_people).collect();
    let (why, before) = match told.split_last() {
        Some((last, before)) if last.starts_with("fusefs: ") => (last.trim_start_matches("fusefs: "), before),
        _ => ("", &told[..]),
    };
    before.iter().for_each(|l| eprintln!("{l}"));
    ensure!(!why.is_empty(), "the mount process ended ({status}); its messages are in {}", log.display());
    bail!("{why}")
}

/// Whether a line of a mount's log is more than a log line.
fn is_for_people(line: &&str) -> bool {
    line.starts_with("fusefs: ") || line.starts_with(root::NOTE)
}

/// What was written to the log from this byte on.
fn said(log: &Path, from: u64) -> String {
    let bytes = std::fs::read(log).unwrap_or_default();
    String::from_utf8_lossy(bytes.get(usize::try_from(from).unwrap_or(0)..).unwrap_or_default()).into_owned()
}

/// Our arguments; under the name `mount.fusefs` they come from mount(8).
fn own_arguments() -> Vec<OsString> {
    let args: Vec<OsString> = std::env::args_os().collect();
    if super::is_mount_helper(&args) { super::from_mount_helper(&args).unwrap_or_default() } else { args }
}

/// Arguments, without the program's name, of the same mount in the foreground, which says in words when it is mounted.
/// What follows `--` is no option.
fn foreground(args: Vec<OsString>) -> Vec<OsString> {
    let mut args = args.into_iter().skip(1);
    let mut out: Vec<OsString> =
        args.by_ref().take_while(|a| a != "--").filter(|a| !PARENTS.iter().any(|own| a == own)).collect();
    out.extend(["--announce".into(), "--".into()]);
    out.extend(args);
    out
}

/// Where a mount in the background writes its messages.
fn log_file(a: &MountArgs) -> Result<PathBuf> {
    let dir = state_dir(a)?;
    std::fs::create_dir_all(&dir).with_context(|| format!("creating the state directory {}", dir.display()))?;
    std::fs::set_permissions(&dir, std::os::unix::fs::PermissionsExt::from_mode(0o700))?;
    Ok(dir.join("mount.log"))
}

fn state_dir(a: &MountArgs) -> Result<PathBuf> {
    if let Some(dir) = &a.supervision.state_dir {
        return Ok(dir.clone());
    }
    // An NFS mount whose server was killed would hold up any look at it.
    let point = match fusefs_mount_host::point::nfs::find(&a.mountpoint)? {
        Some((point, _)) => point,
        None => a.mountpoint.canonicalize().unwrap_or_else(|_| a.mountpoint.clone()),
    };
    #[cfg(target_os = "linux")]
    let dir = fusefs_mount_host::dirs::default_state(&point)?;
    #[cfg(not(target_os = "linux"))]
    let dir = crate::home::state()
        .context("HOME is not set; give --state-dir")?
        .join("mounts")
        .join(fusefs_mount_host::point::state_key(&point, 0));
    Ok(dir)
}

#[cfg(test)]
mod tests {
    use super::{check_cache, check_close, foreground, kernel_settings};
    use crate::args::{CloseArg, MountOptions};
    use std::path::Path;

    #[test]
    fn a_disk_cache_in_the_volume_itself_is_refused_and_not_made() {
        let here = std::env::current_dir().unwrap().canonicalize().unwrap();
        let options = MountOptions { cache_dir: Some("no-such-cache".into()), ..MountOptions::default() };
        let refused = check_cache(&options, &here).unwrap_err().to_string();
        assert!(refused.contains("lies below the mount point"), "{refused}");
        assert!(!here.join("no-such-cache").exists());
    }

    #[test]
    fn a_close_that_does_not_wait_needs_a_journal_and_delegations() {
        let settings = |close| {
            let options = MountOptions { close, ..MountOptions::default() };
            let mount = kernel_settings("home", Path::new("/mnt"), &options);
            (mount.quick_close, mount.delegations, check_close(&options, false).is_ok())
        };
        assert_eq!(settings(CloseArg::Commit), (false, true, true));
        assert_eq!(settings(CloseArg::Journal), (true, true, false));
        let quick = MountOptions { close: CloseArg::Journal, ..MountOptions::default() };
        check_close(&quick, true).unwrap();
        let without = MountOptions { no_delegations: true, ..quick };
        assert!(check_close(&without, true).is_err());
    }

    #[test]
    fn a_mount_has_delegations_unless_it_refuses_them() {
        let has = |options: MountOptions| kernel_settings("home", Path::new("/mnt"), &options).delegations;
        let kept = |text: &str| has(serde_json::from_str(text).unwrap());
        assert!(kept(&serde_json::to_string(&MountOptions::default()).unwrap()));
        assert!(!has(MountOptions { no_delegations: true, ..MountOptions::default() }));
        assert!(serde_json::from_str::<MountOptions>(r#"{"delegations": false}"#).is_err(), "too old to upgrade");
    }

    #[test]
    fn a_background_mount_starts_the_same_in_the_foreground() {
        let run = |line: &str| {
            let out = foreground(line.split(' ').map(Into::into).collect());
            out.iter().map(|a| a.to_string_lossy().into_owned()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(run("fusefs mount -b vol /d --read-only"), "mount vol /d --read-only --announce --");
        assert_eq!(run("fusefs mount --json -b -- vol -b"), "mount --announce -- vol -b");
        assert_eq!(run("fusefs mount --background -- vol -b"), "mount --announce -- vol -b");
        assert_eq!(run("fusefs mount --background vol -- --background"), "mount vol --announce -- --background");
    }
}
