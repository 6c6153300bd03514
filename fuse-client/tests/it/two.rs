//! Two mounts of one volume.

use crate::cluster::{Client, Cluster, Hold};
use crate::rng::{Random, seeds};
use bytes::Bytes;
use fusefs_fuse_client::{
    VfsSettings,
    vfs::{Change, Request},
};
use fusefs_types::{
    FileKind, FsError, Ino, Time,
    ops::{RenameMode, SetTime, XattrMode},
    users::{MountUsers, OVERFLOW_ID, Squash},
};
use std::sync::Arc;

/// Checks: SEMANTICS close-to-open.
#[tokio::test]
async fn open_after_close_sees_the_new_bytes() {
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    a.put("f", b"one").await.unwrap();
    for round in 0..20u8 {
        let (w, r) = if round % 2 == 0 { (&b, &a) } else { (&a, &b) };
        let data = vec![round; 10 + usize::from(round) * 1000];
        w.put("f", &data).await.unwrap();
        // No time passes: only open's query makes this right.
        let got = r.get("f").await.unwrap();
        assert!(got == data, "round {round}: {} bytes of {:?}", got.len(), got.first());
    }
}

/// The kernel looks a name up once more when a file that it knew by number is gone; that reply must be the new file,
/// also while another client still has the old one open.
/// Checks: SEMANTICS replaced-files.
#[tokio::test]
async fn a_file_that_was_replaced_is_not_found_under_its_name_again() {
    let cluster = Cluster::new();
    let (a, b, c) = (cluster.client(), cluster.client(), cluster.client());
    let old = a.put("f", b"old").await.unwrap();
    assert_eq!(b.get("f").await.unwrap(), b"old");
    let (ino, fh) = c.open("f", libc::O_RDONLY).await.unwrap();
    let new = a.put("g", b"new").await.unwrap();
    a.rename("g", "f", RenameMode::Replace).await.unwrap();
    // No time passes: the name is still known here, and the kernel still has the number.
    assert_eq!(b.vfs.open(&b.rq(), old, libc::O_RDONLY).await.err(), Some(FsError::Stale));
    let found = b.look(Ino::ROOT, "f").await.unwrap().unwrap();
    assert_eq!(found.attr.ino, new, "{old} is still open elsewhere, and has no name");
    c.close(ino, fh).await.unwrap();
}

/// Checks: SEMANTICS replaced-files.
#[tokio::test(start_paused = true)]
async fn a_reader_opens_a_file_that_is_replaced_again_during_its_second_try() {
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    let publish = async |bytes: &[u8]| {
        let ino = a.put("new", bytes).await.unwrap();
        a.rename("new", "f", RenameMode::Replace).await.unwrap();
        ino
    };
    let open = async |ino| b.vfs.open(&b.rq(), ino, libc::O_RDONLY).await.map(|opened| opened.fh);
    let first = publish(b"one").await;
    assert_eq!(b.walk("f").await.unwrap().ino, first);
    let second = publish(b"two").await;
    assert_eq!(open(first).await, Err(FsError::Stale));
    assert_eq!(b.walk("f").await.unwrap().ino, second);
    publish(b"three").await;
    let fh = open(second).await.expect("Linux would not try a third time");
    assert_eq!(b.pread(second, fh, 0, 10).await.unwrap(), &b"two"[..]);
    b.close(second, fh).await.unwrap();
    tokio::time::sleep_until(tokio::time::Instant::now() + std::time::Duration::from_secs(6)).await;
    assert_eq!(b.get("f").await.unwrap(), b"three");
    assert_eq!(cluster.usage().orphans, 0, "a lookup holds its file only for a while");
}

