//! How a partition treats write-behind operations, and other operations that meet a delegated directory. `delegations`
//! compares clients with partitions.

use crate::{acl, snapshot::round_trip, util::*};
use fusefs_meta_state::{Asked, CommandOutcome, DelegatedDir, Faults, LogPos, Work, record::wire::reply_hash};
use fusefs_types::{
    FileKind, FsError, FsResult, Hlc, Ino, KeyRange, PartitionId, SessionId, Time, Token,
    acl::AclKind,
    attr::inode_flags,
    check::{CheckQuery, CheckReply, Mend, NamePlace},
    command::{Body, Command},
    ids::Incarnation,
    limits::{DELEGATED_INOS, DELEGATED_INOS_MIN},
    ops::*,
    quota::QuotaStep,
    trash::RemovedId,
    txn::{Internal, TxnId, TxnMessage, TxnPart, TxnStep},
    write_behind::{DelegationEnd, WriteBehindBatch, WriteBehindBody, WriteBehindOp, WriteBehindReply},
};

/// The level of release 12efeeca.
const BEFORE_MERGES: u32 = 9;
const OTHER: SessionId = SessionId(8);

/// A partition at the level of delegations, with a second session.
fn raised(faults: Faults) -> Rig {
    let mut r = Rig::new();
    r.internal(Internal::SetLevel { level: BEFORE_MERGES }).unwrap();
    r.internal(Internal::Attach { session: OTHER, token: token() }).unwrap();
    r.p.inject(faults);
    r
}

/// The same with a delegated directory.
fn delegated(faults: Faults) -> (Rig, Ino, Delegated) {
    let mut r = raised(faults);
    let d = r.mkdir(ROOT, "d");
    let given = ask(&mut r, d, 0).unwrap();
    (r, d, given)
}

fn by(r: &mut Rig, session: SessionId, token: Token, write: Write) -> FsResult<WriteReply> {
    let caller = Caller { session, token, ..r.caller() };
    match r.apply(Body::Client(caller, write)) {
        CommandOutcome::Client(reply) => reply,
        other => panic!("{other:?}"),
    }
}

fn ask_as(r: &mut Rig, token: Token, dir: Ino, known: u64) -> FsResult<Delegated> {
    by(r, SESSION, token, Write::Delegate(Delegate { dir, known })).map(|reply| match reply {
        WriteReply::Delegated(given) => given,
        other => panic!("{other:?}"),
    })
}

fn ask(r: &mut Rig, dir: Ino, known: u64) -> FsResult<Delegated> {
    ask_as(r, token(), dir, known)
}

fn create(parent: Ino, s: &str) -> Write {
    let node = NewNode::File;
    Write::Create(Create { parent, name: name(s), node, mode: 0o644, masked: 0, uid: 1, gid: 2, exclusive: true })
}

fn unlink(parent: Ino, s: &str) -> Write {
    Write::Unlink(Unlink { parent, name: name(s), directory: false })
}

fn chmod(ino: Ino, mode: u16) -> Write {
    Write::SetAttr(SetAttr { ino, mode: Some(mode), ..SetAttr::default() })
}

/// An operation that was acknowledged a moment ago; `makes` = 0 for no inode.
fn op(makes: u64, write: Write) -> WriteBehindOp {
    WriteBehindOp {
        told: Hlc(u64::MAX),
        makes: Ino(makes),
        print: 0,
        found: Vec::new(),
        body: WriteBehindBody::Write(write),
    }
}

fn returned(dir: Ino) -> WriteBehindOp {
    WriteBehindOp { told: Hlc(1), makes: Ino(0), print: 0, found: Vec::new(), body: WriteBehindBody::Return(dir) }
}

fn batch(given: &Delegated, first: u64, ops: Vec<WriteBehindOp>) -> WriteBehindBatch {
    WriteBehindBatch { session: SESSION, token: token(), delegation: given.delegation, first, ops, ends: false }
}

fn send(r: &mut Rig, batch: WriteBehindBatch) -> FsResult<WriteBehindReply> {
    match r.apply(Body::WriteBehind(batch)) {
        CommandOutcome::WriteBehind(reply) => reply,
        other => panic!("{other:?}"),
    }
}

/// Those of these names that are in a directory.
fn names(r: &Rig, dir: Ino) -> Vec<&'static str> {
    ["a", "b", "c"].into_iter().filter(|s| r.lookup(dir, s).is_some()).collect()
}

/// A step of another partition's transaction.
fn step(r: &mut Rig, seq: u64, step: TxnStep) -> FsResult<()> {
    let txn = TxnId { coordinator: PartitionId(2), seq };
    let message = TxnMessage { txn, part: 0, floor: 1, session: OTHER, project: 0, step };
    r.internal(Internal::Txn(message)).map(drop)
}

/// Whether operations count once although batches come again, overlap and leave a gap.
fn counts_once(faults: Faults) -> bool {
    let (mut r, d, given) = delegated(faults);
    let n = given.numbers[0].0;
    let first = batch(&given, 1, vec![op(n, create(d, "a")), op(n + 1, create(d, "b"))]);
    let second = batch(&given, 2, vec![op(n + 1, create(d, "b")), op(0, unlink(d, "a"))]);
    let late = batch(&given, 9, vec![op(n + 2, create(d, "c"))]);
    let sent = [&first, &first, &second, &first, &second, &late];
    let marks = sent.map(|batch| send(&mut r, batch.clone()).unwrap().watermark);
    r.clean();
    marks == [2, 2, 3, 3, 3, 3] && names(&r, d) == ["b"]
}

