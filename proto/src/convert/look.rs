//! Users' queries about a directory tree, a file and a session.

use super::common::{self, from_inos, inos, need};
use crate::metanode::v1 as pb;
use fusefs_types::{
    FsError, FsResult, Ino, PartitionId, SessionId,
    cluster::SessionLoad,
    limits,
    tree::{LinkedFile, TreePage, TreeQuery, TreeSum},
};

/// Query about a tree to the wire.
pub fn count_tree(partition: PartitionId, q: &TreeQuery) -> pb::CountTree {
    let tree = pb::Tree { dirs: inos(&q.dirs), from: q.from, files: inos(&q.files) };
    pb::CountTree { partition: partition.0, tree: Some(tree) }
}

/// Query about a tree from the wire.
pub fn from_count_tree(c: pb::CountTree) -> FsResult<(PartitionId, TreeQuery)> {
    let tree = need(c.tree)?;
    if tree.dirs.len().max(tree.files.len()) > limits::TREE_ASKED_MAX {
        return Err(FsError::Invalid);
    }
    let (dirs, files) = (from_inos(tree.dirs), from_inos(tree.files));
    Ok((PartitionId(c.partition), TreeQuery { dirs, from: tree.from, files }))
}

/// Query about an inode to the wire.
pub fn inode_name(partition: PartitionId, ino: Ino) -> pb::InodeName {
    pb::InodeName { partition: partition.0, ino: ino.0 }
}

/// Reply about a tree to the wire.
pub fn tree(page: &TreePage) -> pb::CountedTree {
    let linked = |file: &LinkedFile| pb::LinkedFile { ino: file.ino.0, bytes: file.bytes, stored: file.stored };
    let TreeSum { files, dirs, bytes, stored } = page.sum;
    pb::CountedTree {
        files,
        dirs,
        bytes,
        stored,
        left: Some(pb::Tree { dirs: inos(&page.dirs), from: page.from, files: inos(&page.files_elsewhere) }),
        dirs_elsewhere: inos(&page.dirs_elsewhere),
        linked: page.linked.iter().map(linked).collect(),
    }
}

/// Reply about a tree from the wire; the message size bounds it.
pub fn from_tree(t: pb::CountedTree) -> FsResult<TreePage> {
    let left = need(t.left)?;
    let linked = |file: pb::LinkedFile| LinkedFile { ino: Ino(file.ino), bytes: file.bytes, stored: file.stored };
    Ok(TreePage {
        sum: TreeSum { files: t.files, dirs: t.dirs, bytes: t.bytes, stored: t.stored },
        dirs: from_inos(left.dirs),
        from: left.from,
        dirs_elsewhere: from_inos(t.dirs_elsewhere),
        files_elsewhere: from_inos(left.files),
        linked: t.linked.into_iter().map(linked).collect(),
    })
}

/// Sessions to the wire.
pub fn sessions(all: &[SessionId]) -> pb::Sessions {
    pb::Sessions { sessions: all.iter().map(|s| common::id128(s.0).unwrap_or_default()).collect() }
}

/// Sessions from the wire; the message size bounds them.
pub fn from_sessions(all: pb::Sessions) -> Vec<SessionId> {
    all.sessions.into_iter().map(|s| common::session(Some(s))).collect()
}

/// Loads to the wire.
pub fn loads(all: &[SessionLoad]) -> pb::SessionLoads {
    let load = |l: &SessionLoad| pb::SessionLoad {
        session: common::id128(l.session.0),
        reads: l.reads,
        writes: l.writes,
        bytes: l.bytes,
        busy_ns: l.busy_ns,
    };
    pb::SessionLoads { loads: all.iter().map(load).collect() }
}

/// Loads from the wire; the message size bounds them.
pub fn from_loads(all: pb::SessionLoads) -> Vec<SessionLoad> {
    let load = |l: pb::SessionLoad| SessionLoad {
        session: common::session(l.session),
        reads: l.reads,
        writes: l.writes,
        bytes: l.bytes,
        busy_ns: l.busy_ns,
    };
    all.loads.into_iter().map(load).collect()
}