/// Checks: SEMANTICS replaced-files.
#[tokio::test]
async fn a_create_opens_the_file_that_it_finds_only_where_the_kernel_has_nothing_to_check() {
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    let ino = a.put("f", b"bytes").await.unwrap();
    let create = async |uid, flags| {
        let mut rq = b.rq();
        rq.uid = uid;
        b.vfs.create(&rq, Ino::ROOT, "f".into(), 0o600, libc::O_CREAT | flags).await
    };
    let (entry, opened) = create(0, libc::O_RDWR).await.unwrap();
    assert_eq!((entry.attr.ino, b.pread(ino, opened.fh, 0, 10).await.unwrap()), (ino, "bytes".into()));
    assert_eq!(create(5, libc::O_RDONLY).await.err(), Some(FsError::Stale), "not its owner");
    assert_eq!(create(0, libc::O_RDWR | libc::O_TRUNC).await.err(), Some(FsError::Stale));
    a.set("f", Change { mode: Some(0o400), ..Change::default() }).await.unwrap();
    assert_eq!(create(0, libc::O_WRONLY).await.err(), Some(FsError::Stale));
}

/// Checks: SEMANTICS special-renames.
#[tokio::test]
async fn exchanged_names_and_whiteouts_are_what_both_clients_see() {
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    a.mkdir("d").await.unwrap();
    let (file, other) = (a.put("f", b"f").await.unwrap(), a.put("d/o", b"o").await.unwrap());
    assert_eq!((b.walk("f").await.unwrap().ino, b.walk("d/o").await.unwrap().ino), (file, other));
    a.rename("f", "d/o", RenameMode::Exchange).await.unwrap();
    assert_eq!((a.walk("f").await.unwrap().ino, a.walk("d/o").await.unwrap().ino), (other, file));
    assert_eq!((a.get("f").await.unwrap(), a.get("d/o").await.unwrap()), (b"o".to_vec(), b"f".to_vec()));
    cluster.clock.advance_ms(1001);
    assert_eq!((b.walk("f").await.unwrap().ino, b.walk("d/o").await.unwrap().ino), (other, file));

    let mode = |flags| a.vfs.rename_mode(&a.rq(), flags);
    assert_eq!(mode(libc::RENAME_WHITEOUT | libc::RENAME_EXCHANGE), Err(FsError::Invalid));
    let keeping = mode(libc::RENAME_WHITEOUT | libc::RENAME_NOREPLACE).unwrap();
    assert_eq!(a.rename("f", "d/o", keeping).await, Err(FsError::Exists));
    a.rename("f", "moved", mode(libc::RENAME_WHITEOUT).unwrap()).await.unwrap();
    cluster.clock.advance_ms(1001);
    for client in [&a, &b] {
        assert_eq!(client.walk("moved").await.unwrap().ino, other);
        let whiteout = client.walk("f").await.unwrap();
        assert_eq!((whiteout.kind, whiteout.rdev, whiteout.uid), (FileKind::CharDevice, 0, a.rq().uid));
    }
}

/// Checks: SEMANTICS replaced-files.
#[tokio::test]
async fn a_file_that_has_lost_its_name_since_its_lookup_opens_while_something_keeps_it() {
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    let open = async |ino: Ino| b.vfs.open(&b.rq(), ino, libc::O_RDWR).await.map(|o| o.fh);
    let old = a.put("f", b"old").await.unwrap();
    b.walk("f").await.unwrap();
    a.rename("f", "moved", RenameMode::Replace).await.unwrap();
    let first = open(old).await.expect("it has another name");
    a.unlink("moved").await.unwrap();
    let second = open(old).await.expect("it is open here, so /proc leads to it");
    for fh in [first, second] {
        b.close(old, fh).await.unwrap();
    }
    assert_eq!(open(old).await, Err(FsError::Stale));
    assert_eq!(cluster.usage().orphans, 0, "opens that failed hold nothing");
}

