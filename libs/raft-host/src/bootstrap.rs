//! How a group is bootstrapped, and how a replica that has lost its disk comes back.
//!
//! The members of such a group are fixed beforehand by position, so an empty disk may be that of a member that never
//! was, or of one that has forgotten what it voted for and acknowledged. A voter that forgot breaks raft's promises. So
//! a replica with an empty disk becomes a member in three ways only:
//!
//! - **Bootstrapped.** Every member reported in two consecutive rounds that its disk is empty, and named the same disks
//!   both times: between the rounds, no member had promised anything. The disks are written into the label of the
//!   replica, as the roll.
//! - **On the roll.** Another member bootstrapped the group with this very disk on its roll: it was empty then and
//!   still is.
//! - **Refilled**, at an operator's request. A leader confirms its leadership with a quorum that this member is not
//!   part of (it refuses everything meanwhile), so nothing newer than the leader's log can have been committed with the
//!   help of the lost disk, and no vote of the lost disk counts beyond the leader's term. The leader sends its whole
//!   state as of then; only after that is durable here does this member vote and acknowledge.
//!
//! An operator may also command it to begin blank without a leader: then what only the lost disks held is lost.
//! A replica with a corrupt log is refilled without a command, because no other disk can return with its old state.
//!
//! The list of members may be old: a group that most listed members have left may look like none. So a disk does not
//! count as empty while any replica calls it as a member of the group. And a replica that is to be one more member of
//! a group ([`JoinMode::Join`]) bootstraps nothing: it waits for [`Host::join_group`].

use crate::{
    api::{GroupSpec, HostError, Machine},
    census::{Census, ROLL_MAX, ReplicaState, get_roll, put_roll},
    checkpoint,
    disk::blocking,
    group::Group,
    hard_state::{HardState, ReplicaKey},
    host::Host,
    net::{PeerBody, PeerReply, PeerReplyBody, PeerRequest},
};
use fusefs_types::{DiskId, NodeId, PartitionId, ReplicaId, cluster::Member};
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// The interval between two rounds of queries.
const ROUND: Duration = Duration::from_millis(100);
/// A member that has not replied after this long counts as silent in this round.
const REPLY: Duration = Duration::from_secs(1);
/// A leader may need this long to send its state.
const REFILL: Duration = Duration::from_secs(120);
/// No replica may have called this disk for this long when a group is bootstrapped. A leader calls a member that it
/// misses every 50 ms. The disk may be that of the leader: the others miss it for a second and a quarter, and request
/// votes.
const LISTEN: Duration = Duration::from_millis(1_500);
/// The reply of a node that has another replica of the group than the list says.
/// This refusal is part of the protocol: peers compare it, so its text must not change.
const RENUMBERED: &str = "belongs to a cluster, under another number than the list says";

/// What an operator requested for an empty disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum JoinMode {
    /// Nothing: an empty disk joins nothing that exists.
    #[default]
    None,
    /// Have it refilled by the leader.
    Rejoin,
    /// Begin without memory; with a leader it is refilled all the same. Loses what only lost disks held.
    Blank,
    /// Be one more member of a group that exists, when its leader wants that.
    Join,
}

/// Why an empty disk waits: what the other members said in the last round.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// Addresses that gave no usable reply, with the reason.
    pub silent: Vec<(String, String)>,
    /// Addresses of members whose disks belong to a group that exists already.
    pub members: Vec<String>,
    /// The member that leads.
    pub leader: Option<String>,
    /// Why the leader did not refill this disk.
    pub refused: Option<String>,
    /// The group exists, and its members differ from the list: one of them calls this disk, or said so in its reply.
    pub called: bool,
}

/// One round: the replies in the order of the members, including this member's own.
pub(crate) struct Round(Vec<(Member, Result<Census, String>)>);

impl Round {
    /// The disks, if all are empty.
    fn empty(&self) -> Option<Vec<DiskId>> {
        self.0.iter().map(|(_, c)| c.as_ref().ok().filter(|c| c.known == ReplicaState::Empty).map(|c| c.disk)).collect()
    }

    /// A roll that names `disk` at `place`.
    fn roll(&self, place: usize, disk: DiskId) -> Option<Vec<DiskId>> {
        self.0.iter().find_map(|(_, c)| match c.as_ref().map(|c| &c.known) {
            Ok(ReplicaState::Member { roll, .. }) if roll.len() == self.0.len() && roll[place] == disk => {
                Some(roll.clone())
            }
            _ => None,
        })
    }

    pub(crate) fn leader(&self) -> Option<Member> {
        let leads = |c: &Census| matches!(c.known, ReplicaState::Member { leads: true, .. });
        self.0.iter().find(|(_, c)| c.as_ref().is_ok_and(leads)).map(|(m, _)| m.clone())
    }

    /// Whether a listed node is a member of the group under another number.
    fn is_renumbered(&self) -> bool {
        self.0.iter().any(|(_, c)| c.as_ref().is_err_and(|why| why == RENUMBERED))
    }

