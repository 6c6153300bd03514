//! Moves of replicas, step by step (PROTOCOL 71). The step follows from the masters' state and from the members
//! that the leader of the partition's group names, so a new leading master goes on where the old one was.
//!
//! The sequence keeps two masters apart that both think they lead. First this one queries the members. Then the other
//! masters confirm that it leads, and that the move is still there. Then it sends its command, which names the position
//! in the group's log that has those members: if they have changed since, the group's leader refuses it.

use super::context::JobContext;
use crate::memory::{LISTED_WITHIN_NS, Memory, healing::Progress};
use fusefs_cluster_state::{
    ClusterCommand, ClusterState,
    command::{AbandonMove, FinishMove},
    heal::{self, MoveFacts, Step},
    record::{Move, MoveReason, Partition},
};
use fusefs_types::{
    FsError, PartitionId, ReplicaId,
    cluster::{GroupMembers, Member, MemberChange, NodeCall, ReplicaSpec},
    limits::LEARNER_BEHIND_MAX,
};
use std::collections::BTreeSet;

/// Steps of one move in one pass.
const STEPS_MAX: usize = 8;
/// A new replica is given up when its metanode has been silent for so long, or when it has stopped and got no further.
pub(super) const GIVE_UP_NS: u64 = 60_000_000_000;
/// The same when nothing at all has reached it for so long.
const STANDSTILL_NS: u64 = 600_000_000_000;

pub(super) async fn advance(cx: &JobContext<'_>, m: &Move) {
    let term = cx.term();
    for _ in 0..STEPS_MAX {
        let Ok(now) = cx.commands.group_members(m.partition).await else {
            return note_wait(cx, m);
        };
        let Some(members) = cx.view(|s| s.partition(m.partition).map(replicas_of)) else { return };
        let step = heal::step(m, &members, &now, &move_facts(cx, m));
        note_step(cx, m, &now, &step);
        if matches!(step, Step::Wait(_) | Step::Foreign) || !still_moves(cx, m, term).await {
            return;
        }
        if !take(cx, m, &members, &now, step).await {
            return;
        }
    }
}

/// Whether this master still leads in its `term`, and the move is not over.
pub(super) async fn still_moves(cx: &JobContext<'_>, m: &Move, term: u64) -> bool {
    let leads = cx.barrier().await.is_ok() && cx.term() == term;
    leads && cx.view(|s| s.move_of(m.partition) == Some(m))
}

/// Takes a step. True: the next one may follow at once.
async fn take(cx: &JobContext<'_>, m: &Move, members: &[ReplicaId], now: &GroupMembers, step: Step) -> bool {
    if !matches!(step, Step::Abandon(_)) {
        // This command may be late, too. So a move that is given up afterwards begins that anew.
        cx.memory.lock().heal.dropping.remove(&m.partition);
    }
    let change = |change| NodeCall::ChangeMembers(m.partition, now.at, change);
    match step {
        Step::Join => join_replica(cx, m).await,
        Step::Change(to) => cx.commands.command_leader(m.partition, &change(to)).await.is_ok(),
        Step::TransferLeader(to) => {
            *cx.memory.lock().heal.handed.entry(m.partition).or_default() += 1;
            cx.commands.request_transfer(m.partition, now.leader, to).await.is_ok()
        }
        Step::Finish => finish_move(cx, m).await,
        Step::Abandon(why) => {
            let asked = {
                let heal = &mut cx.memory.lock().heal;
                // It stays given up, also if its metanode comes back in this moment.
                heal.given_up.entry(m.new).or_insert_with(|| why.clone());
                *heal.dropping.entry(m.partition).or_insert(now.at)
            };
            if heal::settled(asked, members, now) {
                abandon_move(cx, m, &why).await
            } else {
                cx.commands.command_leader(m.partition, &change(MemberChange::Settle)).await.is_ok()
            }
        }
        Step::Wait(_) | Step::Foreign => false,
    }
}

