//! The known races between two mounts and their kernels. Machine `a` has the stale caches.

use super::{Linux, Options, sleep_ms};
use crate::{
    cluster::{Client, Cluster, ends},
    rng::{Random, seeds},
};
use fusefs_fuse_client::vfs::Change;
use fusefs_types::{FsError, FsResult, lock::LockOp, ops::SetTime};
use libc::{O_APPEND, O_RDONLY, O_RDWR, O_TRUNC, O_WRONLY};
use std::{cell::Cell, process::Command, sync::Arc, time::Duration};

const SEEDS: u64 = 100;
/// Longer than the validities.
const EXPIRY_MS: usize = 1100;

/// Each injected bug removes one fix, and this scenario must fail then.
const MENDS: &[(&str, &str)] = &[
    ("size-before-pages", "races::a_dirty_mapping_stores_no_padding_over_an_append"),
    ("size-before-pages", "races::a_copy_beside_a_stat_reads_no_padding"),
    ("forgets-padding", "races::a_growth_without_a_refresh_stores_no_padding"),
    ("unordered-short-reads", "races::concurrent_reads_beyond_a_foreign_truncation_end_with_the_file"),
    ("reads-pass-truncations", "races::a_follower_of_local_truncations_reads_no_zeroes"),
    ("own-commits-look-foreign", "races::a_file_that_one_mount_writes_and_reads_stays_cached"),
    ("opens-refresh-nothing", "races::a_copy_after_an_open_or_a_lock_is_current"),
    ("locks-refresh-nothing", "races::a_copy_after_an_open_or_a_lock_is_current"),
    ("handovers-keep-sizes", "races::a_lock_file_hands_over_sizes_and_names"),
    ("keeps-restamped-pages", "races::a_change_that_keeps_size_and_mtime_is_seen"),
    ("stores-padding", "races::a_mapping_does_not_extend_a_truncated_file"),
    ("misplaced-appends", "races::an_append_after_a_truncation_is_not_cached_at_the_old_end"),
    ("keeps-padding", "races::a_follower_of_local_appends_reads_no_padding"),
    ("reads-pass-writes", "races::a_follower_of_local_appends_reads_no_padding"),
    ("caches-shared-files", "races::a_reader_beside_a_local_writer_gets_the_foreign_size"),
    ("cached-appends", "races::a_reader_beside_a_local_writer_gets_the_foreign_size"),
    ("trusts-unleased-names", "name_races::a_busy_path_follows_the_renames_of_both_mounts"),
    ("moves-validities", "name_races::a_busy_path_follows_the_renames_of_both_mounts"),
    ("moved-files-look-linked", "name_races::only_one_mount_claims_a_job"),
    ("refuses-only-revalidations", "name_races::only_one_mount_claims_a_job"),
    ("retries-hold-nothing", "name_races::a_file_that_keeps_being_replaced_can_be_opened"),
    ("keeps-moved-directories", "name_races::a_directory_that_was_moved_can_be_moved"),
    ("restarts-forget-names", "name_races::a_directory_that_was_moved_can_be_moved"),
    ("recalls-under-the-rename-lock", "name_races::a_rename_that_waits_for_a_delegate_delays_no_other"),
];

pub(super) struct World {
    pub cluster: Arc<Cluster>,
    pub a: Arc<Linux>,
    pub b: Arc<Linux>,
    /// A mount without a kernel.
    pub plain: Client,
}

impl World {
    /// What a new mount reads.
    pub async fn stored(&self, path: &str) -> FsResult<Vec<u8>> {
        self.cluster.client().get(path).await
    }
}

pub(super) fn run_with(restrict: impl Fn(&mut Options), scenario: impl AsyncFn(&World) -> FsResult<()>) {
    for seed in seeds(SEEDS) {
        let (maps_direct, hides_pids) = (seed % 2 == 1, seed % 4 >= 2);
        let mut options = Options { maps_direct, hides_pids, validity: Duration::from_secs(1) };
        restrict(&mut options);
        println!("seed {seed}: {options:?}");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        let result = runtime.block_on(async {
            let cluster = Cluster::new();
            cluster.raise();
            cluster.clock.advance_ms(100_000);
            cluster.clock.follow_runtime();
            *cluster.latency.lock() = Some(Random::new(4 * seed));
            let [a, b] = [1, 2].map(|n| Linux::mount(&cluster, options, 4 * seed + n));
            ends(scenario(&World { plain: cluster.client_with(|s| s.exact_names = true), cluster, a, b })).await
        });
        assert_eq!(result, Ok(()), "seed {seed}");
    }
}

