//! The first extents of a file, which come with the reply to an open: a small file is read without another query.

use super::{DataReader, maps::WINDOW_FIRST};
use crate::metadata::ExtentMap;
use fusefs_types::{Hlc, Ino};
use std::sync::Arc;

/// Made before a file is opened for reading, so that a change of the file meanwhile voids what the reply brings.
pub struct FirstExtents {
    reader: Arc<DataReader>,
    ino: Ino,
    /// When it was made.
    turn: u64,
    reply: Option<ExtentMap>,
}

impl FirstExtents {
    pub(crate) fn new(reader: Arc<DataReader>, ino: Ino) -> FirstExtents {
        let (_, turn) = reader.maps.begin(ino);
        FirstExtents { reader, ino, turn, reply: None }
    }

    /// Version of the file whose first extents are known already; Hlc(0) = they are not.
    pub fn known(&self) -> Hlc {
        self.reader.maps.version(self.ino)
    }

    /// The reply brought these, from the beginning of the file on. A few small pieces of many are not kept: the first
    /// read requests the whole window, and the next ones, wherever they are in it, request nothing.
    pub fn arrived(mut self, map: ExtentMap) {
        let map = self.reader.blocks.externals.present(map).ok();
        self.reply = map.filter(|map| map.end >= map.attr.size.min(WINDOW_FIRST));
    }
}

impl Drop for FirstExtents {
    fn drop(&mut self) {
        self.reader.maps.end(self.ino, 0, self.turn, self.reply.as_ref());
    }
}
