//! The end of plain text in an upgraded cluster (PROTOCOL 110). Each server that has a reason to keep it says so in a
//! notice.

use crate::core::{Core, Halt, HaltResult, Leading, halt};
use fusefs_cluster_state::{ClusterCommand, ClusterState, level};
use fusefs_types::{
    FsError,
    cluster::{Heartbeat, MasterReply, NodeFault},
    problems::{INSECURE, PLAIN_TEXT},
};
use fusefs_wire::Transition;
use std::collections::BTreeSet;

/// Metanodes of this feature level speak TLS without certificate files.
const TOKEN_TLS_LEVEL: u32 = 17;

/// Callers use several servers, so their notices become the cluster's.
pub(super) fn name_once(faults: &mut Vec<NodeFault>) {
    let mut named = BTreeSet::new();
    faults.retain(|f| f.fault.key != PLAIN_TEXT || named.insert(f.fault.subject.clone()));
    faults.iter_mut().filter(|f| f.fault.key == PLAIN_TEXT).for_each(|f| f.who = "the cluster".into());
}

fn are_all_upgraded(s: &ClusterState) -> bool {
    s.level() >= level::PLAIN_TEXT && s.nodes().all(|node| node.feature_level >= TOKEN_TLS_LEVEL)
}

fn lines<'a>(notices: impl Iterator<Item = &'a NodeFault>) -> String {
    notices.map(|f| format!("\n  {} {}", f.who, f.fault.text)).collect()
}

impl Core {
    pub(crate) fn is_in_transition(&self) -> bool {
        self.transition.get().is_some_and(Transition::is_open)
    }
}

impl Leading<'_> {
    /// The masters' decision, unless the metanode has it already.
    pub(super) fn plain_text_for(&self, h: &Heartbeat) -> Option<MasterReply> {
        let (takes, is_allowed) = h.takes_plain_text.zip(self.view(ClusterState::plain_text))?;
        (takes != is_allowed).then_some(MasterReply::PlainText(is_allowed))
    }

    /// The heartbeats of living metanodes, reduced by `part`.
    fn of_metanodes<T>(&self, part: impl Fn(&str, &Heartbeat) -> T) -> Vec<T> {
        let (memory, now) = (self.memory.lock(), self.clock.boot_ns());
        self.view(|s| {
            let living = s.nodes().filter(|n| memory.silent_ms(n.id, now) <= self.settings.node_silent_ms);
            living.filter_map(|n| Some(part(&n.addr, &memory.nodes.get(&n.id)?.heartbeat))).collect()
        })
    }

    fn has_metanode_in_transition(&self) -> bool {
        self.of_metanodes(|_, h| h.takes_plain_text).contains(&Some(true))
    }

    /// What the living servers report about plain text.
    async fn plain_text_notices(&self) -> Vec<NodeFault> {
        let mut all = self.masters_faults().await;
        let named = |addr: &str, h: &Heartbeat| {
            Vec::from_iter(h.faults.iter().map(|f| NodeFault { who: format!("metanode {addr}"), fault: f.clone() }))
        };
        all.extend(self.of_metanodes(named).into_iter().flatten());
        all.retain(|f| f.fault.is_of_plain_text());
        name_once(&mut all);
        all
    }

    pub(super) async fn require_tls(&self, force: bool) -> HaltResult<MasterReply> {
        self.raise_if_new().await;
        self.await_heartbeats(|| false).await?;
        if !self.view(are_all_upgraded) {
            let text = "upgrade all servers first, and wait until the masters' feature level has risen";
            return halt(FsError::UpgradeNeeded, text);
        }
        let notices = self.plain_text_notices().await;
        let insecure = lines(notices.iter().filter(|f| f.fault.key == INSECURE));
        if !insecure.is_empty() {
            return halt(FsError::Conflict, format!("restart these servers without --insecure first:{insecure}"));
        }
        let callers = lines(notices.iter().filter(|f| !f.fault.subject.is_empty()));
        let is_refused = self.view(ClusterState::plain_text) == Some(false);
        if !callers.is_empty() && !force && !is_refused {
            let text = "these callers of the last five minutes would be cut off; upgrade them, or give --force";
            return halt(FsError::InUse, format!("{text}:{callers}"));
        }
        self.commit(ClusterCommand::AllowPlainText(false)).await?;
        loop {
            self.await_heartbeats(|| self.has_metanode_in_transition()).await?;
            if self.plain_text_notices().await.is_empty() {
                return Ok(MasterReply::Ok);
            }
            self.news().await;
        }
    }

    /// Waits until the living metanodes have reported, and none `is_behind`.
    pub(super) async fn await_heartbeats(&self, is_behind: impl Fn() -> bool) -> HaltResult<()> {
        while self.still_listening() || is_behind() {
            if !self.leads() {
                return Err(Halt::Again);
            }
            self.news().await;
        }
        Ok(())
    }

    /// Records that this cluster is in the transition, for servers that join it, and ends it when no server objects.
    pub(crate) async fn advance_transition(&self) -> HaltResult<()> {
        let (level, decided) = self.view(|s| (s.level(), s.plain_text()));
        if level < level::PLAIN_TEXT || decided == Some(false) {
            return Ok(());
        }
        if decided.is_none() && self.is_in_transition() {
            self.commit(ClusterCommand::AllowPlainText(true)).await?;
        } else if (decided.is_some() || self.has_metanode_in_transition())
            && !self.still_listening()
            && self.view(are_all_upgraded)
            && self.masters().iter().all(|(_, _, is_reachable)| *is_reachable)
            && self.plain_text_notices().await.is_empty()
        {
            self.commit(ClusterCommand::AllowPlainText(false)).await?;
            tracing::warn!("nobody has used plain text for a week, so the servers refuse it from now on");
        }
        Ok(())
    }
}
