//! Procedures that look up, make and remove names.

use super::{
    context::NfsContext,
    convert::{change, device},
};
use crate::vfs::Change;
use bytes::Bytes;
use fusefs_types::{
    Attr, FileKind, FsError, FsResult, Ino, Mode,
    ops::{RenameMode, SetTime},
};
use nfs3_types::nfs3::*;

/// Modes of what is made without one. An exclusive create sets its mode afterwards.
const PRIVATE_FILE: Mode = 0o600;
const PRIVATE_DIRECTORY: Mode = 0o700;
/// How often a create finds a name that is gone before it can be looked up.
const CREATES_MAX: usize = 8;

async fn find(cx: &NfsContext<'_>, dir: Ino, name: Bytes) -> FsResult<Ino> {
    match &name[..] {
        b"." => Ok(dir),
        b".." if dir == cx.vfs.settings().root => Ok(dir),
        b".." => Ok(cx.attr(dir).await?.parent),
        _ => cx.child(dir, name).await?.ok_or(FsError::NotFound),
    }
}

/// The client opens the file without asking again, so the attributes come from the partition.
pub(super) async fn find_current(cx: &NfsContext<'_>, dir: Ino, name: &Bytes) -> FsResult<Attr> {
    match cx.vfs.current_attr(cx.rq, find(cx, dir, name.clone()).await?).await {
        Ok(attr) if attr.nlink > 0 => Ok(attr),
        // The name was cached. A newer version of its directory voids that.
        Ok(_) | Err(FsError::Stale) => {
            cx.vfs.current_attr(cx.rq, dir).await?;
            cx.attr(find(cx, dir, name.clone()).await?).await
        }
        Err(e) => Err(e),
    }
}

pub(super) async fn lookup(cx: &NfsContext<'_>, args: LOOKUP3args<'_>) -> FsResult<LOOKUP3resok> {
    let (dir, name) = cx.place(&args.what).await?;
    let attr = find_current(cx, dir, &name).await?;
    let (object, obj_attributes) = (cx.handles.of(attr.ino), cx.handles.after(Some(attr)));
    Ok(LOOKUP3resok { object, obj_attributes, dir_attributes: cx.after(dir).await })
}

