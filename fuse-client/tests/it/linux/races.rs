//! The known races between two mounts and their kernels. Machine `a` has the stale caches.

use super::{Linux, Options, sleep_ms};
use crate::{
    cluster::{Client, Cluster, ends},
    rng::{Random, seeds},
};
use fusefs_fuse_client::vfs::Change;
use fusefs_types::{
    FsError, FsResult,
    lock::LockOp,
    ops::{RenameMode, SetTime},
};
use futures::future::join_all;
use libc::{O_APPEND, O_RDONLY, O_RDWR, O_TRUNC, O_WRONLY};
use std::{cell::Cell, process::Command, sync::Arc, time::Duration};

const SEEDS: u64 = 100;
/// Longer than the validities.
const EXPIRY_MS: usize = 1100;

/// Each planted bug removes one mend, and this scenario must fail then.
const MENDS: &[(&str, &str)] = &[
    ("size-before-pages", "a_dirty_mapping_stores_no_padding_over_an_append"),
    ("size-before-pages", "a_copy_beside_a_stat_reads_no_padding"),
    ("forgets-padding", "a_growth_without_a_refresh_stores_no_padding"),
    ("unordered-short-reads", "concurrent_reads_beyond_a_foreign_truncation_end_with_the_file"),
    ("reads-pass-truncations", "a_follower_of_local_truncations_reads_no_zeroes"),
    ("shared-logs-expire", "a_follower_of_two_lasting_appenders_reads_each_record_once"),
    ("own-commits-look-foreign", "a_file_that_one_mount_writes_and_reads_stays_cached"),
    ("opens-refresh-nothing", "a_copy_after_an_open_or_a_lock_is_current"),
    ("locks-refresh-nothing", "a_copy_after_an_open_or_a_lock_is_current"),
    ("handovers-keep-sizes", "a_lock_file_hands_over_sizes_and_names"),
    ("handovers-keep-names", "a_lock_file_hands_over_sizes_and_names"),
    ("keeps-restamped-pages", "a_change_that_keeps_size_and_mtime_is_seen"),
    ("stores-padding", "a_mapping_does_not_extend_a_truncated_file"),
    ("misplaced-appends", "an_append_after_a_truncation_is_not_cached_at_the_old_end"),
    ("keeps-padding", "a_follower_of_local_appends_reads_no_padding"),
    ("reads-pass-writes", "a_follower_of_local_appends_reads_no_padding"),
    ("caches-shared-files", "a_reader_beside_a_local_writer_gets_the_foreign_size"),
    ("cached-appends", "a_reader_beside_a_local_writer_gets_the_foreign_size"),
    ("opens-by-number", "no_write_reaches_a_file_that_was_renamed_away"),
    ("keeps-moved-files", "no_write_reaches_a_file_that_was_renamed_away"),
    ("no-grace", "no_write_reaches_a_file_that_was_renamed_away"),
    ("restarts-forget-names", "no_write_reaches_a_file_that_was_renamed_away"),
    ("ignores-pauses", "no_write_reaches_such_a_file_after_a_pause"),
    ("trusts-all-links", "no_write_reaches_a_file_by_a_removed_link"),
    ("moved-files-look-linked", "only_one_mount_claims_a_job"),
    ("keeps-misplaced-names", "a_rename_by_a_cached_name_shows_what_it_has_moved"),
    ("retries-hold-nothing", "a_file_that_keeps_being_replaced_can_be_opened"),
    ("keeps-moved-directories", "a_directory_that_was_moved_can_be_moved"),
    ("trusts-removed-directories", "a_directory_that_was_made_again_is_found"),
    ("retries-only-known-calls", "calls_on_names_reach_a_directory_that_was_made_again"),
    ("retries-only-creates", "calls_on_names_reach_a_directory_that_was_made_again"),
    ("recalls-under-the-rename-lock", "a_rename_that_waits_for_a_delegate_delays_no_other"),
];

struct World {
    cluster: Arc<Cluster>,
    a: Arc<Linux>,
    b: Arc<Linux>,
    /// A mount without a kernel.
    plain: Client,
}

impl World {
    /// What a new mount reads.
    async fn stored(&self, path: &str) -> FsResult<Vec<u8>> {
        self.cluster.client().get(path).await
    }
}

