//! Operations that a shadow has executed and the journal does not have yet. The property test of `delegations` calls
//! [`try_and_take_back`] before each operation.

use crate::util::*;
use fusefs_meta_state::Shadow;
use fusefs_types::{
    FsResult, Hlc, Ino,
    ops::{Read, ReadReply, Write, WriteReply},
};

/// All that a shadow tells of these inodes, and of these names in them.
fn view(shadow: &Shadow, inos: &[Ino], names: &[&str]) -> Vec<(bool, Vec<Option<FsResult<ReadReply>>>)> {
    let about = |ino: Ino| {
        let lookups = names.iter().map(|s| Read::Lookup { parent: ino, name: name(s), lease: false });
        let others = [Read::ReadDir { ino, after: 0, limit: 9, plus: false }, Read::GetAttr { ino }];
        let reads = lookups.chain(others).chain([Read::ListXattr { ino }]);
        (shadow.knows(ino), reads.map(|read| shadow.read(SESSION, &read)).collect())
    };
    inos.iter().copied().map(about).collect()
}

/// Checks that no query sees a tentative operation, and that nothing of it remains when it is taken back. It
/// asks about the inodes of the operation and some other `dirs`.
pub fn try_and_take_back(shadow: &mut Shadow, told: Hlc, write: &Write, dirs: &[Ino], names: &[&str]) {
    let (before, Some(first)) = (shadow.clone(), shadow.try_reply(told, write)) else { return };
    let mut inos: Vec<Ino> = write.effect().directories().chain(write.inodes()).collect();
    inos.extend(dirs.iter().take(3));
    match &first.result {
        Ok(WriteReply::Created { attr, .. }) => inos.push(attr.ino),
        Ok(WriteReply::Unlinked { ino, .. }) => inos.push(*ino),
        Ok(WriteReply::Renamed { ino, replaced }) => inos.extend(replaced.iter().chain([ino])),
        _ => {}
    }
    let wanted = view(&before, &inos, names);
    assert_eq!(view(shadow, &inos, names), wanted, "while {write:?} is tentative");
    shadow.take_back();
    assert!(!shadow.confirm());
    assert_eq!((view(shadow, &inos, names), shadow.memory()), (wanted, before.memory()), "{write:?} is taken back");
    let again = shadow.reply(told, write).unwrap();
    assert_eq!((again.result, again.op), (first.result, first.op));
}
