//! The index of a tree's blocks ([`crate::store`]): a copy-on-write B+ tree from separators to values.
//!
//! Every access to a record asks for the last separator at or below its key. `imbl::OrdMap` answers that with two
//! cursors on the heap, which costs more than finding the record in its block. Here it is one descent.

use std::{cmp::Ordering, iter::successors, sync::Arc};

/// Most children of a node. A change copies one node per level while a clone holds the tree.
const FANOUT: usize = 16;

/// The first 16 bytes of a key, padded with zeroes. Keys whose heads differ are in the order of their heads.
fn head_of(key: &[u8]) -> u128 {
    let short = || key.iter().fold(0, |head: u128, byte| head << 8 | u128::from(*byte));
    match key.first_chunk() {
        Some(head) => u128::from_be_bytes(*head),
        None => short().unbounded_shl(128 - 8 * key.len() as u32),
    }
}

#[derive(Clone)]
struct Separator {
    head: u128,
    key: Arc<[u8]>,
}

/// A key that is looked for.
#[derive(Clone, Copy)]
struct Probe<'a> {
    head: u128,
    key: &'a [u8],
}

impl<'a> Probe<'a> {
    fn new(key: &'a [u8]) -> Probe<'a> {
        Probe { head: head_of(key), key }
    }
    /// How a separator compares with it.
    fn order_of(self, separator: &Separator) -> Ordering {
        separator.head.cmp(&self.head).then_with(|| separator.key[..].cmp(self.key))
    }
}

#[derive(Clone)]
enum Below<V> {
    Value(V),
    Node(Arc<IndexNode<V>>),
}

/// Its children are all values or all nodes. It has at least one, except while it is being changed.
#[derive(Clone)]
struct IndexNode<V> {
    /// The least key below each child. Copies of the node share them until one changes.
    keys: Arc<Vec<Separator>>,
    children: Vec<Below<V>>,
}

/// A separator and its value.
type Indexed<'a, V> = (&'a Arc<[u8]>, &'a V);

impl<V: Clone> IndexNode<V> {
    fn empty() -> Self {
        IndexNode { keys: Arc::default(), children: Vec::new() }
    }
    /// How many of its keys are at or below this one.
    fn upto(&self, probe: Probe<'_>) -> usize {
        self.keys.partition_point(|separator| probe.order_of(separator).is_le())
    }
    fn add(&mut self, i: usize, separator: Separator, child: Below<V>) {
        Arc::make_mut(&mut self.keys).insert(i, separator);
        self.children.insert(i, child);
    }
    fn add_node(&mut self, i: usize, node: Arc<Self>) {
        if let Some(least) = node.keys.first() {
            self.add(i, least.clone(), Below::Node(node));
        }
    }
    fn take(&mut self, i: usize) -> Below<V> {
        Arc::make_mut(&mut self.keys).remove(i);
        self.children.remove(i)
    }
    fn node(&self, i: usize) -> Option<&Arc<Self>> {
        if let Below::Node(node) = self.children.get(i)? { Some(node) } else { None }
    }
    /// Child `i` has changed: notes its least key, or drops it if it is empty.
    fn follow(&mut self, i: usize) {
        match self.node(i).map(|child| child.keys.first()) {
            Some(Some(least)) if !Arc::ptr_eq(&least.key, &self.keys[i].key) => {
                let least = least.clone();
                Arc::make_mut(&mut self.keys)[i] = least;
            }
            Some(None) => drop(self.take(i)),
            _ => {}
        }
    }
    /// Takes away the upper half of a node that has too many children.
    fn overflow(&mut self) -> Option<Arc<Self>> {
        if self.children.len() <= FANOUT {
            return None;
        }
        let keys = Arc::make_mut(&mut self.keys);
        let upper =
            IndexNode { keys: Arc::new(keys.split_off(FANOUT / 2)), children: self.children.split_off(FANOUT / 2) };
        keys.shrink_to_fit();
        self.children.shrink_to_fit();
        Some(Arc::new(upper))
    }
    /// Joins the children `i` and `i + 1` if they are small nodes.
    fn join_small(&mut self, i: usize) {
        let Some((lower, upper)) = self.node(i).zip(self.node(i + 1)) else { return };
        if lower.children.len() + upper.children.len() <= FANOUT * 3 / 4 {
            let keys = Arc::new([&lower.keys[..], &upper.keys[..]].concat());
            let children = [&lower.children[..], &upper.children[..]].concat();
            self.children[i] = Below::Node(Arc::new(IndexNode { keys, children }));
            self.take(i + 1);
        }
    }
    /// True when the key is new.
    fn insert(&mut self, probe: Probe<'_>, value: V) -> bool {
        let upto = self.upto(probe);
        let i = upto.saturating_sub(1);
        match self.children.get_mut(i) {
            Some(Below::Node(child)) => {
                let child = Arc::make_mut(child);
                let is_new = child.insert(probe, value);
                if let Some(upper) = child.overflow() {
                    self.add_node(i + 1, upper);
                }
                self.follow(i);
                is_new
            }
            Some(Below::Value(old)) if probe.order_of(&self.keys[i]).is_eq() => {
                *old = value;
                false
            }
            _ => {
                self.add(upto, Separator { head: probe.head, key: probe.key.into() }, Below::Value(value));
                true
            }
        }
    }
    fn remove(&mut self, probe: Probe<'_>) -> Option<V> {
        let i = self.upto(probe).checked_sub(1)?;
        if let Below::Node(child) = &mut self.children[i] {
            let value = Arc::make_mut(child).remove(probe)?;
            self.follow(i);
            self.join_small(i);
            self.join_small(i.saturating_sub(1));
            return Some(value);
        }
        match probe.order_of(&self.keys[i]).is_eq().then(|| self.take(i))? {
            Below::Value(value) => Some(value),
            Below::Node(_) => None,
        }
    }
    /// The last entry of those whose separators are `wanted`, which are the lowest ones.
    fn last_of(&self, wanted: impl Fn(&Separator) -> bool) -> Option<Indexed<'_, V>> {
        let mut node = self;
        loop {
            let i = node.keys.partition_point(&wanted).checked_sub(1)?;
            match &node.children[i] {
                Below::Node(child) => node = child,
                Below::Value(value) => return Some((&node.keys[i].key, value)),
            }
        }
    }
    fn first_leaf(&self) -> &Self {
        self.node(0).map_or(self, |child| child.first_leaf())
    }
    /// The leaf with the first key above this one, and its place there.
    fn leaf_behind(&self, probe: Probe<'_>) -> Option<(&Self, usize)> {
        let upto = self.upto(probe);
        if self.node(0).is_none() {
            return (upto < self.children.len()).then_some((self, upto));
        }
        let inside = upto.checked_sub(1).and_then(|i| self.node(i)?.leaf_behind(probe));
        inside.or_else(|| Some((self.node(upto)?.first_leaf(), 0)))
    }
    fn values_from(&self, start: usize) -> impl Iterator<Item = Indexed<'_, V>> {
        self.keys.iter().zip(&self.children).skip(start).filter_map(|(separator, child)| match child {
            Below::Value(value) => Some((&separator.key, value)),
            Below::Node(_) => None,
        })
    }
}

