//! What extended attributes are charged, before and after the partition's level rises.

use crate::{snapshot::round_trip, util::*};
use bytes::Bytes;
use fusefs_meta_state::CommandOutcome;
use fusefs_types::{
    FsError, FsResult, Hlc, Ino,
    command::Body,
    limits::{XATTR_BYTES_MAX, XATTR_CAPABILITY},
    ops::*,
    quota::{Amount, FileOwner, QuotaStep},
    txn::Internal,
    write_behind::{WriteBehindBatch, WriteBehindBody, WriteBehindOp},
};

/// With a name of 7 bytes, an attribute of this length is charged 64 KiB.
const LONG: usize = (64 << 10) - 7;

/// A partition at the level before the charges, and a file in a directory with a quota.
fn start() -> (Rig, Ino, Ino) {
    let mut r = Rig::new();
    r.internal(Internal::SetLevel { level: XATTR_CHARGE_LEVEL - 1 }).unwrap();
    let root_dir = r.mkdir(ROOT, "d");
    let limit = Some(Amount { bytes: 1, inodes: 0 });
    for step in [
        QuotaStep::Limit { root_dir, limit },
        QuotaStep::RootDir { root_dir, project: 1 },
        QuotaStep::Sort { sorted: None },
    ] {
        r.internal(Internal::Quota(step)).unwrap();
    }
    let file = r.file(root_dir, "f");
    (r, root_dir, file)
}

fn raise(r: &mut Rig) {
    r.internal(Internal::SetLevel { level: XATTR_CHARGE_LEVEL }).unwrap();
}

fn setting(ino: Ino, name: &str, len: usize) -> Write {
    let (name, value) = (Bytes::from(name.to_owned()), vec![1; len].into());
    Write::SetXattr(SetXattr { ino, name, value, mode: XattrMode::Any, kill_set_gid: false })
}

fn set(r: &mut Rig, ino: Ino, n: usize, len: usize) -> FsResult<()> {
    r.write(setting(ino, &format!("user.{n:02}"), len)).map(drop)
}

fn remove(r: &mut Rig, ino: Ino, n: usize) {
    r.write(Write::RemoveXattr(RemoveXattr { ino, name: format!("user.{n:02}").into() })).unwrap();
}

/// The bytes in use, on which the volume, the directory, the user and fsck agree.
fn used(r: &Rig) -> u64 {
    r.clean();
    let p = round_trip(&r.p);
    let (Ok(ReadReply::Quotas(trees)), Ok(ReadReply::Owners(owners))) =
        (r.read(Read::Quotas { project: 1 }), r.read(Read::Owners { owners: vec![FileOwner::User(10)] }))
    else {
        panic!("no quotas")
    };
    assert_eq!([trees[0].used.bytes, owners[0].used.bytes], [p.usage().space(); 2]);
    p.usage().space()
}

#[test]
fn attributes_count_until_they_or_their_inode_go() {
    let (mut r, dir, f) = start();
    raise(&mut r);
    set(&mut r, f, 0, 100).unwrap();
    set(&mut r, dir, 0, 0).unwrap();
    assert_eq!(used(&r), 114);
    set(&mut r, f, 0, 10).unwrap();
    remove(&mut r, dir, 0);
    r.write(setting(f, XATTR_CAPABILITY, 20)).unwrap();
    assert_eq!(used(&r), 17 + 39);
    r.write(Write::Append(Append::new(f, vec![inline(0, b"abc")], 3))).unwrap();
    assert_eq!(used(&r), 17 + 3, "an append removes the capabilities");
    r.unlink(dir, "f").unwrap();
    r.internal(Internal::FreeUnheld { inos: vec![f], term: 1 }).unwrap();
    assert_eq!(used(&r), 0);
}

#[test]
fn the_attributes_of_an_inode_are_limited() {
    let (mut r, _, f) = start();
    raise(&mut r);
    (0..16).for_each(|n| set(&mut r, f, n, LONG).unwrap());
    assert_eq!([set(&mut r, f, 16, 0), set(&mut r, f, 0, LONG + 1)], [Err(FsError::NoSpace); 2]);
    assert_eq!(used(&r), XATTR_BYTES_MAX);
}

#[test]
fn earlier_attributes_stay_usable_and_count_once_one_is_set() {
    let (mut r, _, f) = start();
    (0..20).for_each(|n| set(&mut r, f, n, LONG).unwrap());
    assert_eq!(used(&r), 0);
    raise(&mut r);
    assert_eq!(r.read(Read::GetXattr { ino: f, name: "user.19".into() }), Ok(ReadReply::Xattr(vec![1; LONG].into())));
    remove(&mut r, f, 19);
    assert_eq!((set(&mut r, f, 19, 1), used(&r)), (Err(FsError::NoSpace), 0));
    set(&mut r, f, 0, LONG).unwrap();
    assert_eq!(used(&r), 19 << 16);
    (0..19).for_each(|n| remove(&mut r, f, n));
    assert_eq!(used(&r), 0);
}

#[test]
fn what_a_delegate_has_acknowledged_is_charged_and_never_refused() {
    for is_raised_first in [true, false] {
        let (mut r, dir, f) = start();
        if is_raised_first {
            raise(&mut r);
        }
        let Ok(WriteReply::Delegated(given)) = r.write(Write::Delegate(Delegate { dir, known: 0 })) else { panic!() };
        raise(&mut r);
        (0..16).for_each(|n| set(&mut r, f, n, LONG).unwrap());
        let body = WriteBehindBody::Write(setting(f, "user.16", 3));
        let ops = vec![WriteBehindOp { told: Hlc(r.clock + 1), makes: Ino(0), print: 0, found: Vec::new(), body }];
        let batch = WriteBehindBatch {
            session: SESSION,
            token: token(),
            delegation: given.delegation,
            first: 1,
            ops,
            ends: false,
        };
        assert!(matches!(r.apply(Body::WriteBehind(batch)), CommandOutcome::WriteBehind(Ok(_))));
        assert_eq!(used(&r), XATTR_BYTES_MAX + 10);
    }
}