    fn standing(&self) -> Standing {
        let mut standing = Standing { leader: self.leader().map(|m| m.addr), ..Standing::default() };
        for (member, reply) in &self.0 {
            match reply.as_ref().map(|c| &c.known) {
                Err(why) => standing.silent.push((member.addr.clone(), why.clone())),
                Ok(ReplicaState::Member { .. }) => standing.members.push(member.addr.clone()),
                Ok(ReplicaState::Unfinished) => standing.silent.push((member.addr.clone(), "is not ready yet".into())),
                Ok(ReplicaState::Empty) => {}
            }
        }
        standing
    }
}

impl<M: Machine> Host<M> {
    /// Whether this node's disk holds the replica, started or not.
    #[must_use]
    pub fn holds(&self, group: PartitionId, replica: ReplicaId) -> bool {
        self.log.state(ReplicaKey { group, replica }).spec.is_some()
    }

    /// This node's replica of a group as its disk has it, started or not.
    #[must_use]
    pub fn replica_of(&self, group: PartitionId) -> Option<GroupSpec> {
        let mut all = self.log.replicas().into_iter();
        all.find_map(|(key, state)| state.spec.filter(|_| key.group == group && !state.tombstone))
    }

    /// Queries who is at these addresses, and records it for group members that do not respond at their old address.
    pub async fn look_for_peers(&self, group: PartitionId, addresses: &[String]) {
        let lost = |node: &NodeId| !self.node_alive(*node);
        let missed: Vec<NodeId> = self.peers().into_keys().filter(lost).collect();
        if missed.is_empty() {
            return;
        }
        let asked = addresses.iter().map(|addr| async move {
            let to = Member { replica: ReplicaId(0), node: NodeId(0), addr: addr.clone() };
            let request = PeerRequest { group, to: to.replica, body: PeerBody::Census };
            match tokio::time::timeout(REPLY, self.components.net.call(&to, request)).await {
                Ok(Ok(PeerReply(PeerReplyBody::Census(census)))) => Some((census, addr)),
                _ => None,
            }
        });
        let own = self.replica_of(group).map(|spec| get_roll(&spec.label)).unwrap_or_default();
        for (census, addr) in futures::future::join_all(asked).await.into_iter().flatten() {
            // The initial members of all clusters have the same node ids, and an address may be another cluster's now.
            let ours = matches!(&census.known, ReplicaState::Member { roll, .. } if roll.is_empty() || *roll == own);
            if ours && missed.contains(&census.node) {
                self.set_address(census.node, addr.clone());
            }
        }
    }

    /// Creates this node's replica of a group whose members were fixed beforehand, once that is safe (see the module's
    /// documentation), however long it takes. It calls `mode` in every round, and `say` when something is missing. The
    /// label must be empty: the roll is kept there.
    ///
    /// # Errors
    /// As [`Host::create_group`].
    pub async fn bootstrap_group(
        &self,
        mut spec: GroupSpec,
        mode: &(dyn Fn() -> JoinMode + Send + Sync),
        say: &(dyn Fn(&Standing) + Send + Sync),
    ) -> Result<Group<M>, HostError> {
        let place = spec.members.iter().position(|m| m.replica == spec.replica);
        let Some(place) = place.filter(|_| spec.label.is_empty() && spec.members.len() <= ROLL_MAX) else {
            return Err(HostError::Invalid("the replica must be one of its members, without a label".into()));
        };
        let alone = spec.members.len() == 1 && mode() != JoinMode::Join;
        if self.holds(spec.group, spec.replica) || alone {
            // Resolves at once unless it is being rebuilt.
            let _ = self.restarts().wait_for(|_| !self.lost(spec.group, spec.replica)).await;
            return self.create_group(spec).await;
        }
        let disk = self.superblock().disk;
        loop {
            let round = self.round(&spec).await;
            let unfinished = round.0[place].1.as_ref().is_ok_and(|c| c.known != ReplicaState::Empty);
            let wanted = mode();
            let founds = !unfinished && wanted != JoinMode::Join;
            let bootstrapped = if founds { self.bootstrapped(&spec, place, disk, &round).await } else { None };
            if let Some(roll) = bootstrapped {
                self.forget_leftovers(ReplicaKey { group: spec.group, replica: spec.replica }).await?;
                spec.label = put_roll(&roll);
                return self.create_group(spec).await;
            }
            let called = self.stray_calls.lock().called_within(LISTEN);
            let renumbered = round.is_renumbered() || called.is_some_and(|to| to != spec.replica);
            let mut standing = round.standing();
            standing.called = standing.members.is_empty() && (renumbered || called.is_some());
            match (wanted, round.leader()) {
                (JoinMode::None, _) | (JoinMode::Rejoin, None) => {}
                (JoinMode::Join, _) => {
                    if let Some(group) = self.group(spec.group).filter(Group::is_member) {
                        return Ok(group);
                    }
                }
                (_, Some(leader)) => match self.refilled_by(&spec, &leader).await {
                    Ok(group) => return Ok(group),
                    Err(why) => standing.refused = Some(why),
                },
                // Blank disks would be a group of their own, beside the one that counts them under other numbers.
                (JoinMode::Blank, None) if renumbered => {}
                (JoinMode::Blank, None) => {
                    self.drop_unborn(spec.group).await;
                    return self.create_group(spec).await;
                }
            }
            say(&standing);
            tokio::time::sleep_until(Instant::now() + ROUND).await;
        }
    }

