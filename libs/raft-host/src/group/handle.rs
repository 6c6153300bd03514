//! Messages of other replicas.

use super::GroupShared;
use crate::{
    api::Machine,
    checkpoint,
    disk::{DiskFile, Trickle, blocking},
    net::{PeerBody, PeerReplyBody, SnapshotChunk, traffic::APPENDS_IN_FLIGHT},
    raft::{AppendReply, AppendRequest, Vote, VoteRequest},
};
use openraft::Snapshot;
use parking_lot::Mutex;
use std::{
    io,
    sync::{Arc, atomic::Ordering},
};
use tokio::time::Instant;

/// Appends of one group that wait at once, each of up to 2 MiB: those of a pipeline, and the repetitions of 2 s.
pub(super) const APPENDS_MAX: usize = APPENDS_IN_FLIGHT + 7;

const MIB: u64 = 1 << 20;

/// A checkpoint on its way in.
pub(crate) struct Receiving {
    id: String,
    /// Of the leader that sends it.
    from: Vote,
    file: Arc<dyn DiskFile>,
    /// Shared with the write under way, which goes on if its request is abandoned.
    trickle: Arc<Mutex<Trickle>>,
    next: u64,
    /// The snapshot is installed; a sender that missed the reply repeats its request.
    done: Option<Vote>,
}

impl<M: Machine> GroupShared<M> {
    pub(crate) async fn serve(self: &Arc<Self>, body: PeerBody) -> PeerReplyBody {
        if let Some(why) = self.stopped() {
            return PeerReplyBody::Refused(format!("replica stopped: {why}"));
        }
        if self.unborn.load(Ordering::Acquire) != matches!(body, PeerBody::Restore(_)) {
            let why = if matches!(body, PeerBody::Restore(_)) { "needs no refill" } else { "is being refilled" };
            return PeerReplyBody::Refused(format!("this replica {why}"));
        }
        if self.is_hibernating() && !matches!(body, PeerBody::PreVote(_)) {
            self.wake();
        }
        match body {
            PeerBody::Append(request) => self.serve_append(request).await,
            PeerBody::Vote(request) => self.serve_vote(request).await,
            PeerBody::PreVote(ask) => {
                let (granted, term) = self.pre_vote(&ask);
                PeerReplyBody::PreVote(granted, term)
            }
            PeerBody::Succeed(ask) => PeerReplyBody::Succeed(self.would_succeed(&ask)),
            PeerBody::Without(leader) => PeerReplyBody::Succeed(self.reaches_quorum_without(leader).await),
            PeerBody::Lead(ask) => PeerReplyBody::Lead(self.take_over(ask).await),
            PeerBody::Time(_) | PeerBody::Census | PeerBody::Refill(_) => {
                PeerReplyBody::Refused("the node answers this".into())
            }
            PeerBody::Snapshot(chunk) | PeerBody::Restore(chunk) => {
                self.serve_snapshot(chunk).await.unwrap_or_else(|e| {
                    tracing::warn!("group {}: receiving a snapshot: {e}", self.key.group);
                    PeerReplyBody::Refused(e.to_string())
                })
            }
        }
    }

    async fn serve_append(&self, request: AppendRequest) -> PeerReplyBody {
        let first = request.prev_log_id.is_none() && !request.entries.is_empty();
        if self.joined && first && self.log.ends(self.key).1.is_none() {
            return PeerReplyBody::Refused("a replica that joins begins with a checkpoint".into());
        }
        let Ok(_turn) = self.appending.try_acquire() else {
            // The leader was in contact all the same, so this replica does not miss it.
            if request.vote.leader_id.term >= self.metrics.borrow().vote.leader_id.term {
                let _ = self.heard_leader();
            }
            return PeerReplyBody::Refused("its disk does not keep up".into());
        };
        let upto = request.entries.last().map(|e| e.log_id.index).or(request.prev_log_id.map(|id| id.index));
        let committed = request.leader_commit.map(|id| id.index);
        let reply = match self.raft.append_entries(request).await {
            Ok(AppendReply::HigherVote(_)) if self.settings.injected.takes_old_terms => AppendReply::Success,
            Ok(reply) => reply,
            Err(e) => return PeerReplyBody::Refused(e.to_string()),
        };
        if !matches!(reply, AppendReply::HigherVote(_)) && !self.heard_leader() {
            // An acknowledgement would lend the sender a lease that this replica's campaign does not respect.
            return PeerReplyBody::Refused("this replica is about to campaign".into());
        }
        if matches!(reply, AppendReply::Success | AppendReply::PartialSuccess(_)) {
            // The leader learns that these entries are here only when they are on the disk.
            let gate = self.links.gate(upto);
            if gate > 0
                && let Err(e) = self.log.flushed(gate).await
            {
                return PeerReplyBody::Refused(e.to_string());
            }
            if matches!(reply, AppendReply::Success) && upto >= committed {
                self.caught_up.store(true, Ordering::Relaxed);
            }
        }
        PeerReplyBody::Append(reply)
    }

    async fn serve_vote(&self, request: VoteRequest) -> PeerReplyBody {
        let term = request.vote.leader_id.term;
        match self.raft.vote(request).await {
            Ok(reply) => {
                if reply.vote_granted {
                    // This happens before the candidate learns of the vote and can lead.
                    self.voted_away(term);
                    self.granted_vote();
                    self.keep_promise().await;
                }
                PeerReplyBody::Vote(reply)
            }
            Err(e) => PeerReplyBody::Refused(e.to_string()),
        }
    }

