//! What a master measures of its own machine: room on its disk, and its clock. It also applies the masters'
//! decision about plain text to its port.

use crate::{Core, MasterMachine};
use fusefs_cluster_state::ClusterState;
use fusefs_raft_host::Host;
use fusefs_types::problems::SPACE;
use std::{sync::Arc, time::Duration};
use tokio::time::{MissedTickBehavior, interval};

/// Free space is looked at this often.
const LOOK: Duration = Duration::from_secs(1);

/// Reports a disk with too little room, until it is dropped. A master refuses nothing for that: what it logs is small,
/// and ends of sessions and volumes have to pass.
pub(crate) async fn watch_vitals(core: Arc<Core>, host: Arc<Host<MasterMachine>>) {
    let (mut tick, mut short) = (interval(LOOK), false);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        fusefs_types::panics::if_injected("task-panics");
        if let Some((transition, is_allowed)) = core.transition.get().zip(core.view(ClusterState::plain_text)) {
            transition.follow(is_allowed);
        }
        core.counters.lock().clock_offset_s = host.clock_offset_s();
        let Ok(Some(room)) = host.room().await else { continue };
        core.counters.lock().room = Some(room);
        let lack = room.lack(short);
        short = lack.is_some();
        let text =
            lack.map(|lack| format!("{lack}: this master waits when its log cannot grow; free space on the disk"));
        core.problems.note(SPACE, "", text);
    }
}
