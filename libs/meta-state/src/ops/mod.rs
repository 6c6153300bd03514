//! One file per operation; the contract is its first comment.

pub(crate) mod acl;
mod append;
pub(crate) mod atimes;
mod commit;
pub(crate) mod copy;
pub mod copy_queue;
pub(crate) mod covers;
pub(crate) mod create;
pub mod extents;
mod external;
pub(crate) mod flock;
mod join;
mod link;
pub(crate) mod owners;
pub mod prim;
pub mod quota;
pub mod read;
pub(crate) mod rename;
pub(crate) mod reserve;
mod setattr;
pub(crate) mod shared_memory;
mod unlink;
mod untrash;
mod xattr;

use crate::{Cx, Partition, WritePlan, delegate, locks};
use fusefs_types::{
    FsError, FsResult,
    ops::{Write, WriteReply},
};

/// Executes a client's mutation. Errors change nothing; Conflict also means "not local: plan again".
pub(crate) fn write(p: &mut Partition, cx: &mut Cx, write: &Write) -> FsResult<WriteReply> {
    if locks::may_supersede(p) && write.inodes().into_iter().any(|ino| locks::is_superseded(p, ino)) {
        return Err(FsError::Conflict);
    }
    cx.stages = write.is_staged();
    let edited = p.newly_edited(write);
    let reply = match write {
        Write::Create(x) => create::apply(p, cx, x),
        Write::Link(x) => link::apply(p, cx, x),
        Write::Unlink(x) => unlink::apply(p, cx, x),
        Write::Rename(x) => rename::apply(p, cx, x),
        Write::SetAttr(x) => setattr::apply(p, cx, x),
        Write::Commit(x) => commit::apply(p, cx, x),
        Write::Append(x) => append::apply(p, cx, x),
        Write::SetXattr(x) => xattr::set(p, cx, x),
        Write::RemoveXattr(x) => xattr::remove(p, cx, x),
        Write::SetLock(x) => flock::set(p, cx, x),
        Write::Tmpfile(x) => create::unnamed(p, cx, x),
        Write::Untrash(x) => untrash::apply(p, cx, x),
        Write::SetAtimes(x) => atimes::apply(p, cx, x),
        Write::CopyRange(x) => copy::apply(p, cx, x),
        Write::Reserve(x) => reserve::apply(p, cx, x),
        Write::Delegate(x) => delegate::give(p, cx, x),
        Write::DelegateEmpty(x) => delegate::give_empty(p, cx, x),
        Write::Supersede(_) => Err(FsError::Conflict),
        Write::QueueCopy(x) => Ok(copy_queue::apply(p, cx, x)),
    }?;
    edited.into_iter().for_each(|ino| p.queue_edited(cx, ino));
    if write.creates_file()
        && let Some(caller) = &cx.caller
    {
        p.stir(caller.session);
    }
    Ok(reply)
}

impl Partition {
    /// How the leader must execute `write`. Advisory: errors are left to `apply`.
    pub fn plan(&self, write: &Write) -> WritePlan {
        match write {
            Write::Create(x) => create::plan(self, x),
            Write::Link(x) => link::plan(self, x),
            Write::Unlink(x) => unlink::plan(self, x),
            Write::Rename(x) => rename::plan(self, x),
            Write::Untrash(x) => untrash::plan(self, x),
            Write::Supersede(_) => WritePlan::Transaction,
            _ => WritePlan::Local,
        }
    }
}
