//! Masters come and go: the calls, on a group in memory.

use crate::{fake::*, group::*};
use async_trait::async_trait;
use fusefs_cluster_state::{Applied, ClusterCommand, ClusterState, LEVEL};
use fusefs_master::{
    MasterSettings,
    replication::log::{Leadership, Log, LogError, MastersGroup, Solo},
};
use fusefs_types::{FsError, NodeId, ReplicaId, Rng, cluster::*};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::sync::watch;

#[derive(Default)]
struct Members {
    group: FakeGroup,
    all: Vec<Member>,
    down: BTreeSet<ReplicaId>,
    transferred: u32,
}

/// The log of masters that come and go. The one that is called replies for whichever leads.
struct Changing {
    solo: Arc<Solo>,
    members: Mutex<Members>,
    raft: FakeRaft,
}

impl Members {
    fn votes(&self, replica: ReplicaId) -> bool {
        self.group.voters.iter().flatten().any(|r| *r == replica)
    }
    fn voters(&self) -> BTreeSet<String> {
        self.all.iter().filter(|m| self.votes(m.replica)).map(|m| m.addr.clone()).collect()
    }
}

#[async_trait]
impl Log for Changing {
    async fn propose(&self, command: ClusterCommand) -> Result<Applied, LogError> {
        self.solo.propose(command).await
    }
    async fn barrier(&self) -> Result<(), LogError> {
        self.solo.barrier().await
    }
    fn read(&self, f: &mut dyn FnMut(&ClusterState)) {
        self.solo.read(f);
    }
    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.solo.leadership()
    }
    fn masters(&self) -> Vec<(String, bool, bool)> {
        self.members.lock().voters().into_iter().map(|addr| (addr, false, true)).collect()
    }
    async fn masters_group(&self) -> Result<MastersGroup, LogError> {
        let members = self.members.lock();
        let up = |r: ReplicaId| !members.down.contains(&r);
        let leader = members.group.led_by(&up).ok_or(LogError::Unavailable)?;
        let now = members.group.members(leader, &up);
        Ok(MastersGroup { now, members: members.all.clone(), behind: BTreeMap::new(), moved: false })
    }
    async fn change_members(&self, at: MembersAt, change: MemberChange) -> Result<bool, LogError> {
        let mut guard = self.members.lock();
        let members = &mut *guard;
        let up = |r: ReplicaId| !members.down.contains(&r);
        if let MemberChange::Voters(next) = &change {
            let leader = members.group.led_by(&up).ok_or(LogError::Unavailable)?;
            assert!(next.contains(&leader), "the leader of {:?} is to go without a successor", members.group);
        }
        let joins = if let MemberChange::AddLearner(new) = &change { Some(new.clone()) } else { None };
        if members.group.change(at, change, self.raft, &up).is_err() {
            return Ok(false);
        }
        members.all.extend(joins);
        let group = &members.group;
        let stays = |r: &ReplicaId| group.voters.iter().flatten().any(|v| v == r) || group.learners.contains_key(r);
        members.all.retain(|m| stays(&m.replica));
        Ok(true)
    }
    async fn transfer_leader(&self, to: ReplicaId) -> Result<(), LogError> {
        let mut guard = self.members.lock();
        let members = &mut *guard;
        let old = members.group.led_by(&|r: ReplicaId| !members.down.contains(&r));
        let mut fit = members.group.voters.iter().flatten().filter(|r| Some(**r) != old && !members.down.contains(*r));
        let next = fit.find(|r| to == ReplicaId(0) || **r == to).copied().ok_or(LogError::Unavailable)?;
        members.group.leader = next;
        members.transferred += 1;
        Ok(())
    }
}

const FIRST: &str = "m0:7000";

struct Cluster {
    rig: Rig,
    log: Arc<Changing>,
    given: u64,
}

impl Cluster {
    async fn start(peers: &[&str], raft: FakeRaft) -> Cluster {
        let settings = MasterSettings {
            listen: FIRST.into(),
            peers: peers.iter().map(|addr| (*addr).to_owned()).collect(),
            ..quick_settings()
        };
        let first = Member { replica: ReplicaId(1), node: NodeId(1), addr: FIRST.into() };
        let members = Members {
            group: FakeGroup::founded_by(std::slice::from_ref(&first)),
            all: vec![first],
            ..Members::default()
        };
        let solo = Solo::new(FIRST);
        let log = Arc::new(Changing { solo: solo.clone(), members: Mutex::new(members), raft });
        let rig = Rig::start_on(solo, log.clone(), &[], settings, None).await;
        Cluster { rig, log, given: 1 }
    }

    /// Starts a master with an empty disk and `--join`.
    fn runs(&mut self, addr: &str) {
        self.given += 1;
        let (replica, node) = (ReplicaId(self.given), NodeId(self.given.into()));
        let new = MasterMember { replica, node, addr: addr.into(), ..MasterMember::default() };
        let mut fake = self.rig.nodes.0.lock();
        fake.joining.insert(addr.into(), new);
        fake.masters.insert(addr.into(), LEVEL);
    }

    async fn change(&self, add: &str, remove: &str) -> Result<BTreeSet<String>, MasterRefusal> {
        match self.rig.call(MasterCall::ChangeMasters(add.into(), remove.into())).await? {
            MasterReply::Masters(all) => {
                assert!(all.iter().all(|m| m.votes) && all.iter().filter(|m| m.leads).count() == 1, "{all:?}");
                Ok(all.into_iter().map(|m| m.addr).collect())
            }
            other => panic!("{other:?}"),
        }
    }

