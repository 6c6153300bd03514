//! The mounts' clocks are wrong, and jump between two rounds.

use super::{choices::Setup, world::SwarmWorld};
use crate::coherence::clocks::change;
use anyhow::{Result, ensure};
use std::fs;

/// All are within what an S3 server accepts in a signature.
const AHEAD_MS: [i64; 6] = [-2_000, 300_000, -150, 2_000, -300_000, 150];

impl SwarmWorld {
    /// Gives each client another wrong clock, and checks that its later changes still have later times.
    pub fn skew_clocks(&mut self, round: usize) -> Result<()> {
        for seat in 0..self.seats.len() {
            if self.setups_of(seat).contains(&Setup::LastRelease) {
                continue;
            }
            let (client, ahead_ms) = (self.first_client + seat, AHEAD_MS[(round + 2 * seat) % AHEAD_MS.len()]);
            let pid = self.stack.clients[client].client()?;
            fs::write(self.stack.tmp().join(pid.to_string()), ahead_ms.to_string())?;
            let path = |step| self.stack.at(client).join(format!("top/clock{seat}-{step}"));
            let times = (0..4).map(|step| change(&path(step), step)).collect::<Result<Vec<_>>>()?;
            ensure!(times.is_sorted_by(|a, b| a < b), "mount {seat}, {ahead_ms} ms ahead, shows the times {times:?}");
            (0..4).try_for_each(|step| fs::remove_file(path(step)))?;
            self.tally.note(Setup::SkewedClocks, 1);
        }
        Ok(())
    }
}