/// Checks: SEMANTICS write-errors.
#[tokio::test]
async fn every_close_after_a_fence_tells_that_data_was_dropped() {
    let cluster = Cluster::new();
    let a = cluster.client();
    let mut files = Vec::new();
    for name in ["f", "g", "h"] {
        let (attr, fh) = a.create(name).await.unwrap();
        a.pwrite(attr.ino, fh, 0, b"acknowledged", 0).await.unwrap();
        files.push((attr.ino, fh));
    }
    cluster.end(a.session());
    assert_eq!(a.close(files[0].0, files[0].1).await, Err(FsError::Stale));
    // Its data went with the fence, so that it looks clean.
    assert_eq!(a.close(files[1].0, files[1].1).await, Err(FsError::Stale));
    let _ = a.vfs.getattr(&a.rq(), files[2].0).await;
    assert_eq!(a.vfs.fsync(&a.rq(), files[2].0).await, Err(FsError::Stale));
    assert_eq!(a.close(files[2].0, files[2].1).await, Err(FsError::Stale));
    assert_eq!(a.vfs.sync_all().await, Err(FsError::Stale));
}

/// Checks: SEMANTICS closed-files.
#[tokio::test]
async fn others_see_each_write_of_a_sync_mount_at_once() {
    let cluster = Cluster::new();
    for sync in [true, false] {
        let (a, name) = (cluster.client_with(|s| s.sync = sync), if sync { "synced" } else { "buffered" });
        let (attr, fh) = a.create(name).await.unwrap();
        a.pwrite(attr.ino, fh, 0, b"bytes", 0).await.unwrap();
        assert_eq!(cluster.client().walk(name).await.unwrap().size, if sync { 5 } else { 0 });
    }
}

/// Checks: PROTOCOL 37; SEMANTICS timestamps.
#[tokio::test]
async fn what_is_not_committed_yet_is_told_as_it_will_be() {
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    let (attr, fh) = a.create("f").await.unwrap();
    let ino = attr.ino;
    let stat = async || a.vfs.getattr(&a.rq(), ino).await.unwrap().0;
    a.pwrite(ino, fh, 0, &[1; 5000], 0).await.unwrap();
    let dirty = stat().await;
    assert_eq!((dirty.size, dirty.allocated), (5000, 5000), "who skips holes must not skip this");
    assert!(dirty.mtime > attr.mtime && dirty.ctime == dirty.mtime);
    cluster.clock.advance_ms(3000);
    a.vfs.fsync(&a.rq(), ino).await.unwrap();
    for c in [&a, &b] {
        let committed = c.walk("f").await.unwrap();
        let told = |a: &fusefs_types::Attr| (a.size, a.allocated, a.mtime, a.ctime);
        assert_eq!(told(&committed), told(&dirty), "a commit is nobody's change of the file");
    }
    // Bytes on bytes are no more than there were; the rest is behind a hole.
    a.pwrite(ino, fh, 1000, &[2; 4000], 0).await.unwrap();
    assert_eq!(stat().await.allocated, 5000);
    a.pwrite(ino, fh, 1 << 20, &[3; 10], 0).await.unwrap();
    let (dirty, size) = (stat().await.allocated, (1 << 20) + 10);
    assert!((5010..size).contains(&dirty), "{dirty}");
    a.close(ino, fh).await.unwrap();
    assert_eq!(stat().await.allocated, 5010);
}

