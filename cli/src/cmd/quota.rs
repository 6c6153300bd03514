//! `fusefs quota`: limits of directory trees, users and groups (`docs/design/metadata.md`).

use super::{
    fsck::VolumeLeaders,
    info::{self, Found},
};
use crate::{
    args::{PathArgs, QuotaCommand},
    cluster::ClusterClient,
    done::Done,
    out::plain,
    place,
    progress::Progress,
    show::{bytes, json},
    table::Table,
};
use anyhow::{Context, Result, bail, ensure};
use fusefs_types::{
    Attr, FileKind, FsError, Ino, Name,
    cluster::{NodeCall, PartitionInfo, VolumeMap},
    limits::{PATH_MAX, QUOTAS_MAX, READDIR_ENTRIES_MAX},
    ops::{Read, ReadReply},
    quota::{Amount, FileOwner, OwnerQuota, QuotaStep, TreeQuota},
    txn::Internal,
};
use nix::unistd::{Gid, Group, Uid, User};
use serde_json::{Value, json as j};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{Instant, sleep_until};

/// How long a directory may be busy with operations over several partitions.
const BUSY_MAX: Duration = Duration::from_secs(30);
/// Between two tries.
const BUSY_PAUSE: Duration = Duration::from_millis(100);
/// Between two questions how far it is.
const LOOK: Duration = Duration::from_millis(500);
/// Names that are read to find the paths of directories. What is beyond is shown by its number.
const NAMES_MAX: usize = 1 << 20;

/// While metanodes of an earlier version may still come back.
const TOO_EARLY: &str = "all metanodes of the volume must have run this version for 10 minutes";

/// Executes the command.
pub async fn run(mut command: QuotaCommand) -> Result<()> {
    let PathArgs { path, cluster, output } = command.at();
    let (path, as_json) = (path.clone(), output.json);
    let cluster = ClusterClient::new(cluster)?;
    let found = Found::new(&cluster, &place::find_settled(&path)?).await?;
    let mut trees = Trees::of(&cluster, &found).await?;
    if let Some(owner) = command.owner() {
        return of_owner(&mut trees, &command, owner, as_json).await;
    }
    let (shown, attr) = (plain(&path.display().to_string()), found.attr);
    let tree = match command {
        QuotaCommand::List { .. } => return trees.print(as_json).await,
        QuotaCommand::Get { .. } => {
            let known = trees.ask(0).await?.into_iter().find(|tree| tree.project == attr.project && tree.top.0 != 0);
            known.with_context(|| format!("no quota counts for {shown}; see: fusefs quota list {shown}"))?
        }
        QuotaCommand::Set { bytes, inodes, .. } => {
            ensure!(attr.kind == FileKind::Directory, "{shown} is no directory");
            ensure!(attr.ino != Ino::ROOT, "{shown} is the whole volume; see: fusefs volume expand --help");
            trees.set(attr.ino, bytes, inodes).await?
        }
        QuotaCommand::Remove { .. } => {
            let known = trees.ask(0).await?.into_iter().find(|tree| tree.top == attr.ino);
            let tree = known.with_context(|| format!("{shown} has no quota of its own"))?;
            trees.remove(&tree).await?;
            if as_json {
                return json(&Done::QuotaRemoved { path, removed: true });
            }
            println!("{shown} has no quota any more");
            return Ok(());
        }
    };
    let dir = trees.path(tree.top).await?.unwrap_or_default();
    if as_json {
        return json(&value(&dir, &tree));
    }
    println!("{}", text(&dir, &tree.used, &tree.limit));
    Ok(())
}

/// Gives the directory `part` of a volume a limit, without a mount. The partitions count what is in it afterwards.
#[cfg(feature = "csi")]
pub(super) async fn limit_part(cluster: &ClusterClient, volume: &str, part: &str, limit: Amount) -> Result<()> {
    let place = place::Place { point: Default::default(), volume: volume.into(), part: part.into(), ino: Ino::ROOT };
    let found = Found::new(cluster, &place).await?;
    let (top, project) = (found.attr.ino, found.attr.project);
    ensure!(found.attr.kind == FileKind::Directory, "{part} is no directory");
    let mut trees = Trees::of(cluster, &found).await?;
    let has = |tree: &TreeQuota| (tree.top, tree.project, tree.limit) == (top, project, limit);
    if project == 0 || !trees.ask(project).await?.iter().any(has) {
        trees.limit(top, Some(limit.bytes), Some(limit.inodes)).await?;
    }
    Ok(())
}

