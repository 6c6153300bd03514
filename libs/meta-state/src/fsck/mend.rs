//! Corrections. Each is made from records that the check has seen, and changes nothing if these are others by now.

use crate::{
    Cx, Partition, locks,
    record::{DentryKey, Orphan},
};
use fusefs_types::{
    FileKind, FsError, FsResult, Ino,
    check::{Mend, NamePlace},
    limits,
};

/// Executes a correction. Conflict: the partition is not any more as the check has seen it, a transaction is changing
/// it, or the directory is delegated.
pub(crate) fn mend(p: &mut Partition, cx: &Cx, mend: &Mend) -> FsResult<()> {
    if !p.owns(mend.route()) {
        return Err(FsError::WrongRange);
    }
    let done = match mend {
        Mend::DropName { place, child } => drop_name(p, cx, *place, *child),
        Mend::SetLinks { .. } => set_links(p, cx, mend),
        Mend::AddName { .. } => add_name(p, cx, mend),
        Mend::FenceNames { mended } => fence_names(p, *mended),
    };
    done.map_err(|e| match e {
        FsError::NotFound | FsError::NotDirectory => FsError::Conflict, // it is gone
        other => other,
    })
}

fn drop_name(p: &mut Partition, cx: &Cx, place: NamePlace, child: Ino) -> FsResult<()> {
    let key = DentryKey { parent: place.directory, cookie: place.cookie };
    let Some(d) = p.t.dentries.get(&key) else { return Ok(()) };
    p.dir(place.directory)?;
    locks::name_free(p, place.directory, &d.name)?;
    if d.ino != child || p.t.inodes.contains(&child) {
        return Err(FsError::Conflict);
    }
    p.t.dentries.remove(&key);
    p.touch_dir(cx, place.directory, -i32::from(d.kind == FileKind::Directory))?;
    Ok(())
}

fn set_links(p: &mut Partition, cx: &Cx, mend: &Mend) -> FsResult<()> {
    let Mend::SetLinks { ino, change, links, parent, private } = mend else { return Err(FsError::Invalid) };
    let mut inode = p.inode_to_change(*ino)?;
    let mode = if *private { inode.mode & !0o77 } else { inode.mode };
    locks::link_free(p, *ino)?;
    // Also if the link count is the wanted one by now: a new hard link may have made it so, and it is one too low.
    if inode.change != *change {
        return Err(FsError::Conflict);
    }
    if *links == 0 && inode.nlink > 0 {
        return Err(FsError::Invalid); // no correction takes the last name of anything
    }
    if *links == 0 && inode.is_dir() {
        locks::entries_exclusive(p, *ino)?;
        if *ino == Ino::ROOT || !p.is_empty_dir(*ino) {
            return Err(FsError::NotEmpty);
        }
    }
    if *links > limits::LINK_MAX {
        return Err(FsError::TooManyLinks);
    }
    (inode.nlink, inode.parent, inode.mode) = (*links, *parent, mode);
    inode.touch(cx.stamp);
    p.put_inode(*ino, &inode);
    if *links > 0 {
        p.drop_orphan(*ino);
        p.drop_marks(*ino);
    } else if !p.is_orphaned(*ino) {
        p.t.orphans.put(ino, &Orphan { since: cx.now, maker: None });
    }
    Ok(())
}

fn add_name(p: &mut Partition, cx: &Cx, mend: &Mend) -> FsResult<()> {
    let Mend::AddName { directory, name, child, kind, mended } = mend else { return Err(FsError::Invalid) };
    p.dir(*directory)?;
    locks::name_free(p, *directory, name)?;
    let found = p.find(*directory, name).map(|(_, d)| d.ino);
    if found == Some(*child) && p.meta.mended.checked_sub(1) == Some(*mended) {
        return Ok(()); // the last name that was added is this one
    }
    // Another repair may have named the inode, and a user may have removed it since: it would be a name of nothing.
    if found.is_some() || p.meta.mended != *mended {
        return Err(FsError::Conflict);
    }
    locks::entries_shared(p, *directory)?;
    let key = p.free_cookie(*directory, name)?;
    p.add_name(key, name, *child, *kind);
    p.touch_dir(cx, *directory, i32::from(*kind == FileKind::Directory))?;
    p.meta.mended += 1;
    Ok(())
}

fn fence_names(p: &mut Partition, mended: u64) -> FsResult<()> {
    if p.meta.mended != mended {
        return Err(FsError::Conflict);
    }
    p.meta.mended += 1;
    Ok(())
}