    fn voters(&self) -> BTreeSet<String> {
        self.log.members.lock().voters()
    }
}

fn set(addresses: &[&str]) -> BTreeSet<String> {
    addresses.iter().map(|addr| (*addr).to_owned()).collect()
}

#[tokio::test(start_paused = true)]
async fn one_master_becomes_three_and_each_of_them_is_replaced() {
    let mut c = Cluster::start(&[FIRST, "m1:7000"], FakeRaft { halves: true, ..FakeRaft::default() }).await;
    for new in ["m1:7000", "m2:7000"] {
        c.runs(new);
        assert!(c.change(new, "").await.unwrap().contains(new));
        assert!(c.change(new, "").await.unwrap().contains(new), "a repetition changes nothing");
    }
    // The first one leads: it transfers leadership before it goes.
    c.runs("m3:7000");
    assert_eq!(c.change("m3:7000", FIRST).await.unwrap(), set(&["m1:7000", "m2:7000", "m3:7000"]));
    assert!(c.log.members.lock().transferred > 0);
    // A lost disk: the new one has the same address.
    let lost = c.log.members.lock().all.iter().find(|m| m.addr == "m1:7000").unwrap().replica;
    c.log.members.lock().down.insert(lost);
    c.runs("m1:7000");
    let refused = c.change("m1:7000", "").await.unwrap_err();
    assert!(refused.message.contains("fusefs master replace m1:7000"), "{refused:?}");
    assert_eq!(c.change("m1:7000", "m1:7000").await.unwrap(), set(&["m1:7000", "m2:7000", "m3:7000"]));
    assert!(c.log.members.lock().all.iter().all(|m| m.replica != lost));
    let refused = c.change("m2:7000", "m3:7000").await.unwrap_err();
    assert!(refused.message.contains("is a master already"), "it would only remove the other one: {refused:?}");
    c.runs("m4:7000");
    let refused = c.change("m4:7000", "m9:7000").await.unwrap_err();
    assert_eq!(refused.error, FsError::NotFound, "it would only add one: {refused:?}");
    assert_eq!(c.voters(), set(&["m1:7000", "m2:7000", "m3:7000"]));
}

/// Checks: PROTOCOL 73.
#[tokio::test(start_paused = true)]
async fn what_could_make_two_clusters_or_none_is_refused() {
    let mut c = Cluster::start(&[], FakeRaft::default()).await;
    let refused = c.change("", FIRST).await.unwrap_err();
    assert!(refused.message.contains("the last master"), "{refused:?}");
    let refused = c.change("m1:7000", "").await.unwrap_err();
    assert!(refused.message.contains("start it with --join"), "{refused:?}");
    c.runs("m1:7000");
    let refused = c.change("m1:7000", "").await.unwrap_err();
    assert!(refused.message.contains("would begin a second cluster"), "{refused:?}");
    let mut c = Cluster::start(&["m1:7000"], FakeRaft::default()).await;
    c.runs("m1:7000");
    c.rig.nodes.0.lock().joining.get_mut("m1:7000").unwrap().votes = true;
    let refused = c.change("m1:7000", "").await.unwrap_err();
    assert!(refused.error == FsError::Exists && refused.message.contains("was removed"), "{refused:?}");
    assert_eq!(c.voters(), set(&[FIRST]));
}

/// A failing seed is printed; replay it by a range of one.
/// Checks: PROTOCOL 73.
#[tokio::test(start_paused = true)]
async fn masters_are_those_that_were_named_whatever_dies_meanwhile() {
    let (mut done, mut refused) = (0, 0);
    for seed in 0..40 {
        let rng = TestRng::new(seed);
        let mut c =
            Cluster::start(&[FIRST, "m1:7000"], FakeRaft { halves: seed % 2 == 0, ..FakeRaft::default() }).await;
        for round in 0..12 {
            let before = c.voters();
            let pick = |n: u64| before.iter().nth((n % before.len() as u64) as usize).cloned().unwrap();
            let new = format!("m{}:7000", 1 + rng.next_u64() % 9);
            let (add, remove) = match rng.next_u64() % 4 {
                0 if before.len() > 1 => (String::new(), pick(rng.next_u64())),
                1 => (new, pick(rng.next_u64())),
                _ => (new, String::new()),
            };
            if !before.contains(&add) && !add.is_empty() {
                c.runs(&add);
            }
            {
                // At most one is down, and never a majority.
                let members = &mut *c.log.members.lock();
                members.down.clear();
                if before.len() > 2 && rng.next_u64().is_multiple_of(2) {
                    let n = (rng.next_u64() % members.all.len() as u64) as usize;
                    members.down.insert(members.all[n].replica);
                }
            }
            let mut wanted = before.clone();
            wanted.remove(&remove);
            wanted.extend((!add.is_empty()).then(|| add.clone()));
            match c.change(&add, &remove).await {
                Ok(now) => {
                    done += 1;
                    assert_eq!((&now, c.voters()), (&wanted, now.clone()), "seed {seed}, round {round}");
                }
                Err(why) => {
                    refused += 1;
                    assert_eq!(c.voters(), before, "seed {seed}, round {round}: {why:?}");
                }
            }
            let members = c.log.members.lock();
            let numbers: BTreeSet<ReplicaId> = members.all.iter().map(|m| m.replica).collect();
            assert_eq!(numbers.len(), members.all.len(), "seed {seed}, round {round}");
        }
    }
    assert!(done > 100 && refused > 0, "{done} changes, {refused} refused: the test shows too little");
}
