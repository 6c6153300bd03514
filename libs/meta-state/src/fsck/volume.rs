//! Compares the partitions of a volume while clients work. It decides which query comes next, and what follows from the
//! replies (`docs/design/metadata.md`).
//!
//! The first look adds up links and names of many inodes at a time ([`FirstLook`]). It also follows directories
//! upwards that could be inside each other ([`Climb`]). What does not fit may have changed while it was read. So it is
//! looked at again, closer, until it holds still ([`CloserLook`]).

use super::{
    climb::Climb,
    closer::CloserLook,
    contradiction::Contradiction,
    first::{self, FirstLook, Suspects},
};
use fusefs_types::{
    FsError, FsResult, Ino, KeyRange, PartitionId, RangeKey,
    check::{CheckPage, CheckQuery, CheckReply, CheckedInode, CheckedName, InodePlace, NamePlace},
    cluster::VolumeMap,
    limits,
};
use std::collections::{BTreeMap, BTreeSet};

/// How often an inode is looked at closer. One that changed each time is left for the next check.
const LOOKS_MAX: u32 = 4;
/// Contradictions that are kept. The others are counted.
const FOUND_MAX: usize = 64 << 10;
/// Pauses in which the running transactions of a partition have to end.
const PAUSES_MAX: u32 = 1000;

/// What the caller does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckStep {
    /// Ask the masters for the volume's map, and pass it to [`VolumeCheck::take_map`].
    Map,
    /// Query the partition's leader, and pass the reply to [`VolumeCheck::take`].
    Ask(PartitionId, CheckQuery),
    /// Wait a moment: transactions are under way.
    Pause,
    /// Nothing: [`VolumeCheck::report`] has the result.
    Done,
}

/// What the check has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckReport {
    /// Contradictions, in the order in which they are to be corrected.
    pub found: Vec<Contradiction>,
    /// So many more there was no room for.
    pub more: u64,
    /// Inodes about which it can say nothing: they changed all the time, or there were too many to look at.
    pub unchecked: u64,
    /// Counted corrections of the root's partition before inodes were looked at closer
    /// ([`fusefs_types::check::Mend::is_counted`]).
    pub mended: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CheckStage {
    /// Who owns which inodes.
    Map,
    /// Inode numbers that are free.
    Free,
    /// All inodes, as many as there is room for.
    Inodes,
    /// Parents of directories that could be inside each other.
    Climb,
    /// Transactions that run have to end. What comes after them is recognised by the inodes that it changes.
    Ends,
    /// All names, or in the closer look those of its inodes.
    Names,
    /// The inodes of the closer look, before and after their names.
    Before,
    After,
    /// Whether the volume has gained a partition during the closer look, which would have missed the names there.
    Confirm,
    Done,
}

/// The check of one volume.
pub struct VolumeCheck {
    partitions: Vec<PartitionId>,
    /// Who owns which inodes, in ascending order.
    ranges: Vec<(KeyRange, PartitionId)>,
    stage: CheckStage,
    /// Partition that is asked in this stage, or range.
    at: usize,
    /// Where its next page begins.
    from: InodePlace,
    place: NamePlace,
    /// Transactions of the partition below this number have to end.
    end: Option<u64>,
    pauses: u32,
    pause: bool,
    /// Inodes that are asked for by number, and those that were found.
    wanted: Vec<(PartitionId, Vec<Ino>)>,
    /// Those that are in no range of the map. The partitions' own ranges win over it, so all are asked: an inode must
    /// not pass for lost because the masters do not know where it is.
    anywhere: Vec<Ino>,
    known: BTreeMap<Ino, CheckedInode>,
    /// Inodes in one first look.
    inodes_max: usize,
    first: FirstLook,
    /// Where the first look goes on with inodes after a climb; None = it has all.
    resume: Option<(usize, InodePlace)>,
    climb: Climb,
    /// Directories that seem to be inside each other.
    cycles: BTreeSet<Ino>,
    suspects: Suspects,
    closer: Option<CloserLook>,
    /// Closer looks that the suspects have had after this one, and those that need another.
    looks: u32,
    again: Suspects,
    looked: u64,
    passes: u64,
    report: CheckReport,
}

