//! Caches in a real directory.

use super::{content::NAMES_MAX, shelf::*};
use fusefs_types::VolumeId;
use std::{
    fs::{self, File},
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

const FILE_BYTES: u64 = 256 << 10;

/// Caches with room for so many files.
fn shelf(root: &Path, files: u64) -> CacheShelf {
    CacheShelf::new(root.to_owned(), files * FILE_BYTES + FILE_BYTES / 2)
}

fn filled(root: &Path, volume: &str, number: u64, files: u64) -> PathBuf {
    shelf(root, 0).prepare(&CacheName { volume: volume.into(), number: VolumeId(number), key: volume.into() }).unwrap();
    let dir = root.join(format!("{volume}.{number}.{volume}/files"));
    (0..files).for_each(|n| fs::write(dir.join(format!("{n}.data")), vec![1; FILE_BYTES as usize]).unwrap());
    dir
}

fn count(dir: impl AsRef<Path>) -> usize {
    fs::read_dir(dir).unwrap().count()
}

#[test]
fn unmounted_caches_give_way_first_and_then_the_largest() {
    let root = tempfile::tempdir().unwrap();
    let all = [("old", 2), ("recent", 2), ("large", 5), ("small", 2)].map(|(v, n)| filled(root.path(), v, 1, n));
    File::open(all[0].join("..")).unwrap().set_modified(UNIX_EPOCH).unwrap();
    let oldest = File::open(all[2].join("0.data")).unwrap();
    let left = |files, shortage| {
        shelf(root.path(), files).trim(|name| ["large", "small"].contains(&&*name.key), shortage);
        all.each_ref().map(count)
    };
    assert_eq!(left(11, 0), [2, 2, 5, 2]);
    assert_eq!(left(8, 0), [0, 1, 5, 2]);
    assert_eq!(left(8, u64::MAX), [0, 0, 5, 2], "clients watch the disk by themselves");
    assert_eq!(left(5, 0), [0, 0, 3, 2]);
    assert_eq!(oldest.metadata().unwrap().len(), 0, "an open file keeps no room");
}

#[test]
fn a_new_volume_of_the_same_name_begins_empty_and_the_number_of_caches_is_bounded() {
    let root = tempfile::tempdir().unwrap();
    let (caches, old) = (shelf(root.path(), 9), filled(root.path(), "vol", 1, 2));
    assert_eq!(count(filled(root.path(), "vol", 1, 0)), 2);
    assert_eq!((count(filled(root.path(), "vol", 2, 0)), old.exists()), (0, false));
    (0..UNMOUNTED_MAX + 5).for_each(|n| _ = filled(root.path(), &format!("v{n}"), 3, 0));
    caches.trim(|name| name.key == "vol", 0);
    assert_eq!(count(&root), UNMOUNTED_MAX + 1);
    caches.clear();
    assert_eq!(count(&root), 0);
}

#[test]
fn strange_content_is_removed_and_what_it_links_to_is_not() {
    let (root, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (dir, other) = (filled(root.path(), "vol", 1, 1), outside.path().join("file"));
    let caches = shelf(root.path(), 0);
    fs::create_dir_all(dir.join("a/b")).unwrap();
    fs::rename(dir.join("0.data"), dir.join("a/b/deep")).unwrap();
    (0..3).for_each(|_| caches.trim(|_| true, 0));
    assert_eq!(count(&dir), 0);
    fs::write(&other, "kept").unwrap();
    fs::hard_link(&other, dir.join("hard")).unwrap();
    symlink(&other, dir.join("soft")).unwrap();
    symlink(&outside, dir.join("directory")).unwrap();
    (3..NAMES_MAX).for_each(|n| fs::write(dir.join(n.to_string()), "").unwrap());
    caches.trim(|_| true, 0);
    assert_eq!((count(&dir), fs::read(other).unwrap()), (0, b"kept".to_vec()));
}
