//! The metanodes exceed their budget for inline data, so they pack small files while the programs use them.

use super::world::SwarmWorld;
use anyhow::Result;
use std::fs;

/// The lowest budget that has an effect.
pub const SETTING: (&str, &str) = ("FUSEFS_INLINE_BYTES", "1048576");
const DIRECTORY: &str = "small";
/// The files of one round exceed the budget. Each is too small to be staged, so only the budget has it packed.
const FILES: usize = 96;
const FILE_BYTES: usize = 16_000;

impl SwarmWorld {
    /// Packing goes through the inodes in order, so it also takes the programs' files of the round before.
    pub fn exceed_inline_budget(&self, round: usize) -> Result<()> {
        let dir = self.top().join(DIRECTORY);
        fs::create_dir_all(&dir)?;
        (0..FILES).try_for_each(|n| Ok(fs::write(dir.join(format!("{round}-{n}")), vec![n as u8; FILE_BYTES])?))
    }

    /// Whether a metanode holds less inline data than these files have.
    pub fn has_packed_small_files(&self) -> Result<bool> {
        let written = fs::read_dir(self.top().join(DIRECTORY))?.count() * FILE_BYTES;
        let held = self.metric("fusefs_partition_inline_bytes") as usize / self.stack.servers.metanodes.len();
        Ok(held < written)
    }
}
