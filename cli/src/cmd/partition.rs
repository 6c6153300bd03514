//! `fusefs partition`: where replicas are, and moves by hand.

use super::recovery;
use crate::{
    args::PartitionCommand,
    cluster::ClusterClient,
    done::Done,
    progress::Progress,
    show::{self, json},
    table::Table,
};
use anyhow::{Context, Result, ensure};
use fusefs_types::{
    PartitionId, VolumeId,
    cluster::{MasterCall, MoveStatus, PartitionStatus, ReplicaStatus},
};
use std::time::Duration;

/// Pause between two progress queries.
const LOOK: Duration = Duration::from_secs(1);

/// Executes the command.
pub async fn run(command: PartitionCommand) -> Result<()> {
    match command {
        PartitionCommand::List { volume, cluster, output } => {
            let cluster = ClusterClient::new(&cluster)?;
            let volume = match volume {
                Some(name) => cluster.volume(&name).await?.id,
                None => VolumeId(0),
            };
            let partitions = cluster.partitions(volume).await?;
            if output.json {
                return json(&partitions.iter().map(show::partition_status).collect::<Vec<_>>());
            }
            print_list(&partitions);
        }
        PartitionCommand::Show { partition, cluster, output } => {
            let found = find(&ClusterClient::new(&cluster)?, partition).await?;
            if output.json {
                return json(&show::partition_status(&found));
            }
            print_one(&found);
        }
        PartitionCommand::Move { partition, from, to, wait, cluster, output } => {
            let cluster = ClusterClient::new(&cluster)?;
            let (from, to) = (from.unwrap_or_default(), to.unwrap_or_default());
            cluster.call(MasterCall::MoveReplica(partition, from, to)).await?;
            if wait {
                follow(&cluster, partition).await?;
            }
            if output.json {
                return json(&Done::Moved { partition: partition.0, moved: wait });
            }
            let state =
                if wait { "has its new replica" } else { "gets a new replica; `fusefs status` shows the progress" };
            println!("partition {partition} {state}");
        }
        PartitionCommand::TransferLeader { partition, to, cluster, output } => {
            let place = to.clone().unwrap_or_else(|| "another metanode".into());
            let call = MasterCall::TransferLeader(partition, to.unwrap_or_default());
            ClusterClient::new(&cluster)?.call(call).await?;
            if output.json {
                return json(&Done::LeaderTransferred { partition: partition.0, transferred: true });
            }
            println!("partition {partition} is led by its replica on {place} now");
        }
        PartitionCommand::Restart { partition, on, cluster, output } => {
            ClusterClient::new(&cluster)?.call(MasterCall::RestartReplica(partition, on.clone())).await?;
            if output.json {
                return json(&Done::ReplicaRestarted { partition: partition.0, restarted: true });
            }
            println!("the replica of partition {partition} on {on} was restarted");
        }
        PartitionCommand::Recover { partition, on, yes, wait, cluster, output } => {
            let found = recover(&ClusterClient::new(&cluster)?, partition, on.unwrap_or_default(), yes, wait).await?;
            if output.json {
                return json(&Done::Recovered { partition: partition.0, recovered: wait });
            }
            println!("{}", recovery::next(&found, wait));
        }
    }
    Ok(())
}

async fn find(cluster: &ClusterClient, partition: PartitionId) -> Result<PartitionStatus> {
    let found = cluster.partitions(VolumeId(0)).await?.into_iter().find(|p| p.id == partition);
    found.with_context(|| format!("there is no partition {partition}; `fusefs partition list` shows them all"))
}

/// Has a partition go on with the replica on one metanode, when the user wants that.
async fn recover(
    cluster: &ClusterClient,
    partition: PartitionId,
    on: String,
    yes: bool,
    wait: bool,
) -> Result<PartitionStatus> {
    let found = find(cluster, partition).await?;
    let on = recovery::confirm(&found, on, yes)?;
    cluster.call(MasterCall::RecoverPartition(partition, on)).await?;
    if !wait {
        return Ok(found);
    }
    // It goes on under a new number, and then gets others by moves. The user does not wait for those.
    let old = |r: &ReplicaStatus| found.members.iter().any(|before| before.replica == r.replica);
    let mut every = tokio::time::interval(LOOK);
    loop {
        every.tick().await;
        let now = find(cluster, partition).await.context("the change is committed, but its progress is unavailable")?;
        if now.members.iter().any(|r| r.leads && (now.moving.is_none() || !old(r))) {
            return Ok(found);
        }
    }
}

fn print_list(partitions: &[PartitionStatus]) {
    let mut table = Table::new(&["PARTITION", "VOLUME", ">SIZE", "LEADER", "OTHERS", "STATE"]);
    for p in partitions {
        let leader = p.members.iter().find(|r| r.leads);
        let others: Vec<&str> = p.members.iter().filter(|r| !r.leads).map(|r| r.addr.as_str()).collect();
        let size = show::bytes(p.members.iter().map(|r| r.state_bytes).max().unwrap_or(0));
        let leader = leader.map_or("none", |r| r.addr.as_str());
        table.row([&p.id, &p.volume, &size, &leader, &others.join(" "), &state(p)]);
    }
    table.print();
}

/// Its move, or else what is wrong with its replicas.
fn state(p: &PartitionStatus) -> String {
    if let Some(moving) = &p.moving {
        return format!("moves: {}", show::moving(moving));
    }
    let unwell = p.members.iter().filter(|r| !r.trouble.is_empty());
    let troubles: Vec<String> = unwell.map(|r| format!("{}: {}", r.addr, r.trouble)).collect();
    if troubles.is_empty() { "ok".into() } else { troubles.join("; ") }
}

fn print_one(p: &PartitionStatus) {
    println!("partition {} of volume {}", p.id, p.volume);
    if let Some(moving) = &p.moving {
        println!("moves: {}", show::moving(moving));
    }
    let mut table = Table::new(&["REPLICA", "METANODE", "ROLE", ">APPLIED", ">CHECKPOINT", "STATE"]);
    for r in &p.members {
        let (role, size) = (if r.leads { "leader" } else { "follower" }, show::bytes(r.bytes));
        let state = if r.trouble.is_empty() { "ok" } else { &r.trouble };
        table.row([&r.replica, &r.addr, &role, &r.applied, &size, &state]);
    }
    table.print();
}

/// Returns when the partition does not move any more. The masters give a move up whose target dies.
async fn follow(cluster: &ClusterClient, partition: PartitionId) -> Result<()> {
    let (mut every, mut last) = (tokio::time::interval(LOOK), MoveStatus::default());
    let mut progress = Progress::begin(("copied", "MiB"), 0);
    loop {
        every.tick().await;
        let info = cluster.info().await.context("the change is committed, but its progress is unavailable")?;
        let Some(moving) = info.moves.into_iter().find(|m| m.partition == partition) else { break };
        if moving.expected > 0 {
            progress.at(moving.received >> 20, moving.expected >> 20);
        }
        if moving.step != last.step {
            progress.say(&moving.step);
        }
        last = moving;
    }
    drop(progress);
    let came = last.to.is_empty() || find(cluster, partition).await?.members.iter().any(|r| r.addr == last.to);
    ensure!(came, "the masters have aborted the move to {}; see: fusefs partition show {partition}", last.to);
    Ok(())
}
