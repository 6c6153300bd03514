//! State that has grown before the first fault: a file of many extents, and sessions that have ended. The cost of a
//! command must not depend on it (`World::kill` looks at every replica's largest command).

use crate::sim::{
    env::{SimRng, pause_ms},
    work::SimClient,
    world::World,
};
use fusefs_types::{
    Extent, FsError, Ino, Source,
    limits::COMMIT_ITEMS_MAX,
    ops::{Commit, CommitFile, Piece, SetAttr, Write},
};
use std::sync::Arc;

/// Extents of the file: one byte each, with a hole of one byte behind it.
const EXTENTS: u64 = 100_000;
/// Sessions that wrote once and ended.
const SESSIONS: usize = 2_000;

/// The file, and the worker that makes it smaller.
pub struct Giant {
    worker: SimClient,
    rng: Arc<SimRng>,
    ino: Ino,
    parent: Ino,
}

fn commit(ino: Ino, pieces: Vec<Piece>, grow_to: u64) -> Write {
    Write::Commit(Commit {
        files: vec![CommitFile { ino, trunc_seq: 0, pieces, mtime: None, grow_to, kill_priv: false, set: None }],
    })
}

impl Giant {
    /// Writes the file, and opens and ends the sessions; their numbers begin above `first`.
    pub async fn grow(world: &Arc<World>, mut worker: SimClient, first: usize) -> Result<Giant, String> {
        let (parent, ino) = worker.giant().await?;
        let extent = |i: u64| Piece::Extent(Extent { offset: 2 * i, len: 1, codec: 0, source: Source::Zero });
        for from in (0..EXTENTS).step_by(COMMIT_ITEMS_MAX) {
            let to = (from + COMMIT_ITEMS_MAX as u64).min(EXTENTS);
            let write = commit(ino, (from..to).map(extent).collect(), 2 * to);
            worker.client.write_internal(write).await.map_err(|e| format!("growing the file: {e:?}"))?;
        }
        for n in 1..=SESSIONS {
            let visitor = world.mount(first + n).await?;
            let write = Write::SetAttr(SetAttr { ino, mode: Some(0o600 + n as u16 % 64), ..SetAttr::default() });
            visitor.write_internal(write).await.map_err(|e| format!("a visitor's chmod: {e:?}"))?;
            visitor.close(0).await.map_err(|e| format!("a visitor cannot leave: {}", e.message))?;
        }
        world.net.counts.more("extents before the first fault", EXTENTS);
        world.net.counts.more("sessions that ended before the first fault", SESSIONS as u64);
        Ok(Giant { worker, rng: SimRng::new(first as u64 ^ 0x61a7), ino, parent })
    }

    /// Truncates the file, punches a hole into it and removes it, in the middle of all faults.
    pub async fn shrink(mut self) -> Result<SimClient, String> {
        let half = Write::SetAttr(SetAttr { ino: self.ino, size: Some(EXTENTS), ..SetAttr::default() });
        let hole = commit(self.ino, vec![Piece::Hole { offset: 3, len: EXTENTS / 2 }], 0);
        for write in [half, hole] {
            pause_ms(self.rng.below(2_000)).await;
            while let Err(error) = self.worker.client.write_internal(write.clone()).await {
                if error != FsError::NoSpace {
                    return Err(format!("the large file cannot be cut: {error:?}"));
                }
                pause_ms(200).await;
            }
        }
        pause_ms(self.rng.below(1_000)).await;
        self.worker.remove_giant(self.parent).await?;
        Ok(self.worker)
    }
}
