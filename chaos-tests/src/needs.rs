//! What a test needs of its machine. A test that lacks it fails: only `scripts/test` leaves tests out, and it lists
//! them.

use anyhow::{Result, ensure};

/// Fails without root. `purpose` says what needs it.
pub fn root(purpose: &str) -> Result<()> {
    ensure!(nix::unistd::geteuid().is_root(), "{purpose}: root is needed; run this test through scripts/test");
    Ok(())
}
