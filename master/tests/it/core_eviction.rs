//! When the masters evict a session of a volume without a setting.

use crate::fake::{Rig, quick_settings};
use fusefs_cluster_state::{ClusterState, level::LEVEL};
use fusefs_master::MasterSettings;
use fusefs_types::{
    MountId,
    cluster::{
        MasterCall,
        eviction::{BlockerReport, Contended},
    },
    limits::SESSION_TTL_MS,
};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// What happens in one second.
#[derive(Clone, Copy, Default)]
struct Second {
    renews: bool,
    is_vouched: bool,
    blocks: bool,
    misses_recall: bool,
    is_outdated: bool,
}

const BLOCKS: Second =
    Second { renews: false, is_vouched: false, blocks: true, misses_recall: true, is_outdated: false };

/// The tens of seconds after which a delegate is evicted, if within 700 s. Its metanode has this `spared_ms`.
async fn evicted(spared_ms: u64, script: impl Fn(u64) -> Second) -> Option<u64> {
    let settings = MasterSettings { session_ttl_ms: SESSION_TTL_MS, ..quick_settings() };
    let rig = Rig::start(&["a"], settings, None).await;
    rig.until("the newest level", |r| r.view(ClusterState::level) == LEVEL).await;
    rig.store("st").await;
    rig.volume("vol").await;
    let grant = rig.session("vol", 1).await;
    let (session, begun) = (grant.session, Instant::now());
    for second in 0..700 {
        sleep_until(begun + Duration::from_secs(second)).await;
        if rig.view(|s| s.has_expired(session)) {
            return Some(second / 10);
        }
        let now = script(second);
        if now.renews {
            rig.ok(MasterCall::RenewSession(session, grant.token, Vec::new())).await;
        }
        if now.is_vouched {
            rig.ok(MasterCall::Vouch(MountId(1), 0)).await;
        }
        let report = BlockerReport {
            blockers: Vec::from_iter(now.blocks.then_some((session, Contended::Directory))),
            unreachable: Vec::from_iter(now.misses_recall.then_some(session)),
            outdated: Vec::from_iter(now.is_outdated.then_some(session)),
            spared_ms,
        };
        rig.ok(MasterCall::ReportBlockers(report)).await;
    }
    None
}

/// Checks: SEMANTICS eviction.
#[tokio::test(start_paused = true)]
async fn a_silent_machine_is_evicted_within_70_s_and_only_if_it_blocks_others() {
    assert_eq!(evicted(0, |_| BLOCKS).await, Some(6));
    assert_eq!(evicted(0, |_| Second::default()).await, None);
}

/// Checks: SEMANTICS eviction.
#[tokio::test(start_paused = true)]
async fn a_stopped_client_on_a_living_machine_is_spared_for_the_delegation_timeout() {
    let stopped = Second { is_vouched: true, ..BLOCKS };
    assert_eq!(evicted(0, |_| stopped).await, Some(60));
    assert_eq!(evicted(200_000, |_| stopped).await, Some(20));
    assert_eq!(evicted(10_000, |_| stopped).await, Some(6));
    let returns = |second| match second {
        ..300 => stopped,
        300..310 => Second { renews: true, ..BLOCKS },
        _ => Second { renews: true, ..Second::default() },
    };
    assert_eq!(evicted(0, returns).await, None, "the recall that it has missed meanwhile does not count");
}

/// Checks: PROTOCOL 65.
#[tokio::test(start_paused = true)]
async fn a_living_delegate_is_evicted_if_it_misses_a_recall_or_is_outdated() {
    let living = Second { renews: true, ..BLOCKS };
    assert_eq!(evicted(0, |_| living).await, Some(6));
    assert_eq!(evicted(0, |_| Second { misses_recall: false, ..living }).await, None);
    assert_eq!(evicted(0, |_| Second { renews: true, is_outdated: true, ..Second::default() }).await, Some(0));
}
