//! The NFS calls that a Mac sends, as read in Apple's sources, beside a FUSE mount of the same volume.

mod client;

use crate::backup::start_far;
use anyhow::{Result, ensure};
use client::MacClient;
use fusefs_chaos_tests::shell::sh;
use fusefs_local_cluster::Shape;
use nfs3_types::nfs3::{NFS_PROGRAM::*, stable_how::*, *};
use std::{fs, os::unix::fs::MetadataExt, path::Path};

fn with_mounts(is_squashed: bool, test: impl FnOnce(&MacClient, &Path) -> Result<()>) -> Result<()> {
    let (mut stack, _gate) = start_far(Shape { masters: 1, metanodes: 1 }, &[])?;
    stack.fusefs(&["volume", "create", "shared", "--mode", "0777"])?;
    let linux = stack.mount("shared", &["--attr-validity", "0"])?;
    test(&MacClient::start(&stack, "shared", is_squashed)?, stack.at(linux))
}

/// An AppleDouble file of the usual size.
fn sidecar(text: &str) -> Vec<u8> {
    let mut bytes = [b"\0\x05\x16\x07\0\x02\0\0Mac OS X        ", text.as_bytes()].concat();
    bytes.resize(4096, 0);
    bytes
}

fn names(dir: &Path) -> Result<String> {
    Ok(sh(dir, "sh", &["-c", "LC_ALL=C ls -A | xargs"])?.trim().to_owned())
}

#[test]
#[ignore = "full: runs git beside an NFS client"]
fn sidecars_do_not_disturb_git_on_linux() -> Result<()> {
    with_mounts(false, |mac, linux| {
        let script = "git init -q --template= r; cd r; echo a >a; ln -s a b; git add .
            git -c user.name=t -c user.email=t@localhost commit -qm first; git gc -q; cd ..; find r -mindepth 1";
        for path in sh(linux, "sh", &["-ec", script])?.lines() {
            let (dir, name) = path.rsplit_once('/').unwrap();
            mac.save(&format!("{dir}/._{name}"), &sidecar(path))?;
            ensure!(mac.read(&format!("{dir}/._{name}"))? == sidecar(path));
        }
        let check = "cd r; git fsck --strict 2>&1; git status --porcelain";
        assert_eq!(sh(linux, "sh", &["-ec", check])?, "");
        // The control: the same bytes as a name in the volume.
        let pack = sh(&linux.join("r/.git/objects/pack"), "sh", &["-c", "echo *.idx *.pack"])?;
        for name in pack.split_whitespace() {
            fs::write(linux.join(format!("r/.git/objects/pack/._{name}")), sidecar(""))?;
        }
        ensure!(sh(linux, "sh", &["-c", check])?.contains("non-monotonic"));
        Ok(())
    })
}

#[test]
fn a_sidecar_follows_its_file_and_becomes_an_ordinary_file_rather_than_lose_bytes() -> Result<()> {
    with_mounts(true, |mac, linux| {
        fs::write(linux.join("old"), "data")?;
        fs::write(linux.join("._old"), sidecar("stored"))?;
        ensure!(mac.read("._old")? == sidecar("stored"));
        mac.create("new", sattr3 { mode: Nfs3Option::Some(0o444), ..sattr3::default() })?;
        let handle = mac.save("._new", &sidecar("tag"))?;
        mac.save("e\u{301}", b"decomposed")?;
        mac.save("._\u{e9}", &sidecar("composed"))?;
        mac.rename("\u{e9}", "plain")?;
        ensure!(mac.read("._plain")? == sidecar("composed"));
        mac.remove("plain")?;
        mac.save("._.", &sidecar("root"))?;
        ensure!(mac.create("._new", sattr3::default()).is_err());
        assert_eq!(names(linux)?, "._old new old");
        mac.rename("new", "old")?;
        mac.rename("._new", "._old")?;
        assert_eq!(names(linux)?, "old");
        ensure!(mac.read("._old")? == sidecar("tag") && mac.lacks("._new"));

        // A resource fork, through the handle from before the rename.
        let (number, fork) = (mac.attr(&handle)?.fileid, [7; 65_536]);
        for offset in [4096, 4096 + 65_536] {
            ensure!(mac.write(&handle, offset, &fork, FILE_SYNC)?.after.unwrap().fileid == number);
        }
        ensure!(fs::read(linux.join("._old"))? == [&sidecar("tag")[..], &fork, &fork].concat());
        mac.remove("._old")?;
        ensure!(mac.lacks("._old"));
        mac.save("._old", &sidecar("removed"))?;
        mac.remove("._old")?;
        ensure!(mac.lacks("._old"));

        mac.save("._old", &sidecar("renamed"))?;
        mac.rename("._old", "alone")?;
        mac.save("._old", b"notes")?;
        mac.save("._orphan", &sidecar("orphan"))?;
        for (name, bytes) in
            [("alone", sidecar("renamed")), ("._old", b"notes".into()), ("._orphan", sidecar("orphan"))]
        {
            ensure!(fs::read(linux.join(name))? == bytes, "{name}");
        }
        Ok(())
    })
}

