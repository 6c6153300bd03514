//! `fusefs node`: metanodes, and what is meant to become of them.

use crate::{
    args::{NodeCommand, Output},
    cluster::ClusterClient,
    done::Done,
    progress::Progress,
    show::{self, json},
    table::Table,
};
use anyhow::{Context, Result, anyhow, bail};
use fusefs_master::NodeSuccession;
use fusefs_types::{
    NodeId,
    auth::AccessRole,
    cluster::{AccessSpec, ClusterInfo, MasterCall, NodeStatus},
};
use std::time::Duration;

/// Pause between two progress queries.
const LOOK: Duration = Duration::from_secs(1);
/// After this many replies without a move the command says so: a move that is over makes room for the next one.
const IDLE_LOOKS: u32 = 10;

/// Executes the command.
pub async fn run(command: NodeCommand) -> Result<()> {
    match command {
        NodeCommand::List { cluster, output } => {
            let nodes = ClusterClient::new(&cluster)?.info().await?.nodes;
            if output.json {
                return json(&nodes.iter().map(show::node).collect::<Vec<_>>());
            }
            print_list(&nodes);
        }
        NodeCommand::Drain { node, wait, cluster, output } => {
            let cluster = ClusterClient::new(&cluster)?;
            let id = id_of(&cluster.info().await?, &node, true)?;
            cluster.call(MasterCall::DrainNode(id.clone(), true)).await?;
            if wait {
                follow(&cluster, &id, false).await?;
            }
            if output.json {
                return json(&Done::Drained { node: id, drained: true, empty: wait });
            }
            println!("{node} {}", if wait { "has no replicas any more" } else { "is being drained" });
            println!("to let it have replicas again: fusefs node undrain {node}");
        }
        NodeCommand::Undrain { node, cluster, output } => {
            let cluster = ClusterClient::new(&cluster)?;
            let id = id_of(&cluster.info().await?, &node, true)?;
            cluster.call(MasterCall::DrainNode(id.clone(), false)).await?;
            if output.json {
                return json(&Done::Drained { node: id, drained: false, empty: false });
            }
            println!("{node} may have replicas again");
        }
        NodeCommand::Token { node, expires, cluster, output } => {
            let (role, volume, read_only, note) = (AccessRole::Node, String::new(), false, "node plugin".to_owned());
            let spec = AccessSpec { role, note, volume, read_only, node, life_s: expires };
            super::token::create(spec, &cluster, output).await?;
        }
        NodeCommand::Remove { node, wait, cluster, output } => {
            remove(&ClusterClient::new(&cluster)?, node, wait, output).await?;
        }
        NodeCommand::Replace { node, wait, cluster, output } => {
            replace(&ClusterClient::new(&cluster)?, &node, wait, output).await?;
        }
    }
    Ok(())
}

async fn remove(cluster: &ClusterClient, node: String, wait: bool, output: Output) -> Result<()> {
    let info = cluster.info().await?;
    // An address may be misspelt, and a success says that a disk may be erased.
    if node.parse::<NodeId>().is_ok() && !info.nodes.iter().any(|n| is_named(n, &node)) {
        if output.json {
            return json(&Done::NodeRemoved { node, removed: true });
        }
        println!("there is no metanode {node}: it is removed already");
        return Ok(());
    }
    let id = id_of(&info, &node, false)?;
    cluster.call(MasterCall::RemoveNode(id.clone())).await?;
    if wait {
        follow(cluster, &id, true).await?;
    }
    if output.json {
        return json(&Done::NodeRemoved { node: id, removed: wait });
    }
    println!("{node} {}; its data directory must not be used again", removal_words(wait));
    Ok(())
}

async fn replace(cluster: &ClusterClient, addr: &str, wait: bool, output: Output) -> Result<()> {
    let found = NodeSuccession::at(&cluster.info().await?.nodes, addr).map_err(|r| anyhow!("{}", r.message))?;
    let old: Vec<String> = found.old.iter().map(ToString::to_string).collect();
    for id in &old {
        cluster.call(MasterCall::RemoveNode(id.clone())).await?;
    }
    for id in old.iter().filter(|_| wait) {
        follow(cluster, id, true).await?;
    }
    if output.json {
        return json(&Done::NodeReplaced { node: found.new.to_string(), removed: wait || old.is_empty(), old });
    }
    if old.is_empty() {
        println!("the masters know only the live metanode at {addr}: there is nothing to replace");
    } else {
        println!("the old metanode at {addr} {}; its data directory must not be used again", removal_words(wait));
    }
    Ok(())
}

fn removal_words(waited: bool) -> &'static str {
    if waited { "is removed" } else { "is removed as soon as its replicas are rebuilt" }
}

