//! What a file or directory is, and who uses it.

use super::place::{self, Place};
use crate::client::{AdminClient, UNEXPECTED};
use anyhow::{Context, Result, anyhow, bail};
use fusefs_meta_state::gc::packs::is_pack;
use fusefs_types::{
    Attr, FileKind, FsResult, Ino, Name, ObjectId, SessionId, Source,
    cluster::{NodeCall, NodeReply, PartitionInfo, SessionStatus, VolumeMap, VolumeRecord},
    external::ExternalObject,
    lock::HeldLock,
    ops::{Read, ReadReply},
};
use std::{
    collections::BTreeSet,
    os::unix::fs::{DirEntryExt, MetadataExt},
    path::{Path, PathBuf},
};

/// Extents that are looked at. A file with more is described by its beginning.
const EXTENTS_MAX: usize = 1 << 20;
/// Entries of a file's directory in which its other names are looked for.
const SIBLINGS_MAX: usize = 1 << 16;

/// A file or directory as its partition has it.
pub struct Found {
    /// Its volume.
    pub volume: VolumeRecord,
    /// Partitions of the volume.
    pub map: VolumeMap,
    /// Attributes.
    pub attr: Attr,
}

impl Found {
    /// Asks the cluster for a place.
    pub async fn new(cluster: &AdminClient, place: &Place) -> Result<Found> {
        let volume = cluster.volume(&place.volume).await?;
        let map = cluster.map(volume.id).await?;
        let mut ino = place.ino;
        if ino == Ino::ROOT {
            for name in place.part.split('/').filter(|name| !name.is_empty()) {
                let lookup = Read::Lookup { parent: ino, name: Name::new(name.to_owned())?, lease: false };
                let ReadReply::Entry { entry, .. } = read(cluster, &map, ino, &lookup).await? else {
                    bail!(UNEXPECTED)
                };
                ino = entry.with_context(|| format!("volume {} has no {} any more", place.volume, place.part))?.0;
            }
        }
        match read(cluster, &map, ino, &Read::GetAttr { ino }).await? {
            ReadReply::Attr(attr) => Ok(Found { volume, map, attr }),
            _ => bail!(UNEXPECTED),
        }
    }
}

/// The partition that has an inode.
pub fn partition(map: &VolumeMap, ino: Ino) -> Result<&PartitionInfo> {
    let owns = |p: &&PartitionInfo| p.ranges.iter().any(|range| range.contains(ino.into()));
    map.partitions.iter().find(owns).with_context(|| format!("inode {ino} is in a partition that is new; try again"))
}

/// Asks the partition that has an inode.
pub(super) async fn ask(cluster: &AdminClient, map: &VolumeMap, ino: Ino, query: &Read) -> Result<FsResult<ReadReply>> {
    let partition = partition(map, ino)?;
    let reply = cluster.read(map, partition, query).await;
    reply.with_context(|| format!("partition {} has no leader now; see: fusefs status", partition.id))
}

async fn read(cluster: &AdminClient, map: &VolumeMap, ino: Ino, query: &Read) -> Result<ReadReply> {
    let partition = partition(map, ino)?.id;
    ask(cluster, map, ino, query).await?.map_err(|e| anyhow!("partition {partition} refuses: {e}"))
}

/// Where the bytes of a file are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileBytes {
    /// Number of extents.
    pub extents: usize,
    /// The objects that they use.
    pub objects: BTreeSet<ObjectId>,
    /// Bytes in these objects.
    pub in_objects: u64,
    /// Those of them in objects that many files share.
    pub packed: u64,
    /// Bytes that the partition keeps.
    pub inline: u64,
    /// Bytes that are allocated and were never written.
    pub zeroes: u64,
    /// Bytes that only a source has.
    pub external: u64,
    /// The first external object.
    pub origin: Option<ExternalObject>,
    /// There are more extents than were looked at.
    pub more: bool,
}

