//! Counts a directory tree. Its partitions do that side by side, and no access goes through the mount.

use super::{info::Found, place::Place};
use crate::client::{AdminClient, LeaderError, UNEXPECTED};
use anyhow::{Context, Result, bail, ensure};
use fusefs_types::{
    FileKind, Ino, PartitionId,
    cluster::{NodeCall, NodeReply, PartitionInfo, VolumeMap},
    limits::TREE_ASKED_MAX,
    tree::{TreePage, TreeQuery, TreeSum},
};
use futures::{StreamExt, stream::FuturesUnordered};
use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, sleep_until};

/// How long a leader may count for one reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a partition without a leader is asked, and how long between two tries.
const TRIES: u32 = 10;
const TRY_PAUSE: Duration = Duration::from_secs(1);
/// Partitions that are asked at the same time. Those of one metanode wait for each other.
const ASKED_AT_ONCE: usize = 16;
/// Directories that are known and not counted yet. Each takes 8 bytes.
const WAITING_MAX: usize = 64 << 20;
/// Files with several names that are told apart. Beyond it each name counts as a file.
const LINKED_MAX: usize = 8 << 20;

/// Counts the tree below a directory, or a single file.
pub async fn count_tree(cluster: &AdminClient, place: &Place) -> Result<TreeSum> {
    let found = Found::new(cluster, place).await?;
    let mut tree = TreeCount::new(found.map, found.volume.usage.inodes);
    tree.begin(found.attr.ino, found.attr.kind == FileKind::Directory)?;
    count(cluster, tree).await
}

/// What a partition has still to count.
#[derive(Debug, Default)]
struct UncountedInodes {
    dirs: Vec<Ino>,
    /// The last directory goes on behind this cookie.
    from: u64,
    files: Vec<Ino>,
    asked: bool,
}

/// A count that is under way: which partition gets which query, and what follows from the replies.
#[derive(Debug, Default)]
struct TreeCount {
    map: Arc<VolumeMap>,
    waiting: BTreeMap<PartitionId, UncountedInodes>,
    linked: HashSet<Ino>,
    sum: TreeSum,
    /// About how many inodes the volume has.
    inodes: u64,
}

impl TreeCount {
    fn new(map: VolumeMap, inodes: u64) -> TreeCount {
        TreeCount { map: Arc::new(map), inodes, ..TreeCount::default() }
    }

    /// The tree below an inode, or a single file.
    fn begin(&mut self, ino: Ino, directory: bool) -> Result<()> {
        if directory { self.add(&[ino], &[]) } else { self.add(&[], &[ino]) }
    }

    fn owner(&self, ino: Ino) -> Option<PartitionId> {
        let owns = |p: &&PartitionInfo| p.ranges.iter().any(|range| range.contains(ino.into()));
        self.map.partitions.iter().find(owns).map(|p| p.id)
    }

    /// Whether the map has all that a reply names. While a volume grows, it gets partitions and ranges.
    fn knows(&self, page: &TreePage) -> bool {
        page.dirs_elsewhere.iter().chain(&page.files_elsewhere).all(|ino| self.owner(*ino).is_some())
    }

    fn of(&mut self, ino: Ino) -> Result<&mut UncountedInodes> {
        let owner = self.owner(ino).with_context(|| format!("inode {ino} is in a partition that is new; try again"))?;
        Ok(self.waiting.entry(owner).or_default())
    }

    /// Adds what was found. A directory that is being counted stays the last one of its partition.
    fn add(&mut self, dirs: &[Ino], files: &[Ino]) -> Result<()> {
        for dir in dirs {
            let waiting = self.of(*dir)?;
            let at = waiting.dirs.len().saturating_sub(usize::from(waiting.from > 0));
            waiting.dirs.insert(at, *dir);
        }
        for file in files {
            self.of(*file)?.files.push(*file);
        }
        Ok(())
    }

    /// Queries to partitions that have something to count and are not counting.
    fn queries(&mut self) -> Vec<(PartitionId, TreeQuery)> {
        let asked = self.waiting.values().filter(|waiting| waiting.asked).count();
        let mut all = Vec::new();
        for (partition, waiting) in &mut self.waiting {
            if asked + all.len() >= ASKED_AT_ONCE {
                break;
            }
            if waiting.asked || (waiting.dirs.is_empty() && waiting.files.is_empty()) {
                continue;
            }
            waiting.asked = true;
            let dirs = waiting.dirs.split_off(waiting.dirs.len().saturating_sub(TREE_ASKED_MAX));
            let files = waiting.files.split_off(waiting.files.len().saturating_sub(TREE_ASKED_MAX));
            all.push((*partition, TreeQuery { dirs, from: std::mem::take(&mut waiting.from), files }));
        }
        all
    }

    /// Processes a reply.
    fn take(&mut self, partition: PartitionId, page: TreePage) -> Result<()> {
        let waiting = self.waiting.entry(partition).or_default();
        waiting.asked = false;
        waiting.dirs.extend(page.dirs);
        waiting.from = page.from;
        self.sum.add(&page.sum);
        for file in &page.linked {
            if self.linked.len() >= LINKED_MAX || self.linked.insert(file.ino) {
                self.sum.add(&TreeSum { files: 1, dirs: 0, bytes: file.bytes, stored: file.stored });
            }
        }
        self.add(&page.dirs_elsewhere, &page.files_elsewhere)?;
        let known: usize = self.waiting.values().map(|w| w.dirs.len() + w.files.len()).sum();
        ensure!(known <= WAITING_MAX, "there are too many sibling directories; count them one by one");
        // Names of the same inode are counted once, so more can only come from a loop, or from a volume that grows.
        let most = self.inodes.saturating_mul(2).saturating_add(WAITING_MAX as u64);
        ensure!(self.sum.dirs <= most, "a directory contains itself; see: fusefs fsck");
        Ok(())
    }
}

