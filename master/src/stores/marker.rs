//! A registered store without its marker may have been emptied, or be on another disk. So only `fusefs store probe`
//! writes the marker of a store with volumes again, and fails when it does.

use fusefs_cluster_state::ClusterState;
use fusefs_data_path::{
    ObjectStore, StoreError,
    object::probe::{self, MARKER},
};
use fusefs_types::{
    Cause, ClusterId, Failure, StoreFault, StoreId,
    cluster::{NodeFault, ProbeCheck, StoreRecord},
    problems::Problem,
};
use std::collections::BTreeSet;

/// Name of the probe's check.
const CHECK: &str = "marker";
const REPLACED: &str = "it was missing, and is written again. Other objects may be lost too: run `fusefs fsck VOLUME` \
                        and `fusefs backup verify`";

pub(crate) fn missing(store: &StoreRecord) -> Failure {
    let name = &store.name;
    let text = format!(
        "store {name} lacks the object {MARKER}, as if it was emptied or is on another disk, where mounts now write; \
         merge its objects back, or go on without them: fusefs store probe {name}"
    );
    Failure::of_store(store.id, StoreFault::MarkerMissing, text)
}

/// The problems of stores whose marker was missing and is back, so that none of the `faults` is about it.
pub(crate) fn returned(s: &ClusterState, unmarked: &BTreeSet<StoreId>, faults: &[NodeFault]) -> Vec<Problem> {
    let causes = BTreeSet::from_iter(faults.iter().filter_map(|f| f.fault.job.as_ref()?.cause));
    let back = unmarked.iter().filter(|id| !causes.contains(&Cause::Store(**id, StoreFault::MarkerMissing)));
    let line = |name| {
        format!(
            "store {name} lacked its marker for a time, so what mounts wrote then may be on another disk; copy that \
             over and run `fusefs fsck`, then end this report: fusefs store probe {name}"
        )
    };
    back.filter_map(|id| s.store(*id)).map(|store| line(&store.name).into()).collect()
}

pub(crate) fn is_missing(checks: &[ProbeCheck]) -> bool {
    checks.iter().any(|check| check.name == CHECK && check.fault == Some(StoreFault::MarkerMissing))
}

/// Whether a probe has found the marker, or written it again.
pub(crate) fn is_there(checks: &[ProbeCheck]) -> bool {
    checks.iter().any(|check| check.name == CHECK && (check.ok || check.fault == Some(StoreFault::MarkerReplaced)))
}

/// Whether the cluster may have objects in the store.
pub(crate) fn is_used(s: &ClusterState, store: StoreId) -> bool {
    s.volumes().any(|v| v.store == store) || s.families().any(|family| family.store == store)
}

/// Fails unless the marker is there and names this cluster.
pub(crate) async fn confirm(objects: &dyn ObjectStore, store: &StoreRecord, cluster: ClusterId) -> Result<(), Failure> {
    let failed = |error: StoreError| error.of(store.id);
    match probe::read_marker(objects).await.map_err(failed)? {
        None => Err(missing(store)),
        Some(owner) if owner == cluster => Ok(()),
        Some(_) => probe::claim_marker(objects, cluster).await.map_err(failed), // for its refusal
    }
}

/// Makes a probe fail that has written the marker again.
pub(crate) fn report_replaced(checks: &mut [ProbeCheck]) {
    for check in checks.iter_mut().filter(|check| check.name == CHECK && check.ok) {
        (check.ok, check.fault) = (false, Some(StoreFault::MarkerReplaced));
        check.detail = REPLACED.into();
    }
}
