//! `fusefs quota`: limits of directory trees, users and groups.

use crate::{
    args::{PathArgs, QuotaCommand},
    cluster::ClusterClient,
    done::Done,
    out::plain,
    progress::Terminal,
    show::{bytes, json},
    table::Table,
};
use anyhow::{Context, Result, ensure};
use fusefs_admin::files::{info::Found, place, quota::VolumeQuotas};
use fusefs_types::{
    FileKind, Ino,
    quota::{Amount, FileOwner, OwnerQuota, TreeQuota},
};
use nix::unistd::{Gid, Group, Uid, User};
use serde_json::{Value, json as j};

/// Executes the command.
pub async fn run(mut command: QuotaCommand) -> Result<()> {
    let PathArgs { path, cluster, output } = command.at();
    let (path, as_json) = (path.clone(), output.json);
    let cluster = ClusterClient::new(cluster)?;
    let found = Found::new(&cluster, &place::find_settled(&Terminal, &path)?).await?;
    let mut trees = VolumeQuotas::of(&cluster, &found).await?;
    if let Some(owner) = command.owner() {
        return of_owner(&mut trees, &command, owner, as_json).await;
    }
    let (shown, attr) = (plain(&path.display().to_string()), found.attr);
    let tree = match command {
        QuotaCommand::List { .. } => return list(&mut trees, as_json).await,
        QuotaCommand::Get { .. } => {
            let known = trees.counting(&attr).await?;
            known.with_context(|| format!("no quota counts for {shown}; see: fusefs quota list {shown}"))?
        }
        QuotaCommand::Set { bytes, inodes, .. } => {
            ensure!(attr.kind == FileKind::Directory, "{shown} is no directory");
            ensure!(attr.ino != Ino::ROOT, "{shown} is the whole volume; see: fusefs volume expand --help");
            trees.set(attr.ino, bytes, inodes).await?
        }
        QuotaCommand::Remove { .. } => {
            let known = trees.at(attr.ino).await?;
            let tree = known.with_context(|| format!("{shown} has no quota of its own"))?;
            trees.remove(&tree).await?;
            if as_json {
                return json(&Done::QuotaRemoved { path, removed: true });
            }
            println!("{shown} has no quota any more");
            return Ok(());
        }
    };
    let dir = trees.path(tree.root_dir).await?.unwrap_or_default();
    if as_json {
        return json(&value(&dir, &tree));
    }
    println!("{}", text(&dir, &tree.used, &tree.limit));
    Ok(())
}

async fn list(trees: &mut VolumeQuotas<'_>, as_json: bool) -> Result<()> {
    let (all, owners) = (trees.directories().await?, trees.limited_owners().await?);
    if as_json {
        let all = all.iter().map(|(dir, tree)| value(dir, tree));
        return json(&all.chain(owners.iter().map(owner_value)).collect::<Vec<_>>());
    }
    let columns = |of| [of, ">BYTES", ">MOST", ">INODES", ">MOST"];
    let mut table = Table::new(&columns("DIRECTORY"));
    for (dir, TreeQuota { used, limit, .. }) in &all {
        row(&mut table, dir, used, limit);
    }
    table.print();
    if !owners.is_empty() {
        let mut table = Table::new(&columns("OWNER"));
        for OwnerQuota { owner, used, limit, .. } in &owners {
            row(&mut table, &owner_text(*owner), used, &limit.unwrap_or_default());
        }
        println!();
        table.print();
    }
    Ok(())
}

