//! The file from which a restarted server resumes its mount (`docs/reference/FORMATS.md`). It is never synced: a mount
//! does not outlive its kernel.

use fusefs_mount_host::point::MountSettings;
use fusefs_types::{ClusterId, Ino, Rng, SessionId, VolumeId, ids::MountId};
use std::{
    fs::{DirBuilder, File, TryLockError},
    io,
    os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt},
    path::Path,
};

/// The first word, with the version of the format.
const MAGIC: u128 = u128::from_le_bytes(*b"fusefs nfs v2\0\0\0");
const WORD: usize = size_of::<u128>();
const IDENTITY_WORDS: usize = 8;
/// Mutations that are remembered.
pub(super) const CALLS_MAX: usize = 256;

/// What makes a server the one that a mount talks to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MountIdentity {
    /// Names the export: random bits, then [`volume_tag`]. Every local user sees it once it is mounted.
    name: u128,
    /// Part of each file handle.
    pub secret: u128,
    pub mount: MountId,
    /// 0 = not open yet.
    pub session: SessionId,
    pub incarnation: u32,
    pub volume: (ClusterId, VolumeId),
    /// The mounted subdirectory.
    pub root: Option<Ino>,
    /// See [`option_bits`]. 0 = not recorded.
    pub options: u8,
}

/// A mutation that the NFS client may send again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordedCall {
    /// One of [`CALLS_MAX`].
    pub place: usize,
    /// Its XID, and a checksum of the call.
    pub key: u64,
    /// Number in its operation ID.
    pub number: u64,
}

/// Lets the mount table tell which volume, or directory of a volume, was asked for.
fn volume_tag(volume: &str) -> u32 {
    crc32c::crc32c(volume.as_bytes())
}

/// The options that the kernel's unwritten pages and its handles rely on.
pub(super) fn option_bits(mount: &MountSettings) -> u8 {
    1 | u8::from(mount.read_only) << 1 | u8::from(mount.mac_names) << 2
}

/// Whether an export was made for this volume.
pub(super) fn is_export_of(export: &str, volume: &str) -> bool {
    export.ends_with(&format!("{:08x}", volume_tag(volume)))
}

impl MountIdentity {
    pub(super) fn new(volume: &str, rng: &dyn Rng) -> MountIdentity {
        let name = rng.next_u128() << u32::BITS | u128::from(volume_tag(volume));
        let (secret, mount, volume) = (rng.next_u128(), MountId(rng.next_u128()), (ClusterId(0), VolumeId(0)));
        MountIdentity { name, secret, mount, session: SessionId(0), incarnation: 1, volume, root: None, options: 0 }
    }

    /// The last part of the export's path.
    pub(super) fn export(&self) -> String {
        format!("{:032x}", self.name)
    }
}

/// The file, locked.
pub(super) struct NfsRecord(File);

impl NfsRecord {
    /// Opens or creates it in a state directory.
    pub(super) fn lock(dir: &Path) -> io::Result<NfsRecord> {
        let path = dir.join("nfs");
        let named = |e: io::Error| io::Error::new(e.kind(), format!("{}: {e}", path.display()));
        DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(named)?;
        let file = File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(&path);
        let file = file.map_err(named)?;
        match file.try_lock() {
            Ok(()) => Ok(NfsRecord(file)),
            Err(TryLockError::WouldBlock) => {
                Err(named(io::Error::new(io::ErrorKind::WouldBlock, "another process serves this mount")))
            }
            Err(TryLockError::Error(e)) => Err(named(e)),
        }
    }

    fn words(&self) -> Vec<u128> {
        let word = |at: usize| {
            let mut word = [0; WORD];
            self.0.read_exact_at(&mut word, (at * WORD) as u64).ok().map(|()| u128::from_le_bytes(word))
        };
        (0..IDENTITY_WORDS + CALLS_MAX).map_while(word).collect()
    }

    /// What it says, unless it is new. The calls are in the order of their numbers.
    pub(super) fn read(&self) -> Option<(MountIdentity, Vec<RecordedCall>)> {
        let words = self.words();
        let Some((&[MAGIC, name, secret, mount, session, incarnation, cluster, volume], calls)) =
            words.split_first_chunk()
        else {
            return None;
        };
        let root = Some(Ino((volume >> 64) as u64)).filter(|root| root.0 != 0);
        let options = (incarnation >> 32) as u8;
        let (incarnation, volume) = (incarnation as u32, (ClusterId(cluster), VolumeId(volume as u64)));
        let (mount, session) = (MountId(mount), SessionId(session));
        let identity = MountIdentity { name, secret, mount, session, incarnation, volume, root, options };
        let calls = calls.iter().zip(0..).map(|(word, place)| RecordedCall {
            place,
            key: (word >> 64) as u64,
            number: *word as u64,
        });
        let mut calls: Vec<RecordedCall> = calls.filter(|call| call.number != 0).collect();
        calls.sort_unstable_by_key(|call| call.number);
        Some((identity, calls))
    }

    pub(super) fn write_identity(&self, identity: &MountIdentity) -> io::Result<()> {
        let MountIdentity { name, secret, mount, session, incarnation, volume: (cluster, volume), root, options } =
            *identity;
        let incarnation = u128::from(options) << 32 | u128::from(incarnation);
        let volume = u128::from(root.map_or(0, |root| root.0)) << 64 | u128::from(volume.0);
        let words: [u128; IDENTITY_WORDS] = [MAGIC, name, secret, mount.0, session.0, incarnation, cluster.0, volume];
        self.0.write_all_at(words.map(u128::to_le_bytes).as_flattened(), 0)
    }

    pub(super) fn write_call(&self, call: RecordedCall) -> io::Result<()> {
        let word = u128::from(call.key) << 64 | u128::from(call.number);
        self.0.write_all_at(&word.to_le_bytes(), ((IDENTITY_WORDS + call.place) * WORD) as u64)
    }

    /// Empties all places. That also allocates them, so a disk that fills up fails no mutation.
    pub(super) fn forget_calls(&self) -> io::Result<()> {
        self.0.write_all_at(&[0; CALLS_MAX * WORD], (IDENTITY_WORDS * WORD) as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_server_finds_the_identity_and_the_newest_calls() {
        let dir = tempfile::tempdir().unwrap();
        let record = NfsRecord::lock(dir.path()).unwrap();
        assert_eq!(record.read(), None);
        let (mount, session, volume) = (MountId(3), SessionId(4), (ClusterId(6), VolumeId(7)));
        let identity = MountIdentity {
            name: 1,
            secret: u128::MAX,
            mount,
            session,
            incarnation: 5,
            volume,
            root: Some(Ino(8)),
            options: 3,
        };
        record.write_identity(&identity).unwrap();
        let calls: Vec<RecordedCall> =
            (1..=300).map(|number| RecordedCall { place: number as usize % CALLS_MAX, key: !number, number }).collect();
        calls.iter().for_each(|call| record.write_call(*call).unwrap());
        assert!(NfsRecord::lock(dir.path()).is_err(), "two servers for one mount");
        drop(record);
        let record = NfsRecord::lock(dir.path()).unwrap();
        assert_eq!(record.read().unwrap(), (identity, calls[300 - CALLS_MAX..].to_vec()));
    }
}
