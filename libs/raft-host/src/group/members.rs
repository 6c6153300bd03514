//! Members of a group, and how the masters change them.
//!
//! A command from the masters may arrive late, or from a master that no longer leads. So each one names the log
//! position of the membership that it was made from, and the leader refuses it if there is a newer one. Nothing else in
//! a leader's process changes members: what it found there cannot change before openraft has the command.

use super::{Group, GroupShared};
use crate::{
    api::{ChangeError, GroupSpec, HostError, Machine, ProposeError},
    disk::blocking,
    hard_state::put_last,
    net::group_links::Addresses,
    raft::{LogId, Membership, PeerNode, forwarded},
    roster,
};
use fusefs_types::{
    NodeId, ReplicaId,
    cluster::{GroupMembers, Learner, Member, MemberChange, MembersAt},
    limits::LEARNER_BEHIND_MAX,
};
use openraft::{
    ChangeMembers, ServerState,
    error::{ChangeMembershipError, ClientWriteError, RaftError},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::sync::Semaphore;

/// A leader offers its checkpoint again within some seconds. So an older refusal says nothing.
const REFUSED_LATELY: Duration = Duration::from_secs(30);

/// What changes of the members need.
pub(super) struct Changing {
    /// Taken while a change is under way, or while this leader transfers leadership.
    pub(super) turn: Arc<Semaphore>,
    /// The replicas that the record on the disk names.
    recorded: tokio::sync::Mutex<BTreeSet<ReplicaId>>,
}

impl Changing {
    pub(super) fn new(spec: &GroupSpec) -> Changing {
        let recorded = spec.members.iter().map(|m| m.replica).collect();
        Changing { turn: Arc::new(Semaphore::new(1)), recorded: tokio::sync::Mutex::new(recorded) }
    }
}

/// The members at one moment.
struct Present {
    members: GroupMembers,
    /// The same with addresses, as openraft has them.
    all: Membership,
    /// Where they have moved since.
    addresses: Arc<Addresses>,
}

impl<M: Machine> Group<M> {
    /// All members as the log has them, those without a vote included, at their present addresses. While nothing of the
    /// log is here: as the replica was started.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        let now = Arc::clone(&self.0.metrics.borrow().membership_config);
        let mut members: Vec<Member> = now.nodes().map(|(id, node)| node.member(*id)).collect();
        if members.is_empty() {
            members.clone_from(&self.0.spec.members);
        }
        members.iter().map(|m| self.0.links.addresses.resolve(m)).collect()
    }

    /// Those members that vote. In the middle of a change: the earlier and the next ones.
    #[must_use]
    pub fn voters(&self) -> Vec<Member> {
        let now = Arc::clone(&self.0.metrics.borrow().membership_config);
        let voters: BTreeSet<u64> = now.voter_ids().collect();
        let mut members = self.members();
        members.retain(|m| voters.is_empty() || voters.contains(&m.replica.0));
        members
    }

    /// Whether this replica joined its group and has never had a vote, as far as its log says.
    #[must_use]
    pub fn never_voted(&self) -> bool {
        let (me, now) = (self.0.key.replica.0, Arc::clone(&self.0.metrics.borrow().membership_config));
        let listed = now.nodes().next().is_none() || now.membership().get_node(&me).is_some();
        self.0.joined && listed && now.voter_ids().all(|id| id != me)
    }

    /// Whether a member has another address than the log says. [`MemberChange::Settle`] writes the present ones.
    #[must_use]
    pub fn has_moved(&self) -> bool {
        let now = Arc::clone(&self.0.metrics.borrow().membership_config);
        let mut members = now.nodes().map(|(id, node)| node.member(*id));
        members.any(|m| self.0.links.addresses.resolve(&m).addr != m.addr)
    }

    /// How many log entries each other member lacks, as the leader knows it. `u64::MAX`: nothing has arrived there yet.
    #[must_use]
    pub fn behind(&self) -> BTreeMap<ReplicaId, u64> {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow();
        let last = metrics.last_log_index.unwrap_or(0);
        let lacks = |at: &Option<LogId>| at.map_or(u64::MAX, |at| last.saturating_sub(at.index));
        let all = metrics.replication.iter().flatten();
        all.map(|(id, at)| (ReplicaId(*id), lacks(at))).collect()
    }

    /// What the leader knows of the members.
    ///
    /// # Errors
    /// NotLeader: also a leader that is not ready, or no member any more. Stopped.
    pub async fn membership(&self) -> Result<GroupMembers, ProposeError> {
        Ok(self.present().await?.members)
    }

    /// The same, and all members of that moment at their present addresses.
    ///
    /// # Errors
    /// As [`Group::membership`].
    pub async fn membership_at(&self) -> Result<(GroupMembers, Vec<Member>), ProposeError> {
        let now = self.present().await?;
        let all = now.all.nodes().map(|(id, node)| now.addresses.resolve(&node.member(*id))).collect();
        Ok((now.members, all))
    }

    /// Changes the members if they are still those of `at`. Ok: that is done, or it is under way; [`Group::membership`]
    /// shows which.
    ///
    /// # Errors
    /// See [`ChangeError`]. Unavailable and Stopped: the outcome is unknown.
    pub async fn change_members(&self, at: MembersAt, change: MemberChange) -> Result<(), ChangeError> {
        let turn = Arc::clone(&self.0.changing.turn).try_acquire_owned().map_err(|_| ChangeError::Changed)?;
        let group = self.clone();
        // A task of its own: a caller that gives up must not leave the second half of the change undone.
        let task = tokio::spawn(async move {
            let _turn = turn;
            group.change(at, &change).await
        });
        match tokio::time::timeout(self.0.settings.timers.propose / 2, task).await {
            Ok(Ok(done)) => done,
            Ok(Err(_)) => Err(ProposeError::Unavailable.into()),
            Err(_) => Ok(()),
        }
    }

    async fn change(&self, at: MembersAt, change: &MemberChange) -> Result<(), ChangeError> {
        let inner = &self.0;
        inner.wake();
        if let MemberChange::Voters(next) = change {
            // This disk names each voter before it votes. A replica whose record names only itself has its damaged log
            // repaired without the others (`revive.rs`), so there must be no others.
            let now = self.present_at(at).await?;
            now.changes(change)?;
            let mut recorded = inner.changing.recorded.lock().await;
            let written = inner.record(&mut recorded, &now.all, next).await;
            written.map_err(|e| ChangeError::NotYet(format!("the next voters cannot be written down: {e}")))?;
        }
        let now = self.present_at(at).await?;
        let Some(changes) = now.changes(change)? else { return Ok(()) };
        let mut metrics = inner.metrics.clone();
        let term = metrics.borrow().vote.leader_id.term;
        // openraft forgets a request to an earlier leadership if it comes back inside a snapshot.
        let over = metrics.wait_for(|m| m.state != ServerState::Leader || m.vote.leader_id.term != term);
        tokio::select! {
            biased;
            reply = inner.raft.change_membership(changes, false) => reply.map(drop).map_err(refusal),
            _ = over => Err(ProposeError::Unavailable.into()),
        }
    }

    /// The members, if they are those of `at` and a quorum has them.
    async fn present_at(&self, at: MembersAt) -> Result<Present, ChangeError> {
        let now = self.present().await?;
        let late = now.members.at != at && !self.0.settings.injected.late_commands;
        if late || !now.members.settled { Err(ChangeError::Changed) } else { Ok(now) }
    }

    async fn present(&self) -> Result<Present, ProposeError> {
        let inner = &self.0;
        inner.check_leader()?;
        let found = inner.raft.with_raft_state(|state| {
            let now = state.membership_state.effective();
            (*now.log_id(), state.committed, now.membership().clone())
        });
        let (at, committed, all) = found.await.map_err(|e| ProposeError::Stopped(e.to_string()))?;
        // A leader that is no member any more leads on for a moment. openraft must not be asked for other members then.
        let me = inner.key.replica;
        if !inner.status_now().ready || all.get_node(&me.0).is_none() {
            return Err(ProposeError::NotLeader(None));
        }
        let replicas = |config: &BTreeSet<u64>| config.iter().map(|id| ReplicaId(*id)).collect();
        let members = GroupMembers {
            at: at.map_or(MembersAt::default(), |id| MembersAt { term: id.leader_id.term, index: id.index }),
            settled: committed >= at,
            voters: all.get_joint_config().iter().map(replicas).collect(),
            learners: inner.learners(&all),
            leader: me,
            heard: inner.heard(&all),
        };
        Ok(Present { members, all, addresses: Arc::clone(&inner.links.addresses) })
    }

    /// Bytes of this replica's last checkpoint.
    #[must_use]
    pub fn checkpoint_bytes(&self) -> u64 {
        self.0.cell.checkpoint_bytes()
    }

    /// The same without what later parts of it have replaced, if this run of the replica has written them.
    #[must_use]
    pub fn state_bytes(&self) -> u64 {
        self.0.cell.state_bytes()
    }

    /// Of a checkpoint that arrives here: the bytes that are here, and all of them. Zeroes: none arrives.
    #[must_use]
    pub fn incoming(&self) -> (u64, u64) {
        let (received, expected) = &self.0.incoming;
        (received.load(Ordering::Relaxed), expected.load(Ordering::Relaxed))
    }

    /// Why this replica takes no checkpoint of its group, if it refused one lately: its disk has no room.
    #[must_use]
    pub fn refused_copy(&self) -> Option<String> {
        let refused = self.0.refused.lock();
        refused.as_ref().filter(|(at, _)| at.elapsed() < REFUSED_LATELY).map(|(_, why)| why.clone())
    }
}