/// Checks: PROTOCOL 61.
#[test]
fn an_operation_counts_once_however_often_it_is_sent() {
    assert!(counts_once(Faults::default()));
    assert!(!counts_once(Faults { forgets_watermark: true, ..Faults::default() }));
    assert!(!counts_once(Faults { takes_gaps: true, ..Faults::default() }));
}

/// Whether nothing counts behind an operation that the partition refuses.
fn loses_a_suffix(faults: Faults) -> bool {
    let (mut r, d, given) = delegated(faults);
    let n = given.numbers[0].0;
    let ops = vec![op(n, create(d, "a")), op(n + 1, create(d, "a")), op(n + 2, create(d, "b"))];
    let reply = send(&mut r, batch(&given, 1, ops.clone())).unwrap();
    let again = send(&mut r, batch(&given, 1, ops)).unwrap();
    let next = send(&mut r, batch(&given, 2, vec![op(n + 2, create(d, "c"))])).unwrap();
    let over = Some(DelegationEnd::Refused);
    (reply.watermark, reply.over, reply.refused) == (1, over, Some(FsError::Exists))
        && [again, next].iter().all(|reply| (reply.watermark, reply.over) == (1, over))
        && names(&r, d) == ["a"]
        && by(&mut r, OTHER, token(), create(d, "b")).is_ok()
}

/// Checks: PROTOCOL 61.
#[test]
fn a_refused_operation_takes_all_behind_it_along() {
    assert!(loses_a_suffix(Faults::default()));
    assert!(!loses_a_suffix(Faults { past_refusals: true, ..Faults::default() }));
}

#[test]
fn what_no_client_answers_alone_is_refused() {
    let tmpfile = |d| Write::Tmpfile(Tmpfile { parent: d, mode: 0o600, masked: 0, uid: 0, gid: 0 });
    let nested = |d| Write::Delegate(Delegate { dir: d, known: 0 });
    // A name whose inode another partition has: only a transaction removes it.
    let elsewhere = |d| unlink(d, "far");
    for write in [&tmpfile as &dyn Fn(Ino) -> Write, &nested, &elsewhere] {
        let mut r = raised(Faults::default());
        let d = r.mkdir(ROOT, "d");
        let (child, kind) = (Ino(1 << 30), FileKind::Regular);
        let part = TxnPart::Insert { parent: d, name: name("far"), child, kind, replace: false };
        step(&mut r, 1, TxnStep::Execute(part)).unwrap();
        let given = ask(&mut r, d, 0).unwrap();
        let reply = send(&mut r, batch(&given, 1, vec![op(given.numbers[0].0, write(d))])).unwrap();
        assert_eq!((reply.refused, reply.waits), (Some(FsError::Invalid), false), "{:?}", write(d));
    }
}

/// What changes the directory `d` in the root, or names in it. `x` is in there, and `f` in the directory `e`.
fn changes(d: Ino, e: Ino, f: Ino) -> Vec<Write> {
    let rename = |from: (Ino, &str), to: (Ino, &str), mode| {
        Write::Rename(Rename { parent: from.0, name: name(from.1), new_parent: to.0, new_name: name(to.1), mode })
    };
    let (user, mode) = ("user.x", XattrMode::Any);
    vec![
        create(d, "n"),
        unlink(d, "x"),
        chmod(d, 0o700),
        Write::Link(Link { ino: f, parent: d, name: name("n") }),
        Write::Unlink(Unlink { parent: ROOT, name: name("d"), directory: true }),
        rename((d, "x"), (d, "y"), RenameMode::Replace),
        rename((d, "x"), (e, "x"), RenameMode::NoReplace),
        rename((e, "f"), (d, "f"), RenameMode::Replace),
        rename((ROOT, "d"), (ROOT, "d2"), RenameMode::Replace),
        rename((ROOT, "d"), (e, "d"), RenameMode::Replace),
        rename((ROOT, "e"), (ROOT, "d"), RenameMode::Exchange),
        Write::SetXattr(SetXattr { ino: d, name: user.into(), value: "v".into(), mode, kill_set_gid: false }),
        Write::RemoveXattr(RemoveXattr { ino: d, name: user.into() }),
        Write::Untrash(Untrash { id: RemovedId::default(), uid: 0, to: Some((d, name("n"))) }),
    ]
}

/// The same as parts of transactions.
fn parts(d: Ino, e: Ino, x: Ino) -> Vec<TxnPart> {
    let (parent, kind, child) = (d, FileKind::Regular, Ino(1 << 30));
    vec![
        TxnPart::Insert { parent, name: name("n"), child, kind, replace: false },
        TxnPart::Remove { parent, name: name("x"), child: x, kind },
        TxnPart::Exchange { parent, name: name("x"), had: x, child: Ino(0), kind },
        TxnPart::Whiteout { parent, name: name("x"), child: x, kind, uid: 0, gid: 0 },
        TxnPart::RemoveDirectory { ino: d },
        TxnPart::Discard { ino: d, parent: ROOT, name: name("d"), directory: true },
        TxnPart::Moved { ino: d, parent: e },
    ]
}

