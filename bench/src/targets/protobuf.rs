//! As much of protobuf as etcd's messages need: fields that are numbers or bytes.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::malformed;

const WIRE_TYPE_BITS: u32 = 3;
const VARINT: u64 = 0;
const DELIMITED: u64 = 2;
const VARINT_BYTES_MAX: usize = 10;

/// A field to be written: its tag and its value.
#[derive(Clone, Copy)]
pub(super) enum Field<'a> {
    Number(u64, u64),
    Bytes(u64, &'a [u8]),
}

impl Field<'_> {
    pub(super) fn bytes_max(&self) -> usize {
        match self {
            Field::Number(..) => 2 * VARINT_BYTES_MAX,
            Field::Bytes(_, bytes) => 2 * VARINT_BYTES_MAX + bytes.len(),
        }
    }

    pub(super) fn encode_into(self, out: &mut BytesMut) {
        match self {
            Field::Number(tag, number) => {
                put_varint(tag << WIRE_TYPE_BITS | VARINT, out);
                put_varint(number, out);
            }
            Field::Bytes(tag, bytes) => {
                put_varint(tag << WIRE_TYPE_BITS | DELIMITED, out);
                put_varint(bytes.len() as u64, out);
                out.put_slice(bytes);
            }
        }
    }
}

/// What is left to read of a message.
#[derive(Clone)]
pub(super) struct Message(pub(super) Bytes);

impl Message {
    /// The number with this tag; 0 if it is left out.
    pub(super) fn number(&self, tag: u64) -> io::Result<u64> {
        Ok(self.clone().seek(tag, VARINT)?.unwrap_or(0))
    }

    /// The bytes with this tag; none if they are left out.
    pub(super) fn bytes(&self, tag: u64) -> io::Result<Bytes> {
        Ok(self.clone().next(tag)?.map(|field| field.0).unwrap_or_default())
    }

    /// Reads on to the next message within this one that has this tag.
    pub(super) fn next(&mut self, tag: u64) -> io::Result<Option<Message>> {
        self.seek(tag, DELIMITED)?.map(|bytes| self.take(bytes).map(Message)).transpose()
    }

    /// Reads on to a field; answers the varint that it begins with, which is its value or its length.
    fn seek(&mut self, tag: u64, wire_type: u64) -> io::Result<Option<u64>> {
        while !self.0.is_empty() {
            let (key, varint) = (self.varint()?, self.varint()?);
            if key == tag << WIRE_TYPE_BITS | wire_type {
                return Ok(Some(varint));
            }
            match key % (1 << WIRE_TYPE_BITS) {
                VARINT => {}
                DELIMITED => drop(self.take(varint)?),
                _ => return Err(malformed("field: neither a number nor bytes")),
            }
        }
        Ok(None)
    }

    fn take(&mut self, bytes: u64) -> io::Result<Bytes> {
        let bytes = usize::try_from(bytes).ok().filter(|bytes| *bytes <= self.0.len());
        Ok(self.0.split_to(bytes.ok_or_else(|| malformed("length"))?))
    }

    fn varint(&mut self) -> io::Result<u64> {
        let mut number = 0;
        for place in 0..VARINT_BYTES_MAX {
            let byte = self.0.try_get_u8()?;
            number |= u64::from(byte & 0x7f) << (7 * place);
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(malformed("number"))
    }
}

fn put_varint(mut number: u64, out: &mut BytesMut) {
    while number >= 0x80 {
        out.put_u8(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.put_u8(number.to_le_bytes()[0]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_found_by_their_tags_and_missing_ones_are_empty() {
        let mut out = BytesMut::new();
        for field in [Field::Number(1, 300), Field::Bytes(2, b"ab"), Field::Number(17, u64::MAX)] {
            field.encode_into(&mut out);
        }
        assert!(out.starts_with(b"\x08\xac\x02\x12\x02ab"));
        let message = Message(out.freeze());
        assert_eq!([17, 1, 3].map(|tag| message.number(tag).unwrap()), [u64::MAX, 300, 0]);
        assert_eq!([2, 3].map(|tag| message.bytes(tag).unwrap()), ["ab", ""]);
    }

    #[test]
    fn what_is_no_message_is_an_error() {
        for bad in [&b"\x08"[..], b"\x12\x03ab", b"\x0f\x00", &[0xff; 11]] {
            assert!(Message(Bytes::from_static(bad)).number(9).is_err(), "{bad:?}");
        }
    }
}
