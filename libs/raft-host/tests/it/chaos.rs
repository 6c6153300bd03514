//! Seeded faults against a group of three replicas, checked against the replies that clients got. Meanwhile its leaders
//! transfer leadership, and in some histories the replicas move between five nodes.
//!
//! Replay one seed: `FUSEFS_SEED=17 cargo test -p fusefs-raft-host --test it chaos -- --nocapture`.
//! More seeds: `FUSEFS_SEEDS=500`.

use crate::{
    cluster::{Cluster, GROUP, member, pause, simulate},
    support::{Journal, TestRng},
};
use bytes::Bytes;
use fusefs_raft_host::{Group, GroupSpec, Host, Injected, MemNetSettings};
use fusefs_types::{
    NodeId, ReplicaId, Rng,
    cluster::{Member, MemberChange},
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

/// Seeds that once found a bug, without leadership transfers: 222 a proposal of an earlier leadership that came back
/// inside a snapshot.
const FOUND_BUGS: [u64; 1] = [222];

/// The nodes that run.
type Table = Arc<Mutex<Vec<Option<Arc<Host<Journal>>>>>>;

/// The replica on a node that was drawn by lot.
fn drawn(table: &Table, rng: &TestRng) -> Option<Group<Journal>> {
    let table = table.lock();
    let host = &table[(rng.next_u64() % table.len() as u64) as usize];
    host.as_ref().and_then(|host| host.group(GROUP))
}

/// What happens to a group besides faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Changes {
    None,
    Leaders,
    LeadersAndMembers,
}

/// What clients know.
#[derive(Default)]
struct Book {
    /// In the order of the acknowledgements.
    acked: Vec<String>,
    reads: u64,
    leased: u64,
    trace: DefaultHasher,
}

struct Worker {
    id: u64,
    rng: TestRng,
    table: Table,
    book: Arc<Mutex<Book>>,
    seed: u64,
}

impl Worker {
    async fn run(self, until: Instant) {
        let mut n = 0;
        while Instant::now() < until {
            if let Some(group) = drawn(&self.table, &self.rng) {
                n += 1;
                if self.rng.next_u64() & 1 == 0 { self.write(&group, n).await } else { self.read(&group).await }
            }
            pause(self.rng.next_u64() % 20).await;
        }
    }

    async fn write(&self, group: &Group<Journal>, n: u64) {
        let text = format!("{}.{n}.{}", self.id, "x".repeat((self.rng.next_u64() % 300) as usize));
        let result = group.propose(Bytes::from(text.clone())).await;
        let mut book = self.book.lock();
        (&text, result.is_ok()).hash(&mut book.trace);
        if result.is_ok() {
            book.acked.push(text);
        }
    }

    async fn read(&self, group: &Group<Journal>) {
        let before = self.book.lock().acked.len();
        let look = |journal: &Journal| missing(&self.book.lock().acked[..before], journal);
        let lacking = match group.read_leased(look) {
            Some(lacking) => {
                self.book.lock().leased += 1;
                lacking
            }
            None if group.read_barrier().await.is_err() => return,
            None => group.read(look),
        };
        self.book.lock().reads += 1;
        if let Some(text) = lacking {
            panic!("seed {}: stale read: {text:.20} was acknowledged before", self.seed);
        }
    }
}

/// The first of `wanted` that the journal lacks. Each read calls this, so it copies no payload.
fn missing(wanted: &[String], journal: &Journal) -> Option<String> {
    let mut payloads: Vec<&[u8]> = journal.entries.iter().map(|(_, payload)| payload.as_slice()).collect();
    payloads.sort_unstable();
    wanted.iter().find(|text| payloads.binary_search(&text.as_bytes()).is_err()).cloned()
}

fn rough() -> MemNetSettings {
    MemNetSettings {
        delay_min: Duration::from_micros(50),
        delay_max: Duration::from_millis(5),
        loss_ppm: 5_000,
        duplicate_ppm: 5_000,
    }
}

async fn nemesis(c: &mut Cluster, table: &Table, rng: &TestRng, until: Instant) {
    let nodes: Vec<NodeId> = c.nodes.iter().map(|n| n.id).collect();
    while Instant::now() < until {
        pause(200 + rng.next_u64() % 800).await;
        let i = (rng.next_u64() % nodes.len() as u64) as usize;
        match rng.next_u64() % 8 {
            0..=2 => {
                table.lock()[i] = None;
                c.crash(i);
                if rng.next_u64() & 1 == 0 {
                    pause(rng.next_u64() % 2500).await;
                }
                c.start(i).await;
                table.lock()[i] = Some(Arc::clone(c.host(i)));
            }
            3 => {
                for i in 0..nodes.len() {
                    table.lock()[i] = None;
                    c.crash(i);
                }
                for i in 0..nodes.len() {
                    c.start(i).await;
                    table.lock()[i] = Some(Arc::clone(c.host(i)));
                }
            }
            4 => c.net.isolate(nodes[i], &nodes),
            5 => c.net.cut(nodes[i], nodes[(i + 1) % nodes.len()]),
            6 => {
                if let Some(group) = c.host(i).group(GROUP) {
                    let _ = group.checkpoint().await;
                }
            }
            _ => c.net.heal(),
        }
        pause(rng.next_u64() % 1500).await;
        if rng.next_u64() & 1 == 0 {
            c.net.heal();
        }
    }
    c.net.heal();
    c.net.set(MemNetSettings::default());
}

