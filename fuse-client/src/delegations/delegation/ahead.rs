//! Empty directories that the mount requests before it needs them.
//!
//! rmdir is acknowledged locally only if the mount has the directory and its parent. A program that removes many empty
//! directories would wait for a commit with each. So from the second one on the mount requests its siblings, too.
//! It goes through the names of the parent once, so a parent that is full of other things costs little.
//! A directory with a default ACL is not granted ahead, so its removal still costs a commit.

use super::{ASKING_MAX, DelegationState, Now};
use bytes::Bytes;
use fusefs_types::{
    FileKind, Ino, SessionId,
    limits::DELEGATE_EMPTY_MAX,
    ops::{DelegateEmpty, Delegated, Read, ReadReply},
};

/// Names that are examined for one request.
const LOOKS: u32 = 4 * DELEGATE_EMPTY_MAX as u32;

impl DelegationState {
    /// A directory in `parent` that is about to be removed is being requested from the partition. Returns the request
    /// for others there, if one is due. Operations on these wait until [`DelegationState::given_empty`].
    pub(in crate::delegations) fn begin_asking_ahead(
        &mut self,
        session: SessionId,
        parent: Ino,
        is_wanted: impl Fn(Ino) -> bool,
    ) -> Option<DelegateEmpty> {
        let cursor = &mut self.dirs.get_mut(&parent)?.ahead;
        let Some(mut after) = *cursor else {
            *cursor = Some(0);
            return None;
        };
        let read = Read::ReadDir { ino: parent, after, limit: LOOKS, plus: false };
        let Ok(ReadReply::Entries { entries, .. }) = self.shadow.as_ref()?.read(session, &read)? else { return None };
        let mut dirs = Vec::new();
        for entry in entries {
            if dirs.len() == DELEGATE_EMPTY_MAX || self.asking.len() >= ASKING_MAX {
                break;
            }
            after = entry.cookie;
            let is_lacking = entry.kind == FileKind::Directory && !self.has(entry.ino);
            if is_lacking && self.last_order_of(entry.ino) == 0 && is_wanted(entry.ino) && self.asking.insert(entry.ino)
            {
                dirs.push(entry.ino);
            }
        }
        self.dirs.entry(parent).and_modify(|dir| dir.ahead = Some(after));
        (!dirs.is_empty()).then_some(DelegateEmpty { dirs, known: self.number })
    }

    /// The partition has replied to the request for empty directories, and has granted these.
    pub(in crate::delegations) fn given_empty(&mut self, asked: &[Ino], all: &[Delegated], now: Now) {
        // What was given to a delegation that has ended since is free.
        for given in all.iter().filter(|given| asked.contains(&given.attr.ino)) {
            if given.delegation == self.number {
                self.born(given.attr.ino, given.attr.parent, now);
                self.clock.seen(given.attr.change, now.boot_ns);
                if let Some(shadow) = &mut self.shadow {
                    shadow.adopt(&given.attr, given.depth, &Bytes::new());
                }
            }
        }
        self.asking.retain(|dir| !asked.contains(dir));
    }
}
