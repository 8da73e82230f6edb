//! The view of the key space through which this crate reads and changes the tree.

use protocol::Expiry;

use crate::record::{Node, Record};
use crate::{keys, path};

/// The maximum length of a value that the key index keeps in memory. Including overhead, such a
/// value needs no more memory than a location. A longer value stays in the log, directly behind its
/// key.
pub const INLINE_BYTES_MAX: usize = 64;

const _: () = assert!(Record::BYTES <= INLINE_BYTES_MAX);

/// What the key index knows about a key.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    /// The value, or nothing if it is longer than [`INLINE_BYTES_MAX`].
    pub value: &'a [u8],
    /// When the key is deleted.
    pub expiry: Expiry,
}

/// The keys of the tree at one point in the history.
pub trait Tree {
    /// Looks up a key.
    fn get(&self, key: &[u8]) -> Option<Entry<'_>>;

    /// Passes the keys in `start..end` to `visit` in order, until it returns `false`.
    fn scan(&self, start: &[u8], end: &[u8], visit: &mut dyn FnMut(&[u8]) -> bool);
}

/// The keys of the tree within a revision that is being written.
pub trait TreeMut: Tree {
    /// Returns the revision that the changes create.
    fn revision(&self) -> u64;

    /// Returns the cluster time of the revision, in milliseconds.
    fn time_ms(&self) -> u64;

    /// Sets a key to a value of at most [`INLINE_BYTES_MAX`] bytes.
    fn put(&mut self, key: &[u8], value: &[u8], expiry: Expiry);

    /// Sets a key to a longer value. The key is at `key_offset` in the command being executed, and
    /// the value follows it.
    fn put_stored(&mut self, key: &[u8], value: &[u8], checksum: u32, key_offset: usize);

    /// Deletes a key if it exists.
    fn delete(&mut self, key: &[u8]);
}

impl Entry<'_> {
    /// Decodes the entry of a record key.
    pub fn to_node(self) -> Option<Node> {
        let owner = if let Expiry::Session(session) = self.expiry { session } else { 0 };
        Some(Node { record: Record::from_bytes(self.value)?, owner })
    }
}

/// Looks up the znode at `path`, which may be invalid.
pub(crate) fn find(tree: &impl Tree, path: &[u8]) -> Option<Node> {
    path::is_valid(path).then(|| find_by_key(tree, &keys::node(path)))?
}

/// Looks up the znode whose record has this key.
pub(crate) fn find_by_key(tree: &impl Tree, key: &[u8]) -> Option<Node> {
    tree.get(key)?.to_node()
}
