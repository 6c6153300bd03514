//! Starts openraft with a state machine whose type is erased.
//!
//! openraft's core is generic over its state machine, and generic code is compiled in each crate that chooses the type.
//! With a trait object it is compiled once, here, and with this crate's optimisation level.

use crate::{
    api::HostError,
    net::raft_net::Factory,
    raft::{LogEntry, LogId, Raft, SnapshotFile, SnapshotMeta, StorageError, StoredMembership, Types},
    runtime,
    store::LogStore,
};
use futures::{FutureExt, future::BoxFuture};
use openraft::{Config, OptionalSend, RaftSnapshotBuilder, Snapshot, storage::RaftStateMachine};
use std::sync::Arc;
use tokio::sync::watch;

type StorageFuture<'a, T> = BoxFuture<'a, Result<T, StorageError>>;

/// The object-safe form of [`RaftStateMachine`].
pub(crate) trait DynStateMachine: Send + Sync {
    fn applied_state(&mut self) -> StorageFuture<'_, (Option<LogId>, StoredMembership)>;
    fn apply(&mut self, entries: Vec<LogEntry>) -> StorageFuture<'_, Vec<()>>;
    fn snapshot_builder(&mut self) -> BoxFuture<'_, Box<dyn DynSnapshotBuilder>>;
    fn receive_snapshot(&mut self) -> StorageFuture<'_, Box<SnapshotFile>>;
    fn install_snapshot<'a>(&'a mut self, meta: &'a SnapshotMeta, file: Box<SnapshotFile>) -> StorageFuture<'a, ()>;
    fn current_snapshot(&mut self) -> StorageFuture<'_, Option<Snapshot<Types>>>;
}

/// The object-safe form of [`RaftSnapshotBuilder`].
pub(crate) trait DynSnapshotBuilder: Send + Sync {
    fn build(&mut self) -> StorageFuture<'_, Snapshot<Types>>;
}

impl<T: RaftStateMachine<Types>> DynStateMachine for T {
    fn applied_state(&mut self) -> StorageFuture<'_, (Option<LogId>, StoredMembership)> {
        RaftStateMachine::applied_state(self).boxed()
    }

    fn apply(&mut self, entries: Vec<LogEntry>) -> StorageFuture<'_, Vec<()>> {
        RaftStateMachine::apply(self, entries).boxed()
    }

    fn snapshot_builder(&mut self) -> BoxFuture<'_, Box<dyn DynSnapshotBuilder>> {
        self.get_snapshot_builder().map(|builder| Box::new(builder) as Box<dyn DynSnapshotBuilder>).boxed()
    }

    fn receive_snapshot(&mut self) -> StorageFuture<'_, Box<SnapshotFile>> {
        self.begin_receiving_snapshot().boxed()
    }

    fn install_snapshot<'a>(&'a mut self, meta: &'a SnapshotMeta, file: Box<SnapshotFile>) -> StorageFuture<'a, ()> {
        RaftStateMachine::install_snapshot(self, meta, file).boxed()
    }

    fn current_snapshot(&mut self) -> StorageFuture<'_, Option<Snapshot<Types>>> {
        self.get_current_snapshot().boxed()
    }
}

impl<T: RaftSnapshotBuilder<Types>> DynSnapshotBuilder for T {
    fn build(&mut self) -> StorageFuture<'_, Snapshot<Types>> {
        self.build_snapshot().boxed()
    }
}

struct ErasedMachine(Box<dyn DynStateMachine>);

struct ErasedBuilder(Box<dyn DynSnapshotBuilder>);

impl RaftStateMachine<Types> for ErasedMachine {
    type SnapshotBuilder = ErasedBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), StorageError> {
        self.0.applied_state().await
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<()>, StorageError>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.0.apply(entries.into_iter().collect()).await
    }

    async fn get_snapshot_builder(&mut self) -> ErasedBuilder {
        ErasedBuilder(self.0.snapshot_builder().await)
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<SnapshotFile>, StorageError> {
        self.0.receive_snapshot().await
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, file: Box<SnapshotFile>) -> Result<(), StorageError> {
        self.0.install_snapshot(meta, file).await
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<Types>>, StorageError> {
        self.0.current_snapshot().await
    }
}

impl RaftSnapshotBuilder<Types> for ErasedBuilder {
    async fn build_snapshot(&mut self) -> Result<Snapshot<Types>, StorageError> {
        self.0.build().await
    }
}

/// Starts the Raft core of one replica. Its timers stand still while `hibernating` is true.
///
/// The future is boxed because the body of an `async fn` is compiled in the crate that awaits it.
pub(crate) fn start_raft(
    replica: u64,
    config: Arc<Config>,
    network: Factory,
    store: LogStore,
    machine: Box<dyn DynStateMachine>,
    hibernating: watch::Receiver<bool>,
) -> BoxFuture<'static, Result<Raft, HostError>> {
    let raft = Raft::new(replica, config, network, store, ErasedMachine(machine));
    runtime::resting(hibernating, raft).map(|started| started.map_err(|e| HostError::Stopped(e.to_string()))).boxed()
}
