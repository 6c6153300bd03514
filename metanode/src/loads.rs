//! Who keeps this metanode busy: what each session has had it do. `fusefs top` asks for it. Prometheus does not get it,
//! because each mount would begin a series of its own.

use fusefs_types::{
    FsError, SessionId, Source,
    cluster::SessionLoad,
    limits::SESSION_LOADS_MAX,
    ops::{Piece, Refusal, Write},
    write_behind::{WriteBehindBatch, WriteBehindBody},
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// Sessions in one half of the table.
const HALF: usize = SESSION_LOADS_MAX / 2;

/// The table. When its newer half is full, that takes the place of the older one: so sessions are forgotten that have
/// been silent for long, without a look at all of them.
#[derive(Default)]
pub(crate) struct SessionLoads(Mutex<Halves>);

#[derive(Default)]
struct Halves {
    newer: BTreeMap<SessionId, SessionLoad>,
    older: BTreeMap<SessionId, SessionLoad>,
}

impl SessionLoads {
    /// Counts a session's request that was served. `written`: the file data in a change; None = it was a query. A
    /// request with no session, or a wrong credential, does not count.
    pub(crate) fn add<T>(&self, session: SessionId, written: Option<u64>, done: (&Result<T, Refusal>, Duration)) {
        self.change(session, done, |load| match written {
            Some(bytes) => (load.writes, load.bytes) = (load.writes + 1, load.bytes.saturating_add(bytes)),
            None => load.reads += 1,
        });
    }

    /// Counts a batch of the session's write-behind operations ([`work_in`]).
    pub(crate) fn add_batch<T>(
        &self,
        session: SessionId,
        (changes, bytes): (u64, u64),
        done: (&Result<T, Refusal>, Duration),
    ) {
        self.change(session, done, |load| {
            (load.writes, load.bytes) = (load.writes + changes, load.bytes.saturating_add(bytes));
        });
    }

    fn change<T>(
        &self,
        session: SessionId,
        (result, busy): (&Result<T, Refusal>, Duration),
        add: impl FnOnce(&mut SessionLoad),
    ) {
        if session.0 == 0 || matches!(result, Err(r) if r.error == FsError::Unauthenticated) {
            return;
        }
        let mut halves = self.0.lock();
        let Halves { newer, older } = &mut *halves;
        if !newer.contains_key(&session) {
            let known = older.remove(&session);
            if newer.len() >= HALF {
                *older = std::mem::take(newer);
            }
            newer.insert(session, known.unwrap_or(SessionLoad { session, ..SessionLoad::default() }));
        }
        let Some(load) = newer.get_mut(&session) else { return };
        add(load);
        load.busy_ns = load.busy_ns.saturating_add(u64::try_from(busy.as_nanos()).unwrap_or(u64::MAX));
    }

    /// All that are known.
    pub(crate) fn list(&self) -> Vec<SessionLoad> {
        let halves = self.0.lock();
        halves.newer.values().chain(halves.older.values()).copied().collect()
    }
}

/// File data in a change, wherever its bytes are.
pub(crate) fn data_in(write: &Write) -> u64 {
    let bytes = |piece: &Piece| match piece {
        Piece::Extent(extent) if extent.source != Source::Zero => extent.len,
        Piece::Inline { bytes, .. } => bytes.len() as u64,
        Piece::Extent(_) | Piece::Hole { .. } => 0,
    };
    match write {
        Write::Commit(commit) => {
            commit.files.iter().flat_map(|file| &file.pieces).map(bytes).fold(0, u64::saturating_add)
        }
        Write::Append(append) => append.len,
        _ => 0,
    }
}

/// Changes in a batch, and the file data in them.
pub(crate) fn work_in(batch: &WriteBehindBatch) -> (u64, u64) {
    let data = batch.ops.iter().filter_map(|op| match &op.body {
        WriteBehindBody::Write(write) => Some(data_in(write)),
        WriteBehindBody::Return(_) => None,
    });
    data.fold((0, 0), |(changes, bytes), data| (changes + 1, data.saturating_add(bytes)))
}

/// Does some work, and tells how long it kept the threads busy that worked on it. Waits do not count.
pub(crate) async fn timed<T>(work: impl Future<Output = T>) -> (T, Duration) {
    let mut work = std::pin::pin!(work);
    let mut busy = Duration::ZERO;
    let done = std::future::poll_fn(|cx| {
        let begun = Instant::now();
        let polled = work.as_mut().poll(cx);
        busy += begun.elapsed();
        polled
    });
    let done = done.await;
    (done, busy)
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{
        Extent, Hlc, Ino, Token,
        ops::{Append, Commit, CommitFile},
        write_behind::WriteBehindOp,
    };

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn sessions_are_told_apart_and_the_table_does_not_grow() {
        let loads = SessionLoads::default();
        let done: Result<(), Refusal> = Ok(());
        for n in 1..=SESSION_LOADS_MAX as u128 * 3 {
            loads.add(SessionId(n), Some(10), (&done, MS));
            loads.add(SessionId(7), None, (&done, MS));
        }
        let all = loads.list();
        assert!(all.len() <= SESSION_LOADS_MAX, "{}", all.len());
        let busy = all.iter().find(|load| load.session == SessionId(7)).unwrap();
        assert_eq!((busy.writes, busy.bytes), (1, 10));
        assert_eq!((busy.reads, busy.busy_ns), (3 * SESSION_LOADS_MAX as u64, (busy.reads + 1) * 1_000_000));
        assert_eq!(all.iter().filter(|load| load.session == SessionId(7)).count(), 1);
    }

    #[test]
    fn unauthenticated_callers_are_not_counted() {
        let loads = SessionLoads::default();
        loads.add(SessionId(1), None, (&Err::<(), _>(FsError::Unauthenticated.into()), MS));
        loads.add(SessionId(0), None, (&Ok(()), MS));
        assert_eq!(loads.list(), []);
        loads.add(SessionId(1), None, (&Err::<(), _>(FsError::NotFound.into()), MS));
        assert_eq!(loads.list().len(), 1);
    }

    #[test]
    fn only_bytes_count_as_data() {
        let extent = |source| Piece::Extent(Extent { offset: 0, len: 100, codec: 0, source });
        let inline = Piece::Inline { offset: 0, bytes: vec![1; 10].into() };
        let pieces = vec![
            extent(Source::Zero),
            extent(Source::Inline { index: 1, n: 0, skip: 0 }),
            inline,
            Piece::Hole { offset: 0, len: 1000 },
        ];
        let file =
            CommitFile { ino: Ino(2), trunc_seq: 0, pieces, mtime: None, grow_to: 0, kill_priv: false, set: None };
        assert_eq!(data_in(&Write::Commit(Commit { files: vec![file.clone(), file] })), 220);
    }

    #[test]
    fn each_change_of_a_batch_counts() {
        let op = |body| WriteBehindOp { told: Hlc(1), makes: Ino(0), print: 0, found: Vec::new(), body };
        let append = |len| op(WriteBehindBody::Write(Write::Append(Append::new(Ino(2), Vec::new(), len))));
        let ops = vec![append(100), op(WriteBehindBody::Return(Ino(1))), append(20)];
        let (session, token) = (SessionId(1), Token::default());
        let work = work_in(&WriteBehindBatch { session, token, delegation: 1, first: 1, ops, ends: false });
        let loads = SessionLoads::default();
        loads.add_batch(session, work, (&Ok::<(), Refusal>(()), MS));
        let load = loads.list()[0];
        assert_eq!((load.writes, load.bytes, load.reads), (2, 120, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn waits_are_no_work() {
        let wait = tokio::time::timeout(MS * 1000, std::future::pending::<()>());
        let (waited, busy) = timed(wait).await;
        assert!(waited.is_err() && busy < MS * 1000, "{busy:?}");
    }
}
