//! The races between the names of two mounts. Machine `a` has the stale caches.

use super::{
    Linux,
    races::{World, run, run_with},
    sleep_ms,
};
use fusefs_types::{FsError, FsResult, ops::RenameMode};
use futures::future::join_all;
use libc::O_TRUNC;
use std::time::Duration;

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
        for job in ["0", "1", "2", "3"] {
            w.plain.put(job, b"job").await?;
            let claim = async |linux: &Linux| {
                sleep_ms(linux.draw(10)).await;
                linux.rename(1, job, "taken").await
            };
            let (first, second) = tokio::join!(claim(&w.a), claim(&w.b));
            assert!(first.is_ok() != second.is_ok(), "{first:?} and {second:?}");
            assert_eq!(first.and(second), Err(FsError::NotFound));
        }
        Ok(())
    });
}

/// Checks: PROTOCOL 57.
#[test]
fn a_busy_path_follows_the_renames_of_both_mounts() {
    run(async |w: &World| {
        for dir in ["d", "new"] {
            w.plain.mkdir(dir).await?;
            w.plain.put(&format!("{dir}/f"), dir.as_bytes()).await?;
        }
        for _ in 0..8 {
            w.a.stat(1, "d/f").await?;
        }
        let name = ["d", "e"][w.a.draw(2)];
        w.a.rename(1, "d", name).await?;
        w.plain.rename(name, "old", RenameMode::Replace).await?;
        w.plain.rename("new", name, RenameMode::Replace).await?;
        assert_eq!(w.a.read_file(1, &format!("{name}/f")).await?, b"new");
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

#[test]
fn a_file_that_keeps_being_replaced_can_be_opened() {
    run(async |w: &World| {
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
    });
}

#[test]
fn a_directory_that_was_moved_can_be_moved() {
    run(async |w: &World| {
        for dir in ["new", "work", "done", "new/job"] {
            w.a.mkdir(1, dir).await?;
        }
        w.b.rename(1, "new/job", "work/job").await?;
        if w.a.draw(2) == 0 {
            w.a.restart();
        }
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
                assert_eq!(w.a.mkdir(1, theirs).await, Err(FsError::Exists));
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
