//! `fusefs status --volume`: one volume, its partitions, and the directories that clients have for themselves there.

use crate::{
    cluster::ClusterClient,
    out::plain,
    show::{self, json},
    table::Table,
};
use anyhow::Result;
use fusefs_types::cluster::{PartitionStatus, VolumeRecord};
use serde_json::{Value, json as j};

/// Prints it. Returns whether each partition has a leader and all its replicas.
pub(super) async fn print(cluster: &ClusterClient, name: String, as_json: bool) -> Result<bool> {
    let volume = cluster.volume(&name).await?;
    let partitions = cluster.partitions(volume.id).await?;
    if as_json {
        json(&value(&volume, &partitions))?;
    } else {
        print!("{}", text(&volume, &partitions));
    }
    Ok(partitions.iter().all(|p| leader(p).is_some() && p.members.iter().all(|m| m.trouble.is_empty())))
}

fn leader(p: &PartitionStatus) -> Option<&str> {
    p.members.iter().find(|m| m.leads).map(|m| m.addr.as_str())
}

fn value(volume: &VolumeRecord, partitions: &[PartitionStatus]) -> Value {
    let partitions: Vec<Value> = partitions.iter().map(show::partition_status).collect();
    j!({"volume": show::volume(volume), "partitions": partitions})
}

fn text(volume: &VolumeRecord, partitions: &[PartitionStatus]) -> String {
    let (state, used) = (show::state(volume.state), show::used(&volume.usage));
    let mut out = format!("volume {}: {state}; {used}; {}\n\npartitions\n", plain(&volume.name), volume.redundancy);
    let mut table = Table::list();
    for p in partitions {
        table.row([&p.id.to_string(), &delegations(p)]);
    }
    out += &table.to_string();
    for (p, m) in partitions.iter().flat_map(|p| p.members.iter().map(move |m| (p, m))) {
        if !m.trouble.is_empty() {
            out += &format!("  ! partition {} on {}: {}\n", p.id, plain(&m.addr), plain(&m.trouble));
        }
    }
    out
}

fn delegations(p: &PartitionStatus) -> String {
    let Some(leader) = leader(p) else { return "NO LEADER".into() };
    let d = p.delegations;
    format!(
        "led by {leader}; {} delegations, {} directories awaited by others; so far {} recalls",
        d.living, d.awaited, d.recalls
    )
}
