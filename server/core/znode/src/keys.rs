//! The keys that store the tree. `docs/internals/znode-format.md` specifies the layout.
//!
//! In a key, the last slash of a path is a 0 byte, and every other slash is a 1 byte. The children
//! of a znode are therefore one key range, all its descendants are one range too, and a parent
//! sorts before its children.

use std::ops::Range;

use bytes::BufMut;
use smallvec::SmallVec;

use crate::path;

/// The common prefix of all keys of the tree. It sorts after the other reserved keys.
pub const PREFIX: &[u8] = &prefix_with::<34>(b'z');

/// The key of the root znode. The tree exists if this key exists.
pub const ROOT: &[u8] = &prefix_with::<35>(NODE);

/// The exclusive end of the keys that hold the znodes' records. They start at [`ROOT`].
pub const NODES_END: &[u8] = &prefix_with::<35>(NODE + 1);

const ACL: u8 = b'a';
const DATA: u8 = b'd';
const NODE: u8 = b'n';
const STAGED_DATA: u8 = b's';

const LAST_SLASH: u8 = 0;
const INNER_SLASH: u8 = 1;

/// A key. Typical keys fit on the stack.
pub type Key = SmallVec<u8, STACK_BYTES>;

const STACK_BYTES: usize = 128;

/// A list of keys in one buffer, for prefetching.
#[derive(Debug)]
pub struct KeyList {
    bytes: Vec<u8>,
    /// The position of each key in `bytes`.
    keys: Vec<Range<usize>>,
}

impl KeyList {
    /// Creates a list with room for `keys` typical keys.
    pub fn with_capacity(keys: usize) -> KeyList {
        KeyList {
            bytes: Vec::with_capacity(keys * STACK_BYTES / 2),
            keys: Vec::with_capacity(keys),
        }
    }

    /// Appends the [`node`] key of `path`, and returns its index.
    pub fn push_node(&mut self, path: &[u8]) -> usize {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(ROOT);
        self.bytes.extend(without_root(path).iter().copied().map(encode));
        mark_last_slash(&mut self.bytes[start..]);
        self.end_key(start)
    }

    /// Appends the [`data`] key that belongs to the record key at `index`, and returns its index.
    pub fn push_data_of(&mut self, index: usize) -> usize {
        let start = self.bytes.len();
        self.bytes.extend_from_within(self.keys[index].clone());
        self.bytes[start + PREFIX.len()] = DATA;
        self.end_key(start)
    }

    /// Iterates over the keys.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.keys.iter().map(|key| &self.bytes[key.clone()])
    }

    fn end_key(&mut self, start: usize) -> usize {
        self.keys.push(start..self.bytes.len());
        self.keys.len() - 1
    }
}

/// Returns the first `N - 1` bytes of the prefix, followed by `last`.
const fn prefix_with<const N: usize>(last: u8) -> [u8; N] {
    let mut key = [0xff; N];
    key[33] = b'z';
    key[N - 1] = last;
    key
}

/// Returns the key of a znode's record. An invalid path gets some key, which may be that of a
/// valid path.
pub fn node(path: &[u8]) -> Key {
    of_path(NODE, path)
}

/// Returns the key of a znode's data, or of the link to its staged data. Like [`node`], it accepts
/// any path.
pub fn data(path: &[u8]) -> Key {
    of_path(DATA, path)
}

/// Returns the [`data`] key of the znode whose record has the key `node`.
pub(crate) fn data_of(node: &[u8]) -> Key {
    let mut key = Key::from(node);
    key[PREFIX.len()] = DATA;
    key
}

/// Returns the key of data that was written before the name of its sequential znode was known.
/// `link` is the value of that znode's [`data`] key.
pub fn staged_data(link: &[u8]) -> Key {
    let mut key = of_kind(STAGED_DATA);
    key.extend_from_slice_copy(link);
    key
}

