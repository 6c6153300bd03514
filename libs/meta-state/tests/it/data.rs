//! commit, append, truncate, extents, objects, inline puts.

use crate::util::*;
use bytes::Bytes;
use fusefs_meta_state::CommandOutcome;
use fusefs_types::{
    Extent, FsError, FsResult, Ino, SessionId, Source, Time, command::Body, limits, ops::*, txn::Internal,
};

#[test]
fn pieces_lie_on_top() {
    let mut r = Rig::new();
    let f = r.file(ROOT, "f");
    let a = r.commit(f, 0, vec![piece(0, 100, 1, 0), inline(40, b"hello")]).unwrap();
    assert_eq!((a.size, a.allocated, a.trunc_seq), (100, 100, 0));
    let mut want: Vec<u8> = (0..100).map(|i| object_byte(&object(1), i)).collect();
    want[40..45].copy_from_slice(b"hello");
    assert_eq!(r.content(f), want);
    r.clean();
    let hole = Piece::Hole { offset: 42, len: 10 };
    let a = r.commit(f, 0, vec![hole]).unwrap();
    want[42..52].fill(0);
    assert_eq!((r.content(f), a.size, a.allocated), (want.clone(), 100, 90));
    r.commit(f, 0, vec![inline(200, b"x")]).unwrap();
    want.resize(200, 0);
    want.push(b'x');
    assert_eq!(r.content(f), want);
    assert_eq!((r.p.usage().bytes, r.p.usage().objects), (91, 1));
    r.clean();
}

#[test]
fn neighbours_join() {
    let mut r = Rig::new();
    let f = r.file(ROOT, "f");
    for i in 0..10 {
        r.commit(f, 0, vec![piece(i * 10, 10, 1, i * 10)]).unwrap();
    }
    match r.read(Read::Extents { ino: f, offset: 0, len: 1000, data: true }) {
        Ok(ReadReply::Extents { extents, .. }) => assert_eq!(extents.len(), 1),
        other => panic!("{other:?}"),
    }
    r.clean();
}

/// Checks: PROTOCOL 32.
#[test]
fn objects_die_with_their_last_byte() {
    let mut r = Rig::new();
    let f = r.file(ROOT, "f");
    r.commit(f, 0, vec![piece(0, 100, 1, 0)]).unwrap();
    r.commit(f, 0, vec![piece(0, 60, 2, 0)]).unwrap();
    let dead = |r: &Rig| r.p.fsck().problems.is_empty() && err_of(r, 1);
    assert!(!dead(&r));
    r.truncate(f, 50).unwrap();
    r.clean();
    assert!(dead(&r), "a dead object is refused: its body may be gone");
    // Covered within its own commit: the later piece keeps it alive.
    r.commit(f, 1, vec![piece(0, 10, 3, 0), inline(0, b"0123456789"), piece(20, 5, 3, 20)]).unwrap();
    r.clean();
    r.commit(f, 1, vec![piece(20, 5, 3, 20)]).unwrap();
}

fn err_of(r: &Rig, counter: u64) -> bool {
    let (packs, deleted) = Default::default();
    let mut probe =
        Rig { p: r.p.clone(), blobs: r.blobs.clone(), packs, deleted, last: None, witness: Default::default(), ..*r };
    let f = probe.file(ROOT, "probe");
    probe.commit(f, 0, vec![piece(0, 1, counter, 0)]) == Err(FsError::Invalid)
}

/// Checks: PROTOCOL 33.
#[test]
fn only_own_objects() {
    let mut r = Rig::new();
    let f = r.file(ROOT, "f");
    let at = |session, home, codec| {
        let id = fusefs_types::ObjectId { session: SessionId(session), ..object(1) };
        Piece::Extent(Extent { offset: 0, len: 1, codec, source: Source::Object { id, home, skip: 0 } })
    };
    assert_eq!(err(r.commit(f, 0, vec![at(8, ROOT, 0)])), FsError::Invalid);
    assert_eq!(err(r.commit(f, 0, vec![at(7, Ino(1 << 30), 0)])), FsError::Invalid);
    assert_eq!(err(r.commit(f, 0, vec![at(7, ROOT, 1)])), FsError::Invalid);
    let by_name = Extent { offset: 0, len: 1, codec: 0, source: Source::Inline { index: 1, n: 0, skip: 0 } };
    assert_eq!(err(r.commit(f, 0, vec![Piece::Extent(by_name)])), FsError::Invalid);
    r.commit(f, 0, vec![at(7, ROOT, 0)]).unwrap();
}

