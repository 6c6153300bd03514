//! Questions and events of the cluster about open files and locks.

use super::Locks;
use crate::{meta::Holders, vfs::handle::OpenTable};
use fusefs_types::{Ino, lock::LockTurn};
use std::sync::{Arc, Weak};

/// Answers of this mount to the cluster: what it holds open. Passes events on to the requests that wait for locks.
pub(in crate::vfs) struct Listener {
    pub open: Arc<OpenTable>,
    /// Weak: the metadata client keeps this, and the locks keep the metadata client.
    pub locks: Weak<Locks>,
}

impl Holders for Listener {
    fn holds(&self, ino: Ino) -> bool {
        self.open.holds(ino)
    }
    fn open_files(&self, after: u64) -> Result<Vec<Ino>, u64> {
        self.open.open_files(after)
    }
    fn closed(&self) -> Vec<Ino> {
        self.open.take_closed()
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
