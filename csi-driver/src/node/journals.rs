//! Data that is only in a mount's journal: flushing it when a pod leaves, and events about it.

use super::{
    engine::{Event, NodeEngine, spec},
    mounts::Mounts,
    plan,
    records::StageRecord,
};
use fusefs_mount_host::dirs::{is_journal_empty, places};
use std::{path::Path, time::Duration};

/// How long NodeUnpublishVolume waits for closed files. Kubelet gives the call two minutes.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(30);

impl NodeEngine {
    /// With `close: journal`, commits what the pod at `target` has closed, so that its results survive the node.
    ///
    /// A failure is only reported. The data stays in the journal and is retried, and an outage of the store must not
    /// keep pods from being deleted.
    pub(super) async fn flush_closed(&self, stage: &StageRecord, mounts: &Mounts, target: &Path) {
        let is_mounted = |path: &Path| mounts.top(path).is_some_and(plan::ours);
        if !(defers_close(stage) && is_mounted(&stage.staging) && is_mounted(target)) {
            return;
        }
        if let Err(error) = self.helpers.flush(&stage.staging, target, FLUSH_TIMEOUT).await {
            self.events.tell(Event::NotFlushed(stage.volume.clone(), error.to_string()));
        }
    }

    /// Warns of what a new mount brings with it: deferred closes that other nodes can notice, and parked journals.
    pub(super) async fn warn_of_journals(&self, stage: &StageRecord) {
        if defers_close(stage) && !stage.capability.mode.single_node() {
            self.events.tell(Event::SharedDeferredClose(stage.volume.clone()));
        }
        let Some(state) = self.runtime.state_dir(&spec(stage)) else { return };
        let find = move || places::parked_in(&state).into_iter().find(|dir| !is_journal_empty(dir));
        if let Ok(Some(parked)) = crate::panics::spawn_blocking(find).await {
            self.events.tell(Event::JournalParked(stage.volume.clone(), parked));
        }
    }
}

fn defers_close(stage: &StageRecord) -> bool {
    stage.capability.options.defers_close() && !stage.capability.read_only()
}
