//! Packs staged bytes (PROTOCOL 94): when they are older than the grace, or at once when a partition has many.
//!
//! The leader knows which files it has staged bytes for. It scans all extents only for bytes that it cannot account
//! for, such as those of an earlier leader.

use super::{
    ages::Ages,
    packs::{OpenPack, PAUSE_MAX, PAUSE_MIN_MS, next_extents, pause_min},
};
use crate::{node::Metanode, replica::Replica};
use fusefs_meta_state::record::BlobKey;
use fusefs_types::{FsResult, Hlc, Ino};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::{task::JoinHandle, time::Instant};

/// From this part of a partition's bound on, staged bytes are packed whatever their age.
const HURRY_PART: u64 = 4;

/// Where a pass looks for staged bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StagedScope {
    KnownFiles,
    AllFiles,
}

/// When the passes of one replica begin.
#[derive(Default)]
pub(crate) struct StagedPasses {
    task: Option<JoinHandle<()>>,
    last: Option<Instant>,
    /// When all staged bytes were last accounted for in this term: by a scan, or because there were none.
    accounted: Option<Instant>,
    /// Least time between two scans. It doubles while they leave bytes behind.
    scan_pause: Duration,
}

impl StagedPasses {
    /// Another replica leads, and what it stages is not known here.
    pub(crate) fn follow(&mut self) {
        self.accounted = None;
    }

    /// The pass that begins now, if one is due. `knows_files`: some are known to have staged bytes.
    fn begin(&mut self, staged: u64, knows_files: bool, pause: Duration, now: Instant) -> Option<StagedScope> {
        if staged == 0 {
            (self.accounted, self.scan_pause) = (Some(now), Duration::ZERO);
            return None;
        }
        let is_over = |since: Option<Instant>, pause| since.is_none_or(|at| now >= at + pause);
        if !is_over(self.last, pause) {
            return None;
        }
        self.last = Some(now);
        if is_over(self.accounted, if knows_files { PAUSE_MAX } else { self.scan_pause }) {
            (self.accounted, self.scan_pause) = (Some(now), (2 * self.scan_pause).max(pause).min(PAUSE_MAX));
            return Some(StagedScope::AllFiles);
        }
        knows_files.then_some(StagedScope::KnownFiles)
    }
}

impl Metanode {
    /// Begins a pass if one is due, unless the last is still running.
    pub(crate) fn pack_staged(self: &Arc<Self>, replica: &Arc<Replica>, ages: &Ages, passes: &mut StagedPasses) {
        if passes.task.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        let staged = replica.shared.staged();
        if staged == 0 {
            self.packing.forget(replica.id, &self.problems);
        }
        let (until, pause) = if staged > self.staging.per_partition / HURRY_PART {
            (Hlc(u64::MAX), Duration::from_millis(PAUSE_MIN_MS.0))
        } else {
            // Younger bytes are often overwritten or deleted, and never need an upload.
            (ages.old(self.clock.boot_ns()).unwrap_or(Hlc(0)), pause_min(&self.settings))
        };
        let knows_files = replica.candidates.lock().has_staged();
        let Some(scope) = passes.begin(staged, knows_files, pause, Instant::now()) else { return };
        let (node, own) = (self.clone(), replica.clone());
        passes.task = Some(self.spawn_packing(replica, async move {
            let _turn = node.packing.turn(false).await;
            let known = own.candidates.lock().take_staged();
            let done = node.staged_pass(&own, scope, &known, until).await;
            node.packing.ended(own.id, done, &node.problems);
            if done.is_err() {
                own.candidates.lock().note_staged(known);
            }
            done
        }));
    }

    /// Packs what was staged up to `until`, in the order of inodes: files that were created together stay together.
    async fn staged_pass(
        &self,
        replica: &Replica,
        scope: StagedScope,
        known: &BTreeSet<Ino>,
        until: Hlc,
    ) -> FsResult<()> {
        let spans: Vec<(Ino, Ino)> = match scope {
            StagedScope::KnownFiles => known.iter().map(|ino| (*ino, *ino)).collect(),
            StagedScope::AllFiles => vec![(Ino(0), Ino(u64::MAX))],
        };
        let mut pack = OpenPack::new(self, replica);
        for (first, last) in spans {
            let mut place = Some((first, 0));
            while let Some(found) = next_extents(replica, &mut place, last).await? {
                for (x, birth) in found.into_iter().filter(|(x, _)| BlobKey::is_staged(x.extent.source)) {
                    // The next pass looks again: a write may split the extent, and then the pack leaves it behind.
                    replica.candidates.lock().note_staged([x.ino]);
                    if birth <= until {
                        replica.candidates.lock().postpone(x.ino, replica.boot_ms());
                        pack.add(x).await?;
                    }
                }
            }
        }
        pack.finish().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds in which scans of all files begin.
    fn scans(passes: &mut StagedPasses, seconds: u64, state: impl Fn(u64) -> (u64, bool)) -> Vec<u64> {
        let start = Instant::now();
        let scans = |s: &u64| {
            let (staged, knows_files) = state(*s);
            let now = start + Duration::from_secs(*s);
            passes.begin(staged, knows_files, Duration::from_secs(10), now) == Some(StagedScope::AllFiles)
        };
        (0..seconds).filter(scans).collect()
    }

    #[test]
    fn all_files_are_scanned_only_for_bytes_that_the_leader_cannot_account_for() {
        assert_eq!(scans(&mut StagedPasses::default(), 1000, |s| (s % 100, true)), [0_u64; 0]);
        assert_eq!(scans(&mut StagedPasses::default(), 1000, |_| (1, true)), [0, 600], "a new leader");
        assert_eq!(scans(&mut StagedPasses::default(), 200, |_| (1, false)), [0, 10, 30, 70, 150]);
    }
}
