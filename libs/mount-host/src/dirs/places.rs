//! Which directories of this machine hold journals, and whether a mount works in them.
//!
//! The next mount of a volume writes the journals that earlier mounts of that volume left, wherever they lie. So it
//! must find every state directory: it looks in [`paths::state_root`], which has links to those elsewhere.

pub use super::paths::Claim;
use super::{
    copied, journal,
    paths::{self, client_socket, keeper_socket, supervisor_socket},
    sockets::runtime_roots,
};
use crate::{
    items::names,
    keeper::Channel,
    sys::{self, now_ms},
};
use fusefs_data_path::journal::JournalHeader;
use nix::{poll::PollTimeout, unistd::geteuid};
use std::{
    ffi::OsStr,
    fs::File,
    io,
    os::unix::{
        ffi::OsStrExt,
        fs::{FileExt, MetadataExt, symlink},
    },
    path::{Path, PathBuf},
};

/// How long a new mount waits for an earlier one that writes its last data: the flush of a client takes at most 60 s,
/// and the supervisor restarts one that dies meanwhile.
const ENDING_MS: u64 = 90_000;
/// In the lock of a directory, in place of the runtime directory of its mount: see [`note_writing`].
const WRITING: &str = "writing";
/// See [`Occupant::Silent`].
const SILENT_MS: u64 = 5_000;
const GONE_MS: u64 = 1_000;
/// Between two looks at a directory in use; nothing tells when its lock is free.
const LOOK_MS: u8 = 20;
/// A shorter wait is not worth a message.
const TELL_MS: u64 = 1_000;
/// Names of parked journals begin like this.
const PARKED: &str = "parked-";
/// File in a state directory: see [`mark_private`].
const PRIVATE: &str = "private";
/// File beside a journal: the machine on which its mount is.
const MACHINE: &str = "machine";
const MACHINE_ID: &str = "/etc/machine-id";
/// File beside a parked journal: the days that were counted, see [`super::retention`].
pub(super) const DAYS: &str = "days";
/// File in a runtime directory: path of the mount's state directory.
const STATE: &str = "state";
/// Longest path in a file of ours.
const PATH_BYTES_MAX: usize = 4096;

/// What happens in a state directory.
#[derive(Debug)]
pub enum Occupant {
    /// Nothing. No mount starts there as long as the claim lives.
    None(Claim),
    /// A mount that applications can use.
    Mount,
    /// Processes that will be gone soon: those of an unmounted mount with its last data, or a client that writes what
    /// an earlier mount left there.
    Passing,
    /// Processes that do not respond: a mount that is just starting or being taken over, or one that is stopped or in a
    /// container. A new mount waits so many ms for them; then they count as a living mount.
    Silent(u64),
}

/// Looks at a state directory. Errors: those of its lock file.
pub fn occupant(state: &Path) -> io::Result<Occupant> {
    let claim = paths::lock(state)?;
    if elsewhere(state) {
        return Ok(Occupant::Mount);
    }
    let runtime = runtime_of(state);
    match (claim, runtime.as_deref().and_then(|r| connected(r, state))) {
        (_, Some(true)) => Ok(Occupant::Mount),
        // Keeper and supervisor may both be dead: the client, which serves on, starts them again.
        (Some(claim), None) if !in_use(state) => Ok(Occupant::None(claim)),
        // The process with the lock does not say how to ask it. Parked journals are locked only by clients that write
        // them to their volume.
        (None, None) if runtime.is_none() && !is_parked(state) => Ok(Occupant::Mount),
        // A new mount of the volume writes what lies there: until it is done, the files are not as they should be.
        (None, None) if is_parked(state) || runtime.as_deref() == Some(Path::new(WRITING)) => Ok(Occupant::Passing),
        // The mount's sockets are in another mount namespace, or it is removing them right now.
        (None, None) if runtime.is_some_and(|r| !r.exists()) => Ok(Occupant::Silent(GONE_MS)),
        (None, None) => Ok(Occupant::Silent(SILENT_MS)),
        _ => Ok(Occupant::Passing),
    }
}

/// When a wait that begins now ends, for [`claim_ended`].
pub fn ending_deadline() -> u64 {
    now_ms() + ENDING_MS
}

