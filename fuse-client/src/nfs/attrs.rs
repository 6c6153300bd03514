//! Attributes of inodes and of the volume.

use super::{
    context::NfsContext,
    convert::{change, given, time},
};
use fusefs_mount_host::point::IO_BYTES;
use fusefs_types::{
    Attr, FileKind, FsError, FsResult, limits,
    users::{READ, SEARCH, WRITE},
};
use nfs3_types::nfs3::*;

/// The preferred size of a READDIR reply.
const LISTING_BYTES: u32 = 128 << 10;
const BLOCK_BYTES: u32 = 4096;

/// The client asks when it opens a file. A file that has lost its last name is stale, or writes to it would vanish.
async fn named(cx: &NfsContext<'_>, handle: &nfs_fh3) -> FsResult<Attr> {
    let attr = cx.vfs.current_attr(cx.rq, cx.ino(handle)?).await?;
    if attr.nlink == 0 { Err(FsError::Stale) } else { Ok(attr) }
}

pub(super) async fn getattr(cx: &NfsContext<'_>, args: GETATTR3args) -> FsResult<GETATTR3resok> {
    let attr = named(cx, &args.object).await?;
    Ok(GETATTR3resok { obj_attributes: cx.handles.attributes(&attr) })
}

/// None: the inode has changed since the time that the caller names.
pub(super) async fn setattr(cx: &NfsContext<'_>, args: SETATTR3args) -> FsResult<Option<SETATTR3resok>> {
    let ino = cx.ino(&args.object)?;
    if let Some(guard) = given(&args.guard).filter(|_| !cx.rq.resent)
        && time(cx.vfs.current_attr(cx.rq, ino).await?.ctime) != guard
    {
        return Ok(None);
    }
    let before = cx.before(ino).await.filter(|attr| attr.kind == FileKind::Regular);
    // Otherwise the change could wait in memory for the commit of these bytes.
    if cx.vfs.data().dirty_attr(ino).is_some() {
        cx.vfs.fsync(cx.rq, ino).await?;
    }
    let attr = cx.change(ino, change(&args.new_attributes)).await?;
    if cx.vfs.data().dirty_attr(ino).is_some_and(|dirty| dirty.set.is_some()) {
        cx.vfs.fsync(cx.rq, ino).await?;
    }
    Ok(Some(SETATTR3resok { obj_wcc: cx.handles.changed(before, Some(attr)) }))
}

/// macOS may send this in the place of GETATTR.
pub(super) async fn access(cx: &NfsContext<'_>, args: ACCESS3args) -> FsResult<ACCESS3resok> {
    rights(cx, named(cx, &args.object).await?, args.access).await
}

/// Those of the `asked` rights that the caller has.
pub(super) async fn rights(cx: &NfsContext<'_>, attr: Attr, asked: u32) -> FsResult<ACCESS3resok> {
    let (write, search) = match attr.kind {
        FileKind::Directory => (ACCESS3_MODIFY | ACCESS3_EXTEND | ACCESS3_DELETE, ACCESS3_LOOKUP),
        _ => (ACCESS3_MODIFY | ACCESS3_EXTEND, ACCESS3_EXECUTE),
    };
    let mut allowed = 0;
    for (right, bits) in [(READ, ACCESS3_READ), (WRITE, write), (SEARCH, search)] {
        if cx.vfs.allows(cx.rq, &attr, right).await? {
            allowed |= bits;
        }
    }
    Ok(ACCESS3resok { obj_attributes: cx.handles.after(Some(attr)), access: asked & allowed })
}

pub(super) async fn fsstat(cx: &NfsContext<'_>, args: FSSTAT3args) -> FsResult<FSSTAT3resok> {
    let ino = cx.ino(&args.fsroot)?;
    let usage = cx.vfs.statfs(cx.rq, ino).await?;
    Ok(FSSTAT3resok {
        obj_attributes: cx.after(ino).await,
        tbytes: usage.bytes,
        fbytes: usage.bytes_free,
        abytes: usage.bytes_free,
        tfiles: usage.inodes,
        ffiles: usage.inodes_free,
        afiles: usage.inodes_free,
        invarsec: 0,
    })
}

pub(super) async fn fsinfo(cx: &NfsContext<'_>, args: FSINFO3args) -> FsResult<FSINFO3resok> {
    Ok(FSINFO3resok {
        obj_attributes: cx.after(cx.ino(&args.fsroot)?).await,
        rtmax: IO_BYTES,
        rtpref: IO_BYTES,
        rtmult: BLOCK_BYTES,
        wtmax: IO_BYTES,
        wtpref: IO_BYTES,
        wtmult: BLOCK_BYTES,
        dtpref: LISTING_BYTES,
        maxfilesize: limits::FILE_SIZE_MAX,
        time_delta: nfstime3 { seconds: 0, nseconds: 1 },
        properties: FSF3_LINK | FSF3_SYMLINK | FSF3_HOMOGENEOUS | FSF3_CANSETTIME,
    })
}

pub(super) async fn pathconf(cx: &NfsContext<'_>, args: PATHCONF3args) -> FsResult<PATHCONF3resok> {
    Ok(PATHCONF3resok {
        obj_attributes: cx.after(cx.ino(&args.object)?).await,
        linkmax: limits::LINK_MAX,
        name_max: limits::NAME_MAX as u32,
        no_trunc: true,
        chown_restricted: true,
        case_insensitive: false,
        case_preserving: true,
    })
}
