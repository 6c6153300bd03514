//! The refresh of an imported file (PROTOCOL 107). No inode ever changes its object.

use crate::{
    Cx, Partition,
    record::{Inode, XattrKey},
};
use fusefs_types::{Attr, FileKind, FsError, FsResult, Ino, external::ExternalFile, ops::Supersede, txn::TxnPart};

pub(super) fn parts(p: &Partition, x: &Supersede) -> FsResult<Vec<TxnPart>> {
    if p.pristine(x.ino)?.is_none_or(|object| object.id() != x.expected) {
        return Err(FsError::NotFound);
    }
    let (parent, name, kind) = (x.entry.parent, x.entry.name.clone(), FileKind::Regular);
    let entry = match &x.by {
        Some(file) if !file.object.is_valid() => return Err(FsError::Invalid),
        Some(_) => TxnPart::Exchange { parent, name, had: x.ino, child: Ino(0), kind },
        None => TxnPart::Remove { parent, name, child: x.ino, kind },
    };
    Ok(vec![TxnPart::Supersede { ino: x.ino, by: x.by.clone() }, entry])
}

/// Frees the old inode at once: no session has it open, and a write by its NFS handle must fail.
pub(super) fn commit(p: &mut Partition, cx: &mut Cx, ino: Ino, new: Option<(Ino, &ExternalFile)>) -> FsResult<Attr> {
    let (old, xattrs) = (p.inode(ino)?, p.xattrs_of(ino).collect::<Vec<_>>());
    p.destroy_inode(cx, ino);
    let Some((new, file)) = new else { return Ok(old.attr(ino)) };
    // Like a write, new content costs set-uid and set-gid.
    let mut inode = Inode::new(FileKind::Regular, old.mode & !0o6000, old.uid, old.gid, cx.stamp);
    (inode.flags, inode.project) = (old.flags, old.project);
    for (key, value) in xattrs.into_iter().filter(|(key, _)| key.name != "security.capability") {
        p.t.xattrs.put(&XattrKey { ino: new, ..key }, &value);
        inode.xattrs += 1;
    }
    if old.xattr_bytes > 0 {
        p.set_xattr_bytes(&mut inode, p.count_xattr_bytes(new));
    }
    p.fill_external(cx, new, &mut inode, file);
    Ok(inode.attr(new))
}