impl Default for VolumeCheck {
    fn default() -> VolumeCheck {
        VolumeCheck::with_room(first::INODES_MAX)
    }
}

impl VolumeCheck {
    /// A check that keeps so many inodes in memory at a time. A volume with more takes longer.
    pub fn with_room(inodes_max: usize) -> VolumeCheck {
        VolumeCheck {
            partitions: Vec::new(),
            ranges: Vec::new(),
            stage: CheckStage::Map,
            at: 0,
            from: InodePlace::default(),
            place: NamePlace::default(),
            end: None,
            pauses: 0,
            pause: false,
            wanted: Vec::new(),
            anywhere: Vec::new(),
            known: BTreeMap::new(),
            inodes_max,
            first: FirstLook::new(Ino(0), inodes_max),
            resume: None,
            climb: Climb::default(),
            cycles: BTreeSet::new(),
            suspects: Suspects::default(),
            closer: None,
            looks: 1,
            again: Suspects::default(),
            looked: 0,
            passes: 0,
            report: CheckReport::default(),
        }
    }
    /// What to do now.
    pub fn step(&mut self) -> CheckStep {
        if std::mem::take(&mut self.pause) {
            return CheckStep::Pause;
        }
        loop {
            match self.query() {
                Some(step) => return step,
                None => self.go_on(),
            }
        }
    }
    /// Records looked at, and about how many there will be in all, if the volume has so many inodes.
    pub fn progress(&self, inodes: u64) -> (u64, u64) {
        let passes = inodes.div_ceil(self.inodes_max.max(1) as u64).max(self.passes).max(1);
        let suspects = self.suspects.inodes.len() + self.again.inodes.len();
        let closer = u64::from(self.closer.is_some()) + suspects.div_ceil(limits::CHECK_ROWS_MAX) as u64;
        // Inodes and entries of directories once, and all names in each pass and in each closer look.
        let all = inodes.saturating_mul(2 + passes + closer);
        (self.looked.min(all), all)
    }
    /// The result, when there is nothing more to do.
    pub fn report(mut self) -> CheckReport {
        self.report.found.sort_by_key(Contradiction::rank);
        self.report
    }

