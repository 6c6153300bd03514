//! What the client of a mount counts, and how Prometheus sees it.
//!
//! The client leaves its counts with keeper and supervisor as an item. The node plugin and `fusefs metrics` read them
//! there, without touching the mount. `fusefs top` and `fusefs stats` ask the client itself ([`crate::live`]). All take
//! only numbers from it: a fuse pod that was taken over can make neither lines nor labels of its own.

use fusefs_types::metrics::{Metric, MetricRow, write_table};
use std::fmt::Write;

/// Operations that take longer are pauses, in nanoseconds.
const PAUSE_NS: u64 = 1_000_000_000;
/// Upper ends of the buckets: in seconds as Prometheus writes them, and in nanoseconds. They never change, because the
/// client may be of another version than its reader.
pub const ENDS: [(&str, u64); 6] = [
    ("0.0001", 100_000),
    ("0.001", 1_000_000),
    ("0.01", 10_000_000),
    ("0.1", 100_000_000),
    ("1", PAUSE_NS),
    ("10", 10 * PAUSE_NS),
];
/// Errors that are counted by themselves. The last one has all others.
pub const ERRORS: [(&str, i32); 8] = [
    ("EIO", libc::EIO),
    ("ESTALE", libc::ESTALE),
    ("EINTR", libc::EINTR),
    ("ENOSPC", libc::ENOSPC),
    ("EDQUOT", libc::EDQUOT),
    ("EACCES", libc::EACCES),
    ("ENOENT", libc::ENOENT),
    ("other", 0),
];

/// Calls that applications make, by the names of the kernel's requests.
pub const CALLS: [&str; 37] = [
    "access",
    "copy_file_range",
    "create",
    "fallocate",
    "flush",
    "fsync",
    "fsyncdir",
    "getattr",
    "getlk",
    "getxattr",
    "link",
    "listxattr",
    "lookup",
    "lseek",
    "mkdir",
    "mknod",
    "open",
    "opendir",
    "other",
    "read",
    "readdir",
    "readdirplus",
    "readlink",
    "release",
    "releasedir",
    "removexattr",
    "rename",
    "rmdir",
    "setattr",
    "setlk",
    "setxattr",
    "statfs",
    "symlink",
    "syncfs",
    "tmpfile",
    "unlink",
    "write",
];

/// Labels of every metric here. The node plugin gives no mount point: a node mounts a volume once.
const MOUNT: &[&str] = &["volume", "mountpoint"];
const OPERATION_SECONDS: Metric = Metric::histogram(
    "fusefs_mount_operation_seconds",
    &["volume", "mountpoint", "operation"],
    "Latency of FUSE requests, from the kernel's request to the client's reply",
);
const OPERATION_ERRORS: Metric = Metric::counter(
    "fusefs_mount_operation_errors_total",
    &["volume", "mountpoint", "operation"],
    "The same errors by operation",
);
const MOUNT_ERRORS: Metric = Metric::counter(
    "fusefs_mount_errors_total",
    &["volume", "mountpoint", "error"],
    "Operations that ended with an error; many are ordinary, such as ENOENT",
);
const STORE_SECONDS: Metric = Metric::histogram(
    "fusefs_mount_store_seconds",
    &["volume", "mountpoint", "request"],
    "Latency of object reads and writes, including retries",
);
const STORE_FAILURES: &str = "Reads and writes of objects that failed, after all retries";
const METADATA_HITS: &str = "Name and attribute lookups served from the cache";
const METADATA_MISSES: &str = "Name and attribute lookups that went to a metanode";
const DATA_HITS: &str = "Frames of objects that were in memory";
const DATA_MISSES: &str = "Frames of objects that were not in memory";
const DISK_HITS: &str = "Disk cache: frames that were read from it";
const DISK_MISSES: &str = "Disk cache: frames that had to be read from the store";
const DISK_EVICTED: &str = "Disk cache: bytes evicted";
const DISK_SKIPPED: &str =
    "Disk cache: bytes that were not written, because its disk was too slow or could not be used";
