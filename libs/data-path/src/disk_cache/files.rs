//! The files of the cache and their bytes (table in `docs/reference/FORMATS.md`).
//!
//! A cache file is two: `NUMBER.data` has frames as they lie in objects, `NUMBER.index` says which. Nothing in them is
//! trusted: what is not as it should be is no part of the cache.

use super::{
    CacheOwner,
    index::{CacheFile, Run, RunKey},
};
use fusefs_types::{Incarnation, ObjectId, SessionId};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, BufReader, ErrorKind, Read},
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Arc,
};

const MAGIC: [u8; 8] = *b"FUSEFSD1";
/// Bytes of the header of an index, and of each entry behind it.
pub(super) const RECORD: usize = 64;
/// Where the checksum of a record is.
const SUM: usize = RECORD - 4;
/// File that a mount has locked while it uses the directory.
pub(super) const LOCK: &str = "lock";
const DATA: &str = "data";
const INDEX: &str = "index";
/// A file with a higher number is none of ours: the next number must fit.
const NUMBER_MAX: u64 = 1 << 60;
/// Names of a directory that are looked at.
const NAMES_MAX: usize = 64 << 10;

/// Header or entry of an index.
pub(super) type Record = [u8; RECORD];

fn sum(seed: u32, record: &Record) -> [u8; 4] {
    crc32c::crc32c_append(seed, &record[..SUM]).to_le_bytes()
}

/// Header of an index.
pub(super) fn header(owner: &CacheOwner, number: u64) -> Record {
    let mut out = [0; RECORD];
    out[..8].copy_from_slice(&MAGIC);
    out[8..24].copy_from_slice(&owner.cluster.0.to_le_bytes());
    out[24..32].copy_from_slice(&owner.volume.0.to_le_bytes());
    out[32..36].copy_from_slice(&owner.store.0.to_le_bytes());
    out[36..44].copy_from_slice(&number.to_le_bytes());
    let end = sum(0, &out);
    out[SUM..].copy_from_slice(&end);
    out
}

/// What the checksums of the entries behind a header begin with, so that those of another index do not pass.
pub(super) fn seed(header: &Record) -> u32 {
    u32_at(header, SUM)
}

/// Entry of a run.
pub(super) fn entry(seed: u32, key: &RunKey, run: &Run) -> Record {
    let (id, first) = key;
    let mut out = [0; RECORD];
    out[..16].copy_from_slice(&id.session.0.to_le_bytes());
    out[16..20].copy_from_slice(&id.incarnation.0.to_le_bytes());
    out[20..28].copy_from_slice(&id.counter.to_le_bytes());
    out[28..32].copy_from_slice(&first.to_le_bytes());
    out[32..36].copy_from_slice(&run.frames.to_le_bytes());
    out[36..40].copy_from_slice(&run.bytes.to_le_bytes());
    out[40..48].copy_from_slice(&run.at.to_le_bytes());
    let end = sum(seed, &out);
    out[SUM..].copy_from_slice(&end);
    out
}

fn u32_at(record: &Record, at: usize) -> u32 {
    let mut out = [0; 4];
    out.copy_from_slice(&record[at..at + 4]);
    u32::from_le_bytes(out)
}

fn u64_at(record: &Record, at: usize) -> u64 {
    u64::from(u32_at(record, at)) | u64::from(u32_at(record, at + 4)) << 32
}

/// The run of an entry; None = it is damaged, or its frames are not within the data.
fn decode(seed: u32, record: &Record, data: u64) -> Option<(RunKey, Run)> {
    if record[SUM..] != sum(seed, record) {
        return None;
    }
    let session = u128::from(u64_at(record, 0)) | u128::from(u64_at(record, 8)) << 64;
    let (incarnation, counter) = (Incarnation(u32_at(record, 16)), u64_at(record, 20));
    let id = ObjectId { session: SessionId(session), incarnation, counter };
    let first = u32_at(record, 28);
    let run = Run { frames: u32_at(record, 32), bytes: u32_at(record, 36), at: u64_at(record, 40), used: false };
    let end = run.at.checked_add(run.bytes.into())?;
    (run.is_sound(first) && end <= data).then_some(((id, first), run))
}

