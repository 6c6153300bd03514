//! Commands of moves, by example.

use crate::fixture::{VOLUME, cluster, log, node};
use fusefs_cluster_state::{
    ClusterCommand, ClusterOutcome, ClusterState, LEVEL, Reject, SnapshotError,
    command::{AbandonMove, DeleteVolume, FinishMove, StartMove},
    record::{Doomed, Move, MoveReason},
};
use fusefs_types::{
    FsError, NodeId, PartitionId, ReplicaId, VolumeId,
    cluster::{Duty, NodeRecord, REPLICAS_LABEL},
};

const P: PartitionId = PartitionId(1);

fn start(s: &mut ClusterState, old: u64, to: u128) -> Result<Move, Reject> {
    let start = StartMove { partition: P, old: ReplicaId(old), to: NodeId(to), why: MoveReason::Asked, at_ns: 9 };
    match s.apply(&ClusterCommand::StartMove(start))? {
        ClusterOutcome::Move(m) => Ok(m),
        other => panic!("{other:?}"),
    }
}

fn refused(s: &mut ClusterState, old: u64, to: u128) -> FsError {
    let before = s.clone();
    let refusal = start(s, old, to).unwrap_err();
    assert_eq!(*s, before);
    refusal.error
}

fn finish(old: u64, new: u64) -> ClusterCommand {
    let (old, new) = (ReplicaId(old), ReplicaId(new));
    ClusterCommand::FinishMove(FinishMove { partition: P, old, new, redundancy: "as moved".into() })
}

fn abandon(old: u64, new: u64) -> ClusterCommand {
    ClusterCommand::AbandonMove(AbandonMove { partition: P, old: ReplicaId(old), new: ReplicaId(new) })
}

fn members(s: &ClusterState) -> Vec<u64> {
    s.partition(P).unwrap().members.iter().map(|(replica, _)| replica.0).collect()
}

fn doomed(s: &ClusterState) -> Vec<(u64, u128)> {
    s.doomed().map(|(replica, Doomed { node, .. })| (replica.0, node.0)).collect()
}

#[test]
fn a_move_gives_a_number_that_is_new_and_then_a_newer_map() {
    let mut s = cluster(5, 1, 3);
    let before = s.map(VOLUME, |_| None).unwrap();
    let m = start(&mut s, 1, 4).unwrap();
    let (old, new) = (ReplicaId(1), ReplicaId(4));
    assert_eq!(m, Move { partition: P, old, new, to: NodeId(4), why: MoveReason::Asked, since_ns: 9 });
    assert_eq!(start(&mut s, 1, 4), Ok(m), "the same request is the same move");
    assert_eq!(refused(&mut s, 2, 5), FsError::Conflict, "one at a time");
    let p = s.partition(P).unwrap();
    assert_eq!((s.members(p).len(), s.members_now(p).len()), (3, 4));
    assert!(s.knows_replica(P, new));
    assert_eq!(s.map(VOLUME, |_| None).unwrap(), before, "clients do not ask a replica that only joins");

    assert_eq!(s.apply(&finish(1, 9)).unwrap_err().error, FsError::Conflict);
    log(&mut s, finish(1, 4));
    log(&mut s, finish(1, 4));
    assert_eq!((members(&s), doomed(&s)), (vec![4, 2, 3], vec![(1, 1)]));
    assert_eq!((s.moves().count(), s.map(VOLUME, |_| None).unwrap().generation), (0, before.generation + 1));
    assert_eq!(s.volume(VOLUME).unwrap().redundancy, "as moved");
}

#[test]
fn a_metanode_that_still_has_an_old_replica_gets_no_new_one() {
    let mut s = cluster(5, 1, 3);
    start(&mut s, 1, 4).unwrap();
    log(&mut s, finish(1, 4));
    assert_eq!(refused(&mut s, 2, 1), FsError::Conflict);
    log(&mut s, ClusterCommand::ReplicasDestroyed(vec![ReplicaId(1)]));
    assert_eq!(start(&mut s, 2, 1).unwrap().new, ReplicaId(5), "no number comes back");
}

#[test]
fn moves_that_make_no_sense_are_refused() {
    let mut s = cluster(9, 1, 3);
    log(&mut s, ClusterCommand::SetDuty((NodeId(5), Some(Duty::Drained))));
    for (old, to, why) in [
        (0, 0, FsError::Invalid),
        (9, 4, FsError::NotFound),
        (1, 99, FsError::NotFound),
        (1, 2, FsError::Exists),
        (1, 5, FsError::Invalid),
    ] {
        assert_eq!(refused(&mut s, old, to), why, "{old} -> {to}");
    }
    for (old, left) in [(1, 2), (2, 1)] {
        start(&mut s, old, 0).unwrap();
        log(&mut s, finish(old, 0));
        assert_eq!((members(&s).len(), s.volume(VOLUME).unwrap().replicas), (left, left as u32));
    }
    assert_eq!(refused(&mut s, 3, 0), FsError::Invalid, "the last replica stays");
}