/// Checks: PROTOCOL 58.
#[test]
fn a_directory_that_a_session_has_for_itself_waits_for_its_return() {
    let (mut r, d, given) = delegated(Faults::default());
    let (e, x) = (r.mkdir(ROOT, "e"), Ino(given.numbers[0].0));
    let f = r.file(e, "f");
    send(&mut r, batch(&given, 1, vec![op(x.0, create(d, "x"))])).unwrap();
    let in_the_way = [DelegatedDir { dir: d, delegation: given.delegation, session: SESSION }];
    for write in changes(d, e, f) {
        for session in [OTHER, SESSION] {
            assert_eq!(by(&mut r, session, token(), write.clone()), Err(FsError::Conflict), "{session}: {write:?}");
        }
        assert_eq!(r.p.in_the_way(Asked::Write(&write)), in_the_way, "{write:?}");
    }
    let wanted = Write::Delegate(Delegate { dir: d, known: 0 });
    assert_eq!(by(&mut r, OTHER, token(), wanted.clone()), Err(FsError::Conflict));
    assert_eq!(r.p.in_the_way(Asked::Write(&wanted)), in_the_way);
    for (part, seq) in parts(d, e, x).into_iter().zip((1..).step_by(2)) {
        assert_eq!(step(&mut r, seq, TxnStep::Prepare(part.clone())), Err(FsError::Conflict), "{part:?}");
        assert_eq!(step(&mut r, seq + 1, TxnStep::Execute(part.clone())), Err(FsError::Conflict), "{part:?}");
        assert_eq!(r.p.in_the_way(Asked::Part(&part)), in_the_way, "{part:?}");
    }
    let change = r.attr(d).change;
    let mends = [
        Mend::SetLinks { ino: d, change, links: 2, parent: ROOT, private: false },
        Mend::AddName { directory: d, name: name("n"), child: f, kind: FileKind::Regular, mended: 0 },
    ];
    for mend in &mends {
        assert_eq!(r.internal(Internal::Mend(mend.clone())), Err(FsError::Conflict), "{mend:?}");
        assert_eq!(r.p.in_the_way(Asked::Mend(mend)), in_the_way);
    }
    let place = NamePlace { directory: d, cookie: 1 };
    assert_eq!(r.p.in_the_way(Asked::Mend(&Mend::DropName { place, child: x })), in_the_way);
    for quota in [QuotaStep::RootDir { root_dir: d, project: 1 }, QuotaStep::Unsort { dir: d }] {
        assert_eq!(r.quota(quota), Err(FsError::Conflict), "{quota:?}");
    }
    assert_eq!(r.p.in_the_way(Asked::Directory(d)), in_the_way);
    assert_eq!(step(&mut r, 100, TxnStep::Enlist(d, change)), Err(FsError::Conflict));
    assert_eq!((r.attr(d).change, r.lookup(d, "x")), (change, Some(x)), "nothing has changed");

    assert_eq!(send(&mut r, batch(&given, 2, vec![returned(d)])).unwrap().watermark, 2);
    assert_eq!(r.internal(Internal::Mend(mends[0].clone())).map(drop), Ok(()));
    by(&mut r, OTHER, token(), chmod(d, 0o700)).unwrap();
    r.rename((ROOT, "d"), (e, "d"), RenameMode::Replace).unwrap();
    assert!(r.p.in_the_way(Asked::Directory(d)).is_empty());
    r.clean();
}

/// Checks: PROTOCOL 58.
#[test]
fn other_sessions_hear_of_no_name_in_a_delegated_directory_and_of_all_else() {
    let (mut r, d, given) = delegated(Faults::default());
    let x = Ino(given.numbers[0].0);
    send(&mut r, batch(&given, 1, vec![op(x.0, create(d, "x"))])).unwrap();
    let listed = Read::ReadDir { ino: d, after: 0, limit: 9, plus: false };
    let opened = Read::Open { ino: x, write: false, name: Some((d, name("x"))), beyond: None };
    for read in [Read::Lookup { parent: d, name: name("x"), lease: false }, listed, opened] {
        assert_eq!(r.p.read(OTHER, &read), Err(FsError::Conflict), "{read:?}");
        assert_eq!(r.p.in_the_way(Asked::Read(&read)).len(), 1, "{read:?}");
        assert!(r.p.read(SESSION, &read).is_ok(), "{read:?}");
        let mut back = r.p.clone();
        let at = LogPos { term: 1, index: 1000, n: 0 };
        let body = Body::WriteBehind(batch(&given, 2, vec![returned(d)]));
        back.apply(at, &Command { stamp: Hlc(0), level: 1, body });
        assert!(back.read(OTHER, &read).is_ok(), "{read:?}");
    }
    let named = Read::Lookup { parent: ROOT, name: name("d"), lease: false };
    for read in [Read::GetAttr { ino: d }, Read::GetAttr { ino: x }, named] {
        assert!(r.p.read(OTHER, &read).is_ok(), "{read:?}");
        assert!(r.p.in_the_way(Asked::Read(&read)).is_empty());
    }
    let tmpfile = Write::Tmpfile(Tmpfile { parent: d, mode: 0o600, masked: 0, uid: 0, gid: 0 });
    by(&mut r, OTHER, token(), tmpfile).unwrap();
}

/// Checks: PROTOCOL 58.
#[test]
fn a_partition_without_the_guard_has_two_owners_of_a_name() {
    let (mut r, d, _) = delegated(Faults { no_guard: true, ..Faults::default() });
    by(&mut r, OTHER, token(), create(d, "a")).unwrap();
}

