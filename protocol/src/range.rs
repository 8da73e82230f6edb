//! Half-open key ranges.

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{DecodeError, Reader, put_bytes, put_optional};

/// The start of the range of an empty prefix points here. That distinguishes the range from
/// [`KeyRange::all`] without a private field, which would rule out struct literals.
static EMPTY_PREFIX: [u8; 1] = [0];

/// The keys with `start <= key < end`, in byte order.
///
/// The range is empty if `end` is not greater than `start`.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct KeyRange {
    /// The inclusive lower bound. An empty bound sorts before all keys.
    pub start: Bytes,
    /// The exclusive upper bound; `None` for no bound.
    pub end: Option<Bytes>,
}

impl KeyRange {
    /// Returns the range of all keys.
    #[must_use]
    pub fn all() -> KeyRange {
        KeyRange { start: Bytes::new(), end: None }
    }

    /// Returns the range that contains only `key`.
    pub fn key(key: impl Into<Bytes>) -> KeyRange {
        let key = key.into();
        let end = KeyRange::all().after(&key).start;
        KeyRange { start: key, end: Some(end) }
    }

    /// Returns the range of all keys greater than or equal to `start`.
    pub fn from(start: impl Into<Bytes>) -> KeyRange {
        KeyRange { start: start.into(), end: None }
    }

    /// Returns the range from `start` (inclusive) to `end` (exclusive).
    pub fn between(start: impl Into<Bytes>, end: impl Into<Bytes>) -> KeyRange {
        KeyRange { start: start.into(), end: Some(end.into()) }
    }

    /// Returns the range of all keys that start with `prefix`.
    ///
    /// An empty prefix covers all keys, but often comes from a missing input. A delete therefore
    /// refuses it with [`BadRequest`](crate::ErrorCode::BadRequest), and accepts [`KeyRange::all`].
    pub fn prefix(prefix: impl Into<Bytes>) -> KeyRange {
        let start = prefix.into();
        if start.is_empty() {
            return KeyRange { start: Bytes::from_static(&EMPTY_PREFIX[..0]), end: None };
        }
        let end = successor_of_prefix(&start);
        KeyRange { start, end }
    }

    /// Returns whether `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.start <= *key && self.end.as_ref().is_none_or(|end| *key < **end)
    }

    /// Returns the part of the range after `key`, for the next page of an ascending read.
    #[must_use]
    pub fn after(&self, key: &[u8]) -> KeyRange {
        let mut start = BytesMut::with_capacity(key.len() + 1);
        start.put_slice(key);
        start.put_u8(0);
        KeyRange { start: start.freeze(), end: self.end.clone() }
    }

    /// Returns the part of the range before `key`, for the next page of a descending scan.
    #[must_use]
    pub fn before(&self, key: &[u8]) -> KeyRange {
        KeyRange { start: self.start.clone(), end: Some(Bytes::copy_from_slice(key)) }
    }

    /// Returns whether [`KeyRange::prefix`] has made this range from an empty prefix.
    pub(crate) fn is_empty_prefix(&self) -> bool {
        self.end.is_none() && std::ptr::eq(self.start.as_ptr(), EMPTY_PREFIX.as_ptr())
    }

    pub(crate) fn encode_body(&self, out: &mut BytesMut) {
        put_bytes(out, &self.start);
        put_optional(out, self.end.as_ref(), |out, end| put_bytes(out, end));
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<KeyRange, DecodeError> {
        Ok(KeyRange {
            start: reader.bytes("range start")?,
            end: reader.optional("range end", |reader| reader.bytes("range end"))?,
        })
    }
}

/// Returns the exclusive upper bound of the keys that start with `prefix`. Drops trailing `0xff`
/// bytes from the prefix and increments the last remaining byte. Returns `None` if no byte remains.
fn successor_of_prefix(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    let mut end = BytesMut::from(prefix.get(..=last)?);
    *end.last_mut()? += 1;
    Some(end.freeze())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_range_contains_only_keys_with_prefix() {
        let range = KeyRange::prefix("ab");
        for inside in [&b"ab"[..], b"ab\0", b"abz", b"ab\xff\xff"] {
            assert!(range.contains(inside), "{inside:?}");
        }
        for outside in [&b"aa\xff"[..], b"a", b"ac", b"b", b""] {
            assert!(!range.contains(outside), "{outside:?}");
        }
    }

    #[test]
    fn prefix_of_highest_bytes_has_no_end() {
        assert_eq!(KeyRange::prefix(&b"\xff\xff"[..]).end, None);
        assert_eq!(KeyRange::prefix(&b"a\xff"[..]).end, Some(Bytes::from_static(b"b")));
        assert_eq!(KeyRange::prefix(""), KeyRange::all());
    }

    #[test]
    fn next_page_begins_right_after_the_last_key() {
        let page = KeyRange::between("a", "c").after(b"b");
        assert!(!page.contains(b"b"));
        assert!(page.contains(b"b\0"));
        assert!(!page.contains(b"c"));
        let page = KeyRange::between("a", "c").before(b"b");
        assert!(page.contains(b"a\xff"));
        assert!(!page.contains(b"b"));
    }
}
