//! What a view or a state held that has had its day. Dropping it at once may take long.

use super::changes::Changes;
use engine::tree::Tree;
use std::fmt;

/// Drops at most so many nodes, and says whether nothing is left.
type Part = Box<dyn FnMut(usize) -> bool + Send>;

/// What is left to be dropped.
#[derive(Default)]
pub struct Remains(Vec<Part>);

impl fmt::Debug for Remains {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Remains")
    }
}

impl Remains {
    pub(super) fn with<V: Clone + Send + Sync + 'static>(mut self, tree: Tree<V>) -> Remains {
        let mut nodes = tree.dismantle();
        self.0.push(Box::new(move |nodes_max| nodes.work(nodes_max)));
        self
    }

    pub(super) fn with_changes(mut self, mut changes: Changes) -> Remains {
        self.0.push(Box::new(move |chunks_max| !(0..chunks_max).all(|_| changes.drop_chunk())));
        self
    }

    /// Drops at most so many nodes of each kind. Whether nothing is left.
    pub fn work(&mut self, nodes_max: usize) -> bool {
        while self.0.pop_if(|part| part(nodes_max)).is_some() {}
        self.0.is_empty()
    }
}
