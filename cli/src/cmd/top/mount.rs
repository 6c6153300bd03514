//! What a mount is doing.

use super::{Order, View, rate};
use crate::{
    cmd::stats::{mount_at, quantile, unheard},
    out::plain,
    show::{self, bytes},
    table::Table,
};
use anyhow::Result;
use fusefs_mount_host::{
    condition::local_mount,
    counts::{MountCounts, MountOperation, TimeCounts},
    live,
};
use fusefs_types::problems::{Fault, lasting};
use serde_json::{Value, json as j};
use std::{
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::time::Instant;

/// A mount at its last two looks.
pub struct MountView {
    point: PathBuf,
    volume: String,
    counts: MountCounts,
    looked: Instant,
    seen: Seen,
}

/// What happened between them.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    /// Counts of this time; what counts the present moment is as it is now.
    pub counts: MountCounts,
    /// How long it was.
    pub over: Duration,
    /// What the mount waits for.
    pub faults: Vec<Fault>,
}

impl MountView {
    /// Finds the mount.
    pub fn new(path: &Path) -> Result<MountView> {
        let (point, volume) = mount_at(path)?;
        let (counts, seen) = (MountCounts::default(), Seen::default());
        Ok(MountView { point, volume, counts, looked: Instant::now(), seen })
    }
}

impl View for MountView {
    fn look(&mut self) -> Result<()> {
        let counts = match live::counts(&self.point) {
            Ok(counts) => counts,
            // It is being replaced: until its successor responds, nothing is new.
            Err(_) if !self.seen.over.is_zero() && mount_at(&self.point).is_ok() => self.counts,
            Err(e) => return Err(unheard(&self.point, e)),
        };
        let faults = local_mount(&self.point).and_then(|mount| mount.faults).unwrap_or_default();
        self.seen = Seen { counts: since(&counts, &self.counts), over: self.looked.elapsed(), faults };
        (self.counts, self.looked) = (counts, Instant::now());
        Ok(())
    }

    fn text(&self, _: Order) -> String {
        text(&self.point, &self.volume, &self.seen)
    }

    fn value(&self) -> Value {
        value(&self.point, &self.volume, &self.seen)
    }
}

/// What was counted after `before`. Another client process has begun at 0.
fn since(now: &MountCounts, before: &MountCounts) -> MountCounts {
    let mut new = *now;
    if now.takeovers != before.takeovers {
        return new;
    }
    let less = |new: &mut u64, before: u64| *new = new.saturating_sub(before);
    let fewer = |new: &mut TimeCounts, before: &TimeCounts| {
        new.buckets.iter_mut().zip(before.buckets).for_each(|(new, before)| less(new, before));
        less(&mut new.total_ns, before.total_ns);
    };
    new.operations.iter_mut().zip(&before.operations).for_each(|(new, before)| fewer(new, before));
    new.failed.iter_mut().zip(before.failed).for_each(|(new, before)| less(new, before));
    fewer(&mut new.store_reads, &before.store_reads);
    fewer(&mut new.store_writes, &before.store_writes);
    for (new, before) in [
        (&mut new.store_failures, before.store_failures),
        (&mut new.read_bytes, before.read_bytes),
        (&mut new.written_bytes, before.written_bytes),
        (&mut new.journal_bytes, before.journal_bytes),
        (&mut new.metadata_hits, before.metadata_hits),
        (&mut new.metadata_misses, before.metadata_misses),
        (&mut new.data_hits, before.data_hits),
        (&mut new.data_misses, before.data_misses),
        (&mut new.disk_hits, before.disk_hits),
        (&mut new.disk_misses, before.disk_misses),
        (&mut new.disk_evicted, before.disk_evicted),
        (&mut new.disk_skipped, before.disk_skipped),
    ] {
        less(new, before);
    }
    new
}

/// The share of the requests that was served from a cache, in percent; None = there was no request.
fn from_cache(hits: u64, misses: u64) -> Option<u64> {
    hits.saturating_mul(100).checked_div(hits.saturating_add(misses))
}

/// Rows that have something to show: name, times, errors.
fn rows(c: &MountCounts) -> Vec<(String, &TimeCounts, u64)> {
    let operations = MountOperation::NAMES.iter().zip(&c.operations).zip(c.failed);
    let operations = operations.map(|((name, times), failed)| ((*name).to_owned(), times, failed));
    let store = [("store get", &c.store_reads, 0), ("store put", &c.store_writes, c.store_failures)];
    let store = store.map(|(name, times, failed)| (name.to_owned(), times, failed));
    operations.chain(store).filter(|(_, times, failed)| times.count() > 0 || *failed > 0).collect()
}

