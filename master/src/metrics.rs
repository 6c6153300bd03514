//! Prometheus text.

use crate::{
    calls::replicas::Look,
    core::{Core, Leading},
};
use fusefs_cluster_state::{ClusterState, record::Volume};
use fusefs_jobs::JobBoard;
use fusefs_raft_host::DiskRoom;
use fusefs_types::{
    FsError,
    backup::BackupState,
    cluster::{VolumeSpace, VolumeState},
    metrics::{Metric, MetricRow, write_table},
    ops::PartitionUsage,
};

/// What a master counts. Gauges about metanodes and partitions are the leader's knowledge: 0 elsewhere.
struct MasterFigures {
    leader: u64,
    term: u64,
    masters: u64,
    reachable: u64,
    nodes: u64,
    volumes: u64,
    partitions: u64,
    sessions: u64,
    sweeps: u64,
    alive: u64,
    led: u64,
    level: u64,
    moves: u64,
    to_copy: u64,
    short: u64,
    degraded: u64,
    stopped: u64,
    differing: u64,
}

const MASTER: &[MetricRow<MasterFigures>] = &[
    (Metric::gauge("fusefs_master_leader", &[], "1 while this master leads"), |m| m.leader),
    (Metric::gauge("fusefs_master_term", &[], "Raft term"), |m| m.term),
    (Metric::gauge("fusefs_masters", &[], "Masters of the cluster"), |m| m.masters),
    (Metric::gauge("fusefs_masters_reachable", &[], "Masters reachable from here, this one included"), |m| m.reachable),
    (Metric::gauge("fusefs_metanodes", &[], "Registered metanodes"), |m| m.nodes),
    (Metric::gauge("fusefs_volumes", &[], "Volumes in any state"), |m| m.volumes),
    (Metric::gauge("fusefs_partitions", &[], "Partitions of all volumes"), |m| m.partitions),
    (Metric::gauge("fusefs_sessions", &[], "Sessions, open and ending"), |m| m.sessions),
    (Metric::gauge("fusefs_sweeps_pending", &[], "Ended sessions whose unreferenced objects are to be deleted"), |m| {
        m.sweeps
    }),
    (Metric::gauge("fusefs_metanodes_alive", &[], "Metanodes heard of lately (leader only)"), |m| m.alive),
    (Metric::gauge("fusefs_partitions_led", &[], "Partitions with a known leader (leader only)"), |m| m.led),
    (Metric::gauge("fusefs_master_level", &[], "Feature level of the masters"), |m| m.level),
    (Metric::gauge("fusefs_moves", &[], "Replicas that are being moved"), |m| m.moves),
    (Metric::gauge("fusefs_moves_bytes_left", &[], "Bytes of checkpoints on their way (leader only)"), |m| m.to_copy),
    (Metric::gauge("fusefs_partitions_short_of_replicas", &[], "Partitions with fewer replicas than wanted"), |m| {
        m.short
    }),
    (Metric::gauge("fusefs_partitions_degraded", &[], "Partitions with a replica that is not up (leader only)"), |m| {
        m.degraded
    }),
    (
        Metric::gauge(
            "fusefs_partitions_stopped",
            &[],
            "Partitions with blocked I/O: without a leader, or without a majority of their replicas (leader only)",
        ),
        |m| m.stopped,
    ),
    (
        Metric::gauge(
            "fusefs_partitions_differing",
            &[],
            "Partitions whose replicas differ, or did lately (leader only)",
        ),
        |m| m.differing,
    ),
];

/// Labels of a volume.
const OF: &[&str] = &["volume"];

/// What a volume has and may have, as its partitions' leaders reported it last.
struct VolumeFigures {
    usage: PartitionUsage,
    space: VolumeSpace,
    backup: BackupState,
}

const VOLUME: &[MetricRow<VolumeFigures>] = &[
    (Metric::gauge("fusefs_volume_bytes", OF, "Bytes allocated by files (leader only)"), |v| v.usage.bytes),
    (
        Metric::gauge(
            "fusefs_volume_object_bytes",
            OF,
            "Uncompressed bytes of its objects, dead data included (leader only)",
        ),
        |v| v.usage.stored_bytes,
    ),
    (Metric::gauge("fusefs_volume_object_bytes_live", OF, "Bytes of objects that files use (leader only)"), |v| {
        v.usage.live_bytes
    }),
    (Metric::gauge("fusefs_volume_used_bytes", OF, "Bytes that count against its capacity (leader only)"), |v| {
        v.space.used
    }),
    (Metric::gauge("fusefs_volume_trash_bytes", OF, "Bytes of removed files that it still keeps (leader only)"), |v| {
        v.usage.trash_bytes
    }),
    (Metric::gauge("fusefs_volume_capacity_bytes", OF, "Bytes that it may have, 0 = unlimited (leader only)"), |v| {
        v.space.capacity
    }),
    (Metric::gauge("fusefs_volume_inodes", OF, "Its inodes outside the trash (leader only)"), |v| v.space.used_inodes),
    (Metric::gauge("fusefs_volume_inodes_max", OF, "Inodes that it may have, 0 = unlimited (leader only)"), |v| {
        v.space.inodes
    }),
    (Metric::gauge("fusefs_backup_interval_seconds", OF, "Time between its backups, 0 = off (leader only)"), |v| {
        v.backup.schedule.every_ms / 1000
    }),
    (
        Metric::gauge(
            "fusefs_backup_unsaved_seconds",
            OF,
            "Age of its oldest change without a backup, 0 if backups are off (leader only)",
        ),
        |v| v.backup.unsaved_ms / 1000,
    ),
    (
        Metric::gauge(
            "fusefs_backup_held_bytes",
            OF,
            "Bytes of deleted data that are still in the store (leader only)",
        ),
        |v| v.backup.held_bytes,
    ),
];