pub(super) async fn readlink(cx: &NfsContext<'_>, args: READLINK3args) -> FsResult<READLINK3resok<'static>> {
    let target = cx.vfs.readlink(cx.rq, cx.ino(&args.symlink)?).await?;
    Ok(READLINK3resok { symlink_attributes: Nfs3Option::None, data: target.to_vec().into() })
}

/// The results of CREATE, which MKDIR, SYMLINK and MKNOD have too.
async fn made(cx: &NfsContext<'_>, dir: Ino, attr: Attr) -> CREATE3resok {
    let (obj, obj_attributes) = (Nfs3Option::Some(cx.handles.of(attr.ino)), cx.handles.after(Some(attr)));
    CREATE3resok { obj, obj_attributes, dir_wcc: cx.changed(dir).await }
}

/// Gives a new inode the owner and the times that its call names. An owner that the caller may not give is left out:
/// a Mac names the directory's group, also for a user who is not in it.
async fn with_given(cx: &NfsContext<'_>, mut attr: Attr, set: Change) -> FsResult<Attr> {
    let shown = cx.handles.users.shown(&attr);
    let fixed = |time: Option<SetTime>| time.filter(|time| matches!(time, SetTime::At(_)));
    let times = Change { atime: fixed(set.atime), mtime: fixed(set.mtime), ..Change::default() };
    // The caller's own IDs are what it gets anyway, unless the mount maps them or the directory is set-gid.
    let uid = set.uid.filter(|uid| ![shown.uid, cx.rq.uid].contains(uid));
    let gid = set.gid.filter(|gid| ![shown.gid, cx.rq.gid].contains(gid));
    for change in [times, Change { uid, gid, ..Change::default() }] {
        if change != Change::default() {
            match cx.vfs.setattr(cx.rq, attr.ino, change).await {
                Err(FsError::NotPermitted) => {}
                changed => attr = changed?.0,
            }
        }
    }
    Ok(attr)
}

/// An exclusive create needs no verifier: if it comes again, it has the operation ID that it had.
pub(super) async fn create(cx: &NfsContext<'_>, args: CREATE3args<'_>) -> FsResult<CREATE3resok> {
    let (dir, name) = cx.place(&args.where_).await?;
    let (set, may_exist) = match &args.how {
        createhow3::UNCHECKED(set) => (change(set), true),
        createhow3::GUARDED(set) => (change(set), false),
        createhow3::EXCLUSIVE(_) => (Change::default(), false),
    };
    let mode = FileKind::Regular.mode_bits() | u32::from(set.mode.unwrap_or(PRIVATE_FILE));
    for _ in 0..CREATES_MAX {
        let mut attr = match cx.vfs.mknod(cx.rq, dir, name.clone(), mode, 0).await {
            Err(FsError::Exists) if may_exist => match find_current(cx, dir, &name).await {
                Ok(attr) if attr.kind != FileKind::Regular => return Err(FsError::Exists),
                Err(FsError::NotFound) => continue,
                found => found?,
            },
            other => with_given(cx, other?.attr, set).await?,
        };
        if set.size.is_some_and(|size| size != attr.size) {
            attr = cx.change(attr.ino, Change { size: set.size, ..Change::default() }).await?;
        }
        return Ok(made(cx, dir, attr).await);
    }
    Err(FsError::Stale)
}

pub(super) async fn mkdir(cx: &NfsContext<'_>, args: MKDIR3args<'_>) -> FsResult<CREATE3resok> {
    let (dir, name) = cx.place(&args.where_).await?;
    let entry = cx.vfs.mkdir(cx.rq, dir, name, change(&args.attributes).mode.unwrap_or(PRIVATE_DIRECTORY)).await?;
    Ok(made(cx, dir, with_given(cx, entry.attr, change(&args.attributes)).await?).await)
}

pub(super) async fn symlink(cx: &NfsContext<'_>, args: SYMLINK3args<'_>) -> FsResult<CREATE3resok> {
    let (dir, name) = cx.place(&args.where_).await?;
    let entry = cx.vfs.symlink(cx.rq, dir, name, Bytes::copy_from_slice(args.symlink.symlink_data.as_ref())).await?;
    Ok(made(cx, dir, with_given(cx, entry.attr, change(&args.symlink.symlink_attributes)).await?).await)
}

pub(super) async fn mknod(cx: &NfsContext<'_>, args: MKNOD3args<'_>) -> FsResult<CREATE3resok> {
    let (dir, name) = cx.place(&args.where_).await?;
    let (kind, set, rdev) = match &args.what {
        mknoddata3::NF3CHR(data) => (FileKind::CharDevice, &data.dev_attributes, device(&data.spec)),
        mknoddata3::NF3BLK(data) => (FileKind::BlockDevice, &data.dev_attributes, device(&data.spec)),
        mknoddata3::NF3SOCK(set) => (FileKind::Socket, set, 0),
        mknoddata3::NF3FIFO(set) => (FileKind::Fifo, set, 0),
        mknoddata3::default => return Err(FsError::Invalid),
    };
    let mode = kind.mode_bits() | u32::from(change(set).mode.unwrap_or(PRIVATE_FILE));
    let entry = cx.vfs.mknod(cx.rq, dir, name, mode, rdev).await?;
    Ok(made(cx, dir, with_given(cx, entry.attr, change(set)).await?).await)
}

pub(super) async fn link(cx: &NfsContext<'_>, args: LINK3args<'_>) -> FsResult<LINK3resok> {
    let (dir, name) = cx.place(&args.link).await?;
    let entry = cx.vfs.link(cx.rq, cx.ino(&args.file)?, dir, name).await?;
    Ok(LINK3resok { file_attributes: cx.handles.after(Some(entry.attr)), linkdir_wcc: cx.changed(dir).await })
}

/// REMOVE and RMDIR, which have the same arguments and results.
pub(super) async fn remove(cx: &NfsContext<'_>, args: REMOVE3args<'_>, is_directory: bool) -> FsResult<REMOVE3resok> {
    let (dir, name) = (cx.ino(&args.object.dir)?, args.object.name.as_ref());
    if is_directory {
        cx.take_name(name, |name| cx.vfs.rmdir(cx.rq, dir, name)).await?;
    } else {
        cx.take_name(name, |name| cx.vfs.unlink(cx.rq, dir, name)).await?;
    }
    Ok(REMOVE3resok { dir_wcc: cx.changed(dir).await })
}

pub(super) async fn rename(cx: &NfsContext<'_>, args: RENAME3args<'_, '_>) -> FsResult<RENAME3resok> {
    let (from_dir, (to_dir, to)) = (cx.ino(&args.from.dir)?, cx.place(&args.to).await?);
    let rename = |from| cx.vfs.rename(cx.rq, (from_dir, from), (to_dir, to.clone()), RenameMode::Replace);
    cx.take_name(args.from.name.as_ref(), rename).await?;
    Ok(RENAME3resok { fromdir_wcc: cx.changed(from_dir).await, todir_wcc: cx.changed(to_dir).await })
}
