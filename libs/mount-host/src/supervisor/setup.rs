//! How a supervisor comes to its mount: made fresh, or taken over from the keeper.

use super::{
    child::{KeeperProcess, WatchedProcess},
    plan::MountPlan,
    state::{OwnMount, Supervisor, SupervisorParts, SupervisorRole},
};
use crate::{
    dirs::{self, Claim, Dirs, protect},
    error::SuperviseError,
    items::{ClientRecord, Phase, names},
    keeper::{Channel, Store},
    making::{attach_into, file, items},
    point::{Unmounter, prepare, utab},
    sys,
};
use nix::sys::{
    signal::{SigSet, Signal},
    signalfd::{SfdFlags, SignalFd},
};
use std::{
    ffi::OsString,
    io,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::fs::FileTypeExt,
    },
    path::{Path, PathBuf},
};

/// How often an adopting supervisor looks whether its predecessor's lock is free (its last child may just be starting).
const CLAIM_TRIES: u32 = 100;

/// A living mount whose supervisor is gone.
pub struct Adopted {
    pub(super) channel: Channel,
    pub(super) store: Store,
    pub(super) dirs: Dirs,
}

/// Mounts and starts keeper and client.
pub(super) fn fresh(plan: MountPlan) -> Result<Supervisor, SuperviseError> {
    let signals = signals()?;
    let point = prepare(&plan.mount.mountpoint)?;
    let (dirs, claim) = dirs::claim(&point, plan.state_dir.as_deref())
        .map_err(|e| SuperviseError::File("directories of the mount".into(), e))?;
    for own in [Some(dirs.runtime.as_path()), Some(dirs.state.as_path()), dirs::state_root().ok().as_deref()] {
        if own.is_some_and(|own| own.starts_with(&point)) {
            let text = "the mount's own files lie below the mount point; mount elsewhere, or choose another place for \
                        them with --state-dir (and XDG_STATE_HOME, unless you are root)";
            return Err(SuperviseError::File("directories of the mount".into(), io::Error::other(text)));
        }
    }
    let mut store = items(&dirs.state, plan.journal_bytes, plan.slots, &plan.spec, plan.mount_id)?;
    store.put(names::BINARY, file(sys::executable(Path::new("/proc/self/exe"))?));
    let point = attach_into(&mut store, &dirs.state, &plan.mount, plan.protect)?;
    let undo = |e| {
        let _ = Unmounter::new(&point).detach(); // no client serves it, and none ever will
        protect::release(&dirs.state);
        e
    };
    let mut supervisor = start(plan, dirs.clone(), claim, store, signals, point.clone()).map_err(undo)?;
    protect::release_when_unmounted(&dirs.state, &point);
    utab::update(&point);
    supervisor.start_client();
    Ok(supervisor)
}

fn start(
    plan: MountPlan,
    dirs: Dirs,
    claim: Claim,
    store: Store,
    signals: SignalFd,
    point: PathBuf,
) -> Result<Supervisor, SuperviseError> {
    let exe = sys::executable(Path::new("/proc/self/exe"))?;
    let stdin = parent_of(&plan)?;
    let adopt_args = adopt_args(&plan, &dirs);
    let listener = listen(&dirs)?;
    let keeper = KeeperProcess::start(exe.as_fd(), &dirs, &plan.common_args).map_err(SuperviseError::Keeper)?;
    if let Err(e) = keeper.entrust(&store, exe.as_fd(), stdin.as_ref().map(AsFd::as_fd), &adopt_args) {
        keeper.end(); // it must not keep a mount that no client serves
        return Err(SuperviseError::Keeper(e));
    }
    let role = SupervisorRole::OwnMount(Box::new(OwnMount { plan, point, adopt_args }));
    let found = SupervisorParts { claim, signals, exe, keeper: Some(keeper), stdin, listener };
    Ok(Supervisor::new(role, dirs, store, found))
}

pub(super) fn listen(dirs: &Dirs) -> io::Result<OwnedFd> {
    let socket = dirs.supervisor_socket();
    let _ = std::fs::remove_file(&socket); // the previous supervisor's
    sys::listener(&socket)
}

