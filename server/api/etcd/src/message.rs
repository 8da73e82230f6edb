//! Encodes and decodes protobuf messages, and defines the message streams of handlers.
//!
//! A decoded message can be a hundred times larger than its encoding, so a large request is
//! measured, and its memory reserved, before it is decoded.

use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use etcd_api::TxnRequest;
use etcd_api::schema::{Described, Kind, Label, Schema};
use futures_core::Stream;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, encode_key, skip_field};
use prost::{DecodeError, Message};

use crate::errors;
use crate::memory::{Charge, Memory};
use crate::options::Options;
use crate::status::{Code, Status};

/// The size of gRPC's message prefix: a compression flag and a big-endian 32-bit length.
pub(crate) const PREFIX_BYTES: usize = 5;
/// A request of at most this size is decoded without being measured first.
const UNMEASURED_BYTES_MAX: usize = 512;
/// An upper bound on the decoded size of one element of a repeated field, without its payload.
const ELEMENT_BYTES: usize = 256;
/// The nesting depth of messages at which prost stops decoding. A deeper request has too many
/// operations: only transactions nest, and etcd counts their depth against that limit.
const DEPTH_MAX: usize = 100;

/// The messages that a client sends on a stream.
pub(crate) type Requests<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;
/// The messages that a handler sends on a stream. An error ends the call with that status.
pub(crate) type Responses<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// A response that a handler can return: a protobuf message, or an [`Encoded`] message.
pub(crate) trait Response: Send + 'static {
    /// The schema of the message.
    fn response_schema() -> &'static Schema;

    /// Encodes the message.
    fn into_frame(self) -> Frame;
}

/// A response that is encoded in steps, as the client reads it.
pub(crate) trait Encoder: Send + 'static {
    /// The size of the part of the encoding that is not written yet.
    fn remaining(&self) -> usize;

    /// The memory that the response holds.
    fn held_bytes(&self) -> usize;

    /// Appends the next `bytes_max` bytes of the encoding to `out`, or all if fewer remain.
    fn write(&mut self, out: &mut BytesMut, bytes_max: usize);
}

/// The protobuf encoding of one response message.
pub(crate) enum Frame {
    Whole(Bytes),
    /// Consecutive pieces, which other messages may share.
    Pieces(Vec<Bytes>),
    Deferred(Box<dyn Encoder>),
}

/// A message of type `T` that is already encoded, so that many streams can share parts of the
/// encoding.
#[derive(Debug)]
pub(crate) struct Encoded<T> {
    pieces: Vec<Bytes>,
    message: PhantomData<fn() -> T>,
}

impl<T: Message + Described + 'static> Response for T {
    fn response_schema() -> &'static Schema {
        T::schema()
    }

    fn into_frame(self) -> Frame {
        Frame::Whole(self.encode_to_vec().into())
    }
}

impl<T> Encoded<T> {
    /// Creates a message from the pieces of its encoding.
    ///
    /// Requires: the concatenation of `pieces` is the protobuf encoding of a `T`.
    pub(crate) fn new(pieces: Vec<Bytes>) -> Encoded<T> {
        Encoded { pieces, message: PhantomData }
    }

    /// The size of the message in bytes.
    pub(crate) fn len(&self) -> usize {
        self.pieces.iter().map(Bytes::len).sum()
    }
}

impl<T: Described + 'static> Response for Encoded<T> {
    fn response_schema() -> &'static Schema {
        T::schema()
    }

    fn into_frame(self) -> Frame {
        Frame::Pieces(self.pieces)
    }
}

impl Frame {
    /// The size of the message in bytes.
    pub(crate) fn len(&self) -> usize {
        match self {
            Frame::Whole(bytes) => bytes.len(),
            Frame::Pieces(pieces) => pieces.iter().map(Bytes::len).sum(),
            Frame::Deferred(encoder) => encoder.remaining(),
        }
    }

