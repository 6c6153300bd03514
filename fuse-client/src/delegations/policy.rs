//! When this mount requests a directory, and when it returns one. The module is pure: time comes in as milliseconds
//! since the mount began.
//!
//! - It requests only during a burst of changes, and returns everything when the burst is over ([`DelegationPace`]).
//! - A directory that the mount has made is requested when the first name comes: then the grant proves that there never
//!   was another one, and nothing has to be listed.
//! - One that has names is requested with the second change within a second, or with the first one if the mount has
//!   just changed the directory above, as `rm -r` does. It is not requested if other mounts change it, too: then its
//!   version grows by more than the mount's own changes.
//! - Listing a directory costs RPCs. So the mount reads no more pages than it has made changes in a row. If there are
//!   more, or it has to return the directory after few write-behind operations, the next row must be longer.
//! - With the second directory that it has to request only to remove it, it requests the empty ones beside it, too.
//! - It returns what has been idle for a minute, and the idlest directories when they take too much memory.
//! - After a recall others work there, too. So neither that directory nor what is made beside or below it is requested
//!   during a pause, which grows each time.

use super::{burst::BurstMeter, names};
use fusefs_types::{
    Attr, Ino, Name, PartitionId, limits,
    ops::{Delegated, NewNode, Write},
};
use lru::LruCache;
use std::{collections::BTreeMap, num::NonZeroUsize};

/// First pause after a recall. A directory that other mounts change, or that was refused, has the same.
const PAUSE_MS: u64 = 10_000;
/// Longest one.
const PAUSE_MS_MAX: u64 = 320_000;
/// A directory without a change for so long is returned.
pub(super) const IDLE_MS: u64 = 60_000;
/// Changes with less time between them are a row.
const ROW_MS: u64 = 1_000;
/// Shortest row with which a directory is asked for that has names.
const ROW_MIN: u32 = 2;
/// By so much the next row has to be longer if this one was in vain.
const ROW_GROWTH: u32 = 4;
/// Longest row that a directory needs, unless it is too large.
const ROW_MAX: u32 = 4096;
/// A directory that did not fit into memory is read again after one change for so many of the names that were read.
const NAMES_PER_CHANGE: usize = 16;
/// A delegation was not in vain if the mount has made so many write-behind changes for each one in the row.
const WRITE_BEHIND_MIN: u32 = 4;
/// Directories that this mount has made or changed, and remembers.
const KNOWN_MAX: usize = 4096;
/// Directories that it has listed, and whose parents it remembers.
const LISTED_MAX: usize = 64;

/// When a mount holds delegations. Others wait for a delegate that pauses, so it holds them only while they pay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DelegationPace {
    /// Changes of names in a row, in any directories, that go to their partitions before the mount asks for one.
    pub burst: u32,
    /// The mount returns its directories in a partition when it has changed nothing there for so long.
    pub idle_ms: u64,
}

impl Default for DelegationPace {
    fn default() -> DelegationPace {
        DelegationPace { burst: 16, idle_ms: limits::DELEGATION_RENEW_MS }
    }
}

/// The pause in requests that follows a recall.
#[derive(Clone, Copy, Debug, Default)]
struct RecallPause {
    until_ms: u64,
    length_ms: u64,
}

impl RecallPause {
    /// Another session wanted a directory. A walk over a tree asks for many at once, which counts as one time.
    fn extend(&mut self, now_ms: u64) {
        if now_ms < self.until_ms {
            return;
        }
        let soon = self.length_ms > 0 && now_ms < self.until_ms.saturating_add(PAUSE_MS_MAX);
        self.length_ms = if soon { (self.length_ms * 2).min(PAUSE_MS_MAX) } else { PAUSE_MS };
        self.until_ms = now_ms.saturating_add(self.length_ms);
    }
}

/// Changes of this mount in a directory, each soon after the one before.
#[derive(Clone, Copy, Debug)]
struct ChangeRow {
    length: u32,
    last_ms: u64,
    /// Length from which on the directory is asked for. It is listed in as many pages.
    needed: u32,
}

impl Default for ChangeRow {
    fn default() -> ChangeRow {
        ChangeRow { length: 0, last_ms: 0, needed: ROW_MIN }
    }
}

