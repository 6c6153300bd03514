//! The masters themselves: who they are, and how they come and go (PROTOCOL 73). A command that was cut short is simply
//! given again (`members.rs`).

use crate::{
    core::{Halt, HaltResult, Leading, halt},
    replication::{
        log::MastersGroup,
        members::{Advance, MastersChange},
    },
};
use fusefs_types::{
    FsError, ReplicaId, VolumeId,
    cluster::{Fault, MasterCall, MasterMember, MasterReply, Member, MemberChange, NodeFault},
    limits::LEARNER_BEHIND_MAX,
    problems::WISH,
};
use std::time::Duration;
use tokio::time::Instant;

/// Between two looks at the members while they change.
const PAUSE: Duration = Duration::from_millis(50);

impl Leading<'_> {
    /// The masters, as a quorum of them knows them.
    pub(super) async fn list_masters(&self) -> HaltResult<MasterReply> {
        let group = self.masters_group().await?;
        // The barrier follows the query: a leader that was partitioned meanwhile does not speak for the others.
        self.barrier().await?;
        if group.now.settled { Ok(MasterReply::Masters(listed(&group))) } else { Err(Halt::Again) }
    }

    pub(super) async fn change_masters(&self, add: &str, remove: &str) -> HaltResult<MasterReply> {
        let _one = self.changing_masters.lock().await;
        let group = self.masters_group().await?;
        let comes = if add.is_empty() { None } else { Some(self.ask_to_join(add, &group).await?) };
        let goes = named(&group, remove, comes.as_ref()).cloned();
        // A repetition finds that the old one has gone, and that the new one votes.
        if goes.is_none() && !remove.is_empty() && comes.as_ref().is_some_and(|new| !votes(&group, new.replica)) {
            let text = format!("there is no master {remove}; `fusefs master list` shows them all");
            return halt(FsError::NotFound, text);
        }
        self.admit_change(&group, comes.as_ref(), goes.as_ref()).await?;
        if let Some((new, old)) = comes.as_ref().zip(goes.as_ref())
            && old.replica == group.now.leader
            && group.now.voters.iter().flatten().all(|voter| [old.replica, new.replica].contains(voter))
        {
            self.introduce(new).await?;
        }
        self.carry_out(MastersChange::new(comes, goes.map(|m| m.replica))).await?;
        tracing::info!(add, remove, "the masters have changed");
        self.list_masters().await
    }

    /// Adds the successor of the only master, and waits until heartbeats and renewals have carried its address to all
    /// metanodes and mounts. They would have no other master to ask for it.
    async fn introduce(&self, new: &Member) -> HaltResult<()> {
        self.carry_out(MastersChange::new(Some(new.clone()), None)).await?;
        let since = {
            let introduced = &mut self.memory.lock().introduced;
            introduced.take_if(|(replica, _)| *replica != new.replica);
            introduced.get_or_insert((new.replica, Instant::now())).1
        };
        let spread_ms = (self.settings.lease_ms / 5 * 2).max(self.settings.node_silent_ms);
        tokio::time::sleep_until(since + Duration::from_millis(spread_ms)).await;
        Ok(())
    }

    async fn carry_out(&self, mut change: MastersChange) -> HaltResult<()> {
        loop {
            match self.advance_masters(&mut change).await? {
                Advance::Done => return Ok(()),
                Advance::Transferred => return Err(Halt::Again),
                Advance::Refused(why) => return halt(FsError::Unavailable, format!("not now: {why}")),
                Advance::Further => tokio::time::sleep_until(Instant::now() + PAUSE).await,
            }
        }
    }

    /// Asks a master whether it joins. It persists its replica number before it replies.
    async fn ask_to_join(&self, addr: &str, group: &MastersGroup) -> HaltResult<Member> {
        let call = MasterCall::JoinMasters(group.members.clone());
        let asked = self.outside.master(addr, self.own_envelope(VolumeId(0)), call).await;
        let found = match asked {
            Ok(Ok(MasterReply::Masters(found))) => found.into_iter().next(),
            Ok(Ok(_)) => None,
            Ok(Err(r)) => return halt(r.error, format!("master {addr} does not join: {}", r.message)),
            Err(e) => {
                let text = "start it with --join and an empty data directory";
                // No retry helps before an operator has started it.
                return halt(FsError::NotFound, format!("no master answers at {addr} ({e}); {text}"));
            }
        };
        let Some(found) = found else { return halt(FsError::Io, format!("{addr} answers something else than asked")) };
        let member = Member { replica: found.replica, node: found.node, addr: found.addr };
        if votes(group, member.replica) {
            return Ok(member);
        }
        if found.votes {
            let text = format!(
                "master {addr} had a vote once and was removed, or is another cluster's: start it with --join and an \
                 empty data directory"
            );
            return halt(FsError::Exists, text);
        }
        // Two servers under one node id would get each other's messages.
        if group.members.iter().any(|m| m.node == member.node && m.addr != member.addr) {
            let text = format!("the data directory of master {addr} was begun for another place: empty it first");
            return halt(FsError::Exists, text);
        }
        Ok(member)
    }

    /// Refuses what would not be safe.
    async fn admit_change(
        &self,
        group: &MastersGroup,
        comes: Option<&Member>,
        goes: Option<&Member>,
    ) -> HaltResult<()> {
        let voters: Vec<&Member> = group.members.iter().filter(|m| votes(group, m.replica)).collect();
        let is_new = comes.is_some_and(|m| !votes(group, m.replica));
        let stays = |m: &&&Member| goes.is_none_or(|goes| goes.replica != m.replica);
        if comes.is_none() && voters.iter().filter(stays).count() == 0 {
            return halt(FsError::InUse, "the last master cannot be removed");
        }
        if let Some(new) = comes.filter(|_| is_new)
            && voters.iter().filter(stays).any(|m| m.addr == new.addr)
        {
            let text = format!("{0} is a master already, with another disk: fusefs master replace {0}", new.addr);
            return halt(FsError::Exists, text);
        }
        // In the middle of a replacement both may vote: the one master of a cluster goes only after the new one votes.
        let rests = group.now.voters.len() == 1 && voters.len() > 2;
        if let (Some(new), Some(old)) = (comes, goes)
            && !is_new
            && rests
        {
            let text = format!("{} is a master already; to take the other one out: fusefs master remove", new.addr);
            return halt(FsError::Exists, format!("{text} {}", old.addr));
        }
        if is_new && goes.is_none() && voters.len() == 1 && self.settings.founds_alone() {
            let own = self.settings.address();
            let text = format!(
                "master {own} knows no other one: with an empty disk it would begin a second cluster. Start it again \
                 with --join, or with --peers that name both, and then repeat this"
            );
            return halt(FsError::Conflict, text);
        }
        Ok(())
    }

    /// Problems: masters that are behind or have no vote yet, and an unfinished replacement of the only master. Any
    /// other even number of voters is a notice, because masters are added one by one.
    pub(super) async fn masters_troubles(&self) -> (Vec<String>, Option<NodeFault>) {
        let Ok(group) = self.masters_group().await else { return (Vec::new(), None) };
        let line = |m: MasterMember| {
            let addr = &m.addr;
            if !m.votes {
                return Some(format!(
                    "master {addr} has no vote yet: repeat `fusefs master add {addr}`, or `fusefs master remove {addr}`"
                ));
            }
            let lags = m.up && m.behind > LEARNER_BEHIND_MAX && m.behind != u64::MAX;
            lags.then(|| format!("master {addr} is behind: it lacks {} log entries", m.behind))
        };
        let mut problems = Vec::from_iter(listed(&group).into_iter().filter_map(line));
        let voters = Vec::from_iter(group.members.iter().filter(|m| votes(&group, m.replica)));
        let successor = self.memory.lock().introduced.map(|(replica, _)| replica);
        let (own, count) = (self.settings.address(), voters.len());
        if let Some(new) =
            voters.iter().find(|m| count == 2 && Some(m.replica) == successor && m.replica != group.now.leader)
        {
            problems.push(format!(
                "the replacement of master {own} is unfinished, and the cluster stops without either of the two: \
                 fusefs master replace {own} {}",
                new.addr
            ));
        }
        let text = format!(
            "is one of {count} masters that vote; an even number survives no more failures than one master fewer. Add \
             or remove one, or repeat an interrupted `fusefs master replace`"
        );
        let fault = Fault { key: WISH.into(), subject: String::new(), text, for_ms: 0, job: None };
        let is_even = count.is_multiple_of(2) && group.now.voters.len() == 1;
        (problems, is_even.then(|| NodeFault { who: format!("master {own}"), fault }))
    }

    /// Writes the addresses of masters that have moved into the group's log.
    pub(crate) async fn note_addresses(&self) {
        let Ok(group) = self.masters_group().await else { return };
        let now = &group.now;
        let rests = now.settled && now.voters.len() == 1 && now.learners.is_empty();
        if group.moved && rests {
            // What fails is tried again with the next look.
            let _ = self.change_masters_group(now.at, MemberChange::Settle).await;
        }
    }
}