/// A killed client's write-behind operations come minutes later. Another session changed `e`, and `d` was only read.
fn late(faults: Faults) -> (bool, WriteBehindReply, Vec<&'static str>, Vec<&'static str>) {
    let (mut r, d, given) = delegated(faults);
    let e = r.mkdir(ROOT, "e");
    assert_eq!(ask(&mut r, e, given.delegation).unwrap().delegation, given.delegation);
    let revoke = |term| Internal::Revoke { delegation: given.delegation, term };
    r.internal(revoke(0)).unwrap();
    let void = r.p.delegations() == 1;
    r.internal(revoke(1)).unwrap();
    assert_eq!(r.p.delegations(), 0);
    r.p.read(OTHER, &Read::ReadDir { ino: d, after: 0, limit: 9, plus: false }).unwrap();
    let read = ReadTime { ino: d, change: r.attr(d).change, atime: Time(i64::MAX) };
    by(&mut r, OTHER, token(), Write::SetAtimes(SetAtimes { times: vec![read] })).unwrap();
    by(&mut r, OTHER, token(), create(e, "b")).unwrap();
    let n = given.numbers[0].0;
    let ops = vec![op(n, create(d, "a")), op(n + 1, create(e, "a")), op(n + 2, create(d, "b"))];
    let reply = send(&mut r, batch(&given, 1, ops)).unwrap();
    r.clean();
    (void, reply, names(&r, d), names(&r, e))
}

#[test]
fn late_operations_of_a_revoked_delegate_count_where_no_other_session_has_changed_anything() {
    let (void, reply, d, e) = late(Faults::default());
    assert!(void, "a leader of another term has no say");
    assert_eq!((reply.watermark, reply.refused), (1, Some(FsError::DelegationLost)));
    assert_eq!((d, e), (vec!["a"], vec!["b"]));
    let (_, reply, _, e) = late(Faults { late_changes: true, ..Faults::default() });
    assert_eq!((reply.refused, e), (None, vec!["a", "b"]), "the planted bug shows");
    assert!(!late(Faults { any_term: true, ..Faults::default() }).0);
}

/// Checks: PROTOCOL 62.
#[test]
fn versions_do_not_go_back_when_late_operations_come() {
    let (mut r, d, given) = delegated(Faults::default());
    let f = r.file(ROOT, "f");
    let told = Hlc(r.clock);
    r.internal(Internal::Revoke { delegation: given.delegation, term: 1 }).unwrap();
    by(&mut r, OTHER, token(), chmod(f, 0o640)).unwrap();
    let before = r.attr(f).change;
    let late = WriteBehindOp { told, print: 1, ..op(0, chmod(f, 0o600)) };
    let reply = send(&mut r, batch(&given, 1, vec![late, op(0, chmod(d, 0o700))])).unwrap();
    assert_eq!((reply.watermark, reply.differs), (2, 0), "its times are other ones than the application has seen");
    assert!(r.attr(f).change > before);
}

/// A file that was there before the delegation: the delegate knows its name, and others change it by its number.
fn old_file(r: &mut Rig) -> (Ino, Ino, Delegated) {
    let d = r.mkdir(ROOT, "d");
    let f = r.file(d, "a");
    (d, f, ask(r, d, 0).unwrap())
}

/// Checks: PROTOCOL 67.
#[test]
fn a_delegate_removes_and_moves_a_file_that_others_change_meanwhile() {
    let mut r = raised(Faults::default());
    let (d, f, given) = old_file(&mut r);
    let told = Hlc(r.clock + 1);
    r.link(f, ROOT, "elsewhere").unwrap();
    let flags = Some(inode_flags::change(0, inode_flags::IMMUTABLE));
    by(&mut r, OTHER, token(), Write::SetAttr(SetAttr { ino: f, flags, ..SetAttr::default() })).unwrap();
    let moved = Rename { parent: d, name: name("a"), new_parent: d, new_name: name("b"), mode: RenameMode::Replace };
    let before = r.attr(f);
    for (place, write) in [(1, Write::Rename(moved)), (2, unlink(d, "b"))] {
        let version = r.attr(f).change;
        let reply = send(&mut r, batch(&given, place, vec![WriteBehindOp { told, ..op(0, write) }])).unwrap();
        assert_eq!((reply.watermark, reply.refused), (place, None), "the application was told before");
        assert!(r.attr(f).change > version, "versions do not go back");
    }
    assert_eq!((names(&r, d), before.nlink, r.attr(f).nlink), (vec![], 2, 1));
    assert_eq!(err(r.unlink(ROOT, "elsewhere")), FsError::NotPermitted, "the flag holds for all others");
    r.clean();
}

/// Whether a file is there after the late removal of its last name by a revoked delegate.
fn survives_late_removal(faults: Faults, write: impl Fn(Ino) -> Write, is_changed: bool) -> bool {
    let mut r = raised(faults);
    let (d, f, given) = old_file(&mut r);
    let told = Hlc(r.clock + 1);
    r.internal(Internal::Revoke { delegation: given.delegation, term: 1 }).unwrap();
    if is_changed {
        r.commit(f, 0, vec![piece(0, 10, 1, 0)]).unwrap();
    }
    let n = given.numbers[0].0;
    let ops = vec![op(n, create(d, "b")), op(0, write(d))];
    let ops = ops.into_iter().map(|op| WriteBehindOp { told, ..op }).collect();
    let reply = send(&mut r, batch(&given, 1, ops)).unwrap();
    r.clean();
    assert_eq!(reply.refused.is_some(), r.attr(f).nlink > 0);
    r.attr(f).nlink > 0
}

