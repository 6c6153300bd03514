//! Tells the masters which sessions others wait for, and learns how long those have been silent.

use crate::node::Metanode;
use fusefs_types::cluster::{
    MasterCall, MasterReply,
    eviction::{BLOCKERS_MAX, Blocker, Contended},
};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::timeout;

/// The next heartbeat waits for the report.
const PATIENCE: Duration = Duration::from_secs(1);

/// Sends nothing while no request waits. A waiting request makes up for a lost report.
pub(super) async fn report(node: &Metanode) {
    let (mut blockers, mut awaited) = (BTreeSet::<Blocker>::new(), Vec::new());
    for replica in node.all() {
        blockers.extend(replica.take_lock_blockers().into_iter().map(|session| (session, Contended::Lock)));
        for (delegation, session) in replica.awaited_delegations() {
            blockers.insert((session, Contended::Directory));
            awaited.push((replica.clone(), delegation, session));
        }
    }
    if blockers.is_empty() {
        return;
    }
    let call = MasterCall::ReportBlockers(blockers.into_iter().take(BLOCKERS_MAX).collect());
    let Ok(Ok(MasterReply::Sessions(silent))) = timeout(PATIENCE, node.master(call)).await else { return };
    for (replica, delegation, session) in awaited {
        if let Some(status) = silent.iter().find(|status| status.session == session) {
            replica.confirm_silence(delegation, status.silent_ms);
        }
    }
}
