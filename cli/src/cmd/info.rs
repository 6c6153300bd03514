//! `fusefs info`: what a file or directory is, and who uses it.

use crate::{
    args::PathArgs,
    cluster::ClusterClient,
    out::plain,
    show::{self, bytes, json},
    table::Table,
};
use anyhow::Result;
use fusefs_admin::files::info::{Described, describe, partition};
use fusefs_types::{
    FileKind, ObjectId, SessionId,
    lock::{HeldLock, LOCK_END, LockSpace},
};
use serde_json::{Value, json as j};

/// Executes the command.
pub async fn run(a: PathArgs) -> Result<()> {
    let all = describe(&*ClusterClient::new(&a.cluster)?, &a.path).await?;
    if a.output.json {
        return json(&value(&all)?);
    }
    print!("{}", text(&all)?);
    Ok(())
}

fn kind(kind: FileKind) -> &'static str {
    match kind {
        FileKind::Regular => "file",
        FileKind::Directory => "directory",
        FileKind::Symlink => "symbolic link",
        _ => "special file",
    }
}

/// Client and condition of a session.
fn client_of(all: &Described, id: SessionId) -> (String, Option<String>) {
    let known = all.sessions.iter().find(|s| s.session == id);
    known.map_or_else(|| (id.to_string(), None), |s| (s.client.clone(), Some(show::condition(s))))
}

fn range(lock: &HeldLock) -> String {
    let end = if lock.end >= LOCK_END { "end".to_owned() } else { lock.end.to_string() };
    match lock.owner.space {
        LockSpace::Flock => "flock".to_owned(),
        LockSpace::Posix => format!("fcntl {} to {end}", lock.start),
    }
}

/// The text for users.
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
    if all.holders.is_empty() && a.kind != FileKind::Directory {
        table.row([&"open", &"by no client that the partition has heard of"]);
    }
    for id in &all.holders {
        let (client, condition) = client_of(all, *id);
        let holder = format!("{client} ({})", condition.unwrap_or_else(|| "ended".into()));
        match a.kind {
            FileKind::Directory => table.row([&"delegated", &format!("to {holder}: it changes names here alone")]),
            _ => table.row([&"open", &format!("by {holder}")]),
        }
    }
    for lock in &all.locks {
        let how = if lock.write { "exclusive" } else { "shared" };
        let (client, _) = client_of(all, lock.session);
        table.row([&"lock", &format!("{}, {how}, by process {} of {client}", range(lock), lock.pid)]);
    }
    Ok(format!("{}\n{table}", plain(&all.path)))
}

/// For scripts.
pub(super) fn value(all: &Described) -> Result<Value> {
    let (a, b, owner) = (&all.found.attr, &all.bytes, partition(&all.found.map, all.found.attr.ino)?);
    let holder = |id: &SessionId| {
        let (client, condition) = client_of(all, *id);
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
        "holders": all.holders.iter().map(holder).collect::<Vec<_>>(),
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
    use fusefs_admin::files::info::{FileBytes, Found};
    use fusefs_types::{
        Attr, Hlc, Incarnation, Ino, KeyRange, NodeId, PartitionId, ReplicaId, Source, StoreId, Time, Token, VolumeId,
        cluster::{Member, PartitionInfo, SessionStatus, VolumeMap, VolumeRecord, VolumeState},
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
        let mut bytes = FileBytes::default();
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
            holders: vec![session.session],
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
            access: None,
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
