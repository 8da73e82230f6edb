//! Executes operations on a scratch layer above the tree, to learn their outcome in advance.

use std::collections::BTreeMap;

use protocol::Expiry;

use crate::command::Operations;
use crate::error::Failure;
use crate::results::EntryResults;
use crate::tree::{Entry, Tree, TreeMut};
use crate::write::{self, Sender};

/// What operations would do to a tree.
#[derive(Clone, Default, Debug)]
pub struct DryRun {
    /// The numbers of the sequential creates before any failure, in order.
    pub sequences: Vec<u32>,
    /// The first operation that fails.
    pub failure: Option<Failure>,
}

/// A tree with changes that are never stored.
struct Scratch<'a, T> {
    tree: &'a T,
    /// The new value and expiry of each changed key, or `None` for a deleted key.
    changes: BTreeMap<Vec<u8>, Option<(Vec<u8>, Expiry)>>,
}

/// Returns what [`execute`](crate::execute) would do, without changing `tree`.
pub fn dry_run(tree: &impl Tree, sender: Sender<'_>, operations: Operations<'_>) -> DryRun {
    let (mut scratch, mut results) =
        (Scratch { tree, changes: BTreeMap::new() }, EntryResults::default());
    let failure = write::run_all(&mut scratch, sender, operations, &mut results).err();
    DryRun { sequences: results.sequences().collect(), failure }
}

impl<T: Tree> Tree for Scratch<'_, T> {
    fn get(&self, key: &[u8]) -> Option<Entry<'_>> {
        let Some(change) = self.changes.get(key) else { return self.tree.get(key) };
        change.as_ref().map(|(value, expiry)| Entry { value, expiry: *expiry })
    }

    fn scan(&self, start: &[u8], end: &[u8], visit: &mut dyn FnMut(&[u8]) -> bool) {
        let changes = self.changes.range(start.to_vec()..end.to_vec());
        let mut keys: Vec<Vec<u8>> =
            changes.filter(|(_, change)| change.is_some()).map(|(key, _)| key.clone()).collect();
        self.tree.scan(start, end, &mut |key| {
            keys.extend((!self.changes.contains_key(key)).then(|| key.to_vec()));
            true
        });
        keys.sort_unstable();
        keys.iter().all(|key| visit(key));
    }
}

/// No check of an operation depends on the revision, the time or the stored data.
impl<T: Tree> TreeMut for Scratch<'_, T> {
    fn revision(&self) -> u64 {
        0
    }

    fn time_ms(&self) -> u64 {
        0
    }

    fn put(&mut self, key: &[u8], value: &[u8], expiry: Expiry) {
        self.changes.insert(key.to_vec(), Some((value.to_vec(), expiry)));
    }

    fn put_stored(&mut self, key: &[u8], _: &[u8], _: u32, _: usize) {
        self.put(key, &[], Expiry::Never);
    }

    fn delete(&mut self, key: &[u8]) {
        self.changes.insert(key.to_vec(), None);
    }
}
