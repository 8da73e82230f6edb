//! Benchmarks znode keys in an index of 100,000 znodes: path validation, key encoding, lookup, and
//! the insertion and removal of a lock's key.

use std::hint::black_box;

use criterion::{Criterion, criterion_group, criterion_main};
use engine::tree::{CompactKey, Hint, Tree};
use znode::{keys, path};

const ZNODES: usize = 100_000;

/// Returns paths in an order that is scattered over the tree.
fn paths(suffix: &str) -> Vec<Vec<u8>> {
    let path = |number| format!("/app/{:018}{suffix}", number * 61_803 % ZNODES).into_bytes();
    (0..ZNODES).map(path).collect()
}

fn steps(criterion: &mut Criterion) {
    let (znodes, locks) = (paths(""), paths(".lock"));
    let mut index = Tree::<[u64; 6], CompactKey>::default();
    for key in znodes.iter().flat_map(|path| [keys::node(path), keys::data(path)]) {
        index.add(&key, [0; 6]);
    }
    let mut group = criterion.benchmark_group("znode_keys");
    let mut bench = |name: &str, paths: &[Vec<u8>], step: &mut dyn FnMut(&[u8])| {
        let mut paths = paths.iter().cycle();
        group.bench_function(name, |bencher| {
            bencher.iter(|| step(paths.next().expect("a cycle does not end")));
        });
    };
    bench("validate", &znodes, &mut |path| assert!(path::is_valid(path)));
    bench("encode", &znodes, &mut |path| drop(black_box(keys::node(path))));
    bench("seek_and_update", &znodes, &mut |path| {
        let (key, mut hint) = (keys::node(path), Hint::NONE);
        let next = index.seek(&key, &mut hint).expect("the znode exists")[0] + 1;
        index.get_mut_hinted(&key, hint).expect("the znode exists")[0] = next;
    });
    bench("insert_and_remove", &locks, &mut |path| {
        let key = keys::node(path);
        index.add(&key, [0; 6]);
        index.remove(&key);
    });
    group.finish();
}

criterion_group!(benches, steps);
criterion_main!(benches);
