//! Which directories a new mount takes, and where those of living mounts are.

use super::{
    hosted::HostedLinks,
    paths::{Claim, Dirs, LOCK, client_socket, default_state, keeper_socket, key, make, state_root, supervisor_socket},
    places,
    sockets::{runtime_root, runtime_roots},
};
use crate::{keeper::Channel, sys};
use std::{
    io,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
};

/// Mounts that may exist for one mount point at once: detached ones live on until their last file is closed.
const GENERATIONS: u32 = 8;

/// Takes the directories of a new mount at `point` (canonical) and makes them with mode 0700. Waits for an earlier
/// mount at the same place that is ending; one that was detached and is still in use keeps its own.
pub fn claim(point: &Path, state: Option<&Path>) -> io::Result<(Dirs, Claim)> {
    let deadline_ms = places::ending_deadline();
    let (state, claim) = match state {
        Some(state) => {
            make(state)?;
            let claim = places::claim_ended(state, deadline_ms)?.ok_or_else(|| in_use(state))?;
            places::register(state);
            (state.to_owned(), claim)
        }
        None => claim_default(point, deadline_ms)?,
    };
    let dirs = Dirs { state, runtime: claim_runtime(point)? };
    places::connect(&dirs, &claim)?;
    Ok((dirs, claim))
}

/// Makes the only directory of a mount that a single process serves. The volume is mounted already, and the directory
/// must not lie in it: as long as a socket is there, the kernel refuses to unmount.
pub fn claim_alone(point: &Path) -> io::Result<PathBuf> {
    if runtime_roots().iter().any(|root| lies_in(root, point)) {
        return Err(io::Error::other(format!("its socket would lie below {}", point.display())));
    }
    claim_runtime(point)
}

/// Whether a directory, which need not exist, lies below a canonical mount point. From the top down, because a look at
/// what is mounted there may wait.
pub fn lies_in(dir: &Path, point: &Path) -> bool {
    let above: Vec<&Path> = dir.ancestors().collect();
    above.iter().rev().any(|dir| dir.canonicalize().is_ok_and(|found| found.starts_with(point)))
}

/// Makes a directory for the sockets of a new mount at `point`.
fn claim_runtime(point: &Path) -> io::Result<PathBuf> {
    let runtime = free_runtime(point).ok_or_else(|| too_many(point))?;
    let _ = std::fs::remove_dir_all(&runtime); // sockets of processes that are gone
    runtime.parent().map_or(Ok(()), make)?; // in /tmp it might be another user's
    make(&runtime)?;
    Ok(runtime)
}

/// The first free runtime directory behind those in use, or any free one: [`find`] takes the last for the newest.
fn free_runtime(point: &Path) -> Option<PathBuf> {
    let all: Vec<PathBuf> = (0..GENERATIONS).map(|n| runtime_root().join(key(point, n))).collect();
    let behind = all.iter().rposition(|r| !places::runtime_free(r)).map_or(0, |n| n + 1);
    all.get(behind).or_else(|| all.iter().find(|r| places::runtime_free(r))).cloned()
}

fn claim_default(point: &Path, deadline_ms: u64) -> io::Result<(PathBuf, Claim)> {
    for n in 0..GENERATIONS {
        let state = state_root()?.join(key(point, n));
        make(&state)?;
        if let Some(claim) = places::claim_ended(&state, deadline_ms)? {
            return Ok((state, claim));
        }
    }
    Err(too_many(point))
}

fn too_many(point: &Path) -> io::Error {
    io::Error::other(format!("{GENERATIONS} earlier mounts at {} are still in use", point.display()))
}

fn in_use(state: &Path) -> io::Error {
    io::Error::other(format!(
        "another mount uses the state directory {}; wait for its end or choose another --state-dir",
        state.display()
    ))
}

/// Whether a new mount at `point` has to wait for the end of an earlier one there.
pub fn must_wait(point: &Path, state: Option<&Path>) -> bool {
    let state = state.map_or_else(|| default_state(point), |s| Ok(s.to_owned()));
    state.is_ok_and(|s| {
        s.join(LOCK).exists()
            && matches!(places::occupant(&s), Ok(places::Occupant::Passing | places::Occupant::Silent(_)))
    })
}

/// Where runtime directories of mounts at `point` may be, the newest last.
fn runtimes(point: &Path) -> Vec<PathBuf> {
    let roots = runtime_roots();
    (0..GENERATIONS).flat_map(|n| roots.iter().map(move |root| root.join(key(point, n)))).collect()
}

/// Connects to the client of the newest mount at `point`, and to no earlier one that still serves open files. NotFound:
/// this user has no mount there, or its client does not listen.
pub fn connect_client(point: &Path) -> io::Result<OwnedFd> {
    let newest = runtimes(point).into_iter().rfind(|runtime| !places::runtime_free(runtime));
    match newest {
        Some(runtime) => sys::connect_to(&client_socket(&runtime)),
        None => HostedLinks::usual().connect(point),
    }
}

/// The journals with pending changes that mounts at `point` have left and no process serves, the parked ones included.
/// `state` is a state directory that such a mount had, which may lie elsewhere.
pub fn left_journals(point: &Path, state: Option<&Path>) -> Vec<PathBuf> {
    let usual = state_root().into_iter().flat_map(|root| (0..GENERATIONS).map(move |n| root.join(key(point, n))));
    let states = std::collections::BTreeSet::from_iter(usual.chain(state.map(Path::to_owned)));
    let states = states.into_iter().filter(|state| state.is_dir());
    let all = states.flat_map(|state| places::parked_in(&state).into_iter().chain([state]));
    all.filter(|dir| !places::in_use(dir) && !super::journal::is_empty(dir)).collect()
}

/// Runtime directories of live mounts at `point`, the newest last.
pub fn find(point: &Path) -> Vec<PathBuf> {
    runtimes(point)
        .into_iter()
        .filter(|d| Channel::connect(&supervisor_socket(d)).is_ok() || Channel::connect(&keeper_socket(d)).is_ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn a_directory_in_the_volume_is_noticed_also_behind_a_link() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        let home = root.join("home");
        std::fs::create_dir(&home).unwrap();
        symlink("home", root.join("link")).unwrap();
        for (sockets, inside) in [("home/.local/run", true), ("link/.local/run", true), ("homes/run", false)] {
            assert_eq!(lies_in(&root.join(sockets), &home), inside, "{sockets}");
        }
    }
}
