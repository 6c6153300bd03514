//! Which session gets locks on a file that serves as shared memory.

use crate::{snapshot::round_trip, util::*};
use fusefs_meta_state::{CommandOutcome, WantedLock};
use fusefs_types::{
    FsError, FsResult, Ino, SessionId,
    command::Body,
    lock::LOCK_END,
    ops::{Caller, LockOp, LockOp::*, LockOwner, LockSpace, MemoryUse, SHARED_MEMORY_LEVEL, SetLock, WriteReply},
    txn::Internal,
};

const A: SessionId = SESSION;
const B: SessionId = SessionId(8);
const C: SessionId = SessionId(9);
const ALL: (u64, u64) = (0, LOCK_END);
const MARKER: (u64, u64) = (128, 128);

struct File(Rig, Ino);

impl File {
    fn at(level: u32) -> File {
        let mut r = Rig::new();
        r.internal(Internal::SetLevel { level }).unwrap();
        for session in [B, C] {
            r.internal(Internal::Attach { session, token: token() }).unwrap();
        }
        let ino = r.file(ROOT, "f");
        r.truncate(ino, 8192).unwrap();
        File(r, ino)
    }

    fn request(&self, op: LockOp, (start, end): (u64, u64)) -> SetLock {
        let owner = LockOwner { space: LockSpace::Posix, id: 1 };
        SetLock { ino: self.1, owner, start, end, op, pid: 1, wait: false, memory: MemoryUse::Unknown }
    }

    /// The session that is named in a refusal.
    fn send(&mut self, session: SessionId, x: SetLock) -> FsResult<Option<SessionId>> {
        let caller = Caller { session, ..self.0.caller() };
        let outcome = self.0.apply(Body::Client(caller, fusefs_types::ops::Write::SetLock(x)));
        self.0.clean();
        self.0.p = round_trip(&self.0.p);
        let CommandOutcome::Client(reply) = outcome else { panic!("{outcome:?}") };
        Ok(if let WriteReply::LockBlocked(by) = reply? { Some(by.session) } else { None })
    }

    fn lock(&mut self, session: SessionId, op: LockOp, range: (u64, u64)) -> Option<SessionId> {
        self.send(session, self.request(op, range)).unwrap()
    }

    fn join(&mut self, session: SessionId) -> Option<SessionId> {
        self.send(session, SetLock { memory: MemoryUse::Joins, ..self.request(Read, MARKER) }).unwrap()
    }

    fn store(&mut self, session: SessionId) -> Option<SessionId> {
        let owner = LockOwner { space: LockSpace::Posix, id: 0 };
        self.send(session, SetLock { owner, memory: MemoryUse::Stores, ..self.request(Unlock, (0, 4096)) }).unwrap()
    }
}

#[test]
fn the_first_session_that_stores_under_a_shared_lock_has_the_file_until_no_lock_remains() {
    let mut f = File::at(SHARED_MEMORY_LEVEL);
    f.0.truncate(f.1, 3).unwrap(); // SQLite's writes that extend the file are not committed yet
    assert_eq!([f.join(A), f.join(B), f.lock(A, Write, (120, 122))], [None; 3]);
    assert_eq!([f.store(A), f.store(B), f.lock(B, Write, (5, 5)), f.lock(C, Read, MARKER)], [Some(A); 4]);
    let waiting = SetLock { wait: true, ..f.request(Read, MARKER) };
    assert_eq!(f.send(C, waiting.clone()), Err(FsError::NoLocks));
    assert_eq!(WantedLock::of(C, &fusefs_types::ops::Write::SetLock(waiting)).unwrap().blockers(&f.0.p), [A]);
    f.0.internal(Internal::EndSession { session: A, revoked: true }).unwrap();
    assert_eq!([f.lock(B, Write, (5, 5)), f.lock(C, Read, MARKER)], [None, Some(B)]);
    assert_eq!([f.lock(B, Unlock, ALL), f.lock(C, Read, MARKER), f.lock(B, Read, MARKER)], [None; 3]);
}

#[test]
fn of_sessions_that_join_a_file_which_its_holder_has_left_one_enters() {
    let mut f = File::at(SHARED_MEMORY_LEVEL);
    assert_eq!([f.lock(A, Write, MARKER), f.store(A), f.lock(A, Read, MARKER)], [None; 3]);
    assert_eq!([f.join(B), f.lock(A, Unlock, ALL), f.join(B), f.join(C)], [Some(A), None, None, Some(B)]);
    assert_eq!([f.lock(B, Unlock, ALL), f.lock(A, Read, MARKER), f.join(C)], [None, None, Some(A)]);
    f.0.unlink(ROOT, "f").unwrap();
    f.0.internal(Internal::FreeUnheld { inos: vec![f.1], term: 1 }).unwrap();
    f.0.clean();
}

#[test]
fn stores_under_an_exclusive_lock_take_nothing() {
    let mut f = File::at(SHARED_MEMORY_LEVEL);
    for range in [ALL, (100, 199), (1 << 30, 1 << 30)] {
        assert_eq!([f.lock(A, Write, range), f.store(A), f.lock(A, Read, range), f.lock(B, Read, range)], [None; 4]);
        assert_eq!([f.lock(A, Unlock, ALL), f.lock(B, Unlock, ALL)], [None; 2]);
    }
    assert_eq!([f.lock(A, Write, MARKER), f.store(A), f.lock(B, Write, (0, 9)), f.lock(A, Unlock, ALL)], [None; 4]);
    assert_eq!([f.lock(A, Write, MARKER), f.lock(A, Read, MARKER), f.join(B)], [None; 3]);
}

#[test]
fn below_its_level_a_partition_does_what_replicas_do_that_ignore_the_evidence() {
    let digests = [[MemoryUse::Unknown; 2], [MemoryUse::Joins, MemoryUse::Stores]].map(|[first, second]| {
        let mut f = File::at(SHARED_MEMORY_LEVEL - 1);
        let read = SetLock { memory: first, ..f.request(Read, MARKER) };
        let report = SetLock { memory: second, ..f.request(Unlock, (0, 0)) };
        assert_eq!([f.send(A, read.clone()), f.send(A, report), f.send(B, read)], [Ok(None); 3]);
        f.0.p.digest()
    });
    assert_eq!(digests[0], digests[1]);
}

/// The last release refuses a tree that it does not know, even an empty one.
#[test]
fn changes_name_its_tree_only_from_its_level_on() {
    const RANGE_OF_TREE: [u8; 2] = [4, 62];
    for level in [SHARED_MEMORY_LEVEL - 1, SHARED_MEMORY_LEVEL] {
        let mut stream = Vec::new();
        File::at(level).0.p.write_changes(0, &mut stream).unwrap();
        let (mut frames, mut is_named) = (&stream[b"FUSEFSMP".len()..], false);
        while let Some((head, rest)) = frames.split_first_chunk::<8>() {
            let (payload, next) = rest.split_at(u32::from_le_bytes(*head.first_chunk().unwrap()) as usize);
            is_named |= payload.starts_with(&RANGE_OF_TREE);
            frames = next;
        }
        assert_eq!(is_named, level == SHARED_MEMORY_LEVEL);
    }
}
