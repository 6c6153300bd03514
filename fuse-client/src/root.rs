//! The root directory of a volume: whether the user of this process may write into it, and how to change that.

use fusefs_meta_client::MetaClient;
use fusefs_types::{
    Attr, FsError, FsResult, Mode,
    ops::{Read, ReadReply, SetAttr, Write, WriteReply},
};
use nix::unistd::{getegid, geteuid};
use std::time::Duration;

/// How long the start of a mount waits for the root's attributes before it goes on without the note.
const LOOK: Duration = Duration::from_secs(2);
/// The note begins with this, so that `fusefs mount --background` finds it among other messages.
pub const NOTE: &str = "note: ";

async fn attributes(meta: &MetaClient) -> FsResult<Attr> {
    match meta.read(Read::GetAttr { ino: meta.grant().root }).await? {
        ReadReply::Attr(attr) => Ok(attr),
        _ => Err(FsError::Io),
    }
}

/// One line that says that this user cannot write into the root of the volume, and which command changes that. None:
/// the user can, or the cluster does not respond within [`LOOK`].
pub async fn unwritable(meta: &MetaClient) -> Option<String> {
    let (uid, gid) = (geteuid().as_raw(), getegid().as_raw());
    if uid == 0 {
        return None;
    }
    let attr = tokio::time::timeout(LOOK, attributes(meta)).await.ok()?.ok()?;
    if may_write(&attr, uid, &groups()) {
        return None;
    }
    let volume = &meta.grant().volume.name;
    Some(format!(
        "{NOTE}user {uid} cannot write into the root of {volume}: it belongs to {}:{} and has mode {:04o}. Holders of \
         the cluster token change that with: fusefs volume chown {volume} {uid}:{gid}",
        attr.uid, attr.gid, attr.mode
    ))
}

/// Groups of this process.
fn groups() -> Vec<u32> {
    let mut all = vec![getegid().as_raw()];
    #[cfg(target_os = "linux")]
    all.extend(nix::unistd::getgroups().unwrap_or_default().iter().map(|g| g.as_raw()));
    all
}

/// Whether an ordinary user can make entries in a directory: as the kernel decides with `default_permissions`.
fn may_write(attr: &Attr, uid: u32, groups: &[u32]) -> bool {
    let shift = match () {
        () if attr.uid == uid => 6,
        () if groups.contains(&attr.gid) => 3,
        () => 0,
    };
    attr.mode >> shift & 0o3 == 0o3
}

/// Changes owner and permission bits of the root; None keeps what it has.
pub async fn change(meta: &MetaClient, owner: Option<(u32, u32)>, mode: Option<Mode>) -> FsResult<Attr> {
    let (uid, gid) = owner.unzip();
    let set = SetAttr { ino: meta.grant().root, mode, uid, gid, ..SetAttr::default() };
    match meta.write_internal(Write::SetAttr(set)).await? {
        WriteReply::Attr(attr) => Ok(attr),
        _ => Err(FsError::Io),
    }
}

/// Gives the root to the user and group of this process if it still belongs to root and is empty. True when the owner
/// changed.
pub async fn adopt(meta: &MetaClient) -> FsResult<bool> {
    let (uid, gid) = (geteuid().as_raw(), getegid().as_raw());
    let attr = attributes(meta).await?;
    if uid == 0 || attr.uid != 0 {
        return Ok(false);
    }
    let first = Read::ReadDir { ino: attr.ino, after: 0, limit: 1, plus: false };
    let ReadReply::Entries { entries, .. } = meta.read(first).await? else { return Err(FsError::Io) };
    if !entries.is_empty() {
        return Ok(false);
    }
    change(meta, Some((uid, gid)), None).await.map(|_| true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{FileKind, Hlc, Ino, Time};

    #[test]
    fn the_first_class_that_fits_decides() {
        let time = Time::from(Hlc(0));
        let root = |uid, gid, mode| Attr {
            ino: Ino::ROOT,
            kind: FileKind::Directory,
            mode,
            uid,
            gid,
            nlink: 2,
            rdev: 0,
            size: 0,
            allocated: 0,
            atime: time,
            mtime: time,
            ctime: time,
            btime: time,
            change: Hlc(0),
            trunc_seq: 0,
            flags: 0,
            project: 0,
            parent: Ino::ROOT,
            has_xattr: false,
        };
        assert!(!may_write(&root(0, 0, 0o755), 5, &[5]));
        assert!(may_write(&root(5, 0, 0o755), 5, &[5]));
        assert!(!may_write(&root(5, 5, 0o577), 5, &[5]), "the owner's bits count for the owner");
        assert!(may_write(&root(0, 7, 0o770), 5, &[5, 7]));
        assert!(!may_write(&root(0, 7, 0o707), 5, &[5, 7]));
        assert!(may_write(&root(0, 0, 0o1777), 5, &[5]));
        assert!(!may_write(&root(0, 0, 0o752), 5, &[5]), "a directory needs both w and x");
    }
}