/// An ordered map from byte strings. `Clone` is O(1), and an empty one has no allocation.
#[derive(Clone, Default)]
pub(crate) struct BlockIndex<V> {
    root: Option<Arc<IndexNode<V>>>,
    len: usize,
}

impl<V: Clone> BlockIndex<V> {
    pub fn len(&self) -> usize {
        self.len
    }
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }
    pub fn get(&self, key: &[u8]) -> Option<&V> {
        self.floor(key).filter(|(found, _)| found[..] == *key).map(|(_, value)| value)
    }
    /// The last entry at or below `key`.
    pub fn floor(&self, key: &[u8]) -> Option<Indexed<'_, V>> {
        let (root, probe) = (self.root.as_ref()?, Probe::new(key));
        root.last_of(|separator| probe.order_of(separator).is_le())
    }
    /// The same, to change it.
    pub fn floor_mut(&mut self, key: &[u8]) -> Option<(&Arc<[u8]>, &mut V)> {
        let (mut node, probe) = (Arc::make_mut(self.root.as_mut()?), Probe::new(key));
        loop {
            let i = node.upto(probe).checked_sub(1)?;
            match &mut node.children[i] {
                Below::Node(child) => node = Arc::make_mut(child),
                Below::Value(value) => return Some((&node.keys[i].key, value)),
            }
        }
    }
    /// The last entry below `key`.
    pub fn before(&self, key: &[u8]) -> Option<Indexed<'_, V>> {
        let (root, probe) = (self.root.as_ref()?, Probe::new(key));
        root.last_of(|separator| probe.order_of(separator).is_lt())
    }
    /// The entries above `key`, ascending.
    pub fn behind<'a>(&'a self, key: &[u8]) -> impl Iterator<Item = Indexed<'a, V>> + use<'a, V> {
        self.starting_at(self.root.as_ref().and_then(|root| root.leaf_behind(Probe::new(key))))
    }
    /// All entries, ascending.
    pub fn iter(&self) -> impl Iterator<Item = Indexed<'_, V>> {
        self.starting_at(self.root.as_ref().map(|root| (root.first_leaf(), 0)))
    }
    fn starting_at<'a>(&'a self, first: Option<(&'a IndexNode<V>, usize)>) -> impl Iterator<Item = Indexed<'a, V>> {
        let leaves = successors(first, |(leaf, _)| self.root.as_ref()?.leaf_behind(Probe::new(&leaf.keys.last()?.key)));
        leaves.flat_map(|(leaf, start)| leaf.values_from(start))
    }
    /// Inserts or replaces.
    pub fn insert(&mut self, key: &[u8], value: V) {
        let root = self.root.get_or_insert_with(|| Arc::new(IndexNode::empty()));
        let node = Arc::make_mut(root);
        self.len += usize::from(node.insert(Probe::new(key), value));
        if let Some(upper) = node.overflow() {
            let mut above = IndexNode::empty();
            above.add_node(0, Arc::clone(root));
            above.add_node(1, upper);
            *root = Arc::new(above);
        }
    }
    pub fn remove(&mut self, key: &[u8]) -> Option<V> {
        let value = Arc::make_mut(self.root.as_mut()?).remove(Probe::new(key))?;
        self.len -= 1;
        while let Some(only) = self.root.as_ref().filter(|root| root.children.len() == 1).and_then(|root| root.node(0))
        {
            self.root = Some(Arc::clone(only));
        }
        self.root.take_if(|root| root.children.is_empty());
        Some(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::{collections::BTreeMap, ops::Bound};

    type Model = BTreeMap<Vec<u8>, usize>;

    /// Short ones, and ones that differ only behind their heads, often by trailing zeroes.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        let tail = prop::collection::vec(prop::sample::select(vec![0, 1, 2, 255]), 0..6);
        (prop::sample::select(vec![0, 13, 16]), tail).prop_map(|(zeroes, tail)| [vec![0; zeroes], tail].concat())
    }

    fn owned<K: AsRef<[u8]>>((key, value): (&K, &usize)) -> (Vec<u8>, usize) {
        (key.as_ref().to_vec(), *value)
    }

    /// Checks the invariants, and returns the height and the number of nodes.
    fn shape(node: &IndexNode<usize>) -> (usize, usize) {
        assert!((1..=FANOUT).contains(&node.children.len()) && node.keys.len() == node.children.len());
        let below = (0..node.children.len()).filter_map(|i| {
            node.node(i).inspect(|child| assert_eq!(child.keys[0].key, node.keys[i].key)).map(|child| shape(child))
        });
        let below: Vec<_> = below.collect();
        assert!(below.is_empty() || below.len() == node.children.len() && below.iter().all(|b| b.0 == below[0].0));
        (1 + below.first().map_or(0, |b| b.0), 1 + below.iter().map(|b| b.1).sum::<usize>())
    }

    fn compare(index: &BlockIndex<usize>, model: &Model, key: &Vec<u8>) {
        assert_eq!((index.len(), index.get(key)), (model.len(), model.get(key)));
        assert_eq!(index.floor(key).map(owned), model.range(..=key.clone()).next_back().map(owned));
        assert_eq!(index.before(key).map(owned), model.range(..key.clone()).next_back().map(owned));
        let behind = model.range::<Vec<u8>, _>((Bound::Excluded(key), Bound::Unbounded));
        assert!(index.behind(key).map(owned).take(FANOUT + 1).eq(behind.map(owned).take(FANOUT + 1)));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn it_and_its_clones_behave_like_ordered_maps(steps in prop::collection::vec((0..6_u8, key()), 0..3000)) {
            let (mut index, mut model, mut clones) = (BlockIndex::default(), Model::new(), Vec::new());
            let rest = |model: &Model| model.keys().map(|key| (0, key.clone())).collect::<Vec<_>>();
            let mut steps = steps;
            while !steps.is_empty() {
                for (n, (action, key)) in steps.iter().enumerate() {
                    match action {
                        0 => assert_eq!(index.remove(key), model.remove(key)),
                        1 => {
                            index.floor_mut(key).into_iter().for_each(|(_, value)| *value = n);
                            model.range_mut(..=key.clone()).next_back().into_iter().for_each(|(_, value)| *value = n);
                        }
                        _ => {
                            index.insert(key, n);
                            model.insert(key.clone(), n);
                        }
                    }
                    compare(&index, &model, key);
                    if n % 97 == 0 {
                        clones.push((index.clone(), model.clone()));
                    }
                }
                steps = rest(&model);
                steps.sort_by_key(|(_, key)| model[key]);
            }
            assert!(index.root.is_none());
            for (index, model) in clones {
                index.root.as_deref().map(shape);
                assert!(index.iter().map(owned).eq(model.iter().map(owned)));
            }
        }
    }

    #[test]
    fn scattered_removals_leave_few_nodes() {
        let mut index = BlockIndex::default();
        (0..10_000_usize).for_each(|n| index.insert(&n.to_be_bytes(), n));
        assert!(shape(index.root.as_ref().unwrap()).0 <= 5);
        for n in (0..10_000_usize).filter(|n| n % 100 != 0) {
            assert_eq!(index.remove(&n.to_be_bytes()), Some(n));
        }
        let (height, nodes) = shape(index.root.as_ref().unwrap());
        assert!(height <= 3 && nodes <= 25, "{height} levels, {nodes} nodes for 100 keys");
    }
}
