//! openraft's network on top of [`super::PeerNet`].

use super::{
    PeerBody, PeerReplyBody, SnapshotChunk,
    group_links::{GroupLinks, Rpc, unreachable},
    notices::{self, Carried},
    overdue::{AppendSpan, Overdue},
    pipeline::Pipeline,
};
use crate::{
    disk::blocking,
    raft::{AppendReply, AppendRequest, PeerNode, SnapshotFile, SnapshotMeta, Types, Vote, VoteReply, VoteRequest},
};
use bytes::Bytes;
use fusefs_types::{ReplicaId, cluster::Member, limits};
use openraft::{
    AnyError, OptionalSend, Snapshot,
    error::{Fatal, ReplicationClosed, StreamingError, Unreachable},
    network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory},
    raft::SnapshotResponse,
};
use parking_lot::Mutex;
use std::{
    future::Future,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::time::Instant;

/// An unreachable follower is tried again this often.
const BACKOFF: Duration = Duration::from_millis(50);
/// A follower that does not take a commit notice in time learns of the commit with the next heartbeat.
const NEWS_TIMEOUT: Duration = Duration::from_millis(250);
/// One snapshot chunk, besides its transfer. Installing may take longer: then the sender asks again until it is done.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(5);
/// Failed chunks in one transfer before openraft gets an error. Its next transfer begins where the receiver is.
const CHUNK_FAILURES_MAX: u32 = 20;

/// Makes links; openraft asks for one per peer and ReadIndex round, so this copies two small values.
#[derive(Clone)]
pub(crate) struct Factory(pub Arc<GroupLinks>);

impl RaftNetworkFactory<Types> for Factory {
    type Network = ReplicaLink;

    async fn new_client(&mut self, target: u64, node: &PeerNode) -> ReplicaLink {
        ReplicaLink::new(Arc::clone(&self.0), node.member(target))
    }
}

/// One group's way to one replica.
pub(crate) struct ReplicaLink {
    links: Arc<GroupLinks>,
    to: Member,
    /// Snapshots go to a replica that has lost its disk and refuses everything else.
    restores: bool,
    /// None also while an append is on its way.
    carried: Option<Carried>,
    /// There is one while it is ahead of openraft. The lock is never taken: openraft wants a link that is `Sync`.
    pipeline: Mutex<Option<Pipeline>>,
    overdue: Overdue,
}

impl ReplicaLink {
    /// The way to a replica that is being refilled.
    pub(crate) fn restoring(links: Arc<GroupLinks>, to: Member) -> ReplicaLink {
        ReplicaLink { restores: true, ..ReplicaLink::new(links, to) }
    }

    fn new(links: Arc<GroupLinks>, to: Member) -> ReplicaLink {
        ReplicaLink {
            links,
            to,
            restores: false,
            carried: None,
            pipeline: Mutex::new(None),
            overdue: Overdue::default(),
        }
    }

    async fn chunk(&self, chunk: SnapshotChunk) -> Result<PeerReplyBody, super::NetError> {
        // It takes no room: the last one gets its reply only when the checkpoint is installed.
        let share = self.links.windows.bypass(self.to.node, chunk.data.len());
        let patience = CHUNK_TIMEOUT + share.transfer_time;
        let body = if self.restores { PeerBody::Restore(chunk) } else { PeerBody::Snapshot(chunk) };
        let Ok(result) = tokio::time::timeout(patience, self.links.ask(&self.to, body)).await else {
            return Err(super::NetError("snapshot chunk timed out".into()));
        };
        if result.is_ok() {
            self.gets_on();
        }
        result
    }

    /// The receiver gets on with a checkpoint.
    fn gets_on(&self) {
        self.links.copies.lock().insert(self.to.replica.0, Instant::now());
    }

    /// Sends the file from where the receiver wants it; returns the receiver's vote.
    pub(crate) async fn send_file(
        &self,
        vote: Vote,
        meta: &SnapshotMeta,
        file: SnapshotFile,
    ) -> Result<Vote, super::NetError> {
        let mut failures = 0;
        let (mut offset, mut ask, mut whole) = (0, true, false);
        loop {
            let len = if ask { 0 } else { (file.len - offset).min(limits::SNAPSHOT_CHUNK_BYTES as u64) };
            let source = file.clone();
            let data = blocking(&self.links.disk, move || {
                let mut buf = vec![0; len as usize];
                source.file.read_at(offset, &mut buf).map(|()| Bytes::from(buf))
            });
            let data = data.await.and_then(|r| r).map_err(|e| super::NetError(e.to_string()))?;
            let crc = crc32c::crc32c(&data);
            if len > 0 && !self.restores && !self.links.voters.votes(self.to.replica.0) {
                self.links.pace.take(len).await;
            }
            whole |= len > 0 && offset + len == file.len;
            let chunk = SnapshotChunk { vote, meta: meta.clone(), total: file.len, offset, crc, data };
            match self.chunk(chunk).await {
                Ok(PeerReplyBody::SnapshotNext(next)) if next < file.len => {
                    if !ask && next <= offset {
                        failures += 1;
                    }
                    (offset, ask, whole) = (next, false, false);
                }
                Ok(PeerReplyBody::SnapshotDone(vote)) => return Ok(vote),
                Ok(_) => return Err(super::NetError("unexpected answer to a snapshot chunk".into())),
                Err(e) => {
                    if whole {
                        self.gets_on(); // it replies when the checkpoint is installed, which may take long
                    }
                    failures += 1;
                    if failures > CHUNK_FAILURES_MAX {
                        return Err(e);
                    }
                    (offset, ask) = (0, true);
                    tokio::time::sleep_until(Instant::now() + 2 * BACKOFF).await;
                }
            }
            if failures > CHUNK_FAILURES_MAX {
                return Err(super::NetError("the receiver makes no progress".into()));
            }
        }
    }

    /// Whether this append has only news of a commit. They then wait for entries that take them along.
    fn keeps_news(&mut self, append: &AppendRequest) -> bool {
        let is_news = self.carried.as_mut().is_some_and(|carried| carried.takes_news(append));
        if is_news && self.links.notices.keep(&self.to, append.clone()) {
            tokio::spawn(tell(Arc::downgrade(&self.links)));
        }
        is_news
    }

    /// If openraft gives up this call, the pipeline ends with it.
    async fn append_through(&mut self, mut pipeline: Pipeline, rpc: AppendRequest) -> Rpc<AppendReply> {
        self.carried = None;
        let (prev, last) = (rpc.prev_log_id, rpc.entries.last().map(|entry| entry.log_id));
        let (vote, leader_commit) = (rpc.vote, rpc.leader_commit);
        let reply = pipeline.reply(rpc).await?;
        let stored = match reply {
            AppendReply::Success => last,
            AppendReply::PartialSuccess(stored) if stored > prev => stored,
            _ => return Ok(reply),
        };
        self.carried = Some(pipeline.carried(stored));
        if pipeline.is_ahead_of(stored) {
            *self.pipeline.get_mut() = Some(pipeline);
        } else {
            // openraft considers this commit reported, but the entries have left before it.
            self.keeps_news(&AppendRequest { vote, prev_log_id: stored, entries: Vec::new(), leader_commit });
        }
        Ok(reply)
    }
}

/// Notifies followers of commits when no entries do. Ends when nothing waits any more.
async fn tell(links: Weak<GroupLinks>) {
    loop {
        tokio::time::sleep_until(Instant::now() + notices::WAIT).await;
        let Some(links) = links.upgrade() else { return };
        let Some(due) = links.notices.due() else { return };
        for (to, append) in due {
            let links = Arc::clone(&links);
            // Each gets a task: a follower that does not reply must not delay the notices to the others.
            tokio::spawn(async move {
                let _ = tokio::time::timeout(NEWS_TIMEOUT, links.append(&to, append)).await; // or a heartbeat will
            });
        }
    }
}

impl RaftNetwork<Types> for ReplicaLink {
    async fn append_entries(&mut self, rpc: AppendRequest, _option: RPCOption) -> Rpc<AppendReply> {
        if !self.links.silent() {
            let has_before = self.carried.is_some_and(|carried| carried.ends_before(&rpc));
            // Appends that are under way are heartbeats, too.
            let beats = has_before && rpc.entries.is_empty() && self.pipeline.get_mut().is_some();
            if self.keeps_news(&rpc) || beats {
                return Ok(AppendReply::Success); // the replica has said before that it has these entries
            }
            let begins = has_before && self.links.traffic.is_far(self.to.replica.0);
            let begin = || begins.then(|| Pipeline::before(&self.links, &self.to, &rpc)).flatten();
            let pipeline = self.pipeline.get_mut().take().or_else(begin);
            if let Some(pipeline) = pipeline.filter(|pipeline| pipeline.reaches(&rpc)) {
                return self.append_through(pipeline, rpc).await;
            }
        }
        *self.pipeline.get_mut() = None;
        let (before, carried) = (self.carried.take(), Carried::by(&rpc));
        let reply = match AppendSpan::of(&rpc) {
            None => self.links.append(&self.to, rpc).await?,
            Some(span) => {
                if let Some(late) = self.overdue.reply(span).await {
                    return Ok(late); // `carried` stays empty: the follower has not received this call's commit index
                }
                let (links, to) = (Arc::clone(&self.links), self.to.clone());
                self.overdue.watch(span, Box::pin(async move { links.append(&to, rpc).await })).await?
            }
        };
        if matches!(reply, AppendReply::Success) {
            self.carried = carried.or(before);
        }
        Ok(reply)
    }

    async fn vote(&mut self, rpc: VoteRequest, _option: RPCOption) -> Rpc<VoteReply> {
        match self.links.ask(&self.to, PeerBody::Vote(rpc)).await.map_err(|e| unreachable(&e))? {
            PeerReplyBody::Vote(reply) => Ok(reply),
            _ => Err(unreachable(&super::NetError("unexpected answer to a vote".into()))),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<Types>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<Types, Fatal<u64>>> {
        (*self.pipeline.get_mut(), self.overdue) = (None, Overdue::default());
        let sending = self.send_file(vote, &snapshot.meta, *snapshot.snapshot);
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = sending => match sent {
                Ok(vote) => Ok(SnapshotResponse::new(vote)),
                Err(e) => Err(StreamingError::Unreachable(Unreachable::new(&AnyError::error(e.to_string())))),
            },
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(BACKOFF))
    }
}

/// The other members.
pub(crate) fn others(members: impl Iterator<Item = Member>, me: ReplicaId) -> Vec<Member> {
    members.filter(|m| m.replica != me).collect()
}