pub(super) fn run(scenario: impl AsyncFn(&World) -> FsResult<()>) {
    run_with(|_| {}, scenario);
}

fn assert_no_zeroes(bytes: &[u8]) {
    assert_eq!(bytes.iter().filter(|byte| **byte == 0).count(), 0, "zeroes among {} bytes", bytes.len());
}

#[test]
fn each_scenario_fails_without_its_mend() {
    let is_found = |bug: &str, test: &str| {
        let mut command = Command::new(std::env::current_exe().unwrap());
        let output = command.args(["--exact", &format!("linux::{test}")]).env("FUSEFS_PLANT", bug).output();
        String::from_utf8_lossy(&output.unwrap().stdout).contains("0 passed; 1 failed")
    };
    let missed: Vec<_> = MENDS.iter().filter(|(bug, test)| !is_found(bug, test)).collect();
    assert!(missed.is_empty(), "{missed:?}");
}

#[test]
fn a_dirty_mapping_stores_no_padding_over_an_append() {
    run(async |w: &World| {
        w.a.write_file(1, "f", 0, &[b'a'; 100]).await?;
        let file = w.a.open(1, "f", O_RDWR).await?;
        w.a.fstat(&file).await?;
        w.a.store(&file, 0, b'!').await?;
        w.b.write_file(1, "f", O_APPEND, &[b'b'; 100]).await?;
        sleep_ms(EXPIRY_MS).await;
        if w.a.draw(3) == 0 {
            w.a.restart();
        }
        match w.a.draw(5) {
            0 => _ = w.a.fstat(&file).await?,
            1 => _ = w.a.stat(2, "f").await?,
            2 => _ = w.a.read_file(2, "f").await?,
            3 => w.a.link(2, "f", "g").await?,
            _ => w.a.list_root(2).await?,
        }
        w.a.close(file).await?;
        assert_eq!(w.stored("f").await?, [&b"!"[..], &[b'a'; 99], &[b'b'; 100]].concat());
        Ok(())
    });
}

#[test]
fn a_growth_without_a_refresh_stores_no_padding() {
    run(async |w: &World| {
        w.a.write_file(1, "f", 0, &[b'a'; 100]).await?;
        let file = w.a.open(1, "f", O_RDWR).await?;
        w.a.fstat(&file).await?;
        w.a.store(&file, 0, b'!').await?;
        w.b.write_file(1, "f", O_APPEND, &[b'b'; 100]).await?;
        let mut want = [&b"!"[..], &[b'a'; 99], &[b'b'; 100]].concat();
        match w.a.draw(3) {
            0 => {
                w.plain.set("f", Change { mode: Some(0o600), ..Change::default() }).await?;
                sleep_ms(EXPIRY_MS).await;
                assert_eq!(w.a.fstat(&file).await?, 200);
            }
            1 => {
                w.a.truncate(&file, 300).await?;
                want.resize(300, 0);
            }
            _ => {
                w.a.write(&file, 5000, b"c").await?;
                want.resize(5000, 0);
                want.push(b'c');
            }
        }
        w.a.close(file).await?;
        assert!(w.stored("f").await? == want, "wrong bytes are stored");
        Ok(())
    });
}

#[test]
fn concurrent_reads_beyond_a_foreign_truncation_end_with_the_file() {
    run(async |w: &World| {
        w.plain.put("f", &[b'x'; 20_000]).await?;
        let file = w.a.open(1, "f", O_RDONLY).await?;
        w.plain.truncate("f", 100).await?;
        w.a.flock(&file, LockOp::Read).await?;
        let (head, tail) = tokio::try_join!(w.a.copy(&file, 0), w.a.copy(&file, 8192))?;
        assert_eq!((head.len(), tail.len()), (100, 0));
        Ok(())
    });
}

