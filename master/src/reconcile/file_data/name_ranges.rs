//! Divides the objects of a large volume into ranges that both the store and the partitions can read selectively. Pure.
//!
//! An object's *name* is its key without the prefix. Within a prefix the store lists by name, and a partition lists by
//! ID. The two orders differ, because names contain decimal numbers without padding: 10 sorts before 9. They agree for
//! the counters of one length and one writer, so a range of names is a few runs of IDs, and a reader seeks to each.

use fusefs_types::{Incarnation, ObjectId, SessionId};

/// Object records asked for at once: under 1 MB.
pub(super) const RECORDS: u32 = 16_384;
/// The same after a seek. Pages double from there, so little is read beyond the end of a run.
const SEEK_RECORDS: u32 = 32;
/// Samples that are taken for each range.
const SAMPLES: u64 = 1024;

fn name(id: ObjectId) -> String {
    format!("{}.{}-{}", id.session, id.incarnation, id.counter)
}

fn is_same_writer(a: ObjectId, b: ObjectId) -> bool {
    (a.session, a.incarnation) == (b.session, b.incarnation)
}

/// Samples the records of a volume in order to divide them.
pub(super) struct RangeSampler {
    range_objects: u64,
    stride: u64,
    seen: u64,
    samples: Vec<ObjectId>,
}

impl RangeSampler {
    /// For ranges of about so many objects.
    pub(super) fn new(range_objects: u64) -> RangeSampler {
        RangeSampler { range_objects, stride: (range_objects / SAMPLES).max(1), seen: 0, samples: Vec::new() }
    }

    pub(super) fn add(&mut self, id: ObjectId) {
        self.seen += 1;
        if self.seen.is_multiple_of(self.stride) {
            self.samples.push(id);
        }
    }

    /// Each possible name is in exactly one of them.
    pub(super) fn ranges(mut self) -> Vec<NameRange> {
        self.samples.sort_by_cached_key(|id| name(*id));
        let step = (self.range_objects / self.stride).max(1) as usize;
        let bounds = self.samples.iter().skip(step).step_by(step).map(|id| Some((*id, name(*id))));
        let (starts, ends) = (std::iter::once(None).chain(bounds.clone()), bounds.chain([None]));
        starts.zip(ends).map(|(after, upto)| NameRange { after, upto }).collect()
    }
}

/// A request for object records.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordPage {
    pub after: Option<ObjectId>,
    pub limit: u32,
}

/// The objects whose names are above that of `after`, up to that of `upto`. The default has all objects.
#[derive(Debug, Default)]
pub(super) struct NameRange {
    after: Option<(ObjectId, String)>,
    upto: Option<(ObjectId, String)>,
}

impl NameRange {
    /// The lower bound, if the object lies before the range.
    fn lies_before(&self, id: ObjectId) -> Option<ObjectId> {
        self.after.as_ref().filter(|(_, bound)| name(id) <= *bound).map(|(bound, _)| *bound)
    }

    /// The upper bound, if the object lies behind the range.
    fn lies_behind(&self, id: ObjectId) -> Option<ObjectId> {
        self.upto.as_ref().filter(|(_, bound)| name(id) > *bound).map(|(bound, _)| *bound)
    }

    pub(super) fn contains(&self, id: ObjectId) -> bool {
        self.lies_before(id).is_none() && self.lies_behind(id).is_none()
    }

    /// The key after which a listing of the range begins in this prefix.
    pub(super) fn key_before(&self, shard: u8) -> Option<String> {
        match &self.after {
            Some((_, bound)) => Some(format!("{shard:02x}/{bound}")),
            // The slash behind a prefix sorts before any digit.
            None => shard.checked_sub(1).map(|before| format!("{before:02x}0")),
        }
    }

    /// The key after which a listing continues whose page has ended with `last`. None: it is complete.
    pub(super) fn next_key(&self, last: String) -> Option<String> {
        match ObjectId::parse(&last) {
            Some(id) if self.lies_before(id).is_some() => self.key_before(id.shard()),
            Some(id) if self.lies_behind(id).is_some() => self.key_before(id.shard().checked_add(1)?),
            _ => Some(last),
        }
    }

    /// The first request to a partition.
    pub(super) fn first_page(&self) -> RecordPage {
        let session = self.after.as_ref().and_then(|(bound, _)| bound.session.0.checked_sub(1)).map(SessionId);
        let after = session.map(|session| ObjectId { session, incarnation: Incarnation(u32::MAX), counter: u64::MAX });
        RecordPage { after, limit: if self.after.is_some() || self.upto.is_some() { SEEK_RECORDS } else { RECORDS } }
    }