/// Executes a command about what a user or group has.
async fn of_owner(trees: &mut VolumeQuotas<'_>, command: &QuotaCommand, owner: FileOwner, as_json: bool) -> Result<()> {
    let shown = owner_text(owner);
    let quota = match command {
        QuotaCommand::Set { bytes, inodes, .. } => {
            let is_root = matches!(owner, FileOwner::User(0) | FileOwner::Group(0));
            ensure!(!is_root, "{shown} may have what the volume has; see: fusefs volume expand --help");
            trees.set_owner(owner, *bytes, *inodes).await?
        }
        QuotaCommand::Remove { .. } => {
            ensure!(trees.owner(owner).await?.limit.is_some(), "{shown} has no quota in this volume");
            trees.remove_owner(owner).await?;
            if as_json {
                let (kind, id) = kind_of(owner);
                return json(&j!({kind: id, "removed": true}));
            }
            println!("{shown} has no quota any more");
            return Ok(());
        }
        QuotaCommand::Get { .. } | QuotaCommand::List { .. } => trees.owner(owner).await?,
    };
    if as_json {
        return json(&owner_value(&quota));
    }
    println!("{}", text(&shown, &quota.used, &quota.limit.unwrap_or_default()));
    Ok(())
}

fn kind_of(owner: FileOwner) -> (&'static str, u32) {
    match owner {
        FileOwner::User(id) => ("user", id),
        FileOwner::Group(id) => ("group", id),
    }
}

/// By the name that this machine knows, else by number.
fn owner_text(owner: FileOwner) -> String {
    let name = match owner {
        FileOwner::User(id) => User::from_uid(Uid::from_raw(id)).ok().flatten().map(|user| user.name),
        FileOwner::Group(id) => Group::from_gid(Gid::from_raw(id)).ok().flatten().map(|group| group.name),
    };
    let (kind, id) = kind_of(owner);
    format!("{kind} {}", name.unwrap_or_else(|| id.to_string()))
}

/// For scripts.
pub(super) fn owner_value(quota: &OwnerQuota) -> Value {
    let (kind, id) = kind_of(quota.owner);
    let limit = quota.limit.unwrap_or_default();
    j!({kind: id, "used_bytes": quota.used.bytes, "limit_bytes": limit.bytes,
        "used_inodes": quota.used.inodes, "limit_inodes": limit.inodes})
}

/// The text for users.
fn text(whose: &str, used: &Amount, limit: &Amount) -> String {
    let of = |used: String, limit: u64, shown: String| if limit == 0 { used } else { format!("{used} of {shown}") };
    let size = of(bytes(used.bytes), limit.bytes, bytes(limit.bytes));
    let inodes = of(used.inodes.to_string(), limit.inodes, limit.inodes.to_string());
    format!("{}: {size}, {inodes} inodes", plain(whose))
}

/// Adds a row to the list for users.
fn row(table: &mut Table, whose: &str, used: &Amount, limit: &Amount) {
    let most = |limit: u64, shown: String| if limit == 0 { "unlimited".to_owned() } else { shown };
    let limits = (most(limit.bytes, bytes(limit.bytes)), most(limit.inodes, limit.inodes.to_string()));
    table.row([&whose, &bytes(used.bytes), &limits.0, &used.inodes, &limits.1]);
}

/// For scripts. `dir`: path in the volume.
pub(super) fn value(dir: &str, tree: &TreeQuota) -> Value {
    j!({"directory": dir, "inode": tree.root_dir.0, "used_bytes": tree.used.bytes, "limit_bytes": tree.limit.bytes,
        "used_inodes": tree.used.inodes, "limit_inodes": tree.limit.inodes})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn people_see_what_is_used_of_what() {
        let used = Amount { bytes: 3 << 30, inodes: 500 };
        let limit = Amount { bytes: 10 << 30, inodes: 0 };
        assert_eq!(text("/a", &used, &limit), "/a: 3.0 GiB of 10.0 GiB, 500 inodes");
        let limit = Amount { bytes: 0, inodes: 1000 };
        assert_eq!(text("/a", &used, &limit), "/a: 3.0 GiB, 500 of 1000 inodes");
        assert_eq!(
            [FileOwner::User(0), FileOwner::Group(4_000_000_001)].map(owner_text),
            ["user root", "group 4000000001"]
        );
    }
}
