//! Limits of directory trees, users and groups (`docs/design/metadata.md`).

use super::{
    info::{self, Found},
    place,
};
use crate::client::{AdminClient, UNEXPECTED, leaders::VolumeLeaders};
use anyhow::{Context, Result, bail, ensure};
use fusefs_types::{
    Attr, FileKind, FsError, Ino, Name,
    cluster::{NodeCall, PartitionInfo, VolumeMap},
    limits::{PATH_MAX, QUOTAS_MAX, READDIR_ENTRIES_MAX},
    ops::{Read, ReadReply},
    quota::{Amount, FileOwner, OwnerQuota, QuotaStep, TreeQuota},
    txn::Internal,
};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{Instant, sleep_until};

/// How long a directory may be busy with operations over several partitions.
const BUSY_MAX: Duration = Duration::from_secs(30);
/// Between two tries.
const BUSY_PAUSE: Duration = Duration::from_millis(100);
/// Pause between two progress queries.
const LOOK: Duration = Duration::from_millis(500);
/// Names that are read to find the paths of directories. What is beyond is shown by its number.
const NAMES_MAX: usize = 1 << 20;

/// Gives the directory `part` of a volume a limit, without a mount. The partitions count what is in it afterwards.
pub async fn limit_part(cluster: &AdminClient, volume: &str, part: &str, limit: Amount) -> Result<()> {
    let place = place::Place { point: Default::default(), volume: volume.into(), part: part.into(), ino: Ino::ROOT };
    let found = Found::new(cluster, &place).await?;
    let (root_dir, project) = (found.attr.ino, found.attr.project);
    ensure!(found.attr.kind == FileKind::Directory, "{part} is no directory");
    let mut trees = VolumeQuotas::of(cluster, &found).await?;
    let has = |tree: &TreeQuota| (tree.root_dir, tree.project, tree.limit) == (root_dir, project, limit);
    if project == 0 || !trees.ask(project).await?.iter().any(has) {
        trees.limit(root_dir, Some(limit.bytes), Some(limit.inodes)).await?;
    }
    Ok(())
}

/// The quotas of a volume.
pub struct VolumeQuotas<'a> {
    cluster: &'a AdminClient,
    leaders: VolumeLeaders<'a>,
    map: VolumeMap,
    /// Inodes of the volume.
    inodes: u64,
    /// Directories in directories that were read, and how many names these had.
    names: BTreeMap<Ino, BTreeMap<Ino, Name>>,
    read: usize,
}