/// Has whatever replica leads transfer leadership, to a certain one or to any.
async fn transfers(table: Table, rng: TestRng, until: Instant) {
    while Instant::now() < until {
        pause(rng.next_u64() % 300).await;
        let group = drawn(&table, &rng);
        let to = Some(rng.next_u64() % 6).filter(|replica| (1..=3).contains(replica)).map(ReplicaId);
        if let Some(group) = group.filter(|group| group.status().is_leader) {
            let _ = group.transfer_leader(to).await;
        }
    }
}

/// Does what the masters do: replicas move, one after the other, whatever happens to the nodes meanwhile.
struct Mover {
    table: Table,
    rng: TestRng,
    /// The members, and their nodes.
    places: BTreeMap<ReplicaId, usize>,
    /// The last number that a replica got.
    last: u64,
}

impl Mover {
    /// Returns the nodes that have a member in the end.
    async fn run(mut self, until: Instant) -> Vec<usize> {
        let patience = until + Duration::from_secs(120);
        while Instant::now() < until {
            pause(self.rng.next_u64() % 500).await;
            let nodes = self.table.lock().len();
            let free: Vec<usize> = (0..nodes).filter(|i| !self.places.values().any(|at| at == i)).collect();
            let to = free[(self.rng.next_u64() % free.len() as u64) as usize];
            let old = *self.places.keys().nth((self.rng.next_u64() % 3) as usize).unwrap();
            self.last += 1;
            let new = Member { replica: ReplicaId(self.last), ..member(to) };
            while !self.step(to, &new, old).await {
                assert!(Instant::now() < patience, "the move from {old} to {new:?} does not end");
                pause(50).await;
            }
            self.places.insert(new.replica, to);
            let from = self.places.remove(&old).unwrap();
            while !self.destroys(from, old).await {
                assert!(Instant::now() < patience, "replica {old} is not destroyed");
                pause(50).await;
            }
        }
        self.places.into_values().collect()
    }

    fn host(&self, i: usize) -> Option<Arc<Host<Journal>>> {
        self.table.lock()[i].clone()
    }

    async fn destroys(&self, i: usize, replica: ReplicaId) -> bool {
        match self.host(i) {
            Some(host) => host.destroy_group(GROUP, replica).await.is_ok(),
            None => false,
        }
    }

    /// Queries the members, and sends one command. True: the move is over.
    async fn step(&self, to: usize, new: &Member, old: ReplicaId) -> bool {
        let members = self.places.keys().copied().filter(|replica| *replica != old);
        let after: BTreeSet<ReplicaId> = members.chain([new.replica]).collect();
        let hosts = self.table.lock().clone();
        let groups: Vec<Group<Journal>> = hosts.iter().flatten().filter_map(|host| host.group(GROUP)).collect();
        for group in groups {
            let Ok(now) = group.membership().await else { continue };
            let voters = now.voters.last().cloned().unwrap_or_default();
            let there = voters.iter().copied().collect::<BTreeSet<_>>() == after;
            let change = if now.voters.len() > 1 {
                MemberChange::Voters(voters)
            } else if there && now.settled && now.learners.is_empty() {
                return true;
            } else if there {
                MemberChange::Settle
            } else if now.learners.iter().any(|learner| learner.replica == new.replica) {
                MemberChange::Voters(after.iter().copied().collect())
            } else {
                let Some(host) = &hosts[to] else { return false };
                let mut members = group.members();
                members.retain(|member| member.replica != new.replica);
                members.push(new.clone());
                let label = Bytes::from_static(b"label");
                if host.join_group(GroupSpec { group: GROUP, replica: new.replica, members, label }).await.is_err() {
                    return false;
                }
                MemberChange::AddLearner(new.clone())
            };
            if matches!(&change, MemberChange::Voters(next) if !next.contains(&now.leader)) {
                let _ = group.transfer_leader(None).await;
            } else {
                let _ = group.change_members(now.at, change).await;
            }
            return false;
        }
        false
    }
}

