//! While the client does not respond, a process of the supervisor tells the masters that this machine is alive
//! (`docs/design/eviction.md`). The supervisor itself knows no cluster.

use super::{
    child::start_voucher,
    state::{Supervisor, SupervisorRole},
};
use crate::{
    items::Phase,
    sys::{self, now_ms},
};
use std::os::fd::AsFd;

/// Longer than the watchdog takes to replace a client, and far below the shortest `--evict-after`.
const UNRESPONSIVE_MS: u64 = 8_000;

impl Supervisor {
    /// Starts or ends that process. The node plugin vouches for the mounts of a mount host.
    pub(super) fn vouch(&mut self) {
        let SupervisorRole::OwnMount(own) = &self.role else { return };
        self.keeper.iter().for_each(|keeper| keeper.heartbeat.beat());
        let has_given_up = self.client.as_ref().is_some_and(|client| client.phase == Phase::Poisoned);
        let is_needed = self.served && !has_given_up && now_ms() >= self.pong_ms + UNRESPONSIVE_MS;
        if let Some(voucher) = self.voucher.take_if(|voucher| !is_needed || sys::ended(voucher.pidfd.as_fd())) {
            voucher.end();
        } else if is_needed && self.voucher.is_none() {
            let started = start_voucher(self.exe.as_fd(), &self.dirs, &own.plan.common_args);
            self.voucher = started.inspect_err(|error| tracing::warn!(%error, "cannot vouch for the client")).ok();
        }
    }
}
