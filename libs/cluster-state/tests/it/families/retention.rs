//! Which backups stay. The oracle knows all that were ever made.

use crate::fixture::{VOLUME, cluster, log};
use fusefs_cluster_state::{
    ClusterCommand, ClusterOutcome, ClusterState, LEVEL,
    command::DeleteVolume,
    command::backup::{BackupCommand, FamilyTime, FinishPoint, ReviveVolume},
    family::Family,
    history::Behaviour::GradualRetention,
};
use fusefs_types::{
    Hlc, NodeId, StoreId, VolumeId,
    backup::{BackupSchedule, ChainId, PartitionImage},
    limits,
};

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
const DAILY: BackupSchedule = BackupSchedule { every_ms: MINUTE, keep_ms: DAY };

/// A volume, and what the leading master does for it.
struct Timeline {
    s: ClusterState,
    volume: VolumeId,
    time: FamilyTime,
    /// Times of all backups.
    made: Vec<u64>,
    /// The clock has been so far. A failover or a restore sets it back.
    latest_ms: u64,
}

impl Timeline {
    fn new(level: u32, partitions: u32, default: BackupSchedule) -> Timeline {
        let mut s = cluster(1, partitions, 1);
        log(&mut s, ClusterCommand::SetLevel(level));
        let mut t =
            Timeline { s, volume: VOLUME, time: FamilyTime { clock_ms: 7, default }, made: vec![], latest_ms: 0 };
        t.back_up();
        t
    }

    fn send(&mut self, command: BackupCommand) -> ClusterOutcome {
        log(&mut self.s, ClusterCommand::Backup(command))
    }

    fn family(&self) -> &Family {
        self.s.branch_of(self.volume).unwrap().0
    }

    fn kept(&self) -> Vec<u64> {
        self.s.branch_of(self.volume).unwrap().1.kept().filter(|(_, p)| p.is_backup).map(|(_, p)| p.made_ms).collect()
    }

    fn is_due(&self) -> bool {
        self.family().has_expired_at_level(self.s.level(), self.time.default, self.time.clock_ms)
    }

    fn back_up(&mut self) {
        let (volume, time) = (self.volume, self.time);
        let ClusterOutcome::Generation(point) = self.send(BackupCommand::Begin(volume)) else { panic!("no number") };
        let chain = ChainId { point, generation: self.family().generation, ..ChainId::default() };
        let image = |partition| PartitionImage { partition, stamp: Hlc(point), chain, ..PartitionImage::default() };
        let images = self.s.volume(volume).unwrap().partitions.iter().copied().map(image).collect();
        self.send(BackupCommand::Finish(FinishPoint { volume, point, images, bytes: 0, at_ns: 1, time }));
        self.send(BackupCommand::Published((self.family().id, self.family().sequence)));
        self.made.push(time.clock_ms);
    }

    fn idle(&mut self, ms: u64) {
        self.time.clock_ms += ms;
        self.latest_ms = self.latest_ms.max(self.time.clock_ms);
        if self.is_due() || (self.family().is_aging() && self.time.clock_ms >= self.family().clock_ms + 10 * MINUTE) {
            self.send(BackupCommand::Age((self.family().id, self.time)));
        }
        assert!(!self.is_due(), "the master would log `Age` without end");
    }

    fn work(&mut self, backups: u64) {
        for _ in 0..backups {
            self.idle(self.time.default.every_ms);
            self.back_up();
        }
    }

    fn fail_over(&mut self) {
        self.time.clock_ms = self.family().clock_ms;
    }

    /// Continues on a new cluster, from the catalog.
    fn restore(&mut self, level: u32) {
        let old = self.family().clone();
        self.s = cluster(1, 1, 1);
        log(&mut self.s, ClusterCommand::SetLevel(level));
        log(&mut self.s, ClusterCommand::DeleteVolume(DeleteVolume { name: "vol".into(), force: true, at_ns: 1 }));
        log(&mut self.s, ClusterCommand::VolumeGone(VOLUME));
        self.send(BackupCommand::Stage((0, old.encode_catalog().into())));
        self.send(BackupCommand::Adopt((StoreId(1), old.generation + 1)));
        let (number, branch) = old.branches.first_key_value().unwrap();
        let (branch, point, placement) = ((old.id, *number), old.newest(branch).unwrap(), vec![vec![NodeId(1)]]);
        let revive = ReviveVolume { branch, point, placement, redundancy: String::new(), at_ns: 1 };
        let ClusterOutcome::Volume(volume) = self.send(BackupCommand::Revive(revive)) else { panic!("no volume") };
        log(&mut self.s, ClusterCommand::VolumeReady(volume));
        self.volume = volume;
        self.fail_over();
    }

