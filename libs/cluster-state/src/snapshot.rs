//! Snapshot stream: magic `FFMS`, version byte, body length (u64), body, CRC32C of everything before it.

use crate::{
    ClusterState,
    backups::Backups,
    codec, level,
    point_notes::PointNotes,
    record::{AccessRecord, Additions, Move, PublicationKey},
    token_uses::TokenUses,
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
/// [`added_after`] says what the earlier versions lack.
const VERSION: u8 = 14;
/// Written below [`level::TOKEN_USES`], while masters of release b7cace5d may have to read it.
const VERSION_AT_FLOOR: u8 = 12;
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
        let linked = self.families().filter(|f| !f.sources.is_empty()).map(|f| (f.id, f.sources.clone()));
        body.extend(codec::pack::<SourceTables>(&(self.sources.clone(), linked.collect())));
        if self.level < level::TOKEN_USES {
            return (VERSION_AT_FLOOR, body);
        }
        body.extend(codec::pack(&self.token_uses));
        body.extend(codec::pack(&self.markers));
        body.extend(codec::pack(&self.plain_text));
        (VERSION, body)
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
        if !(1..=VERSION).contains(&head[4]) {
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
        body.extend(added_after(head[4]));
        let state = unpack(&body).ok_or(SnapshotError::Damaged)?;
        if state.level > level::LEVEL { Err(SnapshotError::LevelUnknown(state.level)) } else { Ok(state) }
    }

    /// FNV-1a over the packed state, to compare masters.
    pub fn digest(&self) -> u64 {
        self.body().1.iter().fold(0xcbf2_9ce4_8422_2325, |h, b| (h ^ u64::from(*b)).wrapping_mul(0x0100_0000_01b3))
    }
}

/// What the versions of the snapshot after `version` have added to the end of its body, with the values of a state
/// that has none of it.
pub fn added_after(version: u8) -> Vec<u8> {
    let (moves, wishes) = (BTreeMap::<PartitionId, Move>::new(), BTreeMap::<VolumeId, u32>::new());
    let additions = [
        (2, codec::pack(&(BTreeMap::<String, u64>::new(), BTreeMap::<PublicationKey, Publication>::new()))),
        (3, codec::pack(&StoreId(0))), // the default store
        (4, codec::pack(&((level::FIRST, moves), (BTreeMap::<NodeId, Duty>::new(), wishes)))),
        (5, codec::pack(&BTreeMap::<NodeId, String>::new())), // zones
        (6, codec::pack(&BTreeMap::<u64, AccessRecord>::new())),
        (7, codec::pack(&(VolumeId(0), BTreeMap::<StoreId, StoreSts>::new()))),
        (8, codec::pack(&Backups::default())),
        (9, codec::pack(&Additions::default())),
        (10, codec::pack(&PointNotes::default())),
        (11, codec::pack(&Vec::<(SessionId, VolumeId)>::new())), // sessions whose mounts may return
        (12, codec::pack(&SourceTables::default())),
        (13, codec::pack(&TokenUses::default())),
        (13, codec::pack(&ClusterState::new().markers)),
        (14, codec::pack(&None::<bool>)), // whether plain text is allowed
    ];
    additions.into_iter().filter(|(added_by, _)| *added_by > version).flat_map(|(_, bytes)| bytes).collect()
}

fn unpack(body: &[u8]) -> Option<ClusterState> {
    let (mut state, ((sources, linked), (uses, (markers, plain_text)))): (ClusterState, (SourceTables, _)) =
        codec::unpack(body).ok()?;
    (state.sources, state.token_uses, state.markers, state.plain_text) = (sources, uses, markers, plain_text);
    for (family, sources) in linked {
        state.backups.families.get_mut(&family)?.sources = sources;
    }
    Some(state)
}

fn cut(e: io::Error) -> SnapshotError {
    if e.kind() == io::ErrorKind::UnexpectedEof { SnapshotError::Damaged } else { SnapshotError::Io(e) }
}
