//! What a key holds: where its value lies, and its history in numbers.
//!
//! Short values lie in the index, longer ones where the log holds them: key and value of a command follow each other
//! there, and a location names the key's first byte. Locations are this node's own and no part of the state's hash.

use super::hash::{Domain, ItemHash};
use super::value::{Digest, Stored, ValueRef};
use crate::mutant::{self, Mutant};
use bytes::Bytes;
use engine::{Location, Wanted, value_footprint};
use protocol::Expiry;
use std::collections::BTreeMap;

/// Values up to this long lie in the index: they need no more memory than their location would, all told.
pub const INLINE_BYTES_MAX: usize = 64;

/// Values that were read for the compares of an entry, by where they lie.
pub type Loaded = BTreeMap<Location, Bytes>;

/// A key's value and history as readers see it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ItemRef<'a> {
    /// The value.
    pub value: ValueRef<'a>,
    /// The length of the value.
    pub value_bytes: u32,
    /// The CRC-32 of the value, as the command that set it carried it.
    pub checksum: u32,
    /// The revision that created the key, after it was last absent.
    pub create_revision: u64,
    /// The revision that last changed it.
    pub mod_revision: u64,
    /// How often it was set since it was created; 1 for a fresh one.
    pub version: u64,
    /// What ends it if nobody deletes it.
    pub end: Expiry,
}

impl ItemRef<'_> {
    /// The number that it holds as decimal text. A value that is not in memory is too long for one.
    pub fn number(&self) -> Option<i64> {
        let ValueRef::Inline(value) = self.value else { return None };
        std::str::from_utf8(value).ok()?.parse().ok()
    }

    /// How to read the value, if it is not here.
    pub fn wanted(&self, key: &[u8]) -> Option<Wanted> {
        let ValueRef::At(location) = self.value else { return None };
        let key = Bytes::copy_from_slice(key);
        Some(Wanted { location, key, value_bytes: self.value_bytes, checksum: self.checksum })
    }
}

/// How often a key was set since it was created, and which change of its revision did it last, in one word.
///
/// A revision may have more changes than 16 bits count: this is the place modulo 65,536, and the key tells those apart
/// that share it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Writes(pub(super) u64);

const VERSION_BITS: u32 = 48;

impl Writes {
    pub(super) fn new(version: u64, place: u64) -> Writes {
        Writes(version | place << VERSION_BITS)
    }

    /// 0 for a key that is absent.
    pub(super) fn version(self) -> u64 {
        self.0 & ((1 << VERSION_BITS) - 1)
    }

    /// Modulo 65,536.
    pub(super) fn place(self) -> u64 {
        self.0 >> VERSION_BITS
    }
}

/// What a key holds, or since when it holds nothing: then its version is 0.
#[derive(Clone, Debug)]
pub(super) struct Item {
    pub(super) value: Stored,
    pub(super) create_revision: u64,
    pub(super) mod_revision: u64,
    pub(super) writes: Writes,
    /// See [`Expiry::to_word`].
    pub(super) end: u64,
}

// The leaves of the index are cut to this size.
const _: () = assert!(size_of::<Item>() == 48);

/// A value that a command brings, and where the command's key lies.
#[derive(Clone, Copy)]
pub(super) struct NewValue<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) checksum: u32,
    pub(super) place: Location,
    /// What ends the key from now on; none: what would have ended it before.
    pub(super) end: Option<Expiry>,
}

impl Item {
    /// A key that the change at `place` of this revision removed; (0, 0) for one that nobody knows.
    pub(super) fn absent(revision: u64, place: u64) -> Item {
        Item {
            value: Stored::Missing(Digest::default()),
            create_revision: 0,
            mod_revision: revision,
            writes: Writes::new(0, place),
            end: 0,
        }
    }

    /// A key that the change at `place` of this revision sets, after it was `before`.
    pub(super) fn set(
        before: Option<&Item>,
        (revision, place): (u64, u64),
        value: NewValue<'_>,
    ) -> Item {
        let digest =
            Digest::new(value.bytes.len(), value.checksum).expect("its command was checked");
        let found = match before.and_then(Item::location) {
            _ if value.bytes.len() <= INLINE_BYTES_MAX => ValueRef::Inline(value.bytes),
            Some(former) if mutant::is(Mutant::FormerPlaceKept) => ValueRef::At(former),
            _ => ValueRef::At(value.place),
        };
        Item {
            value: Stored::new(digest, found),
            create_revision: before.map_or(revision, |item| item.create_revision),
            mod_revision: revision,
            writes: Writes::new(before.map_or(1, |item| item.writes.version() + 1), place),
            end: value.end.map_or_else(|| before.map_or(0, |item| item.end), Expiry::to_word),
        }
    }

    pub(super) fn is_absent(&self) -> bool {
        self.writes.version() == 0
    }

    pub(super) fn to_ref(&self) -> ItemRef<'_> {
        ItemRef {
            value: self.value.to_ref(),
            value_bytes: self.value.bytes(),
            checksum: self.value.checksum(),
            create_revision: self.create_revision,
            mod_revision: self.mod_revision,
            version: self.writes.version(),
            end: Expiry::from_word(self.end),
        }
    }

    /// `key` is the hash so far, with the key absorbed.
    pub(super) fn hash(&self, key: ItemHash) -> u128 {
        let value = u64::from(self.value.bytes()) | u64::from(self.value.checksum()) << 32;
        key.words([value, self.create_revision, self.mod_revision, self.writes.0, self.end])
            .finish()
    }

    /// Whether it is what it says itself: of a value in memory the hash knows the checksum alone.
    pub(super) fn is_sound(&self) -> bool {
        match self.value.to_ref() {
            ValueRef::Inline(bytes) => self.resembles(bytes),
            ValueRef::At(_) => true,
        }
    }

    /// Whether the same change made both.
    pub(super) fn is_same_version(&self, other: &Item) -> bool {
        let version = |item: &Item| (item.mod_revision, item.writes, item.value.digest());
        version(self) == version(other)
    }

    /// Whether it stands for the newest version of its key, which has the value.
    pub(super) fn lacks_value(&self) -> bool {
        matches!(self.value, Stored::Missing(_)) && self.value.bytes() > 0
    }

    /// Where its value lies, if that is in the log.
    pub(super) fn location(&self) -> Option<Location> {
        match self.value.to_ref() {
            ValueRef::Inline(_) => None,
            ValueRef::At(location) => Some(location),
        }
    }

    pub(super) fn lies_at(&self, location: Location, checksum: u32) -> bool {
        self.location() == Some(location) && self.value.checksum() == checksum
    }

    /// What its value takes in its slot, with its key.
    pub(super) fn footprint(&self, key: &[u8]) -> u64 {
        value_footprint(key.len(), self.value.bytes() as usize) as u64
    }

    /// Whether only the bytes themselves can tell if this is the value.
    pub(super) fn resembles(&self, expected: &[u8]) -> bool {
        self.value.bytes() as usize == expected.len()
            && self.value.checksum() == crc32fast::hash(expected)
    }
}

pub(super) fn hash_key(key: &[u8]) -> ItemHash {
    ItemHash::new(Domain::Key).bytes(key)
}
