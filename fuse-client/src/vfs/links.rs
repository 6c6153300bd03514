//! Files with several hard links. OPEN does not say by which name it came, so the kernel may trust only one name of a
//! file, which opens check ([`super::stray`]). Any other is a *surplus* link: it has no validity, and each call that
//! uses it looks it up at its partition.

use super::{EntryAnswer, Request, Vfs, handover::KERNEL_TICKS, lost_names::GRACE, ns};
use fusefs_types::{Attr, FileKind, FsResult, Ino, Name};
use std::time::Duration;
use tokio::time::timeout;

/// How long a call waits for this mount's removal of a trusted name. Then it is refused, and repeated.
const REMOVAL_WAIT: Duration = Duration::from_secs(1);

impl Vfs {
    pub(super) fn has_links(&self, attr: &Attr) -> bool {
        attr.kind == FileKind::Regular && attr.nlink > 1 && !self.settings.entry_validity.is_zero()
    }

    /// Makes this the trusted name of a file with several links. False: it is a surplus link.
    pub(super) fn claim_name(&self, attr: &Attr, name: (Ino, &Name)) -> bool {
        if !self.has_links(attr) {
            return true;
        }
        let since = self.resolved_since().saturating_sub(ns(KERNEL_TICKS + GRACE));
        self.inodes.claim_name(attr.ino, name, since, self.entry_until(self.now()))
    }

    /// [`Vfs::claim_name`] for a lookup. If the file has lost its trusted name, this may be the retry of an open that
    /// was refused for that, and it waits to take its place.
    pub(super) async fn claim_found_name(&self, rq: &Request, attr: &Attr, name: (Ino, &Name)) -> bool {
        if rq.pid == 0 {
            self.strays.lost.found(attr.ino);
        }
        if rq.by_handle || !self.has_links(attr) {
            return true;
        }
        if let Some((old, until)) =
            self.inodes.other_name(attr.ino, name, self.resolved_since().saturating_sub(ns(GRACE)))
            && self.strays.lost.name(attr.ino, self.now()).as_ref() == Some(&old)
            && self.leads_to(&old, attr.ino).await == Ok(false)
        {
            self.await_expiry(self.expire_name(attr.ino, old, true), until.saturating_add(ns(GRACE))).await;
        }
        self.outwait_grace(attr.ino).await;
        self.claim_name(attr, name)
    }

    /// [`Vfs::give_name`] for a name that its partition has confirmed during this call.
    pub(super) async fn give_fresh_name(
        &self,
        rq: &Request,
        attr: Attr,
        name: (Ino, &Name),
        until: (u64, u64),
    ) -> FsResult<EntryAnswer> {
        if self.claim_found_name(rq, &attr, name).await {
            return self.give_name(rq, attr, name, until).await;
        }
        self.show_growth_before_query(&attr).await;
        self.told(&attr, None);
        self.strays.lost.found_by(rq.pid, attr.ino, self.now());
        Ok(EntryAnswer { attr, attr_ttl: self.give_attr(attr.ino, until.0), entry_ttl: Duration::ZERO })
    }

    /// Before the refusal of an open that may have come by a surplus link: its retry may lock the directory, which the
    /// expiry of the lost name needs.
    pub(super) async fn expire_before_retry(&self, ino: Ino) {
        let lost = self.strays.lost.name(ino, self.now()).filter(|_| self.inodes.has_surplus_links(ino));
        if let Some(expiry) = lost.and_then(|name| self.expire_name(ino, name, true)) {
            let _ = timeout(GRACE, expiry).await; // the retry waits for it otherwise
        }
    }

    /// Whether a call that may have come by a surplus link finds the trusted name gone because this mount has just
    /// removed it. A call that came by the trusted name is concurrent with that. Only the reply to a removal tells
    /// whether this file still had the name.
    pub(super) async fn is_removed_here(&self, ino: Ino, name: &(Ino, Name)) -> bool {
        self.inodes.has_surplus_links(ino)
            && timeout(REMOVAL_WAIT, self.strays.await_removal(name)).await.is_ok()
            && self.inodes.was_removed(ino, name)
    }
}
