//! How this mount gets a directory delegated: it sends a request to the partition, then reads all names in it.
//!
//! These are exactly the names that the directory has at the first write-behind operation there:
//! - The grant gives the directory a version that it never had. From then on no other session changes a name in it, and
//!   operations of this mount on it wait.
//! - Each page is read behind the grant, and has the version and the last change that the directory was given with. If
//!   the delegation has ended and another session has made a change, one of the two is another one.
//! - If it has ended and nothing was changed, the names are right, and the shadow is not trusted any more.

use super::{Shared, Slot, delegation::DelegationState};
use bytes::Bytes;
use fusefs_types::{
    Attr, FsError, Ino,
    acl::AclKind,
    limits::READDIR_ENTRIES_MAX,
    ops::{Delegate, DelegateEmpty, Delegated, Read, ReadReply, Write, WriteReply},
    write_behind::WriteBehindBatch,
};
use std::sync::Arc;

/// [`Attr::entry_version`] of a directory that was given before it had a name: the grant is the first change.
const NEVER_NAMED: u64 = 1;

/// Names that the shadow takes at once: operations in other directories wait meanwhile.
const NAMES_AT_ONCE: usize = 128;

/// How the reading of a directory's names has ended.
enum Listing {
    Complete,
    /// The shadows have no memory for more than the names that were read.
    TooLarge {
        names: usize,
    },
    /// There are more pages than the mount may read, or the directory is no longer as it was granted.
    Abandoned,
}

/// What shows that a directory has the same names.
fn version(dir: &Attr) -> (u64, u64) {
    (dir.entry_version(), dir.change.0)
}

impl Shared {
    /// Asks a partition for a directory. Its caller may go away meanwhile; this goes on.
    pub(super) async fn ask(self: Arc<Self>, slot: Arc<Slot>, query: Delegate) {
        let sent = self.now();
        let reply = self.meta.write_internal(Write::Delegate(query)).await;
        let now = self.now();
        match reply {
            Ok(WriteReply::Delegated(given)) => {
                let pages = self.policy.lock().given(&given, now.ms);
                let with = (self.config(slot.partition), self.session);
                let knows_time = self.learn_time(&slot, &given).await;
                let is_here = slot
                    .with(|state| {
                        let is_here = state.given(with, &given, (sent, now));
                        if !knows_time {
                            state.end();
                        }
                        is_here && knows_time
                    })
                    .await;
                if is_here {
                    // From now on the mount has to say that it lives, and the partition may be asked for others.
                    slot.work.notify_one();
                    self.changed.notify_waiters();
                    self.list(&slot, &given, pages).await;
                }
            }
            other => {
                let error = other.err().unwrap_or(FsError::Io);
                tracing::debug!(dir = %query.dir, partition = %slot.partition, %error, "no delegation");
                self.policy.lock().refused(query.dir, now.ms);
                if error == FsError::NoSpace {
                    self.policy.lock().pause(slot.partition, now.ms);
                }
                slot.with(|state| state.refused(query.dir)).await;
            }
        }
        slot.work.notify_one();
        self.changed.notify_waiters();
    }

    /// Asks for empty directories in one from which another is about to be removed. 1 RPC and 1 commit for up to 64.
    pub(super) fn ask_ahead(self: &Arc<Self>, slot: &Arc<Slot>, state: &mut DelegationState, parent: Ino) {
        let now_ms = self.now().ms;
        if self.policy.lock().is_paused(parent, now_ms) {
            return;
        }
        let is_here = |dir| self.partition_of(dir) == Some(slot.partition);
        let is_wanted = |dir| is_here(dir) && self.policy.lock().wants_removed(dir, slot.partition, now_ms);
        if let Some(query) = state.begin_asking_ahead(self.session, parent, is_wanted) {
            self.spawn(self.clone().ask_for_empty(slot.clone(), query));
        }
    }

    async fn ask_for_empty(self: Arc<Self>, slot: Arc<Slot>, query: DelegateEmpty) {
        let asked = query.dirs.clone();
        let given = match self.meta.write_internal(Write::DelegateEmpty(query)).await {
            Ok(WriteReply::DelegatedEmpty(given)) => given,
            _ => Vec::new(), // each is requested when it is needed, and that request reports what is wrong
        };
        // A grant makes a version, which must not look like the change of another mount.
        self.policy.lock().changed(&asked, None, self.now().ms);
        slot.with(|state| state.given_empty(&asked, &given, self.now())).await;
        slot.work.notify_one();
        self.changed.notify_waiters();
    }