    /// The request that follows a full page which has ended with `last`. None: the rest lies behind the range.
    pub(super) fn next_page(&self, page: RecordPage, last: ObjectId) -> Option<RecordPage> {
        let digits = last.counter.checked_ilog10().unwrap_or(0) + 1;
        let skipped_upto = match (self.lies_before(last), self.lies_behind(last)) {
            (None, None) => return Some(RecordPage { after: Some(last), limit: RECORDS.min(2 * page.limit) }),
            (_, Some(bound)) if last.session > bound.session => return None,
            // All other counters of this length lie behind the range too.
            (_, Some(bound)) if is_same_writer(last, bound) => 10_u64.checked_pow(digits).map_or(u64::MAX, |n| n - 1),
            // Those of this length lie before it, up to the one that begins with the digits of the bound.
            (Some(bound), _) if is_same_writer(last, bound) => {
                let first = format!("{:0<width$.width$}", bound.counter.to_string(), width = digits as usize);
                first.parse().map_or(u64::MAX, |first: u64| first.saturating_sub(1))
            }
            _ => u64::MAX,
        };
        let after = Some(ObjectId { counter: skipped_upto.max(last.counter), ..last });
        Some(RecordPage { after, limit: SEEK_RECORDS })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        collections::BTreeSet,
        ops::Bound::{Excluded, Unbounded},
    };

    const KEYS: usize = 4;

    /// Half of them are of one writer. The others have few sessions, many incarnations, and counters of all lengths.
    fn objects(count: u64) -> BTreeSet<ObjectId> {
        let id = |session: u64, incarnation: u64, counter| ObjectId {
            session: SessionId(u128::from(session)),
            incarnation: Incarnation(incarnation as u32),
            counter,
        };
        let scattered = |n: u64| id(n % 5, n % 12, n.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (n % 61));
        (0..count / 2).flat_map(|n| [id(2, 9, n), scattered(n)]).collect()
    }

    fn divide(all: &BTreeSet<ObjectId>, range_objects: u64) -> Vec<NameRange> {
        let mut sampler = RangeSampler::new(range_objects);
        all.iter().for_each(|id| sampler.add(*id));
        sampler.ranges()
    }

    /// What a partition sends for a range.
    fn read_records(all: &BTreeSet<ObjectId>, range: &NameRange) -> Vec<ObjectId> {
        let (mut next, mut read) = (Some(range.first_page()), Vec::new());
        while let Some(asked) = next {
            let rest = all.range((asked.after.map_or(Unbounded, Excluded), Unbounded));
            let page = Vec::from_iter(rest.take(asked.limit as usize).copied());
            next = page.get(asked.limit as usize - 1).and_then(|last| range.next_page(asked, *last));
            read.extend(page);
        }
        read
    }

    /// What a store sends for a range.
    fn list_keys(keys: &BTreeSet<String>, range: &NameRange) -> Vec<ObjectId> {
        let (mut next, mut read) = (Some(range.key_before(0)), Vec::new());
        while let Some(after) = next {
            let page = Vec::from_iter(keys.range((after.map_or(Unbounded, Excluded), Unbounded)).take(KEYS));
            next = page.get(KEYS - 1).and_then(|last| range.next_key((*last).clone())).map(Some);
            read.extend(page.into_iter().filter_map(|key| ObjectId::parse(key)));
        }
        read
    }

    /// Checks that each object is found in exactly one range, and returns how many were read.
    fn reads(all: &BTreeSet<ObjectId>, range_objects: u64, read: impl Fn(&NameRange) -> Vec<ObjectId>) -> usize {
        let (mut found, mut count) = (Vec::new(), 0);
        for range in divide(all, range_objects) {
            let (some, before) = (read(&range), found.len() as u64);
            count += some.len();
            found.extend(some.into_iter().filter(|id| range.contains(*id)));
            assert!(found.len() as u64 - before <= range_objects * 5 / 4, "{range:?} is too large");
        }
        found.sort_unstable();
        assert!(found.iter().eq(all), "{} of {} objects were found", found.len(), all.len());
        count
    }

    #[test]
    fn each_object_is_in_one_range_wherever_the_bounds_lie() {
        let all = objects(3000);
        let keys = BTreeSet::from_iter(all.iter().map(ObjectId::key));
        for range_objects in [7, 100, 999, 5000] {
            reads(&all, range_objects, |range| read_records(&all, range));
        }
        for range_objects in [100, 999, 5000] {
            reads(&all, range_objects, |range| list_keys(&keys, range));
        }
    }

    #[test]
    fn ten_times_the_objects_cost_at_most_twelve_times_the_reads() {
        const RANGE_OBJECTS: u64 = 4096;
        let [few, many] = [12_000, 120_000].map(|count| {
            let all = objects(count);
            let keys = BTreeSet::from_iter(all.iter().map(ObjectId::key));
            // The sampling reads each record too.
            let records = all.len() + reads(&all, RANGE_OBJECTS, |range| read_records(&all, range));
            let listed = reads(&all, RANGE_OBJECTS, |range| list_keys(&keys, range));
            println!("{} objects cost {records} records and {listed} keys", all.len());
            [records, listed].map(|reads| reads as f64 / all.len() as f64)
        });
        assert!(many[0] <= 1.2 * few[0] && many[1] <= 1.2 * few[1], "reads per object: {few:?}, then {many:?}");
    }
}
