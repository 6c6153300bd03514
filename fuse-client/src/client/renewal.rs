//! A mount whose session has ended for its silence continues with a new one (`docs/design/eviction.md`). Each step
//! is a client process of its own, so that a kill only repeats it.

use super::{ClientProcess, Prepared, ProcessError, copied::boot_id, journal::FoundJournal, left, step};
use crate::{expiry, fuse::kernel::drain, session::ClientSettings, vfs::handle::OpenTable};
use fusefs_meta_client::{Components, MetaClient};
use fusefs_mount_host::{
    condition,
    items::{EndRecord, names},
};
use fusefs_types::{
    MountId,
    problems::{LOCKS_LOST, Problems},
};
use std::{convert::Infallible, future::pending, io, path::Path};

impl ClientProcess {
    /// First step, beside the serving: ends this process, as a kill would, when its mount may have a new session.
    pub(super) async fn watch_session(
        &self,
        settings: &ClientSettings,
        components: &Components,
        meta: &MetaClient,
    ) -> Infallible {
        if let Some(state) = self.state().map(Path::to_owned) {
            tokio::spawn(left::report_parked(state, left::mark(meta.grant()), meta.problems().clone()));
        }
        if expiry::verdict(settings, components, meta).await {
            std::process::exit(1);
        }
        pending().await
    }

    /// Second step: makes the handles of the ended session stale. A mount that may not return is poisoned instead.
    pub(super) async fn without_session(
        &self,
        settings: &ClientSettings,
        components: &Components,
        p: Prepared,
        reason: &str,
    ) -> Result<EndRecord, ProcessError> {
        let ended = p.record.session;
        if self.candidate || !self.may_return(settings, components, &p, ended).await {
            return self.poisoned(p.init, reason).await;
        }
        // After a quick close, no descriptor is left that could report the loss.
        let unwritten = self.files.unwritten_files().filter(|files| files.is_empty() || !settings.mount.quick_close);
        let Some(unwritten) = unwritten else {
            let reason = "its session has ended, and acknowledged names or closed files may be lost; \
                          `fusefs journal list` shows them after the unmount";
            return self.poisoned(p.init, reason).await;
        };
        let (device, recovery, open) = (self.device()?, self.recovery(&p.init)?, self.handles()?);
        // Any open file may have a local lock. It would stay with the kernel's old inode, and exclude no later open.
        let are_local = p.init.open().is_ok_and(|init| init.has_local_locks());
        let has_locks = move |open: &OpenTable| if are_local { !open.inodes().is_empty() } else { open.has_locks() };
        if has_locks(&open) {
            let text = if are_local {
                "its session has ended, and it has local locks; every access gets ESTALE until all its files are closed"
            } else {
                "its session has ended, and its locks are lost; every access gets ESTALE until the programs that held \
                 them have closed those files"
            };
            tracing::error!(session = %ended, "{text}");
            let problems = Problems::new(components.clock.clone());
            problems.set(LOCKS_LOST, String::new(), text.to_owned());
            self.processes.leave(names::CONDITION, condition::encode(&problems.list()));
        }
        if !self.hosted() {
            self.processes.set_copies(self.copies()?);
        }
        let draining = tokio::task::spawn_blocking(move || match drain(device, recovery, &open, has_locks)? {
            true => open.end_epoch(ended, &unwritten).map(|()| true),
            false => Ok(false),
        });
        match draining.await.unwrap_or_else(|e| Err(io::Error::other(e))).map_err(step("ending open handles"))? {
            true => Err(ProcessError::Expired(ended)),
            false => self.finish(EndRecord { unflushed: self.files.pending(), poisoned: true }),
        }
    }

    /// Third step: has the journal of the ended session parked if it holds data, and formats the new one.
    pub(super) fn journal_for_next_session(
        &self,
        mount: MountId,
        found: FoundJournal,
    ) -> Result<FoundJournal, ProcessError> {
        let (epoch, ended) = self.handles()?.epoch();
        match found {
            _ if epoch == 0 => Ok(found),
            FoundJournal::Own(journal) if journal.header().session == ended && self.files.pending() > 0 => {
                self.park(ended)
            }
            // As after any failure of its disk, the mount continues without it.
            FoundJournal::Nothing if self.last_session(None)?.session.0 == 0 => {
                Ok(self.files.format(mount, boot_id()).map_or(FoundJournal::Nothing, FoundJournal::Own))
            }
            // Formatted again for the same mount, a journal would take its old records for damage.
            _ => Ok(found),
        }
    }
}
