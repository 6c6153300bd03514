//! The model of moves: the masters' real state, plan and steps, with small raft groups on metanodes that fail. Commands
//! arrive at once, late, twice or never, also those of masters that do not lead any more. A leading master may act on
//! what it learned about members a while ago.
//!
//! Judged: no committed entry is lost, each group always has enough disks to go on, and once faults stop the masters
//! bring everything in order, whatever commands still come.

mod group;

use crate::fixture::{VOLUME, cluster, log};
use fusefs_cluster_state::{
    ClusterCommand, ClusterState,
    command::{AbandonMove, FinishMove},
    heal::{self, HealFacts, HealSettings, MoveFacts, NodeFacts, SILENT_MS, Step},
    record::{Move, Partition},
};
use fusefs_types::{
    NodeId, PartitionId, ReplicaId,
    cluster::{Duty, GroupMembers, Member, MemberChange, MembersAt},
};
use group::{Group, Nodes, Replica};
use proptest::{collection::vec, prelude::*};
use std::collections::{BTreeMap, BTreeSet};

const NODES: u8 = 5;
const MOVES_MAX: u32 = 2;
const GRACE_MS: u64 = 600_000;
/// Disks that are lost in one history: three metanodes are left for three replicas.
const LOST_MAX: usize = 2;
/// Passes in which the masters must have everything in order.
const PASSES_MAX: usize = 200;

/// Bugs of servers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Injected {
    /// Groups' leaders do not compare the log position that a command names.
    late_commands: bool,
    /// A move is abandoned before the group's leader has dropped the learners.
    no_settle: bool,
    /// The plan does not know which replicas are still to be destroyed.
    no_doomed: bool,
    /// A finished move forgets its old replica.
    no_tombstone: bool,
}

/// A command in flight. It may arrive at any time, and more than once.
#[derive(Clone, Debug)]
enum Order {
    Join(Move),
    Change(PartitionId, MembersAt, MemberChange),
}

/// What a leading master remembers.
#[derive(Clone, Default)]
struct Memory {
    asked: BTreeMap<PartitionId, (Move, GroupMembers)>,
    joined: BTreeSet<ReplicaId>,
    refused: BTreeSet<ReplicaId>,
    handed: BTreeMap<PartitionId, u32>,
    dropping: BTreeMap<PartitionId, MembersAt>,
}

/// What happens. Metanodes and partitions are counted from 0.
#[derive(Clone, Copy, Debug)]
enum Act {
    Down(u8),
    Up(u8),
    /// A disk is lost; true = the operator removes its metanode.
    Lose(u8, bool),
    Drain(u8, bool),
    Wish(u8),
    /// A replica campaigns, and reaches the metanodes in the mask.
    Elect(u8, u8, u8),
    /// A leader writes, and reaches the metanodes in the mask.
    Write(u8, u8),
    /// The masters plan; true = all that are silent have been so for long.
    Plan(bool),
    /// Another master leads.
    Master,
    /// The master queries the members of a group.
    Ask(u8),
    /// It acts on the reply; true = it still waits for a target that is away.
    Advance(u8, bool),
    /// A command arrives, by its age.
    Deliver(u8),
    Destroy,
    /// The master takes a whole step, in which no message is late.
    Work(u8),
}

#[derive(Clone)]
struct World {
    state: ClusterState,
    groups: BTreeMap<PartitionId, Group>,
    up: Nodes,
    lost: Nodes,
    destroyed: BTreeSet<ReplicaId>,
    orders: Vec<Order>,
    memory: Memory,
    injected: Injected,
    /// Replicas may also move to be spread.
    calm: bool,
}

impl World {
    fn new(partitions: u32, injected: Injected) -> World {
        let state = cluster(u128::from(NODES), partitions, 3);
        let group = |p: &Partition| (p.id, Group::new(&p.members, injected.late_commands));
        World {
            groups: state.partitions().map(group).collect(),
            up: state.nodes().map(|n| n.id).collect(),
            lost: Nodes::new(),
            destroyed: BTreeSet::new(),
            orders: Vec::new(),
            memory: Memory::default(),
            state,
            injected,
            calm: false,
        }
    }

