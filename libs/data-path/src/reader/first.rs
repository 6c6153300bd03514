//! The first extents of a file, as the answer to an open brings them: a small file is read without another question.

use super::{DataReader, maps::WINDOW_FIRST};
use crate::metadata::ExtentMap;
use fusefs_types::{Hlc, Ino};
use std::sync::Arc;

/// Made before a file is opened for reading, so that a change of the file meanwhile voids what the answer brings.
pub struct FirstExtents {
    reader: Arc<DataReader>,
    ino: Ino,
    /// When it was made.
    turn: u64,
    answer: Option<ExtentMap>,
}

impl FirstExtents {
    pub(crate) fn new(reader: Arc<DataReader>, ino: Ino) -> FirstExtents {
        let (_, turn) = reader.maps.begin(ino);
        FirstExtents { reader, ino, turn, answer: None }
    }

    /// Version of the file whose first extents are known already; Hlc(0) = they are not.
    pub fn known(&self) -> Hlc {
        self.reader.maps.version(self.ino)
    }

    /// The answer brought these, from the beginning of the file on. A few small pieces of many are not kept: the first
    /// read asks for the whole window, and the next ones, wherever they are in it, for nothing.
    pub fn arrived(mut self, map: ExtentMap) {
        let map = self.reader.blocks.externals.present(map).ok();
        self.answer = map.filter(|map| map.end >= map.attr.size.min(WINDOW_FIRST));
    }
}

impl Drop for FirstExtents {
    fn drop(&mut self) {
        self.reader.maps.end(self.ino, 0, self.turn, self.answer.as_ref());
    }
}
