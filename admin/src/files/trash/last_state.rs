//! Which removed names made up a directory tree when it was deleted. The trash also has what programs removed there
//! earlier, and that must not return with the tree: SQLite would replay an old WAL, and git would use an old ref.
//!
//! No record says which command removed a name. But `rm -r` writes nothing, so what was removed before the tree's last
//! write belongs to an earlier state. A program may write while the tree is being deleted, so the last run of removals
//! counts in any case. Only a deletion that stalls beside a writer leaves names out, and these stay in the trash.

use fusefs_types::{FileKind, Hlc, trash::RemovedName};

/// The longest pause within a run of removals.
const PAUSE_NS: u64 = 2_000_000_000;

/// The removals from this time on have deleted the tree. `tree` has the directory and all names below it. `mtimes`
/// returns those of some files in ns, and is called only if the names were not removed in one run. A file whose mtime
/// is unknown may have been written until its removal.
pub(super) fn since(mut tree: Vec<&RemovedName>, mtimes: impl FnOnce(&[&RemovedName]) -> Vec<Option<u64>>) -> Hlc {
    tree.sort_by_key(|name| name.id.removed);
    let pairs = tree.iter().zip(tree.iter().skip(1)).map(|(before, next)| (before.id.removed, next.id.removed));
    let Some((_, run)) = pairs.rev().find(|(before, next)| next.0 - before.0 > PAUSE_NS) else { return Hlc(0) };
    tree.retain(|name| name.kind == FileKind::Regular);
    // A time after a file's removal was set by a program.
    let removed = tree.iter().map(|name| name.id.removed.0);
    let written = removed.zip(mtimes(&tree)).filter_map(|(end, at)| Some(at.unwrap_or(end)).filter(|at| *at <= end));
    run.min(Hlc(written.max().unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{Ino, Name, trash::RemovedId};

    const SECOND: u64 = 1_000_000_000;
    /// The time of a file whose `stat` fails.
    const UNKNOWN: u64 = u64::MAX;

    /// Of files with these times of their last write and their removal, those that come back.
    fn restored(files: &[(u64, u64)]) -> Vec<u64> {
        let removed = |(n, (_, at)): (u64, &(u64, u64))| RemovedName {
            id: RemovedId { ino: Ino(n), removed: Hlc(at * SECOND) },
            parent: Ino(100),
            name: Name::new(n.to_string()).unwrap(),
            kind: FileKind::Regular,
            uid: 0,
            size: 0,
            left_ms: 1,
        };
        let names = Vec::from_iter((0..).zip(files).map(removed));
        let mtime = |name: &&RemovedName| files[name.id.ino.0 as usize].0.checked_mul(SECOND);
        let since = since(names.iter().collect(), |some| some.iter().map(mtime).collect());
        names.iter().filter(|name| name.id.removed >= since).map(|name| name.id.ino.0).collect()
    }

    #[test]
    fn what_was_removed_before_the_last_write_stays_out() {
        assert_eq!(restored(&[(5, 20), (30, 90), (1, 91)]), [1, 2]);
        assert_eq!(restored(&[(5, 20), (UNKNOWN, 90), (1, 91)]), [1, 2]);
    }

    #[test]
    fn a_deletion_comes_back_whole_if_it_stalls_or_has_a_writer_beside_it() {
        assert_eq!(restored(&[(5, 20), (10, 90), (1, 500)]), [0, 1, 2]);
        assert_eq!(restored(&[(1, 10), (5, 88), (1, 90), (91, 92)]), [1, 2, 3]);
        assert_eq!(restored(&[(5, 20), (9999, 90)]), [0, 1], "an mtime in the future is no write");
    }
}
