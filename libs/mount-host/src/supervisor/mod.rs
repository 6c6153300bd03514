//! The supervisor: `fusefs mount` itself. It mounts, opens the journal, starts keeper and client, holds duplicates of
//! every fd, and restarts keeper or client when one of them dies. The keeper restarts the supervisor (PROTOCOL 48).
//!
//! Except for the unmount, the supervisor never touches the mount's path: that could wait for the client. It unmounts
//! only when it is told to, or when no client can serve the mount.

mod adopt;
mod child;
mod host;
mod leave;
mod plan;
mod run;
mod setup;
mod state;
mod unmount;
mod upgrade;
mod vouch;

pub use adopt::adopt;
pub use host::host;
pub use plan::{MountEnd, MountPlan, WATCHDOG_MISSES};
pub use setup::Adopted;

use crate::error::SuperviseError;

/// Mounts, serves until the end, cleans up. Must run before any other thread of the process exists (signals are taken
/// through an fd).
pub fn mount(plan: MountPlan) -> Result<MountEnd, SuperviseError> {
    setup::fresh(plan)?.run()
}