const UNCOMMITTED_CLOSE: &str =
    "With --close journal: age of the oldest close whose data is not committed yet, rounded up; 0 if there is none";
const PLAIN: &[MetricRow<MountCounts>] = &[
    (
        Metric::counter(
            "fusefs_mount_pauses_total",
            MOUNT,
            "Operations that took longer than 1 s; waits for file locks do not count",
        ),
        MountCounts::pauses,
    ),
    (
        Metric::counter(
            "fusefs_mount_takeovers_total",
            MOUNT,
            "Restarts of the mount's client process; the count survives them",
        ),
        |c| c.takeovers,
    ),
    (Metric::counter("fusefs_mount_store_failures_total", MOUNT, STORE_FAILURES), |c| c.store_failures),
    (Metric::counter("fusefs_mount_read_bytes_total", MOUNT, "Bytes read, excluding page cache hits"), |c| {
        c.read_bytes
    }),
    (Metric::counter("fusefs_mount_written_bytes_total", MOUNT, "Bytes that applications wrote"), |c| c.written_bytes),
    (Metric::counter("fusefs_mount_journal_bytes_total", MOUNT, "Bytes written to the journal"), |c| c.journal_bytes),
    (Metric::counter("fusefs_mount_metadata_hits_total", MOUNT, METADATA_HITS), |c| c.metadata_hits),
    (Metric::counter("fusefs_mount_metadata_misses_total", MOUNT, METADATA_MISSES), |c| c.metadata_misses),
    (Metric::counter("fusefs_mount_data_hits_total", MOUNT, DATA_HITS), |c| c.data_hits),
    (Metric::counter("fusefs_mount_data_misses_total", MOUNT, DATA_MISSES), |c| c.data_misses),
    (Metric::counter("fusefs_mount_disk_hits_total", MOUNT, DISK_HITS), |c| c.disk_hits),
    (Metric::counter("fusefs_mount_disk_misses_total", MOUNT, DISK_MISSES), |c| c.disk_misses),
    (Metric::counter("fusefs_mount_disk_evicted_bytes_total", MOUNT, DISK_EVICTED), |c| c.disk_evicted),
    (Metric::counter("fusefs_mount_disk_skipped_bytes_total", MOUNT, DISK_SKIPPED), |c| c.disk_skipped),
    (Metric::gauge("fusefs_mount_disk_bytes", MOUNT, "Disk cache: bytes of its files"), |c| c.disk_bytes),
    (Metric::gauge("fusefs_mount_waiting_requests", MOUNT, "Requests of applications that wait now"), |c| c.waiting),
    (Metric::gauge("fusefs_mount_dirty_bytes", MOUNT, "Written bytes that are not committed yet"), |c| c.dirty_bytes),
    (Metric::gauge("fusefs_mount_open_files", MOUNT, "Files and directories that applications have open"), |c| {
        c.open_files
    }),
    (Metric::gauge("fusefs_mount_uncommitted_close_age_seconds", MOUNT, UNCOMMITTED_CLOSE), |c| {
        c.uncommitted_close_ms.div_ceil(1000)
    }),
];

/// All metrics of mounts.
pub fn metric_list() -> Vec<Metric> {
    let plain = PLAIN.iter().map(|(metric, _)| *metric);
    [OPERATION_SECONDS, MOUNT_ERRORS, OPERATION_ERRORS, STORE_SECONDS].into_iter().chain(plain).collect()
}

/// What an application asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // [`MountOperation::NAMES`] has their labels
pub enum MountOperation {
    Lookup,
    Attributes,
    Create,
    Remove,
    Rename,
    Open,
    Read,
    Write,
    Close,
    Sync,
    List,
    Xattr,
    Lock,
    Other,
}

impl MountOperation {
    /// Values of the label `operation`, in the order of the variants.
    pub const NAMES: [&'static str; 14] = [
        "lookup",
        "attributes",
        "create",
        "remove",
        "rename",
        "open",
        "read",
        "write",
        "close",
        "sync",
        "list",
        "xattr",
        "lock",
        "other",
    ];
}