/// Claims a state directory for a new mount, and waits until `deadline_ms` for the end of an earlier one. None = a
/// living mount has it, or that end did not come.
pub fn claim_ended(state: &Path, deadline_ms: u64) -> io::Result<Option<Claim>> {
    let (begun, mut told, mut silent_since) = (now_ms(), false, None);
    loop {
        let found = occupant(state)?;
        if let Some(reason) = reason(&found, now_ms() - begun)
            && !std::mem::replace(&mut told, true)
        {
            eprintln!("fusefs: waiting for {reason} ({})", state.display());
        }
        match found {
            Occupant::None(claim) => return Ok(Some(claim)),
            Occupant::Mount => return Ok(None),
            Occupant::Passing if now_ms() >= deadline_ms => {
                eprintln!("fusefs: the earlier mount in {} did not end in time", state.display());
                return Ok(None);
            }
            Occupant::Passing => silent_since = None,
            Occupant::Silent(patience) => {
                let since = *silent_since.get_or_insert_with(now_ms);
                if now_ms() >= deadline_ms.min(since + patience) {
                    return Ok(None);
                }
            }
        }
        let _ = nix::poll::poll(&mut [], PollTimeout::from(LOOK_MS));
    }
}

/// What the user is told that a new mount waits for, after `waited_ms`.
fn reason(found: &Occupant, waited_ms: u64) -> Option<&'static str> {
    match found {
        _ if waited_ms < TELL_MS => None,
        Occupant::Passing => Some("the end of an earlier mount, which writes its last data"),
        Occupant::Silent(_) => Some("an earlier mount, which does not answer"),
        Occupant::None(_) | Occupant::Mount => None,
    }
}

/// Whether the kernel connection of a mount lives; None = keeper and supervisor are gone or do not respond.
fn connected(runtime: &Path, state: &Path) -> Option<bool> {
    // After the mount's end another one may have got the runtime directory.
    if read_path(&runtime.join(STATE)).is_some_and(|of| !same(&of, state)) {
        return None;
    }
    let ask = |socket: &Path| Channel::connect(socket).and_then(|holder| holder.get(names::FUSE)).ok();
    let item = ask(&keeper_socket(runtime)).or_else(|| ask(&supervisor_socket(runtime)))?;
    Some(item.and_then(|i| i.fd).is_some_and(|fd| !sys::connection_gone(std::os::fd::AsFd::as_fd(&fd))))
}

/// Whether a client has the journal there.
pub fn in_use(state: &Path) -> bool {
    let first = File::open(journal::path(state, 0));
    first.is_ok_and(|first| !matches!(fusefs_data_path::journal::holder(&first), Ok(None)))
}

/// Tells other mounts that the journal in a claimed directory is being written to its volume.
pub fn note_writing(claim: &Claim) -> io::Result<()> {
    claim.set_len(0)?;
    claim.write_all_at(WRITING.as_bytes(), 0)
}

/// Whether a mount of another machine has, or had, a state directory in a home that both machines see. Its processes
/// cannot be asked, and locks of some network file systems end at the machine.
pub fn elsewhere(state: &Path) -> bool {
    // Root's directories are this machine's, also when a container with another number looks.
    !geteuid().is_root() && has_other_machine_id(state)
}

/// Whether a state directory has a journal, and its last mount saw another machine ID.
pub fn has_other_machine_id(state: &Path) -> bool {
    let noted = std::fs::read(state.join(MACHINE)).unwrap_or_default();
    let own = std::fs::read(MACHINE_ID).unwrap_or_default();
    !noted.is_empty() && !own.is_empty() && noted != own && journal::path(state, 0).exists()
}

/// Notes in both directories of a mount where the other one is.
pub(super) fn connect(dirs: &paths::Dirs, claim: &Claim) -> io::Result<()> {
    // The client decides about the journal later, when the other ID is overwritten.
    if let Some(header) = has_other_machine_id(&dirs.state).then(|| owner(&dirs.state)).flatten() {
        copied::mark(&dirs.state, header.mount)?;
    }
    let machine = std::fs::read(MACHINE_ID).unwrap_or_default();
    std::fs::write(dirs.state.join(MACHINE), machine)?;
    claim.set_len(0)?;
    claim.write_all_at(dirs.runtime.as_os_str().as_bytes(), 0)?;
    std::fs::write(dirs.runtime.join(STATE), dirs.state.as_os_str().as_bytes())
}

