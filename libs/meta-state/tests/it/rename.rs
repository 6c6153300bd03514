//! rename within a partition.

use crate::util::*;
use fusefs_meta_state::{InternalReply, WritePlan};
use fusefs_types::{FileKind, FsError, Ino, Time, ops::RenameMode::*, ops::*, txn::Internal};

#[test]
fn moves_and_replaces() {
    let mut r = Rig::new();
    let (a, b, d) = (r.file(ROOT, "a"), r.file(ROOT, "b"), r.mkdir(ROOT, "d"));
    assert_eq!(r.rename((ROOT, "a"), (d, "x"), Replace), Ok(WriteReply::Renamed { ino: a, replaced: None }));
    let now = Time::from(r.stamp());
    assert_eq!((r.attr(a).ctime, r.attr(a).mtime != now), (now, true));
    assert_eq!((r.attr(ROOT).mtime, r.attr(d).mtime), (now, now));
    assert_eq!((r.lookup(ROOT, "a"), r.lookup(d, "x")), (None, Some(a)));
    assert_eq!(r.rename((ROOT, "b"), (d, "x"), Replace), Ok(WriteReply::Renamed { ino: b, replaced: Some(a) }));
    assert_eq!((r.attr(a).nlink, r.attr(a).ctime), (0, Time::from(r.stamp())));
    assert_eq!(err(r.rename((ROOT, "b"), (ROOT, "c"), Replace)), FsError::NotFound);
    r.clean();
}

#[test]
fn types_and_flags() {
    let mut r = Rig::new();
    let (f, g) = (r.file(ROOT, "f"), r.file(ROOT, "g"));
    let (d, full) = (r.mkdir(ROOT, "d"), r.mkdir(ROOT, "full"));
    r.file(full, "x");
    assert_eq!(err(r.rename((ROOT, "d"), (ROOT, "f"), Replace)), FsError::NotDirectory);
    assert_eq!(err(r.rename((ROOT, "f"), (ROOT, "d"), Replace)), FsError::IsDirectory);
    assert_eq!(err(r.rename((ROOT, "d"), (ROOT, "full"), Replace)), FsError::NotEmpty);
    assert_eq!(err(r.rename((ROOT, "f"), (ROOT, "g"), NoReplace)), FsError::Exists);
    assert_eq!(err(r.rename((ROOT, "f"), (ROOT, "none"), Exchange)), FsError::NotFound);
    assert_eq!(
        r.rename((ROOT, "full"), (ROOT, "d"), Replace),
        Ok(WriteReply::Renamed { ino: full, replaced: Some(d) })
    );
    assert_eq!((r.attr(d).nlink, r.attr(ROOT).nlink), (0, 3));
    let sub = r.mkdir(full, "sub");
    assert_eq!(r.rename((ROOT, "f"), (full, "sub"), Exchange), Ok(WriteReply::Renamed { ino: f, replaced: Some(sub) }));
    assert_eq!((r.lookup(ROOT, "f"), r.lookup(full, "sub"), r.attr(sub).parent), (Some(sub), Some(f), ROOT));
    assert_eq!((r.attr(ROOT).nlink, r.attr(full).nlink), (4, 2));
    assert_eq!(r.lookup(ROOT, "g"), Some(g));
    r.clean();
}

#[test]
fn same_inode_is_nothing() {
    let mut r = Rig::new();
    let f = r.file(ROOT, "f");
    r.link(f, ROOT, "g").unwrap();
    let before = (r.attr(f), r.attr(ROOT));
    assert_eq!(r.rename((ROOT, "f"), (ROOT, "g"), Replace), Ok(WriteReply::Renamed { ino: f, replaced: None }));
    assert_eq!(r.rename((ROOT, "f"), (ROOT, "f"), Replace), Ok(WriteReply::Renamed { ino: f, replaced: None }));
    assert_eq!(err(r.rename((ROOT, "f"), (ROOT, "f"), NoReplace)), FsError::Exists);
    assert_eq!((r.attr(f), r.attr(ROOT)), before, "POSIX: both names stay, nothing is touched");
    r.clean();
}

/// Checks: SEMANTICS atomic-operations.
#[test]
fn directories_do_not_swallow_themselves() {
    let mut r = Rig::new();
    let a = r.mkdir(ROOT, "a");
    let b = r.mkdir(a, "b");
    let c = r.mkdir(b, "c");
    assert_eq!(err(r.rename((ROOT, "a"), (c, "x"), Replace)), FsError::Invalid);
    assert_eq!(err(r.rename((ROOT, "a"), (a, "x"), Replace)), FsError::Invalid);
    assert_eq!(err(r.rename((ROOT, "a"), (b, "c"), Exchange)), FsError::Invalid);
    assert_eq!(err(r.rename((b, "c"), (ROOT, "a"), Exchange)), FsError::Invalid);
    assert_eq!(err(r.rename((b, "c"), (ROOT, "a"), Replace)), FsError::NotEmpty);
    r.rename((b, "c"), (ROOT, "c"), Replace).unwrap();
    assert_eq!((r.attr(c).parent, r.attr(b).nlink, r.attr(ROOT).nlink), (ROOT, 2, 4));
    r.rename((ROOT, "a"), (c, "x"), Replace).unwrap();
    r.clean();
}