fn run_with(restrict: impl Fn(&mut Options), scenario: impl AsyncFn(&World) -> FsResult<()>) {
    for seed in seeds(SEEDS) {
        let (maps_direct, hides_pids) = (seed % 2 == 1, seed % 4 >= 2);
        let mut options = Options { maps_direct, hides_pids, expires_names: true, validity: Duration::from_secs(1) };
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
            ends(scenario(&World { plain: cluster.client(), cluster, a, b })).await
        });
        assert_eq!(result, Ok(()), "seed {seed}");
    }
}

fn run(scenario: impl AsyncFn(&World) -> FsResult<()>) {
    run_with(|_| {}, scenario);
}

fn assert_no_zeroes(bytes: &[u8]) {
    assert_eq!(bytes.iter().filter(|byte| **byte == 0).count(), 0, "zeroes among {} bytes", bytes.len());
}

#[test]
fn each_scenario_fails_without_its_mend() {
    let is_found = |bug: &str, test: &str| {
        let mut command = Command::new(std::env::current_exe().unwrap());
        let output = command.args(["--exact", &format!("linux::races::{test}")]).env("FUSEFS_PLANT", bug).output();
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

/// Machine `a` has cached the name `f`, and `b` renames that file to `kept`.
async fn rename_away(w: &World) -> FsResult<()> {
    w.b.write_file(1, "f", 0, b"old").await?;
    w.a.read_file(1, "f").await?;
    w.b.rename(1, "f", "kept").await
}

#[test]
fn no_write_reaches_a_file_that_was_renamed_away() {
    run(async |w: &World| {
        rename_away(w).await?;
        if w.a.draw(3) == 0 {
            w.a.restart();
        }
        let look = async {
            match w.a.draw(3) {
                0 => w.a.stat(1, "kept").await.map(drop),
                1 => w.a.list_root(1).await,
                _ => Ok(()),
            }
        };
        let write = |thread: u32| async move {
            sleep_ms(w.a.draw(3) * w.a.draw(20)).await;
            w.a.write_file(thread, "f", O_TRUNC, b"new").await
        };
        let (looked, written) = tokio::join!(look, join_all((2..3 + w.a.draw(3) as u32).map(write)));
        assert_eq!(w.stored("kept").await?, b"old");
        assert_eq!(w.stored("f").await?, b"new");
        written.into_iter().chain([looked]).collect()
    });
}

#[test]
fn no_write_reaches_such_a_file_after_a_pause() {
    run(async |w: &World| {
        rename_away(w).await?;
        let ((), looked, written) =
            tokio::join!(w.a.pause(1200), w.a.stat(1, "kept"), w.a.write_file(2, "f", O_TRUNC, b"new"));
        assert_eq!(w.stored("kept").await?, b"old");
        looked.and(written)
    });
}

#[test]
fn no_write_reaches_a_file_by_a_removed_link() {
    run(async |w: &World| {
        w.b.write_file(1, "f", 0, b"old").await?;
        w.b.link(1, "f", "backup").await?;
        let first = w.a.draw(2);
        for name in ["f", "backup", "f"].into_iter().skip(first).take(2) {
            w.a.stat(1, name).await?;
        }
        w.b.remove(1, "f").await?;
        w.a.write_file(1, "f", O_TRUNC, b"new").await?;
        assert_eq!((w.stored("backup").await?, w.stored("f").await?), (b"old".to_vec(), b"new".to_vec()));
        Ok(())
    });
}

#[test]
fn only_one_mount_claims_a_job() {
    run(async |w: &World| {
        rename_away(w).await?;
        assert_eq!(w.a.rename(1, "f", "kept").await, Err(FsError::NotFound));
        Ok(())
    });
}

#[test]
fn a_rename_by_a_cached_name_shows_what_it_has_moved() {
    run(async |w: &World| {
        rename_away(w).await?;
        w.b.write_file(1, "f", 0, b"the second").await?;
        w.a.rename(1, "f", "mine").await?;
        assert_eq!(w.a.stat(1, "mine").await?, 10);
        Ok(())
    });
}

/// The client cannot hold a file for the retry of thread 0.
#[test]
fn a_file_that_keeps_being_replaced_can_be_opened() {
    let scenario = async |w: &World| {
        let versions = ["f", "1", "2", "3", "4", "5"];
        for name in versions {
            w.plain.put(name, b"whole").await?;
        }
        w.a.read_file(1, "f").await?;
        let replace = async {
            for name in &versions[1..] {
                w.plain.rename(name, "f", RenameMode::Replace).await?;
                sleep_ms(w.b.draw(15)).await;
            }
            FsResult::Ok(())
        };
        let read = async {
            for _ in 0..4 {
                assert_eq!(w.a.read_file(1, "f").await?, b"whole");
            }
            FsResult::Ok(())
        };
        tokio::try_join!(replace, read).map(drop)
    };
    run_with(|options| options.hides_pids = false, scenario);
}

#[test]
fn a_directory_that_was_moved_can_be_moved() {
    run(async |w: &World| {
        for dir in ["new", "work", "done", "new/job"] {
            w.a.mkdir(1, dir).await?;
        }
        w.b.rename(1, "new/job", "work/job").await?;
        w.a.rename(1, "work/job", "done/job").await
    });
}

/// The client cannot tell that thread 0 renames.
#[test]
fn a_rename_that_waits_for_a_delegate_delays_no_other() {
    let scenario = async |w: &World| {
        for dir in ["x", "y"] {
            w.a.mkdir(1, dir).await?;
            w.a.write_file(1, &format!("{dir}/f"), 0, b"job").await?;
        }
        let (_journal, delegate) = (w.cluster.delegate(), w.cluster.client());
        delegate.mkdir("d").await?;
        let held = delegate.mkdir("d/e").await?;
        delegate.create("d/e/own").await?;
        w.a.stat(1, "d/e").await?;
        assert!(w.cluster.is_delegated(held));
        delegate.meta.cut(true);
        let other = async {
            sleep_ms(200).await;
            let renamed = tokio::time::timeout(Duration::from_secs(1), w.a.rename(2, "y/f", "g")).await;
            delegate.meta.cut(false);
            renamed.expect("the other rename waits too")
        };
        tokio::try_join!(w.a.rename(1, "x/f", "d/e/f"), other).map(drop)
    };
    run_with(|options| options.hides_pids = false, scenario);
}

#[test]
fn calls_on_names_reach_a_directory_that_was_made_again() {
    run(async |w: &World| {
        let dirs = &["d", "d/e"][..1 + w.a.draw(2)];
        let innermost = dirs[dirs.len() - 1];
        let (theirs, ours) = (&format!("{innermost}/theirs"), &format!("{innermost}/ours"));
        w.a.write_file(1, "own", 0, b"own").await?;
        for dir in dirs {
            w.b.mkdir(1, dir).await?;
        }
        w.a.stat(1, innermost).await?;
        for dir in dirs.iter().rev() {
            w.b.remove(1, dir).await?;
        }
        for dir in dirs {
            w.b.mkdir(1, dir).await?;
        }
        w.b.write_file(1, theirs, 0, b"new").await?;
        match w.a.draw(7) {
            0 => assert_eq!(w.a.stat(1, theirs).await?, 3),
            1 => assert_eq!(w.a.read_file(1, theirs).await?, b"new"),
            2 => w.a.remove(1, theirs).await?,
            3 => w.a.rename(1, theirs, "taken").await?,
            4 => w.a.rename(1, "own", ours).await?,
            5 => w.a.link(1, "own", ours).await?,
            _ => {
                let error = w.a.mkdir(1, theirs).await.expect_err("the name exists");
                assert!(error == FsError::Exists || w.a.options.hides_pids, "{error}");
                assert_eq!(w.a.stat(1, theirs).await?, 3);
            }
        }
        Ok(())
    });
}

#[test]
fn a_directory_that_was_made_again_is_found() {
    run(async |w: &World| {
        let dirs = &["d", "d/e"][..1 + w.a.draw(2)];
        let (innermost, has_file) = (dirs[dirs.len() - 1], w.a.draw(2) == 0);
        let path = &format!("{innermost}/f");
        for dir in dirs {
            w.b.mkdir(1, dir).await?;
        }
        let working_directory = w.a.enter(2, innermost).await?;
        if has_file {
            w.b.write_file(1, path, 0, b"old").await?;
            w.a.stat(1, path).await?;
            w.b.remove(1, path).await?;
        }
        for dir in dirs.iter().rev() {
            w.b.remove(1, dir).await?;
        }
        for dir in dirs {
            w.b.mkdir(1, dir).await?;
        }
        if w.a.draw(2) == 0 {
            w.a.mkdir(1, &format!("{innermost}/sub")).await?;
        }
        w.a.write_file(1, path, O_TRUNC, b"new").await?;
        assert_eq!(w.stored(path).await?, b"new");
        for _ in 0..2 {
            assert_eq!(w.a.access_at(2, &working_directory, "other").await, Err(FsError::NotFound));
        }
        Ok(())
    });
}
