//! Gives the kernel the name that a lookup or a listing has found, once it has given up the inode's old name.

use super::{CYCLE_TIMEOUT, Coherence};
use crate::vfs::{
    DirItem, EntryAnswer, Request,
    kernel_cache::{DirName, InvalidationProgress, KERNEL_TICKS, MovedVerdict, ReplyKind, VALIDITY_MAX},
    left,
    request::caller::changes_names,
};
use fusefs_types::{Attr, FileKind, FsError, FsResult, Ino, Name};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// How long a lookup waits for an expiry before it fails. Its caller may hold the lock that the expiry needs; the
/// expiry is then first in line when the caller lets go.
const EXPIRY_HEAD_START: Duration = Duration::from_millis(5);

impl Coherence {
    /// The reply to a lookup. `until`: the ends of the validities of the attributes and of the name. 0 RPCs.
    pub(crate) async fn give_name(
        &self,
        rq: &Request,
        attr: Attr,
        name: (Ino, &Name),
        until: (u64, u64),
    ) -> FsResult<EntryAnswer> {
        self.before_reply(&attr, ReplyKind::Query).await;
        if attr.kind == FileKind::Directory && !rq.by_handle {
            self.prepare_retry(rq, attr.ino, name).await;
        }
        let is_trusted = rq.by_handle || self.retire_old_name(rq, &attr, name).await?;
        if is_trusted {
            self.outwait_grace(attr.ino).await;
        }
        Ok(self.entry(rq, attr, is_trusted.then_some(name), until))
    }

    /// [`Coherence::give_name`] for a name that its partition has confirmed during this call.
    pub(crate) async fn give_fresh_name(
        &self,
        rq: &Request,
        attr: Attr,
        name: (Ino, &Name),
        until: (u64, u64),
    ) -> FsResult<EntryAnswer> {
        if self.claim_found_name(rq, &attr, name).await {
            return self.give_name(rq, attr, name, until).await;
        }
        self.before_reply(&attr, ReplyKind::Query).await;
        Ok(self.entry(rq, attr, None, until))
    }

    /// Whether the kernel could trust several names of this inode.
    pub(crate) fn has_links(&self, attr: &Attr) -> bool {
        attr.kind == FileKind::Regular && attr.nlink > 1 && !self.cache.settings.entry_validity.is_zero()
    }

    /// Makes this the trusted name of a file with several links. False: it is a surplus link.
    pub(crate) fn claim_name(&self, attr: &Attr, name: (Ino, &Name)) -> bool {
        !self.has_links(attr) || self.names.with(|names, now| names.claim(attr.ino, name, now))
    }

    /// [`Coherence::claim_name`] for a lookup. If the file has lost its trusted name, this may be the retry of an open
    /// that was refused for that reason, so it waits to take that name's place.
    pub(crate) async fn claim_found_name(&self, rq: &Request, attr: &Attr, name: (Ino, &Name)) -> bool {
        let ino = attr.ino;
        if rq.pid == 0 {
            self.names.with(|names, _| names.found_by_thread_0(ino));
        }
        if rq.by_handle || !self.has_links(attr) {
            return true;
        }
        if let Some((old, until)) = self.names.with(|names, now| names.lost_link(ino, name, now))
            && self.cache.leads_to(&old, ino).await == Ok(false)
        {
            let expiry = self.names.with(|names, now| names.expire(ino, old, true, now));
            self.await_expiry(expiry, until).await;
        }
        self.outwait_grace(ino).await;
        self.claim_name(attr, name)
    }

    /// Whether an item of a listing must go without attributes, because they would give the kernel a second name of a
    /// moved inode, or extend an open file over stale pages.
    pub(crate) fn needs_lookup(&self, dir: Ino, item: &DirItem) -> bool {
        // A listing does not tell whether the kernel could move its dentry: another thread may hold the rename lock.
        let is_directory = item.kind == FileKind::Directory && !matches!(&item.name[..], b"." | b"..");
        let is_moving = self.names.with(|names, now| {
            (is_directory && names.directories.outside(item.ino, dir).is_some())
                || names.grace_left(item.ino, now).is_some()
        });
        let (false, Some(entry), Ok(name)) = (is_moving, item.entry, Name::new(item.name.clone())) else {
            return is_moving;
        };
        if self.exposes_padding(&entry.attr) {
            return true;
        }
        let Some((old, _)) = self.moved_from(&entry.attr, (dir, &name)) else { return false };
        self.names.with(|names, now| names.expire(item.ino, old, false, now));
        true
    }

