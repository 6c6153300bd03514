//! Samples of the commands about restore points and imports.

use super::*;
use crate::cmd::{import, source};
use fusefs_import::ImportCounts;

/// What commands about restore points print.
pub(super) fn of_backups() -> Vec<(&'static str, Value)> {
    let (volume, name) = (|| "home".to_owned(), || "before-upgrade".to_owned());
    let point = PointStatus {
        number: 17,
        at_ns: 1_700_000_000_000_000_000,
        volume: volume(),
        snapshots: vec![name()],
        is_backup: true,
        capacity: 1 << 30,
        bytes: 4096,
    };
    let backups =
        VolumeBackups { name: volume(), held_bytes: 5 << 20, points: vec![point.clone()], ..Default::default() };
    let row = SnapshotRow { name: name(), volume: volume(), point: Some(point) }.value();
    let problems = vec!["the image KEY is missing".into()];
    let verdict = PointVerdict { volume: volume(), point: Some(17), problems, before: Some(16), external_bytes: 0 };
    let deleted = serde_json::to_value(Done::SnapshotDeleted { snapshot: name(), deleted: true }).unwrap();
    vec![
        ("backup list", vec![backups_json(&backups)].into()),
        ("backup restore", vec![backups_json(&backups)].into()),
        ("backup verify", vec![backup::verify::value(&verdict)].into()),
        (
            "backup copy",
            serde_json::to_value([CopyReport {
                volumes: vec![volume()],
                points: 3,
                incomplete_points: 0,
                objects: 12,
                bytes: 5 << 20,
                deleted: 2,
                external_bytes: 0,
                problems: vec![],
            }])
            .unwrap(),
        ),
        ("volume purge", serde_json::to_value(Done::VolumePurged { volume: volume(), purged: true }).unwrap()),
        ("snapshot create", row.clone()),
        ("snapshot list", vec![row].into()),
        ("snapshot delete", deleted),
    ]
}

pub(super) fn of_imports() -> Vec<(&'static str, Value)> {
    let lake = SourceRecord { place: sample_store(), sts: None, is_anonymous: false };
    let counts = ImportCounts { created: 1000, skipped: 1, bytes: 5 << 30, memory: 380_000, ..Default::default() };
    vec![
        ("import", import::value(&counts, 5 << 30)),
        ("source add", source::value(&lake, None)),
        ("source list", json!([source::value(&lake, None)])),
        ("source show", source::value(&lake, Some(&[("home".into(), 5 << 30), ("home@17".into(), 5 << 30)]))),
        ("source remove", source::value(&lake, Some(&[]))),
    ]
}
