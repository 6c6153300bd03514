//! The check of a volume across its partitions, and corrections.

use super::{
    common::{self, from_inos, inos, need},
    data,
};
use crate::metanode::v1 as pb;
use fusefs_types::{
    FsError, FsResult, Hlc, Ino, PartitionId, SessionId,
    check::{
        CheckMarks, CheckPage, CheckQuery, CheckReply, CheckedInode, CheckedName, CountedEntries, InodePlace, Mend,
        NamePlace,
    },
    limits,
};

pub(super) fn place(p: NamePlace) -> pb::NamePlace {
    pb::NamePlace { directory: p.directory.0, cookie: p.cookie }
}

pub(super) fn from_place(p: pb::NamePlace) -> NamePlace {
    NamePlace { directory: Ino(p.directory), cookie: p.cookie }
}

fn counted(c: CountedEntries) -> pb::CountedEntries {
    pb::CountedEntries { entries: c.entries, subdirs: c.subdirs, next: c.next, version: c.version }
}

fn from_inode_place(ino: u64, counted: Option<pb::CountedEntries>) -> InodePlace {
    let c = counted.unwrap_or_default();
    let counted = CountedEntries { entries: c.entries, subdirs: c.subdirs, next: c.next, version: c.version };
    InodePlace { ino: Ino(ino), counted }
}

fn from_only(only: Vec<u64>) -> FsResult<Vec<Ino>> {
    if only.len() > limits::CHECK_ROWS_MAX { Err(FsError::Invalid) } else { Ok(from_inos(only)) }
}

fn from_session(from: SessionId) -> pb::SessionsAsked {
    pb::SessionsAsked { from: common::id128(from.0) }
}

/// Query to the wire.
pub fn query(partition: PartitionId, q: &CheckQuery) -> pb::Check {
    use pb::check::Query as Q;
    let query = match q {
        CheckQuery::Marks => Q::Marks(pb::Empty {}),
        CheckQuery::Inodes(from, only) => {
            Q::Inodes(pb::InodesAsked { from: from.ino.0, only: inos(only), counted: Some(counted(from.counted)) })
        }
        CheckQuery::Names(from, only) => Q::Names(pb::NamesAsked { from: Some(place(*from)), only: inos(only) }),
        CheckQuery::Sessions(from) => Q::Sessions(from_session(*from)),
    };
    pb::Check { partition: partition.0, query: Some(query) }
}

/// Query from the wire.
pub fn from_query(c: pb::Check) -> FsResult<(PartitionId, CheckQuery)> {
    use pb::check::Query as Q;
    let query = match c.query.ok_or(FsError::UpgradeNeeded)? {
        Q::Marks(_) => CheckQuery::Marks,
        Q::Inodes(i) => CheckQuery::Inodes(from_inode_place(i.from, i.counted), from_only(i.only)?),
        Q::Names(n) => CheckQuery::Names(from_place(need(n.from)?), from_only(n.only)?),
        Q::Sessions(s) => CheckQuery::Sessions(common::session(s.from)),
    };
    Ok((PartitionId(c.partition), query))
}

fn inode(i: &CheckedInode) -> pb::CheckedInode {
    pb::CheckedInode {
        ino: i.ino.0,
        kind: data::kind(i.kind),
        links: i.links,
        parent: i.parent.0,
        size: i.size,
        subdirs: i.subdirs,
        change: i.change.0,
        orphan: i.orphan,
        locked: i.locked,
    }
}

fn from_inode(i: pb::CheckedInode) -> FsResult<CheckedInode> {
    Ok(CheckedInode {
        ino: Ino(i.ino),
        kind: data::from_kind(i.kind)?,
        links: i.links,
        parent: Ino(i.parent),
        size: i.size,
        subdirs: i.subdirs,
        change: Hlc(i.change),
        orphan: i.orphan,
        locked: i.locked,
    })
}

fn name(n: &CheckedName) -> pb::CheckedName {
    pb::CheckedName {
        place: Some(place(n.place)),
        name: n.name.as_ref().map(|name| name.bytes().clone()).unwrap_or_default(),
        child: n.child.0,
        kind: data::kind(n.kind),
    }
}

fn from_name(n: pb::CheckedName) -> FsResult<CheckedName> {
    Ok(CheckedName {
        place: from_place(need(n.place)?),
        name: if n.name.is_empty() { None } else { Some(data::from_name(n.name)?) },
        child: Ino(n.child),
        kind: data::from_kind(n.kind)?,
    })
}

