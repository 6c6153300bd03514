//! The CSI driver in the quick tier.

use super::{
    kills::{KINDS_HANDED_OVER, run},
    loss::one_total_loss_converges,
    seed,
};
use anyhow::Result;
use fusefs_chaos_tests::csi::process::Runtime;

/// Mounts are handed over to a mount host, as they are to a fuse pod.
/// Checks: SEMANTICS driver-kills.
pub fn pods_notice_nothing_while_each_part_of_the_driver_is_killed() -> Result<()> {
    run(Runtime::Mountd, seed(503), 24, KINDS_HANDED_OVER)
}

/// Checks: SEMANTICS driver-kills.
pub fn the_plugin_mounts_and_binds_again_after_all_holders_are_killed() -> Result<()> {
    one_total_loss_converges(seed(505))
}
