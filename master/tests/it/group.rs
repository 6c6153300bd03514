//! Raft groups as the masters see them: who the members are, and how commands change them.

use fusefs_types::{FsError, ReplicaId, cluster::*};
use std::collections::BTreeMap;

/// One group. Its log is a counter: each change of the members is an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FakeGroup {
    pub at: MembersAt,
    /// Two sets in the middle of a change.
    pub voters: Vec<Vec<ReplicaId>>,
    /// Learners, and for how many heartbeats they are still being copied.
    pub learners: BTreeMap<ReplicaId, u32>,
    /// The replica that took over last; 0 = the first voter that is up leads.
    pub leader: ReplicaId,
}

/// How a group deals with commands.
#[derive(Clone, Copy, Default)]
pub struct FakeRaft {
    /// Heartbeats that it takes to copy a replica.
    pub copy_beats: u32,
    /// The leader dies in the middle of each change: the masters have to order the second half.
    pub halves: bool,
    /// An injected bug: commands are accepted although they were made for other members.
    pub late_commands: bool,
}

fn majority(of: &[ReplicaId], up: &dyn Fn(ReplicaId) -> bool) -> bool {
    of.iter().filter(|r| up(**r)).count() > of.len() / 2
}

impl FakeGroup {
    pub fn founded_by(members: &[Member]) -> FakeGroup {
        let voters = vec![members.iter().map(|m| m.replica).collect()];
        FakeGroup { at: MembersAt { term: 1, index: 1 }, voters, ..FakeGroup::default() }
    }

    /// The replica that leads, if each set of voters has a majority.
    pub fn led_by(&self, up: &dyn Fn(ReplicaId) -> bool) -> Option<ReplicaId> {
        if !self.voters.iter().all(|set| majority(set, up)) {
            return None;
        }
        let mut voters = self.voters.iter().flatten().copied().filter(|r| up(*r));
        let chosen = voters.clone().find(|r| *r == self.leader);
        chosen.or_else(|| voters.next())
    }

    pub fn members(&self, leader: ReplicaId, up: &dyn Fn(ReplicaId) -> bool) -> GroupMembers {
        let all = self.voters.iter().flatten().chain(self.learners.keys());
        GroupMembers {
            at: self.at,
            settled: true,
            voters: self.voters.clone(),
            learners: self
                .learners
                .iter()
                .map(|(replica, beats)| Learner { replica: *replica, behind: if *beats > 0 { u64::MAX } else { 0 } })
                .collect(),
            leader,
            heard: all.copied().filter(|r| up(*r)).collect(),
        }
    }

    pub fn change(
        &mut self,
        at: MembersAt,
        change: MemberChange,
        raft: FakeRaft,
        up: &dyn Fn(ReplicaId) -> bool,
    ) -> Result<(), FsError> {
        if at != self.at && !raft.late_commands {
            return Err(FsError::Conflict);
        }
        match change {
            MemberChange::AddLearner(m) if self.voters.iter().flatten().any(|r| *r == m.replica) => return Ok(()),
            MemberChange::AddLearner(m) => drop(self.learners.insert(m.replica, raft.copy_beats)),
            MemberChange::Settle => self.learners.clear(),
            MemberChange::Voters(next) if self.voters.len() > 1 => {
                assert_eq!(self.voters.last(), Some(&next), "a change that has begun goes on");
                self.voters = vec![next];
                self.learners.clear();
            }
            MemberChange::Voters(next) => {
                let has_log = |r: &ReplicaId| self.voters[0].contains(r) || self.learners.get(r) == Some(&0);
                if next.is_empty() || !next.iter().all(has_log) || !majority(&next, up) {
                    return Err(FsError::Unavailable);
                }
                if raft.halves {
                    self.voters.push(next);
                } else {
                    self.voters = vec![next];
                    self.learners.clear();
                }
            }
        }
        self.at.index += 1;
        Ok(())
    }
}
