//! The packed tree against `BTreeMap`, with clones that must not change.

use fusefs_meta_state::store::{BLOCK_BYTES, ChangedBlock, Key, PackedTree, Tree};
use proptest::prelude::*;
use std::collections::BTreeMap;

fn same(tree: &PackedTree, model: &BTreeMap<Vec<u8>, Vec<u8>>) {
    assert_eq!(tree.len(), model.len() as u64);
    let all: Vec<_> = tree.scan(vec![]).map(|(k, v)| (k.to_vec(), v.to_vec())).collect();
    let want: Vec<_> = model.iter().map(|(k, v)| (k.clone(), v.clone())).collect();
    assert_eq!(all, want);
}

/// Keys in a few families with long prefixes. Some are prefixes of others, and one is empty.
fn key_of(n: u16) -> Vec<u8> {
    let [family, member] = [n / 100, n % 100].map(|part| part as u8);
    let mut key = vec![family; 30 * usize::from(family)];
    key.extend([member / 10, member % 10].into_iter().take(usize::from(member.min(2))));
    key
}

/// An earlier state, with the blocks of `tree` that have changed since.
fn with_changes(mut old: BTreeMap<Vec<u8>, Vec<u8>>, tree: &PackedTree, since: u64) -> BTreeMap<Vec<u8>, Vec<u8>> {
    for block in tree.changed(since) {
        old.retain(|key, _| key[..] < *block.from || block.to.is_some_and(|to| key[..] >= *to));
        old.extend(block.records.iter().map(|(key, value)| (key.to_vec(), value.to_vec())));
    }
    old
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn like_a_btree_map(ops in prop::collection::vec((0u8..11, 0u16..400, 0usize..700), 1..400)) {
        let mut tree = PackedTree::default();
        let mut model = BTreeMap::new();
        let mut frozen = None;
        for (i, (op, key, size)) in ops.into_iter().enumerate() {
            let key = key_of(key);
            match op {
                0..=5 => {
                    let value = vec![op; size];
                    prop_assert_eq!(tree.put(&key, &value, i as u64), model.insert(key, value).is_none());
                }
                6 | 7 => prop_assert_eq!(tree.remove(&key, i as u64), model.remove(&key).is_some()),
                8 => frozen = Some((tree.clone(), model.clone(), i as u64)),
                9 => {
                    let to = (size < 400).then(|| key_of(size as u16)).filter(|to| *to > key);
                    let inside = |other: &Vec<u8>| *other >= key && to.as_ref().is_none_or(|to| other < to);
                    let keys = (0..400).step_by(1 + size).map(key_of).filter(inside);
                    let new: BTreeMap<_, _> = keys.map(|key| (key, vec![9; 20])).collect();
                    let records = new.iter().map(|(key, value)| (Key::from_slice(key), &value[..])).collect();
                    tree.replace_range(&ChangedBlock { at: i as u64, from: &key, to: to.as_deref(), records }).unwrap();
                    model.retain(|key, _| !inside(key));
                    model.extend(new);
                }
                _ => {
                    prop_assert_eq!(tree.get(&key), model.get(&key).map(|v| &v[..]));
                    let floor = model.range(..=key.clone()).next_back().map(|(k, v)| (k.clone(), &v[..]));
                    prop_assert_eq!(tree.floor(&key).map(|(k, v)| (k.to_vec(), v)), floor);
                    let above: Vec<_> = tree.scan(key.clone()).take(3).map(|(k, _)| k.to_vec()).collect();
                    let want: Vec<_> = model.range(key..).take(3).map(|(k, _)| k.clone()).collect();
                    prop_assert_eq!(above, want);
                }
            }
        }
        same(&tree, &model);
        if let Some((mut old_tree, old, since)) = frozen {
            same(&old_tree, &old);
            same(&tree, &with_changes(old, &tree, since));
            tree.changed(since).try_for_each(|block| old_tree.replace_range(&block)).unwrap();
            same(&old_tree, &model);
        }
    }
}

#[test]
fn removing_everything_leaves_nothing() {
    let mut tree = PackedTree::default();
    for i in 0..20_000u32 {
        tree.put(&i.to_be_bytes(), &[1; 30], 1);
    }
    let full = tree.blocks().count();
    for i in (0..20_000u32).filter(|i| i % 50 != 0) {
        tree.remove(&i.to_be_bytes(), 2);
    }
    assert_eq!(tree.len(), 400);
    assert!(tree.blocks().count() * 10 < full, "sparse blocks are merged: {} of {full}", tree.blocks().count());
    for i in 0..20_000u32 {
        tree.remove(&i.to_be_bytes(), 3);
    }
    assert_eq!((tree.len(), tree.scan(vec![]).count()), (0, 0));
}

#[test]
fn changed_blocks_have_all_removals_and_little_else() {
    let mut tree = PackedTree::default();
    let mut model: BTreeMap<_, _> = (0..20_000u32).map(|i| (i.to_be_bytes().to_vec(), vec![1; 30])).collect();
    model.iter().for_each(|(key, value)| _ = tree.put(key, value, 1));
    assert_eq!(tree.changed(1).count(), 0);
    // One record; whole blocks between full ones; most of each block, so that they merge; all.
    let rounds: [(fn(u32) -> bool, usize); 4] =
        [(|i| i == 7, 1), (|i| (5000..6000).contains(&i), 4), (|i| i % 9 != 0, usize::MAX), (|_| true, 1)];
    for ((goes, most), at) in rounds.into_iter().zip(2..) {
        let old = model.clone();
        for key in (0..20_000).filter(|i| goes(*i)).map(u32::to_be_bytes) {
            assert_eq!(tree.remove(&key, at), model.remove(&key[..]).is_some());
        }
        assert!(tree.changed(at - 1).count() <= most, "at {at}: {}", tree.changed(at - 1).count());
        assert!(with_changes(old, &tree, at - 1) == model, "at {at}");
    }
}

#[test]
fn a_block_that_is_out_of_order_changes_nothing() {
    let model = BTreeMap::from([(b"c".to_vec(), vec![1])]);
    let mut tree = PackedTree::default();
    tree.put(b"c", &[1], 1);
    for (from, to, keys) in [("b", "e", "dc"), ("b", "e", "cc"), ("b", "e", "ac"), ("b", "e", "ce"), ("e", "b", "")] {
        let records = keys.bytes().map(|key| (Key::from_slice(&[key]), &[2][..])).collect();
        let block = ChangedBlock { at: 2, from: from.as_bytes(), to: Some(to.as_bytes()), records };
        assert!(tree.replace_range(&block).is_err(), "{keys} from {from} to {to}");
        same(&tree, &model);
    }
}

#[test]
fn the_prefix_of_neighbours_takes_no_room() {
    let mut tree = PackedTree::default();
    for i in 0..20_000u32 {
        tree.put(&[&[7; 40][..], &i.to_be_bytes()].concat(), &[1; 16], 1);
    }
    assert!(tree.blocks().count() <= 20_000 * 21 / BLOCK_BYTES, "{} blocks", tree.blocks().count());
}