/// One history; returns a hash of everything that clients saw.
async fn history(seed: u64, injected: Injected, changes: Changes) -> (u64, usize, u64, u64) {
    let nodes = if changes == Changes::LeadersAndMembers { 5 } else { 3 };
    let mut c = Cluster::empty(nodes, seed);
    c.injected = injected;
    c.checkpoint_bytes = 16 << 10;
    c.net.set(rough());
    for i in 0..nodes {
        c.start(i).await;
    }
    for i in 0..3 {
        c.create(i, 3).await;
    }
    let table: Table = Arc::new(Mutex::new((0..nodes).map(|i| Some(Arc::clone(c.host(i)))).collect()));
    let book = Arc::new(Mutex::new(Book::default()));
    let until = Instant::now() + Duration::from_secs(15);
    let workers: Vec<_> = (0..4)
        .map(|id| {
            let rng = TestRng::new(seed.wrapping_mul(31) + id);
            let w = Worker { id, rng, table: Arc::clone(&table), book: Arc::clone(&book), seed };
            tokio::spawn(w.run(until))
        })
        .collect();
    let rng = |salt: u64| TestRng::new(seed ^ salt);
    let handing = (changes != Changes::None).then(|| tokio::spawn(transfers(Arc::clone(&table), rng(0xef01), until)));
    let moving = (changes == Changes::LeadersAndMembers).then(|| {
        let places = (0..3).map(|i| (member(i).replica, i)).collect();
        tokio::spawn(Mover { table: Arc::clone(&table), rng: rng(0x2345), places, last: 10 }.run(until))
    });
    nemesis(&mut c, &table, &rng(0xabcd), until).await;
    if let Some(task) = handing {
        task.await.unwrap();
    }
    let members = match moving {
        Some(task) => task.await.unwrap(),
        None => vec![0, 1, 2],
    };
    for w in workers {
        w.await.unwrap();
    }
    c.leader(10_000).await;
    c.write("the end").await;
    let settled = Instant::now() + Duration::from_secs(20);
    loop {
        let all: Vec<_> = members.iter().map(|i| c.texts(*i)).collect();
        if all[0].last().is_some_and(|t| t == "the end") && all.iter().all(|t| *t == all[0]) {
            break;
        }
        assert!(Instant::now() < settled, "seed {seed}: replicas differ: {:?}", c.statuses());
        pause(50).await;
    }
    let mut book = book.lock();
    if let Some(text) = c.group(members[0]).read(|journal| missing(&book.acked, journal)) {
        panic!("seed {seed}: acknowledged and lost: {text:.20}");
    }
    let (end, mut seen) = (c.texts(members[0]), BTreeSet::new());
    for text in &end {
        assert!(seen.insert(text), "seed {seed}: applied twice: {text:.20}");
    }
    end.hash(&mut book.trace);
    (book.trace.finish(), book.acked.len(), book.reads, book.leased)
}

/// Checks: PROTOCOL 26; SEMANTICS atomic-operations.
#[test]
fn chaos_loses_nothing_and_reads_nothing_stale() {
    let histories = match number("FUSEFS_SEED") {
        Some(seed) => vec![(seed, Changes::None), (seed, Changes::Leaders)],
        None => {
            let all = (0..number("FUSEFS_SEEDS").unwrap_or(60)).map(|seed| (seed, Changes::Leaders));
            all.chain(FOUND_BUGS.map(|seed| (seed, Changes::None))).collect()
        }
    };
    judge(histories);
}

#[test]
#[ignore = "full: a long random run"]
fn chaos_among_moving_replicas_loses_nothing_and_reads_nothing_stale() {
    let seeds = match number("FUSEFS_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("FUSEFS_SEEDS").unwrap_or(30),
    };
    judge(seeds.map(|seed| (seed, Changes::LeadersAndMembers)).collect());
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|v| v.parse().ok())
}

fn judge(histories: Vec<(u64, Changes)>) {
    let (mut acked, mut reads, mut leased) = (0, 0, 0);
    for (seed, changes) in histories {
        simulate(async {
            let (_, a, r, l) = history(seed, Injected::default(), changes).await;
            acked += a;
            reads += r;
            leased += l;
        });
    }
    println!("{acked} acknowledged writes, {reads} linearizable reads, {leased} of them under a lease");
    assert!(acked > 100 && reads > 100 && leased > 100 && leased < reads);
}

#[test]
fn a_seed_replays() {
    let mut traces = BTreeSet::new();
    for _ in 0..3 {
        simulate(async {
            traces.insert(history(4, Injected::default(), Changes::LeadersAndMembers).await);
        });
    }
    assert_eq!(traces.len(), 1, "one seed, several histories");
}

/// Runs seeds until the checks above notice the injected bug; returns that seed. Without the bug it must pass.
fn caught(injected: Injected) -> Option<u64> {
    let run = |seed, injected| {
        simulate(async move {
            history(seed, injected, Changes::None).await;
        });
    };
    let fails = |seed: &u64| std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| run(*seed, injected))).is_err();
    let seed = (100..160).find(fails)?;
    run(seed, Injected::default());
    Some(seed)
}

#[test]
#[ignore = "full: a long random run"]
fn injected_bugs_are_caught() {
    let resume = Injected { resume_leader: true, ..Injected::default() };
    let early = Injected { ack_before_sync: true, ..Injected::default() };
    let old = Injected { takes_old_terms: true, ..Injected::default() };
    for injected in [resume, early, old] {
        let seed = caught(injected);
        println!("{injected:?} caught by seed {seed:?}");
        assert!(seed.is_some(), "{injected:?} was not noticed");
    }
}
