//! Protobuf's wire format on borrowed bytes, for the messages that are too frequent for `prost`,
//! whose types own their fields. Nothing here allocates.

use std::io;

use bytes::{BufMut, BytesMut};

use crate::targets::malformed;

const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const DELIMITED: u64 = 2;
const FIXED_32: u64 = 5;

/// A message, or some of its fields.
pub(crate) trait Encode {
    /// The number of bytes that [`Encode::put`] appends.
    fn bytes(&self) -> usize;

    fn put(&self, out: &mut BytesMut);

    /// These fields, followed by `next`.
    fn and(self, next: impl Encode) -> impl Encode
    where
        Self: Sized,
    {
        Both(self, next)
    }
}

/// An integer field by its number. `None` omits the field.
pub(super) struct Integer(pub(super) u64, pub(super) Option<i64>);

/// A `bytes` field by its number. An empty field is omitted.
pub(super) struct Slice<'a>(pub(super) u64, pub(super) &'a [u8]);

/// A field by its number that holds a message.
pub(super) struct Nested<E>(pub(super) u64, pub(super) E);

struct Both<A, B>(A, B);

/// The value of a received field.
#[derive(Clone, Copy, Debug)]
pub(super) enum Value<'a> {
    Integer(i64),
    /// Bytes, a string or a message.
    Delimited(&'a [u8]),
    /// A fixed-width number, which etcd's messages do not use.
    Fixed,
}

impl<M: prost::Message> Encode for M {
    fn bytes(&self) -> usize {
        self.encoded_len()
    }

    fn put(&self, out: &mut BytesMut) {
        self.encode_raw(out);
    }
}

impl Encode for Integer {
    fn bytes(&self) -> usize {
        self.1.map_or(0, |value| varint_bytes(self.0 << 3) + varint_bytes(value.cast_unsigned()))
    }

    fn put(&self, out: &mut BytesMut) {
        if let Some(value) = self.1 {
            put_varint(out, self.0 << 3 | VARINT);
            put_varint(out, value.cast_unsigned());
        }
    }
}

impl Encode for Slice<'_> {
    fn bytes(&self) -> usize {
        if self.1.is_empty() { 0 } else { delimited_bytes(self.0, self.1.len()) }
    }

    fn put(&self, out: &mut BytesMut) {
        if !self.1.is_empty() {
            put_delimiter(out, self.0, self.1.len());
            out.put_slice(self.1);
        }
    }
}

impl<E: Encode> Encode for Nested<E> {
    fn bytes(&self) -> usize {
        delimited_bytes(self.0, self.1.bytes())
    }

    fn put(&self, out: &mut BytesMut) {
        put_delimiter(out, self.0, self.1.bytes());
        self.1.put(out);
    }
}

impl<A: Encode, B: Encode> Encode for Both<A, B> {
    fn bytes(&self) -> usize {
        self.0.bytes() + self.1.bytes()
    }

    fn put(&self, out: &mut BytesMut) {
        self.0.put(out);
        self.1.put(out);
    }
}

/// Calls `visit` with the number and the value of each field of `message`.
pub(super) fn for_each_field<'a>(
    mut message: &'a [u8],
    mut visit: impl FnMut(u64, Value<'a>) -> io::Result<()>,
) -> io::Result<()> {
    while !message.is_empty() {
        let (number, value) =
            take_field(&mut message).ok_or_else(|| malformed("protobuf field"))?;
        visit(number, value)?;
    }
    Ok(())
}

fn take_field<'a>(input: &mut &'a [u8]) -> Option<(u64, Value<'a>)> {
    let key = take_varint(input)?;
    let value = match key & 7 {
        VARINT => Value::Integer(take_varint(input)?.cast_signed()),
        DELIMITED => {
            let length = usize::try_from(take_varint(input)?).ok()?;
            Value::Delimited(input.split_off(..length)?)
        }
        FIXED_64 => input.split_off(..8).map(|_| Value::Fixed)?,
        FIXED_32 => input.split_off(..4).map(|_| Value::Fixed)?,
        _ => return None,
    };
    Some((key >> 3, value))
}

fn take_varint(input: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for group in 0..10 {
        let byte = *input.split_off_first()?;
        value |= u64::from(byte & 0x7f) << (7 * group);
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

fn varint_bytes(value: u64) -> usize {
    (value | 1).ilog2() as usize / 7 + 1
}

fn put_varint(out: &mut BytesMut, mut value: u64) {
    while value >= 0x80 {
        out.extend_from_slice(&[value.to_le_bytes()[0] | 0x80]);
        value >>= 7;
    }
    out.extend_from_slice(&[value.to_le_bytes()[0]]);
}

fn delimited_bytes(number: u64, length: usize) -> usize {
    varint_bytes(number << 3) + varint_bytes(length as u64) + length
}

fn put_delimiter(out: &mut BytesMut, number: u64, length: usize) {
    put_varint(out, number << 3 | DELIMITED);
    put_varint(out, length as u64);
}
