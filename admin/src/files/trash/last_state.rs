//! Which removed names made up a directory tree when it was deleted. The trash also has what programs removed there
//! earlier, and that must not return with the tree: SQLite would undo a transaction from its old journal, and git would
//! continue a finished rebase.
//!
//! No record says which command removed a name. But `rm -r` neither pauses nor writes, so a name is restored only if
//! it went in the last run of removals, and after the tree's last write. A name with only one of these signs is left to
//! the user. What a program removed after its last write, and within [`PAUSE_NS`] of the deletion, passes for its part.

use fusefs_types::{FileKind, Hlc, trash::RemovedName};

/// The longest pause within a run of removals. It outlasts a failover.
const PAUSE_NS: u64 = 5_000_000_000;

/// When the deletion of a tree began.
#[derive(Clone, Copy)]
pub(super) struct Deletion {
    /// The removals from this time on are its part.
    pub(super) surely: Hlc,
    /// Those before this time are not.
    pub(super) at_most: Hlc,
}

/// `tree` has the directory and all names below it. `mtimes` returns those of some files in ns. A file whose mtime is
/// unknown may have been written until its removal.
pub(super) fn deletion(
    mut tree: Vec<&RemovedName>,
    mtimes: impl FnOnce(&[&RemovedName]) -> Vec<Option<u64>>,
) -> Deletion {
    tree.sort_by_key(|name| name.id.removed);
    let pairs = tree.iter().zip(tree.iter().skip(1)).map(|(before, next)| (before.id.removed, next.id.removed));
    let run = pairs.rev().find(|(before, next)| next.0 - before.0 > PAUSE_NS).map_or(Hlc(0), |(_, next)| next);
    tree.retain(|name| name.kind == FileKind::Regular);
    // A time after a file's removal was set by a program.
    let removed = tree.iter().map(|name| name.id.removed.0);
    let written = removed.zip(mtimes(&tree)).filter_map(|(end, at)| Some(at.unwrap_or(end)).filter(|at| *at <= end));
    let written = Hlc(written.max().unwrap_or(0));
    Deletion { surely: run.max(written), at_most: run.min(written) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{Ino, Name, trash::RemovedId};

    const SECOND: u64 = 1_000_000_000;
    /// The time of a file whose `stat` fails.
    const UNKNOWN: u64 = u64::MAX;

    /// For files with these times of their last write and their removal: `+` comes back, `?` is in doubt, `-` is old.
    fn verdicts(files: &[(u64, u64)]) -> String {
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
        let found = deletion(names.iter().collect(), |some| some.iter().map(mtime).collect());
        let signs =
            |name: &RemovedName| [found.at_most, found.surely].iter().filter(|at| name.id.removed >= **at).count();
        names.iter().map(|name| ['-', '?', '+'][signs(name)]).collect()
    }

    #[test]
    fn one_run_of_removals_comes_back_without_what_was_removed_before_the_last_write() {
        assert_eq!(verdicts(&[(5, 88), (30, 90), (1, 94)]), "+++");
        assert_eq!(verdicts(&[(5, 20), (30, 90), (1, 91)]), "-++");
        assert_eq!(verdicts(&[(5, 20), (UNKNOWN, 90), (1, 91)]), "-++");
        assert_eq!(verdicts(&[(5, 89), (9999, 90)]), "++", "an mtime in the future is no write");
    }

    #[test]
    fn a_name_with_only_one_sign_of_the_deletion_is_left_to_the_user() {
        assert_eq!(verdicts(&[(18, 20), (19, 90), (1, 90)]), "?++", "the journal of the last transaction");
        assert_eq!(verdicts(&[(5, 20), (10, 90), (1, 500)]), "??+", "a deletion that stalls");
        assert_eq!(verdicts(&[(1, 10), (5, 88), (89, 90), (1, 90)]), "-?++", "a WAL just before a short update");
    }
}
