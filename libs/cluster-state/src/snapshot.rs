//! Snapshot stream: magic `FFMS`, version byte, body length (u64), body, CRC32C of everything before it.

use crate::{
    ClusterState,
    backups::Backups,
    codec, level,
    point_notes::PointNotes,
    record::{AccessRecord, Additions, Move, PublicationKey},
};
use fusefs_types::{
    FamilyId, NodeId, PartitionId, SessionId, StoreId, VolumeId,
    cluster::{Duty, Publication, SourceRecord, StoreSts},
};
use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
};

const MAGIC: &[u8; 4] = b"FFMS";
/// Version 12 has at its end the [`SourceTables`]. It is written from [`level::SOURCES`] on.
const VERSION: u8 = 12;
/// Version 11 has at its end the sessions whose mounts may return. It is written from [`level::EVICTION`] on.
const VERSION_11: u8 = 11;
/// Version 10 has at its end the pins and sizes of restore points. It is written from [`level::UNDELETE`] on.
const VERSION_10: u8 = 10;
/// Version 9 has at its end the partitions that volumes are to gain. It is written from [`level::GROWTH`] on.
const VERSION_9: u8 = 9;
/// Version 8 has the restore points at its end. It is written from [`level::POINTS`] on.
const VERSION_8: u8 = 8;
/// Version 7 has at its end which volumes have a prefix of their own, and where mounts get keys for it. It is written
/// from [`level::VOLUME_KEYS`] on: until then there may be masters that read only the others.
const VERSION_7: u8 = 7;
/// Version 6 has the access tokens at its end. It is written from [`level::ACCESS_AND_RECOVERY`] on.
const VERSION_6: u8 = 6;
/// Version 5 has the zones of metanodes at its end. It is written from [`level::ZONES`] on.
const VERSION_5: u8 = 5;
/// Version 4 has the level of the log at its end, moves, duties and wishes. It is written from [`level::MOVES`] on.
const VERSION_4: u8 = 4;
/// Version 3 has the default store at its end. It is written only when there is one.
const VERSION_3: u8 = 3;
/// Version 2 has at its end the nodes that can mount, and the publications.
const VERSION_2: u8 = 2;
/// Version 1 has neither, and is still read.
const VERSION_1: u8 = 1;
/// A larger body is a damaged length field: a million sessions are about 150 MB.
const BODY_MAX: u64 = 4 << 30;

/// The sources of the cluster, and those of each family that has any.
type SourceTables = (BTreeMap<String, SourceRecord>, Vec<(FamilyId, BTreeMap<String, SourceRecord>)>);

/// Why a snapshot cannot be used.
#[derive(Debug)]
pub enum SnapshotError {
    /// Written by a newer version.
    UpgradeNeeded(u8),
    /// Masters of a newer version have raised the level of their log: commands may follow that this binary does not
    /// know.
    LevelUnknown(u32),
    /// Checksum, length or contents are wrong.
    Damaged,
    /// Reading failed.
    Io(io::Error),
}

impl From<SnapshotError> for io::Error {
    fn from(e: SnapshotError) -> io::Error {
        match e {
            SnapshotError::UpgradeNeeded(v) => io::Error::new(
                io::ErrorKind::Unsupported,
                format!("the cluster state has format version {v}, newer than this binary: upgrade it"),
            ),
            SnapshotError::LevelUnknown(level) => io::Error::new(
                io::ErrorKind::Unsupported,
                format!("the masters' log has level {level}, newer than this binary: upgrade it"),
            ),
            SnapshotError::Damaged => io::Error::new(io::ErrorKind::InvalidData, "the cluster state is damaged"),
            SnapshotError::Io(e) => e,
        }
    }
}

impl ClusterState {
    /// Version and packed state.
    fn body(&self) -> (u8, Vec<u8>) {
        let mut body = codec::pack(self);
        if self.level >= level::SOURCES {
            let linked = self.families().filter(|f| !f.sources.is_empty()).map(|f| (f.id, f.sources.clone()));
            body.extend(codec::pack::<SourceTables>(&(self.sources.clone(), linked.collect())));
            return (VERSION, body);
        }
        if self.level >= level::EVICTION {
            return (VERSION_11, body);
        }
        body.truncate(body.len().saturating_sub(codec::pack(&self.lapsed).len()));
        if self.level >= level::UNDELETE {
            return (VERSION_10, body);
        }
        body.truncate(body.len().saturating_sub(codec::pack(&PointNotes::default()).len()));
        if self.level >= level::GROWTH {
            return (VERSION_9, body);
        }
        body.truncate(body.len().saturating_sub(codec::pack(&Additions::default()).len()));
        if self.level >= level::POINTS {
            return (VERSION_8, body);
        }
        body.truncate(body.len().saturating_sub(codec::pack(&Backups::default()).len()));
        if self.level >= level::VOLUME_KEYS {
            return (VERSION_7, body);
        }
        body.truncate(body.len().saturating_sub(before_volume_keys().len()));
        if self.level >= level::ACCESS_AND_RECOVERY {
            return (VERSION_6, body);
        }
        body.truncate(body.len().saturating_sub(before_tokens().len()));
        if self.level >= level::ZONES {
            return (VERSION_5, body);
        }
        body.truncate(body.len().saturating_sub(before_zones().len()));
        if self.level >= level::MOVES {
            return (VERSION_4, body);
        }
        body.truncate(body.len().saturating_sub(before_moves().len()));
        if self.default_store != StoreId(0) {
            return (VERSION_3, body);
        }
        body.truncate(body.len().saturating_sub(codec::pack(&self.default_store).len()));
        (VERSION_2, body)
    }

