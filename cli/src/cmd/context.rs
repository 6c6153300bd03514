//! `fusefs context`: clusters by name.

use crate::{
    args::ContextCommand,
    cluster::own_credential,
    contexts::{self, Contexts, DEV, SavedCluster},
    done::Done,
    misuse::Misuse,
    show::{self, json},
    table::Table,
};
use anyhow::{Context, Result, bail};
use std::path::PathBuf;

/// Executes the command.
pub fn run(command: ContextCommand) -> Result<()> {
    match command {
        ContextCommand::Add { name, master, token_file, output } => {
            let current = add(&name, master, token_file)?;
            if output.json {
                return json(&Done::Context { context: name, current });
            }
            let hint = if current {
                "; commands use it from now on".into()
            } else {
                format!("; see: fusefs context use {name}")
            };
            println!("context {name} is saved{hint}");
        }
        ContextCommand::Use { name, output } => {
            Contexts::change(|all| {
                if name != DEV && !all.clusters.contains_key(&name) {
                    return Err(all.unknown(&name));
                }
                all.current = Some(name.clone());
                Ok(())
            })?;
            if output.json {
                return json(&Done::Context { context: name, current: true });
            }
            println!("commands use the context {name} from now on");
        }
        ContextCommand::List { output } => list(&Contexts::read()?, contexts::dev(), output.json)?,
        ContextCommand::Remove { name, output } => {
            Contexts::change(|all| {
                if name == DEV {
                    return Err(Misuse::error("the context dev goes when `fusefs dev` ends"));
                }
                all.clusters.remove(&name).ok_or_else(|| all.unknown(&name))?;
                if all.current.as_ref() == Some(&name) {
                    all.current = None;
                }
                Ok(())
            })?;
            if output.json {
                return json(&Done::ContextRemoved { context: name, removed: true });
            }
            println!("context {name} is removed; the cluster is not affected");
        }
    }
    Ok(())
}

/// True = it is the current context now, because there was no other.
fn add(name: &str, mut masters: Vec<String>, token_file: Option<PathBuf>) -> Result<bool> {
    masters.retain(|address| !address.is_empty());
    if masters.is_empty() {
        return Err(Misuse::error("--master names no address"));
    }
    let token_file = token_file.map(std::path::absolute).transpose().context("the token's path")?;
    own_credential(token_file.as_deref())?;
    Contexts::change(|all| {
        if all.clusters.contains_key(name) {
            bail!("there is a context {name} already; remove it first: fusefs context remove {name}");
        }
        all.clusters.insert(name.to_owned(), SavedCluster::new(masters, token_file));
        let first = all.current.is_none();
        all.current.get_or_insert_with(|| name.to_owned());
        Ok(first)
    })
}

fn list(all: &Contexts, dev: Option<SavedCluster>, as_json: bool) -> Result<()> {
    let current = all.chosen(dev.as_ref());
    let dev = dev.as_ref().map(|cluster| (DEV, cluster));
    let rows = all.clusters.iter().map(|(name, cluster)| (name.as_str(), cluster)).chain(dev);
    let rows = rows.map(|(name, cluster)| (name, cluster, current.as_deref() == Some(name)));
    if as_json {
        return json(&rows.map(|(name, cluster, current)| show::context(name, cluster, current)).collect::<Vec<_>>());
    }
    let mut table = Table::new(&["", "NAME", "MASTERS", "TOKEN"]);
    for (name, cluster, current) in rows {
        let token = cluster.token_file.as_ref().map_or_else(|| "-".into(), |file| file.display().to_string());
        table.row([&if current { "*" } else { "" }, &name, &cluster.masters.join(","), &token]);
    }
    table.print();
    Ok(())
}
