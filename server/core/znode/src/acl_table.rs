//! The stored ACLs. Each distinct ACL is stored once, with a count of the znodes that refer to it.
//!
//! The entries of an ACL are part of its keys, so they are always in memory, and the state machine
//! can check permissions without reading the log.

use protocol::Expiry;

use crate::acl::{self, Permissions};
use crate::error::Error;
use crate::keys;
use crate::tree::{Tree, TreeMut};

/// The ID of the ACL that permits everything to every client.
pub(crate) const OPEN: u32 = 0;

/// Returns the encoded ACL with this ID.
pub(crate) fn load(tree: &impl Tree, id: u32) -> Vec<u8> {
    let mut encoded = Vec::new();
    for_each_entry_key(tree, id, |key| {
        encoded.extend_from_slice(keys::acl_entry_of(key));
        true
    });
    encoded
}

/// Returns whether an ACL has this ID.
pub(crate) fn contains(tree: &impl Tree, id: u32) -> bool {
    id == OPEN || references(tree, id) > 0
}

/// Fails unless the ACL grants one of the `wanted` permissions to the encoded `client` identities.
pub(crate) fn check(
    tree: &impl Tree,
    id: u32,
    client: &[u8],
    wanted: Permissions,
) -> Result<(), Error> {
    check_counting(tree, id, wanted, client, &mut 0)
}

/// Like [`check`], and adds the number of entries that it visits to `visited`.
pub(crate) fn check_counting(
    tree: &impl Tree,
    id: u32,
    wanted: Permissions,
    client: &[u8],
    visited: &mut usize,
) -> Result<(), Error> {
    let mut is_permitted = id == OPEN || acl::is_superuser(client);
    if !is_permitted {
        for_each_entry_key(tree, id, |key| {
            *visited += 1;
            let mut entries = acl::entries(keys::acl_entry_of(key));
            is_permitted = entries.any(|entry| entry.permits(client, wanted));
            !is_permitted
        });
    }
    if is_permitted { Ok(()) } else { Err(Error::NoAuth) }
}

/// Adds a reference to an encoded ACL, stores the ACL if it is new, and returns its ID. The ID is
/// the first one from the ACL's checksum on that is unused or holds the same ACL.
pub(crate) fn acquire(tree: &mut impl TreeMut, encoded: &[u8]) -> u32 {
    if encoded.is_empty() {
        return OPEN;
    }
    let mut id = crc32fast::hash(encoded);
    while id == OPEN || references(tree, id) > 0 && load(tree, id) != encoded {
        id = id.wrapping_add(1);
    }
    let count = references(tree, id);
    tree.put(&keys::acl(id), &count.saturating_add(1).to_le_bytes(), Expiry::Never);
    if count == 0 {
        for (position, entry) in (0..).zip(acl::entries(encoded)) {
            tree.put(&keys::acl_entry(id, position, entry.bytes), &[], Expiry::Never);
        }
    }
    id
}

/// Removes a reference to an ACL, and deletes the ACL with its last reference.
pub(crate) fn release(tree: &mut impl TreeMut, id: u32) {
    if id == OPEN {
        return;
    }
    if let count @ 2.. = references(tree, id) {
        return tree.put(&keys::acl(id), &(count - 1).to_le_bytes(), Expiry::Never);
    }
    let mut stored = vec![keys::acl(id).into_vec()];
    for_each_entry_key(tree, id, |key| {
        stored.push(key.to_vec());
        true
    });
    for key in stored {
        tree.delete(&key);
    }
}

fn references(tree: &impl Tree, id: u32) -> u64 {
    let count = tree.get(&keys::acl(id)).and_then(|entry| entry.value.try_into().ok());
    count.map_or(0, u64::from_le_bytes)
}

fn for_each_entry_key(tree: &impl Tree, id: u32, mut visit: impl FnMut(&[u8]) -> bool) {
    let (start, end) = keys::acl_entries(id);
    tree.scan(&start, &end, &mut visit);
}
