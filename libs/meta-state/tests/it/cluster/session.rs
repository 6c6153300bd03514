//! Sessions, stored replies, fences, orphans: one partition at a time.

use crate::util::{Rig, SESSION, err, name, object, piece, token};
use fusefs_meta_state::{CommandOutcome, InternalReply, Work, session::Admission};
use fusefs_types::{
    FsError, FsResult, Ino, SessionId, Token,
    command::Body,
    ids::{AckRange, Incarnation, MountId, OpId, Origin},
    limits,
    ops::{Caller, Create, NewNode, Piece, Read, ReadReply, Write, WriteReply},
    txn::{Internal, Rest},
};

const ROOT: Ino = Ino::ROOT;
const OTHER: SessionId = SessionId(8);

fn op(number: u64) -> OpId {
    OpId { mount: MountId(1), origin: Origin::Fuse, number, step: 0 }
}

fn caller(number: u64) -> Caller {
    Caller { session: SESSION, token: token(), op: op(number), acks: vec![] }
}

fn create(s: &str) -> Write {
    let node = NewNode::File;
    Write::Create(Create { parent: ROOT, name: name(s), node, mode: 0o600, masked: 0, uid: 0, gid: 0, exclusive: true })
}

fn send(r: &mut Rig, caller: Caller, write: Write) -> FsResult<WriteReply> {
    match r.apply(Body::Client(caller, write)) {
        CommandOutcome::Client(result) => result,
        other => panic!("{other:?}"),
    }
}

fn acks(first: u64, last: u64) -> Vec<AckRange> {
    vec![AckRange { mount: MountId(1), origin: Origin::Fuse, first, last }]
}

#[test]
fn a_retry_gets_the_stored_answer() {
    let mut r = Rig::new();
    let first = send(&mut r, caller(1), create("a"));
    assert!(first.is_ok());
    assert_eq!(send(&mut r, caller(1), create("a")), first);
    assert_eq!(send(&mut r, caller(2), create("a")), Err(FsError::Exists));
    r.unlink(ROOT, "a").unwrap_err(); // op 1 of the rig is the same op id: another request
    assert_eq!(send(&mut r, caller(2), create("a")), Err(FsError::Exists), "an error is an outcome, too");
    assert_eq!(err(send(&mut r, caller(1), create("b"))), FsError::FingerprintMismatch);
    assert_eq!(r.p.reply_of(SESSION, op(1)), Some(Admission::Done(first)));
}

/// Checks: PROTOCOL 16.
#[test]
fn acknowledged_operations_never_run_again() {
    let mut r = Rig::new();
    send(&mut r, caller(1), create("a")).unwrap();
    send(&mut r, caller(3), create("b")).unwrap();
    send(&mut r, Caller { acks: acks(1, 2), ..caller(4) }, create("c")).unwrap();
    assert_eq!(r.p.reply_of(SESSION, op(1)), None);
    assert!(r.p.reply_of(SESSION, op(3)).is_some());
    assert_eq!(err(send(&mut r, caller(1), create("a"))), FsError::TooOld);
    assert_eq!(err(send(&mut r, caller(2), create("d"))), FsError::TooOld);
    assert_eq!(r.lookup(ROOT, "d"), None);
}

/// Checks: PROTOCOL 16.
#[test]
fn the_reply_table_is_bounded() {
    let mut r = Rig::new();
    let max = limits::REPLIES_PER_SESSION_MAX as u64;
    for n in 1..=max {
        assert_eq!(err(send(&mut r, caller(n), Write::Unlink(gone()))), FsError::NotFound);
    }
    assert_eq!(err(send(&mut r, caller(max + 1), create("a"))), FsError::Overloaded);
    assert_eq!(err(send(&mut r, caller(5), Write::Unlink(gone()))), FsError::NotFound, "retries are still answered");
    send(&mut r, Caller { acks: acks(1, 10), ..caller(max + 1) }, create("a")).unwrap();
}

#[test]
fn the_replies_of_all_sessions_are_bounded_in_bytes() {
    let mut r = Rig::new();
    r.internal(Internal::SetLevel { level: fusefs_meta_state::LEVEL }).unwrap();
    let touch = Write::SetAttr(fusefs_types::ops::SetAttr { ino: ROOT, mode: Some(0o755), ..Default::default() });
    // Sessions that never acknowledge; each sends until it has to wait.
    let (mut stored, [(_, many), (bytes, few)]) = (Vec::new(), limits::REPLIES_BY_BYTES);
    while stored.last() != Some(&few) {
        let session = SessionId(100 + stored.len() as u128);
        r.internal(Internal::Attach { session, token: token() }).unwrap();
        stored
            .push((1..).take_while(|n| send(&mut r, Caller { session, ..caller(*n) }, touch.clone()).is_ok()).count());
        assert!(r.p.memory() < bytes * 3 / 2, "{stored:?}");
    }
    assert!(stored[0] == limits::REPLIES_PER_SESSION_MAX && stored.contains(&many), "{stored:?}");
    let next = Caller { session: SessionId(100), ..caller(1 << 20) };
    assert_eq!(err(send(&mut r, next.clone(), touch.clone())), FsError::Overloaded);
    let acknowledges = Caller { acks: acks(1, 1 << 19), ..next };
    let passes = (0..1000).any(|_| send(&mut r, acknowledges.clone(), touch.clone()).is_ok());
    assert!(passes, "a session that acknowledges goes on");
}