    /// Sets the write-behind clock. A grant has only the time of the directory's last change, which may be long ago. So
    /// this costs 1 RPC unless the partition has reported its time lately. Returns false if it does not report it.
    async fn learn_time(&self, slot: &Slot, given: &Delegated) -> bool {
        if slot.with(|state| state.clock.is_unsure(self.now().boot_ns)).await {
            let (session, token, delegation) = (self.session, self.token, given.delegation);
            let first = given.watermark.saturating_add(1);
            let renewal = WriteBehindBatch { session, token, delegation, first, ops: Vec::new(), ends: false };
            let Ok(reply) = self.meta.send_write_behind(slot.partition, &renewal, &[]).await else { return false };
            slot.with(|state| state.clock.heard(reply.stamp, self.now().boot_ns)).await;
        }
        slot.with(|state| state.clock.seen(given.attr.change, self.now().boot_ns)).await;
        true
    }

    /// Has the shadow know the names in a directory. If that cannot be, returns the directory.
    async fn list(&self, slot: &Slot, given: &Delegated, pages: u32) {
        let dir = (given.attr.ino, given.attr.entry_version());
        let listing = if dir.1 == NEVER_NAMED { Listing::Complete } else { self.read_names(slot, given, pages).await };
        let default = if matches!(listing, Listing::Complete) { self.default_list(&given.attr).await } else { None };
        let adopt = |state: &mut DelegationState| {
            // The change that asked for the directory has been waiting, so the mount was not idle.
            let now = self.now();
            self.policy.lock().burst.prolong(now.ms);
            state.mark_used(dir.0, now);
            default.is_some_and(|default| state.listed(given, &default))
        };
        if !slot.with(adopt).await {
            self.policy.lock().returned(dir.0, 0);
            if let Listing::TooLarge { names } = listing {
                self.policy.lock().too_large(dir.0, names);
            }
            let now = self.now();
            slot.with(|state| state.not_listed(dir, now, || self.next_order())).await;
        }
    }

    /// Reads at most so many pages of names into the shadow. They may take three quarters of the memory of all shadows,
    /// which leaves room for the changes and for other directories.
    async fn read_names(&self, slot: &Slot, given: &Delegated, pages: u32) -> Listing {
        let (ino, mut after) = (given.attr.ino, 0);
        let (mut names, mut bytes) = (0, 0);
        for _ in 0..pages {
            let read = Read::ReadDir { ino, after, limit: READDIR_ENTRIES_MAX as u32, plus: true };
            let Ok(ReadReply::Entries { entries, end, dir }) = self.meta.read(read).await else {
                return Listing::Abandoned;
            };
            if version(&dir) != version(&given.attr) {
                return Listing::Abandoned;
            }
            for some in entries.chunks(NAMES_AT_ONCE) {
                let add = |state: &mut DelegationState| {
                    let before = state.memory();
                    state.list((ino, dir.entry_version()), some).then(|| state.memory().saturating_sub(before))
                };
                let Some(added) = slot.with(add).await else { return Listing::Abandoned };
                (names, bytes) = (names + some.len(), bytes + added);
                if bytes > self.shadow_bytes_max / 4 * 3 {
                    return Listing::TooLarge { names };
                }
            }
            if end {
                return Listing::Complete;
            }
            after = entries.last().map_or(after, |entry| entry.cookie);
        }
        Listing::Abandoned
    }

    /// Default access control list of a directory that this mount has for itself, empty = it has none. None: not known.
    async fn default_list(&self, dir: &Attr) -> Option<Bytes> {
        let kind = AclKind::Default;
        if dir.flags & kind.flag() == 0 {
            return Some(Bytes::new());
        }
        let name = Bytes::from_static(kind.name().as_bytes());
        match self.meta.read(Read::GetXattr { ino: dir.ino, name }).await {
            Ok(ReadReply::Xattr(list)) => Some(list),
            _ => None,
        }
    }
}