    /// The roll of the group that this disk may belong to.
    async fn bootstrapped(&self, spec: &GroupSpec, place: usize, disk: DiskId, first: &Round) -> Option<Vec<DiskId>> {
        if let Some(roll) = first.roll(place, disk) {
            return Some(roll);
        }
        let disks = first.empty()?;
        if !self.stray_calls.lock().quiet_for(LISTEN) {
            return None;
        }
        // All were empty at different moments; the second round shows that there was one moment at which all were.
        let second = self.round(spec).await;
        second.roll(place, disk).or_else(|| second.empty().filter(|again| *again == disks))
    }

    /// Queries all members at once.
    pub(crate) async fn round(&self, spec: &GroupSpec) -> Round {
        let asked = spec.members.iter().map(|member| async move {
            let own = member.replica == spec.replica;
            let reply = if own { Ok(self.census(spec.group, member.replica)) } else { self.ask(spec, member).await };
            (member.clone(), reply)
        });
        Round(futures::future::join_all(asked).await)
    }

    async fn ask(&self, spec: &GroupSpec, member: &Member) -> Result<Census, String> {
        let request = PeerRequest { group: spec.group, to: member.replica, body: PeerBody::Census };
        let member = &self.addresses.resolve(member);
        let call = self.components.net.call(member, request);
        match tokio::time::timeout(REPLY, call).await {
            Ok(Ok(reply)) => match reply.0 {
                PeerReplyBody::Census(census) if census.node == member.node => Ok(census),
                PeerReplyBody::Census(_) => Err("is another member than the list says".into()),
                PeerReplyBody::Refused(why) => Err(why),
                _ => Err("answers something else than was asked".into()),
            },
            Ok(Err(e)) => Err(e.to_string()),
            Err(_) => Err("no answer".into()),
        }
    }

    /// What this node knows of a replica of its own.
    pub(crate) fn census(&self, group: PartitionId, replica: ReplicaId) -> Census {
        let state = self.log.state(ReplicaKey { group, replica });
        let leads = self.group(group).is_some_and(|g| g.status().ready);
        let known = match &state.spec {
            Some(spec) => ReplicaState::Member { roll: get_roll(&spec.label), leads },
            None if state == HardState::default() => ReplicaState::Empty,
            None => ReplicaState::Unfinished,
        };
        Census { node: self.superblock().node, disk: self.superblock().disk, known }
    }

    /// The census as reported to another node, which may then bootstrap a group. So a disk that is called, has not
    /// listened yet, or has another replica of the group, does not count as empty. Replica 0 is the one that is here.
    pub(crate) fn told_census(&self, group: PartitionId, replica: ReplicaId) -> PeerReplyBody {
        let here = self.replica_of(group).map(|spec| spec.replica);
        if replica != ReplicaId(0) && here.is_some_and(|here| here != replica) {
            return PeerReplyBody::Refused(RENUMBERED.into());
        }
        let mut census = self.census(group, here.unwrap_or(replica));
        if census.known == ReplicaState::Empty && !self.stray_calls.lock().quiet_for(LISTEN) {
            census.known = ReplicaState::Unfinished;
        }
        PeerReplyBody::Census(census)
    }

    /// Removes what an unfinished refill by an earlier process may have left.
    async fn forget_leftovers(&self, key: ReplicaKey) -> Result<(), HostError> {
        self.drop_unborn(key.group).await;
        let disk = Arc::clone(&self.components.disk);
        Ok(blocking(&self.components.disk, move || checkpoint::remove_all(disk.as_ref(), key)).await??)
    }

    /// Has the leader send its state. Nothing of the replica counts before all of it is durable here.
    pub(crate) async fn refilled_by(&self, spec: &GroupSpec, leader: &Member) -> Result<Group<M>, String> {
        let group = self.start_unborn(spec.clone()).await.map_err(|e| e.to_string())?;
        let body = PeerBody::Refill(spec.replica);
        let leader = &self.addresses.resolve(leader);
        let call = self.components.net.call(leader, PeerRequest { group: spec.group, to: leader.replica, body });
        let index = match tokio::time::timeout(REFILL, call).await {
            Ok(Ok(reply)) => match reply.0 {
                PeerReplyBody::Refilled(index) => index,
                PeerReplyBody::Refused(why) => return Err(why),
                _ => return Err("the leader answers something else than was asked".into()),
            },
            Ok(Err(e)) => return Err(e.to_string()),
            Err(_) => return Err("the leader did not send its state in time".into()),
        };
        if group.status().applied < index {
            return Err("the leader's state did not arrive".into());
        }
        self.born(&group).await.map_err(|e| e.to_string())?;
        tracing::info!("group {}: replica {} was refilled up to {index}", spec.group, spec.replica);
        Ok(group)
    }
}
