//! Turns of sessions at a partition's log. Commands that wait in front of raft are sent in the order in which they
//! came. So no session may fill that queue alone: a command needs a turn, and sessions that wait get theirs one after
//! the other, however many commands each of them has.

use fusefs_types::{
    FsError, SessionId, limits,
    ops::Refusal,
    write_behind::{WriteBehindBatch, WriteBehindBody, WriteBehindOp},
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};
use tokio::sync::oneshot;

/// Turns at a time: twice the commands that are on their way to the other replicas, so that each batch is full.
const AT_ONCE: usize = 4 * limits::PROPOSAL_BATCH_MAX;
/// Commands that wait, of one session. Where several wait, each has its share of that, and its client sends further
/// ones again.
const WAITING_MAX: usize = limits::PROPOSAL_QUEUE_MAX;
/// Bytes of these commands: enough for as many small files. One command of a session may always wait, or a large one
/// would never get a turn.
const WAITING_BYTES_MAX: usize = WAITING_MAX * limits::INLINE_COMMIT_BYTES_MAX;
/// Pause of such a client.
const BACKOFF_MS: u32 = 10;

/// Who has a turn, and who waits for one. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Turns(Arc<Mutex<Line>>);

#[derive(Default)]
struct Line {
    given: usize,
    waiting: BTreeMap<SessionId, WaitingCommands>,
    /// The sessions in `waiting`, each once.
    order: VecDeque<SessionId>,
}

/// Those of one session.
#[derive(Default)]
struct WaitingCommands {
    /// With the bytes of each.
    line: VecDeque<(oneshot::Sender<Turn>, usize)>,
    /// All of them.
    bytes: usize,
}

/// Memory that a batch of write-behind operations takes while it waits.
pub(crate) fn bytes_in_batch(batch: &WriteBehindBatch) -> usize {
    let bytes_of = |op: &WriteBehindOp| match &op.body {
        WriteBehindBody::Write(write) => write.memory_bytes(),
        WriteBehindBody::Return(_) => size_of::<WriteBehindOp>(),
    };
    batch.ops.iter().map(bytes_of).sum()
}

/// The right to have a command in the queue, until it is dropped.
pub(crate) struct Turn(Option<Turns>);

impl Drop for Turn {
    fn drop(&mut self) {
        if let Some(turns) = self.0.take() {
            turns.pass_on();
        }
    }
}

impl Line {
    fn next(&mut self) -> Option<oneshot::Sender<Turn>> {
        let session = self.order.pop_front()?;
        let own = self.waiting.get_mut(&session)?;
        let (next, bytes) = own.line.pop_front()?;
        own.bytes -= bytes;
        if own.line.is_empty() {
            self.waiting.remove(&session);
        } else {
            self.order.push_back(session);
        }
        Some(next)
    }
}

impl Turns {
    /// Waits for a turn for a command of so many bytes (`Write::memory_bytes`). Overloaded: too much of this session
    /// waits already.
    pub(crate) async fn take(&self, session: SessionId, bytes: usize) -> Result<Turn, Refusal> {
        let turn = {
            let mut line = self.0.lock();
            if line.given < AT_ONCE {
                line.given += 1;
                return Ok(Turn(Some(self.clone())));
            }
            let sessions = line.waiting.len().max(1);
            let own = line.waiting.entry(session).or_default();
            let many = own.line.len() >= (WAITING_MAX / sessions).max(1);
            if many || (!own.line.is_empty() && own.bytes.saturating_add(bytes) > WAITING_BYTES_MAX / sessions) {
                return Err(Refusal { backoff_ms: BACKOFF_MS, ..FsError::Overloaded.into() });
            }
            let (give, turn) = oneshot::channel();
            own.line.push_back((give, bytes));
            own.bytes += bytes;
            if own.line.len() == 1 {
                line.order.push_back(session);
            }
            turn
        };
        turn.await.map_err(|_| FsError::Unavailable.into())
    }