/// Checks: SEMANTICS special-renames.
#[test]
fn a_whiteout_takes_the_old_name() {
    let mut r = Rig::new();
    let (f, d) = (r.file(ROOT, "f"), r.mkdir(ROOT, "d"));
    let whiteout = |no_replace| Whiteout { uid: 1, gid: 2, no_replace };
    let links = r.attr(ROOT).nlink;
    let Ok(WriteReply::WhitedOut { ino, replaced: None, whiteout: left }) =
        r.rename((ROOT, "d"), (ROOT, "moved"), whiteout(true))
    else {
        panic!("no whiteout")
    };
    assert_eq!((ino, r.lookup(ROOT, "moved"), r.lookup(ROOT, "d")), (d, Some(d), Some(left)));
    let attr = r.attr(left);
    assert_eq!((attr.kind, attr.rdev, attr.mode, attr.nlink), (FileKind::CharDevice, 0, 0, 1));
    assert_eq!((attr.uid, attr.gid, r.attr(ROOT).nlink), (1, 2, links));
    assert_eq!(err(r.rename((ROOT, "f"), (ROOT, "moved"), whiteout(true))), FsError::Exists);
    assert_eq!(err(r.rename((ROOT, "f"), (ROOT, "moved"), whiteout(false))), FsError::IsDirectory);
    let over = r.rename((ROOT, "f"), (ROOT, "d"), whiteout(false));
    assert!(matches!(over, Ok(WriteReply::WhitedOut { replaced: Some(gone), .. }) if gone == left), "{over:?}");
    assert_eq!(r.lookup(ROOT, "d"), Some(f));
    assert_eq!(r.rename((ROOT, "d"), (ROOT, "d"), whiteout(false)), Ok(WriteReply::Renamed { ino: f, replaced: None }));
    r.clean();
}

/// Below feature level 4 a replica may be of an earlier version, which refuses this. All must give the same reply.
#[test]
fn names_are_exchanged_over_partitions_from_feature_level_4_on() {
    let mut r = Rig::new();
    r.file(ROOT, "f");
    r.internal(Internal::SetLevel { level: 3 }).unwrap();
    let far = Ino(1 << 30);
    let exchange = Rename { parent: ROOT, name: name("f"), new_parent: far, new_name: name("n"), mode: Exchange };
    let plan = |r: &Rig| r.p.plan(&Write::Rename(exchange.clone()));
    assert_eq!((plan(&r), err(r.rename((ROOT, "f"), (far, "n"), Exchange))), (WritePlan::Local, FsError::Invalid));
    let begin = |r: &mut Rig| {
        let (caller, write) = (r.caller(), Write::Rename(exchange.clone()));
        r.internal(Internal::TxnBegin { caller, write, spill_to: None }).unwrap()
    };
    let refused = InternalReply::Reply { op: None, result: Err(FsError::Invalid) };
    assert_eq!((begin(&mut r), r.p.txn_counts()), (refused, (0, 0)));
    r.internal(Internal::SetLevel { level: 4 }).unwrap();
    assert_eq!(plan(&r), WritePlan::Transaction);
    assert!(matches!(begin(&mut r), InternalReply::Begun(_)));
}

#[test]
fn plans() {
    let mut r = Rig::new();
    let (d, f) = (r.mkdir(ROOT, "d"), r.file(ROOT, "f"));
    let plan = |r: &Rig, s: &str, new_parent, mode| {
        r.p.plan(&Write::Rename(Rename { parent: ROOT, name: name(s), new_parent, new_name: name("n"), mode }))
    };
    assert_eq!(plan(&r, "f", d, Replace), WritePlan::Local);
    assert_eq!(plan(&r, "f", Ino(1 << 30), Replace), WritePlan::Transaction);
    assert_eq!(plan(&r, "d", Ino(1 << 30), Replace), WritePlan::Transaction);
    assert_eq!(err(r.rename((ROOT, "f"), (Ino(1 << 30), "n"), Exchange)), FsError::Invalid);
    assert_eq!(err(r.rename((ROOT, "f"), (Ino(1 << 30), "n"), Replace)), FsError::Conflict);
    assert_eq!(r.lookup(ROOT, "f"), Some(f));
}