#[test]
fn a_follower_of_two_lasting_appenders_reads_each_record_once() {
    run(async |w: &World| {
        w.plain.put("log", b"").await?;
        let log = w.a.open(1, "log", O_WRONLY | O_APPEND).await?;
        // Only a commit that finds the end elsewhere reveals the other appender.
        w.a.write(&log, 0, b"first;").await?;
        w.b.write_file(1, "log", O_APPEND, b"second;").await?;
        w.a.fsync(&log).await?;
        let (follower, mut seen) = (w.a.open(2, "log", O_RDONLY).await?, Vec::new());
        for round in 0..8 {
            w.a.write(&log, 0, format!("a{round};").as_bytes()).await?;
            seen.extend(w.a.read(&follower, seen.len() as u64).await?);
            w.b.write_file(1, "log", O_APPEND, format!("b{round};").as_bytes()).await?;
            sleep_ms(2000).await;
        }
        w.a.close(log).await?;
        seen.extend(w.a.read(&follower, seen.len() as u64).await?);
        assert_eq!(seen.escape_ascii().to_string(), w.stored("log").await?.escape_ascii().to_string());
        Ok(())
    });
}

#[test]
fn a_file_that_one_mount_writes_and_reads_stays_cached() {
    run(async |w: &World| {
        w.a.write_file(1, "f", 0, b"head").await?;
        let writer = w.a.open(1, "f", O_WRONLY).await?;
        for round in 1..6 {
            w.a.write(&writer, 100 * round, b"more").await?;
            let ((), reader) = tokio::try_join!(w.a.fsync(&writer), w.a.open(2, "f", O_RDONLY))?;
            assert!(!reader.is_direct(), "round {round}");
            w.a.close(reader).await?;
        }
        Ok(())
    });
}

#[test]
fn a_copy_beside_a_stat_reads_no_padding() {
    run(async |w: &World| {
        w.plain.put("log", &[b'a'; 9000]).await?;
        let log = &w.a.open(1, "log", O_RDONLY).await?;
        for _ in 0..4 {
            w.a.copy(log, 8192).await?;
            w.b.write_file(1, "log", O_APPEND, b"line\n").await?;
            sleep_ms(EXPIRY_MS).await;
            let copy = |from: u64| async move {
                sleep_ms(w.a.draw(8)).await;
                w.a.copy(log, from).await.map(|copied| assert_no_zeroes(&copied))
            };
            tokio::try_join!(w.a.fstat(log), copy(0), copy(8192), copy(8192))?;
            w.b.write_file(1, "log", 0, b"A").await?;
            w.a.close(w.a.open(2, "log", O_RDONLY).await?).await?;
        }
        Ok(())
    });
}

#[test]
fn a_copy_after_an_open_or_a_lock_is_current() {
    run(async |w: &World| {
        w.plain.put("f", b"old").await?;
        let (held, by_lock) = (w.a.open(1, "f", O_RDONLY).await?, w.a.draw(2) == 0);
        for (letter, size) in (b'a'..).zip([100, 9000, 5000, 5000, 9001]) {
            let want = vec![letter; size];
            w.b.write_file(1, "f", O_TRUNC, &want).await?;
            let copied = if by_lock {
                w.a.flock(&held, LockOp::Read).await?;
                w.a.copy(&held, 0).await?
            } else {
                w.a.copy(&w.a.open(2, "f", O_RDONLY).await?, 0).await?
            };
            assert!(copied == want, "{} of {size} bytes", copied.len());
        }
        Ok(())
    });
}

#[test]
fn a_lock_file_hands_over_sizes_and_names() {
    run(async |w: &World| {
        for name in ["lock", "f", "flag"] {
            w.plain.put(name, b"old;").await?;
        }
        let (ours, theirs) = (w.a.open(1, "lock", O_RDONLY).await?, w.b.open(1, "lock", O_RDONLY).await?);
        let file = w.a.open(1, "f", O_RDONLY).await?;
        w.b.flock(&theirs, LockOp::Write).await?;
        w.a.copy(&file, 0).await?;
        w.a.stat(1, "flag").await?;
        w.b.write_file(1, "f", O_APPEND, b"new;").await?;
        w.b.remove(1, "flag").await?;
        w.b.flock(&theirs, LockOp::Unlock).await?;
        w.a.flock(&ours, LockOp::Write).await?;
        assert_eq!(w.a.copy(&file, 0).await?, b"old;new;");
        assert_eq!(w.a.stat(1, "flag").await, Err(FsError::NotFound));
        Ok(())
    });
}

#[test]
fn a_change_that_keeps_size_and_mtime_is_seen() {
    run(async |w: &World| {
        w.plain.put("f", b"old").await?;
        let (mtime, file) = (w.plain.walk("f").await?.mtime, w.a.open(1, "f", O_RDONLY).await?);
        w.a.read(&file, 0).await?;
        w.plain.put("f", b"new").await?;
        w.plain.set("f", Change { mtime: Some(SetTime::At(mtime)), ..Change::default() }).await?;
        sleep_ms(EXPIRY_MS).await;
        w.a.fstat(&file).await?;
        sleep_ms(50).await; // the pages are dropped in the background
        assert_eq!(w.a.read(&file, 0).await?, b"new");
        Ok(())
    });
}