/// Runtime directory of the mount that has, or had, a state directory.
fn runtime_of(state: &Path) -> Option<PathBuf> {
    let noted = read_path(&state.join(paths::LOCK));
    // Older versions wrote nothing; their two directories have the same name.
    let same_name = || paths::state_root().ok().filter(|root| state.parent() == Some(root)).and(state.file_name());
    noted.or_else(|| {
        let name = same_name()?;
        let all: Vec<PathBuf> = runtime_roots().into_iter().map(|root| root.join(name)).collect();
        all.iter().find(|r| !answers_nobody(r)).or(all.first()).cloned()
    })
}

fn answers_nobody(runtime: &Path) -> bool {
    Channel::connect(&keeper_socket(runtime)).is_err() && Channel::connect(&supervisor_socket(runtime)).is_err()
}

fn read_path(file: &Path) -> Option<PathBuf> {
    let bytes = std::fs::read(file).ok().filter(|b| !b.is_empty() && b.len() <= PATH_BYTES_MAX)?;
    Some(PathBuf::from(OsStr::from_bytes(&bytes)))
}

/// Whether a mount may take a runtime directory: no process responds there, and no client lives that would start keeper
/// and supervisor there again.
pub(super) fn runtime_free(runtime: &Path) -> bool {
    answers_nobody(runtime)
        && sys::connect_to(&client_socket(runtime)).is_err() // a mount without keeper has only this socket
        && !read_path(&runtime.join(STATE)).is_some_and(|state| in_use(&state))
}

/// Makes a state directory that lies elsewhere known to later mounts of this user.
pub(super) fn register(state: &Path) {
    let linked = link_of(state).and_then(|link| {
        paths::make(link.parent().unwrap_or(Path::new("/")))?;
        match symlink(state, &link) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            other => other,
        }
    });
    if let Err(error) = linked {
        let state = state.display();
        tracing::warn!(%error, %state, "after a crash only a mount with the same --state-dir will find its journal");
    }
}

/// Forgets a state directory that lies elsewhere, unless a parked journal is there.
fn unregister(state: &Path) {
    if let Ok(link) = link_of(state)
        && parked_in(state).is_empty()
        && std::fs::read_link(&link).is_ok_and(|to| to == state)
    {
        let _ = std::fs::remove_file(link); // it would only lead to an empty directory
    }
}

fn link_of(state: &Path) -> io::Result<PathBuf> {
    Ok(paths::state_root()?.join(format!("at-{}", paths::key(state, 0))))
}

/// Directories with journals of this user, each once; parked ones come last.
pub fn journals() -> Vec<PathBuf> {
    let Ok(root) = paths::state_root() else { return Vec::new() };
    let mut found: Vec<PathBuf> = Vec::new();
    for state in children(&root) {
        found.extend(parked_in(&state));
        found.push(state);
    }
    found.retain(|d| own(d) && own(&journal::path(d, 0)));
    found.sort_by_key(|d| (is_parked(d), d.clone()));
    let mut seen = std::collections::BTreeSet::new();
    found.retain(|d| seen.insert(identity(d)));
    found
}

/// Directories in a directory, also behind links. Links that lead nowhere are removed.
fn children(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|e| e.path());
    let is_there = |path: &PathBuf| match std::fs::metadata(path) {
        Ok(found) => found.is_dir(),
        Err(e) => {
            if e.kind() == io::ErrorKind::NotFound && path.is_symlink() {
                let _ = std::fs::remove_file(path); // its directory is gone
            }
            false
        }
    };
    entries.filter(is_there).collect()
}

/// Journals that were parked below this state directory.
pub fn parked_in(state: &Path) -> Vec<PathBuf> {
    children(state).into_iter().filter(|dir| is_parked(dir)).collect()
}

/// Whether the journal there is parked.
pub fn is_parked(dir: &Path) -> bool {
    dir.file_name().is_some_and(|n| n.as_bytes().starts_with(PARKED.as_bytes()))
}

