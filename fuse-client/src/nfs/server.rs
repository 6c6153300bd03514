//! From a call to its procedure: the MOUNT program, who may call, and operation IDs.

use super::{
    attrs,
    context::NfsContext,
    convert::{Handles, status},
    dirs,
    files::{self, NfsFiles},
    names,
    replays::Replays,
    rpc::{RpcCall, RpcOutcome, decode, opaque, packed, success},
    sidecars::{self, SidecarTable},
};
use crate::vfs::{Request, Vfs};
use fusefs_meta_client::MetaClient;
use fusefs_mount_host::point::nfs::export_path;
use fusefs_types::{FsError, FsResult, panics::Contained};
use nfs3_types::{
    mount::{self, MOUNT_PROGRAM, fhandle3, mountres3, mountres3_ok, mountstat3},
    nfs3::{self, NFS_PROGRAM, nfsstat3},
    rpc::{accept_stat_data, auth_flavor},
};
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::OwnedMutexGuard;

/// What all connections of a mount share.
pub(super) struct NfsServer {
    vfs: Arc<Vfs>,
    handles: Handles,
    replays: Replays,
    files: NfsFiles,
    /// None: names are bytes, and `._` files are ordinary ones.
    sidecars: Option<SidecarTable>,
    /// The export, until it is mounted. From then on every local user can read its name.
    offered: Mutex<Option<String>>,
    /// The user whose mount it is.
    owner: u32,
    /// Held for the connection that is served.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// The session, unless it has ended and no new one will follow.
    pub(super) renewable: Mutex<Option<Arc<MetaClient>>>,
}

impl NfsServer {
    /// `verifier` is a number that no earlier server of the mount had.
    pub(super) fn new(
        vfs: Arc<Vfs>,
        handles: Handles,
        replays: Replays,
        offered: Option<String>,
        verifier: u64,
        mac_names: bool,
    ) -> NfsServer {
        let (files, owner) = (NfsFiles::new(verifier), nix::unistd::geteuid().as_raw());
        NfsServer {
            vfs,
            handles,
            replays,
            files,
            sidecars: mac_names.then(SidecarTable::default),
            offered: Mutex::new(offered),
            owner,
            turn: Arc::default(),
            renewable: Mutex::default(),
        }
    }

    /// Waits until no other connection is served.
    pub(super) async fn take_turn(&self) -> OwnedMutexGuard<()> {
        self.turn.clone().lock_owned().await
    }

    pub(super) fn is_connected(&self) -> bool {
        self.turn.try_lock().is_err()
    }

    pub(super) async fn close_idle_files(&self) {
        self.files.close_idle(&self.vfs).await;
    }

    /// The arguments of every NFS procedure but NULL begin with a handle.
    pub(super) fn has_valid_handle(&self, call: &RpcCall) -> bool {
        let handle = opaque(&mut call.arguments.clone());
        let is_own = |handle: &[u8]| self.handles.ino(handle).is_ok() || self.handles.sidecar(handle).is_some();
        call.program == nfs3::PROGRAM && handle.is_some_and(|handle| is_own(&handle))
    }

    pub(super) async fn reply(&self, call: &RpcCall) -> RpcOutcome {
        match (call.program, call.version) {
            (nfs3::PROGRAM, nfs3::VERSION) => match NFS_PROGRAM::try_from(call.procedure) {
                Ok(NFS_PROGRAM::NFSPROC3_NULL) => Ok(Vec::new()),
                Ok(procedure) => {
                    let done = Contained(std::pin::pin!(self.admit(procedure, call))).await.unwrap_or(Err(FsError::Io));
                    // The client repeats the call in the next session. A mutation may have happened in this one.
                    let is_early =
                        || !runs_once(procedure) && self.renewable.lock().as_ref().is_some_and(|meta| meta.ended());
                    let status = |e| if is_early() { nfsstat3::NFS3ERR_JUKEBOX } else { status(e) };
                    Ok(done.unwrap_or_else(|e| failure(procedure, status(e))))
                }
                Err(_) => Err(accept_stat_data::PROC_UNAVAIL),
            },
            (mount::PROGRAM, mount::VERSION) => self.reply_to_mount(call),
            (nfs3::PROGRAM | mount::PROGRAM, _) => {
                Err(accept_stat_data::PROG_MISMATCH { low: nfs3::VERSION, high: nfs3::VERSION })
            }
            _ => Err(accept_stat_data::PROG_UNAVAIL),
        }
    }

    /// Gives the root's handle once. No procedure lists the export.
    fn reply_to_mount(&self, call: &RpcCall) -> RpcOutcome {
        match MOUNT_PROGRAM::try_from(call.procedure) {
            Ok(MOUNT_PROGRAM::MOUNTPROC3_MNT) => {
                let path = opaque(&mut call.arguments.clone()).ok_or(accept_stat_data::GARBAGE_ARGS)?;
                if self.offered.lock().take_if(|export| path == export_path(export)).is_none() {
                    return Ok(packed(&mountres3::Err(mountstat3::MNT3ERR_ACCES)));
                }
                let fhandle = fhandle3(self.handles.of(self.vfs.settings().root).data);
                Ok(packed(&mountres3::Ok(mountres3_ok { fhandle, auth_flavors: vec![auth_flavor::AUTH_UNIX as u32] })))
            }
            Ok(MOUNT_PROGRAM::MOUNTPROC3_DUMP | MOUNT_PROGRAM::MOUNTPROC3_EXPORT) => Ok(packed(&false)),
            Ok(_) => Ok(Vec::new()),
            Err(_) => Err(accept_stat_data::PROC_UNAVAIL),
        }
    }