    /// The next query of this stage; None = the stage is over.
    fn query(&self) -> Option<CheckStep> {
        let query = match self.stage {
            CheckStage::Map | CheckStage::Confirm => return Some(CheckStep::Map),
            CheckStage::Done => return Some(CheckStep::Done),
            CheckStage::Free | CheckStage::Ends => CheckQuery::Marks,
            CheckStage::Names => {
                let only = self.closer.as_ref().map_or_else(Vec::new, CloserLook::inodes);
                CheckQuery::Names(self.place, only)
            }
            CheckStage::Inodes => {
                let (range, partition) = self.ranges.get(self.at)?;
                let query = CheckQuery::Inodes(self.from.max(range.start.ino.into()), Vec::new());
                return Some(CheckStep::Ask(*partition, query));
            }
            CheckStage::Climb | CheckStage::Before | CheckStage::After => {
                let (partition, owned) = self.wanted.get(self.at)?;
                let mut only = [owned.as_slice(), self.anywhere.as_slice()].concat();
                only.sort_unstable();
                return Some(CheckStep::Ask(*partition, CheckQuery::Inodes(self.from, only)));
            }
        };
        Some(CheckStep::Ask(*self.partitions.get(self.at)?, query))
    }
    /// Takes the reply to the last query. Invalid: it replies to another one. TimedOut: transactions do not end.
    pub fn take(&mut self, reply: CheckReply) -> FsResult<()> {
        self.looked += reply.looked();
        match (self.stage, reply) {
            (CheckStage::Free, CheckReply::Marks(marks)) => {
                self.first.free(&marks.free);
                if self.owner(Ino::ROOT).as_ref() == self.partitions.get(self.at) {
                    self.report.mended = marks.mended;
                }
                self.at += 1;
            }
            (CheckStage::Ends, CheckReply::Marks(marks)) => {
                if marks.ended >= *self.end.get_or_insert(marks.next) {
                    (self.at, self.end, self.pauses) = (self.at + 1, None, 0);
                } else if self.pauses < PAUSES_MAX {
                    (self.pauses, self.pause) = (self.pauses + 1, true);
                } else {
                    return Err(FsError::TimedOut);
                }
            }
            (CheckStage::Inodes, CheckReply::Inodes(page)) => self.take_inodes(&page),
            (CheckStage::Climb | CheckStage::Before | CheckStage::After, CheckReply::Inodes(page)) => {
                self.known.extend(page.rows.into_iter().map(|i| (i.ino, i)));
                match page.next {
                    Some(next) => self.from = next,
                    None => (self.at, self.from) = (self.at + 1, InodePlace::default()),
                }
            }
            (CheckStage::Names, CheckReply::Names(page)) => self.take_names(page),
            _ => return Err(FsError::Invalid),
        }
        Ok(())
    }
    /// Takes the newest map. Each look begins with it: the numbers of new files may be in a new range.
    pub fn take_map(&mut self, map: &VolumeMap) {
        if self.stage == CheckStage::Confirm {
            return if map.partitions.len() == self.partitions.len() { self.judge() } else { self.look_again() };
        }
        self.partitions = map.partitions.iter().map(|p| p.id).collect();
        self.ranges = map.partitions.iter().flat_map(|p| p.ranges.iter().map(|range| (*range, p.id))).collect();
        self.ranges.sort_unstable();
        match self.closer.as_ref().map(CloserLook::inodes) {
            Some(inodes) => self.ask_for(CheckStage::Before, &inodes),
            None => self.enter(CheckStage::Free),
        }
    }
    /// Partition that has an inode, as far as the masters know.
    fn owner(&self, ino: Ino) -> Option<PartitionId> {
        let key = RangeKey::from(ino);
        let i = self.ranges.partition_point(|(range, _)| range.end <= key);
        self.ranges.get(i).filter(|(range, _)| range.contains(key)).map(|(_, owner)| *owner)
    }
    fn take_inodes(&mut self, page: &CheckPage<CheckedInode, InodePlace>) {
        let Some(end) = self.ranges.get(self.at).map(|(range, _)| range.end.ino) else { return };
        for i in page.rows.iter().filter(|i| i.ino < end) {
            if !self.first.inode(i, &mut self.suspects) {
                self.at = self.ranges.len(); // the next look goes on there
                return;
            }
            self.climb.add(i);
        }
        match page.next.filter(|next| next.ino < end) {
            Some(next) => self.from = next,
            None => (self.at, self.from) = (self.at + 1, end.into()),
        }
        if self.climb.is_full() {
            self.resume = Some((self.at, self.from));
            self.climb_on();
        }
    }
    fn take_names(&mut self, page: CheckPage<CheckedName, NamePlace>) {
        for name in page.rows {
            match &mut self.closer {
                Some(closer) => closer.name(name),
                None => self.first.name(&name, &mut self.suspects),
            }
        }
        match page.next {
            Some(next) => self.place = next,
            None => (self.at, self.place) = (self.at + 1, NamePlace::default()),
        }
    }

