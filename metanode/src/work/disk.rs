//! The disk under the data directory: is there room to grow, and which replicas did the host start again.

use crate::{inline_budget::InlineLimits, node::Metanode, problems};
use fusefs_raft_host::DiskRoom;
use std::{sync::Arc, time::Duration};

/// Free space is looked at this often.
const LOOK: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub(super) async fn watch_disk(node: Arc<Metanode>) {
    let (mut stopping, mut restarts) = (node.stopping(), node.host.restarts());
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
            readopt(&node).await;
        } else {
            let staged = node.groups.read().values().map(|replica| replica.shared.staged()).sum();
            node.staging.measure(staged);
            let disk = node.host.room().await.ok().flatten();
            let mut sizes: Vec<u64> = node.groups.read().values().map(|replica| replica.shared.unstaged()).collect();
            node.packing.set_limits(InlineLimits::new(&node.settings, disk, &mut sizes, staged));
            if let Some(disk) = disk {
                note_room(&node, disk);
            }
        }
    }
}

/// Refuses growth below a mark: the next checkpoints and the log need the rest, and without them nothing is freed.
fn note_room(node: &Metanode, room: DiskRoom) {
    node.room.note_space(room.free, room.needed);
    let lack = room.lack(node.room.disk_full());
    node.room.note_disk(lack.is_some());
    let text =
        |lack| format!("{lack}: new files and data are refused (ENOSPC); delete files or free space on the disk");
    node.problems.note(problems::SPACE, "", lack.map(text));
}

/// Takes replicas into service that the host has loaded, or started again.
async fn readopt(node: &Arc<Metanode>) {
    let _changing = node.changing.lock().await;
    let mut loaded = Vec::new();
    for group in node.host.groups() {
        let old = node.replica(group.spec().group);
        let runs = group.is_member() && !node.host.is_loading(group.spec().group);
        match old {
            Some(old) if runs && !old.group.same(&group) => {
                old.stop.cancel();
                node.adopt(group);
            }
            None if runs => loaded.push(group),
            _ => {}
        }
    }
    node.adopt_late(loaded).await;
}