async fn join_replica(cx: &JobContext<'_>, m: &Move) -> bool {
    let found = cx.view(|s| {
        let p = s.partition(m.partition)?;
        let v = s.volume(p.volume)?;
        // The group's label is that of its initial members, which knew the first range only.
        let ranges: Vec<_> = p.ranges.first().copied().into_iter().collect();
        Some((s.members_now(p), v.id, v.hash_key, s.store_of(v.id, v.store)?, ranges))
    });
    let Some((members, volume, hash_key, store, ranges)) = found else { return false };
    let Some(addr) = members.iter().find(|x| x.replica == m.new).map(|x| x.addr.clone()) else { return false };
    // Without keys the replica serves, too. Its metanode asks the masters for them when it has objects to delete.
    let credentials = cx.stores.credentials(&store).await.unwrap_or_default();
    let (partition, replica) = (m.partition, m.new);
    let spec = ReplicaSpec { partition, replica, volume, members, ranges, hash_key, store, credentials };
    let reply = cx.commands.send_to(&addr, volume, NodeCall::JoinReplica(spec)).await;
    let (mut memory, now) = (cx.memory.lock(), cx.clock.boot_ns());
    let why = match reply {
        Ok(_) => {
            memory.heal.joined.insert(replica, now);
            return true;
        }
        Err(r) => match r.error {
            FsError::Unavailable | FsError::TimedOut | FsError::Overloaded | FsError::Unauthenticated => {
                return false;
            }
            FsError::NoSpace => "its metanode is out of space".to_owned(),
            FsError::Exists => "its metanode has or had another replica of the partition".to_owned(),
            error => format!("its metanode refuses it: {error}"),
        },
    };
    memory.heal.given_up.insert(replica, why);
    true
}

pub(super) async fn finish_move(cx: &JobContext<'_>, m: &Move) -> bool {
    let redundancy = cx.view(|s| heal::redundancy_after(s, m));
    let finish = FinishMove { partition: m.partition, old: m.old, new: m.new, redundancy };
    if cx.commit(ClusterCommand::FinishMove(finish)).await.is_err() {
        return false;
    }
    tracing::info!(partition = %m.partition, old = %m.old, new = %m.new, "a replica has moved");
    cx.count_move(true);
    let volume = cx.view(|s| s.partition(m.partition).map(|p| p.volume));
    let (mut memory, now) = (cx.memory.lock(), cx.clock.boot_ns());
    memory.heal.foreign.remove(&m.partition);
    memory.note_replaced(m.partition, m.old);
    if let Some(volume) = volume {
        memory.is_ready(volume, now); // the last heartbeat of a metanode may be older than its new replica
    }
    false
}

pub(super) async fn abandon_move(cx: &JobContext<'_>, m: &Move, why: &str) -> bool {
    let abandon = AbandonMove { partition: m.partition, old: m.old, new: m.new };
    if cx.commit(ClusterCommand::AbandonMove(abandon)).await.is_ok() {
        tracing::warn!(partition = %m.partition, new = %m.new, why, "a move was aborted");
        cx.count_move(false);
        let (mut memory, now) = (cx.memory.lock(), cx.clock.boot_ns());
        if m.new == ReplicaId(0) {
            memory.heal.kept.insert(m.partition, now);
        } else if why != GIVES_WAY && m.why != MoveReason::Recovery {
            memory.heal.passed_over.insert(m.to, now);
        }
    }
    false
}

fn move_facts(cx: &JobContext<'_>, m: &Move) -> MoveFacts {
    let (memory, now) = (cx.memory.lock(), cx.clock.boot_ns());
    let listed = memory.report_of(m.to, m.new).is_some();
    let confirmed = memory.heal.joined.get(&m.new);
    cx.view(|s| MoveFacts {
        // A metanode that does not list it any more is asked again.
        joined: confirmed.is_some_and(|at| listed || now.saturating_sub(*at) < LISTED_WITHIN_NS),
        given_up: given_up(s, &memory, m, now),
        handed: memory.heal.handed.get(&m.partition).copied().unwrap_or(0),
        target: s.node(m.to).map(|n| Member { replica: m.new, node: n.id, addr: n.addr.clone() }),
    })
}

/// Without a leader no copy gets any further, and no new replica is to blame for that.
fn note_wait(cx: &JobContext<'_>, m: &Move) {
    let (mut memory, now) = (cx.memory.lock(), cx.clock.boot_ns());
    let progress = memory.heal.progress.entry(m.partition).or_insert_with(|| Progress::new(now));
    "its partition has no leader that answers".clone_into(&mut progress.step);
    progress.further_ns = now;
}

