//! A small raft group: logs, votes, and members that change in joint steps. Messages are calls that reach some of the
//! metanodes. Its leaders refuse commands as `raft-host` does.

use fusefs_types::{
    NodeId, ReplicaId,
    cluster::{GroupMembers, Learner, MemberChange, MembersAt},
    limits::LEARNER_BEHIND_MAX,
};
use std::collections::{BTreeMap, BTreeSet};

/// Metanodes.
pub type Nodes = BTreeSet<NodeId>;
type Replicas = BTreeSet<ReplicaId>;

#[derive(Clone, Debug, PartialEq, Eq)]
struct Config {
    /// Two sets while they change.
    voters: Vec<Replicas>,
    learners: Replicas,
}

impl Config {
    fn all(&self) -> Replicas {
        self.voters.iter().flatten().chain(&self.learners).copied().collect()
    }
}

/// Term of a log entry, and the members if it names them.
type Entry = (u64, Option<Config>);

#[derive(Clone, Debug)]
pub struct Replica {
    pub node: NodeId,
    term: u64,
    leads: bool,
    log: Vec<Entry>,
}

impl Replica {
    pub fn blank(node: NodeId) -> Replica {
        Replica { node, term: 0, leads: false, log: Vec::new() }
    }

    /// The end of the log: a vote goes to one that is not older.
    fn last(&self) -> (u64, usize) {
        (self.log.last().map_or(0, |entry| entry.0), self.log.len())
    }

    fn config(&self) -> Option<(MembersAt, &Config)> {
        let mut entries = self.log.iter().enumerate().rev();
        entries.find_map(|(i, (term, config))| {
            config.as_ref().map(|config| (MembersAt { term: *term, index: i as u64 }, config))
        })
    }
}

#[derive(Clone, Debug)]
pub struct Group {
    /// Those that have a disk.
    pub replicas: BTreeMap<ReplicaId, Replica>,
    /// What leaders have committed.
    committed: Vec<Entry>,
    /// Injected bug: a command may name any log position.
    late_commands: bool,
}

impl Group {
    pub fn new(members: &[(ReplicaId, NodeId)], late_commands: bool) -> Group {
        let voters = vec![members.iter().map(|(id, _)| *id).collect()];
        let log: Vec<Entry> = vec![(1, Some(Config { voters, learners: Replicas::new() }))];
        let replica = |node| Replica { node, term: 1, leads: false, log: log.clone() };
        let replicas = members.iter().map(|(id, node)| (*id, replica(*node))).collect();
        Group { replicas, committed: log, late_commands }
    }

    /// The replica that leads in the newest term, of those that can be reached.
    pub fn leader(&self, reach: &Nodes) -> Option<ReplicaId> {
        let leaders = self.replicas.iter().filter(|(_, r)| r.leads && reach.contains(&r.node));
        leaders.max_by_key(|(_, r)| r.term).map(|(id, _)| *id)
    }

    /// Whether a replica is elected if it reaches these metanodes.
    pub fn wins(&self, candidate: ReplicaId, reach: &Nodes) -> bool {
        let Some(me) = self.replicas.get(&candidate).filter(|r| reach.contains(&r.node)) else { return false };
        let Some((_, config)) = me.config() else { return false };
        let votes =
            |id: ReplicaId| self.replicas.get(&id).is_some_and(|r| reach.contains(&r.node) && r.last() <= me.last());
        config.voters.iter().any(|set| set.contains(&candidate)) && config.voters.iter().all(|set| most(set, votes))
    }

    /// Whether these metanodes are enough for the group to go on.
    pub fn lives(&self, reach: &Nodes) -> bool {
        self.replicas.keys().any(|id| self.wins(*id, reach))
    }

    pub fn elect(&mut self, candidate: ReplicaId, reach: &Nodes) {
        if !self.wins(candidate, reach) {
            return;
        }
        let last = self.replicas[&candidate].last();
        let term = self.replicas.values().map(|r| r.term).max().unwrap_or(0) + 1;
        for r in self.replicas.values_mut().filter(|r| reach.contains(&r.node) && r.last() <= last) {
            (r.term, r.leads) = (term, false);
        }
        let me = self.replicas.get_mut(&candidate).unwrap();
        assert!(me.log.starts_with(&self.committed), "a leader lacks committed entries");
        me.leads = true;
        me.log.push((term, None));
    }

    /// A client's write at a leader.
    pub fn write(&mut self, leader: ReplicaId) {
        if let Some(me) = self.replicas.get_mut(&leader).filter(|r| r.leads) {
            me.log.push((me.term, None));
        }
    }

