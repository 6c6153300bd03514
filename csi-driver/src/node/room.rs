//! How many volumes a node has room for: the scheduler sends no pod with a volume to a node that has as many. Operators
//! are warned before that.

use std::time::Duration;
use tokio::time::Instant;

/// What a fuse pod uses at least, beside what it requests: program, runtime and connections.
const FUSE_POD: u64 = 64 << 20;
/// Pods that a volume takes: its fuse pod, and one that uses it. Applications come first, so without a limit they would
/// take the places of the pods that they wait for.
const PODS_OF_VOLUME: u64 = 2;
/// Most pods of a node until the API server has sent them: kubelet's default. kubelet asks for the most volumes only
/// once, so a limit by memory alone would stay.
pub(super) const USUAL_PODS: u64 = 110;
/// Percent of a node's pods that have nothing to do with volumes.
const OTHER_PODS_PERCENT: u64 = 20;
/// A node with so many percent of its most volumes is nearly full.
const NEARLY_FULL_PERCENT: u64 = 90;
/// Between two warnings while it stays so. Kubernetes keeps an event for an hour.
const WARN_AGAIN: Duration = Duration::from_secs(3600);

/// When operators were last warned that a node is nearly full.
#[derive(Debug, Default)]
pub(super) struct RoomWatch(Option<Instant>);

impl RoomWatch {
    /// Whether operators are to be warned now. `most` = most volumes of the node, 0 = not limited.
    pub fn must_tell(&mut self, volumes: usize, most: i64) -> bool {
        let (volumes, most) = (u64::try_from(volumes).unwrap_or(u64::MAX), u64::try_from(most).unwrap_or(0));
        let full = most > 0 && volumes.saturating_mul(100) >= most.saturating_mul(NEARLY_FULL_PERCENT);
        let due = full && self.0.is_none_or(|told| told.elapsed() >= WARN_AGAIN);
        if due {
            self.0 = Some(Instant::now());
        }
        due
    }
}

/// Most volumes of this machine when each fuse pod requests `request` bytes; None when the kernel does not tell its
/// memory.
pub fn most_volumes(request: u64) -> Option<i64> {
    of(&std::fs::read_to_string("/proc/meminfo").ok()?, request)
}

/// Most volumes of a node that kubelet runs at most `pods` pods on, when it has room for `most` otherwise. 0 = not
/// limited.
pub(super) fn among_pods(most: i64, pods: Option<u64>) -> i64 {
    let Some(pods) = pods else { return most };
    let by_pods = pods.saturating_mul(100 - OTHER_PODS_PERCENT) / (100 * PODS_OF_VOLUME);
    let by_pods = i64::try_from(by_pods.max(1)).unwrap_or(i64::MAX);
    if most > 0 { most.min(by_pods) } else { by_pods }
}

fn of(meminfo: &str, request: u64) -> Option<i64> {
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = total.trim().strip_suffix("kB")?.trim().parse().ok()?;
    let most = kib.saturating_mul(1024) / request.saturating_add(FUSE_POD);
    // 0 would mean that there is no limit.
    i64::try_from(most.max(1)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn people_are_told_once_an_hour_of_a_node_that_is_nearly_full() {
        let mut watch = RoomWatch::default();
        assert!(!watch.must_tell(1000, 0), "not limited");
        assert!(!watch.must_tell(57, 64));
        assert!(watch.must_tell(58, 64));
        assert!(!watch.must_tell(64, 64), "they know");
        tokio::time::advance(WARN_AGAIN).await;
        assert!(!watch.must_tell(57, 64), "volumes have gone");
        assert!(watch.must_tell(64, 64));
    }

    #[test]
    fn volumes_are_limited_by_memory() {
        let node = "MemTotal:        8388608 kB\nMemFree:          123456 kB\n";
        assert_eq!(of(node, 64 << 20), Some(64));
        assert_eq!(of(node, 0), Some(128));
        assert_eq!(of(node, u64::MAX), Some(1));
        assert_eq!(of("MemFree: 1 kB\n", 0), None);
        assert_eq!(of("MemTotal: many\n", 0), None);
    }

    #[test]
    fn volumes_and_their_applications_leave_pods_of_the_node_for_others() {
        assert_eq!([0, 1, 10, 110, 250].map(|pods| among_pods(0, Some(pods))), [1, 1, 4, 44, 100]);
        assert_eq!((among_pods(187, Some(110)), among_pods(16, Some(110))), (44, 16), "the smaller one counts");
        assert_eq!((among_pods(187, None), among_pods(0, None)), (187, 0), "pods do not count");
    }
}
