//! Searches for many keys that go down level by level, so that their misses of the caches overlap.
//!
//! Safe Rust has no prefetch, so a word of each line is read, and the sum is given to nobody.

use super::node::{Kind, Node, Path};
use std::hint::black_box;

/// Keys that go down together. With half as many memory idles, and twice as many are hardly faster.
const GROUP: usize = 16;

/// Where a key probably is. It is believed only if the key is there, so any hint may be given for any key at any time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Hint(pub(super) Option<Path>);

impl Hint {
    /// The key is searched.
    pub const NONE: Hint = Hint(None);
}

pub(super) fn warm<V>(root: &Node<V>, keys: &[&[u8]]) -> Vec<Hint> {
    let mut hints = Vec::with_capacity(keys.len());
    for keys in keys.chunks(GROUP) {
        let (mut nodes, mut paths) = ([root; GROUP], [Path::FIRST; GROUP]);
        let (nodes, paths) = (&mut nodes[..keys.len()], &mut paths[..keys.len()]);
        let mut level = 0;
        while descend(nodes, keys, paths, level) {
            touch(nodes.iter().map(|node| node.touch()));
            level += 1;
        }
        // The places first, then all the reads: as many as are few instructions apart go on at once.
        for ((path, node), key) in paths.iter_mut().zip(&*nodes).zip(keys) {
            path.set(level, node.leaf().guess(key));
        }
        touch(nodes.iter().zip(&*paths).map(|(node, path)| node.leaf().touch_item(path.at(level))));
        hints.extend(paths.iter().map(|path| Hint(Some(*path))));
    }
    hints
}

/// Goes one level down with each key. False if these are leaves.
fn descend<V>(nodes: &mut [&Node<V>], keys: &[&[u8]], paths: &mut [Path], level: usize) -> bool {
    for ((node, key), path) in nodes.iter_mut().zip(keys).zip(paths) {
        let Kind::Inner(inner) = node.kind() else {
            return false;
        };
        let at = inner.route(key);
        path.set(level, at);
        *node = &inner.children()[at];
    }
    true
}

/// Reads these words, which brings their lines into the processor's cache.
///
/// The sum keeps the reads from being left out; nothing depends on it, so that none of them waits for another.
pub fn touch(words: impl Iterator<Item = usize>) {
    black_box(words.fold(0, usize::wrapping_add));
}
