//! What it takes to reverse the latest changes of a table ([`crate::store::Table`]).

use crate::block::Key;

/// Room that an idle log keeps, in entries. An ordinary operation changes fewer records of one table.
const KEPT_ENTRIES: usize = 8;

/// A changed key and its previous value. None: the key was absent.
pub(crate) type OldRecord = (Key, Option<Key>);

/// Previous values of changed records, oldest first. It notes nothing unless it was started.
#[derive(Clone, Default)]
pub(crate) struct UndoLog {
    is_on: bool,
    old: Vec<OldRecord>,
}

impl UndoLog {
    pub fn start(&mut self) {
        self.is_on = true;
    }
    pub fn note(&mut self, key: &[u8], old: Option<&[u8]>) {
        if self.is_on {
            self.old.push((Key::from_slice(key), old.map(Key::from_slice)));
        }
    }
    /// Whether a change of this key was noted.
    pub fn has(&self, key: &[u8]) -> bool {
        self.old.iter().any(|(changed, _)| changed[..] == *key)
    }
    /// Stops, and forgets what was noted.
    pub fn discard(&mut self) {
        self.is_on = false;
        self.old.clear();
        self.old.shrink_to(KEPT_ENTRIES);
    }
    /// Stops, and returns what was noted, newest first.
    pub fn unwind(&mut self) -> impl Iterator<Item = OldRecord> + use<> {
        std::mem::take(self).old.into_iter().rev()
    }
}
