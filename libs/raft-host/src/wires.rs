//! The wires to the other nodes: heartbeats over them, and what the list of problems says about those that are cut.

use crate::{
    api::Machine,
    group::WORD,
    host::Host,
    net::{PeerAnswer, PeerBody, PeerNet, PeerRequest, Sleeper},
};
use fusefs_types::{Clock, NodeId, PartitionId, ReplicaId, cluster::Member};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};
use tokio::time::Instant;

/// Fault: this node leads groups that most of their voters cannot reach.
const DEAF_FAULT: &str = "deaf";
/// Fault: this node cannot reach another one, which may be dead; the subject is that node's id.
pub const EDGE_FAULT: &str = "edge";
/// Fault: another node refuses the cluster token of this one; the subject is that node's id.
pub const TOKEN_FAULT: &str = "token";
/// A peer that cannot be reached is reported after this time: by then the masters know whether it is dead.
const REPORT: Duration = Duration::from_secs(5);
/// A peer that is there accepts a new connection within this time.
const KNOCK: Duration = Duration::from_secs(2);

/// With each so many heartbeats, five seconds, the host looks at the groups that sleep, too.
const LOOK_AT_ALL: u64 = 25;

/// What the heartbeats of a node remember while its groups sleep.
#[derive(Default)]
struct Beats {
    /// What they say for each group that this node leads.
    spoken: BTreeMap<PartitionId, Vec<(NodeId, Sleeper)>>,
    peers: BTreeMap<NodeId, Member>,
    /// Peers whose last answer is too old to count.
    silent: BTreeSet<NodeId>,
    /// Groups that were here with the last one.
    groups: usize,
}

/// One heartbeat. None: there was no answer in time.
async fn ask(net: &dyn PeerNet, to: &Member, sleepers: Vec<Sleeper>, limit: Duration) -> Option<PeerAnswer> {
    let request = PeerRequest { group: PartitionId(0), to: ReplicaId(0), body: PeerBody::Time(sleepers) };
    Some(tokio::time::timeout(limit, net.call(to, request)).await.ok()?.ok()?.0)
}

impl<M: Machine> Host<M> {
    /// Whether this node reaches the one at an address; one that shares no group with this node counts as reached.
    #[must_use]
    pub fn reaches(&self, addr: &str) -> bool {
        self.reach.reaches(addr)
    }

