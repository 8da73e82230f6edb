//! Encoding and decoding of the primitive types in message bodies.
//!
//! Integers are little-endian. A byte string is a `u32` length followed by the bytes. An optional
//! field is a presence byte, 0 or 1, followed by the field if that byte is 1.

#![deny(clippy::indexing_slicing)]

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// The reason a frame's body could not be decoded. A request with such a body has no effect.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The body ends inside a field.
    #[error("the body is truncated in the field `{field}`: {wanted} bytes needed, {left} left")]
    Truncated {
        /// The name of the truncated field.
        field: &'static str,
        /// The number of bytes that the field needs.
        wanted: usize,
        /// The number of bytes left in the body.
        left: usize,
    },
    /// The body has extra bytes after its last field.
    #[error("{left} bytes follow the last field of the body")]
    TrailingBytes {
        /// The number of extra bytes.
        left: usize,
    },
    /// A field has an invalid value.
    #[error("the field `{field}` has the invalid value {value}")]
    BadField {
        /// The name of the invalid field.
        field: &'static str,
        /// The invalid value.
        value: u64,
    },
    /// A string field is not valid UTF-8.
    #[error("the field `{field}` is not UTF-8")]
    NotUtf8 {
        /// The name of the field that is not UTF-8.
        field: &'static str,
    },
    /// A string field exceeds its length limit.
    #[error("the field `{field}` has {bytes} bytes; at most {max} are allowed")]
    TooLong {
        /// The name of the field that is too long.
        field: &'static str,
        /// The field's length, in bytes.
        bytes: usize,
        /// The field's length limit, in bytes.
        max: usize,
    },
    /// A transaction's `If` operations are nested too deeply.
    #[error("the transaction exceeds the limit of {max} nested `if` operations")]
    TooDeep {
        /// The maximum nesting depth.
        max: u32,
    },
    /// A frame of type [`APPEND`](crate::kind::APPEND) has no numbered put.
    #[error("a request of type `Append` needs at least one numbered put")]
    NoNumberedPut,
    /// The first message on a connection is not a Hello.
    #[error("the first message must be Hello (type 0x01), not type {kind:#04x}")]
    NotHello {
        /// The type byte of the frame that arrived instead of a Hello.
        kind: u8,
    },
    /// The frame type is unknown, or invalid in this direction.
    #[error("unknown or unexpected message type {kind:#04x}")]
    UnknownKind {
        /// The type byte of the rejected frame.
        kind: u8,
    },
}

/// A cursor that decodes fields from a message body. Byte strings share the body's buffer, unless
/// the reader [copies](Reader::copying) them.
pub(crate) struct Reader {
    body: Bytes,
    copies: bool,
}

impl Reader {
    pub(crate) fn new(body: Bytes) -> Reader {
        Reader { body, copies: false }
    }

    /// Creates a reader that gives each byte string its own allocation.
    pub(crate) fn copying(body: Bytes) -> Reader {
        Reader { body, copies: true }
    }

    /// Finishes decoding. Trailing bytes are an error.
    pub(crate) fn finish(self) -> Result<(), DecodeError> {
        match self.body.len() {
            0 => Ok(()),
            left => Err(DecodeError::TrailingBytes { left }),
        }
    }

    /// Finishes decoding an extensible message, skipping any extensions after its last field. Each
    /// extension is a tag and a byte string.
    pub(crate) fn finish_extensible(mut self) -> Result<(), DecodeError> {
        while self.extension()?.is_some() {}
        Ok(())
    }

    /// Reads the next extension's tag and contents. Returns `None` at the end of the body.
    pub(crate) fn extension(&mut self) -> Result<Option<(u16, Bytes)>, DecodeError> {
        if self.body.is_empty() {
            return Ok(None);
        }
        Ok(Some((self.u16("extension tag")?, self.bytes("extension")?)))
    }

    pub(crate) fn u8(&mut self, field: &'static str) -> Result<u8, DecodeError> {
        self.ensure_remaining(field, size_of::<u8>())?;
        Ok(self.body.get_u8())
    }

    pub(crate) fn u16(&mut self, field: &'static str) -> Result<u16, DecodeError> {
        self.ensure_remaining(field, size_of::<u16>())?;
        Ok(self.body.get_u16_le())
    }

