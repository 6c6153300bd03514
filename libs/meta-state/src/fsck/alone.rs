//! The records of one partition that no other partition has a part in: places of names, data, attributes, locks,
//! replies. They fit together after each command, also while transactions run. The check takes little memory, however
//! large the partition is.

use super::sums::{differing, mix};
use crate::{
    Partition,
    record::{AgedKey, BlobKey, DeadKey, External, Inode, RecordHome, Stored},
};
use fusefs_types::{FileKind, Ino, ObjectId, Source, limits, name::name_hash};
use std::collections::BTreeMap;

/// One part of the check: adds problems to a list.
type Part = fn(&Partition, &mut Vec<String>);

const PARTS: &[Part] = &[
    Partition::check_homes,
    Partition::check_places,
    Partition::check_inodes,
    Partition::check_extents,
    Partition::check_objects,
    Partition::check_blobs,
    Partition::check_externals,
    Partition::check_lists,
    Partition::check_replies,
    Partition::check_trash,
    Partition::check_delegations,
    crate::ops::flock::fsck,
    crate::ops::shared_memory::fsck,
    crate::ops::quota::fsck,
    crate::ops::owners::fsck,
];

/// Whether there are so many problems that more would help no reader.
fn enough(problems: &[String]) -> bool {
    problems.len() > limits::FSCK_PROBLEMS_MAX
}

