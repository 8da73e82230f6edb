//! Lets the `znode` crate edit the keys of the tree. These keys are reserved, but hold no users or
//! roles, so changing them leaves the access control table valid.

use std::cell::{Cell, RefCell};
use std::mem;

use engine::Location;
use engine::tree::Hint;
use protocol::Expiry;
use znode::{Entry, Tree, TreeMut};

use super::Edit;
use crate::item::{INLINE_BYTES_MAX, NewValue};
use crate::limits::KEY_BYTES_MAX;
use crate::rbac::RESERVED_KEYS;

const _: () = assert!(znode::keys::ROOT.len() + znode::path::BYTES_MAX <= KEY_BYTES_MAX);
const _: () = assert!(znode::keys::PREFIX.len() == RESERVED_KEYS.len() + 1);

/// An edit of the znode tree.
pub(crate) struct TreeEdit<'a, 'e> {
    edit: &'a mut Edit<'e>,
    /// The location of the encoded `znode::Command` in this node's log.
    place: Location,
    hints: RefCell<ZnodeHints>,
    /// The number of keys that scans have visited, which are the entries of ACLs.
    scanned: Cell<u64>,
}

/// The probable index positions of the keys that an operation uses. A prefetch or a lookup finds
/// them, so that the write of a key needs no second search.
#[derive(Clone, Copy)]
pub(crate) struct ZnodeHints {
    /// The positions of the two records that were used last, the later one first. Each has the
    /// length of its key, which distinguishes a znode from its parent.
    pub(crate) records: [(usize, Hint); 2],
    pub(crate) data: Hint,
}

impl ZnodeHints {
    pub(crate) const NONE: ZnodeHints =
        ZnodeHints { records: [(0, Hint::NONE); 2], data: Hint::NONE };

    /// Chooses the hint for `key`. The index verifies it, so a wrong choice costs only time.
    #[inline]
    fn of(&mut self, key: &[u8]) -> &mut Hint {
        if !key.starts_with(znode::keys::ROOT) {
            return &mut self.data;
        }
        let [last, earlier] = &mut self.records;
        if last.0 != key.len() {
            let hint = if earlier.0 == key.len() { earlier.1 } else { Hint::NONE };
            *earlier = mem::replace(last, (key.len(), hint));
        }
        &mut last.1
    }
}

impl<'a, 'e> TreeEdit<'a, 'e> {
    pub(crate) fn new(edit: &'a mut Edit<'e>, place: Location, hints: ZnodeHints) -> Self {
        TreeEdit { edit, place, hints: RefCell::new(hints), scanned: Cell::new(0) }
    }

    pub(crate) fn scanned(&self) -> u64 {
        self.scanned.get()
    }

    /// Creates the tree unless it exists. Returns `false` if other keys occupy its range.
    pub(crate) fn ensure_tree(&mut self) -> bool {
        if self.edit.store.records_end().is_some() {
            return true;
        }
        if self.edit.keys().count(znode::keys::PREFIX, None) > 0 {
            return false;
        }
        self.edit.store.invalidate_if_reserved(znode::keys::ROOT);
        znode::initialize(self);
        true
    }
}

/// If `key` holds a znode's record, deletes the znode and returns the expiry that it had.
pub(super) fn remove(edit: &mut Edit<'_>, key: &[u8]) -> Option<Expiry> {
    if !key.starts_with(znode::keys::ROOT) || edit.store.records_end().is_none() {
        return None;
    }
    let end = Expiry::from_word(edit.keys().item(key)?.end);
    // A delete writes only inline values, so the location is never used.
    let mut tree = TreeEdit::new(edit, Location::new(0, 0), ZnodeHints::NONE);
    znode::remove(&mut tree, key).then_some(end)
}

impl Tree for TreeEdit<'_, '_> {
    fn get(&self, key: &[u8]) -> Option<Entry<'_>> {
        let item = self.edit.keys().seek(key, self.hints.borrow_mut().of(key))?;
        Some(item.to_ref().to_tree_entry())
    }

    fn scan(&self, start: &[u8], end: &[u8], visit: &mut dyn FnMut(&[u8]) -> bool) {
        self.edit.keys().range(start, Some(end)).all(|(key, _)| {
            self.scanned.set(self.scanned.get() + 1);
            visit(&key.bytes())
        });
    }
}

impl TreeMut for TreeEdit<'_, '_> {
    fn revision(&self) -> u64 {
        self.edit.revision()
    }

    fn time_ms(&self) -> u64 {
        self.edit.ms()
    }

    fn put(&mut self, key: &[u8], bytes: &[u8], expiry: Expiry) {
        assert!(bytes.len() <= INLINE_BYTES_MAX, "a longer value needs a location in the log");
        let (checksum, place) = (engine::crc(bytes), self.place);
        let value = NewValue { bytes, checksum, place, end: Some(expiry) };
        self.edit.record_put(key, *self.hints.get_mut().of(key), value);
    }

    fn put_stored(&mut self, key: &[u8], bytes: &[u8], checksum: u32, key_offset: usize) {
        let place = self.place.plus(key_offset);
        let value = NewValue { bytes, checksum, place, end: Some(Expiry::Never) };
        self.edit.record_put(key, *self.hints.get_mut().of(key), value);
    }

    fn delete(&mut self, key: &[u8]) {
        self.edit.record_delete(key, *self.hints.get_mut().of(key));
    }
}
