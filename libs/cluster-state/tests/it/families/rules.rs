//! Single rules of restore points: levels, aging and recovery.

use crate::fixture::{VOLUME, cluster, log};
use fusefs_cluster_state::{
    ClusterCommand, ClusterOutcome, ClusterState,
    command::{
        StartMove,
        backup::{BackupCommand, FamilyTime, FinishPoint},
    },
    record::MoveReason,
};
use fusefs_types::{
    FsError, Hlc, NodeId, PartitionId, ReplicaId,
    backup::{BackupSchedule, ChainId, PartitionImage},
};

const P: PartitionId = PartitionId(1);
const HOUR_MS: u64 = 3_600_000;
const DAILY: BackupSchedule = BackupSchedule { every_ms: 60_000, keep_ms: 24 * HOUR_MS };

fn state() -> ClusterState {
    let mut s = cluster(3, 1, 3);
    log(&mut s, ClusterCommand::SetLevel(9));
    s
}

/// Opens a point, and returns the command that finishes it. Its stamp is its number.
fn begin(s: &mut ClusterState, clock_ms: u64, at_ns: u64) -> ClusterCommand {
    let ClusterOutcome::Generation(point) = log(s, ClusterCommand::Backup(BackupCommand::Begin(VOLUME))) else {
        panic!("no number")
    };
    let chain = ChainId { point, ..ChainId::default() };
    let images = vec![PartitionImage { partition: P, stamp: Hlc(point), chain, ..PartitionImage::default() }];
    let time = FamilyTime { clock_ms, default: DAILY };
    ClusterCommand::Backup(BackupCommand::Finish(FinishPoint { volume: VOLUME, point, images, bytes: 0, at_ns, time }))
}

fn kept(s: &ClusterState) -> Vec<u64> {
    s.branch_of(VOLUME).unwrap().1.kept().map(|(number, _)| number).collect()
}

#[test]
fn backups_age_by_measured_time_and_not_by_wall_clocks() {
    let mut s = state();
    for hour in 0..=40 {
        let finish = begin(&mut s, hour * HOUR_MS, if hour % 2 == 0 { 1 } else { u64::MAX });
        log(&mut s, finish);
    }
    let hours: Vec<u64> = kept(&s).iter().map(|number| number - 1).collect();
    assert_eq!(hours, [18, 24, 30, 36, 38, 39, 40]);
    let late = (s.families().next().unwrap().id, FamilyTime { clock_ms: 1000 * HOUR_MS, default: DAILY });
    log(&mut s, ClusterCommand::Backup(BackupCommand::Age(late)));
    assert_eq!(kept(&s), [41], "the newest never expires");
}

/// Checks: PROTOCOL 93.
#[test]
fn a_recovery_aborts_the_open_point_and_keeps_all_objects_of_earlier_ones() {
    let mut s = state();
    let finish = begin(&mut s, 0, 1);
    log(&mut s, finish);
    let finish = begin(&mut s, 1, 1);
    assert_eq!(s.permit(P).unwrap().needs.floor, Hlc(0));
    let start = StartMove { partition: P, old: ReplicaId(2), to: NodeId(2), why: MoveReason::Recovery, at_ns: 9 };
    log(&mut s, ClusterCommand::StartMove(start));
    assert_eq!(s.apply(&finish).unwrap_err().error, FsError::Conflict);
    assert_eq!((kept(&s), s.permit(P).unwrap().needs.floor), (vec![1], Hlc(1)));
}
