//! `fusefs info`: what a file or directory is, and who uses it.

use crate::{
    args::PathArgs,
    cluster::ClusterClient,
    out::plain,
    place::{self, Place},
    show::{self, bytes, json},
    table::Table,
};
use anyhow::{Context, Result, anyhow, bail};
use fusefs_meta_state::gc::packs::is_pack;
use fusefs_types::{
    Attr, FileKind, FsResult, Ino, Name, ObjectId, SessionId, Source,
    cluster::{MasterCall, MasterReply, NodeCall, NodeReply, PartitionInfo, SessionStatus, VolumeMap, VolumeRecord},
    external::ExternalObject,
    lock::{HeldLock, LOCK_END, LockSpace},
    ops::{Read, ReadReply},
};
use serde_json::{Value, json as j};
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
pub(super) struct Found {
    /// Its volume.
    pub volume: VolumeRecord,
    /// Partitions of the volume.
    pub map: VolumeMap,
    /// Attributes.
    pub attr: Attr,
}

impl Found {
    /// Asks the cluster for a place.
    pub async fn new(cluster: &ClusterClient, place: &Place) -> Result<Found> {
        let call = MasterCall::GetVolume(place.volume.clone());
        let volume = super::volume::expect_volume(cluster.call(call).await?)?;
        let MasterReply::Map(map) = cluster.call(MasterCall::GetMap(volume.id)).await? else {
            bail!("unexpected answer")
        };
        let mut ino = place.ino;
        if ino == Ino::ROOT {
            for name in place.part.split('/').filter(|name| !name.is_empty()) {
                let lookup = Read::Lookup { parent: ino, name: Name::new(name.to_owned())?, lease: false };
                let ReadReply::Entry { entry, .. } = read(cluster, &map, ino, &lookup).await? else {
                    bail!("unexpected answer")
                };
                ino = entry.with_context(|| format!("volume {} has no {} any more", place.volume, place.part))?.0;
            }
        }
        match read(cluster, &map, ino, &Read::GetAttr { ino }).await? {
            ReadReply::Attr(attr) => Ok(Found { volume, map, attr }),
            _ => bail!("unexpected answer"),
        }
    }
}

fn partition(map: &VolumeMap, ino: Ino) -> Result<&PartitionInfo> {
    let owns = |p: &&PartitionInfo| p.ranges.iter().any(|range| range.contains(ino.into()));
    map.partitions.iter().find(owns).with_context(|| format!("inode {ino} is in a partition that is new; try again"))
}

/// Asks the partition that has an inode.
pub(super) async fn ask(
    cluster: &ClusterClient,
    map: &VolumeMap,
    ino: Ino,
    question: &Read,
) -> Result<FsResult<ReadReply>> {
    let partition = partition(map, ino)?;
    let answer = cluster.read(map, partition, question).await;
    answer.with_context(|| format!("partition {} has no leader now; see: fusefs status", partition.id))
}

async fn read(cluster: &ClusterClient, map: &VolumeMap, ino: Ino, question: &Read) -> Result<ReadReply> {
    let partition = partition(map, ino)?.id;
    ask(cluster, map, ino, question).await?.map_err(|e| anyhow!("partition {partition} refuses: {e}"))
}

/// Where the bytes of a file are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Bytes {
    extents: usize,
    objects: BTreeSet<ObjectId>,
    in_objects: u64,
    /// Those of them in objects that many files share.
    packed: u64,
    inline: u64,
    zeroes: u64,
    external: u64,
    /// The first external object.
    origin: Option<ExternalObject>,
    /// There are more extents than were looked at.
    more: bool,
}

impl Bytes {
    async fn of(cluster: &ClusterClient, map: &VolumeMap, attr: &Attr) -> Result<Bytes> {
        let (mut all, mut offset) = (Bytes::default(), 0);
        while offset < attr.size && !all.more {
            let question = Read::Extents { ino: attr.ino, offset, len: attr.size - offset, data: false };
            let ReadReply::Extents { extents, inline, end, .. } = read(cluster, map, attr.ino, &question).await? else {
                bail!("unexpected answer")
            };
            extents.iter().for_each(|extent| all.add(extent.source, extent.len));
            all.more = all.extents >= EXTENTS_MAX || end <= offset;
            offset = end;
            all.origin = all.origin.or_else(|| ExternalObject::decode(&inline.first()?.1).ok());
        }
        Ok(all)
    }