#[test]
fn an_abandoned_replica_is_destroyed_and_the_map_stays() {
    let mut s = cluster(5, 1, 3);
    let before = s.map(VOLUME, |_| None);
    start(&mut s, 1, 4).unwrap();
    assert_eq!(s.apply(&abandon(1, 9)).unwrap_err().error, FsError::Conflict);
    log(&mut s, abandon(1, 4));
    log(&mut s, abandon(1, 4));
    assert_eq!((s.map(VOLUME, |_| None), doomed(&s), s.moves().count()), (before, vec![(4, 4)], 0));
    assert_eq!(refused(&mut s, 1, 4), FsError::Conflict);
}

#[test]
fn a_late_end_of_one_move_does_not_end_the_next_one() {
    let mut s = cluster(3, 1, 3);
    start(&mut s, 1, 0).unwrap();
    log(&mut s, abandon(1, 0));
    let next = start(&mut s, 2, 0).unwrap();
    assert_eq!(s.apply(&abandon(1, 0)).unwrap_err().error, FsError::Conflict);
    assert_eq!(s.moves().collect::<Vec<_>>(), [&next]);
}

#[test]
fn a_deleted_volume_takes_its_move_along() {
    let mut s = cluster(5, 1, 3);
    start(&mut s, 1, 4).unwrap();
    log(&mut s, ClusterCommand::SetReplicas((VOLUME, 5)));
    log(&mut s, ClusterCommand::DeleteVolume(DeleteVolume { name: "vol".into(), force: true, at_ns: 3 }));
    log(&mut s, ClusterCommand::VolumeGone(VOLUME));
    assert_eq!((doomed(&s), s.moves().count()), (vec![(1, 1), (2, 2), (3, 3), (4, 4)], 0));
    let wish = ClusterCommand::SetReplicas((VOLUME, 2));
    assert_eq!(s.apply(&wish).unwrap_err().error, FsError::NotFound);
}

#[test]
fn a_metanode_is_forgotten_when_nothing_needs_it() {
    let mut s = cluster(5, 1, 3);
    let remove = |id| ClusterCommand::RemoveNode(NodeId(id));
    start(&mut s, 1, 4).unwrap();
    for id in [1, 4] {
        assert_eq!(s.apply(&remove(id)).unwrap_err().error, FsError::InUse);
    }
    log(&mut s, finish(1, 4));
    // It was to leave when the leading master looked, and an operator has taken it back since.
    log(&mut s, ClusterCommand::SetLevel(LEVEL));
    for duty in [Some(Duty::Drained), None] {
        log(&mut s, ClusterCommand::SetDuty((NodeId(1), duty)));
        assert_eq!(s.apply(&remove(1)).unwrap_err().error, FsError::Conflict);
    }
    log(&mut s, ClusterCommand::SetDuty((NodeId(1), Some(Duty::Leaving))));
    log(&mut s, remove(1));
    log(&mut s, remove(1));
    assert_eq!((s.node(NodeId(1)), s.duty(NodeId(1)), doomed(&s)), (None, None, vec![]));
    // It was on its way back, at another address, and its old replica has no tombstone any more.
    let back = |id| ClusterCommand::UpdateNode(NodeRecord { addr: "new:7000".into(), ..node(id) });
    assert_eq!((s.apply(&back(1)).unwrap_err().error, s.node(NodeId(1))), (FsError::NotFound, None));
    log(&mut s, back(2));
    assert_eq!(s.node(NodeId(2)).unwrap().addr, "new:7000");
}

#[test]
fn a_volume_should_have_the_replicas_that_were_wished_or_promised_or_it_was_made_with() {
    let mut s = cluster(3, 1, 1);
    let wish = |s: &ClusterState| s.wish(s.volume(VOLUME).unwrap());
    assert_eq!(wish(&s), 1);
    let mut v = s.volume(VOLUME).unwrap().clone();
    for (label, replicas) in [("3", 3), ("0", 1), ("8", 1), ("many", 1)] {
        v.spec.labels = vec![(REPLICAS_LABEL.into(), label.into())];
        assert_eq!(s.wish(&v), replicas, "{label}");
    }
    log(&mut s, ClusterCommand::SetReplicas((VOLUME, 5)));
    assert_eq!((wish(&s), s.wish(&v)), (5, 5));
    for (volume, replicas, why) in [(1, 0, FsError::Invalid), (1, 8, FsError::Invalid), (9, 3, FsError::NotFound)] {
        let refused = s.apply(&ClusterCommand::SetReplicas((VolumeId(volume), replicas)));
        assert_eq!(refused.unwrap_err().error, why);
    }
}