    /// Takes one chunk. The reply says what to send next, so a broken transfer resumes where it stopped.
    async fn serve_snapshot(&self, chunk: SnapshotChunk) -> io::Result<PeerReplyBody> {
        let mut slot = self.receiving.lock().await;
        // A leader that was replaced goes on sending, and each of its chunks would have the next leader's copy begin
        // anew. It stops when it learns of a newer vote.
        let known = [Some(self.metrics.borrow().vote), slot.as_ref().map(|r| r.from)];
        if let Some(newer) = known.into_iter().flatten().find(|vote| *vote > chunk.vote) {
            return Ok(PeerReplyBody::SnapshotDone(newer));
        }
        let _ = self.heard_leader(); // a transfer lends no lease
        let name = checkpoint::receive_name(self.key);
        if slot.as_ref().is_none_or(|r| r.id != chunk.meta.snapshot_id) {
            *slot = None;
            let (disk, name) = (Arc::clone(&self.disk), name.clone());
            // This empties the file of a copy before: its room counts as free.
            let begun = blocking(&self.disk, move || io::Result::Ok((disk.create(&name)?, disk.free()?)));
            let (file, free) = begun.await??;
            if let Some(why) = self.refuses_copy(chunk.total, free) {
                self.arrived(0, 0);
                return Ok(PeerReplyBody::Refused(why));
            }
            let (id, trickle) = (chunk.meta.snapshot_id.clone(), Arc::default());
            *slot = Some(Receiving { id, from: chunk.vote, file, trickle, next: 0, done: None });
        }
        let Some(receiving) = slot.as_mut() else { return Err(io::Error::other("no transfer")) };
        receiving.from = chunk.vote;
        if let Some(vote) = receiving.done {
            return Ok(PeerReplyBody::SnapshotDone(vote));
        }
        let len = chunk.data.len() as u64;
        let fits = chunk.offset == receiving.next && chunk.offset + len <= chunk.total;
        if len == 0 || !fits || crc32c::crc32c(&chunk.data) != chunk.crc {
            return Ok(PeerReplyBody::SnapshotNext(receiving.next));
        }
        let (file, data, offset) = (Arc::clone(&receiving.file), chunk.data.clone(), chunk.offset);
        let trickle = Arc::clone(&receiving.trickle);
        let written = blocking(&self.disk, move || trickle.lock().write_at(file.as_ref(), offset, &data)).await?;
        if let Err(e) = written {
            *slot = None; // the next try empties the file, and looks for room
            return Err(e);
        }
        receiving.next += len;
        self.arrived(receiving.next, chunk.total);
        if receiving.next < chunk.total {
            return Ok(PeerReplyBody::SnapshotNext(receiving.next));
        }
        let file = Arc::clone(&receiving.file);
        let finished = self.finish_snapshot(chunk, file, name).await;
        self.arrived(0, 0);
        match finished {
            // With another vote than the sender's, raft has refused the state.
            Ok(PeerReplyBody::SnapshotDone(vote)) if vote == receiving.from => {
                receiving.done = Some(vote);
                Ok(PeerReplyBody::SnapshotDone(vote))
            }
            other => {
                *slot = None;
                other
            }
        }
    }

    /// Why a copy of `total` bytes must not begin: on a full disk all replicas of this node would wait.
    fn refuses_copy(&self, total: u64, free: Option<u64>) -> Option<String> {
        // The copy takes the place of an older checkpoint if there was one. A new replica's stays, and the next ones
        // need room beside it.
        let member = self.unborn.load(Ordering::Acquire) || self.cell.checkpoint_bytes() > 0;
        let largest = if member { 0 } else { total.max(self.largest.load(Ordering::Relaxed)) };
        let needed = total.saturating_add(self.settings.reserve(largest));
        let why = free.filter(|free| *free < needed).map(|free| {
            let (free, needed) = (free / MIB, needed.div_ceil(MIB));
            format!("its disk has no space for the group's state: {free} MiB are free, {needed} MiB must be")
        });
        let before = std::mem::replace(&mut *self.refused.lock(), why.clone().map(|why| (Instant::now(), why)));
        if let (None, Some(why)) = (before, &why) {
            tracing::warn!("group {}: replica {} takes no copy: {why}", self.key.group, self.key.replica);
        }
        why
    }

    async fn finish_snapshot(
        &self,
        chunk: SnapshotChunk,
        file: Arc<dyn DiskFile>,
        name: String,
    ) -> io::Result<PeerReplyBody> {
        let verifying = blocking(&self.disk, move || {
            file.sync()?;
            checkpoint::verify(file, u64::MAX)
        });
        let (meta, key, snapshot) = match verifying.await? {
            Ok(found) => found,
            Err(e) => {
                tracing::warn!("group {}: received snapshot is damaged, starting again: {e}", self.key.group);
                return Ok(PeerReplyBody::SnapshotNext(0));
            }
        };
        if key.group != self.key.group || meta.last_log_id != chunk.meta.last_log_id {
            return Err(io::Error::other("the snapshot is not what its meta data says"));
        }
        let (disk, mine, m) = (Arc::clone(&self.disk), self.key, meta.clone());
        blocking(&self.disk, move || checkpoint::publish(disk.as_ref(), mine, &m, &name)).await??;
        let snapshot = Snapshot { meta, snapshot: Box::new(snapshot) };
        let installed = self.raft.install_full_snapshot(chunk.vote, snapshot).await.map_err(io::Error::other)?;
        let _ = self.heard_leader();
        Ok(PeerReplyBody::SnapshotDone(installed.vote))
    }
}
