//! Removed names that the volume still keeps (`docs/design/metadata.md`). Each has a hidden name in every directory,
//! which no listing shows: rename(2) from there gives it back, unlink(2) and rmdir(2) give it up.

use super::{EntryReply, Lookup, Request, Vfs, unexpected};
use bytes::Bytes;
use fusefs_types::{
    FsError, FsResult, Ino, Name, limits,
    ops::{Read, ReadReply, Untrash, Write, WriteReply},
    trash::{self, RemovedId, RemovedName},
};
use std::time::Duration;

/// The removed name that a change was meant for: its hidden name is the name of nothing.
pub(super) fn meant(name: &Name, error: FsError) -> Option<RemovedId> {
    if error == FsError::NotFound { RemovedId::of_hidden_name(name.as_bytes()) } else { None }
}

/// The user as whom a thread acts on file systems; None where /proc does not say it.
#[cfg(target_os = "linux")]
fn user_of(thread: u32) -> Option<u32> {
    acts_as(&std::fs::read_to_string(format!("/proc/{thread}/status")).ok().filter(|_| thread != 0)?)
}

/// The same from its status. Threads of the kernel (nfsd) act for others and are root there: they have no memory.
#[cfg(target_os = "linux")]
fn acts_as(status: &str) -> Option<u32> {
    let line = |name: &str| status.lines().find_map(|line| line.strip_prefix(name));
    line("VmSize:")?;
    // Real, effective, saved, and that of the file system.
    line("Uid:")?.split_whitespace().nth(3)?.parse().ok()
}

/// Elsewhere the system names all callers.
#[cfg(not(target_os = "linux"))]
fn user_of(_thread: u32) -> Option<u32> {
    None
}

impl Vfs {
    /// Whose files a caller may see in the trash, and restore. Where mounts can be mapped to other users, the kernel
    /// names only callers that make files. The thread of another one waits for its reply, and /proc has its user.
    /// NotPermitted: not even that is known here.
    fn asker(&self, rq: &Request) -> FsResult<u32> {
        if rq.uid != u32::MAX {
            return Ok(self.access.maker(rq).0);
        }
        user_of(rq.thread).ok_or(FsError::NotPermitted)
    }

    /// Removed names of this user's inodes from `from` on; root gets all. 1 RPC, or 1 per partition if `limit` is above
    /// 1.
    async fn list_trash(
        &self,
        rq: &Request,
        from: RemovedId,
        limit: u32,
    ) -> FsResult<(Vec<RemovedName>, Option<RemovedId>)> {
        let RemovedId { ino, removed } = from;
        let uid = self.asker(rq)?;
        match self.meta.read(Read::ListTrash { ino, removed, uid, limit }).await? {
            ReadReply::Trash { names, next } => Ok((names, next)),
            _ => Err(unexpected("list trash")),
        }
    }

    /// What has a hidden name. The kernel asks again each time.
    pub(super) async fn find_removed(&self, rq: &Request, id: RemovedId) -> FsResult<Lookup> {
        let absent = Ok(Lookup::Absent(Duration::ZERO));
        match self.list_trash(rq, id, 1).await {
            Ok((names, _)) if names.first().is_some_and(|name| name.id == id) => {}
            // A mount of a part of the volume, or a number that no inode ever had.
            Ok(_) => return absent,
            Err(FsError::AccessDenied | FsError::NotPermitted | FsError::Stale) => {
                return absent;
            }
            Err(e) => return Err(e),
        }
        match self.cache.attr(id.ino).await {
            Ok((attr, _)) => {
                self.coherence.replied(&attr);
                self.coherence.forget_name(id.ino);
                Ok(Lookup::Found(EntryReply { attr, attr_ttl: Duration::ZERO, entry_ttl: Duration::ZERO }))
            }
            Err(FsError::NotFound) => absent,
            Err(e) => Err(e),
        }
    }

    /// The value of the extended attribute that lists removed names. `from`: the end of its name.
    pub(super) async fn trash_page(&self, rq: &Request, from: &[u8]) -> FsResult<Bytes> {
        let from = RemovedId::parse(from).ok_or(FsError::NoData)?;
        let (mut names, next) = self.list_trash(rq, from, limits::TRASH_NAMES_MAX as u32).await?;
        for name in &mut names {
            // As this mount shows inode numbers. If it has another root, that of the volume is not in it.
            name.parent = match name.parent {
                dir if dir == self.settings.root => Ino::ROOT,
                Ino::ROOT => Ino(0),
                dir => dir,
            };
        }
        Ok(trash::page(&names, next).into())
    }

    /// The trash gives a removed name back as this one, or up. 1 RPC, and 1 more if the attributes are not known.
    pub(super) async fn untrash(&self, rq: &Request, id: RemovedId, to: Option<(Ino, &Name)>) -> FsResult<()> {
        if let Some((dir, _)) = to
            && let Ok((removed, _)) = self.cache.attr(id.ino).await
            && removed.nlink == 0
        {
            // Limits do not count what only the trash keeps. With a name it counts again.
            self.quotas.take_back(rq, dir, &removed).await?;
        }
        let uid = self.asker(rq)?;
        let mutation = to.map(|(dir, _)| self.cache.names.begin(dir, rq.resent));
        let sent = self.sent(rq);
        let new = to.map(|(dir, name)| (dir, name.clone()));
        match self.mutate(rq, Write::Untrash(Untrash { id, uid, to: new.clone() })).await {
            Ok(WriteReply::Linked { attr, parent: dir }) => {
                if let (Some(mutation), Some((_, name))) = (mutation, to) {
                    let names = [(name, Some((attr.ino, attr.kind)))];
                    mutation.done(Some(&dir), &names, self.cache.entry_until(sent), self.cache.attr_until(sent));
                }
                self.ghosts.forget_ghost(attr.ino);
                new.into_iter().for_each(|name| self.coherence.note_name(&attr, name, None));
                self.cache.learn_attr(&dir, sent);
                self.cache.learn_attr(&attr, sent);
                Ok(())
            }
            Ok(WriteReply::Attr(attr)) => {
                self.cache.expire(attr.ino);
                Ok(())
            }
            Ok(_) => Err(unexpected("recall")),
            Err(e) => {
                if let (Some(mutation), Some((dir, name))) = (mutation, to) {
                    self.cache.names.drop_name_if(dir, name, e == FsError::Exists);
                    mutation.failed(e);
                }
                Err(e)
            }
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    /// Checks: PROTOCOL 52.
    #[test]
    fn the_user_of_a_waiting_thread_is_known() {
        let own = nix::unistd::gettid().as_raw().unsigned_abs();
        assert_eq!(user_of(own), Some(nix::unistd::geteuid().as_raw()));
        assert_eq!(user_of(0), None);
    }

    #[test]
    fn threads_of_the_kernel_are_no_user() {
        let uids = "Name:\tx\nUid:\t0\t0\t0\t7\n";
        assert_eq!((acts_as(&format!("{uids}VmSize:\t 9 kB\n")), acts_as(uids)), (Some(7), None));
    }
}