#[tokio::test]
async fn root_may_be_another_user_on_one_mount() {
    let cluster = Cluster::new();
    let a = cluster.client();
    a.put("theirs", b"secret").await.unwrap();
    let mode = |mode| Change { mode: Some(mode), ..Change::default() };
    a.set("theirs", mode(0o640)).await.unwrap();
    a.set("", mode(0o1777)).await.unwrap();
    let users = MountUsers { squash: Squash::Root, uid: Some(5), ..MountUsers::default() };
    let b = cluster.client_with(|settings| settings.users = users);
    // All files seem to belong to user 5, who is root here.
    assert_eq!(b.get("theirs").await.unwrap(), b"secret");
    b.put("new", b"n").await.unwrap();
    assert_eq!(a.walk("new").await.unwrap().uid, 5);
    let kept = b.set("theirs", Change { uid: Some(5), ..Change::default() }).await.unwrap();
    assert_eq!(kept.uid, 0, "what is stored stays");

    let c = cluster.client_with(|settings| settings.users = MountUsers { uid: None, ..users });
    assert_eq!(c.get("theirs").await, Err(FsError::AccessDenied));
    assert_eq!(c.set("theirs", mode(0o666)).await, Err(FsError::NotPermitted));
    assert_eq!(c.vfs.unlink(&c.rq(), Ino::ROOT, "theirs".into()).await, Err(FsError::NotPermitted));
    c.put("own", b"o").await.unwrap();
    c.set("own", mode(0o600)).await.unwrap();
    assert_eq!((c.get("own").await.unwrap(), a.walk("own").await.unwrap().uid), (b"o".to_vec(), OVERFLOW_ID));
    c.vfs.unlink(&c.rq(), Ino::ROOT, "own".into()).await.unwrap();
    a.set("", mode(0o755)).await.unwrap();
    cluster.clock.advance_ms(1001);
    assert_eq!(c.put("more", b"m").await, Err(FsError::AccessDenied));
}

/// What the second client process finds at the target is what the first one has moved there. Overlays leave a whiteout
/// at the source.
#[tokio::test]
async fn squashed_root_may_repeat_a_rename_that_was_not_answered() {
    let cluster = Cluster::new();
    let a = cluster.client();
    let mode = |mode| Change { mode: Some(mode), ..Change::default() };
    let dir = a.mkdir("open").await.unwrap();
    a.set("open", mode(0o777)).await.unwrap();
    a.set("", mode(0o1777)).await.unwrap();
    let squash = |settings: &mut VfsSettings| settings.users.squash = Squash::Root;
    for (name, moved, flags) in [("plain", "p", 0), ("hidden", "h", libc::RENAME_WHITEOUT)] {
        a.put(&format!("open/{name}"), b"t").await.unwrap();
        let first = cluster.client_with(squash);
        let rename = async |client: &Client, resent| {
            let mut rq = Request::new(5_000, 0, 0);
            rq.resent = resent;
            let mode = client.vfs.rename_mode(&rq, flags)?;
            client.vfs.rename(&rq, (dir, name.into()), (Ino::ROOT, moved.into()), mode).await
        };
        rename(&first, false).await.unwrap();
        rename(&cluster.successor_with(&first, squash), true).await.unwrap();
        assert_eq!(a.get(moved).await.unwrap(), b"t");
    }
}

/// Checks: SEMANTICS set-id-bits.
#[tokio::test]
async fn another_users_write_takes_what_makes_a_file_privileged() {
    let cluster = Cluster::new();
    let a = cluster.client();
    let stranger = || {
        let rq = a.rq();
        rq.kill_privileges();
        rq
    };
    let name = || Bytes::from_static(b"security.capability");
    let set = || Change { mode: Some(0o6777), ..Change::default() };
    let ino = a.put("f", b"program").await.unwrap();
    let fh = a.vfs.open(&a.rq(), ino, libc::O_WRONLY | libc::O_APPEND).await.unwrap().fh;
    let data = || Bytes::from_static(b"!");
    for append in [true, false] {
        let flags = libc::O_WRONLY | if append { libc::O_APPEND } else { 0 };
        a.set("f", set()).await.unwrap();
        a.vfs.setxattr(&a.rq(), ino, name(), "cap".into(), XattrMode::Any).await.unwrap();
        a.vfs.write(&a.rq(), ino, fh, 0, data(), flags).await.unwrap();
        assert_eq!(a.vfs.getxattr(&a.rq(), ino, name()).await, Err(FsError::NoData), "every write does that");
        assert_eq!(a.walk("f").await.unwrap().mode, 0o6777, "root may keep them");
        a.vfs.write(&stranger(), ino, fh, 0, data(), flags).await.unwrap();
        assert_eq!(a.walk("f").await.unwrap().mode, 0o777, "before anybody can execute what is there now");
        a.set("f", set()).await.unwrap();
        a.vfs.fsync(&a.rq(), ino).await.unwrap();
        assert_eq!(a.walk("f").await.unwrap().mode, 0o6777, "what was set after the write stays");
    }
    // Set by another client a moment ago.
    cluster.clock.advance_ms(1001);
    a.set("f", Change { mode: Some(0o777), ..Change::default() }).await.unwrap();
    cluster.client().set("f", set()).await.unwrap();
    a.vfs.write(&stranger(), ino, fh, 0, data(), libc::O_WRONLY | libc::O_APPEND).await.unwrap();
    assert_eq!(a.walk("f").await.unwrap().mode, 0o777);
}

