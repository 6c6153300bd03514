//! Has the partition check the name by which the kernel came to a file that it opens, truncates or links. Other changes
//! of attributes, such as `chmod`, are not checked.

use super::{CYCLE_TIMEOUT, Coherence};
use crate::vfs::{
    EntryAnswer, Request,
    handle::OpenTable,
    kernel_cache::{DirName, GRACE, OpenPath, OpenRetry},
};
use fusefs_types::{
    Attr, FileKind, FsError, FsResult, Hlc, Ino, Name,
    hooks::planted,
    ops::{Read, ReadReply},
};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;

/// Makes a file count as open here until it is dropped.
pub(crate) struct HeldFile {
    open: Arc<OpenTable>,
    ino: Ino,
}

impl HeldFile {
    pub(crate) fn new(open: &Arc<OpenTable>, ino: Ino) -> HeldFile {
        open.opening(ino);
        HeldFile { open: open.clone(), ino }
    }
}

impl Drop for HeldFile {
    fn drop(&mut self) {
        self.open.abandon(self.ino);
    }
}

/// See [`Coherence::expect_open`].
pub(crate) struct ExpectedOpen<'a> {
    coherence: &'a Coherence,
    ino: Ino,
    name: DirName,
    began: u64,
}

impl Drop for ExpectedOpen<'_> {
    fn drop(&mut self) {
        self.coherence.names.with(|names, now| names.end_check(self.ino, &self.name, self.began, now));
    }
}

impl Coherence {
    /// The name by which the kernel has come to a file, as far as it is known. `is_first`: the call is no retry.
    pub(crate) async fn resolved_name(&self, rq: &Request, ino: Ino, is_first: bool) -> Option<DirName> {
        let is_open = self.open.has_handle(ino);
        match self.names.with(|names, now| names.open_path(rq.caller(), ino, is_open, is_first, now)) {
            OpenPath::Known(name) => name,
            OpenPath::Ambiguous { name, lookup, timeout: limit } => {
                if timeout(limit, lookup.cancelled()).await.is_ok() {
                    return Some(name);
                }
                self.names.with(|names, _| names.came_through_proc(ino));
                None
            }
        }
    }

    /// Opens an inode at its partition. NotFound unless it has this name. If another partition has the directory, a
    /// lookup goes there at the same time.
    pub(crate) async fn open_named(
        &self,
        ino: Ino,
        write: bool,
        name: Option<&DirName>,
        beyond: Option<Hlc>,
    ) -> FsResult<ReadReply> {
        let (meta, is_exact) = (&self.cache.meta, self.cache.settings.exact_names);
        let open = meta.read(Read::Open { ino, write, name: name.cloned(), beyond });
        // With exact names the kernel has looked the name up during this call.
        let reply = match name.filter(|(dir, _)| !is_exact && !meta.shares_partition(*dir, ino)) {
            None => open.await,
            Some(name) => {
                let (reply, leads) = futures::join!(open, self.cache.leads_to(name, ino));
                if leads? || planted("unchecked-names") { reply } else { Err(FsError::NotFound) }
            }
        };
        if matches!(reply, Err(FsError::NotFound))
            && let Some(name) = name
            && self.is_removed_here(ino, name).await
        {
            return meta.read(Read::Open { ino, write, name: None, beyond }).await;
        }
        reply
    }

    /// What an open has found, or Stale if it came by a name that leads elsewhere by now.
    pub(crate) fn validate_open(
        &self,
        rq: &Request,
        attr: FsResult<Attr>,
        ino: Ino,
        name: Option<DirName>,
    ) -> FsResult<Attr> {
        let is_meant =
            || self.open.has_handle(ino) && self.names.with(|names, _| names.means_nameless(rq.caller(), ino));
        match attr {
            Ok(attr) if attr.nlink > 0 || attr.kind != FileKind::Regular || is_meant() => Ok(attr),
            Ok(_) | Err(FsError::NotFound) => Err(self.refuse(rq, ino, name)),
            Err(e) => Err(e),
        }
    }

    /// For other calls than open: Stale if the kernel came by a name that the file has lost. 1 RPC.
    pub(crate) async fn check_name_of(&self, rq: &Request, ino: Ino, is_first: bool) -> FsResult<()> {
        self.check_name(rq, ino, self.resolved_name(rq, ino, is_first).await).await
    }

    /// [`Coherence::check_name_of`] for truncate(2).
    pub(crate) async fn check_truncation(&self, rq: &Request, ino: Ino) -> FsResult<()> {
        let lost = self.names.with(|names, now| names.truncation_path(rq.caller(), ino, now));
        self.check_name(rq, ino, lost).await?;
        self.check_name_of(rq, ino, false).await
    }

    /// [`Coherence::check_name_of`] for the source of a link. Its retry is recognized by the `target`.
    pub(crate) async fn check_link(&self, rq: &Request, ino: Ino, target: DirName) -> FsResult<()> {
        let (link, is_open) = ((rq.pid, target), self.open.has_handle(ino));
        // A rename records a name for any kind of inode, and that record can outlast the cached attributes.
        let attr = match self.cache.inodes.newest(ino) {
            Some(attr) => Some(attr),
            None => self.cache.attr(ino).await.ok().map(|(attr, _)| attr),
        };
        let is_untracked = attr.is_some_and(|attr| attr.kind != FileKind::Regular);
        if self.names.with(|names, now| names.is_link_retry(&link, ino, is_open, now)) || is_untracked {
            return Ok(());
        }
        let checked = self.check_name_of(rq, ino, true).await;
        checked.inspect_err(|_| self.names.with(|names, _| names.expect_link_retry(ino, link)))
    }