/// They saw the file and wrote to it, when the delegate was given up.
/// Checks: PROTOCOL 65.
#[test]
fn a_late_removal_takes_no_bytes_that_others_have_written_since() {
    let replace = |d| {
        let (name, new_name) = (name("b"), name("a"));
        Write::Rename(Rename { parent: d, name, new_parent: d, new_name, mode: RenameMode::Replace })
    };
    for write in [&(|d| unlink(d, "a")) as &dyn Fn(Ino) -> Write, &replace] {
        assert!(survives_late_removal(Faults::default(), write, true));
        assert!(!survives_late_removal(Faults::default(), write, false));
        assert!(!survives_late_removal(Faults { late_changes: true, ..Faults::default() }, write, true));
    }
}

/// Others have written to a file that it moves. What the delegate has made itself is no news of theirs.
/// Checks: PROTOCOL 65.
#[test]
fn a_late_operation_on_a_changed_file_costs_none_of_those_behind_it() {
    let mut r = raised(Faults::default());
    let (d, f, given) = old_file(&mut r);
    let told = r.clock + 1;
    r.internal(Internal::Revoke { delegation: given.delegation, term: 1 }).unwrap();
    by(&mut r, OTHER, token(), chmod(f, 0o640)).unwrap();
    let (changed, n) = (r.attr(f).change, given.numbers[0].0);
    let rename = |from, to| {
        let mode = RenameMode::Replace;
        Write::Rename(Rename { parent: d, name: name(from), new_parent: d, new_name: name(to), mode })
    };
    let ops = [
        op(0, rename("a", "c")),
        op(n, create(d, "a")),
        op(n + 1, create(d, "b")),
        op(0, rename("b", "a")),
        op(0, chmod(Ino(n + 1), 0o600)),
        op(0, unlink(d, "a")),
    ];
    let ops = (told..).zip(ops).map(|(told, op)| WriteBehindOp { told: Hlc(told), ..op }).collect();
    let reply = send(&mut r, batch(&given, 1, ops)).unwrap();
    assert_eq!((reply.watermark, reply.refused, names(&r, d)), (6, None, vec!["c"]));
    assert!(r.attr(f).change > changed, "versions do not go back");
    r.clean();
}

/// Checks: PROTOCOL 59.
#[test]
fn a_number_is_for_one_inode_and_for_one_delegation() {
    let (mut r, d, given) = delegated(Faults::default());
    let sum = |numbers: &[(u64, u64)]| numbers.iter().map(|(next, end)| end - next).sum::<u64>();
    assert_eq!(sum(&given.numbers), DELEGATED_INOS);
    let (mut numbers, mut made, mut first) = (given.numbers.clone(), Vec::new(), 1);
    while numbers.len() == 1 {
        let inos: Vec<u64> = (numbers[0].0..).take(256).collect();
        let ops = inos.iter().map(|ino| op(*ino, create(d, &format!("n{ino}")))).collect();
        let reply = send(&mut r, batch(&given, first, ops)).unwrap();
        assert_eq!((reply.watermark, reply.refused), (first + 255, None));
        assert!(inos.iter().all(|ino| r.lookup(d, &format!("n{ino}")) == Some(Ino(*ino))));
        made.extend(inos);
        made.push(r.file(ROOT, &format!("f{first}")).0);
        (numbers, first) = (reply.numbers, first + 256);
        r.clean();
    }
    assert!(sum(&numbers) == DELEGATED_INOS && sum(&given.numbers) - first < DELEGATED_INOS_MIN);
    made.sort_unstable();
    assert!(made.windows(2).all(|two| two[0] < two[1]), "no number came twice");
    r.p = round_trip(&r.p);
    let again = send(&mut r, batch(&given, first, vec![op(made[0], create(d, "again"))])).unwrap();
    assert_eq!((again.refused, again.numbers), (Some(FsError::Invalid), vec![]));
    let next = r.file(ROOT, "next").0;
    assert!(numbers.iter().all(|(from, to)| !(*from..*to).contains(&next)), "what is left is given to no inode");
    r.clean();
}

#[test]
fn a_new_inode_gets_no_number_but_the_one_that_the_application_has_seen() {
    let (mut r, d, given) = delegated(Faults::default());
    let reply = send(&mut r, batch(&given, 1, vec![op(0, create(d, "a"))])).unwrap();
    assert_eq!((reply.refused, names(&r, d)), (Some(FsError::NoSpace), vec![]));
}

/// Checks: PROTOCOL 59.
#[test]
fn an_answer_that_differs_from_what_the_application_was_told_is_named_and_nothing_is_lost() {
    let (mut r, d, given) = delegated(Faults::default());
    let told = Hlc(r.clock + 5);
    let write_behind = |mode, print| WriteBehindOp { told, print, ..op(0, chmod(d, mode)) };
    let mut twin = r.p.clone();
    let command = |body| Command { stamp: told, level: 1, body };
    let body = Body::WriteBehind(batch(&given, 1, vec![write_behind(0o700, 0)]));
    twin.apply(LogPos { term: 1, index: 1000, n: 0 }, &command(body));
    let Ok(ReadReply::Attr(attr)) = twin.read(SESSION, &Read::GetAttr { ino: d }) else { panic!("no attributes") };
    assert_eq!((attr.ctime, attr.change), (Time::from(told), told), "the time of the client's answer is shown");
    let ops =
        vec![write_behind(0o700, reply_hash(&WriteReply::Attr(attr))), write_behind(0o711, 1), write_behind(0o755, 1)];
    let reply = send(&mut r, batch(&given, 1, ops)).unwrap();
    assert_eq!((reply.watermark, reply.differs, reply.over), (3, 2, None));
    assert_eq!(r.attr(d).mode, 0o755);
    assert!(reply.stamp > told && reply.stamp == r.stamp());
}