    /// A leader sends its log.
    pub fn send(&mut self, leader: ReplicaId, reach: &Nodes) {
        let Some(me) = self.replicas.get(&leader).filter(|r| r.leads && reach.contains(&r.node)).cloned() else {
            return;
        };
        let members = me.config().map(|(_, config)| config.all()).unwrap_or_default();
        for id in members.into_iter().filter(|id| *id != leader) {
            let Some(to) = self.replicas.get_mut(&id).filter(|r| reach.contains(&r.node)) else { continue };
            if to.term > me.term {
                self.replicas.get_mut(&leader).unwrap().leads = false;
                return;
            }
            (to.term, to.leads) = (me.term, false);
            to.log.clone_from(&me.log);
        }
        let done = self.done(leader);
        let both = done.min(self.committed.len());
        assert!(me.log[..both] == self.committed[..both], "a committed entry was replaced");
        if done > both {
            self.committed = me.log[..done].to_vec();
        }
    }

    /// How many entries of a leader are committed: up to the last one of its term that a majority of each set has.
    fn done(&self, leader: ReplicaId) -> usize {
        let me = &self.replicas[&leader];
        let Some((_, config)) = me.config() else { return 0 };
        let has = |id: ReplicaId, n: usize| {
            let entry = self.replicas.get(&id).and_then(|r| r.log.get(n - 1));
            entry.is_some_and(|entry| entry.0 == me.term)
        };
        let everywhere = |n: &usize| config.voters.iter().all(|set| most(set, |id| has(id, *n)));
        (1..=me.log.len()).rev().find(everywhere).unwrap_or(0)
    }

    /// What a leader says of the members; None if it is not ready.
    pub fn members(&self, leader: ReplicaId, reach: &Nodes) -> Option<GroupMembers> {
        let me = self.replicas.get(&leader).filter(|r| r.leads && reach.contains(&r.node))?;
        let done = self.done(leader);
        let (at, config) = me.config().filter(|(_, config)| done > 0 && config.all().contains(&leader))?;
        let behind = |id: &ReplicaId| {
            let log = self.replicas.get(id).map_or(0, |r| r.log.len());
            if log == 0 { u64::MAX } else { me.log.len().saturating_sub(log) as u64 }
        };
        let hears =
            |id: &ReplicaId| self.replicas.get(id).is_some_and(|r| reach.contains(&r.node) && r.term <= me.term);
        Some(GroupMembers {
            at,
            settled: (at.index as usize) < done,
            voters: config.voters.iter().map(|set| set.iter().copied().collect()).collect(),
            learners: config.learners.iter().map(|id| Learner { replica: *id, behind: behind(id) }).collect(),
            leader,
            heard: config.all().into_iter().filter(hears).collect(),
        })
    }

    /// A leader accepts a command, or refuses it.
    pub fn change(&mut self, leader: ReplicaId, at: MembersAt, change: &MemberChange, reach: &Nodes) {
        let in_time = |now: &GroupMembers| now.settled && (now.at == at || self.late_commands);
        let Some(now) = self.members(leader, reach).filter(in_time) else { return };
        let me = self.replicas.get_mut(&leader).unwrap();
        let Some(Config { mut voters, mut learners }) = me.config().map(|(_, config)| config.clone()) else { return };
        match change {
            MemberChange::AddLearner(m) if voters.len() == 1 && !voters[0].contains(&m.replica) => {
                learners.insert(m.replica);
            }
            MemberChange::Settle if voters.len() == 1 => learners.clear(),
            MemberChange::Voters(next) => {
                let next: Replicas = next.iter().copied().collect();
                let near = |id: &ReplicaId| {
                    let near = now.learners.iter().any(|l| l.replica == *id && l.behind <= LEARNER_BEHIND_MAX);
                    near || voters.iter().any(|set| set.contains(id))
                };
                let fit = next.iter().all(near) && next.contains(&leader) && most(&next, |id| now.heard.contains(&id));
                if !fit || (voters.len() > 1 && voters[1] != next) {
                    return;
                }
                learners.retain(|id| !next.contains(id));
                voters = if voters.len() > 1 || voters[0] == next { vec![next] } else { vec![voters.remove(0), next] };
            }
            _ => return,
        }
        me.log.push((me.term, Some(Config { voters, learners })));
    }

    /// A leader gives another replica its log and its vote; 0 = any that wins.
    pub fn transfer_leader(&mut self, leader: ReplicaId, to: ReplicaId, reach: &Nodes) {
        if self.leader(reach) != Some(leader) {
            return;
        }
        self.send(leader, reach);
        let fit = |id: &ReplicaId| *id != leader && (to == ReplicaId(0) || *id == to) && self.wins(*id, reach);
        let next = self.replicas.keys().copied().find(fit);
        if let Some(next) = next {
            self.elect(next, reach);
        }
    }
}

fn most(of: &Replicas, yes: impl Fn(ReplicaId) -> bool) -> bool {
    of.iter().filter(|id| yes(**id)).count() * 2 > of.len()
}
