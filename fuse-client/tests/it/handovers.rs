//! What it costs to check many files after a lock has come from another mount, as a PHP page does after it has locked
//! its session file.

use crate::cluster::{Client, Cluster, Hold, NOT_FOUND, ends};
use fusefs_fuse_client::vfs::{Change, VfsLock};
use fusefs_types::{
    Attr, FsResult, Ino,
    lock::{LOCK_END, LockOp},
};
use std::{sync::Arc, time::Duration};
use tempfile::TempDir;

const PAGE_FILES: usize = 300;
const PAGE_RPCS_MAX: u64 = 20;
const DIRECTORIES: usize = 20;

/// Two web servers with the same files.
struct Site {
    cluster: Arc<Cluster>,
    /// Its RPCs are counted. It may hold delegations.
    here: Client,
    other: Client,
    session: Ino,
    files: Vec<Ino>,
    _journal: TempDir,
}

impl Site {
    async fn new(count: usize) -> Site {
        let cluster = Cluster::new();
        let journal = cluster.delegate();
        let (here, other) = (cluster.client(), cluster.client());
        let session = other.put("session", b"s").await.unwrap();
        other.mkdir("site").await.unwrap();
        let (mut dirs, mut files) = (Vec::new(), Vec::new());
        for n in 0..DIRECTORIES {
            dirs.push(other.mkdir(&format!("site/{n}")).await.unwrap());
        }
        for n in 0..count {
            let made = other.vfs.mknod(&other.rq(), dirs[n % DIRECTORIES], n.to_string().into(), 0o100_644, 0).await;
            files.push(made.unwrap().attr.ino);
        }
        Site { cluster, here, other, session, files, _journal: journal }
    }

    /// The other server locks the session file, and then this one.
    async fn hand_over(&self) {
        for client in [&self.other, &self.here] {
            for op in [LockOp::Write, LockOp::Unlock] {
                self.cluster.clock.advance_ms(2);
                let lock = VfsLock { owner: 1, start: 0, end: LOCK_END, op, pid: 42 };
                client.vfs.setlk(&client.rq(), self.session, 0, lock, true, false).await.unwrap();
            }
        }
    }

    /// The RPCs of a page that checks these files by their paths, beyond one for the lease on each directory, and the
    /// modes that it sees.
    async fn page(&self, files: &[usize]) -> (u64, Vec<u16>) {
        self.here.rpcs();
        self.hand_over().await;
        self.here.get("session").await.unwrap();
        let mut modes = Vec::new();
        for n in files {
            modes.push(self.here.walk(&format!("site/{}/{n}", n % DIRECTORIES)).await.unwrap().mode);
        }
        let counts = self.here.meta.take_counts();
        let leases = counts.get("lookup").map_or(0, |lookups| (DIRECTORIES as u64).min(*lookups));
        (counts.values().sum::<u64>() - leases, modes)
    }

    async fn stat(&self, ino: Ino) -> FsResult<Attr> {
        Ok(self.here.vfs.getattr(&self.here.rq(), ino).await?.0)
    }

    /// Has this server learn an order of inodes, and invalidates them again.
    async fn learn(&self, order: &[Ino]) {
        self.hand_over().await;
        for ino in order {
            self.stat(*ino).await.unwrap();
        }
        self.hand_over().await;
        self.here.rpcs();
    }
}

async fn chmod(client: &Client, ino: Ino, mode: u16) {
    client.vfs.setattr(&client.rq(), ino, Change { mode: Some(mode), ..Change::default() }).await.unwrap();
}

/// Checks that a page is cheap after `learning` earlier ones, and still sees what the lock's last holder has changed.
async fn check_page(site: &Site, files: &[usize], learning: usize) {
    for _ in 0..learning {
        site.page(files).await;
        site.cluster.clock.advance_ms(25);
    }
    for (changed, mode) in [(7, 0o600), (150, 0o640), (299, 0o755)] {
        chmod(&site.other, site.files[files[changed]], mode).await;
        let (rpcs, modes) = site.page(files).await;
        println!("{rpcs} RPCs for {} files", files.len());
        assert_eq!(modes[changed], mode);
        assert!(rpcs <= PAGE_RPCS_MAX, "{rpcs} RPCs");
    }
}

/// Checks: PROTOCOL 38.
#[tokio::test(start_paused = true)]
async fn a_page_of_consecutive_files_costs_few_rpcs_after_a_handover() {
    let files: Vec<usize> = (0..PAGE_FILES).collect();
    check_page(&Site::new(PAGE_FILES).await, &files, 2).await;
}

/// The first page looks the names up, and the second one shows their order and takes leases.
/// Checks: PROTOCOL 38.
#[tokio::test(start_paused = true)]
async fn a_page_of_scattered_files_costs_few_rpcs_after_a_handover() {
    const FILES: usize = 10_000;
    let files: Vec<usize> = (0..PAGE_FILES).map(|n| n * 7_919 % FILES).collect();
    check_page(&Site::new(FILES).await, &files, 2).await;
}

/// Checks: PROTOCOL 38.
#[tokio::test(start_paused = true)]
async fn a_batch_that_was_read_before_a_second_handover_is_not_used_after_it() {
    ends(async {
        let site = Site::new(10).await;
        let (first, second) = (site.files[8], site.files[2]);
        site.learn(&[first, second]).await;
        site.here.meta.hold(Hold { read_replies: true, ..Hold::default() });
        let overtake = async {
            tokio::time::sleep_until(tokio::time::Instant::now() + Duration::from_millis(1)).await;
            assert_eq!(site.here.meta.take_counts().get("getattrs"), Some(&1));
            chmod(&site.other, second, 0o600).await;
            site.hand_over().await;
            site.here.meta.hold(Hold::default());
        };
        tokio::join!(site.stat(first), overtake).0.unwrap();
        assert_eq!(site.stat(second).await.unwrap().mode, 0o600);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_removed_file_is_gone_and_does_not_spoil_its_batch() {
    let site = Site::new(10).await;
    let order = [8, 2, 6, 4].map(|n| site.files[n]);
    site.learn(&order).await;
    site.other.unlink("site/2/2").await.unwrap();
    site.hand_over().await;
    site.here.rpcs();
    for n in [0, 2, 3] {
        site.stat(order[n]).await.unwrap();
    }
    assert_eq!(site.here.rpcs(), 1);
    assert_eq!(site.here.walk("site/2/2").await, Err(NOT_FOUND));
}

#[tokio::test(start_paused = true)]
async fn a_batch_undoes_no_uncommitted_change_and_waits_for_none() {
    ends(async {
        let site = Site::new(10).await;
        let here = &site.here;
        here.mkdir("site/0/own").await.unwrap();
        let own = here.put("site/0/own/new", b"new").await.unwrap();
        let (written, fh) = here.open("site/2/2", libc::O_WRONLY).await.unwrap();
        here.pwrite(written, fh, 0, b"dirty", 0).await.unwrap();
        site.learn(&[site.files[8], own, written, site.files[5]]).await;
        chmod(here, own, 0o600).await;
        site.stat(site.files[8]).await.unwrap();
        assert_eq!((site.stat(own).await.unwrap().mode, site.stat(written).await.unwrap().size), (0o600, 5));
        site.stat(site.files[5]).await.unwrap();
        let counts = here.meta.take_counts();
        assert_eq!(counts.keys().copied().collect::<Vec<_>>(), ["getattrs"], "{counts:?}");
    })
    .await;
}
