//! A store that fails stops several jobs on several servers, and is one problem. Faults arrive as text, so the store
//! and the kind of its error are read from that.

use fusefs_cluster_state::ClusterState;
use fusefs_types::{PartitionId, StoreId, cluster::NodeFault};
use std::collections::{BTreeMap, BTreeSet};

/// For each kind of error, the words of `StoreError` and of the jobs' own timeouts.
const ERRORS: [&[&str]; 8] = [
    &[": credential "],
    &["lacks the object"],
    &["no such bucket"],
    &["access refused"],
    &["the store cannot be reached"],
    &["the store is busy"],
    &["the store refused"],
    &["the store did not answer in time", "no response within", "the store has not taken"],
];

fn job(f: &NodeFault) -> Option<&str> {
    Some(f.fault.subject.strip_prefix("job ")?.split_once(" fails")?.0)
}

/// The store of the first store, volume or partition that a text names.
pub(super) fn store_in(s: &ClusterState, text: &str) -> Option<StoreId> {
    let words: Vec<&str> = text.split([' ', ':']).collect();
    words.windows(2).find_map(|pair| match *pair {
        ["store", name] => Some(s.store_by_name(name)?.id),
        ["volume", name] => Some(s.live_volume(name)?.store),
        ["partition", id] => Some(s.volume(s.partition(PartitionId(id.parse().ok()?))?.volume)?.store),
        _ => None,
    })
}

/// A line for each fault that is a problem. Jobs that fail for one error of one store share the line of the first.
pub(super) fn lines(faults: &[NodeFault], store_in: impl Fn(&str) -> Option<StoreId>) -> Vec<String> {
    let cause = |f: &NodeFault| {
        job(f)?;
        let error = ERRORS.iter().position(|all| all.iter().any(|words| f.fault.text.contains(words)))?;
        Some((store_in(&f.fault.text)?, error))
    };
    let (mut places, mut groups) = (BTreeMap::new(), Vec::<Vec<&NodeFault>>::new());
    for f in faults.iter().filter(|f| !f.fault.is_notice()) {
        let place = cause(f).map(|cause| *places.entry(cause).or_insert(groups.len()));
        match place.and_then(|place| groups.get_mut(place)) {
            Some(group) => group.push(f),
            None => groups.push(vec![f]),
        }
    }
    groups.iter().filter_map(|group| line(group)).collect()
}

fn line(group: &[&NodeFault]) -> Option<String> {
    // Only this job says which masters have the wrong keys.
    let first = group.iter().find(|f| job(f) == Some("check-keys")).or(group.first())?;
    let line = first.fault.line(&first.who);
    if group.len() == 1 {
        return Some(line);
    }
    let jobs = Vec::from_iter(BTreeSet::from_iter(group.iter().filter_map(|f| job(f)))).join(", ");
    let servers = BTreeSet::from_iter(group.iter().map(|f| &f.who)).len();
    Some(format!("{line}; on {servers} server(s) this stops: {jobs}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_data_path::StoreError;
    use fusefs_types::problems::{Fault, JOB};

    fn failing(who: &str, job: &str, text: String) -> NodeFault {
        let fault = Fault { key: JOB.into(), subject: format!("job {job} fails"), text, for_ms: 0 };
        NodeFault { who: who.into(), fault }
    }

    #[test]
    fn only_the_same_error_of_the_same_store_shares_a_line() {
        use StoreError::*;
        for error in [NoBucket, Denied, AwaitsKeys, Unreachable, Busy, Refused, TimedOut].map(|kind| kind("x".into())) {
            let faults = [
                failing("master a", "backup", format!("1: {error}")),
                failing("master a", "check-keys", format!("1: {error}")),
                failing("master a", "own-stores", format!("2: {error}")),
                failing("master a", "sweep", "1: panic: a bug".into()),
                failing("metanode b", "pack", format!("1: {error}")),
            ];
            let lines = lines(&faults, |text| text[..1].parse().ok().map(StoreId));
            let shared =
                format!("{}; on 2 server(s) this stops: backup, check-keys, pack", faults[1].fault.line("master a"));
            assert_eq!(lines, [shared, faults[2].fault.line("master a"), faults[3].fault.line("master a")]);
        }
    }
}