    /// The reply to a GETATTR, with one link if the kernel must not learn yet that the file has lost its last one.
    pub(crate) fn keep_linked(&self, attr: Attr, ttl: Duration) -> (Attr, Duration) {
        let is_hidden = attr.nlink == 0 && {
            let is_open = self.open.is_open(attr.ino);
            self.names.with(|names, now| names.hides_unlink(attr.ino, is_open, now))
        };
        if is_hidden { (Attr { nlink: 1, ..attr }, Duration::ZERO) } else { (attr, ttl) }
    }

    /// To be held during a GETATTR or GETXATTR, which may be the permission check of an open or a truncation.
    pub(crate) fn expect_open(&self, ino: Ino) -> Option<ExpectedOpen<'_>> {
        let (name, began) = self.names.with(|names, now| Some((names.begin_check(ino, now)?, now)))?;
        Some(ExpectedOpen { coherence: self, ino, name, began })
    }

    /// Must precede the first ESTALE of an open.
    pub(crate) async fn expire_before_retry(&self, ino: Ino) {
        if let Some(expiry) = self.names.with(|names, now| names.expire_before_retry(ino, now)) {
            let _ = timeout(GRACE, expiry.ended.cancelled()).await; // the retry waits for it otherwise
        }
    }

    /// The first try of an open gets ESTALE.
    pub(crate) fn begin_retry(&self, rq: &Request, flags: i32) {
        self.names.with(|names, now| names.begin_retry(rq.caller(), flags, now));
        self.cache.void_paths();
    }

    /// Takes the retry of the caller's open, if there is one.
    pub(crate) fn end_retry(&self, rq: &Request) -> Option<OpenRetry> {
        self.names.with(|names, now| names.end_retry(rq.pid, now))
    }

    /// Keeps a file open until the caller's retry ends.
    pub(crate) fn hold(&self, rq: &Request, file: HeldFile) {
        self.names.with(|names, now| names.hold(rq.pid, file.ino, Box::new(file), now));
    }

    /// Opens and holds the file that the lookup of a retry has found. 1 RPC. None: it has lost the name again.
    ///
    /// No OPEN may follow, and a later call of the thread must not get this file unchecked. So the name is not cached.
    pub(crate) async fn hold_for_retry(
        &self,
        rq: &Request,
        entry: EntryAnswer,
        name: (Ino, &Name),
    ) -> Option<EntryAnswer> {
        let (ino, name) = (entry.attr.ino, (name.0, name.1.clone()));
        let (file, sent) = (HeldFile::new(&self.open, ino), self.cache.now());
        self.cache.miss();
        match self.open_named(ino, false, Some(&name), None).await {
            Ok(ReadReply::Attr(attr)) if attr.nlink > 0 => self.hold(rq, file),
            Ok(_) | Err(FsError::NotFound) => {
                self.cache.names.drop_name(name.0, &name.1);
                self.cache.expire(ino);
                return None;
            }
            Err(_) => drop(self.end_retry(rq)), // the OPEN meets the same error
        }
        let waited = Duration::from_nanos(self.cache.now().saturating_sub(sent));
        Some(EntryAnswer { attr_ttl: entry.attr_ttl.saturating_sub(waited), entry_ttl: Duration::ZERO, ..entry })
    }

    async fn check_name(&self, rq: &Request, ino: Ino, name: Option<DirName>) -> FsResult<()> {
        // A request that is sent again may have taken effect already.
        let Some(name) = name.filter(|_| !rq.resent && !self.cache.settings.exact_names) else { return Ok(()) };
        if self.cache.leads_to(&name, ino).await? || self.is_removed_here(ino, &name).await {
            return Ok(());
        }
        Err(self.refuse(rq, ino, Some(name)))
    }

    /// Whether a call that may have come by a surplus link finds the trusted name gone because this mount has just
    /// removed it. A call that came by the trusted name is concurrent with that removal. Only its reply tells whether
    /// this file still had the name.
    async fn is_removed_here(&self, ino: Ino, name: &DirName) -> bool {
        let pending = || self.names.with(|names, _| names.pending_removal(name));
        let removed = async {
            while let Some(removal) = pending() {
                removal.cancelled().await;
            }
        };
        self.names.with(|names, _| names.files.has_surplus_links(ino))
            && timeout(CYCLE_TIMEOUT, removed).await.is_ok()
            && self.names.with(|names, _| names.files.was_removed(ino, name))
    }

    /// Returns Stale, and forgets the name, which would only lead the retry back to this file.
    fn refuse(&self, rq: &Request, ino: Ino, name: Option<DirName>) -> FsError {
        if let Some((parent, name)) = &name {
            self.cache.names.drop_name(*parent, name);
        }
        let is_open = self.open.has_handle(ino);
        self.names.with(|names, now| names.refuse(rq.pid, ino, name, is_open, now));
        self.cache.expire(ino);
        self.cache.void_paths();
        FsError::Stale
    }
}