fn marks(m: &CheckMarks) -> pb::CheckMarks {
    let free = m.free.iter().map(|(from, to)| pb::FreeNumbers { from: *from, to: *to }).collect();
    pb::CheckMarks { ended: m.ended, next: m.next, free, mended: m.mended }
}

fn from_marks(m: pb::CheckMarks) -> CheckMarks {
    let free = m.free.into_iter().map(|f| (f.from, f.to)).collect();
    CheckMarks { ended: m.ended, next: m.next, free, mended: m.mended }
}

/// Reply to the wire.
pub fn reply(a: &CheckReply) -> pb::Checked {
    use pb::checked::Reply as A;
    let reply = match a {
        CheckReply::Marks(m) => A::Marks(marks(m)),
        CheckReply::Inodes(page) => A::Inodes(pb::CheckedInodes {
            rows: page.rows.iter().map(inode).collect(),
            looked: page.looked,
            next: page.next.map(|next| next.ino.0),
            counted: page.next.map(|next| counted(next.counted)),
        }),
        CheckReply::Names(page) => A::Names(pb::CheckedNames {
            rows: page.rows.iter().map(name).collect(),
            looked: page.looked,
            next: page.next.map(place),
        }),
        CheckReply::Sessions(page) => A::Sessions(pb::CheckedSessions {
            rows: page.rows.iter().map(|s| common::id128(s.0).unwrap_or_default()).collect(),
            looked: page.looked,
            next: page.next.map(from_session),
        }),
    };
    pb::Checked { reply: Some(reply) }
}

/// Reply from the wire; the message size bounds it.
pub fn from_reply(a: pb::Checked) -> FsResult<CheckReply> {
    use pb::checked::Reply as A;
    Ok(match a.reply.ok_or(FsError::UpgradeNeeded)? {
        A::Marks(m) => CheckReply::Marks(from_marks(m)),
        A::Inodes(page) => CheckReply::Inodes(CheckPage {
            rows: page.rows.into_iter().map(from_inode).collect::<FsResult<_>>()?,
            looked: page.looked,
            next: page.next.map(|ino| from_inode_place(ino, page.counted)),
        }),
        A::Names(page) => CheckReply::Names(CheckPage {
            rows: page.rows.into_iter().map(from_name).collect::<FsResult<_>>()?,
            looked: page.looked,
            next: page.next.map(from_place),
        }),
        A::Sessions(page) => CheckReply::Sessions(CheckPage {
            rows: page.rows.into_iter().map(|s| common::session(Some(s))).collect(),
            looked: page.looked,
            next: page.next.map(|s| common::session(s.from)),
        }),
    })
}

/// Correction to the wire.
pub fn mend(m: &Mend) -> pb::Mend {
    use pb::mend::Mend as M;
    let mend = match m {
        Mend::DropName { place: at, child } => M::DropName(pb::DropName { place: Some(place(*at)), child: child.0 }),
        Mend::SetLinks { ino, change, links, parent, private } => M::SetLinks(pb::SetLinks {
            ino: ino.0,
            change: change.0,
            links: *links,
            parent: parent.0,
            private: *private,
        }),
        Mend::AddName { directory, name, child, kind, mended } => M::AddName(pb::AddName {
            directory: directory.0,
            name: name.bytes().clone(),
            child: child.0,
            kind: data::kind(*kind),
            mended: *mended,
        }),
        Mend::FenceNames { mended } => M::FenceNames(pb::FenceNames { mended: *mended }),
    };
    pb::Mend { mend: Some(mend) }
}

/// Correction from the wire.
pub fn from_mend(m: pb::Mend) -> FsResult<Mend> {
    use pb::mend::Mend as M;
    Ok(match m.mend.ok_or(FsError::UpgradeNeeded)? {
        M::DropName(d) => Mend::DropName { place: from_place(need(d.place)?), child: Ino(d.child) },
        M::SetLinks(s) => Mend::SetLinks {
            ino: Ino(s.ino),
            change: Hlc(s.change),
            links: s.links,
            parent: Ino(s.parent),
            private: s.private,
        },
        M::AddName(a) => Mend::AddName {
            directory: Ino(a.directory),
            name: data::from_name(a.name)?,
            child: Ino(a.child),
            kind: data::from_kind(a.kind)?,
            mended: a.mended,
        },
        M::FenceNames(f) => Mend::FenceNames { mended: f.mended },
    })
}
