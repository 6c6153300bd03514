//! Other partitions: finds the owner of a key wherever it is, sends it transaction steps and queries, and notes which
//! partitions can be reached.

use super::Metanode;
use crate::{outside::maps::candidates, replica::Replica};
use fusefs_types::{
    FsError, FsResult, Hlc, Ino, PartitionId, RangeKey, Token, VolumeId,
    cluster::PartitionInfo,
    ops::{Envelope, Read, ReadReply, Refusal},
    txn::{PartReply, TxnMessage},
};
use std::{sync::Arc, time::Duration};

/// Longest wait for the reply to a query that is sent only to see whether a reply comes.
const ASK: Duration = Duration::from_millis(500);
/// Tries before a call that reaches no leader gives up; its caller tries again.
const TRIES: usize = 8;

/// Whether an error says only that this was not the right replica, or not the right time.
fn is_elsewhere(e: FsError) -> bool {
    matches!(
        e,
        FsError::NotLeader
            | FsError::WrongRange
            | FsError::Overloaded
            | FsError::Unavailable
            | FsError::ClockSkew
            | FsError::Unauthenticated
            | FsError::WrongCluster
    )
}

impl Metanode {
    /// Delivers a step to the owner of its key. Err(Unavailable): no leader could be reached, try again; any other
    /// error is the participant's reply. A reply comes with the participant's stamp. `token`: of the message's
    /// session, if the participant may have to attach it.
    pub(crate) async fn deliver(
        self: &Arc<Self>,
        volume: VolumeId,
        seen: Hlc,
        message: TxnMessage,
        token: Token,
    ) -> FsResult<(PartReply, Hlc)> {
        let mut targets = Targets::new(volume, message.route());
        for _ in 0..TRIES {
            let result = match targets.next(self).await {
                Some(Target::Local(replica)) => {
                    self.step(&replica, &message, seen, token).await.map(|reply| (reply, replica.shared.last()))
                }
                Some(Target::Remote(addr)) => {
                    let (to, envelope) =
                        self.way(addr, message.route(), Envelope { token, ..self.envelope(volume, seen) });
                    self.outside.peer(&to, envelope, &message).await
                }
                None => Err(FsError::Unavailable.into()),
            };
            match result {
                Ok(reply) => return Ok(reply),
                Err(r) if is_elsewhere(r.error) => targets.refused(self, &r).await,
                Err(r) => return Err(r.error),
            }
        }
        self.undelivered(volume, message.route());
        Err(FsError::Unavailable)
    }

    /// Sends a query to the owner of a key.
    pub(crate) async fn ask(self: &Arc<Self>, volume: VolumeId, read: &Read) -> FsResult<ReadReply> {
        self.ask_as(volume, &Envelope::default(), read).await
    }

    /// The same with the session, token and order of `asker`.
    pub(crate) async fn ask_as(
        self: &Arc<Self>,
        volume: VolumeId,
        asker: &Envelope,
        read: &Read,
    ) -> FsResult<ReadReply> {
        let mut targets = Targets::new(volume, read.route());
        let Envelope { session, token, order, .. } = *asker;
        for _ in 0..TRIES {
            let envelope = Envelope { session, token, order, ..self.envelope(volume, Hlc(0)) };
            let result = match targets.next(self).await {
                Some(Target::Local(_)) => self.read(envelope, PartitionId(0), read.clone()).await,
                Some(Target::Remote(addr)) => {
                    let (to, envelope) = self.way(addr, read.route(), envelope);
                    self.outside.read(&to, envelope, read).await
                }
                None => Err(FsError::Unavailable.into()),
            };
            match result {
                Ok(reply) => return Ok(reply),
                Err(r) if is_elsewhere(r.error) => targets.refused(self, &r).await,
                Err(r) => return Err(r.error),
            }
        }
        Err(FsError::Unavailable)
    }

    /// Whether a partition can be reached. Costs a query of at most [`ASK`], unless it was queried a moment ago.
    /// If it fails after it was logged as the target of a create, that create waits for it.
    pub(crate) async fn reachable(self: &Arc<Self>, partition: &PartitionInfo, key: RangeKey) -> bool {
        let up = partition.members.iter().filter(|m| self.host.node_alive(m.node)).count();
        if up * 2 <= partition.members.len() {
            return false;
        }
        if let Some(alive) = self.health.known(partition.id) {
            return alive;
        }
        // The inode need not exist: a reply that says so counts, too.
        let read = Read::GetAttr { ino: Ino(key.ino.0.max(1)) };
        let asked = tokio::time::timeout(ASK, self.ask(partition.volume, &read)).await;
        let alive = matches!(asked, Ok(Ok(_))) || matches!(asked, Ok(Err(e)) if e != FsError::Unavailable);
        self.health.note(partition.id, alive);
        alive
    }

    /// Notes that a step could not be delivered to the owner of a key.
    pub(crate) fn undelivered(&self, volume: VolumeId, key: RangeKey) {
        if let Some(info) = self.maps.owner(volume, key) {
            self.health.note(info.id, false);
        }
    }
}

enum Target {
    Local(Arc<Replica>),
    Remote(String),
}

/// Where to knock for a key: a local leader, the hint of the last refusal, then the members of the map in turn.
struct Targets {
    volume: VolumeId,
    key: RangeKey,
    hint: Option<String>,
    turn: usize,
}

impl Targets {
    fn new(volume: VolumeId, key: RangeKey) -> Targets {
        Targets { volume, key, hint: None, turn: 0 }
    }

    async fn next(&mut self, node: &Arc<Metanode>) -> Option<Target> {
        if let Some(replica) = node.local(self.volume, self.key) {
            match replica.lead() {
                Ok(_) => return Some(Target::Local(replica)),
                Err(r) => self.hint = self.hint.take().or(r.leader),
            }
        }
        if let Some(addr) = self.hint.take() {
            return Some(Target::Remote(addr));
        }
        let mut owner = node.maps.owner(self.volume, self.key);
        if owner.is_none() {
            let _ = node.refresh_map(self.volume).await;
            owner = node.maps.owner(self.volume, self.key);
        }
        let addrs = candidates(&owner?);
        let addr = addrs.get(self.turn % addrs.len().max(1))?.clone();
        self.turn += 1;
        Some(Target::Remote(addr))
    }

    async fn refused(&mut self, node: &Arc<Metanode>, refusal: &Refusal) {
        match refusal.error {
            FsError::NotLeader if refusal.leader.is_some() => {
                self.hint.clone_from(&refusal.leader);
                node.jitter(2).await;
            }
            FsError::WrongRange => {
                let _ = node.refresh_map(self.volume).await;
                node.jitter(10).await;
            }
            _ => {
                // All members tried in vain: the map may name the wrong ones.
                if self.turn % 4 == 3 {
                    let _ = node.refresh_map(self.volume).await;
                }
                node.jitter(20 + u64::from(refusal.backoff_ms)).await;
            }
        }
    }
}