fn is_named(n: &NodeStatus, name: &str) -> bool {
    n.record.addr == name || n.record.id.to_string() == name
}

fn print_list(nodes: &[NodeStatus]) {
    let titles = ["METANODE", "STATE", "ZONE", ">REPLICAS", ">LEADERS", ">BYTES", ">MEMORY", ">DISK", "ID"];
    let mut table = Table::new(&titles);
    for n in nodes {
        let [bytes, memory, disk] = [n.state_bytes, n.memory_used, n.disk_used].map(show::bytes);
        let (addr, id, state) = (&n.record.addr, &n.record.id, show::node_state(n));
        table.row([addr, &state, &n.zone, &n.replicas, &n.leaders, &bytes, &memory, &disk, id]);
    }
    table.print();
}

/// The id of the metanode that is meant. A new one may have the address of a dead one: then the one that is `alive` is
/// meant, or else the dead one. Of several dead ones only ids tell which.
fn id_of(info: &ClusterInfo, node: &str, alive: bool) -> Result<String> {
    let mut found: Vec<&NodeStatus> = info.nodes.iter().filter(|n| is_named(n, node)).collect();
    if found.len() > 1 && found.iter().any(|n| n.alive == alive) {
        found.retain(|n| n.alive == alive);
    }
    match found.as_slice() {
        [] => bail!("there is no metanode {node}; `fusefs node list` shows them all"),
        [one] => Ok(one.record.id.to_string()),
        several => {
            let all = several.iter().map(|n| format!("{} ({})", n.record.id, show::node_state(n)));
            bail!("several metanodes have had the address {node}; give an id: {}", all.collect::<Vec<_>>().join(", "))
        }
    }
}

/// Returns when the metanode has no replicas any more, or with `gone` when the masters have forgotten it.
async fn follow(cluster: &ClusterClient, id: &str, gone: bool) -> Result<()> {
    let (mut every, mut idle) = (tokio::time::interval(LOOK), 0);
    let (mut progress, mut most) = (Progress::begin(("moved", "replicas"), 0), 0);
    loop {
        every.tick().await;
        let info = cluster.info().await.context("the change is committed, but its progress is unavailable")?;
        let Some(node) = info.nodes.iter().find(|n| n.record.id.to_string() == id) else { return Ok(()) };
        if node.replicas == 0 && !gone {
            return Ok(());
        }
        most = most.max(u64::from(node.replicas));
        progress.at(most - u64::from(node.replicas), most);
        idle = if info.moves.iter().any(|m| m.from == node.record.addr) { 0 } else { idle + 1 };
        if idle == IDLE_LOOKS {
            progress.say("no replica is moving off it now; `fusefs status` says what blocks the move");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{
        ClusterId, NodeId,
        cluster::{Duty, NodeRecord},
    };

    fn node(id: u128, addr: &str, alive: bool) -> NodeStatus {
        let record = NodeRecord {
            id: NodeId(id),
            addr: addr.into(),
            host: "h".into(),
            capacity: 0,
            memory: 0,
            feature_level: 1,
        };
        NodeStatus {
            record,
            alive,
            silent_ms: 0,
            replicas: 1,
            leaders: 0,
            memory_used: 0,
            disk_used: 0,
            disk: None,
            duty: Some(Duty::Drained),
            zone: String::new(),
            bytes: 0,
            state_bytes: 0,
        }
    }

    #[test]
    fn an_address_means_the_living_metanode_or_the_dead_one_that_is_removed() {
        let mut nodes = vec![node(1, "a:1", false), node(2, "a:1", true), node(3, "b:1", true)];
        nodes.extend([node(4, "c:1", false), node(5, "c:1", false)]);
        let info = ClusterInfo {
            cluster: ClusterId(1),
            masters: vec![],
            nodes,
            volumes: vec![],
            problems: vec![],
            faults: vec![],
            removals: vec![],
            moves: vec![],
        };
        let id = |n: u128| NodeId(n).to_string();
        let one = id(1);
        for (name, alive, meant) in [("a:1", true, 2), ("a:1", false, 1), ("b:1", false, 3), (one.as_str(), true, 1)] {
            assert_eq!(id_of(&info, name, alive).unwrap(), id(meant), "{name}");
        }
        let refused = id_of(&info, "c:1", false).unwrap_err().to_string();
        assert!(refused.contains(&format!("{} (DOWN, no heartbeat for 0 s, being drained), ", id(4))), "{refused}");
        assert!(id_of(&info, "d:1", true).unwrap_err().to_string().contains("fusefs node list"));
    }
}
