//! Tells the masters which sessions others wait for.

use crate::{node::Metanode, replica::Replica};
use fusefs_types::{
    FsError, Hlc, SessionId,
    cluster::{
        MasterCall, MasterReply,
        eviction::{BLOCKERS_MAX, BlockerReport, Contended},
    },
    txn::Internal,
};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::timeout;

/// The next heartbeat waits for the report.
const PATIENCE: Duration = Duration::from_secs(1);

/// Sends nothing while no request waits. A waiting request makes up for a lost report.
pub(super) async fn report(node: &Metanode) {
    let (mut blockers, mut unreachable, mut outdated) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    let mut blocked = Vec::new();
    for replica in node.all() {
        let mut here = BTreeSet::from_iter(replica.take_lock_blockers().into_iter().map(|s| (s, Contended::Lock)));
        for (session, is_unreachable) in replica.awaited_delegates() {
            here.insert((session, Contended::Directory));
            unreachable.extend(is_unreachable.then_some(session));
        }
        blocked.extend(here.iter().map(|(session, _)| (replica.clone(), *session)));
        blockers.extend(here);
        outdated.extend(replica.take_outdated());
    }
    if blockers.is_empty() && outdated.is_empty() {
        return;
    }
    let call = MasterCall::ReportBlockers(BlockerReport {
        blockers: blockers.into_iter().take(BLOCKERS_MAX).collect(),
        unreachable: unreachable.into_iter().take(BLOCKERS_MAX).collect(),
        outdated: outdated.into_iter().take(BLOCKERS_MAX).collect(),
        spared_ms: node.settings.delegation_timeout_ms,
    });
    let Ok(Ok(MasterReply::Ended(ended))) = timeout(PATIENCE, node.master(call)).await else { return };
    for (replica, session) in blocked.into_iter().filter(|(_, session)| ended.contains(session)) {
        let _ = timeout(PATIENCE, end_again(&replica, session)).await; // it is reported again while it blocks
    }
}

/// Ends a session whose end this partition has lost in a recovery. The masters have forgotten it, so they cannot.
async fn end_again(replica: &Replica, session: SessionId) {
    replica.fence(session);
    let end = Internal::EndSession { session, revoked: true };
    // What it leaves behind goes in several commands.
    while replica.internal(end.clone(), Hlc(0)).await.is_err_and(|refusal| refusal.error == FsError::Conflict) {}
}