/// Checks: SEMANTICS removed-directories.
#[tokio::test]
async fn a_directory_that_was_removed_goes_on_for_who_stands_in_it() {
    for by_another in [false, true] {
        let cluster = Cluster::new();
        let (a, b) = (cluster.client(), cluster.client());
        let dir = a.mkdir("d").await.unwrap();
        let fh = a.vfs.opendir(&a.rq(), dir, 0).await.unwrap().fh;
        if by_another { b.rmdir("d").await } else { a.rmdir("d").await }.unwrap();
        for _ in 0..2 {
            cluster.clock.advance_ms(1001);
            let (attr, _) = a.vfs.getattr(&a.rq(), dir).await.unwrap();
            assert_eq!((attr.ino, attr.kind, attr.nlink), (dir, FileKind::Directory, 0));
            assert!(a.vfs.readdir(&a.rq(), dir, fh, 2, true).await.unwrap().is_empty());
            assert!(a.vfs.readdir(&a.rq(), dir, fh, 0, true).await.is_ok());
            let made = a.vfs.create(&a.rq(), dir, "f".into(), 0o600, libc::O_EXCL).await;
            assert_eq!(made.err(), Some(FsError::NotFound));
            assert_eq!(a.look(dir, "f").await.err(), Some(FsError::NotFound));
        }
        assert!(!a.exists("d").await);
        a.vfs.releasedir(dir, fh);
        a.vfs.forget(dir);
        b.vfs.forget(dir);
        if !by_another {
            assert_eq!(b.vfs.getattr(&b.rq(), dir).await.err(), Some(FsError::Stale), "never heard of it");
        }
    }
}

#[tokio::test]
async fn the_kernel_keeps_its_pages_only_of_an_unchanged_file() {
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    let ino = a.put("f", b"one").await.unwrap();
    let open = async |c: &Client| {
        let o = c.vfs.open(&c.rq(), ino, libc::O_RDONLY).await.unwrap();
        c.vfs.release(&c.rq(), ino, o.fh).await;
        o.keep_cache
    };
    assert!(!open(&b).await, "nothing read yet");
    assert!(open(&b).await);
    a.put("f", b"two").await.unwrap();
    assert!(!open(&b).await, "changed");
    assert!(open(&b).await);
    b.vfs.forget(ino);
    assert!(!open(&b).await, "the kernel dropped them");
}