impl ChangeRow {
    fn goes_on(&self, now_ms: u64) -> bool {
        self.length > 0 && now_ms < self.last_ms.saturating_add(ROW_MS)
    }
    fn grow(&mut self, now_ms: u64) {
        self.length = if self.goes_on(now_ms) { self.length.saturating_add(1) } else { 1 };
        self.last_ms = now_ms;
    }
}

/// A directory that this mount has made or changed.
#[derive(Clone, Debug, Default)]
struct KnownDir {
    /// Where it is, if this mount has made or renamed it. Another mount may have renamed it since.
    place: Option<(Ino, Name)>,
    /// Below the volume's root, as far as known.
    depth: Option<u8>,
    /// This mount has made it, it surely has no name, and no other mount has had the time to make one.
    is_new: bool,
    pause: RecallPause,
    row: ChangeRow,
    /// Version behind this mount's last change, 0 = not known.
    version: u64,
    /// It is not requested before this time, for another reason than a recall.
    not_before_ms: u64,
}

impl KnownDir {
    fn waits(&self, now_ms: u64) -> bool {
        now_ms < self.pause.until_ms.max(self.not_before_ms)
    }
    /// This mount has made one change more, and the directory has this version. Notes whether others change it, too.
    fn changed(&mut self, version: u64, now_ms: u64) {
        if self.version != 0 && version > self.version.saturating_add(1) {
            self.not_before_ms = now_ms.saturating_add(PAUSE_MS);
        }
        self.version = version;
    }
}

/// See the module.
pub(super) struct Policy {
    /// False: this mount only has to complete the write-behind operations of an earlier client process.
    asks: bool,
    /// Changes in all directories.
    pub(super) burst: BurstMeter,
    known: LruCache<Ino, KnownDir>,
    /// Directories that were listed, and their parents.
    listed: LruCache<Ino, Ino>,
    /// Partitions that are not asked before this time.
    pauses: BTreeMap<PartitionId, u64>,
    /// Partitions that make directories themselves until this time, because they put them elsewhere.
    closed: BTreeMap<PartitionId, u64>,
}

fn cache<T>(entries: usize) -> LruCache<Ino, T> {
    LruCache::new(NonZeroUsize::new(entries).unwrap_or(NonZeroUsize::MIN))
}

impl Policy {
    pub(super) fn new(asks: bool, burst: u32) -> Policy {
        let burst = BurstMeter::new(burst);
        Policy {
            asks,
            burst,
            known: cache(KNOWN_MAX),
            listed: cache(LISTED_MAX),
            pauses: BTreeMap::new(),
            closed: BTreeMap::new(),
        }
    }

    /// Stops all further requests: the journal has failed, or a partition refuses write-behind operations.
    pub(super) fn stop(&mut self) {
        self.asks = false;
    }

    fn dir(&mut self, dir: Ino) -> &mut KnownDir {
        self.known.get_or_insert_mut(dir, KnownDir::default)
    }

    /// This mount has made a directory. `is_new` = it is not delegated yet.
    pub(super) fn made(&mut self, dir: Ino, parent: Ino, name: &Name, is_new: bool) {
        let above = self.known.peek(&parent);
        let (pause, of_parent) = (above.map(|dir| dir.pause).unwrap_or_default(), self.depth(parent));
        let (place, depth) = (Some((parent, name.clone())), of_parent.map(|depth| depth.saturating_add(1)));
        self.known.put(dir, KnownDir { place, depth, is_new, pause, ..KnownDir::default() });
    }

    fn depth(&self, dir: Ino) -> Option<u8> {
        if dir == Ino::ROOT { Some(0) } else { self.known.peek(&dir)?.depth }
    }

    /// This mount has read names in a directory.
    pub(super) fn listed(&mut self, dir: &Attr) {
        if self.asks {
            self.listed.put(dir.ino, dir.parent);
        }
    }

    /// This mount is about to change names in these directories.
    pub(super) fn changes(&mut self, dirs: &[Ino], now_ms: u64) {
        if self.asks && !dirs.is_empty() {
            self.burst.note_change(now_ms);
            dirs.iter().for_each(|dir| self.dir(*dir).row.grow(now_ms));
        }
    }