impl Partition {
    /// Contradictions in words; empty = clean. With much damage the rest is left out.
    pub fn fsck_alone(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for part in PARTS {
            if !enough(&problems) {
                part(self, &mut problems);
            }
        }
        problems
    }
    /// Records of any kind that belong to an inode of another partition.
    fn check_homes(&self, problems: &mut Vec<String>) {
        self.t.homes(&mut |table, home| {
            if let RecordHome::Key(key) = home
                && !self.owns(key)
                && !enough(problems)
            {
                problems.push(format!("inode {}: outside our ranges, but in the table of {table}", key.ino));
            }
        });
    }
    /// Names: their directories are here, and each is where its hash belongs.
    fn check_places(&self, problems: &mut Vec<String>) {
        let mut last = None;
        for (key, d) in self.t.dentries.iter() {
            if enough(problems) {
                return;
            }
            let mut say = |what: &str| problems.push(format!("entry {:?} in {}: {what}", d.name, key.parent));
            if last.replace(key.parent) != Some(key.parent) {
                match self.t.inodes.get(&key.parent) {
                    Some(dir) if dir.is_dir() && dir.nlink > 0 => {}
                    Some(dir) if dir.is_dir() => say("the directory was removed"),
                    Some(_) => say("not a directory"),
                    None => say("no such directory here"),
                }
            }
            if key.cookie >> 4 != name_hash(&self.hash_key, d.name.as_bytes()).max(1) {
                say(&format!("cookie {:x} is not its hash", key.cookie));
            }
        }
    }
    fn check_inodes(&self, problems: &mut Vec<String>) {
        // The leader clears covers at once, so few files have any.
        let covers = crate::ops::covers::fsck(self, problems);
        for (ino, inode) in self.t.inodes.iter() {
            if enough(problems) {
                return;
            }
            let mut say = |what: String| problems.push(format!("inode {ino}: {what}"));
            if inode.kind == FileKind::Symlink && inode.size != inode.target.len() as u64 {
                say("size is not the target's".into());
            }
            let xattrs = if inode.xattrs == 0 { 0 } else { self.xattr_charges(ino).count() };
            if xattrs != inode.xattrs as usize {
                say(format!("{} xattrs, {xattrs} found", inode.xattrs));
            }
            if inode.xattr_bytes > 0 && inode.xattr_bytes != self.count_xattr_bytes(ino) {
                say(format!("{} bytes of xattrs, {} found", inode.xattr_bytes, self.count_xattr_bytes(ino)));
            }
            if inode.allocated > 0 || self.t.covered.contains(&ino) || covers.contains_key(&ino) {
                self.check_allocated(ino, &inode, covers.get(&ino)).into_iter().for_each(say);
            }
        }
    }
    /// Whether a file has allocated what its extents and `covers` hold: bytes in covers, and their number.
    fn check_allocated(&self, ino: Ino, inode: &Inode, covers: Option<&(u64, u32)>) -> Option<String> {
        let stored: u64 = self.stored_in(ino, 0, u64::MAX).map(|e| e.len).sum();
        let sum = stored + covers.map_or(0, |(bytes, _)| *bytes);
        let row = self.t.covered.get(&ino);
        if row.map(|r| (r.bytes, r.covers)) != covers.map(|(_, n)| (sum, *n)) {
            return Some(format!("{row:?}, but {sum} bytes and {covers:?} covers"));
        }
        let seen: u64 = if row.is_none() { sum } else { self.extents_in(ino, 0, u64::MAX).map(|e| e.len).sum() };
        let fits = (seen..=sum).contains(&inode.allocated);
        (!fits).then(|| format!("allocated {}, extents say {seen} of {sum}", inode.allocated))
    }
    /// Stored extents: they do not overlap, and belong to files that have allocated something.
    fn check_extents(&self, problems: &mut Vec<String>) {
        let (mut last, mut bytes): (Option<(Ino, u64)>, u64) = (None, 0);
        for (key, e) in self.t.extents.iter() {
            if enough(problems) {
                return;
            }
            let mut say = |what: &str| problems.push(format!("inode {}: {what}", key.ino));
            match last {
                Some((ino, end)) if ino == key.ino => {
                    if end > key.offset {
                        say(&format!("extents overlap at {}", key.offset));
                    }
                }
                _ => match self.t.inodes.get(&key.ino) {
                    Some(i) if i.kind != FileKind::Regular => say("extents of something that is not a file"),
                    Some(i) if i.allocated == 0 && !self.t.covered.contains(&key.ino) => {
                        say("allocated 0, but it has extents");
                    }
                    Some(_) => {}
                    None => say("extents without an inode"),
                },
            }
            last = Some((key.ino, key.offset.saturating_add(e.len)));
            bytes = bytes.saturating_add(e.len);
        }
        let covers = self.t.covers.iter().filter_map(|(_, c)| c.data);
        let bytes = covers.fold(bytes, |sum, data| sum.saturating_add(data.len));
        let bytes = self.t.inodes.iter().fold(bytes, |sum, (_, inode)| sum.saturating_add(inode.xattr_bytes));
        if bytes != self.meta.bytes {
            problems.push(format!("bytes counter {}, extents say {bytes}", self.meta.bytes));
        }
    }
    /// What extents and covers refer to, with their length.
    fn references(&self) -> impl Iterator<Item = (Source, u64)> {
        let covers = self.t.covers.iter().filter_map(|(_, c)| c.data);
        self.t.extents.iter().map(|(_, e)| (e.source, e.len)).chain(covers.map(|data| (data.source, data.len)))
    }
    fn check_objects(&self, problems: &mut Vec<String>) {
        let used = || {
            self.references().filter_map(|(source, len)| match source {
                Source::Object { id, .. } => Some((id, len)),
                _ => None,
            })
        };
        let live = || self.t.objects.iter().map(|(id, o)| (id, o.live));
        let hash = |id: &ObjectId| {
            let session = (id.session.0 >> 64) as u64 ^ id.session.0 as u64;
            mix(mix(session, u64::from(id.incarnation.0)), id.counter)
        };
        for (id, (used, live)) in differing(used, live, hash) {
            let known = self.t.objects.contains(&id);
            let what = if known { format!("{live} live bytes") } else { "no record".into() };
            problems.push(format!("object {}: {what}, extents say {used}", id.key()));
        }
        let stored = Stored::of(self.t.objects.iter().map(|(_, o)| o));
        if stored != self.stored {
            problems.push(format!("objects: {stored:?}, counted {:?}", self.stored));
        }
        for (id, o) in self.t.objects.iter() {
            if enough(problems) {
                return;
            }
            let mut say = |what: String| problems.push(format!("object {}: {what}", id.key()));
            if o.dead.is_some() != (o.live == 0) {
                say(format!("{} live bytes, dead {:?}", o.live, o.dead));
            }
            if o.dead.is_some_and(|since| !self.t.dead.contains(&DeadKey { since, id })) {
                say("dead without a row for the work list".into());
            }
        }
        let listed = self.t.dead.iter().map(|(key, _)| key);
        let living = listed.filter(|key| self.t.objects.get(&key.id).is_none_or(|o| o.dead != Some(key.since)));
        let living = living.map(|key| format!("object {}: on the work list, but not dead", key.id.key()));
        problems.extend(living.take(limits::FSCK_PROBLEMS_MAX));
    }
    fn check_externals(&self, problems: &mut Vec<String>) {
        let used = || {
            self.references().filter_map(|(source, len)| match source {
                Source::External { id, .. } => Some((id, len)),
                _ => None,
            })
        };
        let live = || self.t.externals.iter().map(|(id, record)| (id, record.live));
        for (id, (used, live)) in differing(used, live, |id| id.0 as u64) {
            problems.push(format!("external object {:x}: {live} live bytes, extents say {used}", id.0));
        }
        let stray = self.t.externals.iter().filter(|(id, record)| match External::empty_file(*id) {
            Some(ino) => !self.t.inodes.contains(&ino),
            None => record.live == 0 || record.object.id() != *id,
        });
        let stray = stray.map(|(_, record)| format!("{}: a record that is no file's", record.object));
        problems.extend(stray.take(limits::FSCK_PROBLEMS_MAX));
        if self.count_external() != self.external_bytes {
            problems.push(format!("external counter {}, records say {}", self.external_bytes, self.count_external()));
        }
    }
    fn check_blobs(&self, problems: &mut Vec<String>) {
        let used = || {
            self.references().filter_map(|(source, len)| match source {
                Source::Inline { index, n, .. } => Some((BlobKey { index, n }, len)),
                _ => None,
            })
        };
        let live = || self.t.blobs.iter().map(|(key, b)| (key, u64::from(b.live)));
        for (key, (used, live)) in differing(used, live, |key| mix(key.index, u64::from(key.n))) {
            problems.push(format!("inline put {key:?}: {live} live bytes, extents say {used}"));
        }
        let (mut total, mut unused) = (0, 0);
        for (_, b) in self.t.blobs.iter() {
            total += u64::from(b.len);
            unused += u64::from(b.live == 0);
        }
        if unused > 0 {
            problems.push(format!("{unused} inline puts that no extent uses"));
        }
        if total != self.meta.inline_bytes {
            problems.push(format!("inline counter {}, puts say {total}", self.meta.inline_bytes));
        }
    }
    /// Rows about inodes that are not there, or that do not count them.
    fn check_lists(&self, problems: &mut Vec<String>) {
        let mut last = None;
        for (key, _) in self.t.xattrs.iter() {
            if enough(problems) {
                return;
            }
            let first = last.replace(key.ino) != Some(key.ino);
            if first && self.t.inodes.get(&key.ino).is_none_or(|i| i.xattrs == 0) {
                problems.push(format!("inode {}: xattrs that it does not count", key.ino));
            }
        }
        let orphans = self.t.orphans.iter().map(|(ino, _)| (ino, "orphan row"));
        let covered = self.t.covered.iter().map(|(ino, _)| (ino, "covers"));
        let queued = self.t.copies.keys().map(|ino| (ino, "queued copy"));
        let lost = orphans.chain(covered).chain(queued).filter(|(ino, _)| !self.t.inodes.contains(ino));
        let lost = lost.map(|(ino, what)| format!("inode {ino}: {what} without an inode"));
        problems.extend(lost.take(limits::FSCK_PROBLEMS_MAX));
    }
    /// What the trash keeps: the inodes are there, and each name has its place in the order of age.
    fn check_trash(&self, problems: &mut Vec<String>) {
        let mut kept = 0;
        for (id, removed) in self.t.removed.iter() {
            let place = AgedKey { since_ms: removed.since_ms, id };
            let what = match self.t.inodes.get(&id.ino) {
                None => "without an inode",
                Some(_) if self.t.aged.contains(&place) == removed.given_up => "at a wrong place in the order of age",
                Some(inode) if inode.nlink == 0 && removed.given_up != self.t.orphans.contains(&id.ino) => {
                    "kept and freed at the same time"
                }
                Some(_) => "",
            };
            kept += u64::from(!removed.given_up);
            if !what.is_empty() && !enough(problems) {
                problems.push(format!("inode {}: removed name {:?} {what}", id.ino, removed.name));
            }
        }
        if kept != self.t.aged.len() || self.count_kept() != self.kept {
            problems.push(format!("trash: {kept} names and {:?}, counted {:?}", self.count_kept(), self.kept));
        }
    }
    /// Delegations: each is the newest one of its session, or the one before, and has its own inode numbers.
    fn check_delegations(&self, problems: &mut Vec<String>) {
        for (number, d) in self.t.delegations.iter() {
            if enough(problems) {
                return;
            }
            let newest = self.t.sessions.get(&d.session).map_or(0, |session| session.delegation);
            let before = self.t.delegations.get(&newest).map_or(0, |newest| newest.before);
            if number != newest && number != before {
                problems.push(format!("delegation {number}: session {} does not name it", d.session));
            }
            for &(next, end) in &d.numbers {
                let is_free = self.meta.free.iter().any(|(from, to)| *from < end && next < *to);
                let first = self.t.inodes.range(&Ino(next)).next();
                if is_free || first.is_some_and(|(ino, _)| ino.0 < end) {
                    problems.push(format!("delegation {number}: others have numbers of {next} to {end}"));
                }
            }
        }
    }
    fn check_replies(&self, problems: &mut Vec<String>) {
        let mut replies: BTreeMap<_, u32> = BTreeMap::new();
        for (key, _) in self.t.replies.iter() {
            *replies.entry(key.session).or_default() += 1;
        }
        for (id, s) in self.t.sessions.iter() {
            let sum = replies.remove(&id).unwrap_or(0);
            if s.replies != sum {
                problems.push(format!("session {id}: {} replies, {sum} found", s.replies));
            }
        }
        for id in replies.keys() {
            problems.push(format!("session {id}: replies without a session"));
        }
    }
}