impl Present {
    /// The change to request from openraft; `None` = the members are already as requested.
    fn changes(&self, change: &MemberChange) -> Result<Option<ChangeMembers<u64, PeerNode>>, ChangeError> {
        let now = &self.members;
        // From two sets of voters the way leads forward only: the masters plan from the next set on.
        let forward = |next: &[ReplicaId]| now.voters.last().is_some_and(|last| set(last) == set(next));
        if now.voters.len() > 1 && !matches!(change, MemberChange::Voters(next) if forward(next)) {
            return Err(ChangeError::Changed);
        }
        Ok(Some(match change {
            MemberChange::AddLearner(member) => {
                if self.all.get_node(&member.replica.0).is_some() {
                    return Ok(None);
                }
                ChangeMembers::AddNodes(BTreeMap::from([(member.replica.0, PeerNode::from(member))]))
            }
            MemberChange::Voters(next) => {
                self.check_voters(&set(next))?;
                ChangeMembers::ReplaceAllVoters(next.iter().map(|replica| replica.0).collect())
            }
            MemberChange::Settle => {
                let voters: BTreeSet<u64> = self.all.voter_ids().collect();
                let nodes = self.all.nodes().filter(|(id, _)| voters.contains(id));
                let present = |id: u64, node: &PeerNode| PeerNode::from(&self.addresses.resolve(&node.member(id)));
                ChangeMembers::ReplaceAllNodes(nodes.map(|(id, node)| (*id, present(*id, node))).collect())
            }
        }))
    }

