//! What an ended session leaves behind goes a batch per command: first its locks, for which other sessions wait, then
//! its replies about orphans, then its stored replies. The first command marks the session as ended, so nothing is
//! added behind the walk.

use crate::{
    Cx, Partition,
    record::{FileLockKey, Leaving, PinKey, Record, ReplyKey},
    store::Table,
};
use fusefs_types::{Ino, SessionId, lock::LockSpace};

/// Records that a command looks at for each one that it may remove: looking costs a fraction of removing.
const LOOKS_PER_CUT: usize = 16;

/// Looks at a part of a table, from `first` on. Returns the keys that are `mine`, at most as many as may be cut, and
/// the key to go on from.
fn some<R: Record>(
    table: &Table<R>,
    first: &R::Key,
    (looks, cuts): (usize, usize),
    mine: impl Fn(&R::Key) -> bool,
) -> (Vec<R::Key>, Option<Vec<u8>>) {
    let mut hit = Vec::new();
    for (looked, (key, _)) in table.range(first).enumerate() {
        if looked >= looks || hit.len() >= cuts {
            let mut next = Vec::new();
            R::encode_key(&key, &mut next);
            return (hit, Some(next));
        }
        if mine(&key) {
            hit.push(key);
        }
    }
    (hit, None)
}

fn locks(p: &mut Partition, cx: &mut Cx, id: SessionId, from: &[u8], bound: (usize, usize)) -> Option<Vec<u8>> {
    let start = FileLockKey { ino: Ino(0), space: LockSpace::Posix, session: SessionId(0), owner: 0, start: 0 };
    let first = FileLockKey::decode_or(from, start);
    let (hit, next) = some(&p.t.flocks, &first, bound, |k| k.session == id);
    cx.cuts = cx.cuts.saturating_sub(hit.len());
    p.drop_locks(cx, hit);
    next
}

fn pins(p: &mut Partition, cx: &mut Cx, id: SessionId, from: &[u8], bound: (usize, usize)) -> Option<Vec<u8>> {
    let first = PinKey::decode_or(from, PinKey { ino: Ino(0), session: SessionId(0) });
    let (hit, next) = some(&p.t.pins, &first, bound, |k| k.session == id);
    cx.cuts = cx.cuts.saturating_sub(hit.len());
    for key in hit {
        p.t.pins.remove(&key);
    }
    next
}

/// Replies of one session are neighbours: the walk is over at the first one of another session.
fn replies(p: &mut Partition, cx: &mut Cx, id: SessionId) -> Option<Vec<u8>> {
    let first = ReplyKey { session: id, op: Default::default() };
    let own = p.t.replies.range(&first).map(|(k, _)| k).take_while(|k| k.session == id);
    let hit: Vec<ReplyKey> = own.take(cx.cuts + 1).collect();
    let cut = hit.len().min(cx.cuts);
    for key in &hit[..cut] {
        p.t.replies.remove(key);
    }
    cx.cuts -= cut;
    if let Some(mut session) = p.t.sessions.get(&id) {
        session.replies = session.replies.saturating_sub(cut as u32);
        p.t.sessions.put(&id, &session);
    }
    (cut < hit.len()).then(Vec::new)
}

/// A key that [`Leaving`] keeps as the place to go on from.
trait Place: Sized {
    fn decode_or(from: &[u8], start: Self) -> Self;
}

impl Place for FileLockKey {
    fn decode_or(from: &[u8], start: Self) -> Self {
        crate::record::FileLock::decode_key(from).unwrap_or(start)
    }
}

impl Place for PinKey {
    fn decode_or(from: &[u8], start: Self) -> Self {
        crate::record::Pin::decode_key(from).unwrap_or(start)
    }
}

/// Clears up behind an ended session until the command may cut no more; true when nothing is left.
pub(super) fn go_on(p: &mut Partition, cx: &mut Cx, id: SessionId) -> bool {
    let Some(mut at) = p.t.leaving.get(&id) else { return true };
    let mut looks = cx.cuts * LOOKS_PER_CUT;
    while at.step < 3 {
        let bound = (looks, cx.cuts);
        let next = match at.step {
            0 => locks(p, cx, id, &at.from, bound),
            1 => pins(p, cx, id, &at.from, bound),
            _ => replies(p, cx, id),
        };
        if let Some(from) = next {
            at.from = from;
            p.t.leaving.put(&id, &at);
            return false;
        }
        // A walk that came to the end of its table has not used up all its looks.
        looks /= 2;
        at = Leaving { step: at.step + 1, from: Vec::new() };
    }
    p.t.leaving.remove(&id);
    true
}

impl Partition {
    /// Whether something of an ended session is still here; the next EndSession goes on with it.
    pub fn is_leaving(&self, id: SessionId) -> bool {
        self.t.leaving.contains(&id)
    }
}