/// Executes a command about what a user or group has.
async fn of_owner(trees: &mut Trees<'_>, command: &QuotaCommand, owner: FileOwner, as_json: bool) -> Result<()> {
    let shown = owner_text(owner);
    let quota = match command {
        QuotaCommand::Set { bytes, inodes, .. } => {
            let is_root = matches!(owner, FileOwner::User(0) | FileOwner::Group(0));
            ensure!(!is_root, "{shown} may have what the volume has; see: fusefs volume expand --help");
            trees.set_owner(owner, *bytes, *inodes).await?
        }
        QuotaCommand::Remove { .. } => {
            let known = trees.owners(vec![owner]).await?;
            ensure!(known.iter().any(|quota| quota.limit.is_some()), "{shown} has no quota in this volume");
            trees.order(Ino::ROOT, QuotaStep::Owner { owner, limit: None }).await?;
            if as_json {
                let (kind, id) = kind_of(owner);
                return json(&j!({kind: id, "removed": true}));
            }
            println!("{shown} has no quota any more");
            return Ok(());
        }
        QuotaCommand::Get { .. } | QuotaCommand::List { .. } => {
            trees.owners(vec![owner]).await?.pop().context("unexpected answer")?
        }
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

/// For people.
fn text(whose: &str, used: &Amount, limit: &Amount) -> String {
    let of = |used: String, limit: u64, shown: String| if limit == 0 { used } else { format!("{used} of {shown}") };
    let size = of(bytes(used.bytes), limit.bytes, bytes(limit.bytes));
    let inodes = of(used.inodes.to_string(), limit.inodes, limit.inodes.to_string());
    format!("{}: {size}, {inodes} inodes", plain(whose))
}

/// For people, in a list.
fn row(table: &mut Table, whose: &str, used: &Amount, limit: &Amount) {
    let most = |limit: u64, shown: String| if limit == 0 { "unlimited".to_owned() } else { shown };
    let limits = (most(limit.bytes, bytes(limit.bytes)), most(limit.inodes, limit.inodes.to_string()));
    table.row([&whose, &bytes(used.bytes), &limits.0, &used.inodes, &limits.1]);
}

/// For scripts. `dir`: path in the volume.
pub(super) fn value(dir: &str, tree: &TreeQuota) -> Value {
    j!({"directory": dir, "inode": tree.top.0, "used_bytes": tree.used.bytes, "limit_bytes": tree.limit.bytes,
        "used_inodes": tree.used.inodes, "limit_inodes": tree.limit.inodes})
}

/// The trees of a volume.
struct Trees<'a> {
    cluster: &'a ClusterClient,
    leaders: VolumeLeaders<'a>,
    map: VolumeMap,
    /// Inodes of the volume.
    inodes: u64,
    /// Directories in directories that were read, and how many names these had.
    names: BTreeMap<Ino, BTreeMap<Ino, Name>>,
    read: usize,
}

impl Trees<'_> {
    async fn of<'a>(cluster: &'a ClusterClient, found: &Found) -> Result<Trees<'a>> {
        let leaders = VolumeLeaders::of(cluster, found.volume.id).await?;
        let (map, inodes) = (found.map.clone(), found.volume.usage.inodes);
        Ok(Trees { cluster, leaders, map, inodes, names: BTreeMap::new(), read: 0 })
    }

    /// What all partitions know of a tree, or of all (0).
    async fn ask(&mut self, project: u32) -> Result<Vec<TreeQuota>> {
        self.map = self.leaders.refresh().await?.clone();
        let mut all = Vec::new();
        for partition in &self.map.partitions {
            match self.ask_one(partition, &Read::Quotas { project }).await? {
                Some(ReadReply::Quotas(trees)) => all.extend(trees),
                _ => bail!(TOO_EARLY),
            }
        }
        Ok(TreeQuota::sum(all))
    }

    /// A question to a partition. None: it has not the feature level for that yet.
    async fn ask_one(&self, partition: &PartitionInfo, read: &Read) -> Result<Option<ReadReply>> {
        match self.cluster.read(&self.map, partition, read).await {
            Some(Ok(reply)) => Ok(Some(reply)),
            Some(Err(FsError::UpgradeNeeded)) => Ok(None),
            _ => bail!("partition {} has no leader now; see: fusefs status", partition.id),
        }
    }

    /// What users and groups have, all partitions together.
    async fn owners(&mut self, owners: Vec<FileOwner>) -> Result<Vec<OwnerQuota>> {
        self.map = self.leaders.refresh().await?.clone();
        let (mut all, read) = (Vec::new(), Read::Owners { owners });
        for partition in &self.map.partitions {
            match self.ask_one(partition, &read).await? {
                Some(ReadReply::Owners(part)) => all.extend(part),
                _ => bail!(TOO_EARLY),
            }
        }
        Ok(OwnerQuota::sum(all))
    }

    /// Users and groups with a limit. None while the volume counts for no owner.
    async fn limited(&mut self) -> Result<Vec<FileOwner>> {
        self.map = self.leaders.refresh().await?.clone();
        let root = self.leaders.owner(Ino::ROOT);
        let partition = self.map.partitions.iter().find(|partition| Some(partition.id) == root);
        let partition = partition.context("no partition has the root")?;
        match self.ask_one(partition, &Read::Owners { owners: Vec::new() }).await? {
            Some(ReadReply::Owners(all)) => Ok(all.into_iter().map(|quota| quota.owner).collect()),
            _ => Ok(Vec::new()),
        }
    }

    /// Returns when all inodes of the volume are counted.
    async fn set_owner(&mut self, owner: FileOwner, bytes: Option<u64>, inodes: Option<u64>) -> Result<OwnerQuota> {
        let known = self.owners(vec![owner]).await?.pop().context("unexpected answer")?.limit;
        let full = known.is_none() && self.limited().await?.len() >= QUOTAS_MAX;
        ensure!(!full, "{QUOTAS_MAX} users and groups have a quota in this volume; remove one first");
        let before = known.unwrap_or_default();
        let limit = Amount { bytes: bytes.unwrap_or(before.bytes), inodes: inodes.unwrap_or(before.inodes) };
        self.order(Ino::ROOT, QuotaStep::Owner { owner, limit: Some(limit) }).await?;
        loop {
            let quota = self.owners(vec![owner]).await?.pop().context("unexpected answer")?;
            if !quota.counting {
                return Ok(quota);
            }
            sleep_until(Instant::now() + LOOK).await;
        }
    }

    /// A command to the partition of an inode, once no transaction is in its way.
    async fn order(&mut self, ino: Ino, step: QuotaStep) -> Result<()> {
        let end = Instant::now() + BUSY_MAX;
        loop {
            let partition = self.leaders.owner(ino).context("no partition has that inode")?;
            match self.leaders.ask(partition, &NodeCall::Command(partition, Internal::Quota(step))).await {
                Err(e) if e.refused == Some(FsError::Conflict) && Instant::now() < end => {
                    sleep_until(Instant::now() + BUSY_PAUSE).await;
                }
                Err(e) if e.refused == Some(FsError::UpgradeNeeded) => {
                    bail!(TOO_EARLY)
                }
                answer => return Ok(answer.map(drop)?),
            }
        }
    }

    /// Waits until all inodes are in their trees, and returns what the partitions know of this one.
    async fn sorted(&mut self, project: u32) -> Result<TreeQuota> {
        let (mut progress, mut quiet) = (Progress::begin(("counted", "inodes"), 0), false);
        loop {
            let tree = self.ask(project).await?.pop().unwrap_or_default();
            if tree.unsorted > 0 {
                quiet = false;
                progress.at(tree.used.inodes, self.inodes.max(tree.used.inodes));
                sleep_until(Instant::now() + LOOK).await;
            } else if quiet {
                return Ok(tree);
            } else {
                quiet = true; // a partition that was asked last may have left work to one that was asked before
            }
        }
    }

    async fn set(&mut self, top: Ino, bytes: Option<u64>, inodes: Option<u64>) -> Result<TreeQuota> {
        let project = self.limit(top, bytes, inodes).await?;
        self.sorted(project).await
    }

    /// Makes a directory a top with these limits. Returns the number of its tree.
    async fn limit(&mut self, top: Ino, bytes: Option<u64>, inodes: Option<u64>) -> Result<u32> {
        let all = self.ask(0).await?;
        let before = all.iter().find(|tree| tree.top == top).map_or(Amount::default(), |tree| tree.limit);
        let limit = Amount { bytes: bytes.unwrap_or(before.bytes), inodes: inodes.unwrap_or(before.inodes) };
        let limited = all.iter().filter(|tree| tree.top.0 != 0);
        if limited.clone().count() >= QUOTAS_MAX {
            // Those of directories that were removed make room.
            for tree in limited {
                if self.attr(tree.top).await?.is_none() {
                    self.order(Ino::ROOT, QuotaStep::Limit { top: tree.top, limit: None }).await?;
                }
            }
        }
        self.order(Ino::ROOT, QuotaStep::Limit { top, limit: Some(limit) }).await?;
        let known = self.ask(0).await?.into_iter().find(|tree| tree.top == top);
        let project = known.context("another command has removed it meanwhile")?.project;
        self.order(top, QuotaStep::Top { top, project }).await?;
        Ok(project)
    }

    async fn remove(&mut self, tree: &TreeQuota) -> Result<()> {
        let top = tree.top;
        if self.attr(top).await?.is_some() {
            self.order(top, QuotaStep::Top { top, project: 0 }).await?;
        }
        // It leaves its tree when its own directory is sorted, and may move to another one before.
        while let Some(attr) = self.attr(top).await?.filter(|attr| attr.project == tree.project) {
            self.order(attr.parent, QuotaStep::Unsort { dir: attr.parent }).await?;
            self.sorted(tree.project).await?;
        }
        self.order(Ino::ROOT, QuotaStep::Limit { top, limit: None }).await
    }

    /// Attributes of a directory; None = it is gone.
    async fn attr(&self, ino: Ino) -> Result<Option<Attr>> {
        match info::ask(self.cluster, &self.map, ino, &Read::GetAttr { ino }).await? {
            Ok(ReadReply::Attr(attr)) => Ok(Some(attr).filter(|attr| attr.nlink > 0)),
            Err(FsError::NotFound) => Ok(None),
            Err(e) => bail!("inode {ino}: {e}"),
            Ok(_) => bail!("unexpected answer"),
        }
    }

    /// Path of a directory in the volume; None = it is gone.
    async fn path(&mut self, dir: Ino) -> Result<Option<String>> {
        let (mut at, mut path) = (dir, String::new());
        for _ in 0..PATH_MAX {
            if at == Ino::ROOT {
                return Ok(Some(path));
            }
            let Some(attr) = self.attr(at).await? else { return Ok(None) };
            self.read_names(attr.parent).await?;
            let Some(name) = self.names.get(&attr.parent).and_then(|names| names.get(&at)) else {
                break; // it has just moved, or there are too many names
            };
            path = format!("/{name}{path}");
            at = attr.parent;
        }
        Ok(Some(format!("inode {dir}")))
    }

    /// Reads a directory, unless that was done before.
    async fn read_names(&mut self, ino: Ino) -> Result<()> {
        if self.names.contains_key(&ino) {
            return Ok(());
        }
        let (mut names, mut after) = (BTreeMap::new(), 0);
        while self.read < NAMES_MAX {
            let page = Read::ReadDir { ino, after, limit: READDIR_ENTRIES_MAX as u32, plus: false };
            let Ok(ReadReply::Entries { entries, end, .. }) = info::ask(self.cluster, &self.map, ino, &page).await?
            else {
                break; // it is gone by now
            };
            self.read += entries.len();
            let last = entries.last().map(|entry| entry.cookie).filter(|_| !end);
            let dirs = entries.into_iter().filter(|entry| entry.kind == FileKind::Directory);
            names.extend(dirs.map(|entry| (entry.ino, entry.name)));
            let Some(last) = last else { break };
            after = last;
        }
        self.names.insert(ino, names);
        Ok(())
    }

    async fn print(&mut self, as_json: bool) -> Result<()> {
        let mut all = Vec::new();
        for tree in self.ask(0).await?.into_iter().filter(|tree| tree.top.0 != 0) {
            if let Some(dir) = self.path(tree.top).await? {
                all.push((dir, tree));
            }
        }
        all.sort_by(|a, b| a.0.cmp(&b.0));
        let limited = self.limited().await?;
        let owners = if limited.is_empty() { Vec::new() } else { self.owners(limited).await? };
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