    /// Directories that are worth asking for before this change.
    pub(super) fn wants(&self, write: &Write, partition: PartitionId, now_ms: u64) -> Vec<Ino> {
        let can_be_written_behind = matches!(write, Write::Create(_) | Write::Unlink(_) | Write::Rename(_));
        if !can_be_written_behind || !self.may_ask(partition, now_ms) {
            return Vec::new();
        }
        let mut dirs = names::directories(write);
        dirs.retain(|dir| self.is_worth_it(*dir, write, now_ms));
        dirs
    }

    fn may_ask(&self, partition: PartitionId, now_ms: u64) -> bool {
        self.asks && self.burst.is_burst(now_ms) && now_ms >= self.pauses.get(&partition).copied().unwrap_or(0)
    }

    fn is_worth_it(&self, ino: Ino, write: &Write, now_ms: u64) -> bool {
        let Some(dir) = self.known.peek(&ino).filter(|dir| !dir.waits(now_ms)) else { return false };
        // A directory near the root may go to another partition, which no client can acknowledge locally.
        let makes_dir = matches!(write, Write::Create(x) if x.node == NewNode::Directory);
        if makes_dir && self.depth(ino).is_some_and(|depth| depth < limits::SPILL_DEPTH_MAX) {
            return false;
        }
        let above = self.listed.peek(&ino).and_then(|parent| self.known.peek(parent));
        let walks = above.is_some_and(|above| above.row.goes_on(now_ms));
        let row = dir.row.length.saturating_add(u32::from(walks));
        row >= dir.row.needed || dir.is_new && matches!(write, Write::Create(_))
    }

    /// Whether to ask for a directory that is about to be removed from one that this mount has for itself. It has to
    /// have both, or it does not know that the directory is empty.
    pub(super) fn wants_removed(&self, dir: Ino, partition: PartitionId, now_ms: u64) -> bool {
        let may_pay = |dir: &KnownDir| !dir.waits(now_ms) && dir.row.needed == ROW_MIN;
        self.may_ask(partition, now_ms) && self.known.peek(&dir).is_none_or(may_pay)
    }

    /// Whether others have lately wanted this directory, or one that this mount has made in it.
    pub(super) fn is_paused(&self, dir: Ino, now_ms: u64) -> bool {
        self.known.peek(&dir).is_some_and(|dir| dir.waits(now_ms))
    }

    /// A partition has given a directory. Returns how many pages of names may be read, 0 = others change it, too.
    pub(super) fn given(&mut self, given: &Delegated, now_ms: u64) -> u32 {
        let dir = self.dir(given.attr.ino);
        dir.changed(given.attr.entry_version(), now_ms); // the grant counts as a change
        (dir.is_new, dir.depth, dir.version) = (false, Some(given.depth), 0);
        if now_ms < dir.not_before_ms { 0 } else { dir.row.needed }
    }

    /// It has not.
    pub(super) fn refused(&mut self, dir: Ino, now_ms: u64) {
        let dir = self.dir(dir);
        (dir.is_new, dir.not_before_ms) = (false, now_ms.saturating_add(PAUSE_MS));
    }

    /// This mount returns a directory because only the partition can make a change there, or because there are too many
    /// names. `write_behind`: changes that it has acknowledged locally in the directory.
    pub(super) fn returned(&mut self, dir: Ino, write_behind: u32) {
        let row = &mut self.dir(dir).row;
        row.length = 0; // the next row is another one
        if write_behind < row.needed.saturating_mul(WRITE_BEHIND_MIN) {
            row.needed = row.needed.saturating_mul(ROW_GROWTH).min(ROW_MAX);
        }
    }

    /// The mount had to return a directory because no more than so many of its names fit into memory.
    pub(super) fn too_large(&mut self, dir: Ino, names: usize) {
        let row = &mut self.dir(dir).row;
        row.needed = row.needed.max(u32::try_from(names / NAMES_PER_CHANGE).unwrap_or(u32::MAX));
    }

    /// The partition makes a change in these directories: they are not new any more.
    pub(super) fn used(&mut self, dirs: &[Ino]) {
        for dir in dirs {
            if let Some(dir) = self.known.peek_mut(dir) {
                dir.is_new = false;
            }
        }
    }