fn gone() -> fusefs_types::ops::Unlink {
    fusefs_types::ops::Unlink { parent: ROOT, name: name("x"), directory: false }
}

/// Checks: PROTOCOL 11.
#[test]
fn only_attached_sessions_mutate() {
    let mut r = Rig::new();
    let stranger = Caller { session: OTHER, ..caller(1) };
    assert_eq!(err(send(&mut r, stranger.clone(), create("a"))), FsError::NotAttached);
    let open = Read::Open { ino: ROOT, write: false, name: None, beyond: None };
    assert_eq!(err(r.p.read(OTHER, &open)), FsError::NotAttached);
    r.internal(Internal::Attach { session: OTHER, token: token() }).unwrap();
    send(&mut r, stranger, create("a")).unwrap();
}

/// Checks: PROTOCOL 10.
#[test]
fn older_tokens_are_fenced() {
    let mut r = Rig::new();
    let newer = Token { attach: 0, incarnation: Incarnation(2) };
    send(&mut r, Caller { token: newer, ..caller(1) }, create("a")).unwrap();
    assert_eq!(err(send(&mut r, caller(2), create("b"))), FsError::Fenced, "takeover is lazy");
    let fence = Token { attach: 1, incarnation: Incarnation(0) };
    r.internal(Internal::Fence { session: SESSION, token: fence }).unwrap();
    assert_eq!(err(send(&mut r, Caller { token: newer, ..caller(2) }, create("b"))), FsError::Fenced);
    assert_eq!(err(r.internal(Internal::Attach { session: SESSION, token: newer })), FsError::Fenced);
}

/// Checks: PROTOCOL 11.
#[test]
fn an_ended_session_stays_ended() {
    let mut r = Rig::new();
    send(&mut r, caller(1), create("a")).unwrap();
    r.internal(Internal::EndSession { session: SESSION, revoked: true }).unwrap();
    assert_eq!(r.p.reply_of(SESSION, op(1)), None);
    for _ in 0..2 {
        assert_eq!(err(send(&mut r, caller(1), create("a"))), FsError::Stale);
        let late = r.internal(Internal::Attach { session: SESSION, token: token() });
        assert_eq!(err(late), FsError::Stale, "an attachment proposed before the end");
    }
    assert!(r.p.attached().is_empty());
    r.internal(Internal::EndSession { session: SESSION, revoked: true }).unwrap();
}

/// The leader of term 1 frees all orphans, because no session holds them.
fn free(r: &mut Rig) -> FsResult<InternalReply> {
    let inos = r.p.list_orphans(Ino(0), 1000).0.iter().map(|orphan| orphan.ino).collect();
    r.internal(Internal::FreeUnheld { inos, term: 1 })
}

#[test]
fn orphans_go_on_the_word_of_the_leader_of_the_term() {
    let mut r = Rig::new();
    let (ino, named) = (r.file(ROOT, "a"), r.file(ROOT, "b"));
    r.commit(ino, 0, vec![piece(0, 10, 1, 0)]).unwrap();
    r.unlink(ROOT, "a").unwrap();
    r.internal(Internal::Attach { session: OTHER, token: token() }).unwrap();
    let open = Read::Open { ino, write: true, name: None, beyond: None };
    assert_eq!(err(r.p.read(OTHER, &open)), FsError::NotFound, "too late to hold it");
    assert!(matches!(r.p.read(SESSION, &open), Ok(ReadReply::Attr(_))));
    r.internal(Internal::FreeUnheld { inos: vec![ino], term: 2 }).unwrap();
    assert!(r.p.inode(ino).is_ok(), "sessions may have opened it since");
    r.internal(Internal::FreeUnheld { inos: vec![ino, named], term: 1 }).unwrap();
    assert_eq!(err(r.p.inode(ino)), FsError::NotFound);
    assert!(r.p.inode(named).is_ok(), "a file with a name is nobody's to free");
    assert!(matches!(&r.p.work()[..], [Work::DeleteObjects(list)] if list[0].0 == object(1)));
    r.clean();
}