/// How often something took how long.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TimeCounts {
    /// How often it took as long as a bucket of [`ENDS`] says, and longer than the one before. The last one has the
    /// rest.
    pub buckets: [u64; ENDS.len() + 1],
    /// All together, in nanoseconds.
    pub total_ns: u64,
}

impl TimeCounts {
    /// How often it happened.
    pub fn count(&self) -> u64 {
        sum(&self.buckets)
    }

    /// How often it took longer than [`PAUSE_NS`].
    fn pauses(&self) -> u64 {
        let quick = ENDS.iter().take_while(|(_, end)| *end <= PAUSE_NS).count();
        sum(&self.buckets[quick..])
    }

    fn numbers(&mut self) -> Vec<&mut u64> {
        self.buckets.iter_mut().chain([&mut self.total_ns]).collect()
    }

    fn write(&self, metric: Metric, out: &mut String, labels: &[&str]) {
        let mut within = 0_u64;
        let buckets = ENDS.iter().zip(&self.buckets).map(|((end, _), count)| {
            within = within.saturating_add(*count);
            (*end, within)
        });
        metric.distribution(out, labels, buckets, self.count(), self.total_ns as f64 / 1e9);
    }
}

/// Numbers from a fuse pod may be anything.
fn sum(counts: &[u64]) -> u64 {
    counts.iter().fold(0, |sum, n| sum.saturating_add(*n))
}

/// What one client process has counted since it began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MountCounts {
    /// By [`MountOperation`].
    pub operations: [TimeCounts; MountOperation::NAMES.len()],
    /// By [`ERRORS`].
    pub errors: [u64; ERRORS.len()],
    /// The same errors by [`MountOperation`].
    pub failed: [u64; MountOperation::NAMES.len()],
    /// Reads of objects.
    pub store_reads: TimeCounts,
    /// Writes of objects.
    pub store_writes: TimeCounts,
    /// Reads and writes of objects that failed.
    pub store_failures: u64,
    /// Client processes after the mount's first one.
    pub takeovers: u64,
    /// Bytes that applications read.
    pub read_bytes: u64,
    /// Bytes that applications wrote.
    pub written_bytes: u64,
    /// Bytes appended to the journal.
    pub journal_bytes: u64,
    /// Names and attributes from memory.
    pub metadata_hits: u64,
    /// Names and attributes from metanodes.
    pub metadata_misses: u64,
    /// Frames from memory.
    pub data_hits: u64,
    /// Frames that were not in memory.
    pub data_misses: u64,
    /// Frames from the disk cache.
    pub disk_hits: u64,
    /// Frames that the disk cache did not have.
    pub disk_misses: u64,
    /// Bytes that left the disk cache.
    pub disk_evicted: u64,
    /// Bytes that the disk cache did not take.
    pub disk_skipped: u64,
    /// Bytes of the disk cache now.
    pub disk_bytes: u64,
    /// Requests that wait now.
    pub waiting: u64,
    /// Written bytes that are not committed now.
    pub dirty_bytes: u64,
    /// What is open now.
    pub open_files: u64,
    /// Age of the oldest close whose data is not committed now, at least 1; 0 if there is none.
    pub uncommitted_close_ms: u64,
}

impl MountCounts {
    fn pauses(&self) -> u64 {
        let all = self.operations.iter().enumerate().filter(|(n, _)| *n != MountOperation::Lock as usize);
        all.fold(0, |sum, (_, times)| sum.saturating_add(times.pauses()))
    }

