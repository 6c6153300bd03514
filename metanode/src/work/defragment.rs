//! Rewrites the fragmented parts of idle files into packs, in file order (`docs/internals/client.md`).

use super::{
    packs::{OpenPack, all_follow, next_extents, pause_min},
    permits::Permission,
};
use crate::{node::Metanode, replica::Replica};
use fusefs_meta_state::gc::fragments::{WINDOW_BYTES, to_rewrite};
use fusefs_types::{Extent, FsError, FsResult, Hlc, Ino, ops::STAGING_LEVEL, txn::PackedExtent};
use std::sync::{Arc, atomic::Ordering};
use tokio::{task::JoinHandle, time::Instant};

/// Extents that are judged together at most. A window with more is judged in parts.
const WINDOW_EXTENTS_MAX: usize = 16 << 10;

/// When the passes of one replica begin.
#[derive(Default)]
pub(crate) struct Defragmenting {
    task: Option<JoinHandle<()>>,
    last: Option<Instant>,
}

impl Metanode {
    /// Begins a pass over the files that have been idle for the grace, unless one is under way.
    pub(crate) fn defragment(self: &Arc<Self>, replica: &Arc<Replica>, passes: &mut Defragmenting) {
        let runs = passes.task.as_ref().is_some_and(|task| !task.is_finished());
        let rests = passes.last.is_some_and(|at| at.elapsed() < pause_min(&self.settings));
        // Below the level, a pack would not merge the extents.
        if runs || rests || replica.shared.level() < STAGING_LEVEL {
            return;
        }
        passes.last = Some(Instant::now());
        let since_ms = replica.boot_ms().saturating_sub(self.settings.object_grace_ms);
        let files = replica.candidates.lock().take_idle(since_ms, replica.shared.staged() > 0);
        if files.is_empty() {
            return;
        }
        let (node, own) = (self.clone(), replica.clone());
        passes.task = Some(self.spawn_packing(replica, async move {
            let mut pass = DefragmentPass { node: &node, replica: &own, pack: OpenPack::new(&node, &own), floor: None };
            for (done, ino) in files.iter().enumerate() {
                if let Err(error) = pass.file(*ino).await {
                    let mut candidates = own.candidates.lock();
                    files[done..].iter().for_each(|ino| candidates.note_changed(*ino, own.boot_ms()));
                    return Err(error);
                }
            }
            Ok(())
        }));
    }
}

/// One pass over some files.
struct DefragmentPass<'a> {
    node: &'a Metanode,
    replica: &'a Replica,
    pack: OpenPack<'a>,
    /// Objects born up to this stamp were inherited from another volume. None: the masters were not asked yet.
    floor: Option<Hlc>,
}

impl DefragmentPass<'_> {
    async fn file(&mut self, ino: Ino) -> FsResult<()> {
        let (mut place, mut window) = (Some((ino, 0)), Vec::<Extent>::new());
        while let Some(found) = next_extents(self.replica, &mut place, ino).await? {
            for (PackedExtent { extent, .. }, _) in found {
                let is_beyond = window.first().is_some_and(|e| e.offset / WINDOW_BYTES != extent.offset / WINDOW_BYTES);
                if is_beyond || window.len() == WINDOW_EXTENTS_MAX {
                    if self.replica.candidates.lock().has_changed(ino) {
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
    async fn window(&mut self, ino: Ino, mut window: Vec<Extent>) -> FsResult<()> {
        if to_rewrite(&window).is_empty() {
            return Ok(());
        }
        let floor = self.floor().await?;
        self.replica.group.read(|m| m.partition().map(|p| window.retain(|e| !p.is_shared(e, floor))))?;
        let extents = to_rewrite(&window);
        // A turn for each window: a large file takes hours, and compaction must go on meanwhile.
        let _turn = self.node.packing.turn(true).await;
        all_follow(self.replica).await?; // the pack would be refused after its upload
        for extent in &extents {
            self.pack.add(PackedExtent { ino, extent: *extent }).await?;
        }
        self.pack.finish().await?;
        self.replica.counters.defragmented_bytes.fetch_add(extents.iter().map(|e| e.len).sum(), Ordering::Relaxed);
        Ok(())
    }

    async fn floor(&mut self) -> FsResult<Hlc> {
        if let Some(floor) = self.floor {
            return Ok(floor);
        }
        let mut permission = Permission::default();
        let asked = self.node.renew_permission(self.replica, &mut permission, Some(Hlc(u64::MAX))).await;
        asked.map_err(|_| FsError::Unavailable)?;
        Ok(*self.floor.insert(permission.needs.floor))
    }
}
