//! One file per operation; the contract is its first comment.

pub(crate) mod acl;
mod append;
pub(crate) mod atimes;
mod commit;
pub(crate) mod copy;
pub(crate) mod covers;
pub(crate) mod create;
pub mod extents;
pub(crate) mod flock;
mod join;
mod link;
pub(crate) mod owners;
pub mod prim;
pub mod quota;
pub mod read;
mod recall;
pub(crate) mod rename;
pub(crate) mod reserve;
mod setattr;
mod unlink;
mod xattr;

use crate::{Cx, Partition, WritePlan, delegate};
use fusefs_types::{
    FsResult,
    ops::{Write, WriteReply},
};

/// Executes a client's mutation. Errors change nothing; Conflict also means "not local: plan again".
pub(crate) fn write(p: &mut Partition, cx: &mut Cx, write: &Write) -> FsResult<WriteReply> {
    cx.stages = write.is_staged();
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
        Write::Recall(x) => recall::apply(p, cx, x),
        Write::SetAtimes(x) => atimes::apply(p, cx, x),
        Write::CopyRange(x) => copy::apply(p, cx, x),
        Write::Reserve(x) => reserve::apply(p, cx, x),
        Write::Delegate(x) => delegate::give(p, cx, x),
        Write::DelegateEmpty(x) => delegate::give_empty(p, cx, x),
    }?;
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
            Write::Recall(x) => recall::plan(self, x),
            _ => WritePlan::Local,
        }
    }
}