impl FileBytes {
    async fn of(cluster: &AdminClient, map: &VolumeMap, attr: &Attr) -> Result<FileBytes> {
        let (mut all, mut offset) = (FileBytes::default(), 0);
        while offset < attr.size && !all.more {
            let query = Read::Extents { ino: attr.ino, offset, len: attr.size - offset, data: false };
            let ReadReply::Extents { extents, inline, end, .. } = read(cluster, map, attr.ino, &query).await? else {
                bail!(UNEXPECTED)
            };
            extents.iter().for_each(|extent| all.add(extent.source, extent.len));
            all.more = all.extents >= EXTENTS_MAX || end <= offset;
            offset = end;
            all.origin = all.origin.or_else(|| ExternalObject::decode(&inline.first()?.1).ok());
        }
        Ok(all)
    }

    /// Counts an extent.
    pub fn add(&mut self, source: Source, len: u64) {
        self.extents += 1;
        match source {
            Source::Object { id, .. } => {
                self.objects.insert(id);
                self.in_objects += len;
                self.packed += if is_pack(id) { len } else { 0 };
            }
            Source::Inline { .. } => self.inline += len,
            Source::Zero => self.zeroes += len,
            Source::External { .. } => self.external += len,
        }
    }
}

/// Everything that the command shows.
pub struct Described {
    /// As the user has typed it.
    pub path: String,
    /// Where its volume is mounted.
    pub point: PathBuf,
    /// Its names, as far as they are known.
    pub names: Vec<String>,
    /// The file.
    pub found: Found,
    /// Its data.
    pub bytes: FileBytes,
    /// Locks of applications.
    pub locks: Vec<HeldLock>,
    /// Sessions that have it open, or the one that has this directory for itself.
    pub holders: Vec<SessionId>,
    /// Sessions of the volume.
    pub sessions: Vec<SessionStatus>,
}

/// The names of a file in the directory of `path`. Inodes do not know their names, so those in other directories would
/// take a walk over the volume.
fn names(path: &Path, attr: &Attr) -> Vec<String> {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let dir = path.parent().filter(|_| attr.kind != FileKind::Directory && attr.nlink > 1);
    // A directory that this user may not list has no other names to show.
    let entries = dir.and_then(|dir| dir.read_dir().ok()).into_iter().flatten().take(SIBLINGS_MAX).flatten();
    let shown = path.symlink_metadata().map_or(attr.ino.0, |m| m.ino()); // another one with `inode32`
    let same = entries.filter(|entry| entry.ino() == shown).take(attr.nlink as usize).map(|entry| entry.path());
    let all: BTreeSet<PathBuf> = same.chain([path.clone()]).collect();
    all.iter().map(|name| name.display().to_string()).collect()
}

/// Describes what is at a path in a mounted volume.
pub async fn describe(cluster: &AdminClient, path: &Path) -> Result<Described> {
    let place = place::find_settled(&*cluster.env.observer, path)?;
    let found = Found::new(cluster, &place).await?;
    let (map, ino) = (&found.map, found.attr.ino);
    let bytes = match found.attr.kind {
        FileKind::Regular => FileBytes::of(cluster, map, &found.attr).await?,
        _ => FileBytes::default(),
    };
    let ReadReply::Locks(locks) = read(cluster, map, ino, &Read::ListLocks { ino }).await? else { bail!(UNEXPECTED) };
    let owner = partition(map, ino)?.id;
    let NodeReply::Sessions(holders) = cluster.ask_leader(map, owner, NodeCall::Openers(owner, ino)).await? else {
        bail!(UNEXPECTED)
    };
    let sessions = cluster.sessions(found.volume.id).await?;
    let names = names(path, &found.attr);
    Ok(Described {
        path: path.display().to_string(),
        point: place.point,
        names,
        found,
        bytes,
        locks,
        holders,
        sessions,
    })
}