    /// Returns the message in one piece.
    pub(crate) fn into_bytes(self) -> Bytes {
        match self {
            Frame::Whole(bytes) => bytes,
            Frame::Pieces(pieces) => pieces.concat().into(),
            Frame::Deferred(mut encoder) => {
                let mut bytes = BytesMut::with_capacity(encoder.remaining());
                encoder.write(&mut bytes, encoder.remaining());
                bytes.freeze()
            }
        }
    }
}

/// Returns gRPC's prefix for a message of `bytes` bytes. Fails if gRPC cannot carry the message.
pub(crate) fn prefix(is_compressed: bool, bytes: usize) -> Result<[u8; PREFIX_BYTES], Status> {
    let Ok(length) = i32::try_from(bytes) else {
        let max = i32::MAX;
        let text = format!("grpc: trying to send message larger than max ({bytes} vs. {max})");
        return Err(Status::new(Code::ResourceExhausted, text));
    };
    let mut prefix = [u8::from(is_compressed); PREFIX_BYTES];
    (&mut prefix[1..]).put_i32(length);
    Ok(prefix)
}

/// Checks the limits on an encoded request, and reserves the memory that is needed to decode the
/// request.
pub(crate) fn admit(
    schema: &'static Schema,
    message: &[u8],
    options: &Options,
    memory: &Arc<Memory>,
) -> Result<Option<Charge>, Status> {
    if message.len() <= UNMEASURED_BYTES_MAX {
        return Ok(None);
    }
    let elements = count_elements(schema, message, options.txn_ops_max, 0)?;
    memory.reserve(message.len() + elements * ELEMENT_BYTES).map(Some)
}

/// Decodes a request that [`admit`] has accepted.
pub(crate) fn decode<T: Message + Described + Default>(message: Bytes) -> Result<T, Status> {
    let mut decoded = T::default();
    merge(&mut decoded, message).map(|()| decoded)
}

/// Like [`decode`], but reuses the memory of the empty message `into`.
#[expect(clippy::needless_pass_by_value, reason = "the decoded message keeps slices of it")]
pub(crate) fn merge<T: Message + Described>(into: &mut T, message: Bytes) -> Result<(), Status> {
    if into.merge(message.clone()).is_ok() {
        return Ok(());
    }
    // prost rejects a known field with another wire type, which etcd skips like an unknown field.
    into.clear();
    let mut matching = BytesMut::with_capacity(message.len());
    copy_matching_fields(T::schema(), &message, 0, &mut matching)?;
    into.merge(matching.freeze()).map_err(|error| malformed(&error))
}

/// Appends the fields of an encoded message, and of its nested messages, whose number and wire type
/// match the schema. Each byte is copied once, and the copy is at most three times as large.
fn copy_matching_fields(
    schema: &Schema,
    mut message: &[u8],
    depth: usize,
    out: &mut BytesMut,
) -> Result<(), Status> {
    if depth > DEPTH_MAX {
        return Err(errors::TOO_MANY_OPS);
    }
    while !message.is_empty() {
        let start = message;
        let (number, wire_type, payload) =
            next_field(&mut message).map_err(|error| malformed(&error))?;
        let Some(field) = schema.field(number) else { continue };
        let matches = match field.kind {
            Kind::Message(nested) if wire_type == WireType::LengthDelimited => {
                encode_key(number, wire_type, out);
                out.put_slice(&padded_varint(0));
                let first = out.len();
                copy_matching_fields(nested(), payload, depth + 1, out)?;
                let length = padded_varint(out.len() - first);
                out[first - length.len()..first].copy_from_slice(&length);
                continue;
            }
            Kind::Message(_) | Kind::String | Kind::Bytes => wire_type == WireType::LengthDelimited,
            Kind::Bool | Kind::Int64 | Kind::Uint32 | Kind::Uint64 | Kind::Enum(_) => {
                let is_packed =
                    field.label == Label::Repeated && wire_type == WireType::LengthDelimited;
                is_packed || wire_type == WireType::Varint
            }
        };
        if matches {
            out.extend_from_slice(&start[..start.len() - message.len()]);
        }
    }
    Ok(())
}

