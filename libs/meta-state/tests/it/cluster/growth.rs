//! Partitions are added beside renames, quotas, the trash and fsck.

use super::{cases, cluster, judge, quota_scripts, scripts};
use fusefs_meta_state::Faults;
use proptest::prelude::*;
use std::collections::BTreeMap;

#[test]
fn a_volume_that_gains_partitions_behaves_like_one_tree() {
    let (mut all, mut used) = (BTreeMap::<String, u64>::new(), 0);
    for (n, (seed, scripts)) in cases(400, prop_oneof![scripts(), quota_scripts()]).enumerate() {
        let mut c = cluster(seed, &scripts, Faults::default());
        c.begin_small();
        c.raise().unwrap();
        if n % 4 == 0 {
            c.keep_removed().unwrap();
        }
        c.check_all_the_time();
        let judged = c.run().and_then(|()| {
            used += u32::from(c.uses_last_partition());
            judge(c, Faults::default())
        });
        let counts = judged.unwrap_or_else(|e| panic!("seed {seed:#x}: {e}"));
        counts.into_iter().for_each(|(what, n)| *all.entry(what).or_default() += n);
    }
    assert!(used > 100, "the last partition got inodes in {used} cases");
    for what in ["partition gained during a transaction", "transaction: Renamed", "a name was kept", "check"] {
        assert!(all.get(what).is_some_and(|n| *n >= 10), "{what}: {all:?}");
    }
}