#[test]
fn a_mapping_does_not_extend_a_truncated_file() {
    run(async |w: &World| {
        w.plain.put("f", &[0; 9000]).await?;
        let file = w.a.open(1, "f", O_RDWR).await?;
        w.a.store(&file, 2, b'!').await?;
        if w.a.draw(2) == 0 {
            w.a.restart(); // the next client does not know which zeroes were read
        }
        w.plain.truncate("f", 3).await?;
        w.a.flock(&file, LockOp::Write).await?;
        w.a.close(file).await?;
        assert_eq!(w.stored("f").await?, b"\0\0!");
        Ok(())
    });
}

#[test]
fn an_append_after_a_truncation_is_not_cached_at_the_old_end() {
    run(async |w: &World| {
        w.plain.put("f", &[b'o'; 9392]).await?;
        let _cached_reader = w.a.open(1, "f", O_RDONLY).await?;
        let file = w.a.open(1, "f", O_RDWR | O_APPEND).await?;
        w.plain.truncate("f", 7027).await?;
        w.a.flock(&file, LockOp::Write).await?;
        let added: Vec<u8> = (0..20_000).map(|n| (n % 251) as u8).collect();
        w.a.write(&file, 0, &added).await?;
        w.a.store(&file, 15_000, b'!').await?;
        w.a.close(file).await?;
        let mut want = [&[b'o'; 7027][..], &added[..]].concat();
        want[15_000] = b'!';
        assert!(w.stored("f").await? == want, "wrong bytes are stored");
        Ok(())
    });
}

#[test]
fn a_follower_of_local_appends_reads_no_padding() {
    run(async |w: &World| {
        w.plain.put("log", b"head").await?;
        let (follower, is_over) = (w.a.open(1, "log", O_RDONLY).await?, Cell::new(false));
        let log = w.a.open(2, "log", O_WRONLY | O_APPEND).await?;
        let append = async {
            for _ in 0..20 {
                w.a.write(&log, 0, &[b'x'; 300]).await?;
                w.a.schedule().await;
            }
            is_over.set(true);
            FsResult::Ok(())
        };
        let follow = async {
            while !is_over.get() {
                assert_no_zeroes(&w.a.copy(&follower, 0).await?);
                w.a.schedule().await;
            }
            FsResult::Ok(())
        };
        tokio::try_join!(append, follow)?;
        assert_eq!(w.a.read(&follower, 0).await?.len(), 6004);
        Ok(())
    });
}

#[test]
fn a_follower_of_local_truncations_reads_no_zeroes() {
    run(async |w: &World| {
        w.plain.put("log", b"head").await?;
        let follower = w.a.open(1, "log", O_RDONLY).await?;
        let log = w.a.open(2, "log", O_WRONLY | O_APPEND).await?;
        for _ in 0..6 {
            w.a.write(&log, 0, &[b'x'; 300]).await?;
            let follow = async {
                sleep_ms(w.a.draw(8)).await;
                w.a.read(&follower, 0).await
            };
            assert_no_zeroes(&tokio::try_join!(w.a.truncate(&log, 0), follow)?.1);
        }
        Ok(())
    });
}

/// Older kernels cannot open the reader direct, and can show the old size for a moment.
#[test]
fn a_reader_beside_a_local_writer_gets_the_foreign_size() {
    let scenario = async |w: &World| {
        w.plain.put("f", &[b'x'; 9000]).await?;
        let (writer, is_over) = (w.a.open(1, "f", O_WRONLY).await?, Cell::new(false));
        let rewrite = async {
            while !is_over.get() {
                w.a.write(&writer, 0, b"x").await?;
            }
            FsResult::Ok(())
        };
        let read = async {
            for size in [5000, 9000, 5000, 9000, 5000] {
                w.plain.truncate("f", size).await?;
                assert_eq!(w.a.read_file(2, "f").await?.len() as u64, size);
            }
            is_over.set(true);
            FsResult::Ok(())
        };
        tokio::try_join!(rewrite, read).map(drop)
    };
    run_with(|options| options.maps_direct = true, scenario);
}
