//! The links to the other nodes: heartbeats over them, and what the list of problems says about those that are broken.

use crate::{
    api::Machine,
    group::WORD,
    host::Host,
    net::{HibernatingGroup, PeerBody, PeerNet, PeerReplyBody, PeerRequest},
};
use fusefs_types::{Clock, NodeId, PartitionId, ReplicaId, cluster::Member};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};
use tokio::time::Instant;

/// Fault: this node leads groups that most of their voters cannot reach.
const UNREACHABLE_FAULT: &str = "deaf";
/// Fault: this node cannot reach another one, which may be dead; the subject is that node's id.
pub const EDGE_FAULT: &str = "edge";
/// Fault: another node refuses the cluster token of this one; the subject is that node's id.
pub const TOKEN_FAULT: &str = "token";
/// A peer that cannot be reached is reported after this time: by then the masters know whether it is dead.
const REPORT: Duration = Duration::from_secs(5);
/// A peer that is there accepts a new connection within this time.
const KNOCK: Duration = Duration::from_secs(2);

/// Once in this many heartbeats (five seconds), the host looks at the hibernating groups, too.
const LOOK_AT_ALL: u64 = 25;

/// What the heartbeats of a node remember while its groups hibernate.
#[derive(Default)]
struct Beats {
    /// What they say for each group that this node leads.
    spoken: BTreeMap<PartitionId, Vec<(NodeId, HibernatingGroup)>>,
    peers: BTreeMap<NodeId, Member>,
    /// Peers whose last reply is too old to count.
    silent: BTreeSet<NodeId>,
    /// Groups that were here with the last one.
    groups: usize,
}

/// Sends one heartbeat. None: there was no reply in time.
async fn ask(
    net: &dyn PeerNet,
    to: &Member,
    hibernating_groups: Vec<HibernatingGroup>,
    limit: Duration,
) -> Option<PeerReplyBody> {
    let request = PeerRequest { group: PartitionId(0), to: ReplicaId(0), body: PeerBody::Time(hibernating_groups) };
    Some(tokio::time::timeout(limit, net.call(to, request)).await.ok()?.ok()?.0)
}

impl<M: Machine> Host<M> {
    /// Whether this node reaches the one at an address; one that shares no group with this node counts as reached.
    #[must_use]
    pub fn reaches(&self, addr: &str) -> bool {
        self.reach.reaches(addr)
    }

    /// Reports links that are broken.
    pub(crate) fn check_links(&self, peers: &BTreeMap<NodeId, Member>) {
        for gone in self.reach.peers(peers) {
            for key in [EDGE_FAULT, TOKEN_FAULT] {
                self.problems().clear(key, &gone.to_string());
            }
            self.seen.lock().remove(&gone);
            self.hibernation_table.forget(gone);
        }
        let inbound_blocked =
            !self.reach.cut_off().is_empty() && self.groups.read().values().any(|group| group.0.is_inbound_blocked());
        let text =
            "most other nodes cannot reach it at its address, although it reaches them: check firewall and routes";
        self.problems().note(UNREACHABLE_FAULT, "", inbound_blocked.then(|| text.into()));
        for (node, member) in peers {
            let refusal = self.components.net.refusal(member);
            let cut = refusal.is_none() && self.reach.unreached(*node) >= REPORT;
            self.problems().note(TOKEN_FAULT, &node.to_string(), refusal);
            let text = || format!("cannot reach {}: check firewall and routes between the two", member.addr);
            self.problems().note(EDGE_FAULT, &node.to_string(), cut.then(text));
        }
    }

    /// The nodes that have members of this node's groups.
    pub(crate) fn peers(&self) -> BTreeMap<NodeId, Member> {
        let mut peers = BTreeMap::new();
        // The newest group first: where groups name different addresses of a node, its one counts.
        for group in self.groups.read().values().rev() {
            group.0.add_peers(&mut peers);
        }
        peers
    }

    /// One heartbeat per pair of nodes, however many groups they share (PROTOCOL 25).
    pub(crate) async fn heartbeats(weak: Weak<Self>) {
        let Some(every) = weak.upgrade().map(|h| h.settings.timers.node_heartbeat) else { return };
        let mut tick = tokio::time::interval(every);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut beats = Beats::default();
        for number in 1.. {
            tick.tick().await;
            let Some(host) = weak.upgrade() else { return };
            let mut hibernating_groups = host.hibernating_groups(&mut beats, number);
            let resolve = |(node, member)| (node, host.addresses.resolve(&member));
            let peers: BTreeMap<NodeId, Member> = beats.peers.clone().into_iter().map(resolve).collect();
            host.look_at_clock(&peers.keys().copied().collect());
            host.check_links(&peers);
            host.report_disk();
            for (node, member) in peers {
                host.seen.lock().entry(node).or_insert_with(Instant::now);
                if host.reach.knocks(node) {
                    tokio::spawn(Self::knock(weak.clone(), Arc::clone(&host.components.net), member.clone()));
                }
                let hibernating_groups = hibernating_groups.remove(&node).unwrap_or_default();
                tokio::spawn(Self::heartbeat(weak.clone(), member, number, hibernating_groups));
            }
        }
    }

