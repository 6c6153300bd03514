//! The next step of a move, from what the group's leader says about its members. No step is remembered: a new leading
//! master takes the next one.

use crate::record::Move;
use fusefs_types::{
    ReplicaId,
    cluster::{GroupMembers, Member, MemberChange, MembersAt},
    limits::LEARNER_BEHIND_MAX,
};
use std::collections::BTreeSet;

/// How often a leader that is to go is asked to transfer leadership to the new replica. Then any other will do.
const TRANSFERS_MAX: u32 = 3;

/// What the leading master knows about a move besides the group's members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MoveFacts {
    /// The target has confirmed the replica to this master since it leads.
    pub joined: bool,
    /// Why the new replica will not come: its metanode is silent, drained or refuses, or the replica stopped.
    pub given_up: Option<String>,
    /// How often the group's leader was asked to transfer leadership.
    pub handed: u32,
    /// The new replica; None if the move has none.
    pub target: Option<Member>,
}

/// What to do next for a move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Order the new replica from its metanode.
    Join,
    /// Order this change from the group's leader, for the members that this step was made from.
    Change(MemberChange),
    /// Have the leader transfer leadership to this replica (0 = any that is fit).
    TransferLeader(ReplicaId),
    /// Look again later; why.
    Wait(&'static str),
    /// Log `FinishMove`.
    Finish,
    /// The new replica will not come; why. First `MemberChange::Settle`, and `AbandonMove` when [`settled`] says so.
    Abandon(String),
    /// The group's members differ from those that the masters know: no command is safe.
    Foreign,
}

/// The next step of a move. `members`: the replicas in the masters' state.
///
/// The order matters. A joint change is completed before anything else: only then the members can be compared. A move
/// whose new replica votes is never abandoned: its group counts on it.
pub fn step(m: &Move, members: &[ReplicaId], now: &GroupMembers, f: &MoveFacts) -> Step {
    let (old, new) = (some(m.old), some(m.new));
    let before = set(members);
    let both: BTreeSet<ReplicaId> = before.iter().copied().chain(new).collect();
    let after: BTreeSet<ReplicaId> = both.iter().copied().filter(|r| Some(*r) != old).collect();
    let Some(voters) = now.voters.last().map(|v| set(v)) else { return Step::Foreign };
    // A leader that was partitioned may not know the newest members.
    if !now.voters.iter().all(|v| majority(&set(v), &now.heard)) {
        return Step::Wait("its leader does not reach most of the others");
    }
    if !now.settled {
        return Step::Wait("its members are being changed");
    }
    if now.voters.len() > 1 {
        return change_to(&voters, now, f);
    }
    if voters == after {
        return if now.learners.is_empty() { Step::Finish } else { Step::Change(MemberChange::Settle) };
    }
    if voters != before && voters != both {
        return Step::Foreign;
    }
    if let Some(new) = new.filter(|new| !voters.contains(new)) {
        if let Some(step) = bring(new, now, f) {
            return step;
        }
        // With one vote for each, the old replica can transfer leadership, and the log is never on the new one alone.
        if old.is_some() && before.len() == 1 {
            return if majority(&both, &now.heard) { change_to(&both, now, f) } else { Step::Wait(UNHEARD) };
        }
    }
    // A move that only spreads replicas takes no good one away while another one may be lost.
    let all = || after.iter().all(|r| now.heard.contains(r));
    if !majority(&after, &now.heard) || (m.why.spreads() && !all()) {
        // Without a new replica nothing is lost by starting again, perhaps with another choice.
        return if new.is_none() { Step::Abandon(UNHEARD.to_owned()) } else { Step::Wait(UNHEARD) };
    }
    change_to(&after, now, f)
}

/// Whether the leader that said this reaches most of the voters. Then the group goes on.
pub fn is_led(now: &GroupMembers) -> bool {
    !now.voters.is_empty() && now.voters.iter().all(|v| majority(&set(v), &now.heard))
}

const UNHEARD: &str = "a replica that is to stay does not answer";

/// What a new replica without a vote needs first. None: it may vote.
fn bring(new: ReplicaId, now: &GroupMembers, f: &MoveFacts) -> Option<Step> {
    if let Some(why) = &f.given_up {
        return Some(Step::Abandon(why.clone()));
    }
    if !f.joined {
        return Some(Step::Join);
    }
    match (now.learners.iter().find(|l| l.replica == new), &f.target) {
        (Some(learner), _) => (learner.behind > LEARNER_BEHIND_MAX).then_some(Step::Wait("it is being copied")),
        (None, Some(target)) => Some(Step::Change(MemberChange::AddLearner(target.clone()))),
        (None, None) => Some(Step::Abandon("its metanode is unknown".to_owned())),
    }
}

/// Whether a move that was given up may be forgotten. Since `Settle` was requested for the members at `asked`, the
/// leader of the group has written the masters' members into its log again, without learners. So a command to add the
/// new replica comes too late, whichever master sent it.
pub fn settled(asked: MembersAt, members: &[ReplicaId], now: &GroupMembers) -> bool {
    let newer = (now.at.term, now.at.index) > (asked.term, asked.index);
    let same = now.voters.len() == 1 && now.voters.iter().all(|v| set(v) == set(members));
    now.settled && newer && same && now.learners.is_empty()
}

/// The command for these voters. A leader that is not among them transfers leadership first: if it stopped with the
/// only copy of that change, its log would be the longest, and the others might not be enough to elect without its
/// vote.
fn change_to(voters: &BTreeSet<ReplicaId>, now: &GroupMembers, f: &MoveFacts) -> Step {
    if voters.contains(&now.leader) {
        return Step::Change(MemberChange::Voters(voters.iter().copied().collect()));
    }
    let votes = |m: &&Member| now.voters.iter().any(|v| v.contains(&m.replica));
    let new = f.target.as_ref().filter(votes).filter(|_| f.handed < TRANSFERS_MAX);
    Step::TransferLeader(new.map_or(ReplicaId(0), |m| m.replica))
}

fn set(replicas: &[ReplicaId]) -> BTreeSet<ReplicaId> {
    replicas.iter().copied().collect()
}

/// In moves 0 is no replica.
fn some(replica: ReplicaId) -> Option<ReplicaId> {
    Some(replica).filter(|r| *r != ReplicaId(0))
}

fn majority(of: &BTreeSet<ReplicaId>, heard: &[ReplicaId]) -> bool {
    of.iter().filter(|r| heard.contains(r)).count() > of.len() / 2
}
