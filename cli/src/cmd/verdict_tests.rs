//! Tests of the first line of `fusefs status` (`libs/types/src/cluster/verdict.rs`).

use super::golden_tests::sample_cluster;
use fusefs_types::{
    cluster::{ClusterInfo, Condition, MoveStatus, VolumeRecord, VolumeRemoval},
    problems::{LEADERLESS, Problem},
};

fn sentence(info: &ClusterInfo) -> String {
    info.verdict().sentence
}

/// A cluster in which nothing happens, with these volumes: replicas, and how many of them are missing.
fn cluster(volumes: &[(&str, u32, u32)]) -> ClusterInfo {
    let mut info = sample_cluster();
    let record = info.volumes.remove(0);
    let volume = |(name, replicas, missing): &(&str, u32, u32)| VolumeRecord {
        name: (*name).to_owned(),
        replicas: *replicas,
        missing: *missing,
        ..record.clone()
    };
    info.volumes = volumes.iter().map(volume).collect();
    (info.problems, info.faults, info.removals, info.moves) = (vec![], vec![], vec![], vec![]);
    info
}

#[test]
fn the_worst_volume_decides_whether_the_data_is_safe() {
    let says = |volumes: &[(&str, u32, u32)], text: &str| assert_eq!(sentence(&cluster(volumes)), text);
    says(&[], "All is well, and there is no volume yet.");
    says(&[("a", 3, 0), ("b", 5, 0)], "Data is safe: all replicas are up.");
    let one = "All is well, but a lost disk would lose data: there is only one replica of b.";
    says(&[("a", 3, 0), ("b", 1, 0)], one);
    let weaker =
        "Data is safe, with fewer replicas than it should have in a, b, c and 1 more; no rebuild has begun yet.";
    says(&[("a", 3, 1), ("b", 5, 2), ("c", 3, 1), ("d", 3, 1), ("e", 3, 0)], weaker);
    let stopped = "I/O is blocked in b, c: start the metanodes that are DOWN.";
    says(&[("a", 3, 1), ("b", 3, 2), ("c", 2, 1), ("d", 1, 0)], stopped);
    let mut info = cluster(&[("a", 3, 0)]);
    info.problems = vec!["client host: it waits".to_owned().into(), "its disk is slow".to_owned().into()];
    assert_eq!(sentence(&info), "All replicas are up, but not all is well (problems: 2).");

    let is = |volumes: &[(&str, u32, u32)]| cluster(volumes).verdict().condition;
    assert_eq!([is(&[]), is(&[("a", 3, 0)])], [Condition::Well; 2]);
    assert_eq!([is(&[("a", 1, 0)]), is(&[("a", 3, 1)])], [Condition::Weaker; 2]);
    assert_eq!(is(&[("a", 3, 2)]), Condition::Waiting);
}

#[test]
fn that_files_wait_is_said_before_all_else() {
    let mut info = cluster(&[("a", 3, 1), ("ab", 3, 0)]);
    info.faults = sample_cluster().faults;
    info.problems = vec!["client host: partition 4: it waits (for 8 s)".to_owned().into()];
    assert_eq!(sentence(&info), "Applications wait (problems: 1).");
    info.problems.push(Problem::of_volume(LEADERLESS, "ab", ": any words"));
    assert_eq!(sentence(&info), "I/O is blocked in ab: a partition has no leader.");
}

#[test]
fn what_happens_is_said_with_the_time_left() {
    let mut info = cluster(&[("a", 3, 1)]);
    info.nodes[0].replicas = 20; // it is being drained
    let from = info.nodes[0].record.addr.clone();
    let one = |left_s| MoveStatus { from: from.clone(), left_s, ..MoveStatus::default() };
    info.moves = vec![one(0)];
    let begin = "Data is safe, with fewer replicas than it should have in a; ";
    let says = |info: &ClusterInfo, text: &str| assert_eq!(sentence(info), format!("{begin}{text}"));
    says(&info, "1 replica is being rebuilt or moved, for a time that is not known yet, and 19 more will follow.");
    info.moves = vec![one(0), one(240), one(10)];
    info.nodes[0].replicas = 3;
    says(&info, "3 replicas are being rebuilt or moved, for about 4 min.");
    let mut info = cluster(&[("a", 3, 0)]);
    info.removals = vec![VolumeRemoval { volume: info.volumes[0].id, name: "b".into(), objects: 9, removed: 1 }];
    let removes = "Data is safe: all replicas are up; the objects of deleted volumes are being removed (1).";
    assert_eq!(sentence(&info), removes);
}
