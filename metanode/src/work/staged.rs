//! Packs staged bytes (PROTOCOL 94): when they are older than the grace, or at once when a partition has many.
//!
//! The leader knows which files it has staged bytes for. It scans all extents only for bytes that it cannot account
//! for, such as those of an earlier leader.

use super::{
    context::ReplicaContext,
    packs::{OpenPack, PAUSE_MAX, PAUSE_MIN_MS, next_extents, pause_min},
};
use async_trait::async_trait;
use fusefs_jobs::{Attempts, BackgroundJob, JobResult, Setback};
use fusefs_meta_state::record::BlobKey;
use fusefs_types::{Hlc, Ino};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::Instant;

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
struct StagedPasses {
    last: Option<Instant>,
    /// When all staged bytes were last accounted for in this term: by a scan, or because there were none.
    accounted: Option<Instant>,
    /// Least time between two scans. It doubles while they leave bytes behind.
    scan_pause: Duration,
}

impl StagedPasses {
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

/// See the module.
pub(super) struct StagedJob<'a> {
    cx: ReplicaContext<'a>,
    passes: StagedPasses,
}

impl<'a> StagedJob<'a> {
    pub(super) fn new(cx: ReplicaContext<'a>) -> Self {
        Self { cx, passes: StagedPasses::default() }
    }
}

#[async_trait]
impl BackgroundJob for StagedJob<'_> {
    async fn step(&mut self, _: &Attempts) -> JobResult {
        let replica = self.cx.replica;
        let staged = replica.shared.staged();
        let (until, pause) = if staged > self.cx.staging().per_partition / HURRY_PART {
            (Hlc(u64::MAX), Duration::from_millis(PAUSE_MIN_MS.0))
        } else {
            // Younger bytes are often overwritten or deleted, and never need an upload.
            (self.cx.old().unwrap_or(Hlc(0)), pause_min(self.cx.settings()))
        };
        let knows_files = replica.candidates.lock().has_staged();
        let Some(scope) = self.passes.begin(staged, knows_files, pause, Instant::now()) else { return Ok(()) };
        let _turn = self.cx.packing().turn(false).await;
        let known = replica.candidates.lock().take_staged();
        let done = self.staged_pass(scope, &known, until).await;
        if let Err(setback) = &done {
            replica.candidates.lock().note_staged(known);
            self.passes.last.take_if(|_| matches!(setback, Setback::Failed(_))); // the backoff is the pause
        }
        done
    }
}

impl StagedJob<'_> {
    /// Packs what was staged up to `until`, in the order of inodes: files that were created together stay together.
    async fn staged_pass(&self, scope: StagedScope, known: &BTreeSet<Ino>, until: Hlc) -> JobResult {
        let spans: Vec<(Ino, Ino)> = match scope {
            StagedScope::KnownFiles => known.iter().map(|ino| (*ino, *ino)).collect(),
            StagedScope::AllFiles => vec![(Ino(0), Ino(u64::MAX))],
        };
        let mut pack = OpenPack::new(self.cx);
        for (first, last) in spans {
            let mut place = Some((first, 0));
            while let Some(found) = next_extents(self.cx.replica, &mut place, last).await? {
                for (x, birth) in found.into_iter().filter(|(x, _)| BlobKey::is_staged(x.extent.source)) {
                    // The next pass looks again: a write may split the extent, and then the pack leaves it behind.
                    self.cx.replica.candidates.lock().note_staged([x.ino]);
                    if birth <= until {
                        self.cx.replica.candidates.lock().postpone(x.ino, self.cx.replica.boot_ms());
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
