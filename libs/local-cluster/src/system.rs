//! The machine's real clock and entropy: the only implementations of [`Clock`] and [`Rng`] outside tests.

use fusefs_types::{
    Clock, Rng,
    hooks::{HOOKS, variable},
};
use nix::time::{ClockId, clock_gettime};

/// CLOCK_REALTIME and, where the kernel has it, CLOCK_BOOTTIME (macOS: CLOCK_MONOTONIC, which counts sleep there).
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

#[cfg(target_os = "linux")]
const BOOT: ClockId = ClockId::CLOCK_BOOTTIME;
#[cfg(not(target_os = "linux"))]
const BOOT: ClockId = ClockId::CLOCK_MONOTONIC;

fn read(clock: ClockId) -> u64 {
    // Neither clock can fail on the supported systems; 0 only makes leases expire.
    clock_gettime(clock).map_or(0, |t| t.tv_sec().max(0) as u64 * 1_000_000_000 + t.tv_nsec().max(0) as u64)
}

/// Environment variable with the directory in which tests put wrong clocks. The file named like the process id holds by
/// how many milliseconds the process' wall clock is ahead, and may change at any time. Only with the test hooks.
pub const INJECTED_CLOCKS: &str = "FUSEFS_PLANT_CLOCKS";

/// Nanoseconds by which a test makes the wall clock of this process wrong.
fn injected() -> i64 {
    static FILE: std::sync::LazyLock<Option<std::path::PathBuf>> = std::sync::LazyLock::new(|| {
        let dir = variable(INJECTED_CLOCKS)?;
        Some(std::path::Path::new(&dir).join(std::process::id().to_string()))
    });
    if !HOOKS {
        return 0;
    }
    let text = FILE.as_ref().and_then(|file| std::fs::read_to_string(file).ok());
    text.and_then(|t| t.trim().parse::<i64>().ok()).map_or(0, |ms| ms.saturating_mul(1_000_000))
}

impl Clock for SystemClock {
    fn wall_ns(&self) -> u64 {
        read(ClockId::CLOCK_REALTIME).saturating_add_signed(injected())
    }
    fn boot_ns(&self) -> u64 {
        read(BOOT)
    }
}

/// The kernel's entropy.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemRng;

impl Rng for SystemRng {
    #[allow(clippy::disallowed_methods)] // all other code asks an `Rng`
    fn next_u64(&self) -> u64 {
        let mut bytes = [0; 8];
        if getrandom::fill(&mut bytes).is_err() {
            // Without entropy identifiers could repeat, and a repeated id overwrites data.
            std::process::abort();
        }
        u64::from_le_bytes(bytes)
    }
}
