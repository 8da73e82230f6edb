//! Batched prefetching: searches many keys level by level, so that their cache misses overlap.

use super::cpu_cache::preload;
use super::key::{SHORT_BYTES_MAX, StoredKey};
use super::node::{Kind, Node, Path};

/// The number of keys that are searched together, level by level. Their nodes of one level fit in
/// the first-level cache.
const GROUP: usize = 64;

/// The probable position of a key, or the position at which an absent key would be inserted. A
/// lookup verifies the hint, so a stale or wrong hint is harmless.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Hint(pub(super) Option<Path>);

impl Hint {
    /// No hint about the key's position in the tree: the lookup searches for the key.
    pub const NONE: Hint = Hint(None);
}

pub(super) fn prefetch<V, K: StoredKey>(root: &Node<V, K>, keys: &[&[u8]]) -> Vec<Hint> {
    let mut hints = Vec::with_capacity(keys.len());
    for keys in keys.chunks(GROUP) {
        let (mut nodes, mut paths) = ([root; GROUP], [Path::FIRST; GROUP]);
        let (nodes, paths) = (&mut nodes[..keys.len()], &mut paths[..keys.len()]);
        let mut level = 0;
        while descend(nodes, keys, paths, level) {
            for node in &*nodes {
                node.touch();
            }
            level += 1;
        }
        for ((path, node), key) in paths.iter_mut().zip(&*nodes).zip(keys) {
            let at = node.leaf().guess(key);
            path.set(level, at);
            if let Some(item) = node.leaf().items().get(at) {
                preload(item);
            }
        }
        // The address of a long key's prefix is known only once its item has arrived.
        for ((path, node), key) in paths.iter().zip(&*nodes).zip(keys) {
            if key.len() > SHORT_BYTES_MAX
                && let Some(item) = node.leaf().items().get(path.at(level))
            {
                item.key.touch();
            }
        }
        hints.extend(paths.iter().map(|path| Hint(Some(*path))));
    }
    hints
}

/// Descends one level for each key. Returns false if the nodes are leaves.
fn descend<V, K: StoredKey>(
    nodes: &mut [&Node<V, K>],
    keys: &[&[u8]],
    paths: &mut [Path],
    level: usize,
) -> bool {
    for ((node, key), path) in nodes.iter_mut().zip(keys).zip(paths) {
        let Kind::Inner(inner) = node.kind() else {
            return false;
        };
        let at = inner.route(key);
        path.set(level, at);
        *node = &inner.children()[at];
        preload(*node);
    }
    true
}
