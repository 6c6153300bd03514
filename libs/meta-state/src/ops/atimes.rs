//! Access times that reading has changed.
//!
//! - Neither ctime nor version follow: whatever clients have cached of the inode stays good.
//! - An inode that has been changed since it was read is passed over. An application may have set its access time
//!   (utimens) in that change, and reading was earlier. So is one that is gone or belongs to another partition.
//! - They only grow, and not above the command's stamp.
//! - Invalid: too many times.

use crate::{Cx, Partition};
use fusefs_types::{
    FsError, FsResult, Time, limits,
    ops::{SetAtimes, WriteReply},
};

pub(super) fn apply(p: &mut Partition, cx: &Cx, x: &SetAtimes) -> FsResult<WriteReply> {
    if x.times.len() > limits::ATIMES_MAX {
        return Err(FsError::Invalid);
    }
    for read in &x.times {
        let Ok(mut inode) = p.inode(read.ino) else { continue };
        let atime = read.atime.min(Time::from(cx.stamp));
        if inode.change == read.change && atime > inode.atime {
            inode.atime = atime;
            p.put_inode(read.ino, &inode);
        }
    }
    Ok(WriteReply::Committed(Vec::new()))
}
