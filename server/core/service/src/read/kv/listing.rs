//! The keys that one step of a range read has listed, before their values are copied.
//!
//! Listing needs the state lock, and takes time per key. Copying and verifying the values takes
//! time per byte, and needs only the log.

use bytes::Bytes;
use engine::{Location, Reader, ValueRequest};
use smallvec::SmallVec;
use state::{ItemRef as StoredItem, ValueRef};

use crate::api::kv::{Item, List};
use crate::read::packed::Packed;
use crate::read::page::{Page, READS_MAX};

/// The number of keys for which a listing allocates room with its first key, at most.
const EXPECTED_KEYS_MAX: u64 = 256;
/// The number of values that are prefetched into the CPU cache together.
const PREFETCHED_VALUES: usize = 16;

/// Keys with their revisions and the locations of their values.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Listing {
    rows: Vec<Row>,
    /// The key of each row, followed by its value if that is not in the log.
    inline: Vec<u8>,
    /// The number of values in the log.
    located: usize,
    /// The total size of the values in the log.
    located_bytes: usize,
    /// The number of keys for which the first key allocates room.
    expected_keys: usize,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Row {
    key_bytes: usize,
    value_bytes: u32,
    checksum: u32,
    location: Option<Location>,
    create_revision: u64,
    mod_revision: u64,
    version: u64,
    lease: i64,
}

impl Listing {
    /// Creates an empty listing that will get at most `keys_max` keys.
    pub(super) fn new(keys_max: u64) -> Listing {
        let expected_keys = keys_max.min(EXPECTED_KEYS_MAX).try_into().expect("a small number");
        Listing { expected_keys, ..Listing::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    /// The total size of the keys and values.
    pub(super) fn bytes(&self) -> usize {
        self.inline.len() + self.located_bytes
    }

    /// Whether one fetch can read another value, in case that none of them is in memory.
    pub(super) fn has_room(&self) -> bool {
        self.located < READS_MAX
    }

    pub(super) fn last_key(&self) -> Option<&[u8]> {
        let row = self.rows.last()?;
        Some(&self.inline[self.inline.len() - row.inline_bytes()..][..row.key_bytes])
    }

    /// Adds a key. Its value counts as empty if `keys_only` is set.
    #[inline]
    pub(super) fn push(&mut self, key: &[u8], item: &StoredItem<'_>, lease: i64, keys_only: bool) {
        let (value_bytes, inline, location) = match item.value {
            _ if keys_only => (0, &[][..], None),
            ValueRef::Inline(value) => (item.value_bytes, value, None),
            ValueRef::At(location) => (item.value_bytes, &[][..], Some(location)),
        };
        if self.rows.is_empty() {
            self.rows.reserve(self.expected_keys);
            self.inline.reserve(self.expected_keys * (key.len() + inline.len()).min(128));
        }
        if location.is_some() {
            self.located += 1;
            self.located_bytes += value_bytes as usize;
        }
        self.inline.extend_from_slice(key);
        self.inline.extend_from_slice(inline);
        let StoredItem { checksum, create_revision, mod_revision, version, .. } = *item;
        self.rows.push(Row {
            key_bytes: key.len(),
            value_bytes,
            checksum,
            location,
            create_revision,
            mod_revision,
            version,
            lease,
        });
    }

    /// Appends the items to `items`, and records them in `page`. A value that is not in memory, or
    /// that fails verification there, stays empty until the page's fetch has read it from disk.
    pub(super) fn copy(self, reader: &Reader, page: &mut Page, items: &mut List<Item>) {
        let mut packed = Packed::with_capacity(2 * self.len(), self.bytes());
        let mut rest = &self.inline[..];
        for rows in self.rows.chunks(PREFETCHED_VALUES) {
            let located = rows.iter().filter_map(Row::extent);
            if self.located > 1 {
                reader.prefetch(&located.collect::<SmallVec<_, PREFETCHED_VALUES>>());
            }
            for row in rows {
                let inline = rest.split_off(..row.inline_bytes()).expect("every row has its key");
                page.record_item(row.copy(inline, reader, &mut packed));
            }
        }
        let mut slices = packed.finish();
        items.extend(self.rows.into_iter().map(|row| {
            let Row { create_revision, mod_revision, version, lease, .. } = row;
            let (key, value) = (slices.take(), slices.take());
            Item { key, value, create_revision, mod_revision, version, lease }
        }));
    }
}

impl Row {
    fn inline_bytes(&self) -> usize {
        self.key_bytes + if self.location.is_none() { self.value_bytes as usize } else { 0 }
    }

    /// Returns the location and the length of the key and the value in the log.
    fn extent(&self) -> Option<(Location, usize)> {
        Some((self.location?, self.key_bytes + self.value_bytes as usize))
    }

    /// Adds the key and the value to `packed`. Returns the disk read if the value is missing.
    #[inline]
    fn copy(&self, inline: &[u8], reader: &Reader, packed: &mut Packed) -> Option<ValueRequest> {
        let (key, value) = inline.split_at(self.key_bytes);
        packed.push(key);
        let Row { value_bytes, checksum, .. } = *self;
        let Some(location) = self.location else {
            packed.push(value);
            return None;
        };
        let copy = |value: &[u8]| packed.push(value);
        if reader.with_recent(location, key, (value_bytes, checksum), copy).is_some() {
            return None;
        }
        packed.push(&[]);
        Some(ValueRequest { location, key: Bytes::copy_from_slice(key), value_bytes, checksum })
    }
}