fn votes(group: &MastersGroup, replica: ReplicaId) -> bool {
    group.now.voters.iter().flatten().any(|voter| *voter == replica)
}

/// The master that is to go, by address or id. The one that comes may have the same address.
fn named<'a>(group: &'a MastersGroup, name: &str, comes: Option<&Member>) -> Option<&'a Member> {
    let is_new = |m: &Member| comes.is_some_and(|new| new.replica == m.replica);
    let is_meant = |m: &&Member| !is_new(m) && (m.addr == name || m.node.to_string() == name);
    let meant = group.members.iter().filter(is_meant);
    // One that was never voted in is dropped with each change.
    meant.max_by_key(|m| votes(group, m.replica))
}

fn listed(group: &MastersGroup) -> Vec<MasterMember> {
    let behind =
        |replica: ReplicaId| if replica == group.now.leader { Some(0) } else { group.behind.get(&replica).copied() };
    let one = |m: &Member| MasterMember {
        replica: m.replica,
        node: m.node,
        addr: m.addr.clone(),
        votes: votes(group, m.replica),
        leads: m.replica == group.now.leader,
        up: group.now.heard.contains(&m.replica),
        behind: behind(m.replica).unwrap_or(u64::MAX),
    };
    group.members.iter().map(one).collect()
}