    /// Whether the group can go on at once with these voters.
    fn check_voters(&self, next: &BTreeSet<ReplicaId>) -> Result<(), ChangeError> {
        let now = &self.members;
        // openraft lets no replica campaign that has no vote. If this one stopped with the only copy of the change, its
        // log would be the longest, and the others might not be enough to elect a leader without its vote.
        if !next.contains(&now.leader) {
            return Err(ChangeError::NotYet("the leader is not a next voter: transfer leadership first".into()));
        }
        let votes = |replica: ReplicaId| now.voters.iter().any(|config| config.contains(&replica));
        let near =
            |replica: ReplicaId| now.learners.iter().any(|l| l.replica == replica && l.behind <= LEARNER_BEHIND_MAX);
        if let Some(far) = next.iter().find(|replica| !votes(**replica) && !near(**replica)) {
            return Err(ChangeError::NotYet(format!("replica {far} has not got the log yet")));
        }
        if next.iter().filter(|replica| now.heard.contains(replica)).count() * 2 <= next.len() {
            return Err(ChangeError::NotYet("most of the next voters do not answer".into()));
        }
        Ok(())
    }
}

fn set(replicas: &[ReplicaId]) -> BTreeSet<ReplicaId> {
    replicas.iter().copied().collect()
}

fn refusal(e: RaftError<u64, ClientWriteError<u64, PeerNode>>) -> ChangeError {
    match e {
        RaftError::APIError(ClientWriteError::ForwardToLeader(to)) => forwarded(to).into(),
        RaftError::APIError(ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_))) => {
            ChangeError::Changed
        }
        RaftError::APIError(ClientWriteError::ChangeMembershipError(e)) => ChangeError::NotYet(e.to_string()),
        RaftError::Fatal(e) => ProposeError::Stopped(e.to_string()).into(),
    }
}