#[test]
fn levels_never_fall() {
    let mut s = ClusterState::new();
    log(&mut s, ClusterCommand::SetLevel(LEVEL));
    log(&mut s, ClusterCommand::SetLevel(1));
    assert_eq!(s.level(), LEVEL);
    let newer = ClusterCommand::SetLevel(LEVEL + 1).encode();
    assert!(ClusterCommand::decode(&newer).is_err(), "commands that are not known may follow");
}

fn written(s: &ClusterState) -> Vec<u8> {
    let mut bytes = Vec::new();
    s.write_to(&mut bytes).unwrap();
    bytes
}

/// A change here is a new version, not an edit.
#[test]
fn the_formats_of_moves_are_pinned() {
    let (partition, old, to) = (PartitionId(1), ReplicaId(2), NodeId(3));
    let start = ClusterCommand::StartMove(StartMove { partition, old, to, why: MoveReason::Raise, at_ns: 4 });
    let mut want = vec![1, 61];
    want.extend(1u64.to_le_bytes());
    want.extend(2u64.to_le_bytes());
    want.extend(3u128.to_le_bytes());
    want.push(3);
    want.extend(4u64.to_le_bytes());
    assert_eq!(start.encode(), want);

    let mut s = ClusterState::new();
    log(&mut s, ClusterCommand::RegisterNode(node(1)));
    log(&mut s, ClusterCommand::SetLevel(fusefs_cluster_state::level::FLOOR));
    log(&mut s, ClusterCommand::SetDuty((NodeId(1), Some(Duty::Leaving))));
    let snapshot = written(&s);
    let mut want = fusefs_cluster_state::level::FLOOR.to_le_bytes().to_vec();
    want.extend([0, 0, 0, 0]); // no moves
    want.extend([1, 0, 0, 0]); // duties
    want.extend(1u128.to_le_bytes());
    want.push(2);
    want.extend([0, 0, 0, 0]); // no wishes
    let level = snapshot.windows(want.len()).position(|bytes| bytes == want).unwrap();
    assert_eq!(ClusterState::read_from(&mut &snapshot[..]).unwrap(), s);

    let mut newer = snapshot[..snapshot.len() - 4].to_vec();
    newer[level] = LEVEL as u8 + 1;
    let crc = crc32c::crc32c(&newer);
    newer.extend_from_slice(&crc.to_le_bytes());
    assert!(matches!(ClusterState::read_from(&mut &newer[..]), Err(SnapshotError::LevelUnknown(l)) if l == LEVEL + 1));
}

#[test]
fn the_formats_of_zones_are_pinned() {
    let zone = |name: &str| ClusterCommand::SetZone((NodeId(1), name.into()));
    let mut want = vec![1, 68];
    want.extend(1u128.to_le_bytes());
    want.extend([2, 0, 0, 0, b'a', b'b']);
    assert_eq!(zone("ab").encode(), want);
    let (partition, old, to) = (PartitionId(1), ReplicaId(2), NodeId(3));
    let start = |why| ClusterCommand::StartMove(StartMove { partition, old, to, why, at_ns: 4 });
    let reasons = [MoveReason::Asked, MoveReason::Apart, MoveReason::Balance].map(start);
    assert_eq!(reasons.map(|c| c.encode()[2 + 8 + 8 + 16]), [5, 6, 7]);

    let mut s = ClusterState::new();
    log(&mut s, ClusterCommand::RegisterNode(node(1)));
    log(&mut s, zone("ab"));
    let (snapshot, want) = (written(&s), [&[1, 0, 0, 0][..], &want[2..]].concat());
    assert!(snapshot.windows(want.len()).any(|bytes| bytes == want));
    assert_eq!(ClusterState::read_from(&mut &snapshot[..]).unwrap(), s);
    log(&mut s, zone(""));
    assert_eq!((s.zone(NodeId(1)), s.is_zoned()), ("", false));
    assert_eq!(s.apply(&zone(&"z".repeat(254))).unwrap_err().error, FsError::Invalid);
}
