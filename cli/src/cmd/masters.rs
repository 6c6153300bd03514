//! `fusefs master list|add|remove|replace`: the masters, and how they come and go.

use crate::{
    args::MasterCommand,
    cluster::ClusterClient,
    show::{self, json},
    table::Table,
};
use anyhow::Result;
use fusefs_types::cluster::MasterMember;
use std::time::Duration;

/// How long a change may take: the new master gets the state of all masters first.
const PATIENCE: Duration = Duration::from_secs(60);

/// Executes the command.
pub async fn run(command: MasterCommand) -> Result<()> {
    let (cluster, output, change) = match command {
        MasterCommand::List { cluster, output } => {
            let all = ClusterClient::new(&cluster)?.masters().await?;
            if output.json {
                return json(&all.iter().map(show::master).collect::<Vec<_>>());
            }
            print_list(&all);
            return Ok(());
        }
        MasterCommand::Add { new, cluster, output } => (cluster, output, (new, String::new())),
        MasterCommand::Remove { old, cluster, output } => (cluster, output, (String::new(), old)),
        MasterCommand::Replace { old, new, cluster, output } => {
            (cluster, output, (new.unwrap_or_else(|| old.clone()), old))
        }
    };
    let cluster = ClusterClient::new(&cluster)?;
    let (add, remove) = change;
    let before = cluster.masters().await?;
    // The call is made all the same: it finishes a removal that was cut short.
    if add.is_empty() && !output.json && !before.iter().any(|m| is_named(m, &remove)) {
        println!("there is no master {remove}: it is removed already, or has another name below");
    }
    let all = cluster.change_masters(add, remove, PATIENCE).await?;
    if output.json {
        return json(&all.iter().map(show::master).collect::<Vec<_>>());
    }
    print_list(&all);
    println!("\n{}", advice(&all));
    if all.iter().all(|m| before.iter().all(|old| old.addr != m.addr)) {
        println!("No former address is left. A metanode or mount that was paused or cut off needs such a restart now.");
    }
    Ok(())
}

fn is_named(m: &MasterMember, name: &str) -> bool {
    m.addr == name || m.node.to_string() == name
}

fn print_list(all: &[MasterMember]) {
    let mut table = Table::new(&["MASTER", "STATE", ">BEHIND", "ID"]);
    for m in all {
        let state = match (m.up, m.votes, m.leads) {
            (_, _, true) => "up, leader",
            (true, true, _) => "up",
            (true, false, _) => "up, joining",
            (false, ..) => "DOWN",
        };
        let behind = if m.behind == u64::MAX { "?".to_owned() } else { m.behind.to_string() };
        table.row([&m.addr, &state, &behind, &m.node]);
    }
    table.print();
}

/// What an operator should do after a change.
fn advice(all: &[MasterMember]) -> String {
    let addresses: Vec<&str> = all.iter().map(|m| m.addr.as_str()).collect();
    let addresses = addresses.join(",");
    let even = if all.len().is_multiple_of(2) {
        format!("{} masters survive no more failures than {}: add one, or remove one.\n", all.len(), all.len() - 1)
    } else {
        String::new()
    };
    format!(
        "{even}Servers and mounts that run know of it. For their next start, this is the list for --peers of masters, \
         and for\n--master elsewhere: {addresses}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_even_number_of_masters_is_named() {
        let masters = |n: usize| vec![MasterMember { addr: "a:1".into(), ..MasterMember::default() }; n];
        assert!(advice(&masters(2)).starts_with("2 masters survive no more failures than 1: "));
        assert!(advice(&masters(3)).starts_with("Servers") && advice(&masters(3)).ends_with(": a:1,a:1,a:1"));
    }
}
