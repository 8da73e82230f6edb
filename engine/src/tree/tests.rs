//! Tests the tree against a `BTreeMap` model, and checks its invariants after changes.

use super::node::Kind;
use super::node::leaf::ITEMS_MAX;
use super::*;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::thread;

type Model = BTreeMap<Vec<u8>, u64>;

impl<V: Clone> Tree<V> {
    fn check(&self) {
        self.root.height();
        self.root.check(Fences::NONE);
        assert_eq!(self.root.count(), self.len);
    }
}

/// A tree and the model of its expected content.
#[derive(Clone, Default)]
struct Pair {
    tree: Tree<u64>,
    model: Model,
}

impl Pair {
    fn of(keys: impl IntoIterator<Item = u64>) -> Pair {
        let mut pair = Pair::default();
        for n in keys {
            pair.insert(&key(n), n);
        }
        pair
    }

    fn insert(&mut self, key: &[u8], value: u64) {
        assert_eq!(self.tree.insert(key, value), self.model.insert(key.into(), value));
    }

    fn remove(&mut self, key: &[u8]) {
        assert_eq!(self.tree.remove(key), self.model.remove(key));
    }

    fn update(&mut self, key: &[u8], value: u64) {
        let (ours, theirs) = (self.tree.get_mut(key), self.model.get_mut(key));
        assert_eq!(ours, theirs);
        if let (Some(ours), Some(theirs)) = (ours, theirs) {
            *ours = value;
            *theirs = value;
        }
    }

    /// Detaches a range, and empties the detached part.
    fn detach(&mut self, start: &[u8], end: Option<&[u8]>) {
        let within = |key: &Vec<u8>| **key >= *start && end.is_none_or(|end| **key < *end);
        let expected: Model = self.model.extract_if(.., |key, _| within(key)).collect();
        let mut slice = self.tree.detach(start, end);
        slice.check();
        assert!(slice.iter().eq(expected.iter().map(|(key, value)| (&key[..], value))));
        for (key, value) in expected {
            let (stored, found) = slice.remove(&key).unwrap();
            assert_eq!(found, value);
            self.tree.release(&stored);
        }
        let key_bytes = self.model.keys().map(|key| Key::new(key).heap_bytes());
        assert_eq!(self.tree.key_bytes(), key_bytes.sum::<u64>());
    }

    /// Checks a range scan forward, backward, and from both ends alternately.
    fn check_range(&self, start: &[u8], end: Option<&[u8]>) {
        let within = |key: &[u8]| key >= start && end.is_none_or(|end| key < end);
        let model = self.model.iter().map(|(key, value)| (&key[..], value));
        let expected = model.filter(|(key, _)| within(key)).collect::<Vec<_>>();
        let range = || self.tree.range(start, end);
        assert!(range().eq(expected.iter().copied()));
        assert!(range().rev().eq(expected.iter().copied().rev()));
        assert_eq!(self.tree.count(start, end), expected.len() as u64);

        let (mut both, mut front, mut back) = (range(), Vec::new(), Vec::new());
        for turn in 0.. {
            let ended = if turn % 3 == 0 {
                both.next().map(|item| front.push(item))
            } else {
                both.next_back().map(|item| back.push(item))
            };
            if ended.is_none() {
                break;
            }
        }
        assert!(both.next().is_none() && both.next_back().is_none());
        front.extend(back.into_iter().rev());
        assert_eq!(front, expected);
    }

    fn check(&self) {
        self.tree.check();
        assert_eq!(self.tree.len(), self.model.len() as u64);
        assert_eq!(self.tree.is_empty(), self.model.is_empty());
        let model = self.model.iter().map(|(key, value)| (&key[..], value));
        assert!(self.tree.iter().eq(model.clone()));
        assert!(self.tree.iter().rev().eq(model.rev()));
    }
}

fn key(n: u64) -> Vec<u8> {
    format!("key-{n:020}").into_bytes()
}

/// A permutation of `0..count`, for a count that 7,919 does not divide.
fn scattered(count: u64) -> impl DoubleEndedIterator<Item = u64> {
    (0..count).map(move |n| n * 7919 % count)
}

#[test]
fn empty_tree_has_no_keys() {
    let mut pair = Pair::default();
    pair.check();
    pair.check_range(b"", None);
    pair.remove(b"");
    pair.update(b"a", 1);
    assert!(pair.tree.get(b"").is_none());
    assert!(Builder::<u64>::new().finish().is_empty());
}