const POINT_AGE: &[MetricRow<u64>] = &[(
    Metric::gauge("fusefs_backup_age_seconds", OF, "Age of its newest restore point, if it has one (leader only)"),
    |ms| *ms / 1000,
)];

const DISK: &[MetricRow<DiskRoom>] = &[
    (Metric::gauge("fusefs_disk_free_bytes", &[], "Free space on the disk of the data directory"), |room| room.free),
    (
        Metric::gauge("fusefs_disk_needed_bytes", &[], "Free space that the log and the next checkpoint may need"),
        |room| room.needed,
    ),
];

const CLOCK: &[MetricRow<f64, f64>] = &[(
    Metric::gauge("fusefs_clock_offset_seconds", &[], "How far its clock is ahead of the masters' median"),
    |seconds| *seconds,
)];

const PROBLEMS: &[MetricRow<u64>] =
    &[(Metric::gauge("fusefs_problems", &["key"], "Faults of this master by kind"), |count| *count)];

const CLIENT_PROBLEMS: &[MetricRow<u64>] = &[(
    Metric::gauge(
        "fusefs_client_problems",
        &["key"],
        "Faults that clients report, and unresponsive clients, by kind (leader only)",
    ),
    |count| *count,
)];

const MOVES: &[MetricRow<u64>] =
    &[(Metric::counter("fusefs_moves_total", &["result"], "Moves of replicas that this master has ended"), |count| {
        *count
    })];

const STORE_KEYS: &[MetricRow<u64>] = &[(
    Metric::gauge(
        "fusefs_store_keys_left_seconds",
        &[],
        "Time until temporary store credentials expire, while their renewal fails",
    ),
    |seconds| *seconds,
)];

const CALLS: &[MetricRow<u64>] =
    &[(Metric::counter("fusefs_master_calls_total", &["call", "error"], "Calls answered"), |count| *count)];

/// All metrics of a master.
pub fn metric_list() -> Vec<Metric> {
    let machine = DISK.iter().map(|row| row.0).chain(CLOCK.iter().map(|row| row.0));
    let master = MASTER.iter().map(|row| row.0).chain(machine).chain(VOLUME.iter().map(|row| row.0));
    master
        .chain([POINT_AGE, PROBLEMS, CLIENT_PROBLEMS, MOVES, STORE_KEYS, CALLS].concat().into_iter().map(|row| row.0))
        .chain(JobBoard::metric_list())
        .collect()
}

/// Partitions of ready volumes with fewer replicas than they should have. If no number was asked for, a small cluster
/// needs no more than it has metanodes.
fn short_of_replicas(s: &ClusterState) -> u64 {
    let ready = s.volumes().filter(|v| v.state == VolumeState::Ready);
    let metanodes = s.nodes().count();
    let short = |v: &Volume| {
        let wish = s.wish(v) as usize;
        let wish = if s.is_wished(v) { wish } else { wish.min(metanodes) };
        let partitions = v.partitions.iter().filter_map(|id| s.partition(*id));
        partitions.filter(|p| p.members.len() < wish).count() as u64
    };
    ready.map(short).sum()
}

/// Partitions of ready volumes with a replica that is not up, and those whose files wait.
fn unwell(leading: &Leading<'_>) -> (u64, u64) {
    let (memory, now) = (leading.memory.lock(), leading.clock.boot_ns());
    leading.view(|s| {
        let look = Look { state: s, memory: &memory, now, silent_ms: leading.settings.node_silent_ms };
        let ready = s.volumes().filter(|v| v.state == VolumeState::Ready);
        let partitions = ready.flat_map(|v| &v.partitions).filter_map(|id| s.partition(*id));
        partitions.map(|p| look.condition(p)).fold((0, 0), |(degraded, stopped), (is_degraded, is_stopped)| {
            (degraded + u64::from(is_degraded), stopped + u64::from(is_stopped))
        })
    })
}