/// Checks: PROTOCOL 36.
#[test]
fn truncation_clips_older_bytes() {
    let mut r = Rig::new();
    let f = r.file(ROOT, "f");
    r.commit(f, 0, vec![inline(0, &[1; 100])]).unwrap();
    assert_eq!(r.truncate(f, 30).unwrap().trunc_seq, 1);
    assert_eq!(r.truncate(f, 80).unwrap().trunc_seq, 1, "growing is no truncation");
    assert_eq!(r.truncate(f, 60).unwrap().trunc_seq, 2);
    let mut want = vec![1; 30];
    want.resize(60, 0);
    assert_eq!(r.content(f), want);
    r.commit(f, 1, vec![inline(50, &[2; 40])]).unwrap();
    want[50..60].fill(2);
    assert_eq!((r.content(f), r.attr(f).size), (want.clone(), 60));
    r.commit(f, 0, vec![inline(20, &[3; 40]), piece(40, 10, 9, 0)]).unwrap();
    want[20..30].fill(3);
    assert_eq!(r.content(f), want);
    r.commit(f, 2, vec![inline(60, &[4; 10])]).unwrap();
    assert_eq!(r.attr(f).size, 70);
    r.clean();
    assert_eq!(r.p.usage().objects, 1, "the clipped object has a record, so it will be deleted");
}

#[test]
fn times_and_sizes_of_commits() {
    let mut r = Rig::new();
    let f = r.file(ROOT, "f");
    let commit = |r: &mut Rig, mtime, grow_to| {
        let file = CommitFile { ino: f, trunc_seq: 0, pieces: vec![], mtime, grow_to, kill_priv: true, set: None };
        match r.write(Write::Commit(Commit { files: vec![file] })).unwrap() {
            WriteReply::Committed(a) => a[0],
            other => panic!("{other:?}"),
        }
    };
    r.setattr(SetAttr { ino: f, mode: Some(0o4755), mtime: Some(SetTime::At(Time(5))), ..SetAttr::default() }).unwrap();
    let set = Time::from(r.stamp());
    let a = commit(&mut r, None, 10);
    assert_eq!((a.mtime, a.size, a.mode), (Time(5), 10, 0o755));
    assert_eq!((a.ctime, a.change), (set, r.stamp()), "the write was before the times were set");
    let a = commit(&mut r, Some(Time(7)), 5);
    assert_eq!((a.mtime, a.size, a.ctime), (Time(7), 10, set), "never backwards");
    let wrote = Time(set.0 + 1);
    assert!(wrote < r.stamp().into());
    let a = commit(&mut r, Some(wrote), 0);
    assert_eq!((a.mtime, a.ctime, a.change), (wrote, wrote, r.stamp()), "of the write, not of its commit");
    let a = commit(&mut r, Some(Time(i64::MAX)), 0);
    assert_eq!((a.mtime, a.ctime), (r.stamp().into(), r.stamp().into()), "clamped to now");
}

/// Checks: PROTOCOL 37; SEMANTICS deferred-attributes.
#[test]
fn attributes_that_were_set_behind_the_bytes_come_last() {
    let mut r = Rig::new();
    let f = r.file(ROOT, "f");
    let commit = |r: &mut Rig, set| {
        let mtime = Some(Time(i64::MAX));
        let file = CommitFile { ino: f, trunc_seq: 0, pieces: vec![], mtime, grow_to: 0, kill_priv: true, set };
        let write = Write::Commit(Commit { files: vec![file] });
        match r.write(write).unwrap() {
            WriteReply::Committed(a) => a[0],
            other => panic!("{other:?}"),
        }
    };
    let (mode, id) = (|from, to| Some(Replaced { from, to }), |from, to| Some(Replaced { from, to }));
    let times = SetOnCommit { atime: Some(Time(3)), mtime: Some(Time(i64::MAX)), ..SetOnCommit::default() };
    let all = SetOnCommit { told: Time(i64::MAX), mode: mode(0o644, 0o4755), uid: id(10, 1), gid: id(20, 2), ..times };
    let a = commit(&mut r, Some(all));
    assert_eq!((a.mode, a.uid, a.gid), (0o4755, 1, 2), "behind the loss of set-uid, too");
    assert_eq!((a.atime, a.mtime, a.ctime), (Time(3), Time(i64::MAX), r.stamp().into()), "times as they were given");
    // Another client has taken rights away since. Its change stays, and nothing else of its time does.
    let told = r.stamp().into();
    r.setattr(SetAttr { ino: f, mode: Some(0o600), ..SetAttr::default() }).unwrap();
    let set = SetOnCommit { told, mode: mode(0o755, 0o777), uid: id(1, 5), ..times };
    let a = commit(&mut r, Some(set));
    assert_eq!((a.mode, a.uid, a.gid), (0o600, 5, 2));
    // It did so before: the later change counts, although its client did not know.
    let a = commit(&mut r, Some(SetOnCommit { told: Time(i64::MAX), ..set }));
    assert_eq!((a.mode, a.uid), (0o777, 5));
    // Another client writes between the two: its time stays, or `make` would not see that.
    let told = r.stamp().into();
    let written = commit(&mut r, None);
    assert_eq!(written.mode, 0o777);
    assert_eq!(commit(&mut r, Some(SetOnCommit { told, ..times })).mtime, written.mtime);
    r.clean();
}

