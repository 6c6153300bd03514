//! Procedures on the handle of a sidecar, which stays valid when the sidecar moves out to an ordinary file.

use super::{
    format::{BYTES_MAX, fits},
    storage::{Sidecar, SidecarStorage},
};
use crate::nfs::{
    attrs,
    context::NfsContext,
    convert::{SidecarId, given},
    files::{self, NfsFiles},
    names,
    rpc::{decode, success},
};
use fusefs_types::{FsError, FsResult, Ino};
use nfs3_types::{
    nfs3::{NFS_PROGRAM::*, *},
    xdr_codec::Opaque,
};

pub(super) async fn reply(
    storage: &SidecarStorage<'_>,
    files: &NfsFiles,
    id: SidecarId,
    procedure: NFS_PROGRAM,
    arguments: &[u8],
) -> FsResult<Vec<u8>> {
    let (cx, obj_attributes) = (storage.cx, Nfs3Option::None);
    let owner = cx.handles.of(id.owner);
    match procedure {
        NFSPROC3_FSSTAT => success(Ok(FSSTAT3resok { obj_attributes, ..attrs::fsstat(cx, owner.into()).await? })),
        NFSPROC3_FSINFO => success(Ok(FSINFO3resok { obj_attributes, ..attrs::fsinfo(cx, owner.into()).await? })),
        NFSPROC3_PATHCONF => success(Ok(PATHCONF3resok { obj_attributes, ..attrs::pathconf(cx, owner.into()).await? })),
        _ => {
            let alone = storage.lock(id).await;
            let found = match attrs::getattr(cx, owner.into()).await {
                Ok(_) => storage.load(id).await?,
                Err(FsError::Stale) => None, // a file that has moved out outlives its owner
                Err(e) => return Err(e),
            };
            if let Some(sidecar) = found {
                if let Some(reply) = in_attribute(storage, files, &sidecar, procedure, arguments).await? {
                    return Ok(reply);
                }
                storage.move_out(&sidecar).await?;
            }
            drop(alone);
            in_file(cx, files, (id, storage.file(id).await?), procedure, arguments).await
        }
    }
}

/// The reply to a repeated LINK that finds its name taken.
pub(super) async fn confirm_link(
    storage: &SidecarStorage<'_>,
    id: SidecarId,
    args: LINK3args<'_>,
) -> FsResult<Vec<u8>> {
    let (dir, name) = storage.cx.place(&args.link).await?;
    if storage.cx.child(dir, name).await? != Some(storage.file(id).await?) {
        return Err(FsError::Exists);
    }
    success(Ok(LINK3resok { file_attributes: Nfs3Option::None, linkdir_wcc: storage.cx.changed(dir).await }))
}

/// None: the call needs an ordinary file.
async fn in_attribute(
    storage: &SidecarStorage<'_>,
    files: &NfsFiles,
    sidecar: &Sidecar,
    procedure: NFS_PROGRAM,
    arguments: &[u8],
) -> FsResult<Option<Vec<u8>>> {
    let (cx, attr, verf) = (storage.cx, sidecar.attr(), files.verifier());
    let reply = match procedure {
        NFSPROC3_GETATTR => success(Ok(GETATTR3resok { obj_attributes: cx.handles.attributes(&attr) })),
        NFSPROC3_ACCESS => success(attrs::rights(cx, attr, decode::<ACCESS3args>(arguments)?.access).await),
        NFSPROC3_READ => {
            let args: READ3args = decode(arguments)?;
            let rest = sidecar.bytes.get(args.offset.min(attr.size) as usize..).unwrap_or_default();
            let part = rest.get(..args.count as usize).unwrap_or(rest);
            let (count, eof, data) = (part.len() as u32, part.len() == rest.len(), Opaque::borrowed(part));
            success(Ok(READ3resok { file_attributes: cx.handles.after(Some(attr)), count, eof, data }))
        }
        NFSPROC3_WRITE => {
            let args: WRITE3args<'_> = decode(arguments)?;
            let size = args.offset.saturating_add(args.data.len() as u64).max(attr.size);
            let Some(file_wcc) = change(storage, sidecar, size, (args.offset, &args.data)).await? else {
                return Ok(None);
            };
            success(Ok(WRITE3resok { file_wcc, count: args.data.len() as u32, committed: stable_how::FILE_SYNC, verf }))
        }
        // Owner, mode and times follow those of its owner.
        NFSPROC3_SETATTR => {
            let size = given(&decode::<SETATTR3args>(arguments)?.new_attributes.size).unwrap_or(attr.size);
            let Some(obj_wcc) = change(storage, sidecar, size, (0, &[])).await? else { return Ok(None) };
            success(Ok(SETATTR3resok { obj_wcc }))
        }
        NFSPROC3_COMMIT => success(Ok(COMMIT3resok { file_wcc: cx.handles.changed(Some(attr), Some(attr)), verf })),
        NFSPROC3_LINK => return Ok(None),
        _ => Err(FsError::Invalid),
    };
    reply.map(Some)
}

