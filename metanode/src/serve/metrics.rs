//! /metrics in the Prometheus text format.

use crate::{node::Metanode, replica::Replica, room::RoomFigures};
use fusefs_jobs::JobBoard;
use fusefs_raft_host::{GroupStats, GroupStatus, LogStats, SYNC_ENDS};
use fusefs_types::{
    metrics::{Metric, MetricRow, write_table},
    ops::PartitionUsage,
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// A metanode that has started waits no longer for its replicas to catch up before it says that it is ready.
/// This wait paces rolling restarts.
const CATCH_UP_MAX: Duration = Duration::from_secs(10);

/// What the node counts.
struct NodeFigures {
    log: LogStats,
    passed: u64,
    streams: u64,
    room: RoomFigures,
}

const NODE: &[MetricRow<NodeFigures>] = &[
    (Metric::counter("fusefs_log_appends_total", &[], "Records appended to the log of all replicas"), |n| {
        n.log.appends
    }),
    (Metric::counter("fusefs_log_bytes_total", &[], "Bytes written to the log"), |n| n.log.bytes),
    (Metric::counter("fusefs_log_fsyncs_total", &[], "Syncs of the log to disk"), |n| n.log.fsyncs),
    (Metric::gauge("fusefs_log_segments", &[], "Files of the log"), |n| n.log.segments),
    (
        Metric::counter(
            "fusefs_requests_passed_on_total",
            &[],
            "Requests passed on to servers that others cannot reach",
        ),
        |n| n.passed,
    ),
    (Metric::gauge("fusefs_event_streams", &[], "Clients that are connected for events"), |n| n.streams),
    (Metric::gauge("fusefs_memory_used_bytes", &[], "Memory that counts against the limit"), |n| n.room.memory),
    (
        Metric::gauge(
            "fusefs_memory_limit_bytes",
            &[],
            "Memory that it may use, 0 = unlimited; at 85 % its partitions refuse to grow",
        ),
        |n| n.room.memory_limit,
    ),
    (Metric::gauge("fusefs_disk_free_bytes", &[], "Free space on the disk of the data directory"), |n| {
        n.room.disk_free
    }),
    (
        Metric::gauge(
            "fusefs_disk_needed_bytes",
            &[],
            "Free space that the log and the next checkpoint may need; with less, new data is refused",
        ),
        |n| n.room.disk_needed,
    ),
    (Metric::gauge("fusefs_disk_used_bytes", &[], "Size of the data directory"), |n| n.room.disk_used),
];

const LOG_SYNC_SECONDS: Metric =
    Metric::histogram("fusefs_log_sync_seconds", &[], "How long the log took to write and sync one batch");

const CLOCK: &[MetricRow<f64, f64>] = &[(
    Metric::gauge("fusefs_clock_offset_seconds", &[], "How far its clock is ahead of its peers' median"),
    |seconds| *seconds,
)];

const PROBLEMS: &[MetricRow<u64>] =
    &[(Metric::gauge("fusefs_problems", &["key"], "Faults of this metanode by kind"), |count| *count)];

/// What a replica counts.
struct ReplicaFigures {
    replica: Arc<Replica>,
    status: GroupStatus,
    raft: GroupStats,
    checkpoint_bytes: u64,
    usage: PartitionUsage,
    file_locks: u64,
    delegations: u64,
    repeated: u64,
    largest_command: u64,
    blob_bytes: u64,
    blob_segments: u64,
    orphan_age: Duration,
    dead_object_age: Duration,
}

/// Labels of a replica.
const OF: &[&str] = &["volume", "partition"];

const REPLICA: &[MetricRow<ReplicaFigures>] = &[
    (Metric::gauge("fusefs_replica_leader", OF, "1 while this replica leads its partition"), |r| {
        u64::from(r.status.is_leader)
    }),
    (Metric::gauge("fusefs_replica_stopped", OF, "1 after this replica has stopped because of an error"), |r| {
        u64::from(r.status.stopped.is_some())
    }),
    (Metric::gauge("fusefs_replica_level", OF, "Feature level of the partition"), |r| r.replica.shared.level().into()),
    (Metric::gauge("fusefs_replica_term", OF, "Raft term"), |r| r.status.term),
    (Metric::gauge("fusefs_replica_applied", OF, "Index of the last applied log entry"), |r| r.status.applied),
    (Metric::gauge("fusefs_replica_unapplied", OF, "Log entries here that are not applied yet"), |r| {
        r.status.last_log.saturating_sub(r.status.applied)
    }),
    (Metric::gauge("fusefs_open_files", OF, "Open files that the leader knows"), |r| {
        r.replica.open_files.lock().len() as u64
    }),
    (Metric::gauge("fusefs_oldest_orphan_seconds", OF, "Age of the oldest unfreed deleted file (leader only)"), |r| {
        r.orphan_age.as_secs()
    }),
    (Metric::gauge("fusefs_lock_waiters", OF, "Calls that wait for file locks"), |r| r.replica.lock_waiters() as u64),
    (Metric::counter("fusefs_writes_total", OF, "Changes that clients asked for"), |r| {
        count(&r.replica.counters.writes)
    }),
    (Metric::counter("fusefs_written_bytes_total", OF, "File data in changes that clients asked for"), |r| {
        count(&r.replica.counters.written_bytes)
    }),
    (Metric::counter("fusefs_reads_total", OF, "Read RPCs of clients"), |r| count(&r.replica.counters.reads)),
    (Metric::counter("fusefs_proposals_total", OF, "Commands proposed to the raft group"), |r| {
        count(&r.replica.counters.proposals)
    }),
    (Metric::counter("fusefs_transactions_total", OF, "Changes that needed several partitions"), |r| {
        count(&r.replica.counters.transactions)
    }),
    (Metric::counter("fusefs_messages_total", OF, "Transaction steps received from coordinators"), |r| {
        count(&r.replica.counters.messages)
    }),
    (
        Metric::counter("fusefs_conflicts_total", OF, "Times that a change waited for a transaction or a directory"),
        |r| count(&r.replica.counters.conflicts),
    ),
    (Metric::counter("fusefs_attaches_total", OF, "Sessions made known to the partition"), |r| {
        count(&r.replica.counters.attaches)
    }),
    (Metric::counter("fusefs_objects_deleted_total", OF, "Dead objects deleted from the object store"), |r| {
        count(&r.replica.counters.objects_deleted)
    }),
    (
        Metric::counter(
            "fusefs_objects_kept_total",
            OF,
            "Deletions of dead objects that the object store refused or did not answer",
        ),
        |r| count(&r.replica.counters.objects_kept),
    ),
    (Metric::counter("fusefs_packs_total", OF, "Objects into which it packed file data"), |r| {
        count(&r.replica.counters.packs)
    }),
    (Metric::counter("fusefs_staging_refusals_total", OF, "Commits with data whose clients had to upload it"), |r| {
        count(&r.replica.counters.staging_refusals)
    }),
    (Metric::counter("fusefs_defragmented_bytes_total", OF, "Bytes of fragmented files that were rewritten"), |r| {
        count(&r.replica.counters.defragmented_bytes)
    }),
    (Metric::counter("fusefs_lock_events_total", OF, "Messages to clients that a file lock is free"), |r| {
        count(&r.replica.counters.lock_events)
    }),
    (Metric::counter("fusefs_answered_total", OF, "Changes that clients acknowledged under a delegation"), |r| {
        count(&r.replica.counters.write_behind)
    }),
    (Metric::counter("fusefs_answered_batches_total", OF, "Requests that brought such changes"), |r| {
        count(&r.replica.counters.batches)
    }),
    (Metric::counter("fusefs_delegated_total", OF, "Directories delegated to clients"), |r| {
        count(&r.replica.counters.delegated)
    }),
    (Metric::counter("fusefs_call_backs_total", OF, "Recalls of delegated directories"), |r| {
        count(&r.replica.counters.recalls)
    }),
    (Metric::counter("fusefs_delegations_revoked_total", OF, "Always 0: unresponsive clients are evicted"), |_| 0),
    (Metric::counter("fusefs_return_wait_ms_total", OF, "How long requests have waited for such directories"), |r| {
        count(&r.replica.counters.return_wait_ms)
    }),
    (Metric::counter("fusefs_name_leases_total", OF, "Leases on the names of a directory"), |r| {
        count(&r.replica.counters.leases)
    }),
    (Metric::counter("fusefs_read_leases_total", OF, "Read leases on the partition, including renewals"), |r| {
        count(&r.replica.counters.read_leases)
    }),
    (Metric::counter("fusefs_narrow_read_leases_total", OF, "Read leases that cover only what was read"), |r| {
        count(&r.replica.counters.narrow_read_leases)
    }),
    (Metric::counter("fusefs_read_lease_bypasses_total", OF, "Changes that a narrow read lease did not delay"), |r| {
        count(&r.replica.counters.read_lease_bypasses)
    }),
    (Metric::counter("fusefs_read_lease_waits_total", OF, "Changes that have waited for a read lease"), |r| {
        count(&r.replica.counters.read_lease_waits)
    }),
    (Metric::counter("fusefs_opened_ahead_total", OF, "Files opened together with another one"), |r| {
        count(&r.replica.counters.opened_ahead)
    }),
    (Metric::counter("fusefs_lease_wait_ms_total", OF, "How long changes have waited for leases"), |r| {
        count(&r.replica.counters.lease_wait_ms)
    }),
    (Metric::counter("fusefs_raft_entries_total", OF, "Log entries that carried the proposed commands"), |r| {
        r.raft.entries
    }),
    (Metric::counter("fusefs_raft_pipelined_total", OF, "Appends that left before the last one was answered"), |r| {
        r.raft.pipelined
    }),
    (Metric::counter("fusefs_raft_read_barriers_total", OF, "Reads that needed a quorum round"), |r| r.raft.reads),
    (Metric::counter("fusefs_raft_read_rounds_total", OF, "Quorum rounds; concurrent reads share one"), |r| {
        r.raft.read_rounds
    }),
    (
        Metric::counter("fusefs_raft_lease_reads_total", OF, "Reads served under the leader's lease, without a round"),
        |r| r.raft.lease_reads,
    ),
    (Metric::counter("fusefs_raft_checkpoints_total", OF, "Checkpoints written"), |r| r.raft.checkpoints),
    (Metric::counter("fusefs_raft_checkpoints_failed_total", OF, "Checkpoints that could not be written"), |r| {
        r.raft.checkpoints_failed
    }),
    (Metric::counter("fusefs_raft_checkpoint_written_bytes_total", OF, "Bytes that checkpoints have written"), |r| {
        r.raft.checkpoint_written
    }),
    (Metric::gauge("fusefs_raft_checkpoint_bytes", OF, "Bytes of the last checkpoint"), |r| r.checkpoint_bytes),
    (Metric::counter("fusefs_replies_repeated_total", OF, "Repeated changes that got their stored reply"), |r| {
        r.repeated
    }),
    (Metric::gauge("fusefs_largest_command_records", OF, "Records that the largest command has touched"), |r| {
        r.largest_command
    }),
    (Metric::gauge("fusefs_partition_operations", OF, "Changes by clients since the volume was made"), |r| {
        r.usage.operations
    }),
    (Metric::gauge("fusefs_partition_transactions", OF, "Transactions coordinated since the volume was made"), |r| {
        r.usage.transactions
    }),
    (Metric::gauge("fusefs_partition_inodes", OF, "Inodes, deleted ones that wait included"), |r| r.usage.inodes),
    (Metric::gauge("fusefs_partition_bytes", OF, "Bytes allocated by files"), |r| r.usage.bytes),
    (Metric::gauge("fusefs_partition_inline_bytes", OF, "Bytes of small files that are kept with the metadata"), |r| {
        r.usage.inline_bytes
    }),
    (Metric::gauge("fusefs_partition_staged_bytes", OF, "Inline bytes that wait to be packed into objects"), |r| {
        r.replica.shared.staged()
    }),
    (Metric::gauge("fusefs_partition_orphans", OF, "Deleted files that wait to be freed"), |r| r.usage.orphans),
    (Metric::gauge("fusefs_partition_objects", OF, "Objects in the object store"), |r| r.usage.objects),
    (Metric::gauge("fusefs_partition_object_bytes", OF, "Their uncompressed bytes, dead data included"), |r| {
        r.usage.stored_bytes
    }),
    (Metric::gauge("fusefs_partition_object_bytes_live", OF, "Bytes of these objects that files use"), |r| {
        r.usage.live_bytes
    }),
    (
        Metric::gauge(
            "fusefs_partition_dead_object_age_seconds",
            OF,
            "Age of the oldest dead object, also if a restore point holds it",
        ),
        |r| r.dead_object_age.as_secs(),
    ),
    (Metric::gauge("fusefs_partition_file_locks", OF, "File locks that applications hold"), |r| r.file_locks),
    (Metric::gauge("fusefs_partition_delegations", OF, "Delegations that clients hold"), |r| r.delegations),
    (Metric::gauge("fusefs_blob_bytes", OF, "Bytes of small files in this replica's blob segments"), |r| r.blob_bytes),
    (Metric::gauge("fusefs_blob_segments", OF, "Number of blob segments"), |r| r.blob_segments),
];

/// The same in seconds.
const REPLICA_SECONDS: &[MetricRow<ReplicaFigures, f64>] = &[
    (Metric::counter("fusefs_raft_apply_seconds_total", OF, "How long applying log entries took"), |r| {
        r.raft.apply_time.as_secs_f64()
    }),
    (Metric::counter("fusefs_raft_checkpoint_seconds_total", OF, "How long writing checkpoints took"), |r| {
        r.raft.checkpoint_time.as_secs_f64()
    }),
];

const RPCS: &[MetricRow<u64>] = &[(Metric::counter("fusefs_rpcs_total", &["kind"], "RPCs of clients"), |n| *n)];

fn count(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

/// All metrics of a metanode.
pub fn metric_list() -> Vec<Metric> {
    let node = NODE.iter().map(|row| row.0).chain([LOG_SYNC_SECONDS]).chain(CLOCK.iter().map(|row| row.0));
    let node = node.chain(PROBLEMS.iter().chain(RPCS).map(|row| row.0));
    let replica = REPLICA.iter().map(|row| row.0).chain(REPLICA_SECONDS.iter().map(|row| row.0));
    node.chain(JobBoard::metric_list()).chain(replica).collect()
}

impl Metanode {
    /// Counters and gauges of this node and its replicas.
    pub fn metrics(&self) -> String {
        let mut out = String::new();
        let log = self.host.log_stats();
        let (passed, streams) = (self.outside.passed(), self.events.len() as u64);
        let node = NodeFigures { log, passed, streams, room: self.room.figures() };
        write_table(&mut out, NODE, &[(Vec::new(), node)]);
        LOG_SYNC_SECONDS.begin(&mut out);
        let buckets = SYNC_ENDS.iter().zip(log.syncs).map(|((end, _), count)| (*end, count));
        LOG_SYNC_SECONDS.distribution(&mut out, &[""; 0], buckets, log.fsyncs, log.sync_time.as_secs_f64());
        write_table(&mut out, CLOCK, &[(Vec::new(), self.host.clock_offset_s())]);
        let problems: Vec<_> = self.problems.counts().into_iter().map(|(key, n)| (vec![key.to_owned()], n)).collect();
        write_table(&mut out, PROBLEMS, &problems);
        let rpcs: Vec<_> = self.rpcs.snapshot().into_iter().map(|(kind, n)| (vec![kind.to_owned()], n)).collect();
        write_table(&mut out, RPCS, &rpcs);
        self.jobs.write_metrics(&mut out);
        let labels = |r: &Replica| vec![r.volume.to_string(), r.id.to_string()];
        let replicas: Vec<_> = self.all().into_iter().map(|r| (labels(&r), self.figures(r))).collect();
        write_table(&mut out, REPLICA, &replicas);
        write_table(&mut out, REPLICA_SECONDS, &replicas);
        out
    }

    fn figures(&self, replica: Arc<Replica>) -> ReplicaFigures {
        let now = self.clock.wall_ns();
        let (status, raft, orphan_age) = (replica.group.status(), replica.group.stats(), self.orphan_age(&replica));
        replica.group.read(|m| {
            let p = m.partition().ok();
            let dead = p.and_then(|p| p.oldest_dead()).map_or(now, |died| died.0);
            let (blob_bytes, blob_segments) = m.blob_usage();
            ReplicaFigures {
                replica: replica.clone(),
                status,
                raft,
                checkpoint_bytes: replica.group.checkpoint_bytes(),
                usage: p.map(|p| p.usage()).unwrap_or_default(),
                file_locks: p.map_or(0, |p| p.file_locks()),
                delegations: p.map_or(0, |p| p.delegations() as u64),
                repeated: p.map_or(0, |p| p.repeated()),
                largest_command: p.map_or(0, |p| p.largest_command()),
                blob_bytes,
                blob_segments: blob_segments as u64,
                orphan_age,
                dead_object_age: Duration::from_nanos(now.saturating_sub(dead)),
            }
        })
    }

    /// How long the oldest orphan has waited, by this node's clock. Only the leader keeps track of that.
    pub(crate) fn orphan_age(&self, replica: &Replica) -> Duration {
        match replica.oldest_orphan.load(Ordering::Relaxed) {
            since if since > 0 && replica.group.status().is_leader => {
                Duration::from_nanos(self.clock.wall_ns().saturating_sub(since))
            }
            _ => Duration::ZERO,
        }
    }

    /// Why the node is not ready; empty = ready. A stopped replica does not make it so: the others serve.
    ///
    /// An orchestrator stops the next metanode when this one is ready. If its replicas lacked entries then, commits
    /// would wait for them, and leaders would find no successor. So it waits for them, but not for ever: their groups
    /// may have no majority.
    pub fn not_ready(&self) -> String {
        if *self.stopping().borrow() {
            return "stopping".into();
        }
        let (since, caught_up) = &self.opened;
        if !caught_up.load(Ordering::Relaxed) {
            let is_unadopted =
                |group: &fusefs_raft_host::Group<_>| group.is_member() && self.replica(group.spec().group).is_none();
            if !self.host.loading_groups().is_empty() {
                *since.lock() = tokio::time::Instant::now();
                return "its replicas are being loaded".into();
            }
            let behind = |r: &Arc<Replica>| r.group.status().stopped.is_none() && !r.group.caught_up();
            let is_early = since.lock().elapsed() < CATCH_UP_MAX;
            if is_early && (self.all().iter().any(behind) || self.host.groups().iter().any(is_unadopted)) {
                return "its replicas are catching up".into();
            }
            caught_up.store(true, Ordering::Relaxed);
        }
        String::new()
    }
}