#[test]
fn limits_change_nothing() {
    let mut r = Rig::new();
    let (f, d) = (r.file(ROOT, "f"), r.mkdir(ROOT, "d"));
    let digest = |r: &Rig| r.p.usage();
    let before = digest(&r);
    assert_eq!(err(r.commit(d, 0, vec![])), FsError::IsDirectory);
    assert_eq!(err(r.commit(Ino(1 << 30), 0, vec![])), FsError::WrongRange);
    assert_eq!(err(r.commit(Ino(99), 0, vec![])), FsError::NotFound);
    let big = vec![0; limits::INLINE_COMMIT_BYTES_MAX / 2 + 1];
    assert_eq!(err(r.commit(f, 0, vec![inline(0, &big), inline(0, &big)])), FsError::TooBig);
    assert_eq!(err(r.commit(f, 0, vec![piece(limits::FILE_SIZE_MAX, 1, 1, 0)])), FsError::FileTooBig);
    assert_eq!(err(r.commit(f, 0, vec![piece(u64::MAX, u64::MAX, 1, 0)])), FsError::FileTooBig);
    assert_eq!(err(r.commit(f, 0, vec![piece(0, u64::MAX, 1, 1)])), FsError::Invalid);
    assert_eq!(err(r.commit(f, 0, vec![inline(0, b"x"); 257])), FsError::Invalid);
    assert_eq!(err(r.write(Write::Commit(Commit { files: vec![] }))), FsError::WrongRange);
    let after = digest(&r);
    assert_eq!((before.bytes, before.inline_bytes, before.objects), (after.bytes, after.inline_bytes, after.objects));
    r.commit(f, 0, vec![Piece::Hole { offset: 5, len: u64::MAX }]).unwrap();
    r.clean();
}

#[test]
fn appends_get_offsets() {
    let mut r = Rig::new();
    let f = r.file(ROOT, "f");
    let append = |r: &mut Rig, pieces, len| match r.write(Write::Append(Append::new(f, pieces, len))) {
        Ok(WriteReply::Appended { offset, attr }) => Ok((offset, attr.size)),
        Ok(other) => panic!("{other:?}"),
        Err(e) => Err(e),
    };
    assert_eq!(append(&mut r, vec![inline(0, b"abc")], 3), Ok((0, 3)));
    assert_eq!(append(&mut r, vec![piece(0, 10, 1, 5), inline(12, b"z")], 13), Ok((3, 16)));
    assert_eq!(append(&mut r, vec![inline(0, b"abc")], 2), Err(FsError::Invalid));
    assert_eq!(append(&mut r, vec![], u64::MAX), Err(FsError::FileTooBig));
    let mut want = b"abc".to_vec();
    want.extend((5..15).map(|i| object_byte(&object(1), i)));
    want.extend(b"\0\0z");
    assert_eq!(r.content(f), want);
    r.clean();
}