    /// The change is made. `after`: attributes of one of the directories, if the reply had any.
    pub(super) fn changed(&mut self, dirs: &[Ino], after: Option<&Attr>, now_ms: u64) {
        for ino in dirs {
            if let Some(dir) = self.known.peek_mut(ino) {
                match after.filter(|after| after.ino == *ino) {
                    Some(after) => dir.changed(after.entry_version(), now_ms),
                    None => dir.version = 0,
                }
            }
        }
    }

    /// An inode has another name.
    pub(super) fn renamed(&mut self, ino: Ino, parent: Ino, name: &Name) {
        if let Some(dir) = self.known.peek_mut(&ino) {
            dir.place = Some((parent, name.clone()));
        }
    }

    /// The directory that this name is for, if this mount has made it.
    pub(super) fn find(&self, parent: Ino, name: &Name) -> Option<Ino> {
        let is_there = |dir: &KnownDir| dir.place.as_ref().is_some_and(|(dir, own)| *dir == parent && own == name);
        self.known.iter().find(|(_, dir)| is_there(dir)).map(|(ino, _)| *ino)
    }

    /// Whether this mount knows the name of a directory.
    pub(super) fn has_name(&self, dir: Ino) -> bool {
        self.known.peek(&dir).is_some_and(|dir| dir.place.is_some())
    }

    /// Others want a directory.
    pub(super) fn recalled(&mut self, dir: Ino, now_ms: u64) {
        let known = self.dir(dir);
        known.pause.extend(now_ms);
        let parent = known.place.as_ref().map(|(parent, _)| *parent);
        if let Some(above) = parent.and_then(|parent| self.known.peek_mut(&parent)) {
            above.pause.extend(now_ms);
        }
    }

    /// A partition has said that it puts new directories into others.
    pub(super) fn closed(&mut self, partition: PartitionId, now_ms: u64) {
        self.closed.insert(partition, now_ms.saturating_add(IDLE_MS));
    }

    /// Whether a change is left to its partition for that reason.
    pub(super) fn leaves(&self, write: &Write, partition: PartitionId, now_ms: u64) -> bool {
        let makes_dir = matches!(write, Write::Create(x) if x.node == NewNode::Directory);
        makes_dir && self.closed.get(&partition).is_some_and(|until_ms| now_ms < *until_ms)
    }

    /// A partition is short of room, or could not tell this mount which directories others want.
    pub(super) fn pause(&mut self, partition: PartitionId, now_ms: u64) {
        self.pauses.insert(partition, now_ms.saturating_add(PAUSE_MS));
    }
}