#[test]
fn empty_key_is_valid() {
    let mut pair = Pair::of(scattered(200));
    pair.insert(b"", 7);
    pair.check();
    assert_eq!(pair.tree.get(b""), Some(&7));
    pair.remove(b"");
    pair.check();
}

#[test]
fn keys_inserted_in_any_order_come_out_sorted() {
    let count = 20_000;
    for mut pair in [Pair::of(0..count), Pair::of((0..count).rev()), Pair::of(scattered(count))] {
        pair.check();
        assert!(scattered(count).all(|n| pair.tree.get(&key(n)) == Some(&n)));
        pair.update(&key(77), 0);
        pair.update(&key(count), 0);
        pair.check();
    }
}

#[test]
fn ascending_inserts_fill_leaves() {
    let pair = Pair::of(0..ITEMS_MAX as u64 * 100);
    assert_eq!(leaves(&pair.tree.root), 100);
}

/// Regression: with splits alone, leaves were two thirds full and each key took 124 bytes.
#[test]
fn keys_in_any_order_fill_seven_eighths_of_their_leaves() {
    let count = ITEMS_MAX as u64 * 700;
    let mixed = (0..count).map(|n: u64| {
        n.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(23).wrapping_mul(0xbf58_476d_1ce4_e5b9)
    });
    for pair in [Pair::of(mixed), Pair::of((0..count).rev())] {
        pair.check();
        assert!(leaves(&pair.tree.root) <= 800, "{}", leaves(&pair.tree.root));
    }
}

#[test]
fn tree_shrinks_to_one_leaf_in_any_removal_order() {
    let count = 20_000;
    let orders: [Vec<u64>; 3] =
        [(0..count).collect(), (0..count).rev().collect(), scattered(count).collect()];
    for order in orders {
        let mut pair = Pair::of(scattered(count).rev());
        for (turn, n) in order.into_iter().enumerate() {
            pair.remove(&key(n));
            if turn % 997 == 0 {
                pair.check();
            }
        }
        pair.check();
        assert_eq!(pair.tree.root.height(), 1);
    }
}

#[test]
fn leaves_stay_at_least_half_full_on_average_when_most_keys_are_removed() {
    let mut pair = Pair::of(0..50_000);
    for n in scattered(50_000).filter(|n| n % 10 != 0) {
        pair.remove(&key(n));
    }
    pair.check();
    assert!(leaves(&pair.tree.root) <= 5_000 / 24);
}

#[test]
fn view_is_unaffected_by_later_changes() {
    let mut pair = Pair::of(scattered(10_000));
    let view = pair.clone();
    for n in scattered(10_000) {
        match n % 3 {
            0 => pair.remove(&key(n)),
            1 => pair.update(&key(n), n + 1),
            _ => pair.insert(&key(n + 20_000), n),
        }
    }
    view.check();
    pair.check();
}

#[test]
fn detached_range_leaves_two_valid_trees_and_an_unchanged_view() {
    let view = Pair::of(0..12_000);
    // A leaf has 51 keys, and the first inner node above the leaves has 63 of them.
    let bounds = [0, 1, 51, 3_212, 3_213, 6_500, 11_999, 12_000];
    for (at, start) in bounds.into_iter().enumerate() {
        for end in bounds.into_iter().skip(at) {
            let mut tree = view.tree.clone();
            let slice = tree.detach(&key(start), Some(&key(end)));
            tree.check();
            slice.check();
            assert!(slice.iter().map(|(_, n)| *n).eq(start..end));
            assert!(tree.iter().map(|(_, n)| *n).eq((0..start).chain(end..12_000)));
        }
    }
    view.check();
}

#[test]
fn detaching_a_range_copies_only_the_leaves_at_its_ends() {
    let (counted, mut tree) = (std::sync::Arc::new(()), Tree::new());
    for n in scattered(20_000) {
        tree.insert(&key(n), std::sync::Arc::clone(&counted));
    }
    let view = tree.clone();
    let slice = tree.detach(&key(77), Some(&key(19_000)));
    assert_eq!((tree.len(), slice.len(), view.len()), (1_077, 18_923, 20_000));
    assert!(std::sync::Arc::strong_count(&counted) < 20_000 + 12 * ITEMS_MAX);
}

