//! The trash (owned by `crate::gc`): removed names, the same in the order of their age, and how long they are kept.

use super::{Record, RecordHome};
use crate::codec::{Get, Put};
use bytes::Bytes;
use fusefs_types::{FsError, FsResult, Hlc, Ino, Name, trash::RemovedId};

const VERSION: u8 = 1;

/// Marks the time of a directory that an early purge has passed over, so that it sorts behind all other names.
pub const SPARED: u64 = 1 << 63;

/// A removed name. Key = inode, stamp of the removal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Removed {
    /// Directory that it was in.
    pub parent: Ino,
    /// Since when it is kept, as [`Trash::clock_ms`] counts, perhaps with [`SPARED`].
    pub since_ms: u64,
    /// It was given up, and its inode waits to be freed: it never has a name again.
    pub given_up: bool,
    pub name: Name,
}

fn put_id(id: &RemovedId, out: &mut Vec<u8>) {
    out.key64(id.ino.0).key64(id.removed.0);
}

fn get_id(g: &mut Get<'_>) -> FsResult<RemovedId> {
    Ok(RemovedId { ino: Ino(g.key64()?), removed: Hlc(g.key64()?) })
}

impl Record for Removed {
    const TREE: u8 = 33;
    type Key = RemovedId;
    fn home(&self, key: &RemovedId) -> RecordHome {
        RecordHome::Key(key.ino.into())
    }
    fn encode_key(key: &RemovedId, out: &mut Vec<u8>) {
        put_id(key, out);
    }
    fn decode_key(bytes: &[u8]) -> FsResult<RemovedId> {
        let mut g = Get(bytes);
        let id = get_id(&mut g)?;
        g.end().map(|()| id)
    }
    fn encode(&self, out: &mut Vec<u8>) {
        out.u8(VERSION).u64(self.parent.0).u64(self.since_ms).bool(self.given_up).rest(self.name.as_bytes());
    }
    fn decode(bytes: &[u8]) -> FsResult<Removed> {
        let mut g = Get(bytes);
        g.version(VERSION)?;
        let (parent, since_ms, given_up) = (Ino(g.u64()?), g.u64()?, g.bool()?);
        let name = Name::new(Bytes::copy_from_slice(g.rest())).map_err(|_| FsError::Corrupt)?;
        Ok(Removed { parent, since_ms, given_up, name })
    }
}

/// Order of age.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AgedKey {
    /// [`Removed::since_ms`].
    pub since_ms: u64,
    pub id: RemovedId,
}

/// Marks a removed name that is kept; everything is in the key and in [`Removed`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Aged;

impl Record for Aged {
    const TREE: u8 = 34;
    type Key = AgedKey;
    fn home(&self, key: &AgedKey) -> RecordHome {
        RecordHome::Key(key.id.ino.into())
    }
    fn encode_key(key: &AgedKey, out: &mut Vec<u8>) {
        out.key64(key.since_ms);
        put_id(&key.id, out);
    }
    fn decode_key(bytes: &[u8]) -> FsResult<AgedKey> {
        let mut g = Get(bytes);
        let key = AgedKey { since_ms: g.key64()?, id: get_id(&mut g)? };
        g.end().map(|()| key)
    }
    fn encode(&self, out: &mut Vec<u8>) {
        out.u8(VERSION);
    }
    fn decode(bytes: &[u8]) -> FsResult<Aged> {
        let mut g = Get(bytes);
        g.version(VERSION)?;
        g.end().map(|()| Aged)
    }
}

/// Between two [`fusefs_types::txn::Internal::AgeTrash`] at most, in ms.
const TICK_MS_MAX: u64 = 60_000;
/// Names are kept longer than they must be by a part of their time, within these bounds: so that a tree that is listed
/// can be given back, although what was in a directory was removed before the directory.
const SLACK_PART: u64 = 8;
const SLACK_MS: (u64, u64) = (1_000, 3_600_000);

/// The only record of its tree. Without it the volume never had a trash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Trash {
    /// How long names are kept; 0 = they are not.
    pub keep_ms: u64,
    /// Map generation of the command that has set it.
    pub generation: u64,
    /// Time that leaders have measured while there was a trash. It stands still while there is no leader, and no wrong
    /// clock moves it.
    pub clock_ms: u64,
    /// Stamp of the command that has moved it last.
    pub ticked: Hlc,
}

