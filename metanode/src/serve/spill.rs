//! New inodes that go to another partition than their names (PROTOCOL 21, 96).

use crate::{node::Metanode, replica::Replica};
use fusefs_meta_state::{Partition, WritePlan};
use fusefs_types::{
    FileKind, FsError, PartitionId, RangeKey, SessionId, Token,
    cluster::{Fill, SpillTarget},
    hooks,
    ops::{Create, Envelope, NewNode, Read, ReadReply, Refusal, Write, WriteReply},
    txn::{PartReply, TxnMessage, TxnPart, TxnStep},
};
use std::sync::Arc;

/// Injected by tests: no directory is in the partition of its parent, however deep it is.
const DIRECTORIES_APART: &str = "directories-apart";
/// Injected by tests: a spilled file can be freed before its create returns, which is then repeated.
const HOLDS_LATE: &str = "holds-spilled-late";

impl Metanode {
    /// How full a partition is: by what the masters say, and by this node's own memory.
    pub(crate) fn fill(&self, replica: &Replica) -> Fill {
        self.advice.fill(replica.id).max(self.room.fill())
    }

    /// Whether a partition puts new inodes of this kind into others because it is too full.
    pub(crate) fn spills(&self, replica: &Replica, node: &NewNode) -> bool {
        if *node != NewNode::Directory && self.settings.injected.files_apart {
            return true;
        }
        self.fill(replica) >= spilling_fill(node) && self.takers(replica).is_some_and(|all| !all.is_empty())
    }

    /// The partitions that take an inode for this one. None: the masters name none, because all are open.
    fn takers(&self, replica: &Replica) -> Option<Vec<SpillTarget>> {
        let fill = self.fill(replica);
        let mut targets = self.advice.targets(replica.volume, fill)?;
        let is_other = |target: &SpillTarget| target.partition != replica.id || fill == Fill::Open;
        targets.retain(is_other);
        Some(targets)
    }

    /// Where the inode of a create goes; None = here.
    pub(super) async fn spill(self: &Arc<Self>, replica: &Replica, write: &Write, plan: WritePlan) -> Option<RangeKey> {
        let Write::Create(x) = write else { return None };
        let is_apart = match x.node {
            NewNode::Directory => hooks::injected(DIRECTORIES_APART),
            _ => self.settings.injected.files_apart,
        };
        let is_new = || replica.group.read(|m| m.partition().is_ok_and(|p| p.find(x.parent, &x.name).is_none()));
        if plan == WritePlan::Local && !((is_apart || self.fill(replica) >= spilling_fill(&x.node)) && is_new()) {
            return None;
        }
        let named = self.takers(replica).filter(|_| !is_apart);
        let is_unknown = |target: &SpillTarget| self.maps.owner(replica.volume, target.key).is_none();
        // Simulated nodes have no task that keeps their maps fresh.
        let is_old = is_apart && self.maps.in_doubt(replica.volume);
        if is_old || self.maps.get(replica.volume).is_none() || named.iter().flatten().any(is_unknown) {
            let _ = self.refresh_map(replica.volume).await;
        }
        let map = self.maps.get(replica.volume)?;
        let is_choice = |id: PartitionId| match &named {
            Some(targets) => targets.iter().any(|target| target.partition == id),
            None => id != replica.id || !is_apart,
        };
        let mut choices: Vec<_> = map.partitions.iter().filter(|p| is_choice(p.id)).collect();
        // Once logged, the choice stays: an inode in a partition that is down would wait for it.
        while !choices.is_empty() {
            let chosen = choices.swap_remove((self.rng.next_u64() % choices.len() as u64) as usize);
            if chosen.id == replica.id {
                return None;
            }
            let Some(key) = chosen.ranges.last().map(|r| r.start) else { continue };
            if self.reachable(chosen, key).await {
                return Some(key);
            }
        }
        None
    }

    /// If this step has made a regular file, its creator holds it from now on. The name is locked until the coordinator
    /// has the reply, so no removal comes first.
    pub(super) async fn hold_spilled(
        &self,
        replica: &Replica,
        message: &TxnMessage,
        token: Token,
        reply: &PartReply,
    ) -> Result<(), Refusal> {
        let (TxnStep::Execute(part) | TxnStep::Commit(part)) = &message.step else { return Ok(()) };
        let (TxnPart::MakeFile { node: NewNode::File, .. }, Some(attr)) = (part, reply.attr) else { return Ok(()) };
        let session = message.session;
        let is_attached = || replica.group.read(|m| m.partition()?.session_token(session)).is_ok();
        if !is_attached() && token != Token::default() {
            let _ = self.attach_reader(replica, session, token).await; // then `open_spilled` tries again
        }
        if self.settings.injected.opens_no_spilled || hooks::injected(HOLDS_LATE) || !is_attached() {
            return Ok(());
        }
        // The step is done, so any failure must have it sent again, and not abort the transaction.
        replica.lead().map_err(|_| FsError::Unavailable)?;
        let Ok(opened) = replica.open_files.lock().open(session, attr.ino, 0) else { return Ok(()) };
        replica.stir(session, opened.stir).await.map_err(|_| FsError::Unavailable.into())
    }

    /// Completes the outcome of a create of a regular file whose inode another partition has. Each repetition of the
    /// request tells that partition that the session has a new file open: it may not have been able to attach the
    /// session, or be of an earlier version. Stale: a file that the create has found is gone, and the kernel repeats
    /// the call.
    pub(super) async fn open_spilled(
        self: &Arc<Self>,
        replica: &Replica,
        (envelope, session): (&Envelope, SessionId),
        x: &Create,
        result: Result<WriteReply, Refusal>,
    ) -> Result<WriteReply, Refusal> {
        let gone = |e: FsError| Refusal::from(if e == FsError::NotFound { FsError::Stale } else { e });
        match result {
            Ok(_) if self.settings.injected.opens_no_spilled => result,
            Ok(WriteReply::Created { attr, existed: false, .. }) if !replica.shared.owns(attr.ino.into()) => {
                let open = Read::Open { ino: attr.ino, write: false, name: None, beyond: None };
                let asker = Envelope { session, token: envelope.token, order: envelope.order, ..Envelope::default() };
                match self.ask_as(replica.volume, &asker, &open).await {
                    Err(e) if hooks::injected(HOLDS_LATE) => Err(gone(e)),
                    // The create has happened, and must not be repeated.
                    Ok(_) | Err(FsError::NotFound) => result,
                    Err(e) => Err(e.into()),
                }
            }
            Err(refusal) if refusal.error == FsError::Exists && !x.exclusive => {
                let look = |p: &Partition| Ok((p.find(x.parent, &x.name), p.any_dir(x.parent)?.attr(x.parent)));
                let (found, parent) = replica.group.read(|m| look(m.partition()?)).map_err(gone)?;
                let (_, entry) = found.ok_or(FsError::Stale)?;
                if entry.kind != FileKind::Regular {
                    return Err(refusal);
                }
                match self.ask(replica.volume, &Read::GetAttr { ino: entry.ino }).await.map_err(gone)? {
                    ReadReply::Attr(attr) => Ok(WriteReply::Created { attr, existed: true, parent }),
                    _ => Err(FsError::Io.into()),
                }
            }
            other => other,
        }
    }
}

/// The rating from which inodes of this kind go elsewhere.
fn spilling_fill(node: &NewNode) -> Fill {
    if *node == NewNode::Directory { Fill::Closed } else { Fill::Crowded }
}