#[test]
fn logs_of_earlier_versions_mean_what_they_meant() {
    let mut r = Rig::new();
    r.internal(Internal::Attach { session: OTHER, token: token() }).unwrap();
    let ino = r.file(ROOT, "a");
    r.unlink(ROOT, "a").unwrap();
    let pin = |session, held: &[Ino], released: &[Ino]| Internal::Pin {
        session,
        held: held.to_vec(),
        released: released.to_vec(),
    };
    let free = Internal::FreeOrphans { inos: vec![ino] };
    r.internal(pin(SESSION, &[ino], &[])).unwrap();
    r.internal(pin(OTHER, &[], &[ino])).unwrap();
    r.internal(free.clone()).unwrap();
    assert!(r.p.inode(ino).is_ok(), "one holds it");
    r.internal(pin(SESSION, &[], &[ino])).unwrap();
    r.internal(pin(SESSION, &[ino], &[])).unwrap(); // a late duplicate
    r.internal(free).unwrap();
    assert_eq!(err(r.p.inode(ino)), FsError::NotFound);
    r.clean();
}

#[test]
fn the_last_word_about_a_resting_session_counts() {
    let mut r = Rig::new();
    let say = |r: &mut Rig, session, number, held| {
        r.internal(Internal::Rest { sessions: vec![Rest { session, number, held, order: 9 }] }).unwrap();
        r.p.is_resting(session)
    };
    let term = 1 << 32;
    assert!(say(&mut r, SESSION, term + 2, Some(vec![Ino(5)])));
    let known = |r: &Rig| r.p.earlier_sessions(r.stamp())[0].held.clone();
    assert_eq!(known(&r), Some((vec![Ino(5)], 9)));
    r.file(ROOT, "a");
    assert!(!r.p.is_resting(SESSION), "a file is born open");
    assert!(!say(&mut r, SESSION, term + 1, Some(vec![])), "an older word");
    assert!(say(&mut r, SESSION, term + 3, Some(vec![])));
    assert!(!say(&mut r, SESSION, term + 4, None));
    assert!(!say(&mut r, SESSION, term + 3, Some(vec![])), "it opened something meanwhile");
    assert!(!say(&mut r, SESSION, 2 * term + 5, Some(vec![])), "of a leader of another term");
    assert!(!say(&mut r, OTHER, term + 6, Some(vec![])), "not attached");
    assert!(say(&mut r, SESSION, term + 7, Some(vec![])));
    r.p = crate::snapshot::round_trip(&r.p);
    assert_eq!(known(&r), Some((vec![], 9)));
    r.internal(Internal::EndSession { session: SESSION, revoked: false }).unwrap();
    assert!(!r.p.is_resting(SESSION) && r.p.earlier_sessions(r.stamp()).is_empty());
}

/// Checks: SEMANTICS open-files.
#[test]
fn the_end_of_a_session_releases_its_orphans() {
    let mut r = Rig::new();
    r.file(ROOT, "a");
    r.unlink(ROOT, "a").unwrap();
    r.internal(Internal::EndSession { session: SESSION, revoked: true }).unwrap();
    free(&mut r).unwrap();
    assert_eq!(r.p.usage().inodes, 1);
}

#[test]
fn a_large_file_is_freed_in_pieces() {
    let mut r = Rig::new();
    let ino = r.file(ROOT, "a");
    for n in 0..40u64 {
        let pieces: Vec<Piece> =
            (0..limits::COMMIT_ITEMS_MAX as u64).map(|k| piece((n * 1000 + k) * 20, 10, n * 1000 + k + 1, 0)).collect();
        r.commit(ino, 0, pieces).unwrap();
    }
    r.unlink(ROOT, "a").unwrap();
    let mut steps = 0;
    while r.p.usage().orphans > 0 {
        free(&mut r).unwrap();
        r.clean();
        steps += 1;
        assert!(steps < 12);
    }
    assert!(steps > 1, "one command frees a bounded number of extents");
    assert_eq!(r.p.usage().bytes, 0);
}

#[test]
fn dead_objects_are_remembered_until_deleted() {
    let mut r = Rig::new();
    let ino = r.file(ROOT, "a");
    r.commit(ino, 0, vec![piece(0, 10, 1, 0)]).unwrap();
    r.commit(ino, 0, vec![piece(0, 10, 2, 0)]).unwrap();
    let own = |r: &Rig| r.p.list_objects(SESSION, Incarnation(1), None, 10);
    assert_eq!(own(&r), [object(1), object(2)]);
    assert_eq!(err(r.commit(ino, 0, vec![piece(0, 10, 1, 0)])), FsError::Invalid, "its body may be gone");
    let dead = vec![object(1), object(2)];
    r.internal(Internal::ObjectsDeleted { objects: dead }).unwrap();
    assert_eq!(own(&r), [object(2)], "what lives is not forgotten");
    assert!(r.p.work().is_empty());
    r.clean();
}
