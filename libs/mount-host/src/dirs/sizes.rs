//! How long the files of a journal are. They lie on the machine's disk, and a fuse pod, which is not trusted, has them
//! open for writing. An honest client never makes them longer.

use super::{journal, places};
use fusefs_data_path::journal::FILES;
use rustix::fs::{XattrFlags, fgetxattr, fsetxattr};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

/// Bytes of one of [`MetadataExt::blocks`].
const BLOCK_BYTES: u64 = 512;
/// What file systems count for a file besides its bytes.
const EXTRA_BYTES: u64 = 1 << 20;
/// Attribute of each file with the length that it was made with, for the next process of the node plugin: a fuse pod
/// may make files longer while there is none. Only root can change such an attribute.
const MADE: &str = "trusted.fusefs.bytes";

/// The sizes of one mount's journal files, as the first look at each of them found it.
#[derive(Debug, Default)]
pub struct JournalSizes(BTreeMap<PathBuf, u64>);

/// The length that a file was made with. `found`: how long it is now, if this is the first look.
fn made_with(file: &Path, found: u64) -> u64 {
    let Ok(file) = File::open(file) else { return found };
    let mut made = [0; size_of::<u64>()];
    if fgetxattr(&file, MADE, &mut made[..]) == Ok(size_of::<u64>()) {
        return u64::from_le_bytes(made);
    }
    // On a file system without such attributes only this process knows it.
    let _ = fsetxattr(&file, MADE, &found.to_le_bytes(), XattrFlags::empty());
    found
}

impl JournalSizes {
    /// Cuts the files below the state directory that have grown since the first look, also those put aside. Returns
    /// whether there were any.
    pub fn hold(&mut self, state: &Path) -> io::Result<bool> {
        let dirs = [state.to_owned()].into_iter().chain(places::parked_in(state));
        let files: Vec<PathBuf> = dirs.flat_map(|dir| (0..FILES).map(move |n| journal::path(&dir, n))).collect();
        self.0.retain(|file, _| files.contains(file));
        let mut grown = false;
        for file in files {
            let Ok(found) = fs::metadata(&file) else { continue };
            let first = *self.0.entry(file.clone()).or_insert_with(|| made_with(&file, found.len()));
            // fallocate(2) takes room behind the end of a file, too. Some file systems count a second copy.
            if found.len() > first || found.blocks() * BLOCK_BYTES > 2 * first + EXTRA_BYTES {
                File::options().write(true).open(&file)?.set_len(first)?;
                grown = true;
            }
        }
        Ok(grown)
    }

    /// The next look is the first one: there are other files now.
    pub fn forget(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::fcntl::{FallocateFlags, fallocate};

    /// Checks: PROTOCOL 47.
    #[test]
    fn a_pod_cannot_fill_the_disk_through_its_journal() {
        let state = tempfile::tempdir().unwrap();
        let aside = state.path().join("parked-1");
        fs::create_dir(&aside).unwrap();
        let files = [journal::path(state.path(), 0), journal::path(&aside, FILES - 1)];
        let write = |bytes: usize| files.iter().for_each(|file| fs::write(file, vec![1u8; bytes]).unwrap());
        let sizes = || files.each_ref().map(|file| fs::metadata(file).unwrap().len());
        let mut known = JournalSizes::default();
        write(100);
        assert!(!known.hold(state.path()).unwrap());
        write(5000);
        assert!(known.hold(state.path()).unwrap());
        assert_eq!(sizes(), [100, 100]);
        let first = File::options().write(true).open(&files[0]).unwrap();
        fallocate(&first, FallocateFlags::FALLOC_FL_KEEP_SIZE, 0, 8 << 20).unwrap();
        assert!(known.hold(state.path()).unwrap());
        assert!(first.metadata().unwrap().blocks() * BLOCK_BYTES <= EXTRA_BYTES, "room behind the end");
        write(10); // a journal whose disk failed is cut by its client
        assert!(!known.hold(state.path()).unwrap());
        known.forget();
        files.iter().for_each(|file| fs::remove_file(file).unwrap());
        write(200);
        assert!(!known.hold(state.path()).unwrap());
        assert_eq!(sizes(), [200, 200]);
        // The pod goes on while the node plugin is replaced. Only root can test that.
        let mut kept = [0; 8];
        if fgetxattr(File::open(&files[0]).unwrap(), MADE, &mut kept[..]).is_ok() {
            write(5000);
            assert!(JournalSizes::default().hold(state.path()).unwrap());
            assert_eq!(sizes(), [200, 200]);
        }
    }
}
