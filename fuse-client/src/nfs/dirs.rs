//! Listings. The cookie of a name never changes, so no verifier is needed.

use super::context::NfsContext;
use crate::vfs::DirItem;
use bytes::Bytes;
use fusefs_mount_host::point::IO_BYTES;
use fusefs_types::{FsError, FsResult, Ino};
use nfs3_types::{
    nfs3::*,
    xdr_codec::{BoundedList, List, Pack},
};

/// Bytes of a reply beside its entries.
const HEAD_BYTES: u32 = 128;

/// Entries behind `cookie` in at most `bytes`, and whether they are the last ones.
async fn list<T: Pack>(
    cx: &NfsContext<'_>,
    dir: Ino,
    (cookie, bytes): (u64, u32),
    entry: impl Fn(DirItem) -> T,
) -> FsResult<(List<T>, bool)> {
    let fh = cx.vfs.opendir(cx.rq, dir, libc::O_RDONLY).await?.fh;
    let mut entries = BoundedList::new(bytes.min(IO_BYTES).saturating_sub(HEAD_BYTES) as usize);
    let fill = async {
        let mut after = cookie;
        loop {
            let page = cx.vfs.readdir_known(cx.rq, dir, fh, after).await?;
            if page.is_empty() {
                return Ok(true);
            }
            for item in (0..).map_while(|i| cx.vfs.dir_item(&page, i, true)) {
                let next = item.offset;
                if entries.try_push(entry(item)).is_err() {
                    return if after == cookie { Err(FsError::Range) } else { Ok(false) };
                }
                after = next;
            }
        }
    };
    let is_last = fill.await;
    cx.vfs.releasedir(dir, fh);
    Ok((entries.into_inner(), is_last?))
}

/// A name that an inode has in a directory.
pub(super) async fn name_of(cx: &NfsContext<'_>, dir: Ino, ino: Ino) -> FsResult<Option<Bytes>> {
    let mut cookie = 0;
    loop {
        let (List(entries), is_last) = list(cx, dir, (cookie, IO_BYTES), plain_entry).await?;
        let found = entries.iter().find(|entry| entry.fileid == ino.0);
        match entries.last() {
            Some(last) if found.is_none() && !is_last => cookie = last.cookie,
            _ => return Ok(found.map(|entry| Bytes::copy_from_slice(entry.name.as_ref()))),
        }
    }
}

fn plain_entry(item: DirItem) -> entry3<'static> {
    entry3 { fileid: item.ino.0, name: item.name.to_vec().into(), cookie: item.offset }
}

pub(super) async fn readdir(cx: &NfsContext<'_>, args: READDIR3args) -> FsResult<READDIR3resok<'static>> {
    let dir = cx.ino(&args.dir)?;
    let (entries, eof) = list(cx, dir, (args.cookie, args.count), plain_entry).await?;
    let (dir_attributes, cookieverf) = (cx.after(dir).await, cookieverf3([0; NFS3_COOKIEVERFSIZE]));
    Ok(READDIR3resok { dir_attributes, cookieverf, reply: dirlist3 { entries, eof } })
}

pub(super) async fn readdirplus(cx: &NfsContext<'_>, args: READDIRPLUS3args) -> FsResult<READDIRPLUS3resok<'static>> {
    let dir = cx.ino(&args.dir)?;
    let entry = |item: DirItem| {
        // Without validity they may be outdated, and those of the dots are not their own.
        let attr = item.entry.filter(|entry| !entry.attr_ttl.is_zero()).map(|entry| entry.attr);
        entryplus3 {
            fileid: item.ino.0,
            name: item.name.to_vec().into(),
            cookie: item.offset,
            name_attributes: cx.handles.after(attr),
            name_handle: attr.map_or(Nfs3Option::None, |attr| Nfs3Option::Some(cx.handles.of(attr.ino))),
        }
    };
    let (entries, eof) = list(cx, dir, (args.cookie, args.maxcount), entry).await?;
    let (dir_attributes, cookieverf) = (cx.after(dir).await, cookieverf3([0; NFS3_COOKIEVERFSIZE]));
    Ok(READDIRPLUS3resok { dir_attributes, cookieverf, reply: dirlistplus3 { entries, eof } })
}
