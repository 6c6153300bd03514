//! Restore points as the command line and HTTP list them.

use fusefs_types::backup::{BackedVolume, PointStatus, VolumeBackups};
use serde_json::{Value, json as j};

/// One snapshot.
pub struct SnapshotRow {
    /// Its name.
    pub name: String,
    /// The volume that it was taken from.
    pub volume: String,
    /// None while it is being made.
    pub point: Option<PointStatus>,
}

impl SnapshotRow {
    /// As JSON.
    pub fn value(&self) -> Value {
        let point = self.point.as_ref();
        j!({
            "snapshot": self.name, "volume": self.volume, "ready": point.is_some(), "point": point.map(|p| p.number),
            "taken_ms": point.map(|p| p.at_ns / 1_000_000), "bytes": point.map(|p| p.bytes),
        })
    }
}

/// The snapshots of these volumes, in name order.
pub fn snapshot_rows(volumes: &[VolumeBackups]) -> Vec<SnapshotRow> {
    let mut rows = Vec::new();
    for v in volumes {
        let row = |name: &String, point: Option<&PointStatus>| SnapshotRow {
            name: name.clone(),
            volume: point.map_or(&v.name, |point| &point.volume).clone(),
            point: point.cloned(),
        };
        rows.extend(v.points.iter().flat_map(|point| point.snapshots.iter().map(move |name| row(name, Some(point)))));
        rows.extend(v.pending.iter().map(|name| row(name, None)));
    }
    rows.sort_by(|a, b| a.name.cmp(&b.name));
    rows
}

/// A volume's points as JSON.
pub fn backups_json(v: &VolumeBackups) -> Value {
    let state = match v.state {
        BackedVolume::Live => "live",
        BackedVolume::Loading => "loading",
        BackedVolume::Deleted => "deleted",
        BackedVolume::Unreadable => "unreadable",
    };
    let point = |p: &PointStatus| {
        j!({
            "point": p.number, "taken_ms": p.at_ns / 1_000_000, "bytes": p.bytes, "backup": p.is_backup,
            "snapshots": p.snapshots,
        })
    };
    j!({
        "volume": v.name, "family": v.family.to_string(), "state": state, "trouble": v.trouble,
        "held_bytes": v.held_bytes, "points": v.points.iter().map(point).collect::<Vec<_>>(),
    })
}