fn figures(core: &Core) -> MasterFigures {
    let status = core.leadership();
    let leading = core.leading(&status);
    let alive = leading.as_ref().map_or(0, |l| l.living().len() as u64);
    let (degraded, stopped) = leading.as_ref().map_or((0, 0), unwell);
    let differing = leading.as_ref().map_or(0, |l| l.memory.lock().differing() as u64);
    let (led, to_copy) = {
        let memory = core.memory.lock();
        let left = memory.heal.progress.values().map(|p| p.expected.saturating_sub(p.received));
        (memory.leaders.len() as u64, left.sum::<u64>())
    };
    let masters = core.masters();
    let reachable = masters.iter().filter(|m| m.2).count() as u64;
    core.view(|s| MasterFigures {
        leader: u64::from(status.ready),
        term: status.term,
        masters: masters.len() as u64,
        reachable,
        nodes: s.nodes().count() as u64,
        volumes: s.volumes().count() as u64,
        partitions: s.partitions().count() as u64,
        sessions: s.sessions().count() as u64,
        sweeps: s.sweeps().count() as u64,
        alive,
        led: if status.ready { led } else { 0 },
        level: u64::from(s.level()),
        moves: s.moves().count() as u64,
        to_copy: if status.ready { to_copy } else { 0 },
        short: short_of_replicas(s),
        degraded,
        stopped,
        differing,
    })
}

/// A volume that is being deleted does not count: another one may have its name.
fn volumes(core: &Core) -> Vec<(Vec<String>, VolumeFigures)> {
    let memory = core.memory.lock();
    let now = (core.clock.boot_ns(), core.now_ns());
    let figures = |s: &ClusterState, v: &Volume| {
        let usage = memory.usage(&v.partitions);
        let (used, used_inodes) = (usage.space(), usage.live_inodes());
        let space = VolumeSpace { capacity: v.capacity, inodes: v.inodes, used, used_inodes };
        VolumeFigures { usage, space, backup: memory.backup_state(s, v, core.settings.backup(), now) }
    };
    core.view(|s| {
        let volumes = s.volumes().filter(|v| v.state != VolumeState::Deleting);
        volumes.map(|v| (vec![v.spec.name.clone()], figures(s, v))).collect()
    })
}

impl Core {
    /// Everything this master counts, for Prometheus.
    pub fn metrics(&self) -> String {
        text(self)
    }
}

fn text(core: &Core) -> String {
    fusefs_types::panics::if_injected("request-panics");
    let mut out = String::new();
    write_table(&mut out, MASTER, &[(Vec::new(), figures(core))]);
    let (room, clock_offset_s) = {
        let counters = core.counters.lock();
        (counters.room, counters.clock_offset_s)
    };
    write_table(&mut out, DISK, room.map(|room| (Vec::new(), room)).as_slice());
    write_table(&mut out, CLOCK, &[(Vec::new(), clock_offset_s)]);
    let status = core.leadership();
    if status.ready {
        let volumes = volumes(core);
        write_table(&mut out, VOLUME, &volumes);
        let ages: Vec<_> = volumes.into_iter().filter_map(|(labels, v)| Some((labels, v.backup.age_ms?))).collect();
        write_table(&mut out, POINT_AGE, &ages);
    }
    let tokens = core
        .view(|s| crate::core::security::expiring::alarming(s, &core.tokens, core.now_ns() / crate::core::NS_PER_S));
    let tokens = (status.ready && tokens > 0).then_some((fusefs_types::problems::CREDENTIAL, tokens));
    let own: Vec<_> =
        core.problems.counts().into_iter().chain(tokens).map(|(key, n)| (vec![key.to_owned()], n)).collect();
    write_table(&mut out, PROBLEMS, &own);
    if let Some(leading) = core.leading(&status) {
        let clients: Vec<_> = leading.client_fault_counts().into_iter().map(|(key, n)| (vec![key], n)).collect();
        write_table(&mut out, CLIENT_PROBLEMS, &clients);
    }
    let error = |code: u16| if code == 0 { "none".to_owned() } else { format!("{:?}", FsError::from_code(code)) };
    let (calls, moved, abandoned) = {
        let counters = core.counters.lock();
        (counters.calls.clone(), counters.moved, counters.abandoned)
    };
    let moves = [("done", moved), ("given_up", abandoned)].map(|(result, n)| (vec![result.to_owned()], n));
    write_table(&mut out, MOVES, &moves);
    let keys: Vec<_> = core.stores.keys_ending().into_iter().map(|left| (Vec::new(), left.as_secs())).collect();
    write_table(&mut out, STORE_KEYS, &keys);
    let calls: Vec<_> = calls.into_iter().map(|((call, code), n)| (vec![call.to_owned(), error(code)], n)).collect();
    write_table(&mut out, CALLS, &calls);
    core.jobs.write_metrics(&mut out);
    out
}
