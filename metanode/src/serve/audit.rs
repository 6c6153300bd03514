//! Lines in the audit log of a metanode. The only administrative calls that pass no master are the corrections of
//! `fusefs fsck --repair`, and changes of quotas.

use crate::node::Metanode;
use fusefs_listener::{Audit, AuditEntry, AuditedCall, is_by_hand};
use fusefs_types::{auth, cluster::NodeCall, ops::Envelope, quota::QuotaStep, txn::Internal};
use std::net::SocketAddr;

const NS_PER_S: u64 = 1_000_000_000;

/// Begins the line of a call, if it gets one. `admitted`: its sender may make it.
pub(super) fn begin<'a>(
    audit: &'a Audit,
    node: &Metanode,
    (from, asker): (Option<SocketAddr>, &Envelope),
    command: &NodeCall,
    admitted: bool,
) -> Option<AuditEntry<'a>> {
    let call = match command {
        NodeCall::Command(_, Internal::Mend(_)) => "mend",
        NodeCall::Command(_, Internal::Quota(QuotaStep::Limit { .. } | QuotaStep::Owner { .. })) => "set_quota",
        // The masters end each session that way.
        NodeCall::Command(_, Internal::EndSession { .. }) if is_by_hand(asker) => "end_session",
        _ => return None,
    };
    if !admitted && !audit.may_note_refused(node.clock.boot_ns()) {
        return None;
    }
    let who = match node.tokens.access_claim(&asker.credential, 0) {
        Some(claim) => format!("{} {:016x}", claim.role.name(), claim.id),
        None => auth::describe(&asker.credential),
    };
    let time_s = node.clock.wall_ns() / NS_PER_S;
    Some(audit.begin(&AuditedCall { time_s, who, from, passed_on: false, call, what: command }))
}
