//! Queries and events of the cluster about open files and locks.

use super::Locks;
use crate::{meta::SessionListener, vfs::handle::OpenTable};
use fusefs_data_path::DataPath;
use fusefs_types::{Ino, lock::LockTurn};
use std::sync::{Arc, Weak};

/// Replies to the cluster's queries about what this mount has open. Passes events on to requests that wait for locks.
pub(in crate::vfs) struct Listener {
    pub open: Arc<OpenTable>,
    /// Weak: the metadata client keeps this, and the locks keep the metadata client.
    pub locks: Weak<Locks>,
    pub data: Weak<DataPath>,
}

impl Listener {
    /// A closed file counts as open until its data is committed, or a refresh could replace it (PROTOCOL 107). Its
    /// close is reported then, or when it turns out to be removed: its objects may be what keeps the store full.
    fn defers(&self, ino: Ino) -> bool {
        let is_dirty = self.data.upgrade().is_some_and(|data| data.is_dirty_and_named(ino));
        if is_dirty {
            self.open.not_open(ino);
        }
        is_dirty
    }
}

impl SessionListener for Listener {
    fn holds(&self, ino: Ino) -> bool {
        self.open.holds(ino) || self.defers(ino)
    }
    fn open_files(&self, after: u64) -> Result<Vec<Ino>, u64> {
        let mut all = self.open.open_files(after)?;
        all.extend(self.data.upgrade().iter().flat_map(|data| data.dirty_files()).filter(|ino| self.defers(*ino)));
        all.sort_unstable();
        all.dedup();
        Ok(all)
    }
    fn closed(&self) -> Vec<Ino> {
        self.open.take_closed().into_iter().filter(|ino| !self.defers(*ino)).collect()
    }
    fn released(&self, inos: &[Ino]) {
        inos.iter().for_each(|ino| self.open.not_open(*ino));
    }
    fn locks_freed(&self, turns: &[LockTurn]) {
        if let Some(locks) = self.locks.upgrade() {
            locks.bells.ring(turns);
        }
    }
    fn broken(&self, _addr: &str) {
        if let Some(locks) = self.locks.upgrade() {
            locks.bells.doubt();
        }
    }
}
