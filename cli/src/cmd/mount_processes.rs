//! The processes of a supervised mount that users do not start themselves: keeper, adopted supervisor and client.

use super::{handed, mount};
use crate::{
    args::{KeeperArgs, MountArgs, PartArgs},
    cluster::{components, patient_token_source},
    networking::speak,
    process::run_client,
};
use anyhow::{Context, Result};
use fusefs_fuse_client::client::{ClientProcess, ProcessError};
use fusefs_mount_host::{keeper::server, supervisor, sys};
use fusefs_wire::Networking;
use std::{
    ffi::OsString,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    process::ExitCode,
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
    let (credential, networking) = match client.credential() {
        Some(given) => {
            let cache = client.node_cache().map(|(dir, bytes)| (handed::path_of(dir), bytes));
            let cache = cache.or_else(|| handed::disk_cache(Path::new(handed::CACHES)));
            (mount.options.cache_dir, mount.options.cache_size) = cache.unzip();
            handed::sources(given)
        }
        None => {
            let file = mount.credential_file();
            (patient_token_source(file), Networking::of_mount(file, mount.cluster.insecure, &a.runtime))
        }
    };
    speak(networking);
    let masters = client.masters(&mount.cluster.master);
    let settings = mount::settings(&mount.volume, &mount.mountpoint, masters, credential, &mount.options);
    match run_client(client.serve(&settings, components()))? {
        Ok(_) => Ok(ExitCode::SUCCESS),
        Err(e) => Ok(failed(&e, &format!("mounting {} at {}", mount.volume, mount.mountpoint.display()))),
    }
}

fn failed(e: &ProcessError, what: &str) -> ExitCode {
    eprintln!("fusefs: {what}: {e}");
    ExitCode::from(e.code())
}