/// Asks the leader of a partition. Waits a while for one.
async fn ask(
    cluster: &AdminClient,
    mut map: Arc<VolumeMap>,
    (partition, query): (PartitionId, TreeQuery),
) -> Result<(PartitionId, TreePage)> {
    let (call, mut tries) = (NodeCall::CountTree(partition, query), 1);
    loop {
        match cluster.command_leader(&map, partition, &call, REPLY_TIMEOUT).await {
            Ok(NodeReply::Tree(page)) => return Ok((partition, page)),
            Ok(_) => bail!(UNEXPECTED),
            Err(LeaderError { refused: None, .. }) if tries < TRIES => {
                tries += 1;
                sleep_until(Instant::now() + TRY_PAUSE).await;
                if let Ok(newer) = cluster.map(map.volume).await {
                    map = Arc::new(newer);
                }
            }
            Err(e) => return Err(e.into()),
        }
    }
}

async fn count(cluster: &AdminClient, mut tree: TreeCount) -> Result<TreeSum> {
    let mut running = FuturesUnordered::new();
    let mut progress = cluster.env.begin(("counted", "files and directories"), 0);
    loop {
        running.extend(tree.queries().into_iter().map(|query| ask(cluster, tree.map.clone(), query)));
        let Some(reply) = running.next().await else { return Ok(tree.sum) };
        let (partition, page) = reply?;
        if !tree.knows(&page)
            && let Ok(newer) = cluster.map(tree.map.volume).await
        {
            tree.map = Arc::new(newer);
        }
        tree.take(partition, page)?;
        let done = tree.sum.files + tree.sum.dirs;
        progress.at(done, tree.inodes.max(done));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{KeyRange, VolumeId, tree::LinkedFile};

    fn count_of(partitions: u64) -> TreeCount {
        let partition = |n: u64| PartitionInfo {
            id: PartitionId(n),
            volume: VolumeId(1),
            ranges: vec![KeyRange::inos(n * 1000, (n + 1) * 1000)],
            members: Vec::new(),
            leader: None,
        };
        let partitions = (0..partitions).map(partition).collect();
        TreeCount::new(VolumeMap { volume: VolumeId(1), generation: 1, partitions }, 100)
    }

    fn inos(all: &[u64]) -> Vec<Ino> {
        all.iter().map(|ino| Ino(*ino)).collect()
    }

    #[test]
    fn each_partition_is_asked_for_what_it_has_and_only_one_query_at_a_time() {
        let mut tree = count_of(3);
        tree.begin(Ino(1), true).unwrap();
        let whole = |dirs: &[u64], from, files: &[u64]| TreeQuery { dirs: inos(dirs), from, files: inos(files) };
        assert_eq!(tree.queries(), [(PartitionId(0), whole(&[1], 0, &[]))]);
        assert!(tree.queries().is_empty());
        let linked = vec![LinkedFile { ino: Ino(7), bytes: 5, stored: 5 }; 2];
        let page = TreePage {
            sum: TreeSum { files: 10, dirs: 1, bytes: 100, stored: 90 },
            dirs: inos(&[3, 2]),
            from: 99,
            dirs_elsewhere: inos(&[1001]),
            files_elsewhere: inos(&[2001]),
            linked,
        };
        tree.take(PartitionId(0), page).unwrap();
        // Another partition leads back: the directory that is being counted stays the last one.
        tree.add(&inos(&[4]), &[]).unwrap();
        let asked = tree.queries();
        assert_eq!(asked[0], (PartitionId(0), whole(&[3, 4, 2], 99, &[])));
        assert_eq!(asked[1..], [(PartitionId(1), whole(&[1001], 0, &[])), (PartitionId(2), whole(&[], 0, &[2001]))]);
        for partition in 0..3 {
            tree.take(PartitionId(partition), TreePage::default()).unwrap();
        }
        assert!(tree.queries().is_empty());
        assert_eq!(tree.sum, TreeSum { files: 11, dirs: 1, bytes: 105, stored: 95 });
    }

    #[test]
    fn many_partitions_are_not_asked_all_at_once() {
        let mut tree = count_of(100);
        let dirs: Vec<u64> = (0..100).map(|n| n * 1000 + 1).collect();
        tree.add(&inos(&dirs), &[]).unwrap();
        assert_eq!((tree.queries().len(), tree.queries().len()), (ASKED_AT_ONCE, 0));
        let new = TreePage { files_elsewhere: inos(&[100_000]), ..TreePage::default() };
        assert!(tree.knows(&TreePage::default()) && !tree.knows(&new));
        tree.take(PartitionId(0), TreePage::default()).unwrap();
        assert_eq!(tree.queries().len(), 1);
    }

    #[test]
    fn an_endless_tree_ends() {
        let mut tree = count_of(1);
        let page = || TreePage { sum: TreeSum { dirs: 1 << 25, ..TreeSum::default() }, ..TreePage::default() };
        let refused = (0..100).find_map(|_| tree.take(PartitionId(0), page()).err()).unwrap();
        assert!(refused.to_string().starts_with("a directory contains itself"));
    }
}