/// The text for users.
fn text(point: &Path, volume: &str, seen: &Seen) -> String {
    let (c, over) = (&seen.counts, seen.over);
    let speed = |n: u64| format!("{}/s", bytes(rate(n as f64, over) as u64));
    let share = |hits, misses| from_cache(hits, misses).map_or("-".to_owned(), |share| format!("{share} %"));
    let mut out = format!(
        "{} (volume {})\n{} requests wait, {} files are open, {} are not committed yet\n\
         read {}, written {}, journal {}\nfrom memory: {} of names and attributes, {} of file data\n",
        plain(&point.display().to_string()),
        plain(volume),
        c.waiting,
        c.open_files,
        bytes(c.dirty_bytes),
        speed(c.read_bytes),
        speed(c.written_bytes),
        speed(c.journal_bytes),
        share(c.metadata_hits, c.metadata_misses),
        share(c.data_hits, c.data_misses),
    );
    if c.disk_bytes > 0 {
        let found = share(c.disk_hits, c.disk_misses);
        out += &format!("from the disk cache: {found} of other file data (it has {})\n", bytes(c.disk_bytes));
    }
    for f in &seen.faults {
        let subject = if f.subject.is_empty() { String::new() } else { format!("{}: ", plain(&f.subject)) };
        out += &format!("! {subject}{} (for {})\n", plain(&f.text), lasting(f.for_ms));
    }
    let mut table = Table::new(&["OPERATION", ">PER S", ">P50 MS", ">P99 MS", ">ERRORS"]);
    let time = |times, share| quantile(times, share).map_or_else(String::new, |ms| format!("{ms:.2}"));
    for (name, times, failed) in rows(c) {
        let per_s = rate(times.count() as f64, over);
        table.row([&name, &per_s, &time(times, 0.5), &time(times, 0.99), &failed]);
    }
    out + &format!("\n{table}")
}

/// For scripts.
pub fn value(point: &Path, volume: &str, seen: &Seen) -> Value {
    let (c, over) = (&seen.counts, seen.over);
    let row = |(name, times, failed): (String, &TimeCounts, u64)| {
        j!({"operation": name, "per_s": rate(times.count() as f64, over), "p50_ms": quantile(times, 0.5),
            "p99_ms": quantile(times, 0.99), "errors": failed})
    };
    let mut value = j!({
        "mountpoint": point.display().to_string(), "volume": volume,
        "over_ms": u64::try_from(over.as_millis()).unwrap_or(u64::MAX),
        "operations": rows(c).into_iter().map(row).collect::<Vec<_>>(),
        "metadata_from_memory_percent": from_cache(c.metadata_hits, c.metadata_misses),
        "data_from_memory_percent": from_cache(c.data_hits, c.data_misses),
        "data_from_disk_percent": from_cache(c.disk_hits, c.disk_misses),
        "faults": seen.faults.iter().map(show::fault).collect::<Vec<_>>(),
    });
    for (name, count) in [
        ("read_bytes_per_s", c.read_bytes),
        ("written_bytes_per_s", c.written_bytes),
        ("journal_bytes_per_s", c.journal_bytes),
    ] {
        value[name] = rate(count as f64, over).into();
    }
    for (name, now) in [
        ("waiting", c.waiting),
        ("dirty_bytes", c.dirty_bytes),
        ("open_files", c.open_files),
        ("disk_bytes", c.disk_bytes),
    ] {
        value[name] = now.into();
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(reads: u64) -> MountCounts {
        let mut counts = MountCounts { read_bytes: reads * 4096, waiting: 2, metadata_hits: 9, ..Default::default() };
        counts.operations[MountOperation::Read as usize].buckets[1] = reads;
        counts.failed[MountOperation::Read as usize] = reads / 10;
        counts
    }

    #[test]
    fn only_what_is_new_is_shown() {
        let new = since(&counts(150), &counts(100));
        assert_eq!((new.operations[MountOperation::Read as usize].count(), new.read_bytes), (50, 50 * 4096));
        assert_eq!((new.waiting, new.metadata_hits), (2, 0));
        let next = MountCounts { takeovers: 1, ..counts(20) };
        assert_eq!(since(&next, &counts(100)).read_bytes, 20 * 4096, "the next client has begun at 0");
        let fault = Fault {
            key: "waits".into(),
            subject: "partition 4".into(),
            text: "it waits".into(),
            for_ms: 8_000,
            job: None,
        };
        let seen = Seen { counts: new, over: Duration::from_secs(2), faults: vec![fault] };
        let text = text(Path::new("/mnt/home"), "home", &seen);
        for line in [
            "2 requests wait, 0 files are open, 0 B are not committed yet",
            "read 100.0 KiB/s, written 0 B/s, journal 0 B/s",
            "from memory: - of names and attributes, - of file data",
            "! partition 4: it waits (for 8 s)",
            "read          25    0.32    0.98       5",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} is missing in\n{text}");
        }
        assert!(!text.contains("write ") && !text.contains("disk"), "{text}");
        let disk = MountCounts { disk_hits: 3, disk_misses: 1, disk_bytes: 5 << 20, ..MountCounts::default() };
        let seen = Seen { counts: disk, over: Duration::from_secs(2), faults: Vec::new() };
        let text = super::text(Path::new("/mnt/home"), "home", &seen);
        assert!(text.contains("\nfrom the disk cache: 75 % of other file data (it has 5.0 MiB)\n"), "{text}");
    }

    #[test]
    fn shares_are_of_all_queries() {
        assert_eq!((from_cache(0, 0), from_cache(3, 1), from_cache(0, 5)), (None, Some(75), Some(0)));
    }
}
