//! All that a job gets of its master.

use super::commands::NodeCommands;
use crate::{
    core::{Core, Halt, HaltResult, Leading, key_survey::KeySurvey},
    memory::Memory,
    settings::MasterSettings,
    stores::Stores,
};
use fusefs_cluster_state::{ClusterCommand, ClusterOutcome, ClusterState, placement::Candidate, record::Volume};
use fusefs_jobs::Setback;
use fusefs_types::{
    Clock, Rng, SessionId,
    cluster::{CheckDepth, StoreRecord},
};
use futures::future::join_all;
use parking_lot::Mutex;

/// See the module.
#[derive(Clone, Copy)]
pub(super) struct JobContext<'a> {
    pub settings: &'a MasterSettings,
    pub clock: &'a dyn Clock,
    pub rng: &'a dyn Rng,
    pub stores: &'a Stores,
    /// What heartbeats have reported, and what a job shares with calls or other jobs.
    pub memory: &'a Mutex<Memory>,
    pub commands: NodeCommands<'a>,
    leading: Leading<'a>,
}

impl JobContext<'_> {
    pub fn new(core: &Core) -> JobContext<'_> {
        let (Core { settings, clock, rng, stores, memory, .. }, leading) = (core, core.leading_for_jobs());
        JobContext { settings, clock: &**clock, rng: &**rng, stores, memory, commands: NodeCommands(leading), leading }
    }

    pub fn view<R>(&self, f: impl FnOnce(&ClusterState) -> R) -> R {
        self.leading.view(f)
    }

    pub async fn commit(&self, command: ClusterCommand) -> HaltResult<ClusterOutcome> {
        self.leading.commit(command).await
    }

    pub async fn barrier(&self) -> HaltResult<()> {
        self.leading.barrier().await
    }

    pub async fn news(&self) {
        self.leading.news().await;
    }

    pub fn term(&self) -> u64 {
        self.leading.leadership().term
    }

    pub fn now_ns(&self) -> u64 {
        self.clock.wall_ns()
    }

    pub fn candidates(&self) -> Vec<Candidate> {
        self.leading.candidates()
    }

    pub fn still_listening(&self) -> bool {
        self.leading.still_listening()
    }

    pub async fn advance_transition(&self) -> HaltResult<()> {
        self.leading.advance_transition().await
    }

    pub async fn name_cluster(&self) -> HaltResult<()> {
        self.leading.named().await.map(drop)
    }

    pub async fn revoke(&self, session: SessionId) -> HaltResult<()> {
        self.leading.end(session, None, 0).await
    }

    /// Ends a session for its silence. Its mount may return.
    pub async fn expire(&self, session: SessionId) -> HaltResult<()> {
        self.leading.end_by(session, ClusterCommand::ExpireSession((session, self.now_ns()))).await
    }

    pub async fn note_addresses(&self) {
        self.leading.note_addresses().await;
    }

    pub async fn tend_keyring(&self, store: &StoreRecord) -> HaltResult<()> {
        Box::pin(self.leading.tend_keyring(store.id)).await
    }

    pub async fn survey_keys(&self, store: &StoreRecord, depth: CheckDepth) -> KeySurvey {
        Box::pin(KeySurvey::take(&self.leading, store, depth, depth)).await
    }

    /// Counts a move that has ended.
    pub fn count_move(&self, is_done: bool) {
        let mut counters = self.leading.counters.lock();
        if is_done { counters.moved += 1 } else { counters.abandoned += 1 }
    }

    /// Newest level that each other master knows; 0 = it does not respond, or is of an earlier version.
    pub async fn known_levels(&self) -> Vec<u32> {
        let own = self.settings.address();
        let others = self.leading.masters().into_iter().filter(|(addr, ..)| addr != own);
        let asked =
            others.map(|(addr, ..)| async move { self.leading.ask_master(&addr).await.map_or(0, |(_, level)| level) });
        join_all(asked).await
    }
}

impl From<Halt> for Setback {
    fn from(halt: Halt) -> Setback {
        match halt {
            Halt::Refused(refusal) => Setback::of(refusal.error, refusal),
            Halt::Again => Setback::Waits(halt.into_text()),
        }
    }
}

/// A volume as an item of a job. A new one may have the name of one that is being deleted.
pub(super) fn volume_item(v: &Volume) -> String {
    format!("volume {} (ID {})", v.spec.name, v.id)
}