    /// Reports wires that are cut.
    pub(crate) fn look_at_wires(&self, peers: &BTreeMap<NodeId, Member>) {
        for gone in self.reach.peers(peers) {
            for key in [EDGE_FAULT, TOKEN_FAULT] {
                self.problems().clear(key, &gone.to_string());
            }
            self.seen.lock().remove(&gone);
            self.naps.forget(gone);
        }
        let deaf = !self.reach.cut_off().is_empty() && self.groups.read().values().any(|group| group.0.is_deaf());
        let text =
            "most other nodes cannot reach it at its address, although it reaches them: check firewall and routes";
        self.problems().note(DEAF_FAULT, "", deaf.then(|| text.into()));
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
            let mut sleepers = host.sleepers(&mut beats, number);
            let resolve = |(node, member)| (node, host.addresses.resolve(&member));
            let peers: BTreeMap<NodeId, Member> = beats.peers.clone().into_iter().map(resolve).collect();
            host.look_at_clock(&peers.keys().copied().collect());
            host.look_at_wires(&peers);
            host.report_disk();
            for (node, member) in peers {
                host.seen.lock().entry(node).or_insert_with(Instant::now);
                if host.reach.knocks(node) {
                    tokio::spawn(Self::knock(weak.clone(), Arc::clone(&host.components.net), member.clone()));
                }
                let sleepers = sleepers.remove(&node).unwrap_or_default();
                tokio::spawn(Self::heartbeat(weak.clone(), member, number, sleepers));
            }
        }
    }

    /// Groups for which heartbeat `number` speaks, by the node that gets it. Brings `beats` up to date. Costs no look
    /// at groups that sleep, unless something has happened to a node.
    fn sleepers(&self, beats: &mut Beats, number: u64) -> BTreeMap<NodeId, Vec<Sleeper>> {
        let is_silent = |node: &NodeId| self.naps.answer_of(*node).is_none_or(|(last, _)| last + WORD < number);
        let silent: BTreeSet<NodeId> = beats.peers.keys().copied().filter(is_silent).collect();
        let is_unfit = !self.fitness.fit() || !self.reach.cut_off().is_empty();
        let all = number.is_multiple_of(LOOK_AT_ALL) || is_unfit || silent != beats.silent;
        beats.silent = silent;
        self.naps.keep_leaders(&mut beats.spoken);
        let (groups, other_members) = (self.groups.read().len(), self.naps.other_members.swap(false, Ordering::AcqRel));
        if std::mem::replace(&mut beats.groups, groups) != groups || other_members || all {
            beats.peers = self.peers();
        }
        for group in self.to_tend(all) {
            beats.spoken.insert(group.0.key.group, group.0.heartbeat(number));
        }
        let mut lists: BTreeMap<NodeId, Vec<Sleeper>> = BTreeMap::new();
        for (node, sleeper) in beats.spoken.values().flatten() {
            lists.entry(*node).or_default().push(*sleeper);
        }
        lists
    }

    async fn heartbeat(weak: Weak<Self>, to: Member, number: u64, sleepers: Vec<Sleeper>) {
        let parts = |h: Arc<Self>| (Arc::clone(&h.components.net), Arc::clone(&h.clocks), h.settings.timers.node_dead);
        let Some((net, clocks, limit)) = weak.upgrade().map(parts) else { return };
        let (begun, mut sent) = (Instant::now(), clocks.boot_ns());
        let mut answer = ask(net.as_ref(), &to, sleepers.clone(), limit).await;
        // A peer of an earlier version knows heartbeats only that speak for no group, and so its groups stay awake.
        let unknown = !sleepers.is_empty() && matches!(answer, Some(PeerAnswer::Refused(_)));
        if unknown {
            sent = clocks.boot_ns();
            answer = ask(net.as_ref(), &to, Vec::new(), limit).await;
        }
        let (Some(answer), Some(host)) = (answer, weak.upgrade()) else { return };
        // An answer that comes late must not bring a former peer back: it would soon count as dead.
        if let Some(at) = host.seen.lock().get_mut(&to.node) {
            *at = Instant::now();
        }
        // A peer of an older version refuses the question, and lives all the same.
        let (mut unreached, mut awake) = (0, BTreeSet::new());
        if let PeerAnswer::Time(wall, ms, places) = answer {
            clocks.heard(to.node, wall, sent);
            (unreached, awake) = (ms, places.into_iter().collect());
        }
        host.reach.answered(to.node, Duration::from_millis(u64::from(unreached)));
        for (sleeper, _) in sleepers.iter().zip(0_u32..).filter(|(_, place)| unknown || awake.contains(place)) {
            if let Some(group) = host.group(sleeper.group) {
                group.0.refused(number, sleeper.to);
            }
        }
        if host.is_peer(to.node) {
            host.naps.answered(to.node, number, begun);
        }
    }

    /// Answers a heartbeat of another node.
    pub(crate) fn answer_heartbeat(&self, from: NodeId, sleepers: &[Sleeper]) -> PeerAnswer {
        let may_sleep = |told: &Sleeper| match self.group(told.group) {
            Some(group) => group.spec().replica == told.to && group.0.may_sleep(from, told),
            None => {
                self.stray_calls.lock().note(told.to);
                false
            }
        };
        let awake = self.naps.hear(from, sleepers).into_iter().filter(|place| !may_sleep(&sleepers[*place]));
        let awake = awake.filter_map(|place| u32::try_from(place).ok()).collect();
        let unreached = u32::try_from(self.reach.unreached(from).as_millis()).unwrap_or(u32::MAX);
        PeerAnswer::Time(self.clocks.own_ns(), unreached, awake)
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
