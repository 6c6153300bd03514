//! `fusefs snapshot`.

use super::{
    backup::{age, check_replacement},
    points::{await_call, expect_backups, list_for},
};
use crate::{
    args::SnapshotCommand,
    cluster::ClusterClient,
    done::Done,
    show::{self, json},
    table::Table,
};
use anyhow::{Context, Result, ensure};
use fusefs_admin::points::{SnapshotRow, snapshot_rows as rows};
use fusefs_types::cluster::{MasterCall, point_call::PointCall};

/// The snapshot, and whether this call has taken it.
async fn create(
    cluster: &ClusterClient,
    volume: String,
    name: &str,
    (now, replace): (bool, bool),
) -> Result<(SnapshotRow, bool)> {
    let find = |reply| anyhow::Ok(rows(&expect_backups(reply)?).into_iter().find(|row| row.name == name));
    let number = |row: &SnapshotRow| row.point.as_ref().map(|point| point.number);
    let old = find(cluster.call(MasterCall::ListBackups).await?)?.as_ref().and_then(number);
    let call = match old.filter(|_| replace) {
        Some(old) => {
            check_replacement(cluster, &volume, (name, old)).await?;
            MasterCall::Points(PointCall::ReplaceSnapshot(volume, name.to_owned(), now, old))
        }
        None => MasterCall::CreateSnapshot(volume, name.to_owned(), now),
    };
    let row = find(await_call(cluster, call, |v| v.pending.iter().any(|n| n == name)).await?)?
        .context("unexpected answer")?;
    let is_new = number(&row) != old;
    ensure!(is_new || !replace, "snapshot {name} was not replaced: its volume was deleted meanwhile");
    if is_new {
        super::externals::warn_of(cluster, &row.volume).await;
    }
    Ok((row, is_new))
}

/// Executes the command.
pub async fn run(command: SnapshotCommand) -> Result<()> {
    match command {
        SnapshotCommand::Create { volume, name, now, replace, cluster, output } => {
            let (row, is_new) = create(&ClusterClient::new(&cluster)?, volume, &name, (now, replace)).await?;
            let old = row.point.as_ref().filter(|_| !is_new).map(age);
            if let Some(age) = &old {
                eprintln!("snapshot {name} exists already and is {age} old; --replace takes a new one");
            }
            if output.json {
                return json(&row.value());
            }
            let note = old.map(|age| format!(", as it was {age} ago")).unwrap_or_default();
            println!("snapshot {name} of {} is in the object store{note}", row.volume);
            println!("read it with: fusefs backup mount @{name} DIRECTORY");
        }
        SnapshotCommand::List { volume, cluster, output } => {
            let mut rows = rows(&list_for(&*ClusterClient::new(&cluster)?, volume.as_deref()).await?);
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
        SnapshotCommand::Delete { name, yes, cluster, output } => {
            if super::volume::may_ask(yes, output) {
                super::volume::ask_for(&name, &format!("Delete snapshot {name}? It cannot be brought back."))?;
            }
            ClusterClient::new(&cluster)?.call(MasterCall::DeleteSnapshot(name.clone())).await?;
            if output.json {
                return json(&Done::SnapshotDeleted { snapshot: name, deleted: true });
            }
            println!("snapshot {name} is deleted; objects that only it needed are being removed in the background");
        }
    }
    Ok(())
}