impl Trash {
    fn slack_ms(&self) -> u64 {
        (self.keep_ms / SLACK_PART).clamp(SLACK_MS.0, SLACK_MS.1)
    }
    /// How often leaders move the clock.
    pub fn tick_ms(&self) -> u64 {
        (self.slack_ms() / 4).min(TICK_MS_MAX)
    }
    /// The most that a command moves it. Names that come meanwhile are dated so much ahead: part of that time may have
    /// passed before they were removed.
    pub fn tick_ms_max(&self) -> u64 {
        2 * self.tick_ms()
    }
    /// Whether a name has been kept for long enough.
    pub fn is_over(&self, since_ms: u64) -> bool {
        self.keep_ms == 0
            || (since_ms & !SPARED).saturating_add(self.keep_ms).saturating_add(self.slack_ms()) <= self.clock_ms
    }
    /// How long a name must still be kept.
    pub fn left_ms(&self, since_ms: u64) -> u64 {
        (since_ms & !SPARED).saturating_add(self.keep_ms).saturating_sub(self.clock_ms).min(self.keep_ms)
    }
}

impl Record for Trash {
    const TREE: u8 = 35;
    type Key = ();
    fn home(&self, _: &()) -> RecordHome {
        RecordHome::Group
    }
    fn encode_key(_: &(), out: &mut Vec<u8>) {
        out.u8(0);
    }
    fn decode_key(bytes: &[u8]) -> FsResult<()> {
        if bytes == [0] { Ok(()) } else { Err(FsError::Corrupt) }
    }
    fn encode(&self, out: &mut Vec<u8>) {
        out.u8(VERSION).u64(self.keep_ms).u64(self.generation).u64(self.clock_ms).u64(self.ticked.0);
    }
    fn decode(bytes: &[u8]) -> FsResult<Trash> {
        let mut g = Get(bytes);
        g.version(VERSION)?;
        let (keep_ms, generation) = (g.u64()?, g.u64()?);
        let trash = Trash { keep_ms, generation, clock_ms: g.u64()?, ticked: Hlc(g.u64()?) };
        g.end().map(|()| trash)
    }
}

/// An inode without a name that is in the trash, or was until it was given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeptInode {
    /// Bytes allocated.
    pub bytes: u64,
    pub given_up: bool,
}

/// Sums over such inodes: made when the partition is loaded, then kept up to date.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeptInodes {
    /// All of them.
    pub inodes: u64,
    /// Bytes allocated by all of them.
    pub bytes: u64,
    /// Part of them that belongs to inodes which were given up, and are not freed yet.
    pub given_up_bytes: u64,
}

impl KeptInodes {
    /// An inode came, changed or went.
    pub fn change(&mut self, before: Option<KeptInode>, after: Option<KeptInode>) {
        for (inode, add) in [(after, true), (before, false)] {
            let Some(KeptInode { bytes, given_up }) = inode else { continue };
            let its = [1, bytes, if given_up { bytes } else { 0 }];
            for (sum, n) in [&mut self.inodes, &mut self.bytes, &mut self.given_up_bytes].into_iter().zip(its) {
                // `before` is in the sum.
                *sum = if add { sum.wrapping_add(n) } else { sum.wrapping_sub(n) };
            }
        }
    }
    /// Bytes of those that the trash still keeps.
    pub fn living_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.given_up_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A command may count time that has passed before a name was removed, and commands may come late.
    /// Checks: PROTOCOL 86.
    #[test]
    fn no_name_is_given_up_before_its_time_whenever_the_clock_moves() {
        for keep_ms in [60_000, 3_600_000, 30 * 24 * 3_600_000] {
            let mut trash = Trash { keep_ms, ..Trash::default() };
            let since_ms = trash.tick_ms_max();
            // All of the first step has passed before the removal.
            trash.clock_ms += trash.tick_ms_max();
            let mut passed = 0;
            while !trash.is_over(since_ms) {
                trash.clock_ms += trash.tick_ms();
                passed += trash.tick_ms();
            }
            assert!(passed >= keep_ms && passed <= keep_ms + keep_ms / 4, "{passed} of {keep_ms}");
            assert!(4 * trash.tick_ms() <= trash.slack_ms());
        }
    }
}