/// Encodes a length below 2^35 in a fixed size, so that it can be filled in after its message.
fn padded_varint(length: usize) -> [u8; 5] {
    let group = |index: u32| (length >> (7 * index)).to_le_bytes()[0] & 0x7f;
    [group(0) | 0x80, group(1) | 0x80, group(2) | 0x80, group(3) | 0x80, group(4)]
}

/// Counts the elements of all repeated fields in an encoded message and its nested messages.
fn count_elements(
    schema: &'static Schema,
    mut message: &[u8],
    txn_ops_max: usize,
    depth: usize,
) -> Result<usize, Status> {
    if depth > DEPTH_MAX {
        return Err(errors::TOO_MANY_OPS);
    }
    let is_txn = std::ptr::eq(schema, TxnRequest::schema());
    // The lengths of a transaction's three lists, indexed by field number.
    let (mut elements, mut list_lengths) = (0, [0; 4]);
    while !message.is_empty() {
        let (number, _, payload) = next_field(&mut message).map_err(|error| malformed(&error))?;
        let Some(field) = schema.field(number) else { continue };
        elements += usize::from(field.label == Label::Repeated);
        if is_txn && let Some(length) = list_lengths.get_mut(number as usize) {
            *length += 1;
            if *length > txn_ops_max {
                return Err(errors::TOO_MANY_OPS);
            }
        }
        if let Kind::Message(nested) = field.kind {
            elements += count_elements(nested(), payload, txn_ops_max, depth + 1)?;
        }
    }
    Ok(elements)
}

/// Removes the first field from `message`. Returns the field's number, its wire type and, for a
/// length-delimited field, the payload.
fn next_field<'a>(message: &mut &'a [u8]) -> Result<(u32, WireType, &'a [u8]), DecodeError> {
    let (number, wire_type) = decode_key(message)?;
    let mut value = *message;
    skip_field(wire_type, number, message, DecodeContext::default())?;
    if wire_type != WireType::LengthDelimited {
        return Ok((number, wire_type, &[]));
    }
    decode_varint(&mut value)?;
    Ok((number, wire_type, &value[..value.len() - message.len()]))
}

fn malformed(error: &DecodeError) -> Status {
    Status::new(Code::Internal, format!("grpc: error unmarshalling request: {error}"))
}

#[cfg(test)]
mod tests {
    use etcd_api::watch_request::RequestUnion;
    use etcd_api::{WatchCreateRequest, WatchRequest};

    use super::*;

    #[test]
    fn padded_varint_decodes_to_its_length() {
        for length in [0, 127, 128, 16_384, 3 << 21, 1 << 30] {
            assert_eq!(decode_varint(&mut &padded_varint(length)[..]), Ok(length as u64));
        }
    }

    /// Regression test: a known field with another wire type failed the call, whereas etcd skips
    /// the field.
    #[test]
    fn field_with_another_wire_type_is_skipped_at_any_depth() {
        let create = [
            &b"\x0a\x01k"[..], // key
            b"\x2a\x01\x01",   // filters, packed
            b"\x28\x00",       // filters, not packed
            b"\x10\x07",       // range_end as a varint
            b"\x1a\x01\x07",   // start_revision as bytes
            b"\x1d\x07\0\0\0", // start_revision as 32 bits
        ]
        .concat();
        let cancel_as_varint = [0x10, 0x07];
        let length = u8::try_from(create.len()).unwrap();
        let request = [&[0x0a, length][..], &create, &cancel_as_varint].concat();
        let expected = WatchCreateRequest {
            key: "k".into(),
            filters: vec![1, 0],
            ..WatchCreateRequest::default()
        };
        let decoded: WatchRequest = decode(request.clone().into()).unwrap();
        assert_eq!(decoded.request_union, Some(RequestUnion::CreateRequest(expected)));

        let truncated = Bytes::copy_from_slice(&request[..request.len() - 1]);
        assert_eq!(decode::<WatchRequest>(truncated).unwrap_err().code(), Code::Internal);
    }
}