/// A session attaches and opens a file; then the partition learns that the file was removed before. Whether it stays.
fn is_kept_for_late_sessions(faults: Faults) -> bool {
    let (mut r, d, given) = delegated(faults);
    let (f, third) = (Ino(given.numbers[0].0), SessionId(9));
    send(&mut r, batch(&given, 1, vec![op(f.0, create(d, "f"))])).unwrap();
    let removal = WriteBehindOp { told: Hlc(r.clock + 1), ..op(0, unlink(d, "f")) };
    r.internal(Internal::Attach { session: third, token: token() }).unwrap();
    r.p.may_open(third, f).unwrap();
    send(&mut r, batch(&given, 2, vec![removal])).unwrap();
    r.p.may_open(third, f).is_ok()
}

/// Checks: PROTOCOL 62.
#[test]
fn a_removal_is_dated_by_the_partition_so_that_open_files_stay() {
    assert!(is_kept_for_late_sessions(Faults::default()));
    assert!(!is_kept_for_late_sessions(Faults { told_order: true, ..Faults::default() }));
}

#[test]
fn a_batch_waits_for_the_transaction_that_has_a_file() {
    let (mut r, d, given) = delegated(Faults::default());
    let n = given.numbers[0].0;
    send(&mut r, batch(&given, 1, vec![op(n, create(d, "a"))])).unwrap();
    step(&mut r, 1, TxnStep::Prepare(TxnPart::AddLink { ino: Ino(n) })).unwrap();
    let next = batch(&given, 2, vec![op(n + 1, create(d, "b")), op(0, unlink(d, "a")), op(n + 2, create(d, "c"))]);
    let reply = send(&mut r, next.clone()).unwrap();
    assert_eq!((reply.watermark, reply.waits, reply.over), (2, true, None));
    step(&mut r, 1, TxnStep::Abort(Ino(n).into())).unwrap();
    let reply = send(&mut r, next).unwrap();
    assert_eq!((reply.watermark, reply.waits, names(&r, d)), (4, false, vec!["b", "c"]));
    r.clean();
}

/// Each operation may cut as much as if it came alone. So a command with many would take too long.
#[test]
fn a_batch_that_removes_much_goes_on_in_the_next_command() {
    let (mut r, _, given) = delegated(Faults { cut_batch: Some(2), ..Faults::default() });
    let files: Vec<Ino> = (0..3).map(|i| r.file(ROOT, &format!("f{i}"))).collect();
    for (ino, n) in files.iter().zip(1..) {
        r.commit(*ino, 0, (0..3).map(|i| piece(100 * i, 10, 10 * n + i, 0)).collect()).unwrap();
    }
    let empty = |ino: &Ino| op(0, Write::SetAttr(SetAttr { ino: *ino, size: Some(0), ..SetAttr::default() }));
    let all = batch(&given, 1, files.iter().map(empty).collect());
    let replies = [(); 3].map(|()| send(&mut r, all.clone()).unwrap());
    assert_eq!(replies.map(|reply| (reply.watermark, reply.waits)), [(1, true), (2, true), (3, false)]);
    assert!(files.iter().all(|ino| r.attr(*ino).size == 0));
}

#[test]
fn a_late_answer_gives_no_directory_that_was_returned_since() {
    let mut r = raised(Faults::default());
    let d = r.mkdir(ROOT, "d");
    let asked = Body::Client(r.caller(), Write::Delegate(Delegate { dir: d, known: 0 }));
    let CommandOutcome::Client(Ok(WriteReply::Delegated(given))) = r.apply(asked.clone()) else { panic!("refused") };
    assert_eq!(r.apply(asked.clone()), CommandOutcome::Client(Ok(WriteReply::Delegated(given.clone()))));
    send(&mut r, batch(&given, 1, vec![returned(d)])).unwrap();
    assert_eq!(r.apply(asked.clone()), CommandOutcome::Client(Err(FsError::DelegationLost)));
    assert_eq!(ask(&mut r, d, given.delegation).unwrap().delegation, given.delegation);
    assert_eq!(
        r.apply(asked),
        CommandOutcome::Client(Err(FsError::DelegationLost)),
        "others may have changed it between"
    );
}

/// Whether a directory in which a transaction works is delegated to no session. Its client goes on without: the
/// transaction may wait for a partition that is away.
fn grants_wait(faults: Faults) -> bool {
    let mut r = raised(faults);
    let (d, kind) = (r.mkdir(ROOT, "d"), FileKind::Regular);
    let part = TxnPart::Insert { parent: d, name: name("n"), child: Ino(1 << 30), kind, replace: false };
    step(&mut r, 1, TxnStep::Prepare(part)).unwrap();
    let refused = ask(&mut r, d, 0) == Err(FsError::NotSupported);
    step(&mut r, 1, TxnStep::Abort(d.into())).unwrap();
    refused && ask(&mut r, d, 0).is_ok()
}