fn note_step(cx: &JobContext<'_>, m: &Move, group: &GroupMembers, step: &Step) {
    let (mut memory, now) = (cx.memory.lock(), cx.clock.boot_ns());
    let report = memory.report_of(m.to, m.new).cloned();
    let progress = memory.heal.progress.entry(m.partition).or_insert_with(|| Progress::new(now));
    progress.step = words(step);
    if let Some(report) = report {
        progress.report(&report, now);
    }
    let waits_for_new = match step {
        Step::Join | Step::Change(MemberChange::AddLearner(_)) => true,
        _ => group.learners.iter().any(|l| l.replica == m.new && l.behind > LEARNER_BEHIND_MAX),
    };
    if !waits_for_new {
        progress.further_ns = now;
    }
    match step {
        Step::Foreign => drop(memory.heal.foreign.insert(m.partition, FOREIGN.to_owned())),
        _ => drop(memory.heal.foreign.remove(&m.partition)),
    }
}

/// Compares the members of a partition's group with those that the masters know. They differ when the masters'
/// state is older than the group, or after a command that came far too late.
pub(super) async fn compare_members(cx: &JobContext<'_>, partition: PartitionId) {
    let resting = || {
        cx.view(|s| {
            let p = s.partition(partition).filter(|_| s.move_of(partition).is_none())?;
            Some(replicas_of(p).into_iter().collect::<BTreeSet<_>>())
        })
    };
    let Some(known) = resting() else { return };
    let Ok(now) = cx.commands.group_members(partition).await else { return };
    // A move that began or ended meanwhile explains a difference.
    if !now.settled || resting().as_ref() != Some(&known) {
        return;
    }
    let same = |voters: &Vec<ReplicaId>| voters.iter().copied().collect::<BTreeSet<_>>() == known;
    let mut memory = cx.memory.lock();
    if now.learners.is_empty() && now.voters.len() == 1 && now.voters.iter().all(same) {
        memory.heal.foreign.remove(&partition);
    } else {
        tracing::error!(%partition, ?now, ?known, "a group has other members than the masters know");
        memory.heal.foreign.insert(partition, FOREIGN.to_owned());
    }
}

/// Said of a group with other members. A state of the masters that went back is the usual reason.
const FOREIGN: &str = "its group has other members than the masters know";

fn replicas_of(p: &Partition) -> Vec<ReplicaId> {
    p.members.iter().map(|(replica, _)| *replica).collect()
}

/// Said of a move that only spread replicas. Its target is not to blame, and may be needed for a repair now.
const GIVES_WAY: &str = "it only spread replicas, and others are to be repaired";

/// Why the new replica of a move will not come.
fn given_up(s: &ClusterState, memory: &Memory, m: &Move, now: u64) -> Option<String> {
    if m.new == ReplicaId(0) {
        return None;
    }
    if let Some(why) = memory.heal.given_up.get(&m.new) {
        return Some(why.clone());
    }
    if heal::gives_way(s, &memory.heal.unwell, m) {
        return Some(GIVES_WAY.to_owned());
    }
    if s.duty(m.to).is_some() {
        return Some("its metanode is to lose all replicas".to_owned());
    }
    if memory.silent_ms(m.to, now).saturating_mul(1_000_000) >= GIVE_UP_NS {
        return Some("its metanode does not answer".to_owned());
    }
    let further = memory.heal.progress.get(&m.partition).map_or(now, |p| p.further_ns);
    let stands = now.saturating_sub(further);
    let failed = memory.report_of(m.to, m.new).map_or("", |r| r.failed.as_str());
    if !failed.is_empty() && stands >= GIVE_UP_NS {
        return Some(format!("it has stopped: {failed}"));
    }
    (stands >= STANDSTILL_NS).then(|| "nothing reaches it".to_owned())
}

/// Describes a step for operators.
fn words(step: &Step) -> String {
    match step {
        Step::Join => "its metanode is asked for a new replica".to_owned(),
        Step::Change(MemberChange::AddLearner(_)) => "it is being copied".to_owned(),
        Step::Change(_) => "its members are being changed".to_owned(),
        Step::TransferLeader(_) => "its leadership is being transferred".to_owned(),
        Step::Wait(why) => (*why).to_owned(),
        Step::Finish => "it is done".to_owned(),
        Step::Abandon(why) => format!("it is aborted: {why}"),
        Step::Foreign => FOREIGN.to_owned(),
    }
}
