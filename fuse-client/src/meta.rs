//! What the vfs needs from metadata: a few typed calls with one retry loop behind them.

pub use fusefs_meta_client::SessionListener;

use async_trait::async_trait;
use fusefs_meta_client::{ClusterClock, MetaClient};
use fusefs_types::{
    FsResult, Ino, PartitionId,
    cluster::{VolumeMap, VolumeSpace},
    ids::OpId,
    ops::{Read, ReadReply, Write, WriteReply},
    write_behind::{WriteBehindBatch, WriteBehindReply},
};
use std::sync::Arc;

/// Drops what is cached of these inodes.
pub type Forget = Arc<dyn Fn(&[Ino]) + Send + Sync>;

/// Why a caller waits for this mount's write-behind operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settle {
    /// fsync(2), or a write with O_SYNC.
    Sync,
    /// close(2).
    Close,
    /// close(2) that waits for nothing. It only learns of what is lost.
    QuickClose,
    /// The inode is about to be truncated. It may be the original of anything that this mount has made, wherever that
    /// is. An unresponsive partition is waited for as long as before a removal, and nothing is an error.
    Cut,
}

/// Metadata of one volume, as one session sees it. Implementations retry what is retryable with the same op id and
/// follow the partition map; an error is final. [`MetaClient`] is the one of real mounts.
#[async_trait]
pub trait Meta: Send + Sync + 'static {
    /// One mutation, exactly once under `op`.
    async fn write(&self, op: OpId, write: Write) -> FsResult<WriteReply>;
    /// One mutation under a fresh id that no kernel request has, acknowledged as soon as its reply arrives. Attempts at
    /// a lock need it: a request that waits must not keep the stored replies of others (PROTOCOL 16).
    async fn write_internal(&self, write: Write) -> FsResult<WriteReply>;
    /// One linearizable query.
    async fn read(&self, read: Read) -> FsResult<ReadReply>;
    /// Waits until what applications were told about the inode (None = everything) is on a quorum's disks. Where each
    /// reply comes from a partition, it is there already.
    async fn settle(&self, _ino: Option<Ino>, _why: Settle) -> FsResult<()> {
        Ok(())
    }
    /// Sends what is pending about a file now, without waiting: a commit that has to come behind it will follow.
    fn hurry(&self, _ino: Ino) {}
    /// The age of the oldest write-behind commit that its partition has not confirmed; no RPC.
    fn pending_commit_age(&self) -> Option<std::time::Duration> {
        None
    }
    /// Returns all delegated directories, and asks for no more: the mount ends.
    async fn return_delegations(&self) {}
    /// Whether this mount would acknowledge a commit of a few bytes to this file locally now; no RPC.
    async fn would_write_behind(&self, _ino: Ino) -> bool {
        false
    }
    /// Sends the leaders soon, in the background, what [`SessionListener::closed`] returns: one of them waits for it.
    fn tell_closes(&self);
    /// The volume's space as last reported; no RPC.
    fn space(&self) -> VolumeSpace;
    /// Asks the masters for the space ahead of time, in the background; false when that was done a moment ago.
    fn recount(&self) -> bool;
    /// Feature level that the partition of an inode surely has, 0 = not known; no RPC.
    fn level(&self, _ino: Ino) -> u32 {
        0
    }
    /// By how much a timestamp that the partition of an inode has issued can exceed the mount's clock; no RPC.
    fn clock_uncertainty_ns(&self, _ino: Ino) -> u64 {
        0
    }
    /// Whether another session held a directory's delegation when its attributes last came; no RPC.
    fn is_delegated_elsewhere(&self, _dir: Ino) -> bool {
        false
    }
    /// Whether one partition is known to have both inodes; no RPC.
    fn shares_partition(&self, _one: Ino, _other: Ino) -> bool {
        true
    }
    /// Whether the session's lease is valid now, by CLOCK_BOOTTIME (PROTOCOL 13).
    fn lease_valid(&self) -> bool;
    /// Waits until the lease is valid again. [`fusefs_types::FsError::Stale`] when the session has ended.
    async fn wait_lease(&self) -> FsResult<()>;
    /// Returns while the session is suspended, because its access token was revoked.
    async fn wait_suspended(&self) {
        std::future::pending().await
    }
    /// The kernel or the journal has the reply to this mutation, so the partition may drop its stored reply.
    fn acknowledge(&self, op: OpId);
    /// The kernel sent the request of this operation; `resent`: to an earlier process of this mount, too. Its number is
    /// not acknowledged before [`Meta::acknowledge`].
    fn register(&self, _op: OpId, _resent: bool) {}
    /// Every request that an earlier process left without a reply is registered (PROTOCOL 16).
    fn resumed(&self) {}
    /// Returns the number of the next commit (an operation of the journal) and notes it as outstanding in one step, so
    /// that nothing above it can be acknowledged before it.
    fn begin_commit(&self) -> u64;
    /// Commits of an earlier client process that will be sent again: outstanding from now on. Called before the first
    /// [`Meta::begin_commit`] and before anything is acknowledged.
    fn resume_commits(&self, unfinished: &[u64]);
    /// Sets what serves the leaders' queries about open files; called once, before the first operation.
    fn set_listener(&self, listener: Arc<dyn SessionListener>);
    /// Sets what drops caches: `forget` is called when something that applications were told is not true any more,
    /// although no other client has changed it. Called once, before the first operation.
    fn on_loss(&self, _forget: Forget) {}
}

