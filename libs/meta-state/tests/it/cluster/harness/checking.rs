//! The check of the volume across its partitions: at rest, and while everything else happens.

use super::*;
use fusefs_meta_state::fsck::{CheckReport, CheckStep, VolumeCheck};
use fusefs_types::{
    check::{CheckReply, Mend},
    cluster::{PartitionInfo, VolumeMap},
};

/// Inodes at a time: so few that each check needs several passes.
const ROOM: usize = 4;

/// A check that goes on.
pub(super) struct Checking {
    check: VolumeCheck,
    /// Inodes that it was told of.
    seen: BTreeSet<Ino>,
}

impl Checking {
    fn begin() -> Checking {
        Checking { check: VolumeCheck::with_room(ROOM), seen: BTreeSet::new() }
    }
}

impl Cluster {
    fn map(&self) -> VolumeMap {
        let info = |n: &Node| PartitionInfo {
            id: n.p.id(),
            volume: VolumeId(1),
            ranges: n.p.ranges().iter().copied().collect(),
            members: Vec::new(),
            leader: None,
        };
        let partitions = self.nodes.iter().take(self.mapped).map(info).collect();
        VolumeMap { volume: VolumeId(1), generation: self.mapped as u64, partitions }
    }
    /// One step of a check; false = it is over.
    fn advance(&self, Checking { check, seen }: &mut Checking) -> FsResult<bool> {
        match check.step() {
            CheckStep::Map => check.take_map(&self.map()),
            CheckStep::Pause => {}
            CheckStep::Ask(partition, query) => {
                let node = self.nodes.iter().find(|n| n.p.id() == partition).ok_or(FsError::NotFound)?;
                let reply = node.p.check(&query);
                if let CheckReply::Inodes(page) = &reply {
                    seen.extend(page.rows.iter().map(|i| i.ino));
                }
                check.take(reply)?;
            }
            CheckStep::Done => return Ok(false),
        }
        Ok(true)
    }
    /// A whole check while nothing else happens.
    pub fn compared(&self) -> CheckReport {
        let mut checking = Checking::begin();
        while self.advance(&mut checking).unwrap() {}
        checking.check.report()
    }
    /// Damages the volume: the link count of the root is one too high.
    pub fn damage(&mut self) -> Check {
        let root = self.nodes[0].p.inode(Ino::ROOT).map_err(|e| e.to_string())?;
        let (ino, change, links, parent) = (Ino::ROOT, root.change, root.nlink + 1, root.parent);
        let links = Mend::SetLinks { ino, change, links, parent, private: false };
        self.internal(0, Internal::Mend(links))?.map(drop).map_err(|e| e.to_string())
    }
    /// From now on a check runs all the time, with one query per tick.
    pub fn check_all_the_time(&mut self) {
        self.checking = Some(Checking::begin());
    }
    /// The next query of the running check. The volume is sound, so it must find nothing.
    pub(super) fn check_on(&mut self) -> Check {
        let Some(mut checking) = self.checking.take() else { return Ok(()) };
        match self.advance(&mut checking) {
            Ok(true) => {
                self.checking = Some(checking);
                return Ok(());
            }
            Ok(false) => {
                let (report, seen) = (checking.check.report(), checking.seen.len());
                if !report.found.is_empty() {
                    return Err(format!("the check of a sound volume found {:?}", report.found));
                }
                self.count(match report.unchecked {
                    0 if seen > 2 * ROOM => "check",
                    0 => "check of few inodes",
                    _ => "check that leaves out inodes",
                });
            }
            Err(FsError::TimedOut) => self.count("check that waits too long"),
            Err(e) => return Err(format!("the check fails: {e}")),
        }
        self.check_all_the_time();
        Ok(())
    }
}