#[test]
fn prefetch_accepts_any_key() {
    for count in [0, 1, 60, 5_000] {
        let pair = Pair::of(scattered(count));
        let numbers = scattered(count).map(key);
        let others = [vec![], vec![0; 100], vec![255; 100], b"key".to_vec(), b"key-".to_vec()];
        let keys = numbers.chain(others).collect::<Vec<_>>();
        let hints = pair.tree.prefetch(&keys.iter().map(Vec::as_slice).collect::<Vec<_>>());
        assert_eq!(hints.len(), keys.len());
        for (key, hint) in keys.iter().zip(hints) {
            assert_eq!(pair.tree.get_hinted(key, hint), pair.tree.get(key));
        }
        assert_eq!(pair.tree.prefetch(&[]), []);
    }
}

#[test]
fn hints_are_accurate_and_stale_hints_are_harmless() {
    let key = |number: u32| format!("{number:05}").into_bytes();
    let mut tree = Tree::new();
    for number in (0..20_000).step_by(2) {
        tree.insert(&key(number), number);
    }
    let keys: Vec<_> = (0..20_000).step_by(2).map(key).collect();
    let hints = tree.prefetch(&keys.iter().map(Vec::as_slice).collect::<Vec<_>>());
    let leads = |(key, hint): &(&Vec<u8>, &Hint)| tree.root.follow(&hint.0.unwrap(), key).is_some();
    assert!(keys.iter().zip(&hints).filter(leads).count() > keys.len() * 9 / 10);
    // Keep every key, then every third, then every thousandth. The tree ends up as a single leaf,
    // and the key positions that `prefetch` returned become stale.
    for kept in [1, 3, 1_000] {
        for number in 0..20_000 {
            if number % kept == 0 {
                tree.insert(&key(number), number);
            } else {
                tree.remove(&key(number));
            }
        }
        for (key, hint) in keys.iter().zip(&hints) {
            let value = tree.get(key).copied();
            assert_eq!(tree.get_hinted(key, *hint).copied(), value);
            assert_eq!(tree.get_mut_hinted(key, *hint).copied(), value);
        }
    }
}

/// Each batch is prefetched before its first change, so the later hints of a batch may be stale.
/// The tree has three levels, so a successor may be in the next leaf or below the next inner node.
#[test]
fn one_search_finds_the_successor_and_a_position_that_needs_no_other() {
    let mut pair = Pair::of(scattered(8_000).map(|n| 2 * n + 1));
    // Without their first and last keys, leaves have free positions next to both fences.
    for n in scattered(8_000).take(2_000) {
        pair.remove(&key(2 * n + 1));
    }
    assert_eq!(pair.tree.root.height(), 3);
    let mut hint = Hint::NONE;
    // Each key first gets the position of a neighbor, which is wrong across a fence.
    for key in (0..=16_001).chain((0..=16_001).rev()).map(key) {
        let found = pair.tree.seek_from(&key, &mut hint).map(|(key, value)| (&key[..], value));
        assert_eq!(found, pair.tree.range(&key, None).next());
        assert_eq!(hint, pair.tree.position(&key, Hint::NONE));
        assert!(pair.tree.root.follow(&hint.0.unwrap(), &key).is_some());
    }
    assert!(Tree::<u64>::new().seek_from(b"key", &mut hint).is_none());
}

#[test]
fn hinted_inserts_and_removals_match_the_model() {
    let mut pair = Pair::of((0..6_000).step_by(3));
    let numbers: Vec<u64> = (0..3).flat_map(|_| scattered(6_000)).collect();
    for (round, batch) in (0..).zip(numbers.chunks(200)) {
        let keys: Vec<_> = batch.iter().copied().map(key).collect();
        let hints = pair.tree.prefetch(&keys.iter().map(Vec::as_slice).collect::<Vec<_>>());
        // Every fourth round passes each key the hint of another key.
        let hints = hints.into_iter().cycle().skip(usize::from(round % 4 == 0));
        for (key, hint) in keys.iter().zip(hints) {
            assert_eq!(pair.tree.get_hinted(key, hint), pair.model.get(key));
            let is_even = |value: &u64| value.is_multiple_of(2);
            if let Some((_, value)) = pair.tree.remove_if(key, hint, is_even) {
                assert_eq!(pair.model.remove(key).filter(is_even), Some(value));
                continue;
            }
            let previous = match pair.tree.entry(key, hint) {
                Entry::Occupied(_, value) => Some(mem::replace(value, round)),
                Entry::Vacant(vacancy) => {
                    let stored = vacancy.new_key();
                    vacancy.insert(stored, round);
                    None
                }
            };
            assert_eq!(pair.model.insert(key.clone(), round), previous);
            assert!(!previous.as_ref().is_some_and(is_even));
        }
        pair.check();
    }
}

