//! Files whose external data the leader copies into the volume's store. The queue is replicated, so no failover leaves
//! an edited file dependent on its source.

use super::external::LOOKS;
use crate::{Cx, Partition, record::QueuedCopy};
use fusefs_types::{
    Extent, Hlc, Ino, Source,
    external::{EXTERNAL_FILES_MAX, ExternalObject},
    ops::{QueueCopy, Write, WriteReply},
};

/// A larger file is copied only on request.
const WRITTEN_BYTES_MAX: u64 = 1 << 30;

/// What a look for the external data of a file has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Uncopied {
    /// This is the next.
    Data(Extent, ExternalObject),
    /// None lies below this offset.
    Beyond(u64),
    /// There is no more.
    Nothing,
}

pub(super) fn apply(p: &mut Partition, cx: &Cx, x: &QueueCopy) -> WriteReply {
    for ino in &x.inos {
        if p.t.inodes.contains(ino) {
            p.t.copies.put(ino, &QueuedCopy { since: cx.now, is_asked: true });
        }
    }
    WriteReply::Committed(Vec::new())
}

impl Partition {
    /// The imported files that a mutation is about to edit. Before its first edit, each begins with external data.
    pub(super) fn newly_edited(&self, write: &Write) -> Vec<Ino> {
        let mut inos = match write {
            _ if self.external_bytes == 0 => return Vec::new(),
            Write::Commit(_) | Write::Append(_) | Write::Reserve(_) => write.inodes(),
            Write::SetAttr(x) if x.size.is_some() && self.is_large_import(x.ino) => return vec![x.ino],
            Write::SetAttr(x) if x.size.is_some() => vec![x.ino],
            Write::CopyRange(x) => vec![x.ino],
            _ => return Vec::new(),
        };
        let is_imported = |ino| self.stored_in(ino, 0, 1).any(|e| matches!(e.source, Source::External { .. }));
        inos.retain(|ino| is_imported(*ino) && !self.t.copies.contains(ino));
        inos
    }

    /// Its edits have not queued such a file, and may have replaced its beginning.
    fn is_large_import(&self, ino: Ino) -> bool {
        self.t.inodes.get(&ino).is_some_and(|inode| inode.size > WRITTEN_BYTES_MAX)
            && self.uncopied(ino, 0) != Uncopied::Nothing
    }

    /// Queues a file that was edited, or has received external data from another.
    pub(super) fn queue_edited(&mut self, cx: &Cx, ino: Ino) {
        let is_asked = self.t.copies.get(&ino).is_some_and(|row| row.is_asked);
        if is_asked || self.t.inodes.get(&ino).is_some_and(|inode| inode.size <= WRITTEN_BYTES_MAX) {
            self.t.copies.put(&ino, &QueuedCopy { since: cx.now, is_asked });
        }
    }

    pub(crate) fn end_copies(&mut self, inos: &[Ino], begun: Hlc) {
        for ino in inos {
            if self.t.copies.get(ino).is_some_and(|row| row.since <= begun) {
                self.t.copies.remove(ino);
            }
        }
    }

    /// Queued files from `from` on, without those that were edited after `old`; and where to go on. A file that was
    /// just edited waits because it may be overwritten soon.
    pub fn due_copies(&self, from: Ino, old: Option<Hlc>) -> (Vec<Ino>, Option<Ino>) {
        let mut rows = self.t.copies.range(&from);
        let due = rows.by_ref().take(EXTERNAL_FILES_MAX).filter(|(_, row)| row.is_asked || Some(row.since) <= old);
        let due = due.map(|(ino, _)| ino).filter(|ino| !self.t.covered.contains(ino)).collect();
        (due, rows.next().map(|(ino, _)| ino))
    }

    /// The first external data of a file from `offset` on.
    pub fn uncopied(&self, ino: Ino, offset: u64) -> Uncopied {
        for (looks, e) in self.extents_in(ino, offset, u64::MAX).enumerate() {
            match (self.object_of(e.source), e.slice(offset, u64::MAX)) {
                (Some(object), Some(rest)) => return Uncopied::Data(rest, object),
                _ if looks == LOOKS => return Uncopied::Beyond(e.end()),
                _ => {}
            }
        }
        Uncopied::Nothing
    }

    /// Makes a window of an external extent a record of its own, which a pack can replace.
    pub(crate) fn isolate_window(&mut self, ino: Ino, window: &Extent) {
        let (from, to) = (window.offset, window.end());
        if matches!(window.source, Source::External { .. })
            && self.stored_in(ino, from, to).next().and_then(|e| e.slice(from, to)) == Some(*window)
        {
            self.split_stored(ino, from);
            self.split_stored(ino, to);
        }
    }
}
