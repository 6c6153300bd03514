//! Announces access tokens that expire soon, or with the next rotation of the cluster token.

use crate::memory::clients::one_line;
use fusefs_cluster_state::{ClusterState, record::AccessRecord};
use fusefs_types::{
    auth::{AccessClaim, ClusterTokens},
    problems::{CREDENTIAL, Fault, NodeFault},
};

/// Tokens that `status` names.
const NAMED_MAX: usize = 8;

/// The next to expire come first. Those that a rotation has ended are left out.
fn expiring<'a>(s: &'a ClusterState, cluster: &ClusterTokens, now_s: u64) -> Vec<&'a AccessRecord> {
    let signers = [cluster.newest(), cluster.before()].map(|token| token.map(|token| token.name()));
    let is_valid = |t: &&AccessRecord| !t.revoked && signers.iter().flatten().any(|name| *name == t.signer);
    let is_soon = |t: &&AccessRecord| (1..=AccessClaim::NOTICE_S).contains(&t.claim.expires_s.saturating_sub(now_s));
    let mut all: Vec<_> = s.tokens().filter(is_valid).filter(is_soon).collect();
    all.sort_by_key(|t| t.claim.expires_s);
    all
}

/// How many deserve an alert. A token that was created for a few days does not.
pub(crate) fn alarming(s: &ClusterState, cluster: &ClusterTokens, now_s: u64) -> u64 {
    let is_lasting = |t: &&AccessRecord| t.claim.expires_s.saturating_sub(t.made_s) > AccessClaim::NOTICE_S;
    expiring(s, cluster, now_s).into_iter().filter(is_lasting).count() as u64
}

pub(crate) fn notice(who: String, text: String) -> NodeFault {
    NodeFault { who, fault: Fault { key: CREDENTIAL.into(), subject: String::new(), text, for_ms: 0, job: None } }
}

pub(crate) fn notices(s: &ClusterState, cluster: &ClusterTokens, now_s: u64) -> Vec<NodeFault> {
    let all = expiring(s, cluster, now_s);
    let named = all.iter().take(NAMED_MAX).filter_map(|t| {
        let (when, id) = (t.claim.expiry_notice(now_s)?, t.claim.id);
        let text = format!("{when}; replace it where it is used, then: fusefs token revoke {id:016x}");
        Some(notice(format!("token {}", one_line(&t.note)), text))
    });
    let more = all.len().checked_sub(NAMED_MAX).filter(|more| *more > 0);
    let more = more.map(|n| notice(format!("{n} more token(s)"), "expire soon: fusefs token list".into()));
    named.chain(more).chain(rotation_notice(s, cluster, now_s)).collect()
}

fn rotation_notice(s: &ClusterState, cluster: &ClusterTokens, now_s: u64) -> Option<NodeFault> {
    let signer = cluster.before()?.name();
    let count = s.tokens().filter(|t| !t.revoked && t.claim.expires_s > now_s && t.signer == signer).count();
    let text = "expire with the next rotation of the cluster token, or with a restart of the masters if their token \
                file lacks the old one; reissue those that `fusefs token list` marks";
    (count > 0).then(|| notice(format!("{count} access token(s)"), text.into()))
}
