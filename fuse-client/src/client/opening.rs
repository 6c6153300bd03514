//! Finds the mount's session, and opens it or takes it over.

use super::{ClientProcess, Prepared, ProcessError, ends_session, left, secrets, session_record::SessionRecord, step};
use crate::session::{Attach, ClientError, ClientSettings, open_session, take_session_over};
use fusefs_data_path::journal::{Journal, JournalError};
use fusefs_meta_client::{Components, MetaClient};
use fusefs_mount_host::{
    items::{LEFT_DUE, names},
    sys,
};
use fusefs_types::{FsError, SessionId, Token};
use std::{sync::Arc, time::Duration};

/// Between two tries to open the session of a mount that served before: a refusal comes at once.
const SESSION_PAUSE: Duration = Duration::from_millis(250);

impl ClientProcess {
    /// The mount's session and its last incarnation. Keeper and supervisor may have an old record (one hands its items
    /// to the other while the client writes), and so may the journal (its disk failed for a while).
    pub(super) fn last_session(&self, journal: Option<&Journal>) -> Result<SessionRecord, ProcessError> {
        let held = self.processes.get_each(names::SESSION).map_err(step("getting the session's id"))?;
        let held = held.iter().filter_map(|i| SessionRecord::decode(&i.bytes));
        let header = journal.map(Journal::header);
        let written =
            header.map(|h| SessionRecord { session: h.session, attach: h.attach, incarnation: h.incarnation });
        let (_, ended) = self.handles()?.epoch();
        let living = |r: SessionRecord| SessionRecord {
            session: if r.session == ended { SessionId(0) } else { r.session },
            ..r
        };
        Ok(SessionRecord::newest(held.chain(written).map(living)))
    }

    /// Whether a journal whose header cannot be written may be given up: only when nothing in it waits for the store.
    /// The error says why this mount cannot go on.
    pub(super) fn without_journal(&self, error: &JournalError) -> Result<(), String> {
        match self.files.pending() {
            0 => {
                tracing::error!(%error, "the journal cannot be written; this mount continues without it");
                Ok(())
            }
            bytes => {
                Err(format!("the journal cannot be written, and {bytes} bytes in it are not in the store: {error}"))
            }
        }
    }

    /// Opens the session or takes it over. A mount that served before waits for the cluster as long as it takes. The
    /// inner error: the cluster has ended or fenced the session.
    pub(super) async fn session(
        &self,
        settings: &ClientSettings,
        components: Components,
        p: &mut Prepared,
    ) -> Result<Result<Arc<MetaClient>, String>, ProcessError> {
        // A session keeps the attach generation that it was opened with.
        let attach = if p.record.session.0 == 0 { settings.attach } else { p.record.attach };
        let token = Token { attach, incarnation: p.record.incarnation };
        // Once more: another volume may have got the name since the mount was allowed to return.
        let (_, ended) = self.handles()?.epoch();
        if p.record.session.0 == 0 && ended.0 != 0 && !self.may_return(settings, &components, p, ended).await {
            return Ok(Err("its session has ended, and the masters allow no new one".into()));
        }
        loop {
            let attach = Attach { mount: p.mount, session: p.record.session, token };
            // A client that still has to write what earlier mounts left needs masters for that anyway.
            let alone = p.resumed && self.items.bytes(names::LEFT) != Some(LEFT_DUE);
            let opened = match self.items.bytes(names::GRANT).filter(|_| alone) {
                Some(kept) => take_session_over(settings, components.clone(), attach, kept).await,
                None => open_session(settings, components.clone(), attach).await,
            };
            match opened {
                Ok(meta) => {
                    let grant = meta.grant();
                    (p.record.session, p.record.attach) = (grant.session, grant.token.attach);
                    let volume = left::mark(grant);
                    let noted = p.journal.as_ref().map(|j| j.set_session(grant.session, grant.token.attach, volume));
                    if let Some(Err(e)) = noted {
                        if !p.resumed {
                            return Err(ClientError::Journal(e).into());
                        }
                        if let Err(reason) = self.without_journal(&e) {
                            return Ok(Err(reason));
                        }
                        p.journal = None;
                    }
                    self.processes.put(names::SESSION, p.record.encode()).map_err(step("keeping the session's id"))?;
                    secrets::keep_grant(&self.processes, &meta).await;
                    return Ok(Ok(meta));
                }
                // The next client reads the token file again, or gets a newer mount token.
                Err(e) if !p.resumed || needs_token(&e) => return Err(e.into()),
                Err(ClientError::Master(r)) if ends_session(r.error) => return Ok(Err(r.message)),
                Err(e) if self.items.fd(names::FUSE).is_none_or(sys::connection_gone) => return Err(e.into()),
                Err(error) => tracing::warn!(%error, "the cluster cannot be reached yet; applications wait"),
            }
            tokio::time::sleep_until(tokio::time::Instant::now() + SESSION_PAUSE).await;
        }
    }

    /// Whether the mount may follow an ended session with a new one. Waits for the masters until the unmount.
    pub(super) async fn may_return(
        &self,
        settings: &ClientSettings,
        components: &Components,
        p: &Prepared,
        session: SessionId,
    ) -> bool {
        let token = Token { attach: settings.attach, incarnation: p.record.incarnation };
        while !self.items.fd(names::FUSE).is_none_or(sys::connection_gone) {
            match crate::expiry::may_return(settings, components, Attach { mount: p.mount, session, token }).await {
                Some(verdict) => return verdict,
                None => tokio::time::sleep_until(tokio::time::Instant::now() + SESSION_PAUSE).await,
            }
        }
        false
    }
}

/// The masters refuse the credential with which this process was started.
fn needs_token(error: &ClientError) -> bool {
    matches!(error, ClientError::Master(r) if r.error == FsError::Unauthenticated)
}