    /// Each metanode has a zone, and replicas are to be in several.
    fn over_zones(mut self) -> World {
        log(&mut self.state, ClusterCommand::SetLevel(3));
        for (id, zone) in (1..).map(NodeId).zip(["a", "a", "a", "b", "c"]) {
            log(&mut self.state, ClusterCommand::SetZone((id, zone.into())));
        }
        World { calm: true, ..self }
    }

    /// Metanodes whose disks are there.
    fn durable(&self) -> Nodes {
        self.state.nodes().map(|n| n.id).filter(|id| !self.lost.contains(id)).collect()
    }

    /// What the leader of a group says of its members.
    fn members(&self, p: PartitionId) -> Option<GroupMembers> {
        let group = &self.groups[&p];
        group.members(group.leader(&self.up)?, &self.up)
    }

    /// The group has a leader that reaches all living members, if that can be.
    fn lead(&mut self, p: PartitionId) {
        let group = self.groups.get_mut(&p).unwrap();
        if let Some(leader) = group.leader(&self.up) {
            group.send(leader, &self.up);
        }
        let ready = group.leader(&self.up).is_some_and(|leader| group.members(leader, &self.up).is_some());
        let next = group.replicas.keys().copied().find(|id| !ready && group.wins(*id, &self.up));
        if let Some(next) = next {
            group.elect(next, &self.up);
            group.send(next, &self.up);
        }
    }

    fn facts(&self, late: bool) -> HealFacts {
        let silent_ms = |id: &NodeId| match self.up.contains(id) {
            true => 0,
            false if late => GRACE_MS,
            false => SILENT_MS + 1,
        };
        let node = |id| (id, NodeFacts { silent_ms: silent_ms(&id), ..NodeFacts::default() });
        let members = self.state.partitions().flat_map(|p| p.members.iter());
        let led = self.state.partitions().filter(|p| self.members(p.id).is_some());
        HealFacts {
            nodes: self.state.nodes().map(|n| node(n.id)).collect(),
            unwell: members.map(|(id, node)| (*id, silent_ms(node))).filter(|(_, ms)| *ms > 0).collect(),
            led: led.map(|p| (p.id, (0, 1))).collect(),
            calm: self.calm,
            ..HealFacts::default()
        }
    }

    fn plan(&mut self, late: bool) {
        if self.injected.no_doomed {
            let doomed = self.state.doomed().map(|(replica, _)| replica).collect();
            log(&mut self.state, ClusterCommand::ReplicasDestroyed(doomed));
        }
        let settings = HealSettings { grace_ms: GRACE_MS, moves_max: MOVES_MAX };
        let facts = self.facts(late);
        for start in heal::plan(&self.state, 1, &facts, &settings).start {
            let busy = heal::running(&self.state, &facts).iter().any(|m| m.to == start.to);
            let there = self.groups[&start.partition].replicas.values().any(|r| r.node == start.to);
            let fit = self.up.contains(&start.to) && !busy && !there;
            assert!(fit || start.to == NodeId(0), "not a target: {start:?}");
            log(&mut self.state, ClusterCommand::StartMove(start));
        }
        // One that only spreads replicas gives way to the others.
        assert!(self.state.moves().filter(|m| !m.why.spreads()).count() <= MOVES_MAX as usize);
    }

    fn ask(&mut self, p: PartitionId) {
        if let (Some(m), Some(now)) = (self.state.move_of(p).copied(), self.members(p)) {
            self.memory.asked.insert(p, (m, now));
        }
    }

    fn advance(&mut self, p: PartitionId, patient: bool) {
        let Some((m, now)) = self.memory.asked.remove(&p) else { return };
        // The other masters confirm that this one leads, and that the move is still there.
        if self.state.move_of(p) != Some(&m) {
            return;
        }
        let members: Vec<ReplicaId> = self.state.partition(p).unwrap().members.iter().map(|(id, _)| *id).collect();
        let away = !patient && !self.up.contains(&m.to);
        let gives_way = heal::gives_way(&self.state, &self.facts(false).unwell, &m);
        let given_up = away || gives_way || self.state.duty(m.to).is_some() || self.memory.refused.contains(&m.new);
        let facts = MoveFacts {
            joined: self.memory.joined.contains(&m.new),
            given_up: (given_up && m.new != ReplicaId(0)).then(|| "it does not come".to_owned()),
            handed: self.memory.handed.get(&p).copied().unwrap_or(0),
            target: self.state.node(m.to).map(|n| Member { replica: m.new, node: n.id, addr: n.addr.clone() }),
        };
        self.take(&m, &members, &now, heal::step(&m, &members, &now, &facts));
    }

