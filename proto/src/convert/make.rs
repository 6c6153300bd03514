//! The parts of transactions that make inodes.

use super::{common, data, external};
use crate::metanode::v1::{self as pb, make_file_part::Node};
use fusefs_types::{FileKind, FsError, FsResult, Ino, ops::NewNode, txn::TxnPart};

/// What a new file is. None for a directory, which has a part of its own.
pub(super) fn node(node: &NewNode) -> Option<Node> {
    match node {
        NewNode::File => Some(Node::File(pb::Empty {})),
        NewNode::Symlink(target) => Some(Node::Symlink(target.clone())),
        NewNode::Special(kind, rdev) => Some(Node::Special(pb::Special { kind: data::kind(*kind), rdev: *rdev })),
        NewNode::External(x) => Some(Node::External(external::file(x))),
        NewNode::Directory => None,
    }
}

pub(super) fn from_file(m: pb::MakeFilePart) -> FsResult<TxnPart> {
    let node = match m.node.ok_or(FsError::UpgradeNeeded)? {
        Node::File(_) => NewNode::File,
        Node::External(x) => NewNode::External(external::from_file(&x)?),
        Node::Symlink(target) => NewNode::Symlink(data::from_target(target)?),
        Node::Special(s) => match data::from_kind(s.kind)? {
            FileKind::Regular | FileKind::Directory | FileKind::Symlink => return Err(FsError::Invalid),
            kind => NewNode::Special(kind, s.rdev),
        },
    };
    Ok(TxnPart::MakeFile {
        near: common::from_range_key(m.near)?,
        node,
        mode: data::from_mode(m.mode)?,
        uid: m.uid,
        gid: m.gid,
        project: m.project,
        default_acl: data::from_xattr_value(m.default_acl)?,
    })
}

pub(super) fn from_directory(m: pb::MakeDirectoryPart) -> FsResult<TxnPart> {
    Ok(TxnPart::MakeDirectory {
        near: common::from_range_key(m.near)?,
        parent: Ino(m.parent),
        mode: data::from_mode(m.mode)?,
        uid: m.uid,
        gid: m.gid,
        depth: u8::try_from(m.depth).map_err(|_| FsError::Invalid)?,
        project: m.project,
        default_acl: data::from_xattr_value(m.default_acl)?,
    })
}
