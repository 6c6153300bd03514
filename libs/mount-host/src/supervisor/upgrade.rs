//! `fusefs upgrade`: another executable takes over under load, by the same path as after a crash. The new client
//! prepares first and waits for the journal; only then the supervisor kills the old one. If the new one does not serve
//! in time, the supervisor starts the old executable again.

use super::{
    child::start_client,
    state::{Supervisor, Upgrade, WatchedClient},
};
use crate::{
    items::{Phase, names},
    keeper::{KeptItem, protocol::Message},
    sys::{self, now_ms},
};
use std::os::fd::{AsFd, OwnedFd};

impl Supervisor {
    /// Starts the new client beside the old one.
    pub(super) fn start_upgrade(&mut self, asked_by: u64, binary: OwnedFd, timeout_ms: u32) {
        if self.upgrade.is_some() {
            return self.tell(asked_by, &Message::Error("another upgrade of this mount is running".into()));
        }
        if self.connection_gone() {
            return self.tell(asked_by, &Message::Error("the mount is ending".into()));
        }
        if self.awaited_journal_bytes().is_some() {
            let text = format!("the mount waits for free space for a new journal in {}", self.dirs.state.display());
            return self.tell(asked_by, &Message::Error(text));
        }
        match start_client(binary.as_fd(), &self.dirs, self.role.client_args(), true) {
            Ok(candidate) => {
                let deadline_ms = now_ms() + u64::from(timeout_ms);
                self.upgrade = Some(Upgrade { candidate, deadline_ms, binary, asked_by, committed: false });
            }
            Err(e) => self.tell(asked_by, &Message::Error(format!("the new executable cannot be started: {e}"))),
        }
    }

    /// A client said hello; if it is the new one, the supervisor kills the old one.
    pub(super) fn candidate_is_there(&mut self, pid: u32) {
        let Some(upgrade) = self.upgrade.as_mut().filter(|u| u.candidate.pid == pid && !u.committed) else { return };
        upgrade.committed = true;
        self.restart_at_ms = None;
        if let Some(old) = &self.client {
            old.process.kill();
        }
    }

    /// The new client serves.
    pub(super) fn upgrade_done(&mut self, phase: Phase) {
        let Some(upgrade) = self.upgrade.take() else { return };
        let Upgrade { candidate, binary, asked_by, .. } = upgrade;
        if let Some(old) = self.client.replace(WatchedClient { process: candidate, phase }) {
            old.process.end(); // the new client has the journal
        }
        self.keep(names::BINARY, KeptItem { bytes: Vec::new(), fd: Some(binary) });
        self.serves();
        self.tell(asked_by, &Message::Ok);
    }

    /// The new client does not serve: back to the old executable.
    pub(super) fn upgrade_failed(&mut self, reason: &str) {
        let Some(upgrade) = self.upgrade.take() else { return };
        tracing::error!(reason, "the upgrade is rolled back");
        upgrade.candidate.end();
        let text = if upgrade.committed {
            format!("{reason}; the old version serves again")
        } else {
            format!("{reason}; the old version was not touched")
        };
        if self.client.as_ref().is_none_or(|c| sys::ended(c.process.pidfd.as_fd())) {
            if let Some(old) = self.client.take() {
                old.process.end();
            }
            self.start_client();
        }
        self.tell(upgrade.asked_by, &Message::Error(text));
    }
}
