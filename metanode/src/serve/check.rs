//! Questions of `fusefs fsck`, `fusefs du` and `fusefs info`. Each is answered from the state of one moment, beside the
//! runtime and without the lock of the state.

use crate::node::Metanode;
use fusefs_meta_state::Partition;
use fusefs_types::{
    FileKind, FsError, Ino, PartitionId, SessionId,
    check::CheckQuestion,
    cluster::NodeReply,
    limits,
    ops::{Read, ReadReply, Refusal},
    tree::TreeQuestion,
};

impl Metanode {
    /// The state of a partition that this node leads, with everything that was answered before.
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
        Ok(NodeReply::Problems(problems))
    }

    /// Answers a question of the check across the partitions of a volume.
    pub(super) async fn check(&self, group: PartitionId, question: CheckQuestion) -> Result<NodeReply, Refusal> {
        let state = self.state_of(group).await?;
        Ok(NodeReply::Checked(self.aside(move || state.check(&question)).await?))
    }

    /// Counts a part of a directory tree, when it is its turn. While it waits it holds no old state in memory.
    pub(super) async fn count_tree(&self, group: PartitionId, question: TreeQuestion) -> Result<NodeReply, Refusal> {
        let replica = self.replica(group).ok_or(FsError::NotFound)?;
        replica.barrier().await?;
        let _turn = self.counting.acquire().await;
        let state = replica.group.read(|m| m.partition().cloned())?;
        Ok(NodeReply::Tree(self.aside(move || state.count_tree(&question)).await?))
    }

    /// Sessions that have a file open; a new leader may not have heard of all of them yet. Of a directory, the session
    /// that has it for itself.
    pub(super) async fn holders(&self, group: PartitionId, ino: Ino) -> Result<NodeReply, Refusal> {
        let replica = self.replica(group).ok_or(FsError::NotFound)?;
        replica.barrier().await?;
        let delegate = replica.group.read(|m| {
            let p = m.partition()?;
            let attr = p.read(SessionId(0), &Read::GetAttr { ino });
            let is_directory = matches!(attr, Ok(ReadReply::Attr(attr)) if attr.kind == FileKind::Directory);
            Ok::<_, FsError>(is_directory.then(|| p.lent(ino)))
        })?;
        if let Some(delegate) = delegate {
            return Ok(NodeReply::Sessions(delegate.into_iter().map(|lent| lent.session).collect()));
        }
        let holders = replica.holders.lock().of(ino).take(limits::SESSION_LOADS_MAX).collect();
        Ok(NodeReply::Sessions(holders))
    }
}
