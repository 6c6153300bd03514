//! One cause is one line among the problems, however many volumes or metanodes it affects.

use super::moves::has_replica;
use fusefs_cluster_state::{ClusterState, record::Partition};
use fusefs_types::{
    cluster::{NodeStatus, VolumeState, some_names},
    problems::FILES_WAIT,
};
use std::collections::{BTreeMap, BTreeSet};

/// The end of a silent metanode's line: which volumes miss it, and what their worst partition has left.
pub(super) fn weakened(s: &ClusterState, nodes: &[NodeStatus], silent: &NodeStatus) -> String {
    let alive: BTreeSet<_> = nodes.iter().filter(|n| n.alive).map(|n| n.record.id).collect();
    let left = |p: &Partition| (p.members.iter().filter(|(_, node)| alive.contains(node)).count(), p.members.len());
    let mut volumes: BTreeMap<(usize, usize), Vec<&str>> = BTreeMap::new();
    for v in s.volumes().filter(|v| v.state == VolumeState::Ready) {
        let on_it = v.partitions.iter().filter_map(|p| s.partition(*p)).filter(|p| has_replica(p, silent.record.id));
        if let Some(worst) = on_it.map(left).min() {
            volumes.entry(worst).or_default().push(&v.spec.name);
        }
    }
    volumes.values_mut().for_each(|names| names.sort_unstable());
    volumes.iter().map(|((up, of), names)| format!(". Down to {up} of {of} replicas: {}", some_names(names))).collect()
}

/// Whom a line is about, and its words without names and numbers. None: it always stands alone.
fn cause(line: &str) -> Option<(&str, Vec<&str>)> {
    let (kind, rest) = line.split_once(' ')?;
    let (name, text) = rest.split_once(' ')?;
    let name = name.trim_end_matches(':');
    let is_figure = |word: &str| {
        let word = word.trim_matches(|c: char| c.is_ascii_punctuation());
        word == name || ["s", "min", "h"].contains(&word) || word.bytes().all(|b| b.is_ascii_digit())
    };
    // The verdict names each volume that has such a line.
    let apart = text.contains(FILES_WAIT).then_some(name);
    (kind == "volume" || kind == "metanode" && text.starts_with("job "))
        .then(|| (name, text.split(' ').filter(|word| !is_figure(word)).chain(apart).collect()))
}

/// Keeps the first line of each cause, and adds to it whom else that affects.
pub(super) fn merged(problems: Vec<String>) -> Vec<String> {
    let (mut places, mut lines) = (BTreeMap::new(), Vec::<(&String, Vec<&str>)>::new());
    for line in &problems {
        match cause(line).map(|(name, words)| (name, *places.entry(words).or_insert(lines.len()))) {
            Some((name, place)) if place < lines.len() => lines[place].1.push(name),
            _ => lines.push((line, Vec::new())),
        }
    }
    let whole = |(line, mut others): (&String, Vec<&str>)| {
        let count = others.len();
        others.dedup();
        if count == 0 { line.clone() } else { format!("{line}; {count} more like it, in {}", some_names(&others)) }
    };
    lines.into_iter().map(whole).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_merge_if_only_volumes_and_figures_differ() {
        let late = (0..200).map(|n| format!("volume v{n} has had changes without a backup for {n} s: denied"));
        let apart = [
            "volume a: partition 1 has 2 of 3 replicas: replica 1 on metanode 10.0.0.1:7001 stopped: full",
            "volume a: partition 2 has 2 of 3 replicas: replica 5 on metanode 10.0.0.2:7001 stopped: full",
            "metanode a:1 has been unresponsive for 5 s",
            "metanode b:1 has been unresponsive for 5 s",
        ];
        let lines = merged(late.chain(apart.map(String::from)).collect());
        assert!(lines[0].ends_with("for 0 s: denied; 199 more like it, in v1, v2, v3 and 196 more"), "{lines:?}");
        assert_eq!(lines[1..], apart);
    }
}