fn path(dir: &Path, number: u64, what: &str) -> PathBuf {
    dir.join(format!("{number:016x}.{what}"))
}

/// Number of a cache file, from the name of one of its two files.
fn number(name: &str) -> Option<u64> {
    let (digits, what) = name.split_once('.').filter(|(_, what)| [DATA, INDEX].contains(what))?;
    let number = u64::from_str_radix(digits, 16).ok().filter(|n| *n < NUMBER_MAX)?;
    (format!("{number:016x}.{what}") == name).then_some(number)
}

/// Numbers of the cache files in a directory. What has other names is left alone.
pub(super) fn numbers(dir: &Path) -> io::Result<BTreeSet<u64>> {
    let names = fs::read_dir(dir)?.take(NAMES_MAX).filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    Ok(names.filter_map(|name| number(&name)).collect())
}

/// Opens a file for reading and writing, and makes it if `create` is set. It must be a file that only this user can
/// change: a checksum stops damage, and no forger.
pub(super) fn open(path: &Path, create: bool) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).create(create).truncate(false).mode(0o600);
    let file = options.custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path)?; // it may be a pipe
    let found = file.metadata()?;
    let own = found.is_file() && found.uid() == nix::unistd::geteuid().as_raw() && found.mode() & 0o077 == 0;
    if own {
        return Ok(file);
    }
    Err(io::Error::new(ErrorKind::PermissionDenied, format!("{} is open to other users", path.display())))
}

/// Makes the two files of a new cache file, which are empty: data, then index.
pub(super) fn create(dir: &Path, number: u64) -> io::Result<(File, File)> {
    let new = |what| {
        let file = open(&path(dir, number, what), true)?;
        file.set_len(0)?;
        Ok::<_, io::Error>(file)
    };
    Ok((new(DATA)?, new(INDEX)?))
}

/// A cache file that was there.
pub(super) struct FoundFile {
    pub file: CacheFile,
    pub index: File,
    /// The frames are of this owner, and more may follow. None = of another one: they only take room.
    pub seed: Option<u32>,
}

/// Reads which frames a cache file has, at most `most` runs.
pub(super) fn load(dir: &Path, number: u64, owner: &CacheOwner, most: usize) -> io::Result<FoundFile> {
    let (data, index) = (open(&path(dir, number, DATA), false)?, open(&path(dir, number, INDEX), false)?);
    let (data_bytes, index_bytes) = (data.metadata()?.len(), index.metadata()?.len());
    let (mut reader, mut record) = (BufReader::new(&index), [0; RECORD]);
    reader.read_exact(&mut record)?;
    if record[..8] != MAGIC || u64_at(&record, 36) != number || record[SUM..] != sum(0, &record) {
        return Err(ErrorKind::InvalidData.into());
    }
    let seed = (record == header(owner, number)).then(|| seed(&record));
    let mut runs = BTreeMap::new();
    if let Some(seed) = seed {
        for _ in 0..most {
            if reader.read_exact(&mut record).is_err() {
                break; // the end; what a killed client has begun there is written over
            }
            runs.extend(decode(seed, &record, data_bytes));
        }
    }
    let bytes = data_bytes.saturating_add(index_bytes);
    Ok(FoundFile { file: CacheFile { number, data: Arc::new(data), bytes, runs }, index, seed })
}

/// Whether an open file has lost its name.
pub(super) fn is_removed(file: &File) -> bool {
    file.metadata().map_or(true, |found| found.nlink() == 0)
}

/// Whether a cache file has fewer bytes than were written. A torn entry that was overwritten counts twice in those.
pub(super) fn is_truncated(dir: &Path, number: u64, written: u64) -> bool {
    let bytes = |what| fs::metadata(path(dir, number, what)).map(|found| found.len());
    matches!((bytes(DATA), bytes(INDEX)), (Ok(data), Ok(index)) if data + index < written.saturating_sub(RECORD as u64))
}

