//! Directories whose names take a delegate long to read, or much of its memory.

use crate::{
    attributes::kill,
    cluster::{Client, Cluster, Hold, ends},
};
use fusefs_fuse_client::delegations::DelegationPace;
use fusefs_types::Ino;
use std::{
    ops::Range,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tempfile::TempDir;
use tokio::time::{Instant, sleep_until, timeout};

const PATH: &str = "d/large";
/// More than a page.
const TWO_PAGES: usize = 1_500;

/// A full directory, a mount that may get it, and the mount that has made it.
struct Filled {
    cluster: Arc<Cluster>,
    delegate: Client,
    maker: Client,
    journal: TempDir,
    dir: Ino,
}

impl Filled {
    async fn new(names: usize, memory: u64) -> Filled {
        let cluster = Cluster::new();
        *cluster.pace.lock() = DelegationPace::default();
        cluster.delegation_memory.store(memory, Ordering::Relaxed);
        let journal = cluster.delegate();
        let (delegate, maker) = (cluster.client(), cluster.client());
        maker.mkdir("d").await.unwrap();
        let dir = maker.mkdir(PATH).await.unwrap();
        // These clients acknowledge no reply, and the partition stores only so many for a session.
        for first in (0..names).step_by(10_000) {
            let client = cluster.client();
            for n in first..names.min(first + 10_000) {
                client.vfs.mknod(&client.rq(), dir, n.to_string().into(), 0o100_644, 0).await.unwrap();
            }
        }
        Filled { cluster, delegate, maker, journal, dir }
    }

    async fn remove(&self, client: &Client, names: Range<usize>) {
        for n in names {
            let rq = client.rq();
            client.vfs.unlink(&rq, self.dir, n.to_string().into()).await.unwrap();
        }
    }

    /// Removes names until the mount gets the directory, and holds its first page back for a while.
    async fn remove_during(&self, names: Range<usize>, listing: impl Future<Output = ()>) {
        self.delegate.meta.hold(Hold { read_replies: true, ..Hold::default() });
        let meanwhile = async {
            sleep_until(Instant::now() + Duration::from_millis(100)).await;
            assert!(self.cluster.is_delegated(self.dir));
            listing.await;
            self.delegate.meta.hold(Hold::default());
        };
        tokio::join!(self.remove(&self.delegate, names), meanwhile);
    }

    async fn names_left(&self) -> usize {
        self.maker.list(PATH).await.unwrap().len()
    }
}

/// Checks: PROTOCOL 68.
#[tokio::test(start_paused = true)]
async fn a_directory_of_70_000_names_is_delegated() {
    const REMOVED: usize = 1_000;
    let filled = Filled::new(70_000, 96 << 20).await;
    filled.remove(&filled.delegate, 0..REMOVED).await;
    let counts = filled.delegate.meta.take_counts();
    assert!(filled.cluster.is_delegated(filled.dir) && counts["unlink"] < 300, "{counts:?}");
    assert_eq!(filled.names_left().await, 70_000 - REMOVED);
}

/// `rm` takes a part of the names at a time, and sorts that by inode number.
#[tokio::test(start_paused = true)]
async fn a_walk_over_a_third_of_the_inodes_fetches_their_attributes_in_batches() {
    const NAMES: u64 = 3_200;
    let filled = Filled::new(NAMES as usize, 96 << 20).await;
    let client = &filled.delegate;
    let first = filled.maker.walk(&format!("{PATH}/0")).await.unwrap().ino.0;
    for n in [0, 1].into_iter().chain((3..NAMES).step_by(3)) {
        client.vfs.getattr(&client.rq(), Ino(first + n)).await.unwrap();
    }
    let rpcs = client.rpcs();
    assert!(rpcs <= NAMES / 64 + 2, "{rpcs} RPCs");
}

/// Checks: PROTOCOL 68.
#[tokio::test(start_paused = true)]
async fn a_directory_that_exceeds_the_memory_is_not_read_to_its_end() {
    const NAMES: usize = 6_000;
    let filled = Filled::new(NAMES, 128 << 10).await;
    filled.remove(&filled.delegate, 0..200).await;
    let counts = filled.delegate.meta.take_counts();
    assert_eq!(counts["unlink"], 200, "{counts:?}");
    assert!(counts["readdir"] <= 2 * counts["delegate"] && counts["delegate"] <= 3, "{counts:?}");
    assert!(!filled.cluster.is_delegated(filled.dir));
    assert_eq!(filled.names_left().await, NAMES - 200);
}

/// It takes longer than the idle time of a mount, the aftermath of a burst and the idle time of a directory.
/// Checks: PROTOCOL 68.
#[tokio::test(start_paused = true)]
async fn a_slow_listing_does_not_count_as_idle_time() {
    ends(async {
        let filled = Filled::new(TWO_PAGES, 96 << 20).await;
        filled.remove_during(0..200, sleep_until(Instant::now() + Duration::from_secs(75))).await;
        let counts = filled.delegate.meta.take_counts();
        assert_eq!((counts["delegate"], counts["unlink"]), (1, 16), "{counts:?}");
        assert_eq!(filled.names_left().await, TWO_PAGES - 200);
    })
    .await;
}

/// Checks: PROTOCOL 64.
#[tokio::test(start_paused = true)]
async fn a_recall_does_not_wait_for_the_listing() {
    ends(async {
        let filled = Filled::new(TWO_PAGES, 96 << 20).await;
        filled.remove_during(0..200, filled.remove(&filled.maker, 1_000..1_100)).await;
        assert_eq!(filled.delegate.list(PATH).await.unwrap().len(), TWO_PAGES - 300);
        assert_eq!(filled.names_left().await, TWO_PAGES - 300);
    })
    .await;
}

/// Checks: PROTOCOL 60.
#[tokio::test(start_paused = true)]
async fn a_client_that_is_killed_during_the_listing_leaves_the_directory_to_others() {
    ends(async {
        let filled = Filled::new(TWO_PAGES, 96 << 20).await;
        filled.delegate.meta.hold(Hold { read_replies: true, ..Hold::default() });
        let removal = timeout(Duration::from_millis(100), filled.remove(&filled.delegate, 0..200)).await;
        assert!(removal.is_err() && filled.cluster.is_delegated(filled.dir));
        let (next, _journal) = kill(&filled.cluster, &filled.delegate, &filled.journal);
        next.vfs.resumed();
        assert_eq!(filled.names_left().await, TWO_PAGES - 16);
        filled.remove(&next, 16..200).await;
        assert_eq!(filled.names_left().await, TWO_PAGES - 200);
    })
    .await;
}