    fn add(&mut self, source: Source, len: u64) {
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
pub(super) struct Described {
    /// As the user has typed it.
    pub path: String,
    /// Where its volume is mounted.
    pub point: PathBuf,
    /// Its names, as far as they are known.
    pub names: Vec<String>,
    /// The file.
    pub found: Found,
    /// Its data.
    pub bytes: Bytes,
    /// Locks of applications.
    pub locks: Vec<HeldLock>,
    /// Sessions that have it open, or the one that has this directory for itself; None = the metanode does not tell.
    pub holders: Option<Vec<SessionId>>,
    /// Sessions of the volume.
    pub sessions: Vec<SessionStatus>,
}

/// Executes the command.
pub async fn run(a: PathArgs) -> Result<()> {
    let all = describe(&ClusterClient::new(&a.cluster)?, &a.path).await?;
    if a.output.json {
        return json(&value(&all)?);
    }
    print!("{}", text(&all)?);
    Ok(())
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

async fn describe(cluster: &ClusterClient, path: &Path) -> Result<Described> {
    let place = place::find_settled(path)?;
    let found = Found::new(cluster, &place).await?;
    let (map, ino) = (&found.map, found.attr.ino);
    let bytes = match found.attr.kind {
        FileKind::Regular => Bytes::of(cluster, map, &found.attr).await?,
        _ => Bytes::default(),
    };
    let ReadReply::Locks(locks) = read(cluster, map, ino, &Read::ListLocks { ino }).await? else {
        bail!("unexpected answer")
    };
    let owner = partition(map, ino)?.id;
    let holders = match cluster.ask_leader(map, owner, NodeCall::Holders(owner, ino)).await {
        Ok(NodeReply::Sessions(holders)) => Some(holders),
        _ => None, // a metanode of an earlier version
    };
    let sessions = match cluster.call(MasterCall::ListSessions(found.volume.id)).await? {
        MasterReply::Sessions(sessions) => sessions,
        _ => bail!("unexpected answer"),
    };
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

fn kind(kind: FileKind) -> &'static str {
    match kind {
        FileKind::Regular => "file",
        FileKind::Directory => "directory",
        FileKind::Symlink => "symbolic link",
        _ => "special file",
    }
}

impl Described {
    /// Client and condition of a session.
    fn session(&self, id: SessionId) -> (String, Option<String>) {
        let known = self.sessions.iter().find(|s| s.session == id);
        known.map_or_else(|| (id.to_string(), None), |s| (s.client.clone(), Some(show::condition(s))))
    }
}

fn range(lock: &HeldLock) -> String {
    let end = if lock.end >= LOCK_END { "end".to_owned() } else { lock.end.to_string() };
    match lock.owner.space {
        LockSpace::Flock => "flock".to_owned(),
        LockSpace::Posix => format!("fcntl {} to {end}", lock.start),
    }
}

/// For people.
pub(super) fn text(all: &Described) -> Result<String> {
    let (a, b, owner) = (&all.found.attr, &all.bytes, partition(&all.found.map, all.found.attr.ino)?);
    let mut table = Table::list();
    table.row([&"inode", &format!("{}, {}, link count {}, change {}", a.ino, kind(a.kind), a.nlink, a.change.0)]);
    if a.kind != FileKind::Directory && a.nlink > 1 {
        all.names.iter().for_each(|name| table.row([&"name", &plain(name)]));
        let (more, point) = ((a.nlink as usize).saturating_sub(all.names.len()), all.point.display().to_string());
        if more > 0 {
            table.row([&"name", &format!("{more} more; to see all: find {} -xdev -inum {}", plain(&point), a.ino)]);
        }
    }
    table.row([&"volume", &all.found.volume.name]);
    table.row([&"partition", &owner.id]);
    for m in &owner.members {
        let leads = if owner.leader == Some(m.replica) { ", leads" } else { "" };
        table.row([&"  replica", &format!("{} on {}{leads}", m.replica, m.addr)]);
    }
    if a.kind == FileKind::Regular {
        let more = if b.more { "at least " } else { "" };
        table.row([&"size", &format!("{}, {} stored", bytes(a.size), bytes(a.allocated))]);
        let packed = (b.packed > 0).then(|| format!(" ({} packed with other files)", bytes(b.packed)));
        let objects = format!("{} in {} objects{}", bytes(b.in_objects), b.objects.len(), packed.unwrap_or_default());
        let rest = format!("{} with the metadata, {} zeroes", bytes(b.inline), bytes(b.zeroes));
        table.row([&"data", &format!("{more}{} extents: {objects}, {rest}", b.extents)]);
    }
    if let Some(origin) = &b.origin {
        table.row([&"external", &format!("{}, from {origin}", bytes(b.external))]);
    }
    match &all.holders {
        Some(delegates) if a.kind == FileKind::Directory => {
            for id in delegates {
                let (client, condition) = all.session(*id);
                let condition = condition.unwrap_or_else(|| "ended".into());
                table.row([&"delegated", &format!("to {client} ({condition}): it changes names here alone")]);
            }
        }
        None => table.row([&"open", &"not known: its metanode must be upgraded first"]),
        Some(holders) if holders.is_empty() => table.row([&"open", &"by no client that the partition has heard of"]),
        Some(holders) => {
            for id in holders {
                let (client, condition) = all.session(*id);
                table.row([&"open", &format!("by {client} ({})", condition.unwrap_or_else(|| "ended".into()))]);
            }
        }
    }
    for lock in &all.locks {
        let how = if lock.write { "exclusive" } else { "shared" };
        let (client, _) = all.session(lock.session);
        table.row([&"lock", &format!("{}, {how}, by process {} of {client}", range(lock), lock.pid)]);
    }
    Ok(format!("{}\n{table}", plain(&all.path)))
}

/// For scripts.
pub(super) fn value(all: &Described) -> Result<Value> {
    let (a, b, owner) = (&all.found.attr, &all.bytes, partition(&all.found.map, all.found.attr.ino)?);
    let holder = |id: &SessionId| {
        let (client, condition) = all.session(*id);
        let leased = all.sessions.iter().any(|s| s.session == *id && s.leased);
        j!({"session": id.to_string(), "client": client, "leased": leased, "condition": condition})
    };
    let lock = |l: &HeldLock| {
        j!({"kind": if l.owner.space == LockSpace::Flock { "flock" } else { "fcntl" }, "exclusive": l.write,
            "start": l.start, "end": Some(l.end).filter(|end| *end < LOCK_END), "pid": l.pid,
            "session": l.session.to_string()})
    };
    let mut value = j!({
        "path": all.path, "volume": all.found.volume.name, "inode": a.ino.0, "kind": kind(a.kind), "links": a.nlink,
        "change": a.change.0, "size": a.size, "stored_bytes": a.allocated, "names": all.names,
        "partition": show::partition(owner, None),
        "holders": all.holders.as_ref().map(|holders| holders.iter().map(holder).collect::<Vec<_>>()),
        "locks": all.locks.iter().map(lock).collect::<Vec<_>>(),
    });
    value["data"] = j!({
        "extents": b.extents, "more": b.more, "objects": b.objects.iter().map(ObjectId::key).collect::<Vec<_>>(),
        "object_bytes": b.in_objects, "packed_bytes": b.packed, "inline_bytes": b.inline, "zero_bytes": b.zeroes,
        "external_bytes": b.external
    });
    Ok(value)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use fusefs_types::{
        Hlc, Incarnation, KeyRange, NodeId, PartitionId, ReplicaId, StoreId, Time, Token, VolumeId,
        cluster::{Member, VolumeState},
        lock::LockOwner,
        ops::PartitionUsage,
    };

    /// A file with an object and an inline piece, which a client has open and locked.
    pub fn sample(volume: VolumeRecord, map: VolumeMap, session: SessionStatus) -> Described {
        let attr = Attr {
            ino: Ino(20),
            kind: FileKind::Regular,
            mode: 0o644,
            uid: 1000,
            gid: 1000,
            nlink: 1,
            rdev: 0,
            size: 5096,
            allocated: 5096,
            atime: Time::default(),
            mtime: Time::default(),
            ctime: Time::default(),
            btime: Time::default(),
            change: Hlc(900),
            trunc_seq: 0,
            flags: 0,
            project: 0,
            parent: Ino(0),
            has_xattr: false,
        };
        let mut bytes = Bytes::default();
        let id = ObjectId { session: session.session, incarnation: Incarnation(1), counter: 3 };
        bytes.add(Source::Object { id, home: Ino(20), skip: 0 }, 4096);
        bytes.add(Source::Inline { index: 1, n: 0, skip: 0 }, 1000);
        let owner = LockOwner { space: LockSpace::Posix, id: 1 };
        let lock = HeldLock { session: session.session, owner, start: 0, end: LOCK_END, write: true, pid: 70 };
        Described {
            path: "/mnt/home/a".into(),
            point: "/mnt/home".into(),
            names: vec!["/mnt/home/a".into()],
            found: Found { volume, map, attr },
            bytes,
            locks: vec![lock],
            holders: Some(vec![session.session]),
            sessions: vec![session],
        }
    }

    #[test]
    fn people_see_where_a_file_is_and_who_has_it() {
        let member = Member { replica: ReplicaId(5), node: NodeId(6), addr: "10.0.0.1:7001".into() };
        let partition = PartitionInfo {
            id: PartitionId(4),
            volume: VolumeId(3),
            ranges: vec![KeyRange::inos(1, 1 << 40)],
            members: vec![member],
            leader: Some(ReplicaId(5)),
        };
        let map = VolumeMap { volume: VolumeId(3), generation: 1, partitions: vec![partition] };
        let session = SessionStatus {
            session: SessionId(7),
            volume: VolumeId(3),
            token: Token::default(),
            client: "host pid 70 at /mnt/home".into(),
            leased: true,
            silent_ms: 0,
            attached: Vec::new(),
            ending: false,
        };
        let volume = VolumeRecord {
            id: VolumeId(3),
            name: "home".into(),
            state: VolumeState::Ready,
            store: StoreId(1),
            capacity: 0,
            inodes: 0,
            replicas: 1,
            missing: 0,
            backup: Default::default(),
            hash_key: [0; 16],
            redundancy: String::new(),
            labels: Vec::new(),
            usage: PartitionUsage::default(),
        };
        let mut all = sample(volume, map, session);
        let shown = text(&all).unwrap();
        for part in [
            "inode      20, file, link count 1, change 900",
            "5 on 10.0.0.1:7001, leads",
            "2 extents: 4.0 KiB in 1 objects, 1000 B with the metadata, 0 B zeroes",
            "by host pid 70 at /mnt/home (alive)",
            "fcntl 0 to end, exclusive, by process 70 of host pid 70 at /mnt/home",
        ] {
            assert!(shown.contains(part), "{part} is missing in\n{shown}");
        }
        let pack = ObjectId { session: SessionId(1 << 127 | 4), incarnation: Incarnation(1), counter: 9 };
        all.bytes.add(Source::Object { id: pack, home: Ino(20), skip: 0 }, 1024);
        let shown = text(&all).unwrap();
        assert!(shown.contains("5.0 KiB in 2 objects (1.0 KiB packed with other files)"), "{shown}");
        all.found.attr.kind = FileKind::Directory;
        let shown = text(&all).unwrap();
        assert!(shown.contains("to host pid 70 at /mnt/home (alive): it changes names here alone"), "{shown}");
    }
}