/// Removes a cache file. The index first: data alone is nothing.
pub(super) fn remove(dir: &Path, number: u64) {
    for what in [INDEX, DATA] {
        let _ = fs::remove_file(path(dir, number, what)); // it may be gone, or the disk takes no changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{ClusterId, StoreId, VolumeId};

    const OWNER: CacheOwner = CacheOwner { cluster: ClusterId(1 << 100), volume: VolumeId(7), store: StoreId(3) };

    fn key(counter: u64) -> RunKey {
        (ObjectId { session: SessionId(9 << 90), incarnation: Incarnation(4), counter }, 2)
    }

    #[test]
    fn entries_come_back_only_under_their_own_header_and_whole() {
        let (mine, run) = (seed(&header(&OWNER, 5)), Run { at: 70_000, bytes: 65_544, frames: 1, used: false });
        let record = entry(mine, &key(8), &run);
        assert_eq!(decode(mine, &record, 200_000), Some((key(8), run)));
        assert_eq!(decode(mine, &record, 135_543), None, "the data ends before");
        let others = [header(&OWNER, 6), header(&CacheOwner { volume: VolumeId(8), ..OWNER }, 5)];
        assert!(others.iter().all(|other| decode(seed(other), &record, 200_000).is_none()));
        for at in 0..RECORD {
            let mut torn = record;
            torn[at] ^= 0x10;
            assert_eq!(decode(mine, &torn, 200_000), None, "byte {at}");
        }
        let beyond = Run { at: u64::MAX, ..run };
        assert_eq!(decode(mine, &entry(mine, &key(8), &beyond), u64::MAX), None);
        assert_eq!(decode(mine, &[0; RECORD], 200_000), None, "what a file has where it was never written");
    }

    #[test]
    fn only_files_of_the_cache_have_numbers() {
        let dir = tempfile::tempdir().expect("a directory");
        for name in ["0000000000000005.data", "00000000000000ff.index", "5.data", "lock", "+000000000000005.data"] {
            fs::write(dir.path().join(name), b"").expect("written");
        }
        fs::write(dir.path().join("ffffffffffffffff.data"), b"").expect("written");
        assert_eq!(numbers(dir.path()).expect("numbers"), BTreeSet::from([5, 255]));
    }

    #[test]
    fn files_that_others_can_change_are_not_opened() {
        let dir = tempfile::tempdir().expect("a directory");
        let (file, link) = (dir.path().join("file"), dir.path().join("link"));
        drop(open(&file, true).expect("made"));
        assert_eq!(fs::metadata(&file).expect("metadata").mode() & 0o777, 0o600);
        std::os::unix::fs::symlink(&file, &link).expect("linked");
        assert!(open(&file, false).is_ok() && open(&link, false).is_err() && open(dir.path(), false).is_err());
        fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o620)).expect("mode");
        assert_eq!(open(&file, false).map_err(|e| e.kind()).err(), Some(ErrorKind::PermissionDenied));
    }

    #[test]
    fn a_cache_file_says_which_frames_it_has_and_whose() {
        let dir = tempfile::tempdir().expect("a directory");
        let (data, index) = create(dir.path(), 5).expect("made");
        let write =
            |file: &File, bytes: &[u8], at| std::os::unix::fs::FileExt::write_all_at(file, bytes, at).expect("written");
        write(&data, &[1; 100_000], 0);
        let (head, run) = (header(&OWNER, 5), Run { at: 0, bytes: 65_544, frames: 1, used: false });
        write(&index, &head, 0);
        write(&index, &entry(seed(&head), &key(1), &run), 2 * RECORD as u64);
        write(&index, &entry(seed(&head), &key(2), &run)[..30], 3 * RECORD as u64);
        let found = load(dir.path(), 5, &OWNER, 100).expect("found");
        assert_eq!((found.seed, found.file.runs), (Some(seed(&head)), BTreeMap::from([(key(1), run)])));
        assert_eq!(found.file.bytes, 100_000 + 3 * RECORD as u64 + 30);
        assert!(load(dir.path(), 5, &OWNER, 0).expect("found").file.runs.is_empty());
        let other = load(dir.path(), 5, &CacheOwner { cluster: ClusterId(1), ..OWNER }, 100).expect("found");
        assert_eq!((other.seed, other.file.runs.len()), (None, 0));
        write(&index, b"X", 0);
        assert!(load(dir.path(), 5, &OWNER, 100).is_err());
        remove(dir.path(), 5);
        assert!(numbers(dir.path()).expect("numbers").is_empty());
    }
}