impl<M: Machine> GroupShared<M> {
    fn learners(&self, all: &Membership) -> Vec<Learner> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let last = metrics.last_log_index.unwrap_or(0);
        let reached = |id: &u64| metrics.replication.as_ref()?.get(id).copied().flatten();
        let learner = |id| {
            let behind = reached(&id).map_or(u64::MAX, |at| last.saturating_sub(at.index));
            Learner { replica: ReplicaId(id), behind }
        };
        all.learner_ids().map(learner).collect()
    }

    /// Members that accepted an append lately, and this one.
    fn heard(&self, all: &Membership) -> Vec<ReplicaId> {
        let (me, limit) = (self.key.replica.0, self.settings.timers.lease * 3);
        let acked = self.links.acked.lock();
        let lately = |id: &u64| *id == me || acked.get(id).is_some_and(|(at, _)| at.elapsed() < limit);
        all.nodes().map(|(id, _)| *id).filter(lately).map(ReplicaId).collect()
    }

    /// Adds the other members' nodes that are not in `peers` yet.
    pub(crate) fn add_peers(&self, peers: &mut BTreeMap<NodeId, Member>) {
        let now = Arc::clone(&self.metrics.borrow().membership_config);
        let mut add = |node: NodeId, member: &dyn Fn() -> Member| {
            if node != self.settings.node {
                peers.entry(node).or_insert_with(|| self.links.addresses.resolve(&member()));
            }
        };
        now.nodes().for_each(|(id, node)| add(node.node, &|| node.member(*id)));
        if now.nodes().next().is_none() {
            self.spec.members.iter().for_each(|member| add(member.node, &|| member.clone()));
        }
    }

    /// A part of a checkpoint is here.
    pub(super) fn arrived(&self, received: u64, expected: u64) {
        self.incoming.0.store(received, Ordering::Relaxed);
        self.incoming.1.store(expected, Ordering::Relaxed);
    }

    /// Follows the log: forgets what is known of replicas that are no members any more, and writes down who votes.
    pub(crate) async fn keep_members(&self) -> Result<(), HostError> {
        let mut recorded = self.changing.recorded.lock().await;
        // A change that is under way has written down more voters than the log has yet.
        let changes = self.changing.turn.available_permits() == 0;
        if changes || self.unborn.load(Ordering::Acquire) || self.stopped().is_some() {
            return Ok(());
        }
        let now = Arc::clone(&self.metrics.borrow().membership_config);
        if now.nodes().next().is_none() {
            return Ok(());
        }
        self.links.keep_only(|id| now.membership().get_node(&id).is_some());
        self.record(&mut recorded, now.membership(), &[]).await
    }

    /// Writes down who votes, or will `next`, and this replica itself. If the disk damages this replica, the host asks
    /// these for its state.
    async fn record(
        &self,
        recorded: &mut BTreeSet<ReplicaId>,
        all: &Membership,
        next: &[ReplicaId],
    ) -> Result<(), HostError> {
        let key = self.key;
        let voters = all.voter_ids().map(ReplicaId).chain(next.iter().copied()).chain([key.replica]);
        let voters: BTreeSet<ReplicaId> = voters.collect();
        if *recorded == voters {
            return Ok(());
        }
        let Some(mut spec) = self.log.state(key).spec else { return Ok(()) };
        spec.members.retain(|m| voters.contains(&m.replica));
        let known: BTreeSet<ReplicaId> = spec.members.iter().map(|m| m.replica).collect();
        let new = all.nodes().map(|(id, node)| node.member(*id));
        spec.members.extend(new.filter(|m| voters.contains(&m.replica) && !known.contains(&m.replica)));
        put_last(&mut spec.members, key.replica);
        let (disk, copy) = (Arc::clone(&self.disk), spec.clone());
        blocking(&self.disk, move || roster::keep(disk.as_ref(), &copy)).await??;
        // The log is written in order, so this is on the disk before any entry that makes use of it.
        self.log.update(key, move |state| {
            if let Some(kept) = &mut state.spec {
                kept.members = spec.members;
            }
        })?;
        if self.log.state(key).tombstone {
            // Destroyed meanwhile, perhaps before the copy was written.
            let disk = Arc::clone(&self.disk);
            blocking(&self.disk, move || roster::forget(disk.as_ref(), key)).await??;
        }
        *recorded = voters;
        Ok(())
    }
}