    async fn admit(&self, procedure: NFS_PROGRAM, call: &RpcCall) -> FsResult<Vec<u8>> {
        if !self.has_valid_handle(call) {
            return Err(FsError::Stale);
        }
        let caller = call.caller.as_ref().filter(|caller| [self.owner, 0].contains(&caller.uid));
        let caller = caller.ok_or(FsError::AccessDenied)?;
        let (ticket, resent) = if runs_once(procedure) {
            let key = u64::from(call.xid) << 32 | u64::from(crc32c::crc32c(&call.arguments) ^ call.procedure);
            self.replays
                .once(key)
                .inspect_err(|error| tracing::error!(%error, "recording an NFS call failed"))
                .map_err(|_| FsError::Io)?
        } else {
            (self.replays.fresh(), false)
        };
        let mut rq = Request::new(ticket.number(), caller.uid, caller.gid);
        (rq.gids, rq.by_handle, rq.resent) = (caller.gids.clone(), true, resent);
        if resent {
            self.vfs.register(&rq);
        }
        if let Some(table) = &self.sidecars {
            // Its steps depend on what it finds, so they must not use the operation IDs of a repeated call.
            let ticket = self.replays.fresh();
            let mut own = Request::new(ticket.number(), caller.uid, caller.gid);
            (own.gids, own.by_handle) = (caller.gids.clone(), true);
            let cx = self.context(&own);
            let response = sidecars::reply(&cx, (table, &self.files), procedure, &call.arguments, resent);
            if let Some(reply) = Box::pin(response).await? {
                return Ok(reply);
            }
        }
        self.execute(procedure, &rq, &call.arguments).await
    }

    fn context<'a>(&'a self, rq: &'a Request) -> NfsContext<'a> {
        NfsContext { vfs: &self.vfs, handles: self.handles, rq, folds_forms: self.sidecars.is_some() }
    }

    async fn execute(&self, procedure: NFS_PROGRAM, rq: &Request, bytes: &[u8]) -> FsResult<Vec<u8>> {
        use NFS_PROGRAM::*;
        let cx = &self.context(rq);
        match procedure {
            NFSPROC3_NULL => Ok(Vec::new()),
            NFSPROC3_GETATTR => success(attrs::getattr(cx, decode(bytes)?).await),
            NFSPROC3_SETATTR => match attrs::setattr(cx, decode(bytes)?).await.transpose() {
                Some(results) => success(results),
                None => Ok(failure(procedure, nfsstat3::NFS3ERR_NOT_SYNC)),
            },
            NFSPROC3_ACCESS => success(attrs::access(cx, decode(bytes)?).await),
            NFSPROC3_FSSTAT => success(attrs::fsstat(cx, decode(bytes)?).await),
            NFSPROC3_FSINFO => success(attrs::fsinfo(cx, decode(bytes)?).await),
            NFSPROC3_PATHCONF => success(attrs::pathconf(cx, decode(bytes)?).await),
            NFSPROC3_LOOKUP => success(names::lookup(cx, decode(bytes)?).await),
            NFSPROC3_READLINK => success(names::readlink(cx, decode(bytes)?).await),
            NFSPROC3_CREATE => success(names::create(cx, decode(bytes)?).await),
            NFSPROC3_MKDIR => success(names::mkdir(cx, decode(bytes)?).await),
            NFSPROC3_SYMLINK => success(names::symlink(cx, decode(bytes)?).await),
            NFSPROC3_MKNOD => success(names::mknod(cx, decode(bytes)?).await),
            NFSPROC3_LINK => success(names::link(cx, decode(bytes)?).await),
            NFSPROC3_REMOVE => success(names::remove(cx, decode(bytes)?, false).await),
            NFSPROC3_RMDIR => success(names::remove(cx, decode(bytes)?, true).await),
            NFSPROC3_RENAME => success(names::rename(cx, decode(bytes)?).await),
            NFSPROC3_READDIR => success(dirs::readdir(cx, decode(bytes)?).await),
            NFSPROC3_READDIRPLUS => success(dirs::readdirplus(cx, decode(bytes)?).await),
            NFSPROC3_READ => success(files::read(cx, &self.files, decode(bytes)?).await),
            NFSPROC3_WRITE => success(files::write(cx, &self.files, decode(bytes)?).await),
            NFSPROC3_COMMIT => success(files::commit(cx, &self.files, decode(bytes)?).await),
        }
    }
}

/// Whether a second execution could have another result than the first.
fn runs_once(procedure: NFS_PROGRAM) -> bool {
    use NFS_PROGRAM::*;
    matches!(
        procedure,
        NFSPROC3_SETATTR
            | NFSPROC3_CREATE
            | NFSPROC3_MKDIR
            | NFSPROC3_SYMLINK
            | NFSPROC3_MKNOD
            | NFSPROC3_LINK
            | NFSPROC3_REMOVE
            | NFSPROC3_RMDIR
            | NFSPROC3_RENAME
    )
}

/// The results of a procedure that failed: its status, and none of the attributes that are optional there.
fn failure(procedure: NFS_PROGRAM, status: nfsstat3) -> Vec<u8> {
    use NFS_PROGRAM::*;
    let absent = match procedure {
        NFSPROC3_NULL | NFSPROC3_GETATTR => 0,
        NFSPROC3_RENAME => 4,
        NFSPROC3_LINK => 3,
        NFSPROC3_WRITE | NFSPROC3_COMMIT => 2,
        _ if runs_once(procedure) => 2,
        _ => 1,
    };
    [packed(&status), packed(&false).repeat(absent)].concat()
}
