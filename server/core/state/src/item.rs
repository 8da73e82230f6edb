//! An item: the value or value location of a key, with its revisions, version and expiry.
//!
//! Short values are stored inline in the index, and longer ones stay in the log. There, a command's
//! value directly follows its key, and a location points to the first byte of the key. Locations
//! are node-local and not part of the state hash.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::tree::{CompactKey, Tree};
use engine::{Location, ValueRequest, value_footprint};
use protocol::Expiry;

use mutant::Mutant;
pub use znode::INLINE_BYTES_MAX;

use crate::hash::{Domain, ItemHash};
use crate::value::{Digest, Stored, ValueRef};

/// Identifies the change that writes an item.
#[derive(Clone, Copy)]
pub(crate) struct WrittenAt {
    pub(crate) revision: u64,
    /// The position of the change within its revision.
    pub(crate) sub_revision: u64,
}

/// Items by key, as the key index and the tombstones store them.
pub(crate) type ItemTree = Tree<Item, CompactKey>;

/// The values that were loaded for an entry's comparisons, by location.
pub type LoadedValues = BTreeMap<Location, Bytes>;

/// A borrowed view of a key's value and metadata.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ItemRef<'a> {
    /// The value, or its location in the log.
    pub value: ValueRef<'a>,
    /// The length of the value, in bytes.
    pub value_bytes: u32,
    /// The CRC-32 of the value, copied from the command that wrote it.
    pub checksum: u32,
    /// The revision at which the key was most recently created.
    pub create_revision: u64,
    /// The revision of the key's last modification.
    pub mod_revision: u64,
    /// The number of puts since the key was created, starting at 1.
    pub version: u64,
    /// The key's expiry: never, at a cluster time, or with a session.
    pub end: Expiry,
}

impl<'a> ItemRef<'a> {
    /// Converts the item of a key of the znode tree for the `znode` crate.
    pub fn to_tree_entry(self) -> znode::Entry<'a> {
        let value = if let ValueRef::Inline(value) = self.value { value } else { &[] };
        znode::Entry { value, expiry: self.end }
    }

    /// Parses the value as a decimal integer. A value that is not inline is too long to be one.
    pub fn number(&self) -> Option<i64> {
        let ValueRef::Inline(value) = self.value else { return None };
        std::str::from_utf8(value).ok()?.parse().ok()
    }

    /// Returns true if the value has the same length and checksum as `expected`. The caller must
    /// then compare the bytes to be sure that they are equal.
    pub(crate) fn may_equal(&self, expected: &[u8]) -> bool {
        self.value_bytes as usize == expected.len() && self.checksum == engine::crc(expected)
    }

    /// Returns the request that reads the value from the log, or `None` if the value is inline.
    pub fn value_request(&self, key: &[u8]) -> Option<ValueRequest> {
        let ValueRef::At(location) = self.value else { return None };
        let key = Bytes::copy_from_slice(key);
        Some(ValueRequest { location, key, value_bytes: self.value_bytes, checksum: self.checksum })
    }
}

/// A key's version and sub-revision, packed into one word. The sub-revision is the position of the
/// key's last change within its revision.
///
/// A revision may have more than 65,536 changes, so the sub-revision is stored modulo 65,536.
/// Changes with the same sub-revision are distinguished by their keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct VersionWord(pub(super) u64);

const VERSION_BITS: u32 = 48;

/// Upper limit on the key versions that a file or a peer supplies. Real keys never reach it, and a
/// higher version could overflow its 48 bits.
pub(crate) const VERSION_MAX: u64 = 1 << 47;

impl VersionWord {
    pub(crate) fn new(version: u64, sub_revision: u64) -> VersionWord {
        debug_assert!(version >> VERSION_BITS == 0 && sub_revision >> (64 - VERSION_BITS) == 0);
        VersionWord(version | sub_revision << VERSION_BITS)
    }

    /// Returns the version, which is 0 for a tombstone.
    pub(crate) fn version(self) -> u64 {
        self.0 & ((1 << VERSION_BITS) - 1)
    }

    /// Returns the position of the key's last change within its revision, modulo 65,536.
    pub(crate) fn sub_revision(self) -> u64 {
        self.0 >> VERSION_BITS
    }
}

/// The value and metadata of a key. An item with version 0 is a tombstone, whose `mod_revision` is
/// that of the delete.
#[derive(Clone, Debug)]
pub(crate) struct Item {
    pub(crate) value: Stored,
    pub(crate) create_revision: u64,
    pub(crate) mod_revision: u64,
    pub(crate) version_word: VersionWord,
    /// The expiry, encoded by [`Expiry::to_word`].
    pub(crate) end: u64,
}

// The leaves of the index are sized for 48-byte items.
const _: () = assert!(size_of::<Item>() == 48);

/// A value that a command writes, with the log location of its key.
#[derive(Clone, Copy)]
pub(crate) struct NewValue<'a> {
    pub(crate) bytes: &'a [u8],
    pub(crate) checksum: u32,
    pub(crate) place: Location,
    /// The key's new expiry, or `None` to keep the current one.
    pub(crate) end: Option<Expiry>,
}

