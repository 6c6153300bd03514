//! `fusefs stats`: what a mount has counted until now. `fusefs metrics` has the same of all mounts, some seconds old.

use crate::{args::StatsArgs, show::json};
use anyhow::Result;
pub(super) use fusefs_admin::files::place::{mount_at, unheard};
use fusefs_mount_host::{
    counts::{ENDS, ERRORS, MountCounts, MountOperation, TimeCounts, write_metrics},
    live,
};
use serde_json::{Value, json as j};
use std::path::Path;

/// Lower end of the first bucket, for estimates within it.
const SHORTEST_NS: f64 = 10_000.0;
/// What counts is the order of magnitude: buckets are a factor of ten apart.
const DIGITS: f64 = 1000.0;

/// Executes the command.
pub fn run(a: &StatsArgs) -> Result<()> {
    let (point, volume) = mount_at(&a.mountpoint)?;
    let counts = live::counts(&point).map_err(|e| unheard(&point, e))?;
    if a.output.json {
        return json(&value(&point, &volume, &counts));
    }
    let mut text = String::new();
    write_metrics(&mut text, &[(vec![volume, point.display().to_string()], counts)]);
    print!("{text}");
    Ok(())
}

/// How long a share of all took at most, in milliseconds: an estimate, because only buckets are counted. None = there
/// was nothing.
pub(super) fn quantile(times: &TimeCounts, share: f64) -> Option<f64> {
    let rank = times.count() as f64 * share;
    let (mut before, mut low) = (0.0, SHORTEST_NS);
    for (count, (_, end)) in times.buckets.iter().zip(ENDS) {
        let (count, high) = (*count as f64, end as f64);
        if count > 0.0 && before + count >= rank {
            return Some(ms(low * (high / low).powf((rank - before) / count)));
        }
        (before, low) = (before + count, high);
    }
    (times.count() > 0).then(|| ms(low)) // at least so long
}

/// Milliseconds, rounded.
pub(super) fn ms(ns: f64) -> f64 {
    (ns / 1e6 * DIGITS).round() / DIGITS
}

fn times(t: &TimeCounts) -> Value {
    j!({"count": t.count(), "total_ms": ms(t.total_ns as f64), "p50_ms": quantile(t, 0.5), "p99_ms": quantile(t, 0.99)})
}

/// For scripts.
pub(super) fn value(point: &Path, volume: &str, c: &MountCounts) -> Value {
    let operations = MountOperation::NAMES.iter().zip(&c.operations).zip(c.failed).map(|((name, t), failed)| {
        let mut value = times(t);
        value["operation"] = (*name).into();
        value["errors"] = failed.into();
        value
    });
    let errors = ERRORS.iter().zip(c.errors).map(|((name, _), count)| ((*name).to_owned(), count.into()));
    let mut value = j!({
        "mountpoint": point.display().to_string(), "volume": volume, "operations": operations.collect::<Vec<_>>(),
        "errors": errors.collect::<serde_json::Map<_, _>>(), "store_reads": times(&c.store_reads),
        "store_writes": times(&c.store_writes),
    });
    for (name, number) in [
        ("store_failures", c.store_failures),
        ("takeovers", c.takeovers),
        ("read_bytes", c.read_bytes),
        ("written_bytes", c.written_bytes),
        ("journal_bytes", c.journal_bytes),
        ("metadata_hits", c.metadata_hits),
        ("metadata_misses", c.metadata_misses),
        ("data_hits", c.data_hits),
        ("data_misses", c.data_misses),
        ("disk_hits", c.disk_hits),
        ("disk_misses", c.disk_misses),
        ("disk_evicted_bytes", c.disk_evicted),
        ("disk_skipped_bytes", c.disk_skipped),
        ("disk_bytes", c.disk_bytes),
        ("waiting", c.waiting),
        ("dirty_bytes", c.dirty_bytes),
        ("open_files", c.open_files),
    ] {
        value[name] = number.into();
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_lie_in_the_bucket_that_has_them() {
        let times = TimeCounts { buckets: [0, 98, 0, 2, 0, 0, 0], total_ns: 1 };
        let (half, most) = (quantile(&times, 0.5).unwrap(), quantile(&times, 0.99).unwrap());
        assert!((0.1..1.0).contains(&half) && (10.0..100.0).contains(&most), "{half} {most}");
        assert_eq!(quantile(&TimeCounts::default(), 0.5), None);
        let late = TimeCounts { buckets: [0, 0, 0, 0, 0, 0, 1], total_ns: 1 };
        assert_eq!(quantile(&late, 0.5), Some(10_000.0), "it took longer than the last end");
    }

    #[test]
    fn a_path_without_a_mount_is_named() {
        let refused = mount_at(Path::new("/proc")).unwrap_err();
        assert_eq!(refused.to_string(), "no volume is mounted at /proc");
    }
}
