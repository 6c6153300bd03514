//! The path of a query: owner, ReadIndex, state under the shared lock. Open and close maintain the open-file table.

use super::write::deadline;
use crate::{
    node::Metanode,
    replica::{Replica, ReplicaCounters, machine::PartitionMachine},
};
use fusefs_meta_state::{Asked, WantedLock};
use fusefs_types::{
    FsError, FsResult, Ino, Name, PartitionId, SessionId,
    attr::inode_flags::DELEGATED_ELSEWHERE,
    auth::Principal,
    lock::{LockAsk, LockHolder},
    ops::{Envelope, Read, ReadReply, Refusal},
    txn::Internal,
};
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// How long a query about a locked name, or about a directory that is delegated to another session, waits here
/// (PROTOCOL 20).
const LOCKED_BUDGET: Duration = Duration::from_secs(1);
/// Inline puts that are read on the runtime's thread: a small file has one.
const BLOBS_HERE_MAX: usize = 4;

impl Metanode {
    /// Serves a query, linearizably. `partition` names the replica for a query that has no key; 0 = by key.
    pub async fn read(
        self: &Arc<Self>,
        envelope: Envelope,
        partition: PartitionId,
        read: Read,
    ) -> Result<ReadReply, Refusal> {
        let session = self.reader(&envelope)?;
        if let Read::Sign { asked } = &read {
            return Ok(Box::pin(self.sign(&envelope, session, asked)).await?);
        }
        let replica = self.asked(&envelope, partition, &read)?;
        replica.lead()?;
        if let Read::Leased { read, request, .. } = read {
            return self.read_with_lease(&replica, (envelope, session), *read, *request).await;
        }
        ReplicaCounters::add(&replica.counters.reads);
        let mut reply = match read {
            Read::Open { ino, name: Some(ref entry), .. } if entry.0 == ino => {
                self.open_entry(&envelope, session, entry).await
            }
            Read::Open { ino, .. } => self.open_file(&replica, &envelope, session, ino, &read).await,
            Read::Lookup { parent, lease: true, .. } => {
                // Into the table first: a change that is proposed after our read must see it.
                let granted = replica.lease_names(session, parent);
                let mut reply = self.execute_read(&replica, &envelope, session, &read).await?;
                if let ReadReply::Entry { lease_ms, .. } = &mut reply {
                    *lease_ms = granted;
                }
                Ok(reply)
            }
            Read::LeaseEntries { ref entries, .. } => {
                self.lease_entries(&replica, &envelope, session, &read, entries).await
            }
            Read::Close { inos, order } => self.close_files(&replica, &envelope, session, &inos, order).await,
            Read::GetLock { ino, owner, ask: LockAsk::Closes, .. } => {
                let reply = self.execute_read(&replica, &envelope, session, &read).await?;
                replica.closing_locks.note(ino, (session, owner));
                Ok(reply)
            }
            Read::GetLock { ask: LockAsk::Once, .. } => {
                replica.await_closing(session, &read).await;
                self.execute_read(&replica, &envelope, session, &read).await
            }
            Read::GetLock { ino, owner, start, end, write, ask } => {
                let wanted = WantedLock { ino, session, owner, start, end, write };
                self.ask_for_turn(&replica, &envelope, &read, &wanted, ask).await
            }
            Read::LockWaits { ref owners } => self.lock_waits(&replica, &envelope, session, &read, owners).await,
            Read::Extents { .. } => {
                let reply = self.execute_read(&replica, &envelope, session, &read).await?;
                replica.candidates.lock().read(&reply, replica.boot_ms());
                Ok(reply)
            }
            Read::StatFs | Read::Quotas { .. } | Read::Owners { .. } => {
                let mut reply = self.execute_read(&replica, &envelope, session, &read).await?;
                replica.with_unclaimed(|files| files.deduct_from_reply(&mut reply, session.0 != 0));
                Ok(reply)
            }
            _ => self.execute_read(&replica, &envelope, session, &read).await,
        }?;
        for dir in reply.directories_mut().filter(|_| session.0 != 0) {
            if replica.group.read(|m| m.partition().ok()?.delegated_dir(dir.ino)).is_some_and(|d| d.session != session)
            {
                dir.flags |= DELEGATED_ELSEWHERE;
            }
        }
        Ok(reply)
    }