/// The client was killed between the append and its reply: the next one sends the same request with its bytes in
/// another object, or inline, and must get the same reply.
/// Checks: PROTOCOL 15.
#[test]
fn a_repeated_append_may_bring_its_bytes_in_another_shape() {
    let mut r = Rig::new();
    let f = r.file(ROOT, "f");
    let caller = r.caller();
    let append = |r: &mut Rig, pieces, len| {
        let write = Write::Append(Append::new(f, pieces, len));
        match r.apply(Body::Client(caller.clone(), write)) {
            CommandOutcome::Client(result) => result,
            other => panic!("{other:?}"),
        }
    };
    let first = append(&mut r, vec![piece(0, 3, 1, 0)], 3).unwrap();
    assert_eq!(append(&mut r, vec![piece(0, 3, 2, 0)], 3), Ok(first.clone()), "another object");
    assert_eq!(append(&mut r, vec![inline(0, b"abc")], 3), Ok(first), "inline bytes");
    assert_eq!(append(&mut r, vec![inline(0, b"abcd")], 4), Err(FsError::FingerprintMismatch), "another length");
    assert_eq!((r.attr(f).size, r.p.usage().objects), (3, 1), "it was executed once");
    r.clean();
}

#[test]
fn an_append_that_was_acknowledged_before_has_the_time_of_its_write() {
    let mut r = Rig::new();
    let f = r.file(ROOT, "f");
    let append = |r: &mut Rig, mtime| {
        let x = Append { acknowledged: true, mtime, ..Append::new(f, vec![inline(0, b"abc")], 3) };
        match r.write(Write::Append(x)) {
            Ok(WriteReply::Appended { attr, .. }) => (attr.mtime, attr.ctime),
            other => panic!("{other:?}"),
        }
    };
    let born = r.attr(f).ctime;
    let times = append(&mut r, Some(Time(7)));
    assert_eq!(times, (r.stamp().into(), r.stamp().into()), "replicas of earlier versions do the same");
    r.internal(Internal::SetLevel { level: 5 }).unwrap();
    let before = times.1;
    let wrote = Time(before.0 + 1);
    assert!(born < before && wrote < r.stamp().into());
    assert_eq!(append(&mut r, Some(wrote)), (wrote, wrote));
    assert_eq!(append(&mut r, Some(Time(7))), (Time(7), wrote), "the version of the file never goes back");
    assert_eq!(append(&mut r, None), (Time(7), wrote), "its times were set since");
    assert_eq!((r.attr(f).size, r.attr(f).change), (12, r.stamp()));
    r.clean();
}