/// Returns the link that [`staged_data`] turns into `key`.
pub(crate) fn link_to(key: &[u8]) -> &[u8] {
    &key[ROOT.len()..]
}

/// Returns the range of the record keys of a znode's children. Each key is the range's start
/// followed by the child's name.
pub fn children(path: &[u8]) -> (Key, Key) {
    (below(path, LAST_SLASH), below(path, LAST_SLASH + 1))
}

/// Returns the range of the record keys of a znode's descendants.
pub fn descendants(path: &[u8]) -> (Key, Key) {
    (below(path, LAST_SLASH), below(path, INNER_SLASH + 1))
}

/// Returns, in key order, the prefixes of the record keys of the znodes whose paths start with
/// `prefix`. The last slash of `prefix` is either the last slash of such a path, or an inner one.
pub(crate) fn with_path_prefix(prefix: &[u8]) -> SmallVec<Key, 2> {
    if prefix == path::ROOT {
        return [Key::from(ROOT)].into_iter().collect();
    }
    if !prefix.starts_with(path::ROOT) || prefix.iter().any(|byte| *byte <= INNER_SLASH) {
        return SmallVec::new();
    }
    [of_path(NODE, prefix), of_ancestor(NODE, prefix)].into()
}

/// Returns the path of the znode whose record has this key, or `None` for any other key.
pub fn path_of(key: &[u8]) -> Option<Key> {
    let encoded = key.strip_prefix(ROOT)?;
    let decode = |byte: &u8| if *byte <= INNER_SLASH { b'/' } else { *byte };
    let path = if encoded.is_empty() { path::ROOT } else { encoded };
    Some(path.iter().map(decode).collect())
}

/// Returns the key that counts the references to an ACL.
pub(crate) fn acl(id: u32) -> Key {
    let mut key = of_kind(ACL);
    key.extend_from_slice_copy(&id.to_le_bytes());
    key
}

/// Returns the key that stores one encoded entry of an ACL. Entries sort by `position`.
pub(crate) fn acl_entry(id: u32, position: u32, entry: &[u8]) -> Vec<u8> {
    let mut key = acl(id).into_vec();
    key.put_u32(position);
    key.put_slice(entry);
    key
}

/// Returns the range of the keys that store an ACL's entries.
pub fn acl_entries(id: u32) -> (Key, Key) {
    let (mut start, mut end) = (acl(id), acl(id));
    start.push(0);
    end.push(u8::MAX);
    (start, end)
}

/// Returns the encoded ACL entry in a key from [`acl_entries`]. An ACL is the concatenation of its
/// entries in key order.
pub fn acl_entry_of(key: &[u8]) -> &[u8] {
    key.get(ROOT.len() + 2 * size_of::<u32>()..).unwrap_or_default()
}

/// Returns the ID of the ACL to which a key from [`all_acls`] belongs.
pub fn acl_id_of(key: &[u8]) -> Option<u32> {
    key.get(ROOT.len()..)?.first_chunk().copied().map(u32::from_le_bytes)
}

/// Returns the range of the keys of all ACLs.
pub fn all_acls() -> (Key, Key) {
    (of_kind(ACL), of_kind(ACL + 1))
}

/// Returns the range of all [`data`] keys. They have the same order as the record keys.
pub fn all_data() -> (Key, Key) {
    (of_kind(DATA), of_kind(DATA + 1))
}

fn of_kind(kind: u8) -> Key {
    of_ancestor(kind, path::ROOT)
}

/// Encodes a path with all its slashes as inner slashes.
#[inline]
fn of_ancestor(kind: u8, path: &[u8]) -> Key {
    let path = without_root(path);
    // Filling an array is faster than appending to the key.
    let mut stack = [kind; STACK_BYTES];
    stack[..PREFIX.len()].copy_from_slice(PREFIX);
    let mut key = Key::inline_with_length(stack, (ROOT.len() + path.len()).min(STACK_BYTES));
    if ROOT.len() + path.len() > STACK_BYTES {
        key.resize(ROOT.len() + path.len(), 0);
    }
    for (encoded, byte) in key[ROOT.len()..].iter_mut().zip(path) {
        *encoded = encode(*byte);
    }
    key
}