/// Fails a wait that cannot end while the session is suspended. `wait` must be safe to cancel.
pub(crate) async fn unless_suspended<T>(
    meta: &(impl Meta + ?Sized),
    wait: impl Future<Output = FsResult<T>>,
) -> FsResult<T> {
    tokio::select! {
        biased;
        done = wait => done,
        // In a block, so that a wait that is over at once allocates nothing.
        () = async { meta.wait_suspended().await } => Err(fusefs_types::FsError::Unauthenticated),
    }
}

/// What [delegations](crate::delegations) need of metadata besides.
#[async_trait]
pub trait Partitions: Meta {
    /// The newest partition map; no RPC.
    fn map(&self) -> VolumeMap;
    /// The clock that dates the mount's writes, if it follows the cluster's.
    fn cluster_clock(&self) -> Option<&ClusterClock> {
        None
    }
    /// Sends write-behind operations to a partition, again and again until there is a reply: they have sequence
    /// numbers. `opened`: files that the batch makes, or that were opened since the last one without an RPC.
    /// Errors are final, but for [`fusefs_types::FsError::Unavailable`]: then the same call may be repeated.
    async fn send_write_behind(
        &self,
        partition: PartitionId,
        batch: &WriteBehindBatch,
        opened: &[Ino],
    ) -> FsResult<WriteBehindReply>;
}

#[async_trait]
impl Partitions for MetaClient {
    fn map(&self) -> VolumeMap {
        MetaClient::map(self)
    }
    fn cluster_clock(&self) -> Option<&ClusterClock> {
        Some(self.clock())
    }
    async fn send_write_behind(
        &self,
        partition: PartitionId,
        batch: &WriteBehindBatch,
        opened: &[Ino],
    ) -> FsResult<WriteBehindReply> {
        MetaClient::send_write_behind(self, partition, batch, opened).await
    }
}

#[async_trait]
impl Meta for MetaClient {
    async fn write(&self, op: OpId, write: Write) -> FsResult<WriteReply> {
        MetaClient::write(self, op, write).await
    }
    async fn write_internal(&self, write: Write) -> FsResult<WriteReply> {
        MetaClient::write_internal(self, write).await
    }
    async fn read(&self, read: Read) -> FsResult<ReadReply> {
        MetaClient::read(self, read).await
    }
    fn tell_closes(&self) {
        MetaClient::tell_closes(self);
    }
    fn space(&self) -> VolumeSpace {
        MetaClient::space(self)
    }
    fn recount(&self) -> bool {
        MetaClient::recount(self)
    }
    fn level(&self, ino: Ino) -> u32 {
        MetaClient::level(self, ino)
    }
    fn clock_uncertainty_ns(&self, ino: Ino) -> u64 {
        MetaClient::clock_uncertainty_ns(self, ino)
    }
    fn is_delegated_elsewhere(&self, dir: Ino) -> bool {
        MetaClient::is_delegated_elsewhere(self, dir)
    }
    fn shares_partition(&self, one: Ino, other: Ino) -> bool {
        MetaClient::shares_partition(self, one, other)
    }
    fn lease_valid(&self) -> bool {
        MetaClient::lease_valid(self)
    }
    async fn wait_lease(&self) -> FsResult<()> {
        MetaClient::wait_lease(self).await
    }
    async fn wait_suspended(&self) {
        MetaClient::wait_suspended(self).await;
    }
    fn acknowledge(&self, op: OpId) {
        MetaClient::acknowledge(self, op);
    }
    fn register(&self, op: OpId, resent: bool) {
        MetaClient::register(self, op, resent);
    }
    fn resumed(&self) {
        MetaClient::resumed(self);
    }
    fn begin_commit(&self) -> u64 {
        MetaClient::begin_commit(self)
    }
    fn resume_commits(&self, unfinished: &[u64]) {
        MetaClient::resume_commits(self, unfinished);
    }
    fn set_listener(&self, listener: Arc<dyn SessionListener>) {
        MetaClient::set_listener(self, listener);
    }
}
