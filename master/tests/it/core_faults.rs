//! What servers report about themselves is in the cluster info, one line each, with the time it has lasted.

use crate::fake::*;
use fusefs_types::{FsError, auth::ClusterToken, cluster::*};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

async fn info(rig: &Rig) -> ClusterInfo {
    match rig.ok(MasterCall::Info).await {
        MasterReply::Info(info) => info,
        other => panic!("{other:?}"),
    }
}

fn node_fault(rig: &Rig, addr: &str, faults: Vec<Fault>) {
    rig.nodes.0.lock().nodes.get_mut(addr).unwrap().faults = faults;
}

#[tokio::test(start_paused = true)]
async fn faults_of_nodes_and_masters_are_in_the_info_while_they_last() {
    let rig = Rig::start(&["a", "b"], quick_settings(), None).await;
    let slow = Fault {
        key: "disk".into(),
        subject: "/data".into(),
        text: "slow; replace it".into(),
        for_ms: 35_000,
        job: None,
    };
    node_fault(&rig, "b:7402", vec![slow]);
    rig.core.problems().set("clock", "", "is an hour ahead; set it right");
    sleep_until(Instant::now() + Duration::from_secs(2)).await;
    let seen = info(&rig).await;
    let lines = [
        "master 127.0.0.1:7000: is an hour ahead; set it right (for 2 s)",
        "metanode b:7402: /data: slow; replace it (for 35 s)",
    ];
    assert_eq!(seen.problem_lines(), lines);
    assert_eq!(seen.faults.iter().map(|f| f.fault.key.as_str()).collect::<Vec<_>>(), ["clock", "disk"]);
    let MasterReply::Faults(own, _) = rig.ok(MasterCall::OwnFaults).await else { panic!() };
    assert_eq!(own.len(), 1);

    // The last words of a node that fell silent stay, and grow older.
    rig.nodes.0.lock().nodes.get_mut("b:7402").unwrap().down = true;
    sleep_until(Instant::now() + Duration::from_secs(100)).await;
    let lines = info(&rig).await.problem_lines();
    assert!(lines.iter().any(|l| l.ends_with("slow; replace it (for 2 min)")), "{lines:?}");

    rig.nodes.0.lock().nodes.get_mut("b:7402").unwrap().down = false;
    node_fault(&rig, "b:7402", vec![]);
    rig.core.problems().clear("clock", "");
    sleep_until(Instant::now() + Duration::from_secs(2)).await;
    assert_eq!(info(&rig).await.problem_lines(), Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn a_metanode_that_came_back_with_another_token_is_named_while_it_is_away() {
    let token = |text: &str| ClusterToken::new(text.as_bytes()).unwrap();
    let (own, other) = (token("a-token-of-this-cluster"), token("a-token-of-another-one"));
    let rig = Rig::start(&["a", "b"], quick_settings(), Some(own.clone())).await;
    let beat = heartbeats(&rig.nodes).pop().unwrap();
    let come = async || {
        let reply = rig.core.call(envelope(Some(&other)), MasterCall::Heartbeat(beat.clone()), 0).await;
        reply.unwrap_err()
    };
    let refusal = come().await;
    assert_eq!(refusal.error, FsError::Unauthenticated);
    let (server, theirs) = ("to master 127.0.0.1:7000", other.name());
    assert!(refusal.message.contains(server) && refusal.message.contains(&theirs), "{refusal:?}");
    assert!(!refusal.message.contains(&own.name()), "a stranger learns nothing about the right token: {refusal:?}");
    sleep_until(Instant::now() + Duration::from_secs(2)).await;
    assert_eq!(info(&rig).await.problem_lines(), Vec::<String>::new(), "the metanode itself has the right one");

    rig.nodes.0.lock().nodes.get_mut("b:7402").unwrap().down = true;
    sleep_until(Instant::now() + Duration::from_secs(5)).await;
    come().await;
    let told = format!("refuses metanode b:7402, which presents {theirs} instead of {}", own.name());
    let lines = info(&rig).await.problem_lines();
    assert!(lines.iter().any(|l| l.contains(&told)), "{lines:?}");
    sleep_until(Instant::now() + Duration::from_secs(700)).await;
    let lines = info(&rig).await.problem_lines();
    assert!(!lines.iter().any(|l| l.contains(&told)), "it has not come for long: {lines:?}");

    let is_blamed = async || info(&rig).await.problem_lines().iter().any(|l| l.contains("refuses metanode"));
    come().await;
    rig.ok(MasterCall::Heartbeat(beat.clone())).await;
    sleep_until(Instant::now() + Duration::from_secs(5)).await;
    assert!(!is_blamed().await, "its last heartbeat was accepted");
    come().await;
    assert!(is_blamed().await);
    rig.core.tokens().learn(vec![other.clone()]);
    assert!(!is_blamed().await, "it only had the new token file first");
}
