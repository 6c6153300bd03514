//! The processes of a supervised mount that people do not start themselves: keeper, adopted supervisor, client,
//! and the one that vouches for a client.

use super::{handed, mount};
use crate::{
    args::{KeeperArgs, MountArgs, PartArgs},
    cluster::{components, patient_token_source, token_source},
    process::run_client,
    wires::speak,
};
use anyhow::{Context, Result};
use fusefs_fuse_client::client::{ClientProcess, ProcessError, with_learnt_masters};
use fusefs_meta_client::{MasterClient, MetaSettings};
use fusefs_mount_host::{
    dirs::supervisor_socket,
    items::names,
    keeper::{Channel, server},
    supervisor, sys,
};
use fusefs_types::{
    MountId,
    cluster::{MasterCall, eviction::VOUCH_EVERY_MS},
};
use fusefs_wire::Wires;
use nix::poll::PollFlags;
use std::{
    ffi::OsString,
    os::fd::{AsFd, OwnedFd},
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

/// `fusefs keeper --socket PATH`, before anything else of the program runs: the keeper stays small because it never
/// looks at the rest. None = another command.
pub fn keeper_process() -> Option<ExitCode> {
    let mut args = std::env::args_os().skip(1);
    if args.next()? != "keeper" || args.next()? != "--socket" {
        return None;
    }
    let socket = PathBuf::from(args.next()?);
    Some(match keeper(&KeeperArgs { socket }) {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            eprintln!("fusefs keeper: {e:#}");
            ExitCode::FAILURE
        }
    })
}

/// Serves until the supervisor ends the mount.
pub fn keeper(a: &KeeperArgs) -> Result<()> {
    sys::close_inherited();
    let first = sys::take_stdin().ok().filter(is_socket);
    server::run(&a.socket, first).with_context(|| format!("keeper at {}", a.socket.display()))
}

/// Whether standard input is a socket: a keeper that was started by hand may have a terminal there.
fn is_socket(fd: &OwnedFd) -> bool {
    nix::sys::stat::fstat(fd).is_ok_and(|s| s.st_mode & libc::S_IFMT == libc::S_IFSOCK)
}

/// A supervisor that the keeper starts in place of one that died.
pub fn adopt(a: &PartArgs, common: Vec<OsString>) -> Result<()> {
    let adopted = supervisor::adopt(&a.runtime).with_context(|| format!("taking over {}", a.runtime.display()))?;
    let mount: MountArgs = serde_json::from_slice(adopted.spec()).context("options of the mount")?;
    let ended = adopted.run(mount::plan(&mount, common)?)?;
    mount::told(&ended)
}

/// The client.
pub fn client(a: &PartArgs) -> Result<ExitCode> {
    let client = match ClientProcess::start(&a.runtime, a.candidate) {
        Ok(client) => client,
        Err(e) => return Ok(failed(&e, "starting")),
    };
    let mut mount: MountArgs = serde_json::from_slice(client.spec()).context("options of the mount")?;
    let (credential, wires) = match client.credential() {
        Some(given) => {
            let cache = client.node_cache().map(|(dir, bytes)| (handed::path_of(dir), bytes));
            let cache = cache.or_else(|| handed::disk_cache(Path::new(handed::CACHES)));
            (mount.options.cache_dir, mount.options.cache_size) = cache.unzip();
            handed::sources(given)
        }
        None => {
            let file = mount.credential_file();
            (patient_token_source(file), Wires::beside(file, mount.cluster.insecure))
        }
    };
    speak(wires);
    let masters = client.masters(&mount.cluster.master);
    let settings = mount::settings(&mount.volume, &mount.mountpoint, masters, credential, &mount.options);
    match run_client(client.serve(&settings, components()))? {
        Ok(_) => Ok(ExitCode::SUCCESS),
        Err(e) => Ok(failed(&e, &format!("mounting {} at {}", mount.volume, mount.mountpoint.display()))),
    }
}

/// Vouches for a mount until its supervisor ends this process, or dies.
pub fn vouch(a: &PartArgs) -> Result<()> {
    sys::close_inherited();
    sys::name_process(c"fusefs-vouch");
    let supervisor = Channel::connect(&supervisor_socket(&a.runtime)).context("connecting to the supervisor")?;
    let item = |name| anyhow::Ok(supervisor.get(name)?.context("the supervisor has no mount")?.bytes);
    let mount: MountArgs = serde_json::from_slice(&item(names::SPEC)?).context("options of the mount")?;
    let id = MountId(u128::from_le_bytes(item(names::MOUNT)?.as_slice().try_into()?));
    let file = mount.credential_file();
    speak(Wires::beside(file, mount.cluster.insecure));
    let masters = with_learnt_masters(&mount.cluster.master, &item(names::MASTERS).unwrap_or_default());
    let settings = MetaSettings::showing(masters, token_source(file)?);
    run_client(async {
        let (parts, every) = (components(), Duration::from_millis(VOUCH_EVERY_MS));
        let masters = MasterClient::new(settings, parts.transport, parts.rng);
        loop {
            // The next call makes up for one that fails.
            if let Err(refusal) =
                masters.call_within(MasterCall::Vouch(id, mount.options.attach_generation), every).await
            {
                tracing::warn!("cannot vouch for this mount, so it may be evicted: {}", refusal.message);
            }
            // A supervisor sends nothing unasked, so this is its end.
            if sys::readiness(supervisor.as_fd(), PollFlags::POLLIN, VOUCH_EVERY_MS as u16).is_some() {
                return;
            }
        }
    })
}

fn failed(e: &ProcessError, what: &str) -> ExitCode {
    eprintln!("fusefs: {what}: {e}");
    ExitCode::from(e.code())
}