#[test]
fn lookup_of_absent_key_copies_nothing() {
    let mut pair = Pair::of(scattered(10_000));
    let view = pair.clone();
    pair.update(b"absent", 1);
    pair.remove(b"absent");
    assert!(std::ptr::eq(pair.tree.root.kind(), view.tree.root.kind()));
}

#[test]
fn counts_agree_with_scans_over_many_ranges() {
    let pair = Pair::of(scattered(3_000));
    for n in scattered(3_000).take(100) {
        pair.check_range(&key(n), Some(&key(n + 150)));
        pair.check_range(&key(n), None);
        pair.check_range(&key(n), Some(&key(n)));
        pair.check_range(&key(n), Some(&key(n / 2)));
        pair.check_range(b"", Some(&key(n)));
    }
}

#[test]
fn deferred_drop_is_bounded_and_keeps_shared_nodes() {
    let pair = Pair::of(scattered(20_000));
    let nodes = leaves(&pair.tree.root) + 10;
    let mut other = pair.clone();
    for n in 0..5_000 {
        other.update(&key(n), 0);
    }
    let mut shared = pair.tree.clone().dismantle();
    assert!(shared.release_nodes(1), "the root is shared, and nothing below it is touched");
    pair.check();

    let Pair { tree, .. } = pair;
    let mut deferred_drop = tree.dismantle();
    let steps = (1..=nodes).find(|_| deferred_drop.release_nodes(10)).unwrap();
    assert!(steps > 5_000 / ITEMS_MAX / 10 && steps <= nodes / 10 + 1);
    other.check();
}

#[test]
fn dismantling_the_last_owner_drops_every_value() {
    let counted = std::sync::Arc::new(());
    let mut tree = Tree::new();
    for n in scattered(10_000) {
        tree.insert(&key(n), std::sync::Arc::clone(&counted));
    }
    let mut deferred_drop = tree.dismantle();
    assert!(!deferred_drop.release_nodes(50));
    assert!(std::sync::Arc::strong_count(&counted) > 1);
    while !deferred_drop.release_nodes(50) {}
    assert_eq!(std::sync::Arc::strong_count(&counted), 1);
}

#[test]
fn built_tree_has_full_leaves_and_accepts_updates() {
    for count in [0, 1, 50, 51, 52, 51 * 64, 51 * 64 + 1, 30_000] {
        let mut builder = Builder::new();
        let mut model = Model::new();
        for n in 0..count {
            builder.push(&key(n), n);
            model.insert(key(n), n);
        }
        let mut pair = Pair { tree: builder.finish(), model };
        pair.check();
        assert_eq!(
            leaves(&pair.tree.root),
            usize::try_from(count).unwrap().div_ceil(ITEMS_MAX).max(1)
        );
        for n in scattered(count).take(3_000) {
            pair.remove(&key(n));
            pair.insert(&[&key(n)[..], b"+"].concat(), n);
        }
        pair.check();
    }
}

#[test]
fn runs_made_on_other_threads_join_into_one_tree() {
    let lengths = [0, 1, 5_000, 51, 0, 52, 1, 1, 102, 3_000];
    let starts = (0..).step_by(10_000);
    let threads = starts.zip(lengths).map(|(start, length)| {
        thread::spawn(move || {
            let mut run = Run::new();
            (start..start + length).for_each(|n| run.push(&key(n), n));
            run
        })
    });
    let mut builder = Builder::new();
    for thread in threads.collect::<Vec<_>>() {
        builder.push_run(thread.join().unwrap());
    }
    builder.push(b"last", 1);
    let mut pair = Pair { tree: builder.finish(), model: Model::new() };
    for (start, length) in (0..).step_by(10_000).zip(lengths) {
        pair.model.extend((start..start + length).map(|n| (key(n), n)));
    }
    pair.model.insert(b"last".into(), 1);
    pair.check();
    for n in 0..95_000 {
        pair.remove(&key(n));
    }
    pair.check();
}

