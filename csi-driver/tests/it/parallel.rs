//! Many calls at once on one volume.

use crate::{
    fake::by_hand,
    rig::{Rig, code, range, request},
};
use fusefs_csi_driver::{Controller, controller::ControllerSettings};
use fusefs_proto::csi::{CreateVolumeRequest, volume_capability::access_mode::Mode};
use futures::{StreamExt, stream::FuturesUnordered};
use std::{sync::Arc, time::Duration};
use tokio::{task::JoinHandle, time::timeout};
use tonic::Code;

const CALLS: usize = 64;
const GIB: i64 = 1 << 30;
/// How long a reply may take, on a busy machine.
const PATIENCE: Duration = Duration::from_secs(30);

/// Checks: SEMANTICS csi.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_64_calls_on_one_volume_one_works_and_the_others_are_aborted() {
    let rig = Arc::new(Rig::new().await);
    let held = rig.fake.hold().await;
    let mut calls: FuturesUnordered<_> = (0..CALLS)
        .map(|_| {
            let rig = rig.clone();
            tokio::spawn(async move { code(rig.create(request("pvc-1")).await) })
        })
        .collect();
    for _ in 1..CALLS {
        assert_eq!(calls.next().await.expect("an answer").expect("no panic"), Code::Aborted);
    }
    // Other volumes are not in the way, and neither are calls that change nothing.
    let other = tokio::spawn({
        let rig = rig.clone();
        async move { rig.create(request("pvc-2")).await.map(|v| v.volume_id) }
    });
    drop(held);
    assert_eq!(calls.next().await.expect("the last").expect("no panic"), Code::Ok);
    assert_eq!(other.await.expect("no panic").expect("created"), "pvc-2");
    assert_eq!(rig.fake.volumes().len(), 2);
}

/// Every kind of call at once, each repeated until it is not Aborted, as orchestrators do.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mixed_calls_converge() {
    let rig = Arc::new(Rig::new().await);
    rig.create(request("pvc-1")).await.expect("created");
    let tasks: Vec<_> = (0..CALLS)
        .map(|n| {
            let rig = rig.clone();
            tokio::spawn(async move {
                loop {
                    let got = match n % 4 {
                        0 => code(rig.create(request("pvc-1")).await),
                        1 => code(rig.publish("pvc-1", "node-a", Mode::SingleNodeWriter, false).await),
                        2 => code(rig.publish("pvc-1", "node-b", Mode::SingleNodeWriter, false).await),
                        _ => code(rig.expand("pvc-1", 1 << (20 + n / 4), 0).await),
                    };
                    if got != Code::Aborted {
                        return (n % 4, got);
                    }
                    tokio::task::yield_now().await;
                }
            })
        })
        .collect();
    let mut attached = [0, 0];
    for task in tasks {
        match task.await.expect("no panic") {
            (1, Code::Ok) => attached[0] += 1,
            (2, Code::Ok) => attached[1] += 1,
            (1 | 2, got) => assert_eq!(got, Code::FailedPrecondition),
            (_, got) => assert_eq!(got, Code::Ok),
        }
    }
    assert!((attached[0] == 0) != (attached[1] == 0), "exactly one node has it: {attached:?}");
    let nodes = rig.get("pvc-1").await.expect("there").status.expect("status").published_node_ids;
    assert_eq!(nodes.len(), 1);
}

/// A caller that goes away frees the volume.
#[tokio::test]
async fn a_cancelled_call_does_not_lock_the_volume() {
    let rig = Arc::new(Rig::new().await);
    let held = rig.fake.hold().await;
    let stuck = tokio::spawn({
        let rig = rig.clone();
        async move { rig.create(request("pvc-1")).await.map(|_| ()) }
    });
    while rig.fake.calls.load(std::sync::atomic::Ordering::Relaxed) == 0 {
        tokio::task::yield_now().await;
    }
    assert_eq!(code(rig.create(request("pvc-1")).await), Code::Aborted);
    stuck.abort();
    drop(held);
    loop {
        match code(rig.create(request("pvc-1")).await) {
            Code::Aborted => tokio::task::yield_now().await,
            got => break assert_eq!(got, Code::Ok),
        }
    }
}