/// Whether only this user can write there: journals of others are never written to a volume.
fn own(path: &Path) -> bool {
    std::fs::metadata(path).is_ok_and(|m| m.uid() == geteuid().as_raw() && m.mode() & 0o022 == 0)
}

fn identity(path: &Path) -> Option<(u64, u64)> {
    std::fs::metadata(path).ok().map(|m| (m.dev(), m.ino()))
}

/// Whether two paths lead to one directory.
pub fn same(a: &Path, b: &Path) -> bool {
    identity(a).is_some_and(|a| Some(a) == identity(b))
}

/// Makes a state directory whose journals no mount with another state directory replays. It is for a cluster that
/// may be copied: the copy has the same identity, and would take the journal from the original.
pub fn mark_private(state: &Path) -> io::Result<()> {
    paths::make(state)?;
    File::create(state.join(PRIVATE)).map(drop)
}

/// Whether the mount with the state directory `own` may replay the journal in `dir`.
pub fn may_replay(dir: &Path, own: Option<&Path>) -> bool {
    let state = dir.parent().filter(|_| is_parked(dir)).unwrap_or(dir);
    !state.join(PRIVATE).exists() || own.is_some_and(|own| same(own, state))
}

/// Whose journal lies in a directory; None when its header cannot be read. Not for a directory whose journal this
/// process has locked: a look frees the lock.
pub fn owner(dir: &Path) -> Option<JournalHeader> {
    File::open(journal::path(dir, 0)).and_then(|first| fusefs_data_path::journal::owner(&first)).ok()?
}

/// Opens the files of a journal for reading and writing.
pub fn open(dir: &Path) -> io::Result<Vec<File>> {
    let open = |n| File::options().read(true).write(true).open(journal::path(dir, n));
    Ok(std::iter::once(open(0)?).chain((1..).map_while(|n| open(n).ok())).collect())
}

/// Removes a journal that is not needed any more, and frees its space.
pub fn remove_journal(dir: &Path) {
    // The space is free at once, although a process may still have the files open.
    open(dir).into_iter().flatten().for_each(|f| drop(f.set_len(0)));
    journal::remove(dir);
    if is_parked(dir) {
        for file in [paths::LOCK, DAYS] {
            let _ = std::fs::remove_file(dir.join(file)); // else its directory stays
        }
        let _ = std::fs::remove_dir(dir); // something else may be in it
    } else {
        unregister(dir);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_free_only_without_lock_and_client() {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("state");
        paths::make(&state).unwrap();
        let free = || matches!(occupant(&state).unwrap(), Occupant::None(_));
        assert!(free());
        let held = paths::lock(&state).unwrap().unwrap();
        assert!(matches!(occupant(&state).unwrap(), Occupant::Mount), "it does not say how to ask it");
        let runtime = dir.path().join("run");
        paths::make(&runtime).unwrap();
        connect(&paths::Dirs { state: state.clone(), runtime: runtime.clone() }, &held).unwrap();
        assert!(matches!(occupant(&state).unwrap(), Occupant::Silent(SILENT_MS)), "no connection yet, or no more");
        assert!(claim_ended(&state, 0).unwrap().is_none());
        note_writing(&held).unwrap();
        assert!(matches!(occupant(&state).unwrap(), Occupant::Passing), "its data is on the way to the volume");
        drop(held);
        assert!(free() && runtime_free(&runtime));
        let client = sys::listener(&client_socket(&runtime)).unwrap();
        assert!(!runtime_free(&runtime), "a single process serves a mount");
        drop(client);
        assert!(runtime_free(&runtime), "it was killed");
        assert!(claim_ended(&state, 0).unwrap().is_some());
    }

    #[test]
    fn a_wait_is_explained_after_a_moment_and_only_an_ending_mount_writes_data() {
        let silent = Occupant::Silent(SILENT_MS);
        assert_eq!((reason(&Occupant::Passing, 0), reason(&silent, TELL_MS - 1)), (None, None));
        assert!(reason(&Occupant::Passing, TELL_MS).unwrap().contains("writes its last data"));
        assert!(reason(&silent, TELL_MS).unwrap().contains("does not answer"));
        assert_eq!(reason(&Occupant::Mount, ENDING_MS), None);
    }
}
