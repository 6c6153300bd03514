//! A host that starts runs each replica as soon as that one is loaded.

use crate::{
    cluster::{member, pause},
    support::{Journal, LARGE_LOADS_WAIT, TestClock, TestRng},
};
use bytes::Bytes;
use fusefs_raft_host::{GroupSpec, Host, HostComponents, HostSettings, MemNet, MemNetSettings, RealDisk};
use fusefs_types::{ClusterId, PartitionId, ReplicaId};
use std::{
    path::Path,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

const LARGE: PartitionId = PartitionId(1);
const SMALL: PartitionId = PartitionId(2);

async fn open(dir: &Path) -> Arc<Host<Journal>> {
    let mut settings = HostSettings::new(ClusterId(99), member(0).node);
    (settings.checkpoint_bytes, settings.load_patience) = (1, Some(Duration::from_millis(50)));
    let components = HostComponents {
        disk: RealDisk::open(dir).unwrap(),
        net: MemNet::new(1, MemNetSettings::default()).endpoint(member(0).node),
        clock: Arc::new(TestClock::new()),
        rng: Arc::new(TestRng::new(1)),
    };
    Host::open(settings, components, Arc::new(|_| Journal::default())).await.unwrap()
}

fn spec(group: PartitionId) -> GroupSpec {
    GroupSpec { group, replica: ReplicaId(1), members: vec![member(0)], label: Bytes::new() }
}

/// Returns how many commands the group has then.
async fn write(host: &Host<Journal>, group: PartitionId, payload: &'static [u8]) -> u64 {
    host.restarts().wait_for(|_| !host.is_loading(group)).await.unwrap();
    let group = host.group(group).unwrap();
    group.watch().wait_for(|status| status.ready).await.unwrap();
    group.propose(Bytes::from_static(payload)).await.unwrap()
}

#[tokio::test]
async fn a_small_replica_serves_while_a_large_one_is_being_loaded() {
    let dir = tempfile::tempdir().unwrap();
    let host = open(dir.path()).await;
    for (group, payload) in [(LARGE, b"large"), (SMALL, b"small")] {
        host.create_group(spec(group)).await.unwrap();
        write(&host, group, payload).await;
    }
    let mut commands = 1;
    while host.group(LARGE).unwrap().checkpoint_bytes() == 0 || commands < 20 {
        commands = write(&host, LARGE, b"large").await;
        pause(50).await;
    }
    host.shutdown().await;
    drop(host);

    LARGE_LOADS_WAIT.store(true, Ordering::Relaxed);
    let served = tokio::time::timeout(Duration::from_secs(30), async {
        let host = open(dir.path()).await;
        let small = write(&host, SMALL, b"more").await;
        let changed =
            host.create_group(spec(LARGE)).await.is_ok() || host.destroy_group(LARGE, ReplicaId(1)).await.is_ok();
        let seen = (small, host.is_loading(LARGE), changed);
        (host, seen)
    })
    .await;
    LARGE_LOADS_WAIT.store(false, Ordering::Relaxed);
    let (host, seen) = served.expect("the small one waits for the large one");
    assert_eq!(seen, (2, true, false));
    assert_eq!(write(&host, LARGE, b"more").await, commands + 1);
    host.shutdown().await;
}
