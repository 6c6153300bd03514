//! Files that this mount has opened without an RPC. A leader must know them before it learns of their removal, or it
//! frees a file that is open. So they go with the next batch.
//!
//! A last close is reported in another call, once a second. It must not arrive before the open: then the leader would
//! consider the file open for ever, and query this mount about each removed one.

use fusefs_meta_client::SessionListener;
use fusefs_types::{Ino, PartitionId, limits};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};

/// See the module.
#[derive(Default)]
pub(super) struct OpenedFiles(Mutex<Opened>);

#[derive(Default)]
struct Opened {
    /// Not reported yet.
    new: BTreeMap<PartitionId, BTreeSet<Ino>>,
    /// Being reported.
    sent: BTreeSet<Ino>,
    /// Closed since.
    closed: BTreeSet<Ino>,
}

impl OpenedFiles {
    /// A file was opened or made here.
    pub(super) fn add(&self, partition: PartitionId, ino: Ino) {
        let mut s = self.0.lock();
        s.closed.remove(&ino);
        s.new.entry(partition).or_default().insert(ino);
    }

    /// An open of a file is about to be sent to the partition. An earlier close must not be reported after that.
    pub(super) fn asked(&self, ino: Ino) {
        self.0.lock().closed.remove(&ino);
    }

    /// Files for the next batch, and whether there are more.
    pub(super) fn take(&self, partition: PartitionId) -> (Vec<Ino>, bool) {
        let mut s = self.0.lock();
        let Some(new) = s.new.get_mut(&partition) else { return (Vec::new(), false) };
        let too_many = new.iter().nth(limits::WRITE_BEHIND_OPENED_MAX).copied();
        let rest = too_many.map(|ino| new.split_off(&ino)).unwrap_or_default();
        let taken: Vec<Ino> = std::mem::replace(new, rest).into_iter().collect();
        s.sent.extend(&taken);
        (taken, too_many.is_some())
    }

    /// The leader knows them, or never will.
    pub(super) fn told(&self, files: &[Ino]) {
        let mut s = self.0.lock();
        files.iter().for_each(|ino| _ = s.sent.remove(ino));
    }

    /// Last closes that may be reported now. `listener` is queried while no file can be opened here, so none that is
    /// open again gets lost.
    pub(super) fn closed(&self, listener: &dyn SessionListener) -> Vec<Ino> {
        let mut s = self.0.lock();
        let mut all = listener.closed();
        all.extend(std::mem::take(&mut s.closed));
        all.retain(|ino| {
            s.new.values_mut().for_each(|new| _ = new.remove(ino));
            let early = s.sent.contains(ino);
            if early {
                s.closed.insert(*ino);
            }
            !early
        });
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const P: PartitionId = PartitionId(1);

    struct Closed(Vec<Ino>);

    impl SessionListener for Closed {
        fn holds(&self, _ino: Ino) -> bool {
            false
        }
        fn closed(&self) -> Vec<Ino> {
            self.0.clone()
        }
    }

    /// Checks: PROTOCOL 67.
    #[test]
    fn a_close_is_told_behind_the_open() {
        let (opened, none) = (OpenedFiles::default(), Closed(Vec::new()));
        let [a, b, c] = [Ino(1), Ino(2), Ino(3)];
        opened.add(P, a);
        assert_eq!(opened.closed(&Closed(vec![a, c])), [a, c]);
        opened.add(P, b);
        assert_eq!(opened.take(P), (vec![b], false), "the other one is closed");
        assert_eq!(opened.closed(&Closed(vec![b])), [], "it is being told just now");
        opened.told(&[b]);
        assert_eq!(opened.closed(&none), [b]);
        assert_eq!(opened.closed(&none), []);
    }

    #[test]
    fn a_file_that_is_open_again_is_not_told_as_closed() {
        let (opened, none) = (OpenedFiles::default(), Closed(Vec::new()));
        for again in [true, false] {
            opened.add(P, Ino(1));
            let (sent, _) = opened.take(P);
            assert_eq!(opened.closed(&Closed(sent.clone())), []);
            if again {
                opened.add(P, Ino(1));
            } else {
                opened.asked(Ino(1));
            }
            opened.told(&sent);
            assert_eq!(opened.closed(&none), [], "opened here: {again}");
            assert_eq!(opened.take(P).0.len(), usize::from(again));
        }
    }

    /// Checks: PROTOCOL 68.
    #[test]
    fn a_batch_names_no_more_files_than_it_may() {
        let opened = OpenedFiles::default();
        let all = limits::WRITE_BEHIND_OPENED_MAX as u64 + 5;
        (0..all).for_each(|ino| opened.add(P, Ino(ino)));
        let (first, more) = opened.take(P);
        assert_eq!((first.len(), more), (limits::WRITE_BEHIND_OPENED_MAX, true));
        assert_eq!(opened.take(P), ((all - 5..all).map(Ino).collect(), false));
        assert_eq!(opened.take(PartitionId(2)), (vec![], false));
    }
}
