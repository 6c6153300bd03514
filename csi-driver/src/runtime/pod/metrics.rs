//! Mounts in the metrics of the node plugin. They are served from memory: neither a mount nor its pod is queried.

use super::{MountState, PodRuntime};
use crate::metrics::MOUNT_SERVING;
use fusefs_mount_host::counts::write_metrics;

/// Appends what is known of each mount, sorted by volume.
pub(super) fn write(runtime: &PodRuntime, out: &mut String) {
    let mut mounts: Vec<_> = runtime.mounts.lock().values().cloned().collect();
    mounts.sort_unstable_by(|a, b| a.volume.cmp(&b.volume));
    MOUNT_SERVING.begin(out);
    for mount in &mounts {
        MOUNT_SERVING.line(out, &[&mount.volume], u8::from(*mount.state.borrow() == MountState::Serving));
    }
    let counts: Vec<_> = mounts.iter().map(|mount| (vec![mount.volume.clone()], *mount.counts.lock())).collect();
    write_metrics(out, &counts);
}