/// Takes over from the keeper; the client goes on if it lives.
pub(super) fn adopted(from: Adopted, plan: MountPlan) -> Result<Supervisor, SuperviseError> {
    let signals = signals()?;
    let Adopted { channel, store, dirs } = from;
    let claim = claim_again(&dirs)?;
    let exe = sys::executable(Path::new("/proc/self/exe"))?;
    let stdin = parent_of(&plan)?;
    let adopt_args = adopt_args(&plan, &dirs);
    let keeper = same_keeper(channel, exe.as_fd(), stdin.as_ref().map(AsFd::as_fd), &adopt_args);
    let record = store.bytes(names::CLIENT).and_then(ClientRecord::decode);
    let (point, listener) = (plan.mount.mountpoint.clone(), listen(&dirs)?);
    protect::release_when_unmounted(&dirs.state, &point);
    let role = SupervisorRole::OwnMount(Box::new(OwnMount { plan, point, adopt_args }));
    let found = SupervisorParts { claim, signals, exe, keeper, stdin, listener };
    let mut s = Supervisor::new(role, dirs, store, found);
    s.served = record.is_some_and(|r| r.phase != Phase::Starting) || s.store.get(names::INIT).is_some();
    match record.as_ref().and_then(WatchedProcess::adopt) {
        Some(client) => s.adopt_client(client, record.map_or(Phase::Starting, |r| r.phase)),
        None if s.end_record().is_some() => {}
        None => s.start_client(),
    }
    Ok(s)
}

/// Lets the keeper that gave the items watch this supervisor. None when it died meanwhile or does not respond: the
/// supervisor's loop then starts another one with the same items.
fn same_keeper(
    channel: Channel,
    exe: BorrowedFd<'_>,
    stdin: Option<BorrowedFd<'_>>,
    args: &[OsString],
) -> Option<KeeperProcess> {
    let keeper = match KeeperProcess::adopt(channel) {
        Ok(keeper) => keeper,
        Err(error) => {
            tracing::warn!(%error, "the keeper died while its mount was taken over");
            return None;
        }
    };
    if let Err(error) = keeper.entrust(&Store::default(), exe, stdin, args) {
        tracing::warn!(%error, "the keeper does not take a new supervisor; it is replaced");
        keeper.kill();
        return None;
    }
    Some(keeper)
}

pub(super) fn claim_again(dirs: &Dirs) -> Result<Claim, SuperviseError> {
    for _ in 0..CLAIM_TRIES {
        if let Some(claim) = dirs::lock(&dirs.state)? {
            return Ok(claim);
        }
        // Nothing tells when the lock is free.
        let _ = nix::poll::poll(&mut [], 10_u8);
    }
    Err(io::Error::other("another supervisor serves this mount").into())
}

/// A copy of the standard input, for this supervisor and those that the keeper starts after it. Only a pipe or a socket
/// can tell that the parent is gone. A supervisor that a client started has neither: that must not count as the end.
pub(super) fn parent_pipe() -> io::Result<Option<OwnedFd>> {
    let stdin = sys::duplicate(io::stdin())?;
    let kind = std::fs::File::from(stdin.try_clone()?).metadata()?.file_type();
    Ok((kind.is_fifo() || kind.is_socket()).then_some(stdin))
}

/// [`parent_pipe`], if the mount is to end with its parent.
fn parent_of(plan: &MountPlan) -> io::Result<Option<OwnedFd>> {
    if plan.exit_with_parent { parent_pipe() } else { Ok(None) }
}

/// Arguments with which the keeper starts the supervisor again.
fn adopt_args(plan: &MountPlan, dirs: &Dirs) -> Vec<OsString> {
    let head = [OsString::from("adopt"), "--runtime".into(), dirs.runtime.clone().into_os_string()];
    let tail = std::iter::once(OsString::from("--")).chain(plan.labels.iter().cloned());
    head.into_iter().chain(plan.common_args.iter().cloned()).chain(tail).collect()
}

pub(super) fn signals() -> io::Result<SignalFd> {
    let mut mask = SigSet::empty();
    [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP].into_iter().for_each(|s| mask.add(s));
    mask.thread_block()?;
    Ok(SignalFd::with_flags(&mask, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?)
}
