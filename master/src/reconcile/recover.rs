//! A partition that has lost most of its replicas for good continues with one of them, at an operator's request. The
//! masters' log has the request as a move, so that the next leading master continues it.

use super::{
    context::JobContext,
    moves::{GIVE_UP_NS, abandon_move, finish_move, still_moves},
};
use crate::memory::healing::Progress;
use fusefs_cluster_state::{
    ClusterCommand,
    command::StartMove,
    heal,
    record::{Move, MoveReason},
};
use fusefs_types::{
    FsError, NodeId,
    cluster::{GroupMembers, LogEnd, NodeCall},
};

const LED: &str = "its group has a leader again; the metanode of the chosen replica does not answer";
const ELECTION: &str = "its metanode waits for the end of an election";

/// Whether the metanode may have executed the command, or may still do it.
fn is_open(e: FsError) -> bool {
    matches!(e, FsError::Unavailable | FsError::TimedOut | FsError::Overloaded | FsError::Unauthenticated)
}

/// Commands the replica to continue alone, and logs that it does. The command names the end of the replica's log: if
/// the others come back and the group continues, a late command is refused.
pub(super) async fn advance_recovery(cx: &JobContext<'_>, m: &Move) {
    let term = cx.term();
    let led = cx.commands.group_members(m.partition).await.ok().filter(heal::is_led);
    if !still_moves(cx, m, term).await {
        return;
    }
    if led.as_ref().is_some_and(|now| now.leader == m.new) {
        finish_move(cx, m).await; // the reply to an earlier command was lost
        return;
    }
    let found = cx.view(|s| Some((s.partition(m.partition)?.volume, s.node(m.to)?.addr.clone())));
    let Some((volume, addr)) = found else { return };
    // If the others are back, this only asks whether the replica has gone on without them: no log ends there. It
    // may have served clients since, so it must not be destroyed then.
    let end = match &led {
        Some(_) => LogEnd::default(),
        None => cx.memory.lock().report_of(m.to, m.old).map(|r| r.log).unwrap_or_default(),
    };
    let reply = cx.commands.send_to(&addr, volume, NodeCall::RecoverReplica(m.partition, m.old, m.new, end)).await;
    let step = match (reply, led) {
        (Ok(_), _) => {
            finish_move(cx, m).await;
            return;
        }
        (Err(r), Some(now)) if !is_open(r.error) || is_away(cx, m.to) => {
            end_recovery(cx, m, &now).await;
            return;
        }
        (Err(_), Some(_)) => LED.to_owned(),
        (Err(r), None) if r.error == FsError::Conflict => ELECTION.to_owned(),
        (Err(r), None) => format!("its metanode cannot: {}", r.error),
    };
    let (mut memory, now) = (cx.memory.lock(), cx.clock.boot_ns());
    memory.heal.progress.entry(m.partition).or_insert_with(|| Progress::new(now)).step = step;
}

fn is_away(cx: &JobContext<'_>, node: NodeId) -> bool {
    cx.memory.lock().silent_ms(node, cx.clock.boot_ns()).saturating_mul(1_000_000) >= GIVE_UP_NS
}

/// The group goes on by itself. If a move was under way when the recovery began, the masters count its old and its
/// new replica as members, and the group only one of them: a move that takes the other one away ends that.
async fn end_recovery(cx: &JobContext<'_>, m: &Move, now: &GroupMembers) {
    let Some(voters) = now.voters.last().filter(|_| now.settled) else { return };
    let known = cx.view(|s| s.partition(m.partition).map(|p| p.members.clone())).unwrap_or_default();
    let Some((old, _)) = known.into_iter().find(|(replica, _)| !voters.contains(replica)) else {
        abandon_move(cx, m, "its group has a leader again").await;
        return;
    };
    let (partition, at_ns) = (m.partition, cx.now_ns());
    let rest = StartMove { partition, old, to: NodeId(0), why: MoveReason::Lower, at_ns };
    if cx.commit(ClusterCommand::StartMove(rest)).await.is_ok() {
        tracing::warn!(%partition, "the partition has a leader again, and is not recovered");
    }
}
