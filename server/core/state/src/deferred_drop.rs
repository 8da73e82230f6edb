//! Frees large trees in steps, because dropping one at once would stall the replica. Examples are
//! the trees of a finished checkpoint or a replaced state.

use std::fmt;

use engine::tree::{CompactKey, Drain, Slice, StoredKey, Tree};

use crate::changes::Changes;
use crate::item::Item;

/// A closure that frees one data structure in steps. Each call frees at most the given number of
/// nodes, and returns true once nothing is left.
type Part = Box<dyn FnMut(usize) -> bool + Send>;

/// Data structures that remain to be freed in steps.
#[derive(Default)]
pub struct DeferredDrop(Vec<Part>);

impl fmt::Debug for DeferredDrop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DeferredDrop")
    }
}

impl DeferredDrop {
    pub(crate) fn with<V, K>(mut self, tree: Tree<V, K>) -> DeferredDrop
    where
        V: Clone + Send + Sync + 'static,
        K: StoredKey + Send + Sync,
    {
        let mut nodes = tree.dismantle();
        self.0.push(Box::new(move |nodes_max| nodes.release_nodes(nodes_max)));
        self
    }

    pub(crate) fn with_drain(mut self, mut keys: Drain<Item, CompactKey>) -> DeferredDrop {
        self.0
            .push(Box::new(move |leaves_max| !(0..leaves_max).all(|_| keys.visit_leaf(|_, _| {}))));
        self
    }

    pub(crate) fn with_slice<V, K>(mut self, slice: Slice<V, K>) -> DeferredDrop
    where
        V: Clone + Send + Sync + 'static,
        K: StoredKey + Send + Sync,
    {
        let mut nodes = slice.dismantle();
        self.0.push(Box::new(move |nodes_max| nodes.release_nodes(nodes_max)));
        self
    }

    pub(crate) fn with_changes(mut self, mut changes: Changes) -> DeferredDrop {
        self.0.push(Box::new(move |chunks_max| !(0..chunks_max).all(|_| changes.drop_chunk())));
        self
    }

    /// Frees at most `nodes_max` nodes of each structure. Returns whether everything is freed.
    pub fn work(&mut self, nodes_max: usize) -> bool {
        while self.0.pop_if(|part| part(nodes_max)).is_some() {}
        self.0.is_empty()
    }
}
