//! Masters of several versions in one cluster: no command is logged that one of them does not know.

use crate::fake::*;
use async_trait::async_trait;
use fusefs_cluster_state::{Applied, ClusterCommand, ClusterState, LEVEL, level::FLOOR};
use fusefs_master::{
    MasterSettings,
    replication::log::{Leadership, Log, LogError, Solo},
};
use fusefs_types::{
    FsError, NodeId,
    cluster::*,
    limits,
    ops::{Envelope, FLOOR_LEVEL},
};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, time::Instant};

const OTHERS: [&str; 2] = ["x:7000", "y:7000"];
/// Partitions of a volume here.
const PARTITIONS: usize = limits::PARTITIONS_DEFAULT as usize;

/// The log of three masters, with what was written to it.
struct Three(Arc<Solo>, Mutex<Vec<ClusterCommand>>);

#[async_trait]
impl Log for Three {
    async fn propose(&self, command: ClusterCommand) -> Result<Applied, LogError> {
        self.1.lock().push(command.clone());
        self.0.propose(command).await
    }
    async fn barrier(&self) -> Result<(), LogError> {
        self.0.barrier().await
    }
    fn read(&self, f: &mut dyn FnMut(&ClusterState)) {
        self.0.read(f);
    }
    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.0.leadership()
    }
    fn masters(&self) -> Vec<(String, bool, bool)> {
        let others = OTHERS.iter().map(|addr| ((*addr).to_owned(), false, true));
        self.0.masters().into_iter().chain(others).collect()
    }
}

async fn minutes(n: u64) {
    tokio::time::sleep_until(Instant::now() + Duration::from_secs(60 * n)).await;
}

fn level(rig: &Rig) -> u32 {
    rig.view(ClusterState::level)
}

/// Says which level the other masters know.
fn know(rig: &Rig, levels: [u32; 2]) {
    rig.nodes.0.lock().masters = OTHERS.iter().map(|addr| (*addr).to_owned()).zip(levels).collect();
}

async fn cluster() -> (Rig, Arc<Three>) {
    let settings = MasterSettings { heal_grace_ms: 60_000, ..quick_settings() };
    let solo = Solo::new(settings.address());
    let log = Arc::new(Three(solo.clone(), Mutex::default()));
    let rig = Rig::start_on(solo, log.clone(), &["a", "b", "c", "d"], settings, None).await;
    know(&rig, [LEVEL, FLOOR]);
    rig.store("st").await;
    rig.volume("vol").await;
    (rig, log)
}

/// Checks: PROTOCOL 4.
#[tokio::test(start_paused = true)]
async fn a_leader_raises_the_log_to_the_floor_before_it_serves() {
    let (rig, log) = cluster().await;
    let logged = log.1.lock().clone();
    assert!(matches!(logged[..], [ClusterCommand::Init(_), ClusterCommand::SetLevel(FLOOR), ..]), "{logged:?}");
    minutes(30).await;
    assert_eq!(level(&rig), FLOOR, "one master knows no more");
    rig.ok(MasterCall::DrainNode("a:7401".into(), true)).await;
}

/// Checks: SEMANTICS earlier-releases.
#[tokio::test(start_paused = true)]
async fn programs_below_the_floor_are_refused_with_the_upgrade_step() {
    let (rig, _) = cluster().await;
    let (grant, node) = (rig.session("vol", 1).await, rig.view(|s| s.node(NodeId(1)).cloned()).unwrap());
    for (call, step) in [
        (MasterCall::Register(NodeRecord { feature_level: FLOOR_LEVEL - 1, ..node }), "upgrade this metanode"),
        (MasterCall::OpenSession(session_request("vol", 2)), "mount again"),
        (MasterCall::RenewSession(grant.session, grant.token, vec![]), "mount again"),
        (MasterCall::StoreAccess(grant.map.volume), "upgrade it"),
    ] {
        let older = Envelope { feature_level: FLOOR_LEVEL - 1, ..envelope(None) };
        let refusal = rig.core.call(older, call, 0).await.unwrap_err();
        assert!(refusal.error == FsError::UpgradeNeeded && refusal.message.contains(step), "{refusal:?}");
    }
    rig.core.call(Envelope::default(), MasterCall::Info, 0).await.expect("HTTP calls have no level");
}