/// Checks: PROTOCOL 58.
#[test]
fn only_directories_that_a_client_can_answer_for_are_delegated() {
    assert!(grants_wait(Faults::default()));
    assert!(!grants_wait(Faults { rash_grants: true, ..Faults::default() }));
    let mut r = raised(Faults::default());
    let (d, e, f) = (r.mkdir(ROOT, "d"), r.mkdir(ROOT, "e"), r.file(ROOT, "f"));
    let value = acl::value(&[(0x01, 7, u32::MAX), (0x04, 5, u32::MAX), (0x20, 5, u32::MAX)]);
    let (name, mode) = (AclKind::Default.name().into(), XattrMode::Any);
    r.write(Write::SetXattr(SetXattr { ino: d, name, value, mode, kill_set_gid: false })).unwrap();
    assert!(ask(&mut r, d, 0).unwrap().attr.flags & AclKind::Default.flag() != 0, "the client reads the list");
    r.file(e, "f");
    r.set_quota(e);
    assert_eq!(err(ask(&mut r, e, 0)), FsError::NotSupported, "its entries may belong to another tree");
    while r.sort() {}
    let before = r.attr(e);
    let given = ask(&mut r, e, 0).unwrap();
    assert_eq!(given.attr.entry_version(), before.entry_version() + 1, "others list it anew");
    assert_eq!((given.attr.ctime, given.watermark, given.level), (before.ctime, 0, BEFORE_MERGES));
    assert_eq!(err(ask(&mut r, f, 0)), FsError::NotDirectory);
    assert_eq!(err(ask(&mut r, Ino(999), 0)), FsError::NotFound);
}

/// Checks: PROTOCOL 68.
#[test]
fn a_session_has_one_delegation_and_late_batches_hear_what_became_of_earlier_ones() {
    let (mut r, d, first) = delegated(Faults::default());
    let token = |incarnation| Token { incarnation: Incarnation(incarnation), ..token() };
    let [e, f, g, h] = ["e", "f", "g", "h"].map(|s| r.mkdir(ROOT, s));
    let second = ask(&mut r, e, 0).unwrap();
    assert_eq!(second.delegation, first.delegation, "two threads have asked at once");
    assert_eq!(err(ask(&mut r, f, 5)), FsError::DelegationLost);
    let made = op(first.numbers[0].0, create(d, "a"));
    assert_eq!(send(&mut r, batch(&first, 1, vec![made.clone()])).unwrap().watermark, 1);

    let third = ask_as(&mut r, token(2), f, 0).unwrap();
    assert!(third.delegation > first.delegation && r.p.delegations() == 1);
    let pending = batch(&first, 1, vec![made, op(first.numbers[0].0 + 1, create(d, "b"))]);
    assert_eq!(err(send(&mut r, pending.clone())), FsError::Fenced, "the client process was replaced");
    let pending = WriteBehindBatch { token: token(2), ..pending };
    let reply = send(&mut r, pending.clone()).unwrap();
    assert_eq!((reply.watermark, reply.over, names(&r, d)), (1, Some(DelegationEnd::GivenBack), vec!["a"]));
    by(&mut r, OTHER, token(1), create(d, "b")).unwrap();

    r.internal(Internal::Revoke { delegation: third.delegation, term: 1 }).unwrap();
    assert_eq!(
        err(ask_as(&mut r, token(2), g, third.delegation)),
        FsError::DelegationLost,
        "its operations come first"
    );
    let fourth = ask_as(&mut r, token(2), g, 0).unwrap();
    let late = WriteBehindBatch { token: token(2), ..batch(&third, 1, vec![op(third.numbers[0].0, create(f, "a"))]) };
    assert_eq!(send(&mut r, late).unwrap().watermark, 1, "they count all the same");
    assert_eq!(send(&mut r, pending).unwrap().watermark, u64::MAX, "two others have begun since");
    r.p = round_trip(&r.p);
    r.clean();

    let end = WriteBehindBatch { token: token(2), ends: true, ..batch(&fourth, 1, vec![]) };
    assert_eq!(send(&mut r, end.clone()).unwrap().over, Some(DelegationEnd::GivenBack));
    ask_as(&mut r, token(2), h, 0).unwrap();
    r.internal(Internal::EndSession { session: SESSION, revoked: true }).unwrap();
    assert_eq!((r.p.delegations(), err(send(&mut r, end))), (0, FsError::Stale));
    by(&mut r, OTHER, token(1), create(h, "a")).unwrap();
    r.clean();
}

#[test]
fn no_session_changes_anything_under_the_delegation_of_another_one() {
    let (mut r, d, given) = delegated(Faults::default());
    let e = r.mkdir(ROOT, "e");
    by(&mut r, OTHER, token(), Write::Delegate(Delegate { dir: e, known: 0 })).unwrap();
    // Its number is below that of the newest delegation of the session that sends this.
    let made = op(given.numbers[0].0, create(d, "a"));
    let strange = WriteBehindBatch { session: OTHER, ..batch(&given, 1, vec![made.clone()]) };
    assert_eq!(err(send(&mut r, strange)), FsError::DelegationLost);
    assert_eq!(names(&r, d), [""; 0]);
    assert_eq!(send(&mut r, batch(&given, 1, vec![made])).unwrap().watermark, 1, "the place was not taken");
    assert_eq!(names(&r, d), ["a"]);
    r.clean();
}