    /// All numbers by their names in the item: one list for both directions.
    fn rows(&mut self) -> Vec<(&'static str, &'static str, Vec<&mut u64>)> {
        let mut rows = Vec::new();
        for (name, times) in MountOperation::NAMES.iter().zip(&mut self.operations) {
            rows.push(("operation", *name, times.numbers()));
        }
        for ((name, _), count) in ERRORS.iter().zip(&mut self.errors) {
            rows.push(("error", *name, vec![count]));
        }
        for (name, count) in MountOperation::NAMES.iter().zip(&mut self.failed) {
            rows.push(("failed", *name, vec![count]));
        }
        rows.push(("store", "read", self.store_reads.numbers()));
        rows.push(("store", "write", self.store_writes.numbers()));
        rows.push(("store", "failed", vec![&mut self.store_failures]));
        rows.push(("cache", "metadata", vec![&mut self.metadata_hits, &mut self.metadata_misses]));
        rows.push(("cache", "data", vec![&mut self.data_hits, &mut self.data_misses]));
        rows.push(("cache", "disk", vec![&mut self.disk_hits, &mut self.disk_misses]));
        rows.push(("bytes", "disk", vec![&mut self.disk_evicted, &mut self.disk_skipped]));
        rows.push(("bytes", "application", vec![&mut self.read_bytes, &mut self.written_bytes]));
        rows.push(("bytes", "journal", vec![&mut self.journal_bytes]));
        rows.push(("clients", "after-first", vec![&mut self.takeovers]));
        rows.push(("now", "disk", vec![&mut self.disk_bytes]));
        rows.push(("now", "waiting", vec![&mut self.waiting]));
        rows.push(("now", "dirty", vec![&mut self.dirty_bytes]));
        rows.push(("now", "open", vec![&mut self.open_files]));
        rows.push(("now", "uncommitted-close", vec![&mut self.uncommitted_close_ms]));
        rows
    }

    /// Value of the item: a line `GROUP NAME NUMBER...` for each row that is not 0.
    pub fn encode(mut self) -> Vec<u8> {
        let mut out = String::new();
        for (group, name, numbers) in self.rows().iter().filter(|row| row.2.iter().any(|n| **n > 0)) {
            // Writing to a String cannot fail.
            let _ = write!(out, "{group} {name}");
            for number in numbers {
                let _ = write!(out, " {number}");
            }
            out.push('\n');
        }
        out.into_bytes()
    }

    /// From the item. Lines of another form, or of a newer version, are skipped.
    pub fn decode(bytes: &[u8]) -> MountCounts {
        let mut out = MountCounts::default();
        let mut rows = out.rows();
        for line in String::from_utf8_lossy(bytes).lines() {
            let mut words = line.split(' ');
            let (group, name) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
            let row = rows.iter_mut().find(|row| (row.0, row.1) == (group, name));
            for (number, word) in row.into_iter().flat_map(|row| &mut row.2).zip(words) {
                **number = word.parse().unwrap_or(0);
            }
        }
        drop(rows);
        out
    }
}