/// Release b7cace5d raises no partition by itself.
#[tokio::test(start_paused = true)]
async fn partitions_below_the_floor_are_raised_at_once() {
    let (rig, _) = cluster().await;
    minutes(30).await;
    rig.nodes.0.lock().levels = rig.view(|s| s.partitions().map(|p| (p.id, 13)).collect());
    rig.until("the floor", |r| feature_levels(r) == [FLOOR_LEVEL; PARTITIONS]).await;
}

/// Checks: PROTOCOL 4.
#[tokio::test(start_paused = true)]
async fn a_new_cluster_waits_only_for_its_masters() {
    let (rig, _) = cluster().await;
    minutes(5).await;
    assert_eq!(level(&rig), FLOOR, "one of them is not up yet");
    know(&rig, [LEVEL; 2]);
    let begin = Instant::now();
    rig.until("the next level", |r| level(r) == LEVEL).await;
    assert!(begin.elapsed() < Duration::from_secs(5), "{:?}", begin.elapsed());
}

/// Checks: PROTOCOL 4.
#[tokio::test(start_paused = true)]
async fn masters_may_go_back_for_ten_minutes() {
    let (rig, log) = cluster().await;
    minutes(11).await;
    know(&rig, [LEVEL; 2]);
    minutes(9).await;
    know(&rig, [FLOOR, LEVEL]);
    minutes(2).await;
    know(&rig, [LEVEL; 2]);
    minutes(9).await;
    assert_eq!(level(&rig), FLOOR, "the ten minutes began anew");
    // A master that is away may come back with either version.
    rig.nodes.0.lock().masters.remove("x:7000");
    minutes(2).await;
    know(&rig, [LEVEL; 2]);
    minutes(9).await;
    assert_eq!(level(&rig), FLOOR);
    minutes(2).await;
    assert_eq!(level(&rig), LEVEL);
    assert_eq!(log.1.lock().iter().filter(|c| matches!(c, ClusterCommand::SetLevel(LEVEL))).count(), 1);
}

/// The metanodes say that they know this feature level.
async fn upgrade(rig: &Rig, ids: std::ops::RangeInclusive<u128>, feature_level: u32) {
    for id in ids {
        let record = rig.view(|s| s.node(NodeId(id)).cloned()).unwrap();
        rig.ok(MasterCall::Register(NodeRecord { feature_level, ..record })).await;
    }
}

fn feature_levels(rig: &Rig) -> Vec<u32> {
    rig.nodes.0.lock().levels.values().copied().collect()
}

/// A transaction has steps in several partitions: it must not begin while a metanode cannot read them.
/// Checks: PROTOCOL 4.
#[tokio::test(start_paused = true)]
async fn partitions_of_a_volume_get_a_feature_level_when_all_its_metanodes_know_it() {
    let rig = Rig::start(&["a", "b", "c"], quick_settings(), None).await;
    rig.store("st").await;
    rig.volume("old").await;
    minutes(30).await;
    for (before, level) in [(vec![], FLOOR_LEVEL + 1), (vec![FLOOR_LEVEL + 1; PARTITIONS], FLOOR_LEVEL + 2)] {
        upgrade(&rig, 1..=2, level).await;
        minutes(30).await;
        assert_eq!(feature_levels(&rig), before, "one metanode is of an earlier version");
        upgrade(&rig, 3..=3, level).await;
        minutes(9).await;
        assert_eq!(feature_levels(&rig), before, "it may go back");
        minutes(2).await;
        assert_eq!(feature_levels(&rig), vec![level; PARTITIONS]);
    }
}

/// In a new cluster, and in one whose metanodes have known the level for long.
#[tokio::test(start_paused = true)]
async fn a_new_volume_has_its_feature_level_from_the_start() {
    let rig = Rig::start(&["a", "b", "c"], quick_settings(), None).await;
    upgrade(&rig, 1..=3, FLOOR_LEVEL + 1).await;
    rig.store("st").await;
    rig.volume("first").await;
    assert_eq!(feature_levels(&rig), vec![FLOOR_LEVEL + 1; PARTITIONS]);
    minutes(30).await;
    rig.volume("second").await;
    assert_eq!(feature_levels(&rig), vec![FLOOR_LEVEL + 1; 2 * PARTITIONS]);
}
