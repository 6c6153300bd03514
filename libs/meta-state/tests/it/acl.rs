//! Access control lists and flags of chattr(1). Random lists are in `model`.

use crate::{snapshot::round_trip, util::*};
use bytes::Bytes;
use fusefs_meta_state::{InternalReply, LEVEL, PartitionConfig, Work};
use fusefs_types::{
    FileKind, FsError, FsResult, Ino, KeyRange, PartitionId, Time,
    acl::AclKind,
    attr::inode_flags::{APPEND, IMMUTABLE, NODUMP, change},
    ops::*,
    quota::QuotaStep,
    txn::Internal,
};

/// user::rwx, user:5:rwx, group::r-x, mask::rwx, other::r-x
const SHARED: [(u16, u16, u32); 5] =
    [(0x01, 7, u32::MAX), (0x02, 7, 5), (0x04, 5, u32::MAX), (0x10, 7, u32::MAX), (0x20, 5, u32::MAX)];

pub fn value(entries: &[(u16, u16, u32)]) -> Bytes {
    let mut value = 2u32.to_le_bytes().to_vec();
    for (tag, rights, id) in entries {
        value.extend([tag.to_le_bytes(), rights.to_le_bytes()].concat());
        value.extend(id.to_le_bytes());
    }
    value.into()
}

/// [`SHARED`] with the rights of owner, mask and others in `mode`.
fn shared(mode: u16) -> Bytes {
    let [mut owner, user, group, mut mask, mut others] = SHARED;
    (owner.1, mask.1, others.1) = (mode >> 6 & 7, mode >> 3 & 7, mode & 7);
    value(&[owner, user, group, mask, others])
}

fn raised(config: PartitionConfig) -> Rig {
    let mut r = Rig::with(config);
    r.internal(Internal::SetLevel { level: LEVEL }).unwrap();
    r.internal(Internal::Quota(QuotaStep::Sort { sorted: None })).unwrap();
    r
}

fn name_of(kind: AclKind) -> Bytes {
    Bytes::from_static(kind.name().as_bytes())
}

fn set(r: &mut Rig, ino: Ino, kind: AclKind, value: Bytes) -> FsResult<WriteReply> {
    let (name, mode) = (name_of(kind), XattrMode::Any);
    r.write(Write::SetXattr(SetXattr { ino, name, value, mode, kill_set_gid: false }))
}

fn get(r: &Rig, ino: Ino, kind: AclKind) -> Option<Bytes> {
    match r.read(Read::GetXattr { ino, name: name_of(kind) }) {
        Ok(ReadReply::Xattr(value)) => Some(value),
        Err(FsError::NoData) => None,
        other => panic!("{other:?}"),
    }
}

fn create(parent: Ino, s: &str, node: NewNode, mode: u16, masked: u16) -> Write {
    Write::Create(Create { parent, name: name(s), node, mode, masked, uid: 1, gid: 2, exclusive: true })
}

/// Checks: SEMANTICS permissions.
#[test]
fn new_inodes_get_the_default_list_of_their_directory_whatever_the_umask() {
    let mut r = raised(config());
    let make = |r: &mut Rig, write| match r.write(write) {
        Ok(WriteReply::Created { attr, .. }) => attr,
        other => panic!("{other:?}"),
    };
    assert_eq!(make(&mut r, create(ROOT, "before", NewNode::File, 0o644, 0o022)).mode, 0o644);
    set(&mut r, ROOT, AclKind::Default, value(&SHARED)).unwrap();
    assert_eq!(r.attr(ROOT).mode, 0o755, "a default list gives no rights to the directory itself");
    let file = make(&mut r, create(ROOT, "f", NewNode::File, 0o644, 0o022));
    let fifo = make(&mut r, create(ROOT, "p", NewNode::Special(FileKind::Fifo, 0), 0o644, 0o022));
    let tmpfile = Tmpfile { parent: ROOT, mode: 0o644, masked: 0o022, uid: 1, gid: 2 };
    let nameless = make(&mut r, Write::Tmpfile(tmpfile));
    for attr in [file, fifo, nameless] {
        assert_eq!((attr.mode, attr.has_xattr), (0o664, false), "0666 was asked for, and the list allows 0775");
        assert_eq!(
            (get(&r, attr.ino, AclKind::Access), get(&r, attr.ino, AclKind::Default)),
            (Some(shared(0o664)), None)
        );
    }
    let dir = make(&mut r, create(ROOT, "d", NewNode::Directory, 0o2700, 0o077));
    assert_eq!((dir.mode, get(&r, dir.ino, AclKind::Access)), (0o2775, Some(shared(0o775))));
    assert_eq!(get(&r, dir.ino, AclKind::Default), Some(value(&SHARED)));
    let link = make(&mut r, create(dir.ino, "s", NewNode::Symlink("t".into()), 0o777, 0));
    assert_eq!((link.mode, link.flags), (0o777, 0));
    assert_eq!(err(set(&mut r, link.ino, AclKind::Access, value(&SHARED))), FsError::NotSupported);
    assert_eq!(err(set(&mut r, file.ino, AclKind::Default, value(&SHARED))), FsError::AccessDenied);
    assert_eq!(err(set(&mut r, file.ino, AclKind::Access, value(&SHARED[1..]))), FsError::Invalid);
    // A list that says no more than a mode is a mode. One without entries removes the list.
    set(&mut r, ROOT, AclKind::Default, value(&[SHARED[0], SHARED[2], (0x20, 0, u32::MAX)])).unwrap();
    let plain = make(&mut r, create(ROOT, "plain", NewNode::File, 0o644, 0o022));
    assert_eq!((plain.mode, plain.flags, get(&r, ROOT, AclKind::Default).is_some()), (0o640, 0, true));
    set(&mut r, ROOT, AclKind::Default, value(&[])).unwrap();
    assert_eq!((r.attr(ROOT).flags, get(&r, ROOT, AclKind::Default)), (0, None));
    r.clean();
}

