//! Sidecars: the AppleDouble files `._NAME`, in which a Mac keeps the extended attributes of NAME over NFS 3. As names
//! in the volume they would break git, so each is stored in an extended attribute of NAME and is in no listing
//! (`docs/design/nfs.md`). An ordinary file of that name always comes first.
//! A server without this module does not see these attributes, so all Macs of a volume are upgraded together.

mod by_handle;
mod by_name;
mod format;
mod storage;

use super::{
    context::NfsContext,
    files::NfsFiles,
    rpc::{decode, opaque},
};
use bytes::Bytes;
use fusefs_types::{FsError, FsResult};
use nfs3_types::nfs3::NFS_PROGRAM;
use storage::SidecarStorage;
pub(super) use storage::SidecarTable;

/// The reply to a call that concerns a sidecar. None: the ordinary procedure is to run.
pub(super) async fn reply(
    cx: &NfsContext<'_>,
    (table, files): (&SidecarTable, &NfsFiles),
    procedure: NFS_PROGRAM,
    arguments: &Bytes,
    resent: bool,
) -> FsResult<Option<Vec<u8>>> {
    let storage = &SidecarStorage { cx, table };
    if let Some(id) = opaque(&mut arguments.clone()).and_then(|handle| cx.handles.sidecar(&handle)) {
        return match by_handle::reply(storage, files, id, procedure, arguments).await {
            Err(FsError::Exists) if resent && matches!(procedure, NFS_PROGRAM::NFSPROC3_LINK) => {
                by_handle::confirm_link(storage, id, decode(arguments)?).await.map(Some)
            }
            reply => reply.map(Some),
        };
    }
    match procedure {
        NFS_PROGRAM::NFSPROC3_LOOKUP => by_name::lookup(storage, decode(arguments)?).await,
        NFS_PROGRAM::NFSPROC3_CREATE => by_name::create(storage, decode(arguments)?, resent).await,
        NFS_PROGRAM::NFSPROC3_REMOVE => by_name::remove(storage, decode(arguments)?, resent).await,
        NFS_PROGRAM::NFSPROC3_RENAME => by_name::rename(storage, decode(arguments)?, resent).await,
        _ => Ok(None),
    }
}
