//! The disk under the data directory: is there room to grow, and which replicas did the host start again.

use crate::{node::Metanode, problems};
use std::{sync::Arc, time::Duration};

/// Free space is looked at this often.
const LOOK: Duration = Duration::from_secs(1);

impl Metanode {
    /// Runs until the node stops.
    pub(crate) async fn watch_disk(self: Arc<Self>) {
        let (mut stopping, mut restarts) = (self.stopping(), self.host.restarts());
        restarts.mark_changed(); // what was started again before we listened
        let mut tick = tokio::time::interval(LOOK);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let restarted = tokio::select! {
                biased;
                _ = stopping.wait_for(|s| *s) => return,
                changed = restarts.changed() => changed.is_ok(),
                _ = tick.tick() => false,
            };
            if restarted {
                self.readopt().await;
            } else {
                self.staging.measure(self.groups.read().values().map(|replica| replica.shared.staged()).sum());
                self.look_for_room().await;
            }
        }
    }

    /// Refuses growth below a mark: the next checkpoints and the log need the rest, and without them nothing is freed.
    async fn look_for_room(&self) {
        let Ok(Some(room)) = self.host.room().await else { return };
        self.room.note_space(room.free, room.needed);
        let lack = room.lack(self.room.disk_full());
        self.room.note_disk(lack.is_some());
        let text =
            |lack| format!("{lack}: new files and data are refused (ENOSPC); delete files or free space on the disk");
        self.problems.note(problems::SPACE, "", lack.map(text));
    }

    /// Takes replicas into service that the host has loaded, or started again.
    async fn readopt(self: &Arc<Self>) {
        let _changing = self.changing.lock().await;
        let mut loaded = Vec::new();
        for group in self.host.groups() {
            let old = self.replica(group.spec().group);
            let runs = group.is_member() && !self.host.is_loading(group.spec().group);
            match old {
                Some(old) if runs && !old.group.same(&group) => {
                    old.stop.cancel();
                    self.adopt(group);
                }
                None if runs => loaded.push(group),
                _ => {}
            }
        }
        self.adopt_late(loaded).await;
    }
}