/// Checks: PROTOCOL 65.
#[test]
fn a_recovery_outdates_a_delegation_and_gives_its_directories_to_no_other_session() {
    let (mut r, d, given) = delegated(Faults::default());
    assert!(!r.p.is_outdated(given.delegation, &[]));
    r.p.skip_lost();
    r.clean();
    assert!(r.p.is_outdated(given.delegation, &[]));
    // The numbers of this small range are used up with that.
    r.internal(Internal::GrantRange { range: KeyRange::inos(1 << 40, 1 << 41), generation: 1 }).unwrap();
    assert_eq!(err(by(&mut r, OTHER, token(), create(d, "b"))), FsError::Conflict);
    r.internal(Internal::EndSession { session: SESSION, revoked: true }).unwrap();
    by(&mut r, OTHER, token(), create(d, "b")).unwrap();
}

#[test]
fn a_quota_calls_the_next_directory_back() {
    let mut r = raised(Faults::default());
    r.internal(Internal::Quota(fusefs_types::quota::QuotaStep::Sort { sorted: None })).unwrap();
    let root_dir = r.mkdir(ROOT, "t");
    let d = r.mkdir(root_dir, "d");
    let given = ask(&mut r, d, 0).unwrap();
    let project = r.set_quota(root_dir);
    assert_eq!(
        r.p.txn_work(),
        [Work::Recall(vec![DelegatedDir { dir: d, delegation: given.delegation, session: SESSION }])]
    );
    send(&mut r, batch(&given, 1, vec![returned(d)])).unwrap();
    assert!(r.sort());
    assert_eq!((r.attr(d).project, r.p.txn_work()), (project, vec![]));
    r.clean();
}

/// Checks: PROTOCOL 58.
#[test]
fn directories_that_a_delegate_makes_are_its_own() {
    let (mut r, d, given) = delegated(Faults::default());
    let n = given.numbers[0].0;
    let node = NewNode::Directory;
    let mkdir = Create { parent: d, name: name("s"), node, mode: 0o755, masked: 0, uid: 1, gid: 2, exclusive: true };
    let ops = vec![op(n, Write::Create(mkdir)), op(n + 1, create(Ino(n), "a")), returned(d)];
    assert_eq!(send(&mut r, batch(&given, 1, ops)).unwrap().watermark, 3);
    assert_eq!(by(&mut r, OTHER, token(), create(Ino(n), "b")), Err(FsError::Conflict));
    by(&mut r, OTHER, token(), create(d, "b")).unwrap();
    let rest = vec![op(0, unlink(Ino(n), "a")), returned(Ino(n)), returned(Ino(n)), returned(Ino(999))];
    assert_eq!(
        send(&mut r, batch(&given, 4, rest)).unwrap().watermark,
        7,
        "a directory that it does not have is no error"
    );
    r.rmdir(d, "s").unwrap();
    r.clean();
}

/// Else the check would take a file that is made meanwhile for damage.
#[test]
fn fsck_knows_that_a_delegate_may_make_new_inodes() {
    let (r, _, given) = delegated(Faults::default());
    let CheckReply::Marks(marks) = r.p.check(&CheckQuery::Marks) else { panic!("no marks") };
    assert!(marks.free.contains(&given.numbers[0]));
}

/// Checks: PROTOCOL 58.
#[test]
fn only_empty_and_free_directories_are_given_ahead_and_none_is_recalled() {
    let (mut r, _, given) = delegated(Faults::default());
    let [empty, full, others, again] = ["empty", "full", "others", "again"].map(|name| r.mkdir(ROOT, name));
    r.write(create(full, "f")).unwrap();
    by(&mut r, OTHER, token(), Write::Delegate(Delegate { dir: others, known: 0 })).unwrap();
    let dirs = vec![empty, full, others, again, Ino(999)];
    let query = |known| Write::DelegateEmpty(DelegateEmpty { dirs: dirs.clone(), known });
    assert_eq!(r.write(query(0)), Err(FsError::DelegationLost));
    assert_eq!(r.p.in_the_way(Asked::Write(&query(given.delegation))), []);

    let command = Body::Client(r.caller(), query(given.delegation));
    let ask = |r: &mut Rig| match r.apply(command.clone()) {
        CommandOutcome::Client(Ok(WriteReply::DelegatedEmpty(all))) => all.iter().map(|x| x.attr.ino).collect(),
        _ => Vec::new(),
    };
    assert_eq!(ask(&mut r), [empty, again]);
    assert_eq!(by(&mut r, OTHER, token(), create(empty, "f")), Err(FsError::Conflict));
    round_trip(&r.p);
    send(&mut r, batch(&given, 1, vec![returned(again)])).unwrap();
    assert_eq!(ask(&mut r), [empty], "a stored answer names only what is still given");
}

/// Checks: PROTOCOL 58.
#[test]
fn a_directory_of_a_revoked_delegate_is_not_given_ahead() {
    let (mut r, d, given) = delegated(Faults::default());
    r.internal(Internal::Revoke { delegation: given.delegation, term: 1 }).unwrap();
    let reply = by(&mut r, OTHER, token(), Write::Delegate(Delegate { dir: ROOT, known: 0 }));
    let Ok(WriteReply::Delegated(other)) = reply else { panic!("{reply:?}") };
    let query = Write::DelegateEmpty(DelegateEmpty { dirs: vec![d], known: other.delegation });
    assert_eq!(by(&mut r, OTHER, token(), query), Ok(WriteReply::DelegatedEmpty(Vec::new())));
    let late = batch(&given, 1, vec![op(given.numbers[0].0, create(d, "late"))]);
    assert_eq!(send(&mut r, late).unwrap().watermark, 1);
}
