//! A registered store without its marker may have been emptied, or be on another disk. So only `fusefs store probe`
//! writes the marker of a store with volumes again, and fails when it does.

use fusefs_cluster_state::ClusterState;
use fusefs_data_path::{
    ObjectStore, StoreError,
    object::probe::{self, MARKER},
};
use fusefs_types::{ClusterId, StoreId, cluster::ProbeCheck};
use std::collections::BTreeSet;

/// Name of the probe's check.
const CHECK: &str = "marker";
const LACKS: &str = "lacks the object";
const REPLACED: &str = "it was missing, and is written again. Other objects may be lost too: run `fusefs fsck VOLUME` \
                        and `fusefs backup verify`";

pub(crate) fn missing(store: &str) -> String {
    format!(
        "store {store} {LACKS} {MARKER}, as if it was emptied or is on another disk, where mounts now write; merge \
         its objects back, or go on without them: fusefs store probe {store}"
    )
}

/// Whether an error says that.
pub(crate) fn is_missed_in(text: &str) -> bool {
    text.contains(LACKS)
}

/// The problems of stores whose marker was missing and is back. `others`: the other problems.
pub(crate) fn returned(s: &ClusterState, unmarked: &BTreeSet<StoreId>, others: &[String]) -> Vec<String> {
    let names = unmarked.iter().filter_map(|id| Some(&s.store(*id)?.name));
    let back = names.filter(|name| !others.iter().any(|line| line.contains(&format!("store {name} {LACKS}"))));
    let line = |name| {
        format!(
            "store {name} lacked its marker for a time, so what mounts wrote then may be on another disk; copy that \
             over and run `fusefs fsck`, then end this report: fusefs store probe {name}"
        )
    };
    back.map(line).collect()
}

pub(crate) fn is_missing(checks: &[ProbeCheck]) -> bool {
    checks.iter().any(|check| check.name == CHECK && is_missed_in(&check.detail))
}

/// Whether a probe has found the marker, or written it again.
pub(crate) fn is_there(checks: &[ProbeCheck]) -> bool {
    checks.iter().any(|check| check.name == CHECK && (check.ok || check.detail == REPLACED))
}

/// Whether the cluster may have objects in the store.
pub(crate) fn is_used(s: &ClusterState, store: StoreId) -> bool {
    s.volumes().any(|v| v.store == store) || s.families().any(|family| family.store == store)
}

/// Fails unless the marker is there and names this cluster.
pub(crate) async fn confirm(objects: &dyn ObjectStore, store: &str, cluster: ClusterId) -> Result<(), StoreError> {
    match probe::read_marker(objects).await? {
        None => Err(StoreError::Config(missing(store))),
        Some(owner) if owner == cluster => Ok(()),
        Some(_) => probe::claim_marker(objects, cluster).await, // for its refusal
    }
}

/// Makes a probe fail that has written the marker again.
pub(crate) fn report_replaced(checks: &mut [ProbeCheck]) {
    for check in checks.iter_mut().filter(|check| check.name == CHECK && check.ok) {
        check.ok = false;
        check.detail = REPLACED.into();
    }
}