/// Checks: SEMANTICS exact-names.
#[tokio::test]
async fn names_are_never_outdated() {
    for seed in seeds(10) {
        let cluster = Cluster::new();
        let (a, b) = (cluster.client(), cluster.client());
        let mut rng = Random::new(seed);
        let dir = a.mkdir("d").await.unwrap();
        b.walk("d").await.unwrap();
        for step in 0..300 {
            let name = format!("f{}", rng.below(4));
            let (writer, reader) = if rng.below(2) == 0 { (&a, &b) } else { (&b, &a) };
            // The kernel of the writer asks before it changes; so it is right whatever it remembers.
            let present =
                match writer.vfs.create(&writer.rq(), dir, Bytes::from(name.clone()), 0o600, libc::O_EXCL).await {
                    Ok((e, o)) => {
                        writer.vfs.release(&writer.rq(), e.attr.ino, o.fh).await;
                        true
                    }
                    Err(FsError::Exists) => {
                        writer.vfs.unlink(&writer.rq(), dir, Bytes::from(name.clone())).await.unwrap();
                        false
                    }
                    Err(e) => panic!("seed {seed} step {step}: {e}"),
                };
            let own = writer.look(dir, &name).await.unwrap().is_some();
            assert_eq!(own, present, "seed {seed} step {step}: own change of {name} not seen");
            assert_eq!(reader.look(dir, &name).await.unwrap().is_some(), present, "seed {seed} step {step}: {name}");
            // The reader's own changes of the directory must not make it believe that it knows the other's.
            cluster.clock.advance_ms(500);
            let own = Bytes::from(format!("own{step}"));
            let (e, o) = reader.vfs.create(&reader.rq(), dir, own, 0o600, libc::O_EXCL).await.unwrap();
            reader.vfs.release(&reader.rq(), e.attr.ino, o.fh).await;
            cluster.clock.advance_ms(500);
            let seen = reader.look(dir, &name).await.unwrap().is_some();
            assert_eq!(seen, present, "seed {seed} step {step}: {name} is stale after its validity");
        }
    }
}

#[tokio::test]
async fn appends_of_two_clients_do_not_overwrite_each_other() {
    let cluster = Cluster::new();
    let (a, b) = (Arc::new(cluster.client()), Arc::new(cluster.client()));
    a.put("log", b"").await.unwrap();
    let mut tasks = Vec::new();
    for (c, who) in [(a.clone(), b'a'), (b.clone(), b'b')] {
        tasks.push(tokio::spawn(async move {
            let flags = libc::O_WRONLY | libc::O_APPEND;
            let (ino, fh) = c.open("log", flags).await.unwrap();
            for i in 0..50u8 {
                // The kernel's idea of the offset is wrong half of the time.
                assert_eq!(c.pwrite(ino, fh, 0, &[who, i, b'\n'], flags).await, Ok(3));
                tokio::task::yield_now().await;
            }
            c.close(ino, fh).await.unwrap();
        }));
    }
    for t in tasks {
        t.await.unwrap();
    }
    let log = a.get("log").await.unwrap();
    assert_eq!(log.len(), 300);
    for who in [b'a', b'b'] {
        let mine: Vec<u8> = log.chunks(3).filter(|r| r[0] == who).map(|r| r[1]).collect();
        assert_eq!(mine, (0..50).collect::<Vec<u8>>());
    }
    let o = a.vfs.open(&a.rq(), a.walk("log").await.unwrap().ino, libc::O_WRONLY | libc::O_APPEND).await.unwrap();
    assert!(o.direct_io, "the kernel must not place appends in its page cache");
}

/// A client that knows a file's number from before another one replaced it is told to look at the name again.
#[tokio::test]
async fn a_file_that_was_replaced_elsewhere_is_stale_not_absent() {
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    a.put("f", b"old").await.unwrap();
    let old = b.walk("f").await.unwrap().ino;
    a.put("new", b"new").await.unwrap();
    a.rename("new", "f", RenameMode::Replace).await.unwrap();
    assert_eq!(b.vfs.open(&b.rq(), old, libc::O_RDONLY).await.map(|_| ()), Err(FsError::Stale));
    assert_eq!(b.get("f").await.unwrap(), b"new");
}