    /// The session for which an admitted request reads.
    fn reader(&self, envelope: &Envelope) -> FsResult<SessionId> {
        Ok(match self.admit(envelope)? {
            Principal::Session(session, _) => session,
            Principal::Cluster => envelope.session,
        })
    }

    fn asked(&self, envelope: &Envelope, partition: PartitionId, read: &Read) -> Result<Arc<Replica>, Refusal> {
        let keyless = matches!(
            read,
            Read::StatFs
                | Read::Quotas { .. }
                | Read::Owners { .. }
                | Read::Close { .. }
                | Read::ListTrash { .. }
                | Read::LockWaits { .. }
        );
        if partition.0 != 0 && keyless {
            let replica = self.replica(partition).filter(|r| r.volume == envelope.volume);
            return replica.ok_or_else(|| self.wrong_range(envelope.volume));
        }
        self.owner(envelope.volume, read.route())
    }

    async fn execute_read(
        &self,
        replica: &Replica,
        envelope: &Envelope,
        session: SessionId,
        read: &Read,
    ) -> Result<ReadReply, Refusal> {
        replica.check_fence(session).map_err(|_| FsError::Fenced)?; // as `Partition::may_read` says it later
        let patience = (Instant::now() + LOCKED_BUDGET).min(deadline(envelope));
        let mut is_unattached = false;
        loop {
            let ask = |m: &PartitionMachine| {
                match m.partition()?.may_read(session, envelope.token) {
                    Err(FsError::NotAttached) if is_unattached => {}
                    known => known?,
                }
                m.read(session, read)
            };
            let unlocked = replica.shared.unlocked();
            let reply = match replica.group.read_leased(ask) {
                Some(reply) => reply,
                None => {
                    replica.barrier().await?;
                    replica.group.read(ask)
                }
            };
            match reply {
                // An open attaches its session by itself, and needs a master for that.
                Err(FsError::NotAttached) if !is_unattached && !matches!(read, Read::Open { .. }) => {
                    self.attach_reader(replica, session, envelope.token).await?;
                    is_unattached = true;
                }
                Err(FsError::Conflict) if Instant::now() < patience => {
                    if !self.wait_for_return(replica, (Asked::Read(read), session), patience).await? {
                        let _ = tokio::time::timeout(Duration::from_millis(5), unlocked).await;
                    }
                }
                Err(FsError::WrongRange) => return Err(self.wrong_range(replica.volume)),
                other => {
                    let reply = other?;
                    // Many reads may meet a cold disk: not on a thread that serves others.
                    let here = reply.blobs() <= BLOBS_HERE_MAX;
                    return Ok(if here { reply.load() } else { self.aside(move || reply.load()).await? }?);
                }
            }
        }
    }

    /// Records the leases first, and grants those whose entries the state confirms.
    async fn lease_entries(
        &self,
        replica: &Replica,
        envelope: &Envelope,
        session: SessionId,
        read: &Read,
        entries: &[(Ino, Name, Ino)],
    ) -> Result<ReadReply, Refusal> {
        let (lease_ms, recorded) = replica.lease_entries(session, entries);
        let reply = self.execute_read(replica, envelope, session, read).await?;
        let ReadReply::EntryLeases { granted, .. } = reply else { return Err(FsError::Io.into()) };
        let granted = granted.into_iter().enumerate().map(|(i, holds)| holds && recorded.get(i) == Some(&true));
        Ok(ReadReply::EntryLeases { granted: granted.collect(), lease_ms })
    }

    /// A call that waits for a lock asks for its turn.
    async fn ask_for_turn(
        &self,
        replica: &Replica,
        envelope: &Envelope,
        read: &Read,
        wanted: &WantedLock,
        ask: LockAsk,
    ) -> Result<ReadReply, Refusal> {
        let LockAsk::Waits { ticket } = ask else {
            replica.shared.lock_waiters.leave(wanted);
            return Ok(ReadReply::Lock { held: None, ticket: 0 });
        };
        // This proves that the replica leads, and so that it led when it noted, in this term, which calls wait for each
        // other.
        self.execute_read(replica, envelope, wanted.session, read).await?;
        let (held, ticket) = replica.lock_queue(|queue, p, look| queue.ask(p, wanted, ticket, look))??;
        replica.note_refused(wanted);
        Ok(ReadReply::Lock { held, ticket })
    }