#[test]
fn a_sidecar_that_is_a_file_keeps_its_handle_its_owner_and_its_privacy() -> Result<()> {
    with_mounts(false, |mac, linux| {
        let with_mode = |mode| sattr3 { mode: Nfs3Option::Some(mode), uid: Nfs3Option::Some(501), ..sattr3::default() };
        mac.create("a", with_mode(0o644))?;
        mac.write(&mac.create("._a", with_mode(0o600))?, 0, b"secret", FILE_SYNC)?;
        assert_eq!(fs::metadata(linux.join("._a"))?.mode() & 0o777, 0o600);
        mac.remove("._a")?;

        mac.save("._a", &sidecar("replaced"))?;
        mac.save("other", b"other")?;
        mac.rename("other", "._a")?;
        mac.rename("._a", "other")?;
        ensure!(mac.lacks("._a") && mac.read("other")? == b"other");

        let open = mac.save("._a", b"one")?;
        mac.rename("._a", "moved")?;
        mac.remove("a")?;
        mac.write(&open, 3, b" two", FILE_SYNC)?;
        ensure!(fs::read(linux.join("moved"))? == b"one two" && fs::metadata(linux.join("moved"))?.uid() == 501);
        Ok(())
    })
}

#[test]
fn a_vanished_sidecar_replaces_nothing_and_a_link_may_be_repeated() -> Result<()> {
    with_mounts(false, |mac, linux| {
        mac.save("b", b"data")?;
        mac.save("._b", &sidecar("hidden"))?;
        mac.save("notes", b"only copy")?;
        mac.rename("notes", "._b")?;
        ensure!(mac.rename("a", "b").is_err() && mac.rename("._a", "._b").is_err());
        ensure!(fs::read(linux.join("._b"))? == b"only copy");

        mac.save("c", b"data")?;
        let file = mac.save("._c", &sidecar("linked"))?;
        let link =
            |name| mac.call::<LINK3resok>(NFSPROC3_LINK, &LINK3args { file: file.clone(), link: mac.place(name)? });
        link("link")?;
        ensure!(link("b").is_err() && fs::read(linux.join("link"))? == sidecar("linked"));
        Ok(())
    })
}

#[test]
fn a_write_lets_the_client_keep_its_cache_unless_another_mount_has_written() -> Result<()> {
    with_mounts(false, |mac, linux| {
        let file = mac.save("db", b"12345678")?;
        let mut seen = mac.attr(&file)?;
        let mut is_kept = |wcc: wcc_data| {
            let (before, last) = (wcc.before.unwrap(), std::mem::replace(&mut seen, wcc.after.unwrap()));
            (before.size, before.mtime) == (last.size, last.mtime)
        };
        for stable in [FILE_SYNC, UNSTABLE, UNSTABLE] {
            ensure!(is_kept(mac.write(&file, 2, b"x", stable)?), "{stable:?}");
        }
        let commit = COMMIT3args { file: file.clone(), offset: 0, count: 0 };
        ensure!(is_kept(mac.once::<COMMIT3resok>(NFSPROC3_COMMIT, &commit)?.file_wcc));
        ensure!(is_kept(mac.write(&file, 3, b"y", FILE_SYNC)?));
        fs::write(linux.join("db"), "abcdefgh")?;
        ensure!(!is_kept(mac.write(&file, 0, b"z", UNSTABLE)?), "it keeps overwritten pages");
        Ok(())
    })
}

#[test]
fn names_are_found_in_either_unicode_form_and_made_with_their_owner_and_times() -> Result<()> {
    with_mounts(false, |mac, linux| {
        let (composed, decomposed) = ("caf\u{e9}", "cafe\u{301}");
        for (stored, asked) in [(composed, decomposed), (decomposed, composed)] {
            fs::write(linux.join(stored), stored)?;
            ensure!(mac.read(asked)? == stored.as_bytes() && mac.create(asked, sattr3::default()).is_err());
            mac.save("saved", b"new")?;
            mac.rename("saved", asked)?;
            assert_eq!(names(linux)?, stored);
            mac.remove(asked)?;
            fs::write(linux.join(stored), stored)?;
            mac.rename(asked, "plain")?;
            mac.remove("plain")?;
        }
        [composed, decomposed].iter().try_for_each(|name| fs::write(linux.join(name), name))?;
        mac.remove(composed)?;
        assert_eq!(names(linux)?, decomposed, "the exact name comes first");

        let mtime = set_mtime::SET_TO_CLIENT_TIME(nfstime3 { seconds: 1234, nseconds: 0 });
        let set = sattr3 { uid: Nfs3Option::Some(501), gid: Nfs3Option::Some(20), mtime, ..sattr3::default() };
        mac.create("file", set.clone())?;
        mac.call::<MKDIR3resok>(NFSPROC3_MKDIR, &MKDIR3args { where_: mac.place("dir")?, attributes: set })?;
        for name in ["file", "dir"] {
            let made = fs::metadata(linux.join(name))?;
            assert_eq!((made.uid(), made.gid(), made.mtime()), (501, 20, 1234), "{name}");
        }
        Ok(())
    })
}