fn sized(name: &str, bytes: i64) -> CreateVolumeRequest {
    CreateVolumeRequest { capacity_range: range(bytes, 0), ..request(name) }
}

fn making(rig: &Arc<Rig>, name: &str, bytes: i64) -> JoinHandle<Code> {
    let (rig, r) = (rig.clone(), sized(name, bytes));
    tokio::spawn(async move { code(rig.create(r).await) })
}

/// The masters list a volume only when it is ready, and its new size only when it has that.
#[tokio::test]
async fn calls_side_by_side_do_not_promise_the_same_bytes_of_the_pool() {
    let rig =
        Arc::new(Rig::with(ControllerSettings { capacity_pool: Some(4 << 30), ..ControllerSettings::default() }).await);
    let held = rig.fake.hold_sizes().await;
    let mut calls: FuturesUnordered<_> = ["pvc-1", "pvc-2"].iter().map(|name| making(&rig, name, 3 * GIB)).collect();
    let first = timeout(PATIENCE, calls.next()).await.expect("one is refused").expect("two run").expect("no panic");
    assert_eq!(first, Code::ResourceExhausted);
    drop(held);
    assert_eq!(calls.next().await.expect("the other").expect("no panic"), Code::Ok);
    let name = rig.fake.volumes().pop().expect("one volume").name;

    let held = rig.fake.hold_sizes().await;
    let expand = tokio::spawn({
        let rig = rig.clone();
        async move { code(rig.expand(&name, 4 * GIB, 0).await) }
    });
    let mut calls: FuturesUnordered<_> = [making(&rig, "pvc-3", GIB), expand].into_iter().collect();
    let first = timeout(PATIENCE, calls.next()).await.expect("one is refused").expect("two run").expect("no panic");
    assert!([Code::ResourceExhausted, Code::OutOfRange].contains(&first), "{first:?}");
    drop(held);
    assert_eq!(calls.next().await.expect("the other").expect("no panic"), Code::Ok);
    assert_eq!(rig.fake.volumes().iter().map(|v| v.capacity).sum::<u64>(), 4 << 30);
}

/// The masters go on with what the caller does not wait for any more.
#[tokio::test]
async fn a_call_without_an_answer_keeps_its_bytes_of_the_pool() {
    let mut inflight = None;
    let settings = ControllerSettings { capacity_pool: Some(4 << 30), ..ControllerSettings::default() };
    let rig = Rig::made(|fake| {
        let controller = Controller::new(fake, settings);
        inflight = Some(controller.inflight().clone());
        controller
    })
    .await;
    let (rig, inflight) = (Arc::new(rig), inflight.expect("made"));
    let held = rig.fake.hold_sizes().await;
    let lost = making(&rig, "pvc-1", 3 * GIB);
    // Find, list, create.
    while rig.fake.calls.load(std::sync::atomic::Ordering::Relaxed) < 3 {
        tokio::task::yield_now().await;
    }
    lost.abort();
    while !inflight.is_empty() {
        tokio::task::yield_now().await;
    }
    drop(held);
    assert_eq!(code(rig.create(sized("pvc-2", 3 * GIB)).await), Code::ResourceExhausted);
    assert_eq!(code(rig.create(sized("pvc-1", 3 * GIB)).await), Code::Ok, "its own bytes are not in its way");
    rig.delete("pvc-1").await.expect("deleted");
    assert_eq!(code(rig.create(sized("pvc-2", 3 * GIB)).await), Code::Ok);
}

/// Another controller, or a lost call, has begun it with other labels or replicas.
#[tokio::test]
async fn a_volume_in_the_making_keeps_its_bytes_of_the_pool() {
    let rig = Rig::with(ControllerSettings { capacity_pool: Some(4 << 30), ..ControllerSettings::default() }).await;
    rig.fake.begin(&by_hand("pvc-1", 3 << 30)).expect("begun");
    assert_eq!(code(rig.create(sized("pvc-1", 3 * GIB)).await), Code::Aborted, "it is not ready");
    assert_eq!(code(rig.create(sized("pvc-2", 3 * GIB)).await), Code::ResourceExhausted);
    assert_eq!(code(rig.create(sized("pvc-3", GIB)).await), Code::Ok);
}