    fn take(&mut self, m: &Move, members: &[ReplicaId], now: &GroupMembers, step: Step) {
        let p = m.partition;
        if !matches!(step, Step::Abandon(_)) {
            self.memory.dropping.remove(&p);
        }
        match step {
            Step::Join => {
                self.orders.push(Order::Join(*m));
                match self.join(m) {
                    Some(true) => _ = self.memory.joined.insert(m.new),
                    Some(false) => _ = self.memory.refused.insert(m.new),
                    None => {}
                }
            }
            Step::Change(change) => self.orders.push(Order::Change(p, now.at, change)),
            Step::TransferLeader(to) => {
                *self.memory.handed.entry(p).or_default() += 1;
                self.groups.get_mut(&p).unwrap().transfer_leader(now.leader, to, &self.up);
            }
            Step::Finish => {
                let finish = FinishMove { partition: p, old: m.old, new: m.new, redundancy: String::new() };
                log(&mut self.state, ClusterCommand::FinishMove(finish));
                if self.injected.no_tombstone {
                    log(&mut self.state, ClusterCommand::ReplicasDestroyed(vec![m.old]));
                }
            }
            Step::Abandon(_) => {
                let asked = *self.memory.dropping.entry(p).or_insert(now.at);
                if self.injected.no_settle || heal::settled(asked, members, now) {
                    let abandon = AbandonMove { partition: p, old: m.old, new: m.new };
                    log(&mut self.state, ClusterCommand::AbandonMove(abandon));
                } else {
                    self.orders.push(Order::Change(p, now.at, MemberChange::Settle));
                }
            }
            Step::Wait(_) | Step::Foreign => {}
        }
    }

    /// Whether the metanode has the new replica now; None: it does not respond.
    fn join(&mut self, m: &Move) -> Option<bool> {
        let replicas = &mut self.groups.get_mut(&m.partition)?.replicas;
        if !self.up.contains(&m.to) || replicas.contains_key(&m.new) {
            return self.up.contains(&m.to).then_some(true);
        }
        let refused = self.destroyed.contains(&m.new) || replicas.values().any(|r| r.node == m.to);
        if !refused {
            replicas.insert(m.new, Replica::blank(m.to));
        }
        Some(!refused)
    }

    fn deliver(&mut self, order: &Order) {
        match order {
            Order::Join(m) => _ = self.join(m),
            Order::Change(p, at, change) => {
                let group = self.groups.get_mut(p).unwrap();
                if let Some(leader) = group.leader(&self.up) {
                    group.change(leader, *at, change, &self.up);
                }
            }
        }
    }

    /// Living metanodes destroy what the masters have doomed, and say so.
    fn destroy(&mut self) {
        let doomed: Vec<_> = self.state.doomed().filter(|(_, d)| self.up.contains(&d.node)).collect();
        for (replica, d) in doomed {
            self.groups.get_mut(&d.partition).unwrap().replicas.remove(&replica);
            self.destroyed.insert(replica);
            log(&mut self.state, ClusterCommand::ReplicasDestroyed(vec![replica]));
        }
    }

    fn work(&mut self, p: PartitionId) {
        self.lead(p);
        self.ask(p);
        let before = self.orders.len();
        self.advance(p, false);
        let sent: Vec<Order> = self.orders.iter().skip(before).cloned().collect();
        sent.iter().for_each(|order| self.deliver(order));
        self.lead(p);
    }

    fn lose(&mut self, node: NodeId, removed: bool) {
        let rest: Nodes = self.durable().into_iter().filter(|id| *id != node).collect();
        // What raft cannot survive proves nothing.
        if self.lost.contains(&node) || self.lost.len() >= LOST_MAX || !self.groups.values().all(|g| g.lives(&rest)) {
            return;
        }
        self.up.remove(&node);
        self.lost.insert(node);
        self.groups.values_mut().for_each(|g| g.replicas.retain(|_, r| r.node != node));
        if removed {
            log(&mut self.state, ClusterCommand::SetDuty((node, Some(Duty::Leaving))));
        }
    }

