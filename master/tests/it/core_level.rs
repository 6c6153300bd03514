//! Masters of several versions in one cluster: no command is logged that one of them does not know.

use crate::fake::*;
use async_trait::async_trait;
use fusefs_cluster_state::{Applied, ClusterCommand, ClusterState, LEVEL};
use fusefs_master::{
    MasterSettings,
    log::{Leadership, Log, LogError, Solo},
};
use fusefs_types::{FsError, Incarnation, NodeId, Token, cluster::*, limits};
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
    know(&rig, [LEVEL, 0]);
    rig.store("st").await;
    rig.volume("vol").await;
    (rig, log)
}

/// Checks: PROTOCOL 4.
#[tokio::test(start_paused = true)]
async fn nothing_new_is_logged_while_a_master_does_not_know_it() {
    let (rig, log) = cluster().await;
    let refusal = rig.refused(MasterCall::DrainNode("a:7401".into(), true)).await;
    assert!(refusal.error == FsError::UpgradeNeeded && refusal.message.contains("10 min"), "{refusal:?}");
    let MasterReply::Info(info) = rig.ok(MasterCall::Info).await else { panic!() };
    let notices: Vec<&str> = info.faults.iter().filter(|f| f.fault.is_notice()).map(|f| f.who.as_str()).collect();
    assert_eq!((notices, info.problems), (vec!["master y:7000"], vec![]), "the next server may be upgraded");

    // Lost replicas wait, and a volume that is still being fenced is deleted later.
    rig.ok(MasterCall::AddMounter("node-a".into())).await;
    let (volume, part, node) = ("vol".into(), String::new(), "node-a".into());
    let right = PublishSpec { volume, part, node, mode: AccessMode::MultiNodeMultiWriter, read_only: false };
    let MasterReply::Published(right) = rig.ok(MasterCall::PublishVolume(right)).await else { panic!() };
    let token = Token { attach: right.generation, incarnation: Incarnation(1) };
    let mount = SessionRequest { token, ..session_request("vol", 1) };
    let MasterReply::Session(g) = rig.ok(MasterCall::OpenSession(mount)).await else { panic!() };
    rig.ok(MasterCall::AttachSession(g.session, g.map.partitions[0].id, g.token)).await;
    rig.nodes.0.lock().nodes.values_mut().for_each(|n| n.down = true);
    rig.ok(MasterCall::UnpublishVolume("vol".into(), String::new(), "node-a".into())).await;
    let refusal = rig.refused(MasterCall::DeleteVolume("vol".into(), false)).await;
    assert!(refusal.error == FsError::InUse && refusal.message.contains("still being fenced"), "{refusal:?}");
    minutes(30).await;
    rig.nodes.0.lock().nodes.values_mut().for_each(|n| n.down = false);
    rig.until("the fence", |r| r.view(|s| s.publications().count() == 0)).await;
    rig.ok(MasterCall::DeleteVolume("vol".into(), false)).await;
    rig.until("the deletion", |r| r.view(|s| s.volumes().count() == 0)).await;
    assert_eq!(level(&rig), 1);
    let newer: Vec<_> = log.1.lock().iter().filter(|c| c.level() > 1).cloned().collect();
    assert_eq!(newer, []);
    assert!(!log.1.lock().iter().any(|c| matches!(c, ClusterCommand::SetLevel(_))));

    // Without volumes there is nothing to go back to.
    know(&rig, [LEVEL; 2]);
    rig.until("the next level", |r| level(r) == LEVEL).await;
}

/// Checks: PROTOCOL 4.
#[tokio::test(start_paused = true)]
async fn a_new_cluster_waits_only_for_its_masters() {
    let (rig, _) = cluster().await;
    minutes(5).await;
    assert_eq!(level(&rig), 1, "one of them is not up yet");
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
    know(&rig, [0, LEVEL]);
    minutes(2).await;
    know(&rig, [LEVEL; 2]);
    minutes(9).await;
    assert_eq!(level(&rig), 1, "the ten minutes began anew");
    // A master that is away may come back with either version.
    rig.nodes.0.lock().masters.remove("x:7000");
    minutes(2).await;
    know(&rig, [LEVEL; 2]);
    minutes(9).await;
    assert_eq!(level(&rig), 1);
    minutes(2).await;
    assert_eq!(level(&rig), LEVEL);
    assert_eq!(log.1.lock().iter().filter(|c| matches!(c, ClusterCommand::SetLevel(_))).count(), 1);
    rig.ok(MasterCall::DrainNode("a:7401".into(), true)).await;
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
    for (before, level) in [(vec![], 3), (vec![3; PARTITIONS], 4)] {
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
    upgrade(&rig, 1..=3, 3).await;
    rig.store("st").await;
    rig.volume("first").await;
    assert_eq!(feature_levels(&rig), vec![3; PARTITIONS]);
    minutes(30).await;
    rig.volume("second").await;
    assert_eq!(feature_levels(&rig), vec![3; 2 * PARTITIONS]);
}