    /// For each instant within the retention, a kept backup was still the newest at most one step earlier.
    fn check(&self) -> Result<(), String> {
        let (kept, now, BackupSchedule { every_ms, keep_ms }) = (self.kept(), self.time.clock_ms, self.time.default);
        let start = self.latest_ms.saturating_sub(keep_ms).max(self.made[0]);
        // The worst instants are those just before a backup.
        for instant in self.made.iter().map(|ms| ms - 1).chain([start]).filter(|ms| (start..=now).contains(ms)) {
            let before = kept.iter().rfind(|ms| **ms <= instant).ok_or(format!("none before {instant}: {kept:?}"))?;
            let replaced = self.made.get(self.made.partition_point(|ms| ms <= before)).unwrap_or(&u64::MAX);
            if instant.saturating_sub(*replaced) > (now - instant).min(keep_ms / 4) {
                return Err(format!("at {now}, nothing is near {instant}: {kept:?}"));
            }
        }
        let replaced = self.made.iter().find(|ms| **ms > kept[0]).unwrap_or(&now);
        let most = 8 + 2 * (keep_ms / every_ms).max(1).ilog2() as usize;
        if now - replaced > keep_ms + keep_ms / 4 || kept.len() > most {
            return Err(format!("at {now}, too much is kept: {kept:?}"));
        }
        Ok(())
    }
}

fn random_schedule(level: u32, mut seed: u64) -> Result<(), String> {
    let mut below = |n: u64| {
        seed = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (seed ^ (seed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        ((z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb) >> 8) % n
    };
    let every_ms = [1000, MINUTE, 5 * MINUTE, HOUR, DAY][below(5) as usize];
    let keep_ms = [40_000, HOUR, DAY, 7 * DAY, 3650 * DAY, 1000 + below(30 * DAY)][below(6) as usize];
    let mut t = Timeline::new(level, 1, BackupSchedule { every_ms, keep_ms });
    (0..60).try_for_each(|_| {
        match below(16) {
            0 => t.idle(below(21 * DAY)),
            1 => t.restore(level),
            2 | 3 => t.fail_over(),
            4 | 5 => t.idle(below(keep_ms / 2)),
            6..=8 => t.idle(below(20 * every_ms)),
            9..=12 => t.work(1),
            _ => t.work(below(60)),
        }
        t.check()
    })
}

/// Checks: SEMANTICS backups.
#[test]
fn each_instant_of_the_retention_has_a_backup_at_most_one_step_older() {
    for seed in 0..200 {
        random_schedule(LEVEL, seed).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    }
    assert!(
        (0..10).any(|seed| random_schedule(GradualRetention.level() - 1, seed).is_err()),
        "the oracle sees nothing"
    );
}

/// Checks: SEMANTICS backups.
#[test]
fn the_state_of_an_idle_week_outlasts_a_mistake_by_the_retention() {
    let upgrade = |t: &mut Timeline| drop(log(&mut t.s, ClusterCommand::SetLevel(LEVEL)));
    let events: [(u32, fn(&mut Timeline)); 4] = [
        (LEVEL, |_| ()),
        (LEVEL, Timeline::fail_over),
        (GradualRetention.level() - 1, upgrade),
        (GradualRetention.level() - 1, |t| t.restore(LEVEL)),
    ];
    for (n, (level, event)) in events.into_iter().enumerate() {
        let mut t = Timeline::new(level, 1, DAILY);
        t.work(100);
        let good = t.time.clock_ms;
        (0..7).for_each(|_| t.idle(DAY));
        event(&mut t);
        t.work(DAY / MINUTE);
        assert_eq!(t.kept()[0], good, "event {n}");
        t.idle(6 * HOUR);
        assert!(t.kept()[0] > good, "event {n}");
    }
}

#[test]
fn a_log_of_an_earlier_level_drops_what_its_masters_dropped() {
    let mut t = Timeline::new(GradualRetention.level() - 1, 1, DAILY);
    t.work(19);
    assert_eq!(t.kept(), [0, 17, 18, 19].map(|at| t.made[at]));
    t.idle(2 * DAY);
    t.back_up();
    assert_eq!(t.kept(), [t.time.clock_ms]);
}

#[test]
fn a_busy_volume_has_as_many_backups_as_the_manual_says() {
    for (keep_ms, most) in [(HOUR, 15), (DAY, 23), (7 * DAY, 29)] {
        let mut t = Timeline::new(LEVEL, 1, BackupSchedule { keep_ms, ..DAILY });
        let counts = (0..2 * keep_ms.max(DAY) / MINUTE).map(|_| {
            t.work(1);
            t.kept().len()
        });
        assert_eq!(counts.max(), Some(most), "kept for {keep_ms} ms");
    }
}

#[test]
fn an_idle_volume_is_not_thinned() {
    let mut t = Timeline::new(LEVEL, 1, DAILY);
    t.work(60);
    assert!(!t.family().has_expired_at_level(LEVEL, DAILY, DAY));
}

#[test]
fn backups_do_not_outgrow_the_catalog_of_a_crowded_family() {
    let mut t = Timeline::new(LEVEL, limits::PARTITIONS_MAX, BackupSchedule { every_ms: 10 * MINUTE, ..DAILY });
    for n in 0..200 {
        if n % 5 == 0 {
            t.send(BackupCommand::WantSnapshot((VOLUME, format!("s{n}"))));
        }
        t.work(1);
        assert!(n < 160 || t.kept().len() <= 8, "{:?}", t.kept());
    }
    assert!(t.kept()[0] <= t.time.clock_ms - DAY);
    let bytes = t.family().encode_catalog().len();
    assert!(bytes <= 2 * limits::OBJECT_BYTES_MAX, "{bytes} bytes cannot be read from an S3 store");
}