/// Writes the metrics of mounts. Each has the values of its labels `volume` and `mountpoint`.
pub fn write_metrics(out: &mut String, mounts: &[(Vec<String>, MountCounts)]) {
    let mut family = |metric: Metric, lines: &dyn Fn(&mut String, [&str; 2], &MountCounts)| {
        metric.begin(out);
        for (labels, counts) in mounts {
            let label = |n: usize| labels.get(n).map_or("", String::as_str);
            lines(out, [label(0), label(1)], counts);
        }
    };
    family(OPERATION_SECONDS, &|out, [volume, point], counts| {
        let seen = MountOperation::NAMES.iter().zip(&counts.operations).filter(|(_, times)| times.count() > 0);
        seen.for_each(|(name, times)| times.write(OPERATION_SECONDS, out, &[volume, point, *name]));
    });
    family(MOUNT_ERRORS, &|out, [volume, point], counts| {
        let all = ERRORS.iter().zip(counts.errors);
        all.for_each(|((name, _), count)| MOUNT_ERRORS.line(out, &[volume, point, *name], count));
    });
    family(OPERATION_ERRORS, &|out, [volume, point], counts| {
        let all = MountOperation::NAMES.iter().zip(counts.failed).filter(|(_, count)| *count > 0);
        all.for_each(|(name, count)| OPERATION_ERRORS.line(out, &[volume, point, *name], count));
    });
    family(STORE_SECONDS, &|out, [volume, point], counts| {
        for (request, times) in [("read", &counts.store_reads), ("write", &counts.store_writes)] {
            times.write(STORE_SECONDS, out, &[volume, point, request]);
        }
    });
    write_table(out, PLAIN, mounts);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each number is another one.
    fn sample() -> MountCounts {
        let mut counts = MountCounts::default();
        let rows = counts.rows();
        rows.into_iter().flat_map(|row| row.2).zip(1..).for_each(|(number, n)| *number = n);
        counts
    }

    #[test]
    fn every_number_comes_back() {
        let counts = sample();
        assert_eq!(MountCounts::decode(&counts.encode()), counts);
        let numbers: usize = sample().rows().iter().map(|row| row.2.len()).sum();
        assert_eq!(numbers * size_of::<u64>(), size_of::<MountCounts>(), "a number has no row");
        assert_eq!(MountCounts::default().encode(), b"");
        assert_eq!(MountOperation::NAMES[MountOperation::Other as usize], "other");
        assert_eq!(MountOperation::NAMES[MountOperation::Lock as usize], "lock");
        assert!(CALLS.is_sorted(), "people look names up");
    }

    #[test]
    fn a_fuse_pod_gives_numbers_and_nothing_else() {
        let hostile = b"operation read 18446744073709551615 1 9\noperation evil\"} 7\nclients after-first -3\n\xff\n\n";
        let counts = MountCounts::decode(hostile);
        assert_eq!(counts.operations[MountOperation::Read as usize].buckets[..3], [u64::MAX, 1, 9]);
        assert_eq!((counts.takeovers, counts.operations[MountOperation::Read as usize].count()), (0, u64::MAX));
        let mut out = String::new();
        write_metrics(&mut out, &[(vec!["v".into(), String::new()], counts)]);
        assert!(!out.contains("evil"), "{out}");
        assert!(out.contains("_count{volume=\"v\",operation=\"read\"} 18446744073709551615\n"), "{out}");
    }

    #[test]
    fn prometheus_sees_what_was_counted() {
        let mut counts = MountCounts { takeovers: 2, metadata_hits: 5, ..MountCounts::default() };
        let times = |buckets| TimeCounts { buckets, total_ns: 2_500_000_000 };
        counts.operations[MountOperation::Write as usize] = times([4, 0, 0, 0, 1, 1, 1]);
        counts.operations[MountOperation::Lock as usize] = times([0, 0, 0, 0, 0, 0, 9]);
        counts.errors[0] = 3;
        counts.failed[MountOperation::Write as usize] = 3;
        let mut out = String::new();
        let labels = |point: &str| vec!["v".to_owned(), point.to_owned()];
        write_metrics(&mut out, &[(labels("/a"), counts), (labels("/b"), MountCounts::default())]);
        for line in [
            "fusefs_mount_operation_seconds_bucket{volume=\"v\",mountpoint=\"/a\",operation=\"write\",le=\"0.1\"} 4",
            "fusefs_mount_operation_seconds_bucket{volume=\"v\",mountpoint=\"/a\",operation=\"write\",le=\"1\"} 5",
            "fusefs_mount_operation_seconds_bucket{volume=\"v\",mountpoint=\"/a\",operation=\"write\",le=\"+Inf\"} 7",
            "fusefs_mount_operation_seconds_sum{volume=\"v\",mountpoint=\"/a\",operation=\"write\"} 2.5",
            "fusefs_mount_errors_total{volume=\"v\",mountpoint=\"/a\",error=\"EIO\"} 3",
            "fusefs_mount_operation_errors_total{volume=\"v\",mountpoint=\"/a\",operation=\"write\"} 3",
            "fusefs_mount_dirty_bytes{volume=\"v\",mountpoint=\"/a\"} 0",
            "fusefs_mount_store_seconds_count{volume=\"v\",mountpoint=\"/b\",request=\"read\"} 0",
            "fusefs_mount_pauses_total{volume=\"v\",mountpoint=\"/a\"} 2",
            "fusefs_mount_takeovers_total{volume=\"v\",mountpoint=\"/a\"} 2",
            "fusefs_mount_metadata_hits_total{volume=\"v\",mountpoint=\"/b\"} 0",
        ] {
            assert!(out.lines().any(|l| l == line), "{line} is missing in\n{out}");
        }
        let types = out.lines().filter(|l| l.starts_with("# TYPE ")).count();
        assert_eq!(types, metric_list().len());
    }
}
