//! No command works without a bound: what it removes besides the records that it names is counted, not timed.

use crate::snapshot::round_trip;
use crate::util::*;
use fusefs_types::{
    FsError, Ino, Source,
    command::Body,
    ids::{AckRange, MountId, Origin},
    limits,
    lock::{LockOp, LockOwner, LockSpace, SetLock},
    ops::*,
    txn::Internal,
};

/// Extents of one byte with a byte's hole between them.
fn fragmented(r: &mut Rig, name: &str, extents: u64) -> Ino {
    let f = r.file(ROOT, name);
    for first in (0..extents).step_by(limits::COMMIT_ITEMS_MAX) {
        let some = first..(first + limits::COMMIT_ITEMS_MAX as u64).min(extents);
        let extent =
            |i: u64| Piece::Extent(fusefs_types::Extent { offset: 2 * i, len: 1, codec: 0, source: Source::Zero });
        r.commit(f, 0, some.map(extent).collect()).unwrap();
    }
    f
}

/// Runs a command and returns how many one-byte extents it removed.
fn removed<T>(r: &mut Rig, command: impl FnOnce(&mut Rig) -> T) -> u64 {
    let before = r.p.usage().bytes;
    command(r);
    before - r.p.usage().bytes
}

fn extents(r: &Rig, ino: Ino) -> usize {
    match r.read(Read::Extents { ino, offset: 0, len: u64::MAX, data: false }) {
        Ok(ReadReply::Extents { extents, end, .. }) => {
            assert!(end == u64::MAX || extents.len() == limits::EXTENTS_REPLY_MAX);
            extents.len()
        }
        other => panic!("{other:?}"),
    }
}

/// Checks: PROTOCOL 9; SEMANTICS file-sizes.
#[test]
fn a_truncation_of_many_extents_cuts_a_batch_and_hides_the_rest() {
    let mut r = Rig::new();
    let f = fragmented(&mut r, "f", 100_000);
    let batch = limits::CUT_BATCH as u64;
    assert_eq!(removed(&mut r, |r| r.truncate(f, 11).unwrap()), batch);
    assert_eq!((r.attr(f).size, extents(&r, f)), (11, 6));
    assert!(r.attr(f).allocated <= 11, "st_blocks does not show the tail: {}", r.attr(f).allocated);
    r.truncate(f, 200_000).unwrap();
    assert_eq!(extents(&r, f), 6, "growing shows nothing of it");
    r.commit(f, 1, vec![piece(150_001, 10, 1, 0)]).unwrap();
    assert_eq!((extents(&r, f), r.attr(f).size), (7, 200_000), "and a write into it shows only itself");
    let mut commands = 0;
    while r.covered(f) {
        let gone = removed(&mut r, |r| r.clear_covers());
        assert!(gone <= batch, "{gone} extents in one command");
        assert_eq!(extents(&r, f), 7);
        commands += 1;
    }
    assert!(commands >= 95, "{commands} commands for 99,000 extents");
    assert_eq!((r.p.usage().bytes, r.attr(f).allocated), (16, 16));
    r.clean();
}

/// Checks: SEMANTICS file-sizes.
#[test]
fn holes_and_new_data_over_many_extents_are_bounded_too() {
    let mut r = Rig::new();
    let batch = limits::CUT_BATCH as u64;
    let f = fragmented(&mut r, "f", 10_000);
    assert_eq!(removed(&mut r, |r| r.commit(f, 0, vec![Piece::Hole { offset: 3, len: 9_990 }]).unwrap()), batch);
    assert_eq!(extents(&r, f), limits::EXTENTS_REPLY_MAX);
    let before = r.p.usage().bytes;
    r.commit(f, 0, vec![piece(9_995, 5_000, 1, 0), piece(0, 10, 2, 0)]).unwrap();
    assert_eq!(r.p.usage().bytes, before + 5_010 - batch, "the old ones went in a batch");
    let content = r.content_at(f, 9_990, 20_000);
    assert_eq!(
        (content[4], content[5], content[5_004]),
        (0, object_byte(&object(1), 0), object_byte(&object(1), 4_999))
    );
    while r.clear_covers() {
        assert_eq!(r.content_at(f, 9_990, 20_000), content);
    }
    let old = 1 + (14_995..20_000).filter(|at| at % 2 == 0).count() as u64;
    assert_eq!((r.attr(f).allocated, r.p.usage().bytes), (5_010 + old, 5_010 + old));
    r.clean();
}

/// What is left of a large cover between scattered writes is bounded: beyond it commits wait for the leader, while
/// truncation passes and takes all covers in.
#[test]
fn scattered_writes_into_a_cover_wait_for_the_leader_in_the_end() {
    let mut r = Rig::new();
    let f = fragmented(&mut r, "f", 120_000);
    r.truncate(f, 0).unwrap();
    let mut laid = 0;
    while laid < 1_700 {
        match r.commit(f, 1, vec![piece(2_100 + laid * 140, 1, laid + 1, 0)]) {
            Ok(_) => laid += 1,
            Err(e) => {
                assert_eq!(e, FsError::Overloaded);
                break;
            }
        }
    }
    assert_eq!(laid, limits::COVERS_PER_FILE_MAX as u64, "each leaves a cover of 69 extents behind");
    r.clean();
    r.truncate(f, 0).unwrap();
    assert_eq!((extents(&r, f), r.attr(f).allocated), (0, 0));
    while r.clear_covers() {}
    assert_eq!(r.p.usage().bytes, 0);
    r.clean();
}