/// Checks: SEMANTICS open-files.
#[tokio::test]
async fn an_unlinked_file_lives_as_long_as_it_is_open_anywhere() {
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    a.put("f", b"still here").await.unwrap();
    let (ino, fh) = b.open("f", libc::O_RDWR).await.unwrap();
    a.unlink("f").await.unwrap();
    assert_eq!(cluster.usage().orphans, 1);
    assert_eq!(&b.pread(ino, fh, 0, 100).await.unwrap()[..], b"still here");
    b.pwrite(ino, fh, 6, b"there", 0).await.unwrap();
    assert_eq!(&b.pread(ino, fh, 0, 100).await.unwrap()[..], b"still there");
    b.close(ino, fh).await.unwrap();
    assert_eq!(cluster.usage().orphans, 0, "freed with the last close");
    assert_eq!(b.vfs.getattr(&b.rq(), ino).await.map(|_| ()), Err(FsError::Stale));
    assert!(!b.vfs.stats().open > 0);

    let (attr, fh) = a.create("own").await.unwrap();
    a.unlink("own").await.unwrap();
    a.pwrite(attr.ino, fh, 0, b"x", 0).await.unwrap();
    assert_eq!(a.vfs.getattr(&a.rq(), attr.ino).await.unwrap().0.size, 1);
    a.close(attr.ino, fh).await.unwrap();
    assert_eq!(cluster.usage().orphans, 0);
}

/// Lets background work run until something has come true.
async fn soon(what: &str, reached: impl Fn() -> bool) {
    for _ in 0..10_000 {
        if reached() {
            return;
        }
        tokio::task::yield_now().await;
    }
    panic!("waited too long: {what}");
}

/// While a create is under way its client claims to hold every inode it is asked about: any may be the new one.
/// Checks: SEMANTICS client-kills.
#[tokio::test]
async fn what_a_killed_client_claimed_to_hold_is_freed_by_its_successor() {
    for sent_again in [false, true] {
        let cluster = Cluster::new();
        let (a, b) = (Arc::new(cluster.client()), cluster.client());
        a.put("gone", b"one").await.unwrap();
        let before = cluster.usage().inodes;
        a.meta.hold(Hold { replies: true, ..Hold::default() });
        let rq = a.rq();
        let unique = rq.unique;
        let client = a.clone();
        let create = async move { client.vfs.create(&rq, Ino::ROOT, "new".into(), 0o600, libc::O_EXCL).await };
        let making = tokio::spawn(create);
        soon("the create", || cluster.usage().inodes == before + 1).await;
        b.vfs.unlink(&b.rq(), Ino::ROOT, "gone".into()).await.unwrap();
        assert_eq!(cluster.usage().orphans, 1);
        // It is killed: nothing that it has to say arrives any more.
        a.meta.cut(true);
        making.abort();
        assert!(making.await.is_err());
        let next = cluster.successor_with(&a, |s| s.resumed = true);
        assert_eq!(cluster.usage().orphans, 1, "nobody knows yet what is sent again");
        let mut again = Request::new(unique, 0, 0);
        again.resent = true;
        if sent_again {
            next.vfs.register(&again);
        }
        next.vfs.resumed();
        if sent_again {
            for _ in 0..100 {
                tokio::task::yield_now().await;
            }
            assert_eq!(cluster.usage().orphans, 1, "the create is not answered yet");
            let (entry, opened) = next.vfs.create(&again, Ino::ROOT, "new".into(), 0o600, libc::O_EXCL).await.unwrap();
            b.vfs.unlink(&b.rq(), Ino::ROOT, "new".into()).await.unwrap();
            drop(again);
            soon("the file that nobody has open goes", || cluster.usage().orphans == 1).await;
            assert!(next.vfs.getattr(&next.rq(), entry.attr.ino).await.is_ok());
            next.vfs.release(&next.rq(), entry.attr.ino, opened.fh).await;
        }
        soon("nothing is held any more", || cluster.usage().orphans == 0).await;
    }
}

/// Checks: SEMANTICS client-kills.
#[tokio::test]
async fn a_handle_of_which_the_kernel_did_not_hear_is_nobodys() {
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    let rq = a.rq();
    a.vfs.create(&rq, Ino::ROOT, "f".into(), 0o600, libc::O_EXCL).await.unwrap();
    b.vfs.unlink(&b.rq(), Ino::ROOT, "f".into()).await.unwrap();
    assert_eq!(cluster.usage().orphans, 1);
    a.vfs.unheard(&rq);
    soon("it is freed", || cluster.usage().orphans == 0).await;
}