    fn act(&mut self, act: Act) {
        let node = |n: u8| NodeId(u128::from(n % NODES) + 1);
        let count = self.groups.len() as u64;
        let partition = |n: u8| PartitionId(u64::from(n) % count + 1);
        let reach = |w: &World, mask: u8| -> Nodes {
            (0..NODES).filter(|n| mask & (1u8 << *n) != 0).map(node).filter(|id| w.up.contains(id)).collect()
        };
        match act {
            Act::Down(n) => _ = self.up.remove(&node(n)),
            Act::Up(n) if self.lost.contains(&node(n)) => {}
            Act::Up(n) => _ = self.up.insert(node(n)),
            Act::Lose(n, removed) => self.lose(node(n), removed),
            Act::Drain(n, on) => {
                _ = log(&mut self.state, ClusterCommand::SetDuty((node(n), on.then_some(Duty::Drained))));
            }
            Act::Wish(n) => _ = log(&mut self.state, ClusterCommand::SetReplicas((VOLUME, u32::from(n) % 3 + 1))),
            Act::Elect(p, n, mask) => {
                let reach = reach(self, mask);
                let group = self.groups.get_mut(&partition(p)).unwrap();
                let candidate = group.replicas.keys().copied().nth(usize::from(n) % group.replicas.len());
                group.elect(candidate.unwrap(), &reach);
            }
            Act::Write(p, mask) => {
                let reach = reach(self, mask);
                let group = self.groups.get_mut(&partition(p)).unwrap();
                if let Some(leader) = group.leader(&reach) {
                    group.write(leader);
                    group.send(leader, &reach);
                }
            }
            Act::Plan(late) => self.plan(late),
            Act::Master => self.memory = Memory::default(),
            Act::Ask(p) => self.ask(partition(p)),
            Act::Advance(p, patient) => self.advance(partition(p), patient),
            Act::Deliver(age) => {
                let order = self.orders.iter().rev().nth(usize::from(age)).cloned();
                if let Some(order) = order {
                    self.deliver(&order);
                }
            }
            Act::Destroy => self.destroy(),
            Act::Work(p) => self.work(partition(p)),
        }
        let disks = self.durable();
        assert!(self.groups.values().all(|g| g.lives(&disks)), "a group has lost its majority by {act:?}");
    }

    /// What is not as it should be when no server fails.
    fn disorder(&self) -> Option<String> {
        if let Some(m) = self.state.moves().next() {
            return Some(format!("{m:?} goes on"));
        }
        if let Some(d) = self.state.doomed().find(|(_, d)| self.up.contains(&d.node)) {
            return Some(format!("{d:?} is not destroyed"));
        }
        let wish = self.state.wish(self.state.volume(VOLUME).unwrap()) as usize;
        self.state.partitions().find_map(|p| {
            let members: BTreeSet<ReplicaId> = p.members.iter().map(|(id, _)| *id).collect();
            let there: BTreeSet<ReplicaId> = self.groups[&p.id].replicas.keys().copied().collect();
            let now = self.members(p.id);
            let same = |set: &Vec<ReplicaId>| set.iter().copied().collect::<BTreeSet<_>>() == members;
            let fine = now.as_ref().is_some_and(|now| {
                now.settled && now.learners.is_empty() && now.voters.len() == 1 && now.voters.iter().all(same)
            });
            let fine = fine && members.len() == wish && members == there;
            (!fine).then(|| format!("{wish} wished, {members:?} in the map, {there:?} on disks, {now:?}"))
        })
    }

    /// Faults stop, and a new master brings everything in order. Then all commands that were ever sent arrive again.
    fn end(mut self) {
        self.up = self.durable();
        for node in self.up.clone() {
            log(&mut self.state, ClusterCommand::SetDuty((node, None)));
        }
        self.memory = Memory::default();
        let late = std::mem::take(&mut self.orders);
        let partitions: Vec<PartitionId> = self.groups.keys().copied().collect();
        for pass in 0.. {
            let Some(why) = self.disorder() else { break };
            assert!(pass < PASSES_MAX, "for ever: {why}");
            partitions.iter().for_each(|p| self.lead(*p));
            self.destroy();
            self.plan(true);
            partitions.iter().for_each(|p| self.work(*p));
        }
        late.iter().for_each(|order| self.deliver(order));
        partitions.iter().for_each(|p| self.lead(*p));
        assert_eq!(self.disorder(), None, "after late orders");
    }
}