    pub(crate) fn u32(&mut self, field: &'static str) -> Result<u32, DecodeError> {
        self.ensure_remaining(field, size_of::<u32>())?;
        Ok(self.body.get_u32_le())
    }

    pub(crate) fn u64(&mut self, field: &'static str) -> Result<u64, DecodeError> {
        self.ensure_remaining(field, size_of::<u64>())?;
        Ok(self.body.get_u64_le())
    }

    pub(crate) fn u128(&mut self, field: &'static str) -> Result<u128, DecodeError> {
        self.ensure_remaining(field, size_of::<u128>())?;
        Ok(self.body.get_u128_le())
    }

    pub(crate) fn bool(&mut self, field: &'static str) -> Result<bool, DecodeError> {
        match self.u8(field)? {
            0 => Ok(false),
            1 => Ok(true),
            value => Err(DecodeError::BadField { field, value: u64::from(value) }),
        }
    }

    pub(crate) fn bytes(&mut self, field: &'static str) -> Result<Bytes, DecodeError> {
        let length = self.length(field)?;
        if !self.copies {
            return Ok(self.body.split_to(length));
        }
        let bytes = self.body.get(..length).expect("`length` checked the remaining size");
        let copy = Bytes::copy_from_slice(bytes);
        self.body.advance(length);
        Ok(copy)
    }

    pub(crate) fn text(&mut self, field: &'static str) -> Result<String, DecodeError> {
        let length = self.length(field)?;
        // Fast path for the empty string, which is the user name of most watch events.
        if length == 0 {
            return Ok(String::new());
        }
        let bytes = self.body.get(..length).expect("`length` checked the remaining size");
        let text = str::from_utf8(bytes).map_err(|_| DecodeError::NotUtf8 { field })?.to_owned();
        self.body.advance(length);
        Ok(text)
    }

    /// Returns the bytes that have not been read.
    pub(crate) fn into_rest(self) -> Bytes {
        self.body
    }

    /// Reads an optional field: the presence byte, then the value with `read` if it is present.
    pub(crate) fn optional<T>(
        &mut self,
        field: &'static str,
        read: impl FnOnce(&mut Reader) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        if self.bool(field)? { read(self).map(Some) } else { Ok(None) }
    }

    /// Reads a list: the count, then each item with `read`. The count is untrusted, so the initial
    /// allocation is limited to the size of the remaining body.
    pub(crate) fn list<T>(
        &mut self,
        field: &'static str,
        read: impl Fn(&mut Reader) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let count = self.u32(field)?;
        let mut items = Vec::with_capacity((self.body.len() / size_of::<T>()).min(count as usize));
        for _ in 0..count {
            items.push(read(self)?);
        }
        Ok(items)
    }

    /// Reads the length prefix of a byte string, and checks that the body contains the string.
    fn length(&mut self, field: &'static str) -> Result<usize, DecodeError> {
        let length = self.u32(field)?;
        let length = usize::try_from(length)
            .map_err(|_| DecodeError::BadField { field, value: u64::from(length) })?;
        self.ensure_remaining(field, length)?;
        Ok(length)
    }

    fn ensure_remaining(&self, field: &'static str, wanted: usize) -> Result<(), DecodeError> {
        let left = self.body.len();
        if left < wanted {
            return Err(DecodeError::Truncated { field, wanted, left });
        }
        Ok(())
    }
}

/// Appends a length-prefixed byte string.
///
/// Requires: `bytes` is shorter than 4 GiB.
pub(crate) fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    let length = u32::try_from(bytes.len()).expect("a message field is shorter than 4 GiB");
    out.reserve(size_of::<u32>() + bytes.len());
    out.put_u32_le(length);
    out.put_slice(bytes);
}

/// Appends a list: the count, then each item with `write`.
///
/// Requires: `items` has fewer than 2^32 elements.
pub(crate) fn put_list<T>(out: &mut BytesMut, items: &[T], write: impl Fn(&mut BytesMut, &T)) {
    out.put_u32_le(u32::try_from(items.len()).expect("a list has fewer than 2^32 items"));
    for item in items {
        write(out, item);
    }
}

/// Appends an optional field: the presence byte, then the value with `write` if it is present.
pub(crate) fn put_optional<T>(
    out: &mut BytesMut,
    field: Option<T>,
    write: impl FnOnce(&mut BytesMut, T),
) {
    out.put_u8(u8::from(field.is_some()));
    if let Some(field) = field {
        write(out, field);
    }
}