/// Checks: SEMANTICS permissions.
#[test]
fn a_directory_that_is_made_in_another_partition_gets_the_list_too() {
    let far = 1 << 20;
    let ranges = vec![KeyRange::inos(far, 2 * far)];
    let mut r = raised(config());
    let mut other = raised(PartitionConfig { partition: PartitionId(2), ranges, ..config() });
    set(&mut r, ROOT, AclKind::Default, value(&SHARED)).unwrap();
    let (caller, write) = (r.caller(), create(ROOT, "d", NewNode::Directory, 0o750, 0o027));
    let begun = r.internal(Internal::TxnBegin { caller, write, spill_to: Some(Ino(far).into()) });
    assert!(matches!(begun, Ok(InternalReply::Begun(_))), "{begun:?}");
    r.p = round_trip(&r.p);
    let work = r.p.txn_work();
    let [Work::SendTxn(message)] = &work[..] else { panic!("{work:?}") };
    let (txn, part, step) = (message.txn, message.part, Internal::Txn(message.clone()));
    let Ok(InternalReply::Part(reply)) = other.internal(step) else { panic!("not executed") };
    let made = reply.attr.unwrap();
    assert_eq!((made.mode, get(&other, made.ino, AclKind::Access)), (0o775, Some(shared(0o775))));
    assert_eq!(get(&other, made.ino, AclKind::Default), Some(value(&SHARED)));
    r.internal(Internal::TxnPrepared { txn, part, result: Ok(reply) }).unwrap();
    assert_eq!((r.lookup(ROOT, "d"), r.p.txn_counts()), (Some(made.ino), (0, 0)));
}

/// Old logs have such refusals.
/// Checks: SEMANTICS permissions.
#[test]
fn there_are_no_lists_below_feature_level_5() {
    let mut r = Rig::new();
    r.internal(Internal::SetLevel { level: 4 }).unwrap();
    assert_eq!(err(set(&mut r, ROOT, AclKind::Access, value(&SHARED))), FsError::NotSupported);
    let remove = Write::RemoveXattr(RemoveXattr { ino: ROOT, name: name_of(AclKind::Access) });
    assert_eq!(err(r.write(remove)), FsError::NotSupported);
}

/// Checks: SEMANTICS permissions.
#[test]
fn what_is_immutable_stays_and_what_only_grows_loses_nothing() {
    let mut r = raised(config());
    let (d, f) = (r.mkdir(ROOT, "d"), r.file(ROOT, "f"));
    let old = r.file(d, "old");
    let flag = |r: &mut Rig, ino, flags: u32| {
        let attr = r.setattr(SetAttr { ino, flags: Some(change(!flags, flags)), ..SetAttr::default() }).unwrap();
        assert_eq!(attr.flags, flags);
    };
    let with = |ino, change: fn(&mut SetAttr)| {
        let mut set = SetAttr { ino, ..SetAttr::default() };
        change(&mut set);
        set
    };
    let append = |ino| Append::new(ino, vec![inline(0, b"x")], 1);
    let xattr = |ino| {
        let (name, value, mode) = ("user.a".into(), Bytes::new(), XattrMode::Any);
        Write::SetXattr(SetXattr { ino, name, value, mode, kill_set_gid: false })
    };
    for (flags, grows) in [(IMMUTABLE, false), (APPEND | NODUMP, true)] {
        flag(&mut r, d, flags);
        flag(&mut r, f, flags);
        let before = r.attr(d);
        let refused = [
            r.unlink(ROOT, "f"),
            r.rmdir(ROOT, "d"),
            r.unlink(d, "old"),
            r.rename((ROOT, "f"), (ROOT, "g"), RenameMode::Replace),
            r.rename((d, "old"), (ROOT, "g"), RenameMode::Replace),
            r.link(f, ROOT, "g"),
            r.write(xattr(f)),
            r.write(Write::CopyRange(CopyRange { ino: f, offset: 0, from: old, skip: 0, len: 1 })),
            r.write(Write::SetAttr(with(f, |set| set.mode = Some(0)))),
            r.write(Write::SetAttr(with(f, |set| set.size = Some(0)))),
            r.write(Write::SetAttr(with(f, |set| set.mtime = Some(SetTime::At(Time(1)))))),
        ];
        assert!(refused.iter().all(|r| *r == Err(FsError::NotPermitted)), "{flags:x}: {refused:?}");
        assert_eq!(r.attr(d), before);
        let allowed = [
            r.create(d, "new", NewNode::File).map(drop),
            r.write(Write::Append(append(f))).map(drop),
            r.setattr(with(f, |set| set.mtime = Some(SetTime::Now))).map(drop),
            r.read(Read::Open { ino: f, write: true, name: None, beyond: None }).map(drop),
        ];
        let expected = if grows { Ok(()) } else { Err(FsError::NotPermitted) };
        assert_eq!(allowed, [expected; 4], "{flags:x}");
        // A client has told an application that it has these bytes.
        r.commit(f, 0, vec![inline(0, b"acknowledged")]).unwrap();
        r.write(Write::Append(Append { acknowledged: true, ..append(f) })).unwrap();
    }
    flag(&mut r, d, 0);
    flag(&mut r, f, 0);
    r.unlink(d, "old").unwrap();
    r.unlink(ROOT, "f").unwrap();
    r.clean();
}