/// Sets the size, and writes `data` within it. None: the result needs an ordinary file, and nothing has changed.
async fn change(
    storage: &SidecarStorage<'_>,
    sidecar: &Sidecar,
    size: u64,
    (offset, data): (u64, &[u8]),
) -> FsResult<Option<wcc_data>> {
    let mut bytes = sidecar.bytes.clone();
    bytes.resize(size.min(BYTES_MAX as u64 + 1) as usize, 0);
    bytes.iter_mut().skip(offset as usize).zip(data).for_each(|(old, new)| *old = *new);
    if !fits(&bytes) {
        return Ok(None);
    }
    let after = if bytes == sidecar.bytes { sidecar.attr() } else { storage.save(sidecar.id, bytes).await?.attr() };
    Ok(Some(storage.cx.handles.changed(Some(sidecar.attr()), Some(after))))
}

/// Runs the ordinary procedure. The client takes a handle for stale if its inode number changes.
async fn in_file(
    cx: &NfsContext<'_>,
    files: &NfsFiles,
    (id, ino): (SidecarId, Ino),
    procedure: NFS_PROGRAM,
    arguments: &[u8],
) -> FsResult<Vec<u8>> {
    let (file, fileid) = (cx.handles.of(ino), id.number().0);
    let renumbered = |attr: post_op_attr| match attr {
        Nfs3Option::Some(attr) => Nfs3Option::Some(fattr3 { fileid, ..attr }),
        Nfs3Option::None => Nfs3Option::None,
    };
    let changed = |wcc: wcc_data| wcc_data { after: renumbered(wcc.after), ..wcc };
    match procedure {
        NFSPROC3_GETATTR => {
            let attr = attrs::getattr(cx, file.into()).await?.obj_attributes;
            success(Ok(GETATTR3resok { obj_attributes: fattr3 { fileid, ..attr } }))
        }
        NFSPROC3_ACCESS => {
            let done = attrs::access(cx, ACCESS3args { object: file, ..decode(arguments)? }).await?;
            success(Ok(ACCESS3resok { obj_attributes: renumbered(done.obj_attributes), ..done }))
        }
        NFSPROC3_READ => {
            let done = files::read(cx, files, READ3args { file, ..decode(arguments)? }).await?;
            success(Ok(READ3resok { file_attributes: renumbered(done.file_attributes), ..done }))
        }
        NFSPROC3_WRITE => {
            let done = files::write(cx, files, WRITE3args { file, ..decode(arguments)? }).await?;
            success(Ok(WRITE3resok { file_wcc: changed(done.file_wcc), ..done }))
        }
        NFSPROC3_SETATTR => {
            let args = SETATTR3args { object: file, guard: Nfs3Option::None, ..decode(arguments)? };
            let done = attrs::setattr(cx, args).await?.ok_or(FsError::Invalid)?;
            success(Ok(SETATTR3resok { obj_wcc: changed(done.obj_wcc) }))
        }
        NFSPROC3_COMMIT => {
            let done = files::commit(cx, files, COMMIT3args { file, ..decode(arguments)? }).await?;
            success(Ok(COMMIT3resok { file_wcc: changed(done.file_wcc), ..done }))
        }
        NFSPROC3_LINK => {
            let done = names::link(cx, LINK3args { file, ..decode(arguments)? }).await?;
            success(Ok(LINK3resok { file_attributes: renumbered(done.file_attributes), ..done }))
        }
        _ => Err(FsError::Invalid),
    }
}