    /// Groups for which heartbeat `number` speaks, by the node that gets it. Brings `beats` up to date. Costs no look
    /// at hibernating groups, unless something has happened to a node.
    fn hibernating_groups(&self, beats: &mut Beats, number: u64) -> BTreeMap<NodeId, Vec<HibernatingGroup>> {
        let is_silent =
            |node: &NodeId| self.hibernation_table.reply_of(*node).is_none_or(|(last, _)| last + WORD < number);
        let silent: BTreeSet<NodeId> = beats.peers.keys().copied().filter(is_silent).collect();
        let is_unfit = !self.fitness.fit() || !self.reach.cut_off().is_empty();
        let all = number.is_multiple_of(LOOK_AT_ALL) || is_unfit || silent != beats.silent;
        beats.silent = silent;
        self.hibernation_table.keep_leaders(&mut beats.spoken);
        let (groups, other_members) =
            (self.groups.read().len(), self.hibernation_table.other_members.swap(false, Ordering::AcqRel));
        if std::mem::replace(&mut beats.groups, groups) != groups || other_members || all {
            beats.peers = self.peers();
        }
        for group in self.to_tend(all) {
            beats.spoken.insert(group.0.key.group, group.0.heartbeat(number));
        }
        let mut lists: BTreeMap<NodeId, Vec<HibernatingGroup>> = BTreeMap::new();
        for (node, hibernating_group) in beats.spoken.values().flatten() {
            lists.entry(*node).or_default().push(*hibernating_group);
        }
        lists
    }

    async fn heartbeat(weak: Weak<Self>, to: Member, number: u64, hibernating_groups: Vec<HibernatingGroup>) {
        let parts = |h: Arc<Self>| (Arc::clone(&h.components.net), Arc::clone(&h.clocks), h.settings.timers.node_dead);
        let Some((net, clocks, limit)) = weak.upgrade().map(parts) else { return };
        let (begun, sent) = (Instant::now(), clocks.boot_ns());
        let reply = ask(net.as_ref(), &to, hibernating_groups.clone(), limit).await;
        let (Some(PeerReplyBody::Time(wall, unreached, places)), Some(host)) = (reply, weak.upgrade()) else { return };
        // A reply that comes late must not bring a former peer back: it would soon count as dead.
        if let Some(at) = host.seen.lock().get_mut(&to.node) {
            *at = Instant::now();
        }
        clocks.heard(to.node, wall, sent);
        let awake: BTreeSet<u32> = places.into_iter().collect();
        host.reach.replied(to.node, Duration::from_millis(u64::from(unreached)));
        for (hibernating_group, _) in hibernating_groups.iter().zip(0_u32..).filter(|(_, place)| awake.contains(place))
        {
            if let Some(group) = host.group(hibernating_group.group) {
                group.0.refused(number, hibernating_group.to);
            }
        }
        if host.is_peer(to.node) {
            host.hibernation_table.replied(to.node, number, begun);
        }
    }

    /// Replies to a heartbeat of another node.
    pub(crate) fn reply_to_heartbeat(&self, from: NodeId, hibernating_groups: &[HibernatingGroup]) -> PeerReplyBody {
        let may_hibernate = |told: &HibernatingGroup| match self.group(told.group) {
            Some(group) => group.spec().replica == told.to && group.0.may_hibernate(from, told),
            None => {
                self.stray_calls.lock().note(told.to);
                false
            }
        };
        let awake = self
            .hibernation_table
            .hear(from, hibernating_groups)
            .into_iter()
            .filter(|place| !may_hibernate(&hibernating_groups[*place]));
        let awake = awake.filter_map(|place| u32::try_from(place).ok()).collect();
        let unreached = u32::try_from(self.reach.unreached(from).as_millis()).unwrap_or(u32::MAX);
        PeerReplyBody::Time(self.clocks.own_ns(), unreached, awake)
    }

    /// Tries a new connection to a peer.
    async fn knock(weak: Weak<Self>, net: Arc<dyn PeerNet>, member: Member) {
        if tokio::time::timeout(KNOCK, net.opens(&member)).await == Ok(true)
            && let Some(host) = weak.upgrade()
        {
            host.reach.opened(member.node);
        }
    }
}