    fn enter(&mut self, stage: CheckStage) {
        (self.stage, self.at, self.from, self.place) = (stage, 0, InodePlace::default(), NamePlace::default());
    }
    /// Enters a stage in which inodes are asked for by number.
    fn ask_for(&mut self, stage: CheckStage, inodes: &[Ino]) {
        let mut wanted: BTreeMap<PartitionId, Vec<Ino>> = BTreeMap::new();
        self.anywhere.clear();
        for ino in inodes {
            match self.owner(*ino) {
                Some(owner) => wanted.entry(owner).or_default().push(*ino),
                None => self.anywhere.push(*ino),
            }
        }
        if !self.anywhere.is_empty() {
            for partition in &self.partitions {
                wanted.entry(*partition).or_default();
            }
        }
        self.wanted = wanted.into_iter().collect();
        self.known.clear();
        self.enter(stage);
    }
    /// The present stage is over.
    fn go_on(&mut self) {
        match self.stage {
            CheckStage::Map | CheckStage::Confirm | CheckStage::Done => {}
            CheckStage::Free => {
                let from = self.first.from;
                self.enter(CheckStage::Inodes);
                (self.at, self.from) = (self.ranges.partition_point(|(range, _)| range.end.ino <= from), from.into());
            }
            CheckStage::Inodes => self.climb_on(),
            CheckStage::Climb => {
                let room = limits::CHECK_ROWS_MAX.saturating_sub(self.cycles.len());
                self.cycles.extend(self.climb.step(&self.known).into_iter().take(room));
                self.climb_on();
            }
            CheckStage::Ends => self.enter(CheckStage::Names),
            CheckStage::Names => match self.closer.as_ref().map(CloserLook::inodes) {
                Some(inodes) => self.ask_for(CheckStage::After, &inodes),
                None => self.end_first_look(),
            },
            CheckStage::Before => self.end_before(),
            CheckStage::After => self.enter(CheckStage::Confirm),
        }
    }
    /// Follows directories upwards while there are any, then goes on with inodes, or with names.
    fn climb_on(&mut self) {
        let directories = self.climb.directories();
        if !directories.is_empty() {
            self.ask_for(CheckStage::Climb, &directories);
        } else if let Some((at, from)) = self.resume.take() {
            self.enter(CheckStage::Inodes);
            (self.at, self.from) = (at, from);
        } else {
            self.enter(CheckStage::Ends);
        }
    }
    fn end_first_look(&mut self) {
        self.passes += 1;
        self.first.end(&mut self.suspects);
        match self.first.next {
            Some(next) => {
                self.first = FirstLook::new(next, self.inodes_max);
                self.enter(CheckStage::Map);
            }
            None => self.look_closer(),
        }
    }
    /// Looks closer at the next inodes that need it, or ends.
    fn look_closer(&mut self) {
        if self.suspects.inodes.is_empty() && self.looks < LOOKS_MAX && !self.again.inodes.is_empty() {
            let before = std::mem::replace(&mut self.suspects, std::mem::take(&mut self.again));
            self.report.unchecked += before.left_out;
            (self.looks, self.pause) = (self.looks + 1, true);
        }
        let cycle = !self.cycles.is_empty();
        let inodes: BTreeMap<Ino, bool> = if cycle {
            std::mem::take(&mut self.cycles).into_iter().map(|ino| (ino, true)).collect()
        } else {
            self.suspects.take(limits::CHECK_ROWS_MAX)
        };
        if inodes.is_empty() {
            let again = self.again.inodes.len() as u64 + self.again.left_out;
            self.report.unchecked += self.suspects.left_out + again + self.climb.too_long;
            self.enter(CheckStage::Done);
        } else {
            self.closer = Some(CloserLook::new(inodes, cycle));
            self.enter(CheckStage::Map);
        }
    }
    fn end_before(&mut self) {
        let Some(closer) = &mut self.closer else { return self.enter(CheckStage::Done) };
        closer.before(std::mem::take(&mut self.known));
        let (inodes, cycle) = (closer.inodes(), closer.cycle);
        if inodes.is_empty() {
            self.closer = None;
            self.look_closer();
        } else if cycle {
            self.ask_for(CheckStage::After, &inodes);
        } else {
            self.enter(CheckStage::Ends);
        }
    }
    /// Repeats the closer look with a newer map.
    fn look_again(&mut self) {
        if let Some(closer) = &self.closer {
            self.closer =
                Some(CloserLook::new(closer.inodes().into_iter().map(|ino| (ino, true)).collect(), closer.cycle));
        }
        self.enter(CheckStage::Map);
    }
    fn judge(&mut self) {
        let known = std::mem::take(&mut self.known);
        if let Some(closer) = self.closer.take() {
            let verdict = closer.judge(&known);
            let room = FOUND_MAX.saturating_sub(self.report.found.len());
            self.report.more += verdict.found.len().saturating_sub(room) as u64;
            self.report.found.extend(verdict.found.into_iter().take(room));
            if closer.cycle {
                self.report.unchecked += verdict.again.len() as u64;
            } else {
                verdict.again.into_iter().for_each(|ino| self.again.add(ino, true));
            }
        }
        self.look_closer();
    }
}
