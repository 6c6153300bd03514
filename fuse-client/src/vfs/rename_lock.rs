//! Keeps a rename that has to wait for a delegate outside the kernel's rename lock, which covers the whole mount.
//!
//! Linux checks the permission for both directories before it takes that lock. So it may not cache the attributes of a
//! directory that another session holds, and a renaming thread waits in its GETATTR.

use super::{
    Request, Vfs,
    caller::{NameChange, changes_names},
};
use fusefs_types::{Ino, ops::Read};
use std::time::Duration;

impl Vfs {
    /// How long the kernel may keep attributes that are valid for `ttl`.
    pub(super) fn kernel_attr_ttl(&self, ino: Ino, ttl: Duration) -> Duration {
        if self.meta.is_delegated_elsewhere(ino) { Duration::ZERO } else { ttl }
    }

    /// 1 RPC if the caller renames and another session holds the directory, which is then recalled.
    pub(super) async fn recall_before_rename(&self, rq: &Request, ino: Ino) {
        if self.meta.is_delegated_elsewhere(ino) && changes_names(rq.thread).await == Some(NameChange::Rename) {
            // The rename meets any error again.
            let _ = self.meta.read(Read::ReadDir { ino, after: 0, limit: 1, plus: false }).await;
        }
    }
}