    /// Writes the snapshot.
    pub fn write_to(&self, out: &mut dyn Write) -> io::Result<()> {
        let (version, body) = self.body();
        let mut head = MAGIC.to_vec();
        head.push(version);
        head.extend_from_slice(&(body.len() as u64).to_le_bytes());
        let crc = crc32c::crc32c_append(crc32c::crc32c(&head), &body);
        out.write_all(&head)?;
        out.write_all(&body)?;
        out.write_all(&crc.to_le_bytes())
    }

    /// Reads a snapshot of this version or of an older one, and checks it.
    pub fn read_from(from: &mut dyn Read) -> Result<ClusterState, SnapshotError> {
        let mut head = [0u8; 13];
        from.read_exact(&mut head).map_err(cut)?;
        if &head[..4] != MAGIC {
            return Err(SnapshotError::Damaged);
        }
        if !(VERSION_1..=VERSION).contains(&head[4]) {
            return Err(SnapshotError::UpgradeNeeded(head[4]));
        }
        let length = u64::from_le_bytes([head[5], head[6], head[7], head[8], head[9], head[10], head[11], head[12]]);
        if length > BODY_MAX {
            return Err(SnapshotError::Damaged);
        }
        // Grows with what really arrives, not with what the length claims.
        let mut body = Vec::new();
        from.take(length).read_to_end(&mut body).map_err(SnapshotError::Io)?;
        let mut crc = [0u8; 4];
        from.read_exact(&mut crc).map_err(cut)?;
        let want = crc32c::crc32c_append(crc32c::crc32c(&head), &body);
        if u32::from_le_bytes(crc) != want {
            return Err(SnapshotError::Damaged);
        }
        if head[4] == VERSION_1 {
            codec::Pack::put(&BTreeMap::<String, u64>::new(), &mut body);
            codec::Pack::put(&BTreeMap::<PublicationKey, Publication>::new(), &mut body);
        }
        if head[4] < VERSION_3 {
            codec::Pack::put(&StoreId(0), &mut body);
        }
        if head[4] < VERSION_4 {
            body.extend_from_slice(&before_moves());
        }
        if head[4] < VERSION_5 {
            body.extend_from_slice(&before_zones());
        }
        if head[4] < VERSION_6 {
            body.extend_from_slice(&before_tokens());
        }
        if head[4] < VERSION_7 {
            body.extend_from_slice(&before_volume_keys());
        }
        if head[4] < VERSION_8 {
            codec::Pack::put(&Backups::default(), &mut body);
        }
        if head[4] < VERSION_9 {
            codec::Pack::put(&Additions::default(), &mut body);
        }
        if head[4] < VERSION_10 {
            codec::Pack::put(&PointNotes::default(), &mut body);
        }
        if head[4] < VERSION_11 {
            codec::Pack::put(&Vec::<(SessionId, VolumeId)>::new(), &mut body);
        }
        if head[4] < VERSION {
            codec::Pack::put(&SourceTables::default(), &mut body);
        }
        let state = unpack(&body).ok_or(SnapshotError::Damaged)?;
        match state.level {
            newer if newer > level::LEVEL => Err(SnapshotError::LevelUnknown(newer)),
            known if version_at(known) != head[4].max(VERSION_3) => Err(SnapshotError::Damaged),
            _ => Ok(state),
        }
    }

    /// FNV-1a over the packed state, to compare masters.
    pub fn digest(&self) -> u64 {
        self.body().1.iter().fold(0xcbf2_9ce4_8422_2325, |h, b| (h ^ u64::from(*b)).wrapping_mul(0x0100_0000_01b3))
    }
}

fn unpack(body: &[u8]) -> Option<ClusterState> {
    let (mut state, (sources, linked)): (ClusterState, SourceTables) = codec::unpack(body).ok()?;
    state.sources = sources;
    for (family, sources) in linked {
        state.backups.families.get_mut(&family)?.sources = sources;
    }
    Some(state)
}

/// The version follows from the level. At the first one it may also be an earlier one.
fn version_at(known: u32) -> u8 {
    if known >= level::SOURCES {
        VERSION
    } else if known >= level::EVICTION {
        VERSION_11
    } else if known >= level::UNDELETE {
        VERSION_10
    } else if known >= level::GROWTH {
        VERSION_9
    } else if known >= level::POINTS {
        VERSION_8
    } else if known >= level::VOLUME_KEYS {
        VERSION_7
    } else if known >= level::ACCESS_AND_RECOVERY {
        VERSION_6
    } else if known >= level::ZONES {
        VERSION_5
    } else if known >= level::MOVES {
        VERSION_4
    } else {
        VERSION_3
    }
}

/// What versions before 7 leave out at the end: no volume has a prefix of its own.
fn before_volume_keys() -> Vec<u8> {
    codec::pack(&(VolumeId(0), BTreeMap::<StoreId, StoreSts>::new()))
}

/// What versions before 6 leave out before that: no access tokens.
fn before_tokens() -> Vec<u8> {
    codec::pack(&BTreeMap::<u64, AccessRecord>::new())
}

/// What versions before 5 leave out before that: no zones.
fn before_zones() -> Vec<u8> {
    codec::pack(&BTreeMap::<NodeId, String>::new())
}

/// What versions before 4 leave out before that: the first level, and no moves, duties and wishes.
fn before_moves() -> Vec<u8> {
    let moves = BTreeMap::<PartitionId, Move>::new();
    let (duties, wishes) = (BTreeMap::<NodeId, Duty>::new(), BTreeMap::<VolumeId, u32>::new());
    codec::pack(&((level::FIRST, moves), (duties, wishes)))
}

fn cut(e: io::Error) -> SnapshotError {
    if e.kind() == io::ErrorKind::UnexpectedEof { SnapshotError::Damaged } else { SnapshotError::Io(e) }
}
