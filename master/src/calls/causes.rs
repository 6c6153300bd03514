//! One cause is one line among the problems, however many volumes or metanodes it affects.

use super::moves::has_replica;
use fusefs_cluster_state::{ClusterState, record::Partition};
use fusefs_types::{
    cluster::{NodeStatus, VolumeState, some_names},
    problems::{LEADERLESS, Problem},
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

/// The words of a line without its subject and its numbers, by which repetitions are found. None: it stands alone.
fn likeness(problem: &Problem) -> Option<Vec<&str>> {
    let Problem { key, subject, text } = problem;
    let is_figure = |word: &str| {
        let word = word.trim_matches(|c: char| c.is_ascii_punctuation());
        word == subject || ["s", "min", "h"].contains(&word) || word.bytes().all(|b| b.is_ascii_digit())
    };
    // The verdict names each volume that has such a problem.
    let apart = (key == LEADERLESS).then_some(subject.as_str());
    let words = text.split(' ').filter(|word| word.trim_end_matches(':') != subject && !is_figure(word));
    (!subject.is_empty()).then(|| words.chain(apart).collect())
}

/// Keeps the first of the problems that are alike, and adds to its line whom else it affects.
pub(super) fn merged(problems: &[Problem]) -> Vec<Problem> {
    let (mut places, mut lines) = (BTreeMap::new(), Vec::<(&Problem, Vec<&str>)>::new());
    for problem in problems {
        match likeness(problem).map(|words| *places.entry(words).or_insert(lines.len())) {
            Some(place) if place < lines.len() => lines[place].1.push(&problem.subject),
            _ => lines.push((problem, Vec::new())),
        }
    }
    let whole = |(first, mut others): (&Problem, Vec<&str>)| {
        let (mut first, count) = (first.clone(), others.len());
        others.dedup();
        if count > 0 {
            first.text = format!("{}; {count} more like it, in {}", first.text, some_names(&others));
        }
        first
    };
    lines.into_iter().map(whole).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_merge_if_only_volumes_and_figures_differ() {
        let late = |n| Problem::of_volume("", &format!("v{n}"), format!(" has had no backup for {n} s: denied"));
        let apart = [
            Problem::of_volume("", "a", ": replica 1 on metanode 10.0.0.1:7001 stopped: full"),
            Problem::of_volume("", "a", ": replica 5 on metanode 10.0.0.2:7001 stopped: full"),
            Problem::of_volume(LEADERLESS, "a", ": partition 1 has no leader"),
            Problem::of_volume(LEADERLESS, "b", ": partition 2 has no leader"),
            "metanode a:1 has been unresponsive for 5 s".to_owned().into(),
            "metanode b:1 has been unresponsive for 5 s".to_owned().into(),
        ];
        let lines = merged(&Vec::from_iter((0..200).map(late).chain(apart.clone())));
        assert!(lines[0].text.ends_with("for 0 s: denied; 199 more like it, in v1, v2, v3 and 196 more"), "{lines:?}");
        assert_eq!(lines[1..], apart);
    }
}