/// Directories to be returned, of all with the times of their last changes. `crowded`: they take too much memory.
pub(super) fn idle(dirs: impl Iterator<Item = (Ino, u64)>, crowded: bool, now_ms: u64) -> Vec<Ino> {
    let mut all: Vec<(u64, Ino)> = dirs.map(|(ino, used_ms)| (used_ms, ino)).collect();
    all.sort_unstable();
    let idle = all.partition_point(|(used_ms, _)| used_ms.saturating_add(IDLE_MS) <= now_ms);
    let idlest = if crowded { all.len().div_ceil(4) } else { 0 };
    all.truncate(idle.max(idlest));
    all.into_iter().map(|(_, ino)| ino).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{
        FileKind, Hlc, Time,
        ops::{Create, Unlink},
    };

    const P: PartitionId = PartitionId(3);

    fn name(text: &'static str) -> Name {
        Name::new(text).unwrap()
    }

    fn create(parent: u64, node: NewNode) -> Write {
        let (mode, masked, uid, gid, exclusive) = (0o644, 0, 0, 0, true);
        Write::Create(Create { parent: Ino(parent), name: name("f"), node, mode, masked, uid, gid, exclusive })
    }

    fn asked(policy: &Policy, parent: u64, now_ms: u64) -> bool {
        !policy.wants(&create(parent, NewNode::File), P, now_ms).is_empty()
    }

    fn removal(parent: u64) -> Write {
        Write::Unlink(Unlink { parent: Ino(parent), name: name("f"), directory: false })
    }

    /// A directory in `Ino(9)` with so many changes of its names.
    fn attr(ino: u64, version: u64) -> Attr {
        let (kind, time, parent) = (FileKind::Directory, Time(0), Ino(9));
        Attr {
            ino: Ino(ino),
            kind,
            mode: 0o755,
            uid: 0,
            gid: 0,
            nlink: 2,
            rdev: 0,
            size: 0,
            allocated: 0,
            atime: time,
            mtime: time,
            ctime: time,
            btime: time,
            change: Hlc(1),
            trunc_seq: version,
            flags: 0,
            project: 0,
            parent,
            has_xattr: false,
        }
    }

    fn given(ino: u64, version: u64) -> Delegated {
        let numbers = Vec::new();
        Delegated { attr: attr(ino, version), depth: 3, delegation: 1, watermark: 0, level: 7, numbers }
    }

    /// The mount removes a name. Returns whether it asks for the directory before that.
    fn removes(policy: &mut Policy, parent: u64, now_ms: u64) -> bool {
        policy.changes(&[Ino(parent)], now_ms);
        !policy.wants(&removal(parent), P, now_ms).is_empty()
    }

    #[test]
    fn a_mount_asks_for_what_it_has_made_and_not_filled() {
        let mut policy = Policy::new(true, 0);
        assert!(!asked(&policy, 10, 0), "it does not know this one");
        policy.made(Ino(10), Ino::ROOT, &name("a"), true);
        policy.made(Ino(11), Ino(10), &name("b"), true);
        assert!(asked(&policy, 10, 0) && asked(&policy, 11, 0));
        assert_eq!(policy.wants(&create(10, NewNode::Directory), P, 0), [], "its partition is not known yet");
        assert_eq!(policy.wants(&create(11, NewNode::Directory), P, 0), [Ino(11)]);
        policy.used(&[Ino(10)]);
        assert!(!asked(&policy, 10, 0));
        policy.stop();
        assert!(!asked(&policy, 11, 0));
    }

    #[test]
    fn a_directory_with_names_is_asked_for_with_the_second_change_within_a_second() {
        let mut policy = Policy::new(true, 0);
        assert!(!removes(&mut policy, 10, 0) && !removes(&mut policy, 10, 1_000), "now and then");
        assert!(removes(&mut policy, 10, 1_999));
        assert_eq!(policy.given(&given(10, 5), 2_000), ROW_MIN);
        // `rm -r` lists the next directory beside it, after it has removed this one.
        policy.listed(&attr(11, 5));
        assert!(!removes(&mut policy, 11, 2_000), "it may be alone there");
        policy.changes(&[Ino(9)], 2_500);
        policy.listed(&attr(12, 5));
        assert!(removes(&mut policy, 12, 2_600));
        assert!(policy.wants_removed(Ino(13), P, 2_600));
        policy.refused(Ino(12), 2_700);
        assert!(!removes(&mut policy, 12, 12_699) && removes(&mut policy, 12, 12_700));
        assert!(!policy.wants_removed(Ino(12), P, 2_800));
    }

    /// Checks: PROTOCOL 68.
    #[test]
    fn a_directory_that_others_change_is_left_to_all() {
        let mut policy = Policy::new(true, 0);
        removes(&mut policy, 10, 0);
        policy.changed(&[Ino(10)], Some(&attr(10, 7)), 10);
        assert!(removes(&mut policy, 10, 20));
        assert_eq!(policy.given(&given(10, 9), 30), 0, "one of the two changes was another mount's");
        assert!(!removes(&mut policy, 10, 40));
        for (version, now_ms) in [(12, 9_000), (13, 9_100), (15, 9_200)] {
            policy.changed(&[Ino(10)], Some(&attr(10, version)), now_ms);
        }
        assert!(!removes(&mut policy, 10, 19_100) && removes(&mut policy, 10, 19_200));
    }

    /// Checks: PROTOCOL 68.
    #[test]
    fn a_directory_that_did_not_pay_needs_a_longer_row() {
        let mut policy = Policy::new(true, 0);
        let mut rows = Vec::new();
        for now_ms in [0, 100_000, 200_000, 300_000] {
            let length = (1..).find(|n| removes(&mut policy, 10, now_ms + n)).unwrap();
            let pages = policy.given(&given(10, 5), now_ms);
            assert_eq!(u64::from(pages), length);
            // The first time it has too many names, then it is returned early, and then it has paid.
            policy.returned(Ino(10), [0, 31, 128, 0][rows.len()]);
            assert!(!removes(&mut policy, 10, now_ms + length), "the change for which it was returned");
            rows.push(length);
        }
        assert_eq!(rows, [2, 8, 32, 32]);
    }

    /// Checks: PROTOCOL 68.
    #[test]
    fn a_directory_that_is_too_large_is_not_read_again_soon() {
        let mut policy = Policy::new(true, 0);
        policy.returned(Ino(10), 0);
        policy.too_large(Ino(10), 480_000);
        assert_eq!((1..).find(|n| removes(&mut policy, 10, *n)), Some(30_000));
    }

    /// Checks: PROTOCOL 68.
    #[test]
    fn two_writers_in_turns_cost_one_return_in_ever_longer_pauses() {
        let mut policy = Policy::new(true, 0);
        policy.made(Ino(10), Ino::ROOT, &name("shared"), true);
        let (mut now_ms, mut ino, mut pauses) = (0, 10, Vec::new());
        for _ in 0..8 {
            ino += 1;
            policy.made(Ino(ino), Ino(10), &name("sub"), true);
            assert!(asked(&policy, ino, now_ms));
            let begun = now_ms;
            (0..5).for_each(|_| policy.recalled(Ino(ino), now_ms));
            ino += 1;
            policy.made(Ino(ino), Ino(10), &name("beside"), true);
            while !asked(&policy, ino, now_ms) {
                now_ms += 1_000;
            }
            pauses.push((now_ms - begun) / 1_000);
        }
        assert_eq!(pauses, [10, 20, 40, 80, 160, 320, 320, 320]);
        now_ms += PAUSE_MS_MAX;
        policy.recalled(Ino(ino), now_ms);
        ino += 1;
        policy.made(Ino(ino), Ino(10), &name("later"), true);
        assert!(!asked(&policy, ino, now_ms + 9_999) && asked(&policy, ino, now_ms + 10_000), "peace is forgotten");
    }

    #[test]
    fn a_partition_without_room_is_left_alone_for_a_time() {
        let mut policy = Policy::new(true, 0);
        policy.made(Ino(10), Ino::ROOT, &name("a"), true);
        policy.pause(P, 0);
        assert!(!asked(&policy, 10, 9_999) && asked(&policy, 10, 10_000));
        assert_eq!(policy.wants(&create(10, NewNode::File), PartitionId(4), 0), [Ino(10)], "others may give some");
    }

    /// Checks: PROTOCOL 68.
    #[test]
    fn idle_directories_go_and_the_idlest_first_where_memory_is_short() {
        let dirs = || (0..8).map(|n| (Ino(n), n * 10_000));
        assert_eq!(idle(dirs(), false, 59_999), []);
        assert_eq!(idle(dirs(), false, 70_000), [Ino(0), Ino(1)]);
        assert_eq!(idle(dirs(), true, 0), [Ino(0), Ino(1)], "a quarter");
        assert_eq!(idle(dirs(), true, 90_000), [Ino(0), Ino(1), Ino(2), Ino(3)]);
        assert_eq!(idle([(Ino(5), 0)].into_iter(), true, 0), [Ino(5)]);
    }

    #[test]
    fn a_directory_is_found_by_the_name_that_it_has_now() {
        let mut policy = Policy::new(true, 0);
        policy.made(Ino(10), Ino::ROOT, &name("a"), false);
        policy.renamed(Ino(10), Ino(7), &name("b"));
        assert_eq!(policy.find(Ino::ROOT, &name("a")), None);
        assert_eq!(policy.find(Ino(7), &name("b")), Some(Ino(10)));
    }

    #[test]
    fn mkdir_is_left_to_a_closed_partition_for_a_minute() {
        let (mut policy, mkdir) = (Policy::new(true, 0), create(9, NewNode::Directory));
        assert!(!policy.leaves(&mkdir, P, 0));
        policy.closed(P, 5);
        assert!(policy.leaves(&mkdir, P, IDLE_MS) && !policy.leaves(&mkdir, P, IDLE_MS + 5));
        assert!(!policy.leaves(&mkdir, PartitionId(4), 5) && !policy.leaves(&create(9, NewNode::File), P, 5));
    }
}
