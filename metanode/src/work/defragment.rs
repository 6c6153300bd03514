//! Rewrites the fragmented parts of idle files into packs, in file order (`docs/design/client.md`).

use super::{
    context::ReplicaContext,
    packs::{OpenPack, all_follow, next_extents, pause_min},
    permits::{Permission, renew_permission},
};
use async_trait::async_trait;
use fusefs_jobs::{Attempts, BackgroundJob, JobResult, Setback};
use fusefs_meta_state::gc::fragments::{WINDOW_BYTES, to_rewrite};
use fusefs_types::{Extent, Hlc, Ino, txn::PackedExtent};
use std::{collections::VecDeque, sync::atomic::Ordering};
use tokio::time::Instant;

/// Extents that are judged together at most. A window with more is judged in parts.
const WINDOW_EXTENTS_MAX: usize = 16 << 10;

/// See the module.
pub(super) struct DefragmentJob<'a> {
    cx: ReplicaContext<'a>,
    /// When the last pass began.
    last: Option<Instant>,
    /// Those that it has not finished.
    files: VecDeque<Ino>,
}

impl<'a> DefragmentJob<'a> {
    pub(super) fn new(cx: ReplicaContext<'a>) -> Self {
        Self { cx, last: None, files: VecDeque::new() }
    }
}

#[async_trait]
impl BackgroundJob for DefragmentJob<'_> {
    /// A pass over the files that have been idle for the grace.
    async fn step(&mut self, _: &Attempts) -> JobResult {
        let (cx, replica) = (self.cx, self.cx.replica);
        let rests = self.last.is_some_and(|at| at.elapsed() < pause_min(cx.settings()));
        if self.files.is_empty() && !rests {
            self.last = Some(Instant::now());
            let since_ms = replica.boot_ms().saturating_sub(cx.settings().object_grace_ms);
            self.files = replica.candidates.lock().take_idle(since_ms, replica.shared.staged() > 0).into();
        }
        let mut pass = DefragmentPass { cx, pack: OpenPack::new(cx), floor: None };
        while let Some(ino) = self.files.front() {
            let done = pass.file(*ino).await;
            if matches!(done, Err(Setback::Waits(_))) {
                self.postpone();
            }
            done?;
            self.files.pop_front();
        }
        Ok(())
    }
}

impl DefragmentJob<'_> {
    /// The remaining files get their turn after another grace.
    fn postpone(&mut self) {
        let mut candidates = self.cx.replica.candidates.lock();
        self.files.drain(..).for_each(|ino| candidates.note_changed(ino, self.cx.replica.boot_ms()));
    }
}

impl Drop for DefragmentJob<'_> {
    fn drop(&mut self) {
        self.postpone(); // this replica may lead again
    }
}

/// One pass over some files.
struct DefragmentPass<'a> {
    cx: ReplicaContext<'a>,
    pack: OpenPack<'a>,
    /// Objects born up to this stamp were inherited from another volume. None: the masters were not asked yet.
    floor: Option<Hlc>,
}

impl DefragmentPass<'_> {
    async fn file(&mut self, ino: Ino) -> JobResult {
        let (mut place, mut window) = (Some((ino, 0)), Vec::<Extent>::new());
        while let Some(found) = next_extents(self.cx.replica, &mut place, ino).await? {
            for (PackedExtent { extent, .. }, _) in found {
                let is_beyond = window.first().is_some_and(|e| e.offset / WINDOW_BYTES != extent.offset / WINDOW_BYTES);
                if is_beyond || window.len() == WINDOW_EXTENTS_MAX {
                    if self.cx.replica.candidates.lock().has_changed(ino) {
                        return Ok(()); // it is in use again, and will have another pass
                    }
                    self.window(ino, std::mem::take(&mut window)).await?;
                }
                window.push(extent);
            }
        }
        self.window(ino, window).await
    }

    /// Rewrites a window if it is fragmented. Shared data stays, or every copy would come to have its own.
    async fn window(&mut self, ino: Ino, mut window: Vec<Extent>) -> JobResult {
        if to_rewrite(&window).is_empty() {
            return Ok(());
        }
        let floor = self.floor().await?;
        self.cx.replica.group.read(|m| m.partition().map(|p| window.retain(|e| !p.is_shared(e, floor))))?;
        let extents = to_rewrite(&window);
        // A turn for each window: a large file takes hours, and compaction must go on meanwhile.
        let _turn = self.cx.packing().turn(true).await;
        all_follow(self.cx.replica).await?; // the pack would be refused after its upload
        for extent in &extents {
            self.pack.add(PackedExtent { ino, extent: *extent }).await?;
        }
        self.pack.finish().await?;
        self.cx.replica.counters.defragmented_bytes.fetch_add(extents.iter().map(|e| e.len).sum(), Ordering::Relaxed);
        Ok(())
    }

    async fn floor(&mut self) -> JobResult<Hlc> {
        if let Some(floor) = self.floor {
            return Ok(floor);
        }
        let mut permission = Permission::default();
        let asked = renew_permission(&self.cx, &mut permission, Some(Hlc(u64::MAX))).await;
        asked.map_err(Setback::Waits)?;
        Ok(*self.floor.insert(permission.needs.floor))
    }
}