#[inline]
fn of_path(kind: u8, path: &[u8]) -> Key {
    let mut key = of_ancestor(kind, path);
    mark_last_slash(&mut key);
    key
}

/// Returns the part of a path that its key contains, which is empty for the root.
#[inline]
fn without_root(path: &[u8]) -> &[u8] {
    if path == path::ROOT { &[] } else { path }
}

#[inline]
fn encode(byte: u8) -> u8 {
    if byte == b'/' { INNER_SLASH } else { byte }
}

#[inline]
fn mark_last_slash(key: &mut [u8]) {
    if let Some(slash) = key[ROOT.len()..].iter_mut().rfind(|byte| **byte == INNER_SLASH) {
        *slash = LAST_SLASH;
    }
}

fn below(path: &[u8], separator: u8) -> Key {
    let mut key = of_ancestor(NODE, path);
    key.push(separator);
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATHS: [&str; 8] = ["/", "/a", "/a b", "/a-b/c", "/a/b", "/a/b/c", "/a/c", "/ab"];

    #[test]
    fn children_and_descendants_are_ranges() {
        let paths_in = |(start, end): (Key, Key)| -> Vec<_> {
            PATHS
                .into_iter()
                .filter(|path| (&start..&end).contains(&&node(path.as_bytes())))
                .collect()
        };
        assert_eq!(paths_in(children(b"/")), ["/a", "/a b", "/ab"]);
        assert_eq!(paths_in(children(b"/a")), ["/a/b", "/a/c"]);
        assert_eq!(paths_in(descendants(b"/a")), ["/a/b", "/a/b/c", "/a/c"]);
        assert_eq!(paths_in(descendants(b"/")), PATHS[1..]);
    }

    #[test]
    fn path_prefix_selects_the_keys_of_exactly_the_matching_paths() {
        let prefixes = PATHS.iter().flat_map(|path| (1..=path.len()).map(|end| &path[..end]));
        for prefix in prefixes.chain(["a", "/a\u{1}b", "/a\0", "/b"]) {
            let keys = with_path_prefix(prefix.as_bytes());
            for path in PATHS {
                let matching = keys.iter().filter(|it| node(path.as_bytes()).starts_with(it));
                assert_eq!(matching.count(), path.starts_with(prefix).into(), "{prefix} {path}");
            }
        }
    }

    #[test]
    fn key_has_the_same_layout_on_the_stack_and_on_the_heap() {
        for length in 80..110 {
            let name = vec![b'x'; length];
            let expected = [PREFIX, b"d\x01a\x00", &name].concat();
            assert_eq!(data(&[b"/a/", &name[..]].concat())[..], expected);
        }
    }

    #[test]
    fn list_holds_the_same_keys_as_the_functions_return() {
        let (mut list, paths) = (KeyList::with_capacity(0), PATHS.map(str::as_bytes));
        for path in paths {
            let record = list.push_node(path);
            assert_eq!(list.push_data_of(record), record + 1);
            assert_eq!(data_of(&node(path)), data(path));
        }
        let expected = paths.into_iter().flat_map(|path| [node(path), data(path)]);
        assert!(list.iter().map(Key::from).eq(expected));
    }

    #[test]
    fn record_key_names_its_path_and_follows_its_parent() {
        for path in PATHS.map(str::as_bytes) {
            assert_eq!(&path_of(&node(path)).unwrap()[..], path);
            assert!(node(path::parent(path).unwrap()) <= node(path));
            assert!(*node(path) < *NODES_END && path_of(&data(path)).is_none());
        }
        assert_eq!(&node(b"/")[..], ROOT);
    }
}
