//! Files that lose their names. A trash keeps them for its time, whoever leads and whatever the clocks say.

use super::{FILES, FileClient, KnownFile};
use crate::sim::{
    env::pause_ms,
    volume::CLUSTER,
    work::{name, unlink},
};
use fusefs_types::{
    FsError, Ino,
    cluster::NodeCall,
    limits,
    ops::{Envelope, Read, ReadReply, Untrash, Write, WriteReply},
    trash::RemovedId,
    txn::Internal,
};
use std::time::Duration;
use tokio::time::Instant;

/// How long the trash keeps a name.
pub(super) const KEEP: Duration = Duration::from_secs(3);
/// Tries of a command while nothing is wrong, and the pause between them.
const TRIES: u64 = 600;
const AGAIN_MS: u64 = 50;

/// A file in the trash.
pub(super) struct RemovedFile {
    pub(super) file: KnownFile,
    id: RemovedId,
    /// When its removal began.
    since: Instant,
}

impl RemovedFile {
    /// Called when the trash does not have it any more.
    fn is_gone(&self) -> Result<(), String> {
        let after = self.since.elapsed();
        if after < KEEP { Err(format!("the trash has kept file {} for only {after:?}", self.file.ino)) } else { Ok(()) }
    }
}

impl FileClient {
    pub(super) async fn begin_trash(&self) -> Result<(), String> {
        self.keep_for(KEEP, 1).await
    }

    /// Commands all partitions to keep names for so long, as the masters do.
    pub(super) async fn keep_for(&self, keep: Duration, generation: u64) -> Result<(), String> {
        'partitions: for base in self.worker.bases() {
            for _ in 0..TRIES {
                if self.command(base, |_| Internal::SetTrash { keep_ms: keep.as_millis() as u64, generation }).await {
                    continue 'partitions;
                }
                pause_ms(AGAIN_MS).await;
            }
            return Err(format!("the partition of inode {base} takes no order about its trash"));
        }
        Ok(())
    }

    /// Has the leader of an inode's partition log a command, which is made from its term. False: it may not have.
    async fn command(&self, ino: Ino, command: impl Fn(u64) -> Internal) -> bool {
        let volume = self.worker.client.grant().volume.id;
        for live in self.store.net.nodes.all() {
            let mut led = live.core.host().groups().into_iter().filter(|g| g.status().ready);
            let Some(group) = led.find(|g| g.read(|m| m.partition().is_ok_and(|p| p.owns(ino)))) else { continue };
            let envelope = Envelope { cluster: CLUSTER, volume, deadline_ms: 2_000, ..Envelope::default() };
            let call = NodeCall::Command(group.spec().group, command(group.status().term));
            return live
                .life
                .run_until_cancelled(live.core.call(envelope, call))
                .await
                .is_some_and(|done| done.is_ok());
        }
        false
    }

    /// All names in the trash, of all clients.
    pub(super) async fn list_trash(&self) -> Result<Vec<RemovedId>, String> {
        let (mut all, mut from) = (Vec::new(), Some(RemovedId::default()));
        while let Some(RemovedId { ino, removed }) = from {
            let read = Read::ListTrash { ino, removed, uid: 0, limit: limits::TRASH_NAMES_MAX as u32 };
            match self.worker.client.read(read).await {
                Ok(ReadReply::Trash { names, next }) => {
                    all.extend(names.iter().map(|name| name.id));
                    from = next;
                }
                odd => return Err(format!("the list of the trash: {odd:?}")),
            }
        }
        Ok(all)
    }

    pub(super) async fn remove(&mut self, n: usize) -> Result<(), String> {
        let (file, since) = (self.files.remove(n), Instant::now());
        let (ino, is_old) = (file.ino, file.is_old);
        let gone = self.worker.write(unlink(file.place.0, &file.place.1, false)).await;
        gone.map_err(|e| format!("unlink of file {ino}: {e:?}"))?;
        if !self.has_trash {
            return Ok(());
        }
        let id = self.list_trash().await?.into_iter().find(|id| id.ino == ino);
        let removed = RemovedFile { file: KnownFile { is_old: true, ..file }, id: id.unwrap_or_default(), since };
        if id.is_none() {
            return if is_old { removed.is_gone() } else { Ok(()) };
        }
        // As a leader would that took it for an orphan: this must do nothing.
        self.command(ino, |term| Internal::FreeUnheld { inos: vec![ino], term }).await;
        self.removed.push(removed);
        Ok(())
    }

    /// Looks at a removed file, and perhaps has it back or gives it up.
    pub(super) async fn visit_trash(&mut self) -> Result<(), String> {
        let removed = self.removed.remove(self.rng.below(self.removed.len() as u64) as usize);
        if self.check(&removed.file).await?.is_none() {
            self.count("removed files whose time was over");
            return removed.is_gone();
        }
        let to = match self.rng.below(5) {
            0 => None,
            1..=2 if self.files.len() < FILES => Some(self.new_place()),
            _ => {
                self.removed.push(removed);
                return Ok(());
            }
        };
        let untrash = Untrash { id: removed.id, uid: 1, to: to.as_ref().map(|(dir, text)| (*dir, name(text))) };
        match (self.worker.write(Write::Untrash(untrash)).await, to) {
            (Ok(WriteReply::Linked { attr, .. }), Some(place)) if attr.ino == removed.file.ino => {
                self.count("removed files restored");
                self.files.push(KnownFile { place, ..removed.file });
            }
            (Ok(WriteReply::Attr(_)), None) => self.count("removed files given up"),
            (Err(FsError::NotFound), _) => removed.is_gone()?,
            (odd, _) => return Err(format!("the recall of file {} answered {odd:?}", removed.file.ino)),
        }
        Ok(())
    }

    /// Forgets removed files that are not among these names any more.
    pub(super) fn forget_expired(&mut self, kept: &[RemovedId]) -> Result<(), String> {
        self.removed.extract_if(.., |removed| !kept.contains(&removed.id)).try_for_each(|removed| removed.is_gone())
    }

    /// Gives up all names, as `fusefs trash empty` does.
    pub(super) async fn empty_trash(&mut self) -> Result<(), String> {
        self.count("trashes emptied");
        for id in self.list_trash().await? {
            let done = self.worker.change(&Write::Untrash(Untrash { id, uid: 0, to: None })).await;
            done.map_err(|e| format!("{id} is listed, and cannot be given up: {e:?}"))?;
        }
        Ok(())
    }
}
