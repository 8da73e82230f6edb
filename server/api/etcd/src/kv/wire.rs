//! The protobuf encoding of the fields of KV responses and watch events, which are encoded without
//! building a message first. The bytes equal those of the generated types.

use std::ops::Deref;

use prost::encoding::{WireType, encoded_len_varint};
use service::kv::Item;

/// The largest size of a tag with a number.
const FIELD_BYTES_MAX: usize = 11;

/// The encoding of up to five consecutive fields without their payloads. Field numbers must be
/// below 16, so that each tag is one byte.
pub(crate) struct Fields {
    bytes: [u8; 5 * FIELD_BYTES_MAX],
    len: usize,
}

/// A borrowed `KeyValue` message.
#[derive(Clone, Copy, Default)]
pub(crate) struct Pair<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) value: &'a [u8],
    pub(crate) create_revision: u64,
    pub(crate) mod_revision: u64,
    pub(crate) version: u64,
    pub(crate) lease: i64,
}

impl Fields {
    #[inline]
    pub(crate) fn new() -> Fields {
        Fields { bytes: [0; _], len: 0 }
    }

    /// Appends an integer, Boolean or enum field, unless it has the default value 0.
    #[inline]
    pub(crate) fn number(&mut self, field: u8, number: u64) -> &mut Fields {
        if number == 0 { self } else { self.push(field, WireType::Varint, number) }
    }

    /// Appends the tag and the length of a nested message.
    #[inline]
    pub(crate) fn message(&mut self, field: u8, bytes: usize) -> &mut Fields {
        self.push(field, WireType::LengthDelimited, bytes as u64)
    }

    /// Appends the tag and the length of a byte string, unless it is empty.
    #[inline]
    fn string(&mut self, field: u8, string: &[u8]) -> &mut Fields {
        if string.is_empty() { self } else { self.message(field, string.len()) }
    }

    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "a varint takes the low bits first")]
    fn push(&mut self, field: u8, wire_type: WireType, mut number: u64) -> &mut Fields {
        debug_assert!(field < 16, "the tag has one byte");
        self.bytes[self.len] = field << 3 | wire_type as u8;
        self.len += 1;
        while number >= 0x80 {
            self.bytes[self.len] = number as u8 | 0x80;
            (self.len, number) = (self.len + 1, number >> 7);
        }
        self.bytes[self.len] = number as u8;
        self.len += 1;
        self
    }
}

impl Deref for Fields {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

impl Pair<'_> {
    /// Returns the size of the pair as a field of another message.
    #[inline]
    pub(crate) fn field_bytes(&self) -> usize {
        message_bytes(self.bytes())
    }

    /// Passes the encoding of the pair as the field `field` to `take`, in five consecutive pieces.
    /// The second piece is the key, and the fourth is the value.
    #[inline]
    pub(crate) fn encode<R>(&self, field: u8, take: impl FnOnce([&[u8]; 5]) -> R) -> R {
        let (mut head, mut middle, mut tail) = (Fields::new(), Fields::new(), Fields::new());
        head.message(field, self.bytes()).string(1, self.key);
        middle.number(2, self.create_revision).number(3, self.mod_revision);
        middle.number(4, self.version).string(5, self.value);
        tail.number(6, self.lease.cast_unsigned());
        take([&head, self.key, &middle, self.value, &tail])
    }

    #[inline]
    fn bytes(&self) -> usize {
        let string = |it: &[u8]| if it.is_empty() { 0 } else { message_bytes(it.len()) };
        let numbers =
            [self.create_revision, self.mod_revision, self.version, self.lease.cast_unsigned()];
        string(self.key) + string(self.value) + numbers.map(number_bytes).iter().sum::<usize>()
    }
}

impl<'a> From<&'a Item> for Pair<'a> {
    #[inline]
    fn from(item: &'a Item) -> Pair<'a> {
        let Item { create_revision, mod_revision, version, lease, .. } = *item;
        Pair { key: &item.key, value: &item.value, create_revision, mod_revision, version, lease }
    }
}

/// Returns the size of the field that [`Fields::number`] appends.
#[inline]
pub(crate) fn number_bytes(number: u64) -> usize {
    if number == 0 { 0 } else { 1 + encoded_len_varint(number) }
}

/// Returns the size of a field that holds a message of `bytes` bytes.
#[inline]
pub(crate) fn message_bytes(bytes: usize) -> usize {
    1 + encoded_len_varint(bytes as u64) + bytes
}