    /// Calls of these owners that wait for locks: a client looks for a cycle over several partitions.
    async fn lock_waits(
        &self,
        replica: &Replica,
        envelope: &Envelope,
        session: SessionId,
        read: &Read,
        owners: &[LockHolder],
    ) -> Result<ReadReply, Refusal> {
        // This proves that the replica leads: the locks in its state are those that are held.
        self.execute_read(replica, envelope, session, read).await?;
        let calls = replica.lock_queue(|queue, p, (_, now_ms)| queue.waits_of(p, owners, now_ms))?;
        Ok(ReadReply::LockWaits(calls))
    }

    async fn open_file(
        &self,
        replica: &Replica,
        envelope: &Envelope,
        session: SessionId,
        ino: Ino,
        read: &Read,
    ) -> Result<ReadReply, Refusal> {
        // Into the table first: an unlink that is decided after our read must see it.
        let open = || replica.open_files.lock().open(session, ino, envelope.order);
        let mut opened = open()?;
        let mut reply = self.execute_read(replica, envelope, session, read).await;
        if matches!(&reply, Err(r) if r.error == FsError::NotAttached) && session.0 != 0 {
            self.attach(replica, session, envelope.token).await?;
            // Again: a change of leadership in between would have emptied the table.
            opened = open()?;
            reply = self.execute_read(replica, envelope, session, read).await;
        }
        // Bytes that are damaged or cannot be read are the reads' affair: the file can still be opened and written.
        if matches!(&reply, Err(r) if matches!(r.error, FsError::Io | FsError::Corrupt))
            && let Read::Open { write, name, beyond: Some(_), .. } = read
        {
            let plain = Read::Open { ino, write: *write, name: name.clone(), beyond: None };
            reply = self.execute_read(replica, envelope, session, &plain).await;
        }
        // A failed open keeps its entry: an earlier open of the same session may stand behind it, and one query too
        // many is harmless.
        if let ReadReply::Attr(attr) | ReadReply::Extents { attr, .. } = reply.as_ref().map_err(Clone::clone)?
            && attr.nlink == 0
            && !opened.known
        {
            replica.open_files.lock().refused(session, ino, envelope.order, opened.times);
            return Err(FsError::NotFound.into());
        }
        replica.stir(session, opened.stir).await?;
        reply
    }

    /// Takes closes into the table, and logs the acknowledgements that came along.
    async fn close_files(
        &self,
        replica: &Replica,
        envelope: &Envelope,
        session: SessionId,
        inos: &[Ino],
        order: u64,
    ) -> Result<ReadReply, Refusal> {
        // A deposed leader must not take a close that the present one waits for.
        if replica.group.read_leased(|_| ()).is_none() {
            replica.barrier().await?;
        }
        replica.open_files.lock().close(session, inos, order);
        if !inos.is_empty() {
            replica.slow_wake.notify_one();
        }
        let (token, acks, end) = (envelope.token, &envelope.acks, deadline(envelope));
        while !acks.is_empty() {
            let command = Internal::Acknowledge { session, token, acks: acks.clone() };
            match replica.internal(command, envelope.hlc).await {
                // One command does not drop all acknowledged replies.
                Err(r) if r.error == FsError::Conflict && Instant::now() < end => {}
                // The session was never here, or is gone with its replies.
                Err(r) if matches!(r.error, FsError::Stale | FsError::NotAttached) => break,
                done => return done.map(|_| ReadReply::Closed),
            }
        }
        Ok(ReadReply::Closed)
    }

    /// Parent of an inode, by a linearizable read anywhere in the volume (ancestry checks).
    pub(crate) async fn parent_of(self: &Arc<Self>, volume: fusefs_types::VolumeId, ino: Ino) -> FsResult<Ino> {
        let read = Read::GetAttr { ino };
        match self.ask(volume, &read).await? {
            ReadReply::Attr(attr) => Ok(attr.parent),
            _ => Err(FsError::Io),
        }
    }
}
