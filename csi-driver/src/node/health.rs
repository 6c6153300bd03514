//! Why a pod cannot use a mount, in the forms of both CSI interfaces: `VolumeCondition` up to version 1.12, and
//! `VolumeHealth` from 1.13.

use fusefs_proto::csi::{VolumeCondition, VolumeHealth, VolumeHealthErrorType, volume_health::VolumeHealthEntry};

/// What is wrong with a mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MountProblem {
    /// Nothing is mounted at the path.
    NotMounted,
    /// The pod's mount is not the volume's current one.
    StaleMount,
    /// No process has the FUSE device open.
    NotServed,
    /// The session has ended.
    SessionEnded,
    /// `statfs` timed out.
    Unresponsive,
}

impl MountProblem {
    /// The reason for programs, and the message for users.
    fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::NotMounted => ("NotMounted", "the volume is not mounted; it is being repaired"),
            Self::StaleMount => ("StaleMount", "the pod still has an earlier, dead mount"),
            Self::NotServed => ("NotServed", "nobody serves the mount; it is being repaired"),
            Self::SessionEnded => ("SessionEnded", "the mount's session has ended; it is being mounted again"),
            Self::Unresponsive => ("Unresponsive", "the mount does not answer in time"),
        }
    }
}

pub(super) fn condition(problem: Option<MountProblem>) -> VolumeCondition {
    let message = problem.map_or("the mount serves", |problem| problem.describe().1);
    VolumeCondition { abnormal: problem.is_some(), message: message.into() }
}

pub(super) fn health(volume_id: String, problem: Option<MountProblem>) -> VolumeHealth {
    let entry = |problem: MountProblem| {
        // Calls on an unresponsive mount wait, as during a failover. On the others they fail.
        let status = match problem {
            MountProblem::Unresponsive => VolumeHealthErrorType::Degraded,
            _ => VolumeHealthErrorType::Inaccessible,
        };
        let (reason, message) = problem.describe();
        VolumeHealthEntry { status: status.into(), reason: reason.into(), message: message.into() }
    };
    VolumeHealth { volume_id, health_statuses: problem.map(entry).into_iter().collect() }
}

pub(super) fn failed_stage(volume_id: String, why: &str) -> VolumeHealth {
    let status = VolumeHealthErrorType::Inaccessible.into();
    let entry = VolumeHealthEntry { status, reason: "StageFailed".into(), message: why.into() };
    VolumeHealth { volume_id, health_statuses: vec![entry] }
}