#[tokio::test]
async fn a_create_that_meets_a_foreign_file_asks_for_a_new_lookup() {
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    let dir = a.mkdir("d").await.unwrap();
    assert!(a.look(dir, "f").await.unwrap().is_none());
    b.put("d/f", b"theirs").await.unwrap();
    let f = || Bytes::from_static(b"f");
    let flags = libc::O_RDWR | libc::O_CREAT | libc::O_TRUNC;
    assert_eq!(a.vfs.create(&a.rq(), dir, f(), 0o644, flags).await.map(|_| ()), Err(FsError::Stale));
    assert_eq!(a.vfs.stats().open, 0);
    assert!(a.look(dir, "f").await.unwrap().is_some(), "the second look is right");
    assert_eq!(a.vfs.create(&a.rq(), dir, f(), 0o644, flags | libc::O_EXCL).await.map(|_| ()), Err(FsError::Exists));
    assert_eq!(a.vfs.stats().open, 1, "the lookup holds the file for the retry");
    assert_eq!(a.get("d/f").await.unwrap(), b"theirs");
}

#[tokio::test]
async fn explicit_times_survive_later_commits_and_dirty_sizes_are_shown() {
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    let (attr, fh) = a.create("f").await.unwrap();
    a.pwrite(attr.ino, fh, 0, &[1; 5000], 0).await.unwrap();
    assert_eq!(a.walk("f").await.unwrap().size, 5000, "own size before any commit");
    assert_eq!(b.walk("f").await.unwrap().size, 0);
    let then = Time(1_000_000_007);
    a.set("f", Change { mtime: Some(SetTime::At(then)), atime: Some(SetTime::At(then)), ..Change::default() })
        .await
        .unwrap();
    assert_eq!(a.walk("f").await.unwrap().mtime, then);
    a.close(attr.ino, fh).await.unwrap();
    cluster.clock.advance_ms(1000);
    for c in [&a, &b] {
        let now = c.walk("f").await.unwrap();
        assert_eq!((now.size, now.mtime, now.atime), (5000, then, then));
    }
}

/// Checks: SEMANTICS close-to-open, truncations.
#[tokio::test]
async fn a_truncation_by_one_is_not_undone_by_the_other() {
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    let (attr, fh) = a.create("f").await.unwrap();
    let ino: Ino = attr.ino;
    a.pwrite(ino, fh, 0, &[1; 8000], 0).await.unwrap();
    a.vfs.fsync(&a.rq(), ino).await.unwrap();
    a.pwrite(ino, fh, 8000, &[2; 100], 0).await.unwrap();
    b.truncate("f", 10).await.unwrap();
    a.close(ino, fh).await.unwrap();
    assert_eq!(b.get("f").await.unwrap(), vec![1; 10], "bytes written before the truncation stay cut");
    a.truncate("f", 20).await.unwrap();
    let mut want = vec![1; 10];
    want.resize(20, 0);
    assert_eq!(b.get("f").await.unwrap(), want);
}

#[tokio::test]
async fn a_repeated_request_is_answered_with_attributes_as_of_now() {
    let cluster = Cluster::new();
    let first = cluster.client();
    let ino = first.put("f", b"").await.unwrap();
    let again = || {
        let mut rq = Request::new(5_000, 0, 0);
        rq.resent = true;
        rq
    };
    let change = |mode| Change { mode: Some(mode), ..Change::default() };
    first.vfs.setattr(&Request::new(5_000, 0, 0), ino, change(0o600)).await.unwrap();
    // The request is executed but not replied to; the mount goes on with the file.
    first.vfs.setattr(&first.rq(), ino, change(0o644)).await.unwrap();
    let next = cluster.successor_with(&first, |_| {});
    let (attr, _) = next.vfs.setattr(&again(), ino, change(0o600)).await.unwrap();
    assert_eq!(attr.mode, 0o644, "the stored reply is older than that");
    assert_eq!(next.vfs.getattr(&next.rq(), ino).await.unwrap().0.mode, 0o644);
}
