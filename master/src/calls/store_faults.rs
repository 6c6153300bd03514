//! A store that fails stops several jobs on several servers, and is one problem.

use fusefs_types::{
    Cause, StoreFault,
    cluster::NodeFault,
    problems::{Problem, Reporter},
};
use std::collections::{BTreeMap, BTreeSet};

fn job(f: &NodeFault) -> Option<&str> {
    Some(&f.fault.job.as_ref()?.name)
}

/// What a fault has in common with those that share its line.
fn shared_cause(f: &NodeFault) -> Option<Cause> {
    let cause = f.fault.job.as_ref()?.cause?;
    matches!(cause, Cause::Store(_, fault) if ![StoreFault::Other, StoreFault::NotOurs].contains(&fault))
        .then_some(cause)
}

/// A problem for each fault that is no notice. Jobs that fail for one error of one store share that of the first.
pub(super) fn problems(faults: &[NodeFault]) -> Vec<Problem> {
    let (mut places, mut groups) = (BTreeMap::new(), Vec::<Vec<&NodeFault>>::new());
    for f in faults.iter().filter(|f| !f.fault.is_notice()) {
        let place = shared_cause(f).map(|cause| *places.entry(cause).or_insert(groups.len()));
        match place.and_then(|place| groups.get_mut(place)) {
            Some(group) => group.push(f),
            None => groups.push(vec![f]),
        }
    }
    groups.iter().filter_map(|group| problem(group)).collect()
}

fn problem(group: &[&NodeFault]) -> Option<Problem> {
    // Only this job says which masters have the wrong keys.
    let first = group.iter().find(|f| job(f) == Some("check-keys")).or(group.first())?;
    let mut text = first.fault.line(&first.who);
    if group.len() > 1 {
        let jobs = Vec::from_iter(BTreeSet::from_iter(group.iter().filter_map(|f| job(f)))).join(", ");
        let servers = BTreeSet::from_iter(group.iter().map(|f| &f.who)).len();
        text = format!("{text}; on {servers} server(s) this stops: {jobs}");
    }
    let subject = match (first.reporter(), job(first)) {
        (Reporter::Metanode(addr), Some(_)) => addr,
        _ => "",
    };
    Some(Problem { key: first.fault.key.clone(), subject: subject.into(), text })
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_data_path::StoreError;
    use fusefs_types::{
        StoreId,
        problems::{FailedJob, Fault, JOB},
    };

    fn failing(who: &str, name: &str, cause: Option<Cause>) -> NodeFault {
        let job = Some(FailedJob { name: name.into(), cause });
        let fault = Fault { key: JOB.into(), subject: name.into(), text: "any words".into(), for_ms: 0, job };
        NodeFault { who: who.into(), fault }
    }

    #[test]
    fn only_the_same_error_of_the_same_store_shares_a_line() {
        use StoreError::*;
        for error in [NoBucket, Denied, AwaitsKeys, Unreachable, Busy, Refused, TimedOut].map(|kind| kind("x".into())) {
            let of = |store| error.of(StoreId(store)).cause;
            let faults = [
                failing("master a", "backup", of(1)),
                failing("master a", "check-keys", of(1)),
                failing("master a", "own-stores", of(2)),
                failing("master a", "sweep", None),
                failing("master a", "audit", Some(Cause::Store(StoreId(1), StoreFault::MarkerMissing))),
                failing("metanode b", "pack", of(1)),
            ];
            let line = |at: usize| faults[at].fault.line("master a");
            let shared = format!("{}; on 2 server(s) this stops: backup, check-keys, pack", line(1));
            let lines = Vec::from_iter(problems(&faults).into_iter().map(|problem| problem.text));
            assert_eq!(lines, [shared, line(2), line(3), line(4)]);
        }
    }
}
