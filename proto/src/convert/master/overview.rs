//! What the masters' page shows besides the cluster info.

use super::{
    LIST_MAX,
    parts::{fault, faults, from_session_status, session_status},
};
use crate::{
    convert::common::{list, need, text},
    master::v1 as pb,
};
use fusefs_types::{
    FsResult, VolumeId,
    cluster::{HistoryPoint, JobStatus, MountStatus, Overview},
};

/// Overview to the wire.
pub fn overview(o: &Overview) -> pb::Overview {
    let mount = |m: &MountStatus| pb::MountStatus {
        session: Some(session_status(&m.session)),
        faults: m.faults.iter().map(fault).collect(),
    };
    let point = |p: &HistoryPoint| pb::HistoryPoint {
        ago_ms: p.ago_ms,
        operations: p.operations,
        used: p.used,
        stored: p.stored,
    };
    let job = |j: &JobStatus| pb::JobStatus { name: j.name.clone(), failures: j.failures, success_ms: j.success_ms };
    pb::Overview {
        jobs: o.jobs.iter().map(job).collect(),
        mounts: o.mounts.iter().map(mount).collect(),
        mounts_all: o.mounts_all,
        history: o.history.iter().map(point).collect(),
        before_ms: o.before_ms,
        before: o.before.iter().map(|(volume, used)| pb::VolumeUsed { volume: volume.0, used: *used }).collect(),
    }
}

/// Overview from the wire.
pub fn from_overview(o: pb::Overview) -> FsResult<Overview> {
    let mount = |m: pb::MountStatus| -> FsResult<MountStatus> {
        Ok(MountStatus { session: from_session_status(need(m.session)?)?, faults: faults(m.faults)? })
    };
    let point = |p: pb::HistoryPoint| HistoryPoint {
        ago_ms: p.ago_ms,
        operations: p.operations,
        used: p.used,
        stored: p.stored,
    };
    let job = |j: pb::JobStatus| Ok(JobStatus { name: text(j.name)?, failures: j.failures, success_ms: j.success_ms });
    Ok(Overview {
        jobs: list(o.jobs, LIST_MAX, job)?,
        mounts: list(o.mounts, LIST_MAX, mount)?,
        mounts_all: o.mounts_all,
        history: list(o.history, LIST_MAX, |p| Ok(point(p)))?,
        before_ms: o.before_ms,
        before: list(o.before, LIST_MAX, |v| Ok((VolumeId(v.volume), v.used)))?,
    })
}
