//! What the status of a container that has exited says: whether kubelet delays its restart, and how its run went.

use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus};

/// Kubelet forgets the back-off of a container that ran for 10 minutes. Its timestamps have whole seconds.
const BACKOFF_RESET_SECONDS: i64 = 602;
/// Kubelet's shortest back-off. A container that runs this long restarts no more often than kubelet would allow.
const STEADY_SECONDS: i64 = 10;
/// A container that ran this long had the time to take over its mount.
const SERVING_SECONDS: i64 = 2;
/// Exit code after SIGKILL.
const KILLED: i32 = 137;

/// How the last run of a container went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastRun {
    /// It was too long for a crash loop.
    Steady,
    /// It was short, but served or was killed from outside.
    Brief,
    /// The container did not start, or failed before it could serve.
    Failed,
}

impl LastRun {
    /// Of a container that does not run.
    pub(super) fn of(container: &ContainerStatus) -> LastRun {
        let mut states = container.state.iter().chain(&container.last_state);
        let Some(exit) = states.find_map(|state| state.terminated.as_ref()) else { return LastRun::Failed };
        // A container that exceeded its memory limit has the same code, and the reason `OOMKilled`.
        let killed = exit.exit_code == KILLED && exit.reason.as_deref() == Some("Error");
        match seconds(exit) {
            STEADY_SECONDS.. => LastRun::Steady,
            ran if ran >= SERVING_SECONDS || killed => LastRun::Brief,
            _ => LastRun::Failed,
        }
    }
}

/// Whether the container has exited and kubelet delays its restart. Kubelet restarts a container at once the first
/// time. After the next exit it reports `terminated`, and `CrashLoopBackOff` only when it next looks at the pod, which
/// may be when the back-off is over.
pub(super) fn restart_is_delayed(container: &ContainerStatus) -> bool {
    let exit = container.state.as_ref().and_then(|state| state.terminated.as_ref());
    container.restart_count > 0 && exit.is_some_and(|exit| seconds(exit) < BACKOFF_RESET_SECONDS)
}

/// How long the container ran. One that could not be started has no start time, or that of 1970.
fn seconds(exit: &ContainerStateTerminated) -> i64 {
    let started = exit.started_at.as_ref().map(|at| at.0.as_second()).filter(|at| *at > 0);
    let finished = exit.finished_at.as_ref().map(|at| at.0.as_second());
    started.zip(finished).map_or(0, |(started, finished)| finished.saturating_sub(started))
}
