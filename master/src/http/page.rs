//! The JSON behind the masters' page.

use super::json::{cluster, session, volume};
use fusefs_types::{
    VolumeId,
    backup::{BackedVolume, VolumeBackups},
    cluster::{ClusterInfo, Condition, Fault, JobStatus, MountStatus, NodeFault, Overview, VolumeRecord},
    units::capacity,
};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Rows of each list that the page gets. Those in trouble come first.
const ROWS_MAX: usize = 200;
/// Snapshots of one volume that the page names, newest first.
const SNAPSHOTS_MAX: usize = 5;

/// The failing jobs of all servers, then the other jobs of the leading master.
fn jobs(info: &ClusterInfo, own: &[JobStatus]) -> Vec<Value> {
    let name = |f: &NodeFault| Some(f.fault.job.as_ref()?.name.clone());
    let failing: Vec<_> = info.faults.iter().filter_map(|f| Some((name(f)?, f))).take(ROWS_MAX).collect();
    let fails = |job: &JobStatus| {
        failing.iter().any(|(name, f)| *name == job.name && f.reporter() == fusefs_types::problems::Reporter::Master)
    };
    let others = own.iter().filter(|job| !fails(job));
    failing
        .iter()
        .map(|(name, f)| json!({"name": name, "who": f.who, "error": f.fault.text, "for_ms": f.fault.for_ms}))
        .chain(others.map(|job| json!({"name": job.name, "failures": job.failures, "success_ms": job.success_ms})))
        .collect()
}

/// A summary of each volume's restore points.
pub(super) fn points(volumes: &[VolumeBackups], now_ns: u64) -> Value {
    let age_ms = |at_ns: u64| now_ns.saturating_sub(at_ns) / 1_000_000;
    let summary = |v: &VolumeBackups| {
        let snapshots = v.points.iter().rev().flat_map(|p| p.snapshots.iter().map(|name| (name, age_ms(p.at_ns))));
        json!({
            "volume": v.name, "deleted": v.state == BackedVolume::Deleted, "count": v.points.len(),
            "oldest_ms": v.points.first().map(|p| age_ms(p.at_ns)), "snapshots_all": snapshots.clone().count(),
            "snapshots": snapshots.take(SNAPSHOTS_MAX).collect::<Vec<_>>(),
        })
    };
    volumes.iter().filter(|v| !v.points.is_empty()).map(summary).collect()
}

/// A mount as the page shows it, with what it waits for.
fn mount(m: &MountStatus, volumes: &BTreeMap<VolumeId, String>) -> Value {
    let mut value = session(&m.session, volumes.get(&m.session.volume).map_or("?", String::as_str));
    let fault = |f: &Fault| json!({"subject": f.subject, "text": f.text, "for_ms": f.for_ms});
    value["faults"] = m.faults.iter().map(fault).collect();
    value
}

/// What the page shows.
pub(super) fn page(mut info: ClusterInfo, overview: Overview) -> Value {
    let verdict = info.verdict();
    let all = json!({
        "problems": info.problems.len(), "volumes": info.volumes.len(), "nodes": info.nodes.len(),
        "moves": info.moves.len() + info.removals.len(), "mounts": overview.mounts_all,
    });
    let notices = info.faults.iter().filter(|f| f.fault.is_notice()).take(ROWS_MAX);
    let notices: Vec<String> = notices.map(|f| format!("{} {}", f.who, f.fault.text)).collect();
    let names: BTreeMap<VolumeId, String> = info.volumes.iter().map(|v| (v.id, v.name.clone())).collect();
    let jobs = jobs(&info, &overview.jobs);
    info.faults.clear();
    info.problems.truncate(ROWS_MAX);
    info.volumes.sort_by_key(|v| v.missing == 0);
    let room = info.room_text().unwrap_or_default();
    info.volumes.truncate(ROWS_MAX);
    info.nodes.sort_by_key(|n| n.alive && n.duty.is_none());
    info.nodes.truncate(ROWS_MAX);
    info.moves.truncate(ROWS_MAX);
    info.removals.truncate(ROWS_MAX);

    let mut page = cluster(&info);
    page["summary"] = verdict.sentence.into();
    page["room"] = room.into();
    page["condition"] = match verdict.condition {
        Condition::Well => "well",
        Condition::Weaker => "weaker",
        Condition::Waiting => "waiting",
    }
    .into();
    page["all"] = all;
    page["jobs"] = jobs.into();
    page["notices"] = notices.into();
    let Overview { mounts, history, before_ms, before, .. } = overview;
    let before: BTreeMap<VolumeId, u64> = before.into_iter().collect();
    let whole = |v: &VolumeRecord| {
        let mut value = volume(v);
        value["used"] = v.space().used.into();
        value["may_use"] = capacity(v.capacity).into();
        value["missing"] = v.missing.into();
        // A volume that is not among them is newer.
        value["before"] = (before_ms > 0).then(|| before.get(&v.id).copied().unwrap_or(0)).into();
        value
    };
    page["volumes"] = info.volumes.iter().map(whole).collect();
    page["before_ms"] = before_ms.into();
    page["mounts"] = mounts.iter().map(|m| mount(m, &names)).collect();
    let points: Vec<[u64; 4]> = history.iter().map(|p| [p.ago_ms, p.operations, p.used, p.stored]).collect();
    page["history"] = points.into();
    page
}