impl NewValue<'_> {
    /// Returns the value as the state stores it.
    #[inline]
    pub(crate) fn to_stored(self) -> Stored {
        let digest = Digest::new(self.bytes.len(), self.checksum);
        let is_inline = self.bytes.len() <= INLINE_BYTES_MAX;
        let value = if is_inline { ValueRef::Inline(self.bytes) } else { ValueRef::At(self.place) };
        Stored::new(digest.expect("the command's value length was validated"), value)
    }
}

impl Item {
    /// Creates the tombstone for a delete at position `sub_revision` within `revision`. Both are 0
    /// for a key without a known delete.
    pub(crate) fn absent(revision: u64, sub_revision: u64) -> Item {
        Item {
            value: Stored::Missing(Digest::default()),
            create_revision: 0,
            mod_revision: revision,
            version_word: VersionWord::new(0, sub_revision),
            end: 0,
        }
    }

    /// Creates the item for a put. `before` is the key's previous item.
    pub(crate) fn set(before: Option<&Item>, at: WrittenAt, value: NewValue<'_>) -> Item {
        let WrittenAt { revision, sub_revision } = at;
        let former =
            before.and_then(Item::location).filter(|_| mutant::is(Mutant::FormerPlaceKept));
        Item {
            value: NewValue { place: former.unwrap_or(value.place), ..value }.to_stored(),
            create_revision: before.map_or(revision, |item| item.create_revision),
            mod_revision: revision,
            version_word: VersionWord::new(
                before.map_or(1, |item| item.version_word.version() + 1),
                sub_revision,
            ),
            end: value.end.map_or_else(|| before.map_or(0, |item| item.end), Expiry::to_word),
        }
    }

    /// Returns the next version of this item with an unchanged value. `end` is the new expiry, or
    /// `None` to keep the current expiry.
    pub(crate) fn with_same_value(&self, at: WrittenAt, end: Option<Expiry>) -> Item {
        let WrittenAt { revision, sub_revision } = at;
        Item {
            mod_revision: revision,
            version_word: VersionWord::new(self.version_word.version() + 1, sub_revision),
            end: end.map_or(self.end, Expiry::to_word),
            ..self.clone()
        }
    }

    pub(crate) fn is_absent(&self) -> bool {
        self.version_word.version() == 0
    }

    pub(crate) fn to_ref(&self) -> ItemRef<'_> {
        ItemRef {
            value: self.value.to_ref(),
            value_bytes: self.value.bytes(),
            checksum: self.value.checksum(),
            create_revision: self.create_revision,
            mod_revision: self.mod_revision,
            version: self.version_word.version(),
            end: Expiry::from_word(self.end),
        }
    }

    /// Hashes the item. `key` is a hasher that has already absorbed the key.
    pub(crate) fn hash(&self, key: ItemHash) -> u128 {
        let value = u64::from(self.value.bytes()) | u64::from(self.value.checksum()) << 32;
        key.words([value, self.create_revision, self.mod_revision, self.version_word.0, self.end])
            .finish()
    }

    /// Returns whether a small value that is stored in memory (inline) matches its length and
    /// checksum. The state hash covers only the checksum, so it cannot detect a corrupt value.
    pub(crate) fn is_valid(&self) -> bool {
        match self.value.to_ref() {
            ValueRef::Inline(bytes) => self.to_ref().may_equal(bytes),
            ValueRef::At(_) => true,
        }
    }

    /// Returns whether the same change produced both items.
    pub(crate) fn is_same_version(&self, other: &Item) -> bool {
        let version = |item: &Item| (item.mod_revision, item.version_word, item.value.digest());
        version(self) == version(other)
    }

    /// Hashes the key, and the fields that [`Item::is_same_version`] compares.
    pub(crate) fn version_hash(&self, key: &[u8]) -> u128 {
        let value = u64::from(self.value.bytes()) | u64::from(self.value.checksum()) << 32;
        hash_key(key).words([value, self.mod_revision, self.version_word.0]).finish()
    }

    /// Returns true if the item's value still has to be filled in during a restore. A snapshot's
    /// history record may omit a value, which is then copied from the key's current item.
    pub(crate) fn lacks_value(&self) -> bool {
        matches!(self.value, Stored::Missing(_)) && self.value.bytes() > 0
    }

    /// Returns the location of the value if it is stored in the log.
    pub(crate) fn location(&self) -> Option<Location> {
        match self.value.to_ref() {
            ValueRef::Inline(_) => None,
            ValueRef::At(location) => Some(location),
        }
    }

    pub(crate) fn is_stored_at(&self, location: Location, checksum: u32) -> bool {
        self.location() == Some(location) && self.value.checksum() == checksum
    }

    /// Returns the bytes that the key and value occupy in their log file.
    pub(crate) fn footprint(&self, key_bytes: usize) -> u64 {
        value_footprint(key_bytes, self.value.bytes() as usize) as u64
    }
}

pub(crate) fn hash_key(key: &[u8]) -> ItemHash {
    ItemHash::new(Domain::Key).bytes(key)
}