    /// Gives a turn that has ended to the next session.
    fn pass_on(self) {
        loop {
            let next = {
                let mut line = self.0.lock();
                let next = line.next();
                if next.is_none() {
                    line.given -= 1;
                }
                next
            };
            let Some(next) = next else { return };
            match next.send(Turn(Some(self.clone()))) {
                Ok(()) => return,
                Err(mut unwanted) => unwanted.0 = None, // its client has given up
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{
        Ino,
        ops::{Append, Commit, CommitFile, Piece, Write},
    };
    use futures::FutureExt;

    #[test]
    fn a_session_with_many_commands_does_not_keep_others_waiting() {
        let turns = Turns::default();
        let (greedy, modest) = (SessionId(1), SessionId(2));
        let ask = |session| {
            let turns = turns.clone();
            let mut turn = Box::pin(async move { turns.take(session, 1).await });
            (turn.as_mut().now_or_never(), turn)
        };
        let mut given: VecDeque<Turn> = (0..AT_ONCE).map(|_| ask(greedy).0.unwrap().unwrap()).collect();
        let mut waiting: Vec<_> = (0..WAITING_MAX).map(|_| ask(greedy)).collect();
        assert!(waiting.iter().all(|(turn, _)| turn.is_none()));
        let refused = ask(greedy).0.unwrap().err().unwrap();
        assert_eq!((refused.error, refused.backoff_ms), (FsError::Overloaded, BACKOFF_MS));

        let (none, mut other) = ask(modest);
        assert!(none.is_none());
        let others: Vec<_> = (3..=WAITING_MAX as u128).map(|n| ask(SessionId(n))).collect();
        assert!(ask(modest).0.unwrap().is_err(), "all of them together are bounded, too");
        drop(others);
        given.pop_front();
        given.push_back(waiting[0].1.as_mut().now_or_never().unwrap().unwrap());
        given.pop_front();
        let turn = other.as_mut().now_or_never().expect("it is the other session's turn").unwrap();

        // Callers that gave up are passed over, also when they had got a turn already.
        drop(turn);
        waiting.truncate(3);
        given.clear();
        drop(waiting);
        let left = {
            let line = turns.0.lock();
            (line.given, line.order.len(), line.waiting.len())
        };
        assert_eq!(left, (0, 0, 0));
        assert!(ask(modest).0.is_some());
    }

    #[test]
    fn large_commands_wait_in_smaller_number() {
        let turns = Turns::default();
        let ask = |bytes| {
            let turns = turns.clone();
            let mut turn = Box::pin(async move { turns.take(SessionId(1), bytes).await });
            (turn.as_mut().now_or_never(), turn)
        };
        let mut given: Vec<Turn> = (0..AT_ONCE).map(|_| ask(1).0.unwrap().unwrap()).collect();
        let (none, mut huge) = ask(WAITING_BYTES_MAX + 1);
        assert!(none.is_none(), "a session may always have one command that waits");
        let refused = ask(1).0.unwrap().err().unwrap();
        assert_eq!((refused.error, refused.backoff_ms), (FsError::Overloaded, BACKOFF_MS));

        given.pop();
        given.push(huge.as_mut().now_or_never().expect("it is its turn").unwrap());
        let halves = [ask(WAITING_BYTES_MAX / 2), ask(WAITING_BYTES_MAX / 2)];
        assert!(halves.iter().all(|(turn, _)| turn.is_none()), "the bytes of a command count until it has its turn");
        assert!(ask(1).0.unwrap().is_err());
    }

    #[test]
    fn the_bytes_of_a_command_are_those_that_it_carries() {
        let inline = Piece::Inline { offset: 0, bytes: vec![1; 10_000].into() };
        let pieces = vec![inline, Piece::Hole { offset: 0, len: u64::MAX }];
        let append = Write::Append(Append::new(Ino(2), pieces.clone(), 10_000));
        let file =
            CommitFile { ino: Ino(2), trunc_seq: 0, pieces, mtime: None, grow_to: 0, kill_priv: false, set: None };
        let commit = Write::Commit(Commit { files: vec![file.clone(), file] });
        assert!((10_000..11_000).contains(&append.memory_bytes()), "{}", append.memory_bytes());
        assert!((20_000..22_000).contains(&commit.memory_bytes()), "{}", commit.memory_bytes());
    }
}
