//! `fusefs snapshot`.

use super::{
    backup::age,
    points::{await_call, expect_backups},
};
use crate::{
    args::SnapshotCommand,
    cluster::ClusterClient,
    done::Done,
    show::{self, json},
    table::Table,
};
use anyhow::{Context, Result};
use fusefs_types::{
    backup::{PointStatus, VolumeBackups},
    cluster::MasterCall,
};
use serde_json::{Value, json as j};

/// One snapshot.
pub(super) struct SnapshotRow {
    pub name: String,
    pub volume: String,
    /// None while it is being made.
    pub point: Option<PointStatus>,
}

impl SnapshotRow {
    pub fn value(&self) -> Value {
        let point = self.point.as_ref();
        j!({
            "snapshot": self.name, "volume": self.volume, "ready": point.is_some(), "point": point.map(|p| p.number),
            "taken_ms": point.map(|p| p.at_ns / 1_000_000), "bytes": point.map(|p| p.bytes),
        })
    }
}

/// The snapshots of these volumes, in name order.
fn rows(volumes: &[VolumeBackups]) -> Vec<SnapshotRow> {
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

/// Executes the command.
pub async fn run(command: SnapshotCommand) -> Result<()> {
    match command {
        SnapshotCommand::Create { volume, name, now, cluster, output } => {
            let (cluster, call) =
                (ClusterClient::new(&cluster)?, MasterCall::CreateSnapshot(volume, name.clone(), now));
            let made = expect_backups(await_call(&cluster, call, |v| v.pending.contains(&name)).await?)?;
            let row = rows(&made).into_iter().find(|row| row.name == name).context("unexpected answer")?;
            if output.json {
                return json(&row.value());
            }
            println!("snapshot {name} of {} is in the object store", row.volume);
            println!("read it with: fusefs volume create NEW --from {name}");
        }
        SnapshotCommand::List { volume, cluster, output } => {
            let mut rows = rows(&expect_backups(ClusterClient::new(&cluster)?.call(MasterCall::ListBackups).await?)?);
            rows.retain(|row| volume.as_ref().is_none_or(|volume| *volume == row.volume));
            if output.json {
                return json(&rows.iter().map(SnapshotRow::value).collect::<Vec<_>>());
            }
            let mut table = Table::new(&["NAME", "VOLUME", ">AGE", ">USED"]);
            for SnapshotRow { name, volume, point } in rows {
                let made = point.map(|point| (age(&point), show::bytes(point.bytes)));
                let (age, used) = made.unwrap_or(("being made".into(), String::new()));
                table.row([&name, &volume, &age, &used]);
            }
            table.print();
        }
        SnapshotCommand::Delete { name, cluster, output } => {
            ClusterClient::new(&cluster)?.call(MasterCall::DeleteSnapshot(name.clone())).await?;
            if output.json {
                return json(&Done::SnapshotDeleted { snapshot: name, deleted: true });
            }
            println!("snapshot {name} is deleted; objects that only it needed are being removed in the background");
        }
    }
    Ok(())
}