    fn entry(&self, rq: &Request, attr: Attr, trusted: Option<(Ino, &Name)>, until: (u64, u64)) -> EntryAnswer {
        self.replied(&attr, trusted);
        let entry_ttl = self.names.with(|names, now| {
            names.found(rq.pid, attr.ino, now);
            if trusted.is_some() { names.name_ttl(until.1, now) } else { Duration::ZERO }
        });
        EntryAnswer { attr, attr_ttl: self.attr_ttl(until.0), entry_ttl }
    }

    async fn outwait_grace(&self, ino: Ino) {
        if let Some(grace) = self.names.with(|names, now| names.grace_left(ino, now)) {
            sleep_until(Instant::now() + grace).await;
        }
    }

    /// The old name of a moved file, and the end of its validity. The client's caches forget both name and file.
    fn moved_from(&self, attr: &Attr, found: (Ino, &Name)) -> Option<(DirName, u64)> {
        let (old, until) = self.names.with(|names, now| names.moved_from(attr, found, now))?;
        self.cache.names.drop_name(old.0, &old.1);
        self.cache.expire(attr.ino); // it may have got another link
        Some((old, until))
    }

    /// Takes the old name of a moved file from the kernel. False: that has to wait for the end of the call.
    async fn retire_old_name(&self, rq: &Request, attr: &Attr, found: (Ino, &Name)) -> FsResult<bool> {
        let is_retry = self.names.with(|names, now| names.is_target_of_retry(rq.pid, attr.ino, now));
        let moved = self.moved_from(attr, found).filter(|_| self.channel.now().is_some());
        let Some((old, until)) = moved else { return Ok(true) };
        let (dir, call) = (old.0, changes_names(rq).await);
        // An earlier process may have refused this lookup already, and only a rename depends on the refusal.
        let is_retry = is_retry || (rq.resent && rq.thread != 0 && call.is_none());
        let (expiry, verdict) = self.names.with(|names, now| {
            (names.expire(attr.ino, old, false, now), names.judge_moved(rq.caller(), call, is_retry, attr.ino, now))
        });
        match verdict {
            MovedVerdict::Refuse => {
                if let Some(expiry) = expiry
                    && timeout(EXPIRY_HEAD_START, expiry.ended.cancelled()).await.is_err()
                {
                    self.names.with(|names, now| names.retry_after(rq.pid, expiry.clone(), dir, now));
                }
                self.cache.names.drop_name(found.0, found.1); // it may be the older one of the two
                Err(FsError::Stale)
            }
            MovedVerdict::Untrusted => Ok(false),
            MovedVerdict::AwaitExpiry => {
                self.await_expiry(expiry, until).await;
                Ok(true)
            }
        }
    }

    /// Waits until the kernel has given up a name that is valid until then, by a notification or by itself.
    async fn await_expiry(&self, expiry: Option<InvalidationProgress>, until: u64) {
        let (expiry, validity) = (expiry.unwrap_or_default(), left(until, self.cache.now()).min(VALIDITY_MAX));
        let _ = timeout(validity + KERNEL_TICKS, expiry.done.cancelled()).await;
    }

    /// At the lookup of a directory: waits for what an earlier lookup of the thread has left, and notes if this one has
    /// found the directory in another parent than the kernel's.
    async fn prepare_retry(&self, rq: &Request, ino: Ino, found: (Ino, &Name)) {
        if let Some(progress) = self.names.with(|names, now| names.take_prerequisite(rq.pid, ino, found, now)) {
            let _ = timeout(CYCLE_TIMEOUT, progress.ended.cancelled()).await; // it goes on by itself
        }
        if let Some((dir, name)) = self.names.with(|names, now| names.directory_moved_from(rq.pid, ino, found.0, now)) {
            self.cache.names.drop_name(dir, &name);
        }
    }
}