#[test]
fn an_orphan_with_covers_is_freed_in_batches() {
    let mut r = Rig::new();
    let f = fragmented(&mut r, "f", 5_000);
    r.truncate(f, 1_000).unwrap();
    r.commit(f, 1, vec![piece(500, 4_000, 1, 0)]).unwrap();
    r.unlink(ROOT, "f").unwrap();
    r.internal(Internal::Pin { session: SESSION, held: vec![], released: vec![f] }).unwrap();
    let mut commands = 0;
    while r.p.usage().orphans > 0 {
        let gone = removed(&mut r, |r| r.internal(Internal::FreeOrphans { inos: vec![f] }).unwrap());
        assert!(gone <= limits::CUT_BATCH as u64 + 4_000, "{gone}");
        r.clean();
        commands += 1;
    }
    assert!(commands >= 3, "{commands}");
    assert_eq!((r.p.usage().bytes, r.covered_files()), (0, vec![]));
}

fn lock(ino: Ino, start: u64) -> Write {
    let owner = LockOwner { space: LockSpace::Posix, id: 1 };
    Write::SetLock(SetLock {
        ino,
        owner,
        start,
        end: start,
        op: LockOp::Write,
        wait: false,
        pid: 1,
        memory: Default::default(),
    })
}

/// One session with thousands of locks, replies about orphans and stored replies ends in steps. It is ended from the
/// first step on, and a restart in between changes nothing.
#[test]
fn a_session_that_leaves_much_behind_ends_in_steps() {
    let mut r = Rig::new();
    let files: Vec<Ino> = (0..3_000).map(|i| r.file(ROOT, &format!("f{i}"))).collect();
    for ino in &files {
        r.write(lock(*ino, 0)).unwrap();
    }
    for (i, ino) in files.iter().enumerate().skip(1_000) {
        r.unlink(ROOT, &format!("f{i}")).unwrap();
        r.internal(Internal::Pin { session: SESSION, held: vec![*ino], released: vec![] }).unwrap();
    }
    let other = fusefs_types::SessionId(8);
    r.internal(Internal::Attach { session: other, token: token() }).unwrap();
    let caller = r.caller();
    let foreign = Caller { session: other, ..caller };
    assert!(matches!(
        r.apply(Body::Client(foreign, lock(files[5], 3))),
        fusefs_meta_state::CommandOutcome::Client(Ok(_))
    ));
    let state = |r: &Rig| (r.p.file_locks(), r.p.pins(), r.p.replies());
    let (mut before, mut steps) = (state(&r), 0);
    assert_eq!((before.0, before.1), (3_001, 2_000));
    assert!(before.2 > 8_000);
    let end = Internal::EndSession { session: SESSION, revoked: true };
    loop {
        let done = r.internal(end.clone());
        steps += 1;
        assert_eq!(err(r.write(lock(files[0], 9))), FsError::Stale);
        let now = state(&r);
        let gone = (before.0 - now.0) + (before.1 - now.1) + (before.2 - now.2);
        assert!(gone <= limits::CUT_BATCH as u64, "{gone} records in step {steps}");
        r.clean();
        if done.is_ok() {
            break;
        }
        assert_eq!(done, Err(FsError::Conflict));
        assert!(gone > 0, "every step brings it on");
        r.p = round_trip(&r.p);
        before = now;
    }
    assert_eq!(state(&r), (1, 0, 1), "what is the other session's stays");
    assert!(steps > 12, "{steps}");
    assert_eq!(r.internal(end), Ok(fusefs_meta_state::InternalReply::Done), "and again");
}

#[test]
fn acknowledging_many_replies_drops_a_batch_per_command() {
    let mut r = Rig::new();
    let f = r.file(ROOT, "f");
    for _ in 0..3_000 {
        r.truncate(f, 1).unwrap();
    }
    let range = |mount, last| AckRange { mount: MountId(mount), origin: Origin::Fuse, first: 1, last };
    let send = |r: &mut Rig, acks: Vec<AckRange>| {
        let before = r.p.replies();
        let caller = Caller { acks, ..r.caller() };
        r.apply(Body::Client(caller, Write::SetAttr(SetAttr { ino: f, ..SetAttr::default() })));
        (before + 1).saturating_sub(r.p.replies())
    };
    let batch = limits::CUT_BATCH as u64;
    assert_eq!(send(&mut r, vec![range(1, 3_000)]), batch);
    assert_eq!(send(&mut r, vec![range(2, 3)]), 0, "another range");
    assert_eq!(send(&mut r, vec![range(1, 3_001)]), batch);
    assert_eq!(send(&mut r, vec![range(1, 3_001)]), 3_001 - 2 * batch);
    assert_eq!(r.p.replies(), 4, "those that nobody acknowledged");
    r.clean();
}