/// A client was killed when its file was empty and its journal did not say so: it sends again what was there before.
#[test]
fn appends_from_before_a_file_was_emptied_are_dropped() {
    let mut r = Rig::new();
    r.internal(Internal::SetLevel { level: 5 }).unwrap();
    let f = r.file(ROOT, "f");
    let append = |r: &mut Rig, trunc_seq, object| {
        let x = Append { acknowledged: true, trunc_seq, ..Append::new(f, vec![piece(0, 50, object, 0)], 50) };
        match r.write(Write::Append(x)) {
            Ok(WriteReply::Appended { offset, attr }) => (offset, attr.size),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(append(&mut r, 0, 1), (0, 50));
    r.truncate(f, 0).unwrap();
    let emptied = r.attr(f);
    assert_eq!(append(&mut r, 0, 2), (0, 0));
    assert_eq!(r.attr(f), emptied);
    assert_eq!(append(&mut r, emptied.trunc_seq, 3), (0, 50));
    r.truncate(f, 10).unwrap();
    assert_eq!(append(&mut r, emptied.trunc_seq, 4), (10, 60), "only an empty file says that they were cut");
    assert_eq!(r.p.dead_objects(None).len(), 2);
    r.clean();
}

#[test]
fn another_users_append_clears_set_uid() {
    let mut r = Rig::new();
    r.internal(Internal::SetLevel { level: 5 }).unwrap();
    let f = r.file(ROOT, "f");
    r.write(Write::SetAttr(SetAttr { ino: f, mode: Some(0o6777), ..SetAttr::default() })).unwrap();
    for (kill_priv, mode) in [(false, 0o6777), (true, 0o777)] {
        let x = Append { acknowledged: true, kill_priv, ..Append::new(f, vec![inline(0, b"x")], 1) };
        r.write(Write::Append(x)).unwrap();
        assert_eq!(r.attr(f).mode, mode);
    }
}

fn copy(r: &mut Rig, to: (Ino, u64), from: (Ino, u64), len: u64) -> FsResult<(u64, u64)> {
    let x = CopyRange { ino: to.0, offset: to.1, from: from.0, skip: from.1, len };
    match r.write(Write::CopyRange(x)) {
        Ok(WriteReply::Copied { len, attr }) => Ok((len, attr.size)),
        Ok(other) => panic!("{other:?}"),
        Err(e) => Err(e),
    }
}

/// Checks: PROTOCOL 32; SEMANTICS copies.
#[test]
fn a_copy_shares_all_bytes_and_they_die_with_the_last_file() {
    let mut r = Rig::new();
    let (f, g) = (r.file(ROOT, "f"), r.file(ROOT, "g"));
    r.commit(f, 0, vec![piece(0, 100, 1, 7), inline(150, b"inline")]).unwrap();
    r.commit(g, 0, vec![piece(0, 300, 2, 0)]).unwrap();
    assert_eq!(copy(&mut r, (g, 20), (f, 10), 1000), Ok((146, 300)));
    let mut want: Vec<u8> = (0..300).map(|i| object_byte(&object(2), i)).collect();
    want[20..166].copy_from_slice(&r.content(f)[10..]);
    assert_eq!(r.content(g), want);
    let usage = r.p.usage();
    assert_eq!((usage.objects, usage.inline_bytes, r.blobs.len()), (2, 6, 1), "nothing was put");
    assert_eq!(r.attr(g).allocated, 300 - 50, "the hole is a hole");
    r.clean();
    // The original goes, and the copy keeps what it had.
    r.truncate(f, 0).unwrap();
    assert_eq!((r.content(g), r.p.dead_objects(None).len()), (want, 0));
    r.clean();
    r.truncate(g, 10).unwrap();
    assert_eq!((r.p.dead_objects(None)[0].0, r.blobs.len()), (object(1), 0), "the last reference is gone");
    r.truncate(g, 0).unwrap();
    assert_eq!(r.p.dead_objects(None).len(), 2);
    r.clean();
}

#[test]
fn copies_go_on_where_a_command_ends() {
    let mut r = Rig::new();
    let (f, g) = (r.file(ROOT, "f"), r.file(ROOT, "g"));
    const IN_ONE: u64 = limits::COMMIT_ITEMS_MAX as u64;
    for i in 0..2 * IN_ONE + 9 {
        r.commit(f, 0, vec![piece(3 * i, 2, i + 1, 0)]).unwrap();
    }
    let (size, mut at, mut commands) = (r.attr(f).size, 0, 0);
    loop {
        match copy(&mut r, (g, at), (f, at), u64::MAX >> 2).unwrap() {
            (0, _) => break,
            (len, _) => (at, commands) = (at + len, commands + 1),
        }
    }
    assert_eq!((at, commands), (size, 3));
    assert_eq!(r.content(g), r.content(f));
    // Within one file, too.
    assert_eq!(copy(&mut r, (f, size), (f, 0), size), Ok((3 * IN_ONE, size + 3 * IN_ONE)));
    r.clean();
}

#[test]
fn impossible_copies_are_refused() {
    let mut r = Rig::new();
    let (f, d) = (r.file(ROOT, "f"), r.mkdir(ROOT, "d"));
    r.commit(f, 0, vec![piece(0, 100, 1, 0)]).unwrap();
    let before = r.attr(f);
    assert_eq!(copy(&mut r, (f, 0), (Ino(1 << 30), 0), 1), Err(FsError::CrossDevice), "another partition");
    assert_eq!(copy(&mut r, (f, 0), (Ino(99), 0), 1), Err(FsError::NotFound));
    assert_eq!(copy(&mut r, (f, 0), (d, 0), 1), Err(FsError::IsDirectory));
    assert_eq!(copy(&mut r, (d, 0), (f, 0), 1), Err(FsError::IsDirectory));
    assert_eq!(copy(&mut r, (f, 50), (f, 0), 51), Err(FsError::Invalid), "the ranges overlap");
    assert_eq!(copy(&mut r, (f, limits::FILE_SIZE_MAX), (f, 0), 1), Err(FsError::FileTooBig));
    assert_eq!(copy(&mut r, (f, 500), (f, 100), 10), Ok((0, 100)), "the end of the source");
    assert_eq!(r.attr(f), before);
    r.clean();
}

#[test]
fn inline_bytes_are_freed_as_a_whole() {
    let mut r = Rig::new();
    let f = r.file(ROOT, "f");
    r.commit(f, 0, vec![inline(0, b"aaaa"), inline(4, b"bbbb")]).unwrap();
    r.commit(f, 0, vec![inline(1, b"cc")]).unwrap();
    assert_eq!((r.blobs.len(), r.p.usage().inline_bytes), (3, 10));
    r.commit(f, 0, vec![inline(0, b"dddd")]).unwrap();
    assert_eq!((r.blobs.len(), r.p.usage().inline_bytes, r.content(f)), (2, 8, b"ddddbbbb".to_vec()));
    r.commit(f, 0, vec![inline(0, b"0000"), inline(0, b"11111111")]).unwrap();
    assert_eq!((r.blobs.len(), r.content(f)), (1, b"11111111".to_vec()), "covered within its own commit");
    r.clean();
}

/// Checks: PROTOCOL 34.
#[test]
fn one_commit_of_many_files() {
    let mut r = Rig::new();
    let files: Vec<Ino> = (0..5).map(|i| r.file(ROOT, &format!("f{i}"))).collect();
    let all = |pieces: &dyn Fn(u64) -> Vec<Piece>| Commit {
        files: files
            .iter()
            .enumerate()
            .map(|(i, ino)| CommitFile {
                ino: *ino,
                trunc_seq: 0,
                pieces: pieces(i as u64),
                mtime: None,
                grow_to: 0,
                kill_priv: false,
                set: None,
            })
            .collect(),
    };
    r.write(Write::Commit(all(&|i| vec![piece(0, 10, 1, i * 10)]))).unwrap();
    assert_eq!(r.p.usage().objects, 1, "small files of one directory share an object");
    r.write(Write::Commit(all(&|i| vec![Piece::Inline { offset: 0, bytes: Bytes::from(vec![i as u8; 3]) }]))).unwrap();
    for (i, ino) in files.iter().enumerate() {
        assert_eq!(r.content(*ino)[..3], [i as u8; 3]);
    }
    r.clean();
}

/// How far it has come, and size and allocation of the file.
fn reserve(r: &mut Rig, ino: Ino, offset: u64, len: u64, keep_size: bool) -> FsResult<(u64, u64, u64)> {
    match r.write(Write::Reserve(Reserve { ino, offset, len, keep_size }))? {
        WriteReply::Reserved { len, attr } => Ok((len, attr.size, attr.allocated)),
        other => panic!("{other:?}"),
    }
}

/// Checks: SEMANTICS reservations.
#[test]
fn what_is_reserved_behind_the_end_stays_until_a_truncation() {
    let mut r = Rig::new();
    let f = r.file(ROOT, "f");
    assert_eq!(reserve(&mut r, f, 0, 1000, true), Ok((1000, 0, 1000)));
    // So many that they are joined, with the zeroes behind them.
    for _ in 0..20 {
        r.write(Write::Append(Append::new(f, vec![inline(0, b"0123456789")], 10))).unwrap();
    }
    let mut want = b"0123456789".repeat(20);
    assert_eq!((r.content(f), r.attr(f).allocated), (want.clone(), 1000));
    r.clean();
    assert_eq!(r.truncate(f, 300).unwrap().allocated, 1000, "a file that gets longer keeps it");
    want.resize(300, 0);
    let same = r.truncate(f, 300).unwrap();
    assert_eq!((r.content(f), same.allocated, same.trunc_seq, r.p.usage().bytes), (want, 300, 0, 300));
    r.clean();
}

#[test]
fn a_reservation_is_bounded_in_its_work_and_in_its_bytes() {
    const ITEMS: u64 = limits::COMMIT_ITEMS_MAX as u64;
    let mut r = Rig::new();
    let (f, g) = (r.file(ROOT, "f"), r.file(ROOT, "g"));
    for n in 0..ITEMS + 1 {
        r.commit(f, 0, vec![piece(10 * n + 5, 5, n + 1, 0)]).unwrap();
    }
    let (before, size) = (r.content(f), 10 * ITEMS + 10);
    assert_eq!(reserve(&mut r, f, 0, size + 7, false), Ok((10 * ITEMS, size, size - 5)));
    assert_eq!(reserve(&mut r, f, 10 * ITEMS, 17, false), Ok((17, size + 7, size + 7)));
    assert_eq!(r.content(f), [&before[..], &[0; 7]].concat());
    assert_eq!(reserve(&mut r, g, 0, limits::FILE_SIZE_MAX, false), Err(FsError::NoSpace));
    assert_eq!(reserve(&mut r, g, 1, limits::FILE_SIZE_MAX, true), Err(FsError::FileTooBig));
    assert_eq!(reserve(&mut r, ROOT, 0, 1, false), Err(FsError::IsDirectory));
    r.clean();
}
