//! Procedures that name a sidecar. Each returns None if the ordinary one is to run, and may be repeated.

use super::storage::{PREFIX, Sidecar, SidecarStorage};
use crate::nfs::{
    context::NfsContext,
    convert::{SidecarId, given},
    names::find_current,
    rpc::success,
};
use fusefs_types::{FsError, FsResult};
use nfs3_types::nfs3::*;

type OwnReply = FsResult<Option<Vec<u8>>>;

/// The name whose sidecar this would be. That of a mount's root is `._.`.
fn owner_name<'a>(place: &'a diropargs3<'_>) -> Option<&'a [u8]> {
    place.name.as_ref().strip_prefix(PREFIX).filter(|name| !matches!(*name, b"" | b"..") && !name.starts_with(PREFIX))
}

/// None: it is no such name, or its owner is missing.
async fn identify(storage: &SidecarStorage<'_>, place: &diropargs3<'_>) -> FsResult<Option<SidecarId>> {
    let (cx, Some(name)) = (storage.cx, owner_name(place)) else { return Ok(None) };
    let dir = cx.ino(&place.dir)?;
    let name = cx.stored_name(dir, name).await?;
    let id = match find_current(cx, dir, &name).await {
        Err(FsError::NotFound) => return Ok(None),
        owner => SidecarId { owner: owner?.ino, dir },
    };
    storage.note_name(id, name);
    Ok(Some(id))
}

async fn find(storage: &SidecarStorage<'_>, place: &diropargs3<'_>) -> FsResult<Option<Sidecar>> {
    let Some(id) = identify(storage, place).await? else { return Ok(None) };
    storage.load(id).await
}

/// Whether the directory itself has the name.
async fn is_listed(cx: &NfsContext<'_>, place: &diropargs3<'_>) -> FsResult<bool> {
    let (dir, name) = cx.place(place).await?;
    Ok(cx.child(dir, name).await?.is_some())
}

pub(super) async fn lookup(storage: &SidecarStorage<'_>, args: LOOKUP3args<'_>) -> OwnReply {
    let (cx, Some(sidecar)) = (storage.cx, find(storage, &args.what).await?) else { return Ok(None) };
    if is_listed(cx, &args.what).await? {
        return Ok(None);
    }
    let (object, obj_attributes) = (cx.handles.of_sidecar(sidecar.id), cx.handles.after(Some(sidecar.attr())));
    success(Ok(LOOKUP3resok { object, obj_attributes, dir_attributes: cx.after(sidecar.id.dir).await })).map(Some)
}

pub(super) async fn create(storage: &SidecarStorage<'_>, args: CREATE3args<'_>, resent: bool) -> OwnReply {
    let (cx, Some(id)) = (storage.cx, identify(storage, &args.where_).await?) else { return Ok(None) };
    let _alone = storage.lock(id).await;
    if is_listed(cx, &args.where_).await? {
        return Ok(None);
    }
    let readers = u32::from(cx.handles.users.shown(&cx.attr(id.owner).await?).mode & 0o044);
    let sidecar = match (storage.load(id).await?, &args.how) {
        (Some(_), createhow3::UNCHECKED(set)) if given(&set.size) == Some(0) => storage.save(id, Vec::new()).await?,
        (Some(found), how) if resent || matches!(how, createhow3::UNCHECKED(_)) => found,
        (Some(_), _) => return Err(FsError::Exists),
        // A sidecar is as readable as its owner, which this file is not meant to be.
        (None, createhow3::UNCHECKED(set) | createhow3::GUARDED(set))
            if given(&set.mode).is_some_and(|mode| readers & !mode != 0) =>
        {
            return Ok(None);
        }
        (None, _) => match storage.save(id, Vec::new()).await {
            // The caller may still have the right to make a name beside the owner.
            Err(FsError::AccessDenied | FsError::NotPermitted) => return Ok(None),
            saved => saved?,
        },
    };
    let (obj, obj_attributes) = (Nfs3Option::Some(cx.handles.of_sidecar(id)), cx.handles.after(Some(sidecar.attr())));
    success(Ok(CREATE3resok { obj, obj_attributes, dir_wcc: cx.changed(id.dir).await })).map(Some)
}

/// Also removes a sidecar that an ordinary file hides, or it would appear in that file's place.
pub(super) async fn remove(storage: &SidecarStorage<'_>, args: REMOVE3args<'_>, resent: bool) -> OwnReply {
    let (cx, Some(id)) = (storage.cx, identify(storage, &args.object).await?) else { return Ok(None) };
    let _alone = storage.lock(id).await;
    let was_there = storage.load(id).await?.is_some();
    if was_there {
        storage.remove(id).await?;
    }
    if !(was_there || resent) || is_listed(cx, &args.object).await? {
        return Ok(None);
    }
    success(Ok(REMOVE3resok { dir_wcc: cx.changed(id.dir).await })).map(Some)
}

/// A Mac renames a file and then its sidecar, which has moved with the file. One that is renamed alone moves out.
pub(super) async fn rename(storage: &SidecarStorage<'_>, args: RENAME3args<'_, '_>, resent: bool) -> OwnReply {
    let cx = storage.cx;
    if let Some(id) = identify(storage, &args.from).await? {
        let _alone = storage.lock(id).await;
        if let Some(sidecar) = storage.load(id).await? {
            storage.move_out(&sidecar).await?; // only removes one that an ordinary file hides
        }
        return Ok(None);
    }
    let (from, stored) = cx.place(&args.from).await?;
    if let Some(ino) = cx.child(from, stored).await? {
        storage.table.renamed.lock().put((from, args.from.name.as_ref().to_vec()), ino);
        return Ok(None);
    }
    let (Some(owner), Some(sidecar)) = (owner_name(&args.from), find(storage, &args.to).await?) else {
        return Ok(None);
    };
    let (to, name) = cx.place(&args.to).await?;
    // That is the sidecar of the file that was replaced, unless the first copy of this call has put it there.
    if !resent && cx.child(to, name.clone()).await?.is_some() {
        // Another machine may have removed the source, and then nothing was replaced.
        if storage.table.renamed.lock().pop(&(from, owner.to_vec())) != Some(sidecar.id.owner) {
            return Ok(None);
        }
        cx.vfs.unlink(cx.rq, to, name).await?;
    }
    success(Ok(RENAME3resok { fromdir_wcc: cx.changed(from).await, todir_wcc: cx.changed(to).await })).map(Some)
}