impl VolumeQuotas<'_> {
    /// Those of the volume that has this inode.
    pub async fn of<'a>(cluster: &'a AdminClient, found: &Found) -> Result<VolumeQuotas<'a>> {
        let leaders = VolumeLeaders::of(cluster, found.volume.id).await?;
        let (map, inodes) = (found.map.clone(), found.volume.usage.inodes);
        Ok(VolumeQuotas { cluster, leaders, map, inodes, names: BTreeMap::new(), read: 0 })
    }

    /// What all partitions know of a tree, or of all (0).
    async fn ask(&mut self, project: u32) -> Result<Vec<TreeQuota>> {
        self.map = self.leaders.refresh().await?.clone();
        let mut all = Vec::new();
        for partition in &self.map.partitions {
            match self.ask_one(partition, &Read::Quotas { project }).await? {
                ReadReply::Quotas(trees) => all.extend(trees),
                _ => bail!(UNEXPECTED),
            }
        }
        Ok(TreeQuota::sum(all))
    }

    /// A read RPC to the leader of a partition.
    async fn ask_one(&self, partition: &PartitionInfo, read: &Read) -> Result<ReadReply> {
        match self.cluster.read(&self.map, partition, read).await {
            Some(Ok(reply)) => Ok(reply),
            _ => bail!("partition {} has no leader now; see: fusefs status", partition.id),
        }
    }

    /// What users and groups have, all partitions together.
    async fn owners(&mut self, owners: Vec<FileOwner>) -> Result<Vec<OwnerQuota>> {
        self.map = self.leaders.refresh().await?.clone();
        let (mut all, read) = (Vec::new(), Read::Owners { owners });
        for partition in &self.map.partitions {
            match self.ask_one(partition, &read).await? {
                ReadReply::Owners(part) => all.extend(part),
                _ => bail!(UNEXPECTED),
            }
        }
        Ok(OwnerQuota::sum(all))
    }

    /// Users and groups with a limit.
    async fn limited(&mut self) -> Result<Vec<FileOwner>> {
        self.map = self.leaders.refresh().await?.clone();
        let root = self.leaders.owner(Ino::ROOT);
        let partition = self.map.partitions.iter().find(|partition| Some(partition.id) == root);
        let partition = partition.context("no partition has the root")?;
        match self.ask_one(partition, &Read::Owners { owners: Vec::new() }).await? {
            ReadReply::Owners(all) => Ok(all.into_iter().map(|quota| quota.owner).collect()),
            _ => bail!(UNEXPECTED),
        }
    }

    /// Limits a user or group; None keeps a limit. Returns when all inodes of the volume are counted.
    pub async fn set_owner(&mut self, owner: FileOwner, bytes: Option<u64>, inodes: Option<u64>) -> Result<OwnerQuota> {
        let known = self.owner(owner).await?.limit;
        let full = known.is_none() && self.limited().await?.len() >= QUOTAS_MAX;
        ensure!(!full, "{QUOTAS_MAX} users and groups have a quota in this volume; remove one first");
        let before = known.unwrap_or_default();
        let limit = Amount { bytes: bytes.unwrap_or(before.bytes), inodes: inodes.unwrap_or(before.inodes) };
        self.command(Ino::ROOT, QuotaStep::Owner { owner, limit: Some(limit) }).await?;
        loop {
            let quota = self.owner(owner).await?;
            if !quota.counting {
                return Ok(quota);
            }
            sleep_until(Instant::now() + LOOK).await;
        }
    }

    /// A command to the partition of an inode, once no transaction is in its way.
    async fn command(&mut self, ino: Ino, step: QuotaStep) -> Result<()> {
        let end = Instant::now() + BUSY_MAX;
        loop {
            let partition = self.leaders.owner(ino).context("no partition has that inode")?;
            match self.leaders.ask(partition, &NodeCall::Command(partition, Internal::Quota(step))).await {
                Err(e) if e.refused == Some(FsError::Conflict) && Instant::now() < end => {
                    sleep_until(Instant::now() + BUSY_PAUSE).await;
                }
                reply => return Ok(reply.map(drop)?),
            }
        }
    }

    /// Waits until all inodes are in their trees, and returns what the partitions know of this one.
    async fn sorted(&mut self, project: u32) -> Result<TreeQuota> {
        let (mut progress, mut quiet) = (self.cluster.env.begin(("counted", "inodes"), 0), false);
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

    /// Limits a directory; None keeps a limit. Returns when all inodes below it are counted.
    pub async fn set(&mut self, root_dir: Ino, bytes: Option<u64>, inodes: Option<u64>) -> Result<TreeQuota> {
        let project = self.limit(root_dir, bytes, inodes).await?;
        self.sorted(project).await
    }

    /// Makes a directory a quota root with these limits. Returns the number of its tree.
    async fn limit(&mut self, root_dir: Ino, bytes: Option<u64>, inodes: Option<u64>) -> Result<u32> {
        let all = self.ask(0).await?;
        let before = all.iter().find(|tree| tree.root_dir == root_dir).map_or(Amount::default(), |tree| tree.limit);
        let limit = Amount { bytes: bytes.unwrap_or(before.bytes), inodes: inodes.unwrap_or(before.inodes) };
        let limited = all.iter().filter(|tree| tree.root_dir.0 != 0);
        if limited.clone().count() >= QUOTAS_MAX {
            // Those of directories that were removed make room.
            for tree in limited {
                if self.attr(tree.root_dir).await?.is_none() {
                    self.command(Ino::ROOT, QuotaStep::Limit { root_dir: tree.root_dir, limit: None }).await?;
                }
            }
        }
        self.command(Ino::ROOT, QuotaStep::Limit { root_dir, limit: Some(limit) }).await?;
        let known = self.at(root_dir).await?;
        let project = known.context("another command has removed it meanwhile")?.project;
        self.command(root_dir, QuotaStep::RootDir { root_dir, project }).await?;
        Ok(project)
    }

    /// Removes the quota of a directory.
    pub async fn remove(&mut self, tree: &TreeQuota) -> Result<()> {
        let root_dir = tree.root_dir;
        if self.attr(root_dir).await?.is_some() {
            self.command(root_dir, QuotaStep::RootDir { root_dir, project: 0 }).await?;
        }
        // It leaves its tree when its own directory is sorted, and may move to another one before.
        while let Some(attr) = self.attr(root_dir).await?.filter(|attr| attr.project == tree.project) {
            self.command(attr.parent, QuotaStep::Unsort { dir: attr.parent }).await?;
            self.sorted(tree.project).await?;
        }
        self.command(Ino::ROOT, QuotaStep::Limit { root_dir, limit: None }).await
    }

    /// Attributes of a directory; None = it is gone.
    async fn attr(&self, ino: Ino) -> Result<Option<Attr>> {
        match info::ask(self.cluster, &self.map, ino, &Read::GetAttr { ino }).await? {
            Ok(ReadReply::Attr(attr)) => Ok(Some(attr).filter(|attr| attr.nlink > 0)),
            Err(FsError::NotFound) => Ok(None),
            Err(e) => bail!("inode {ino}: {e}"),
            Ok(_) => bail!(UNEXPECTED),
        }
    }

    /// Path of a directory in the volume; None = it is gone.
    pub async fn path(&mut self, dir: Ino) -> Result<Option<String>> {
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

    /// The directories that have a quota, by their paths.
    pub async fn directories(&mut self) -> Result<Vec<(String, TreeQuota)>> {
        let mut all = Vec::new();
        for tree in self.ask(0).await?.into_iter().filter(|tree| tree.root_dir.0 != 0) {
            if let Some(dir) = self.path(tree.root_dir).await? {
                all.push((dir, tree));
            }
        }
        all.sort_by(|a, b| a.0.cmp(&b.0));
        Ok(all)
    }

    /// The users and groups that have a quota.
    pub async fn limited_owners(&mut self) -> Result<Vec<OwnerQuota>> {
        let limited = self.limited().await?;
        if limited.is_empty() { Ok(Vec::new()) } else { self.owners(limited).await }
    }

    /// The quota that counts for an inode.
    pub async fn counting(&mut self, attr: &Attr) -> Result<Option<TreeQuota>> {
        Ok(self.ask(0).await?.into_iter().find(|tree| tree.project == attr.project && tree.root_dir.0 != 0))
    }

    /// The quota of this very directory.
    pub async fn at(&mut self, root_dir: Ino) -> Result<Option<TreeQuota>> {
        Ok(self.ask(0).await?.into_iter().find(|tree| tree.root_dir == root_dir))
    }

    /// What a user or group has, and its limit.
    pub async fn owner(&mut self, owner: FileOwner) -> Result<OwnerQuota> {
        self.owners(vec![owner]).await?.pop().context(UNEXPECTED)
    }

    /// Removes the limit of a user or group.
    pub async fn remove_owner(&mut self, owner: FileOwner) -> Result<()> {
        self.command(Ino::ROOT, QuotaStep::Owner { owner, limit: None }).await
    }
}