#[test]
#[should_panic = "keys must ascend"]
fn builder_rejects_unsorted_keys() {
    let mut builder = Builder::new();
    builder.push(b"b", 1);
    builder.push(b"a", 2);
}

#[test]
#[should_panic = "runs must ascend"]
fn builder_rejects_unsorted_runs() {
    let mut builder = Builder::new();
    builder.push(b"b", 1);
    let mut run = Run::new();
    run.push(b"b", 1);
    builder.push_run(run);
}

fn leaves<V>(node: &Node<V, Key>) -> usize {
    match node.kind() {
        Kind::Inner(inner) => inner.children().iter().map(leaves).sum(),
        Kind::Leaf(_) => 1,
    }
}

#[derive(Clone, Debug)]
enum Op {
    Insert(Vec<u8>),
    Update(Vec<u8>),
    Remove(Vec<u8>),
    RemoveRange(Vec<u8>, usize),
    InsertRun(Vec<u8>, u8),
    View,
    Dismantle(usize),
    Range(Vec<u8>, Option<Vec<u8>>),
    Detach(Vec<u8>, Option<Vec<u8>>),
    Rebuild(usize),
}

/// Generates test keys that often share long prefixes, by using a small alphabet and few lengths.
/// The prefix lengths fall on both sides of the word size and of the inline key size.
fn keys() -> impl Strategy<Value = Vec<u8>> {
    let prefix = prop::sample::select(vec![0, 0, 3, 8, 20, 29, 40, 4_000]);
    let letters = prop::sample::select(vec![0, 1, 255]);
    (prefix, prop::collection::vec(letters, 0..9))
        .prop_map(|(prefix, end)| [vec![b'p'; prefix], end].concat())
}

fn ops() -> impl Strategy<Value = Op> {
    prop_oneof![
        8 => keys().prop_map(Op::Insert),
        4 => keys().prop_map(Op::Update),
        4 => keys().prop_map(Op::Remove),
        1 => (keys(), 0_usize..300).prop_map(|(key, count)| Op::RemoveRange(key, count)),
        4 => (keys(), any::<u8>()).prop_map(|(key, count)| Op::InsertRun(key, count)),
        1 => Just(Op::View),
        1 => (0_usize..20).prop_map(Op::Dismantle),
        2 => (keys(), prop::option::of(keys())).prop_map(|(start, end)| Op::Range(start, end)),
        1 => (keys(), prop::option::of(keys())).prop_map(|(start, end)| Op::Detach(start, end)),
        1 => (1_usize..200).prop_map(Op::Rebuild),
    ]
}

fn run(ops: Vec<Op>) {
    let mut pair = Pair::default();
    let mut views = Vec::new();
    for (turn, op) in ops.into_iter().enumerate() {
        let value = turn as u64;
        match op {
            Op::Insert(key) => pair.insert(&key, value),
            Op::Update(key) => pair.update(&key, value),
            Op::Remove(key) => pair.remove(&key),
            Op::RemoveRange(key, count) => {
                let range = pair.tree.range(&key, None).take(count);
                let keys = range.map(|(key, _)| key.to_vec()).collect::<Vec<_>>();
                for key in keys {
                    pair.remove(&key);
                }
            }
            Op::InsertRun(key, count) => {
                (0..count).for_each(|n| pair.insert(&[&key[..], &[n]].concat(), value));
            }
            Op::View => views.push(pair.clone()),
            Op::Dismantle(nodes_max) => {
                if let Some(view) = views.pop() {
                    view.check();
                    let mut deferred_drop = view.tree.dismantle();
                    deferred_drop.release_nodes(nodes_max);
                }
            }
            Op::Range(start, end) => pair.check_range(&start, end.as_deref()),
            Op::Detach(start, end) => pair.detach(&start, end.as_deref()),
            Op::Rebuild(run_length) => {
                let mut builder = Builder::new();
                let items = pair.model.iter().collect::<Vec<_>>();
                for items in items.chunks(run_length) {
                    let mut run = Run::new();
                    for (key, value) in items {
                        run.push(key, **value);
                    }
                    builder.push_run(run);
                }
                pair.tree = builder.finish();
            }
        }
        pair.check();
    }
    views.iter().for_each(Pair::check);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]
    #[test]
    fn random_operations_match_btree_map(
        ops in prop::collection::vec(ops(), 0..120),
    ) {
        run(ops);
    }
}