fn run(partitions: u32, injected: Injected, acts: &[Act]) {
    play(World::new(partitions, injected), acts);
}

fn play(mut world: World, acts: &[Act]) {
    acts.iter().for_each(|act| world.act(*act));
    world.end();
}

fn acts() -> impl Strategy<Value = Act> {
    let (node, p) = (0..NODES, 0..2u8);
    prop_oneof![
        3 => node.clone().prop_map(Act::Down),
        4 => node.clone().prop_map(Act::Up),
        1 => (node.clone(), any::<bool>()).prop_map(|(n, removed)| Act::Lose(n, removed)),
        2 => (node.clone(), any::<bool>()).prop_map(|(n, on)| Act::Drain(n, on)),
        1 => (0..3u8).prop_map(Act::Wish),
        2 => (p.clone(), node, any::<u8>()).prop_map(|(p, n, mask)| Act::Elect(p, n, mask)),
        2 => (p.clone(), any::<u8>()).prop_map(|(p, mask)| Act::Write(p, mask)),
        4 => any::<bool>().prop_map(Act::Plan),
        1 => Just(Act::Master),
        3 => p.clone().prop_map(Act::Ask),
        3 => (p.clone(), any::<bool>()).prop_map(|(p, patient)| Act::Advance(p, patient)),
        4 => (0..8u8).prop_map(Act::Deliver),
        1 => Just(Act::Destroy),
        12 => p.prop_map(Act::Work),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, ..ProptestConfig::default() })]

    #[test]
    fn moves_end_well_whatever_fails(acts in vec(acts(), 0..120)) {
        run(2, Injected::default(), &acts);
    }

    #[test]
    fn moves_that_spread_replicas_end_well_too(acts in vec(acts(), 0..120)) {
        play(World::new(2, Injected::default()).over_zones(), &acts);
    }
}

/// Metanode 1 has the leader, and is drained; 4 gets the new replica.
const DRAIN: [Act; 3] = [Act::Work(0), Act::Drain(0, true), Act::Plan(false)];
/// Steps that such a move takes.
const STEPS: usize = 6;

#[test]
fn every_short_history_within_a_move_ends_well() {
    const ACTS: [Act; 9] = [
        Act::Down(0),
        Act::Down(3),
        Act::Lose(3, false),
        Act::Up(3),
        Act::Master,
        Act::Ask(0),
        Act::Advance(0, false),
        Act::Deliver(0),
        Act::Work(0),
    ];
    fn explore(world: &World, depth: u32) {
        world.clone().end();
        for act in ACTS.iter().filter(|_| depth > 0) {
            let mut next = world.clone();
            next.act(*act);
            explore(&next, depth - 1);
        }
    }
    let mut world = World::new(1, Injected::default());
    DRAIN.iter().for_each(|act| world.act(*act));
    for _ in 0..STEPS {
        assert_eq!(world.state.moves().count(), 1);
        explore(&world, 3);
        world.act(Act::Work(0));
    }
    assert_eq!(world.state.moves().count(), 0, "it is done");
}

/// A history that ends well, and does not with the bug.
fn is_noticed(injected: Injected, acts: &[Act]) {
    run(1, Injected::default(), acts);
    assert!(std::panic::catch_unwind(|| run(1, injected, acts)).is_err(), "{injected:?} was not noticed");
}

#[test]
fn injected_bugs_are_noticed() {
    // The target dies when it is a learner.
    let died = [&DRAIN[..], &[Act::Work(0), Act::Work(0), Act::Down(3)], &[Act::Work(0); 3]].concat();
    is_noticed(Injected { late_commands: true, ..Injected::default() }, &died);
    is_noticed(Injected { no_settle: true, ..Injected::default() }, &died);
    let moved = [&DRAIN[..], &[Act::Work(0); STEPS]].concat();
    is_noticed(Injected { no_tombstone: true, ..Injected::default() }, &moved);
    // Metanode 1 could take a replica again, but has not destroyed the old one yet.
    let back = [&moved[..], &[Act::Drain(0, false), Act::Drain(1, true), Act::Plan(false)]].concat();
    is_noticed(Injected { no_doomed: true, ..Injected::default() }, &back);
}
