//! Queries of `fusefs fsck`, `fusefs du` and `fusefs info`. Each is served from the state of one moment, outside the
//! runtime and without the lock of the state.

use crate::node::Metanode;
use fusefs_meta_state::Partition;
use fusefs_types::{
    FileKind, FsError, Ino, PartitionId, SessionId,
    check::CheckQuery,
    cluster::NodeReply,
    limits,
    ops::{Read, ReadReply, Refusal},
    tree::TreeQuery,
};

impl Metanode {
    /// The state of a partition that this node leads, with everything that was acknowledged before.
    async fn state_of(&self, group: PartitionId) -> Result<Partition, Refusal> {
        let replica = self.replica(group).ok_or(FsError::NotFound)?;
        replica.barrier().await?;
        Ok(replica.group.read(|m| m.partition().cloned())?)
    }

    /// Checks the records of a partition that no other one has a part in.
    pub(super) async fn fsck(&self, group: PartitionId) -> Result<NodeReply, Refusal> {
        let state = self.state_of(group).await?;
        let mut problems = self.aside(move || state.fsck_alone()).await?;
        if problems.len() > limits::FSCK_PROBLEMS_MAX {
            problems.truncate(limits::FSCK_PROBLEMS_MAX);
            problems.push("and more".into());
        }
        Ok(NodeReply::Problems(problems, None))
    }

    /// Serves a query of the check across the partitions of a volume.
    pub(super) async fn check(&self, group: PartitionId, query: CheckQuery) -> Result<NodeReply, Refusal> {
        let state = self.state_of(group).await?;
        Ok(NodeReply::Checked(self.aside(move || state.check(&query)).await?))
    }

    /// Counts a part of a directory tree, when it is its turn. While it waits it holds no old state in memory.
    pub(super) async fn count_tree(&self, group: PartitionId, query: TreeQuery) -> Result<NodeReply, Refusal> {
        let replica = self.replica(group).ok_or(FsError::NotFound)?;
        replica.barrier().await?;
        let _turn = self.counting.acquire().await;
        let state = replica.group.read(|m| m.partition().cloned())?;
        Ok(NodeReply::Tree(self.aside(move || state.count_tree(&query)).await?))
    }

    /// Sessions that have a file open; a new leader may not know all of them yet. For a directory, the session to which
    /// it is delegated.
    pub(super) async fn openers(&self, group: PartitionId, ino: Ino) -> Result<NodeReply, Refusal> {
        let replica = self.replica(group).ok_or(FsError::NotFound)?;
        replica.barrier().await?;
        let delegate = replica.group.read(|m| {
            let p = m.partition()?;
            let attr = p.read(SessionId(0), &Read::GetAttr { ino });
            let is_directory = matches!(attr, Ok(ReadReply::Attr(attr)) if attr.kind == FileKind::Directory);
            Ok::<_, FsError>(is_directory.then(|| p.delegated_dir(ino)))
        })?;
        if let Some(delegate) = delegate {
            return Ok(NodeReply::Sessions(delegate.into_iter().map(|delegated| delegated.session).collect()));
        }
        let holders = replica.open_files.lock().of(ino).take(limits::SESSION_LOADS_MAX).collect();
        Ok(NodeReply::Sessions(holders))
    }
}
