//! The entry points shared by the fuzz targets and their corpus tests. No input may cause a panic.

#![deny(clippy::indexing_slicing)]

use bytes::BytesMut;

use crate::frame::{self, Frame};
use crate::kind;
use crate::{
    Batch, BulkRequest, BulkResponse, DecodeError, EventBatch, HANDSHAKE_BODY_BYTES_MAX, Hello,
    Limits, LogRequest, LogResponse, Request, Response, StreamRequest, StreamResponse, Welcome,
    merge_batches,
};

/// Decodes `data` as every message type, and asserts that decoded messages survive a round trip.
pub fn frame_decode(data: &[u8]) {
    for cap in [HANDSHAKE_BODY_BYTES_MAX, Limits::default().request_body_bytes_max()] {
        let mut buf = BytesMut::from(data);
        while let Ok(Some(frame)) = frame::decode(&mut buf, cap) {
            assert!(frame.body.len() <= cap as usize);
            decode_as_every_type(&frame);
        }
    }
    decode_unframed_body(data);
}

/// Decodes `data` as a batch of a log, and asserts that the server's check, a reader, a seek and a
/// merge agree on it.
pub fn batch_decode(data: &[u8]) {
    let Ok(batch) = Batch::open(data) else {
        return;
    };
    // A faulty server can send a batch whose spans reach below position 0 or time 0.
    let mut cursor = batch.messages(1, 1);
    while let Ok(Some(_)) = cursor.next(data) {}

    let place @ (position, time_ms) = (u64::MAX, u64::MAX);
    let (mut cursor, mut messages) = (batch.messages(position, time_ms), Vec::new());
    let end = loop {
        match cursor.next(data) {
            Ok(Some(message)) => messages.push(message),
            Ok(None) => break Ok(()),
            Err(error) => break Err(error),
        }
    };
    assert_eq!(end, batch.check());
    let merged = merge_batches(&[(position, time_ms, data)]);
    assert_eq!(merged.as_deref().ok(), end.is_ok().then_some(data));
    if end.is_err() {
        return;
    }
    assert_eq!(messages.len() as u64, batch.summary().count);
    assert!(messages.is_sorted_by(|a, b| a.position < b.position && a.time_ms <= b.time_ms));
    assert_eq!(batch.seek(place, (0, 0)), Some(position - batch.summary().extent));
    let middle = messages.get(messages.len() / 2).expect("a batch has a message");
    assert_eq!(batch.seek(place, (middle.position, middle.time_ms)), Some(middle.position));
}

/// Wraps `data` in a valid frame, using its first byte as the type, so that the fuzzer reaches the
/// body decoders without finding a checksum.
fn decode_unframed_body(data: &[u8]) {
    let Some((kind, body)) = data.split_first() else {
        return;
    };
    let mut wire = BytesMut::new();
    frame::encode(*kind, 1, &mut wire, |out| out.extend_from_slice(body));
    let frame = frame::decode(&mut wire, u32::MAX);
    decode_as_every_type(
        &frame.expect("the frame was just encoded").expect("the frame is complete"),
    );
}

fn decode_as_every_type(frame: &Frame) {
    let kind = frame.header.kind;
    if let Ok(hello) = Hello::decode(kind, frame.body.clone()) {
        round_trip(frame, |id, out| hello.encode_into(id, out));
    }
    match Welcome::decode(kind, frame.body.clone()) {
        Ok(Ok(welcome)) => round_trip(frame, |id, out| welcome.encode_into(id, out)),
        Ok(Err(error)) => round_trip_error(frame, &error),
        Err(_) => {}
    }
    if let Ok(request) = Request::decode(kind, frame.body.clone()) {
        let result = request.validate(&Limits::default());
        assert!(result.is_ok() || result.is_err_and(|error| !error.message.is_empty()));
        round_trip(frame, |id, out| request.encode_into(id, out));
    }
    if let Ok(response) = Response::decode(kind, frame.body.clone()) {
        // Re-encode the response only if its body fits in one page. A response with more than one
        // page of items can be decoded, but encoding it would panic.
        if let Response::Error(error) = &response {
            round_trip_error(frame, error);
        } else if frame.body.len() <= crate::RANGE_PAGE_BYTES_MAX {
            round_trip(frame, |id, out| response.encode_into(id, out));
        }
    }
    if kind == kind::EVENTS {
        assert_eq!(decode_batch(frame), Response::decode(kind, frame.body.clone()));
    }
    if let Ok(request) = BulkRequest::decode(kind, frame.body.clone()) {
        assert!(BulkRequest::has_kind(kind) && request.kind() == kind);
        round_trip(frame, |id, out| request.encode_into(id, out));
    }
    if let Ok(response) = BulkResponse::decode(kind, frame.body.clone()) {
        assert!(BulkResponse::has_kind(kind) && response.kind() == kind);
        round_trip(frame, |id, out| response.encode_into(id, out));
    }
    if let Ok(request) = LogRequest::decode(kind, frame.body.clone()) {
        assert!(LogRequest::has_kind(kind) && request.kind() == kind);
        let result = request.validate(&Limits::default());
        assert!(result.is_ok() || result.is_err_and(|error| !error.message.is_empty()));
        round_trip(frame, |id, out| request.encode_for(frame::IfNotLeader::Refuse, id, out));
    }
    if let Ok(response) = LogResponse::decode(kind, frame.body.clone()) {
        let version = if kind == crate::kind::LOG_STATUSES { 10 } else { crate::PROTOCOL_VERSION };
        assert!(LogResponse::has_kind(kind) && (version == 10 || response.kind() == kind));
        round_trip(frame, |id, out| response.encode_for(version, id, out));
    }
    if let Ok(request) = StreamRequest::decode(kind, frame.body.clone()) {
        assert!(StreamRequest::has_kind(kind) && request.kind() == kind);
        round_trip(frame, |id, out| request.encode_into(id, out));
    }
    if let Ok(response) = StreamResponse::decode(kind, frame.body.clone()) {
        assert!(StreamResponse::has_kind(kind) && response.kind() == kind);
        round_trip(frame, |id, out| response.encode_into(id, out));
    }
}

/// Decodes an `EVENTS` frame as a client's watch does: first to an [`EventBatch`], then to the
/// events.
fn decode_batch(frame: &Frame) -> Result<Response, DecodeError> {
    let batch = EventBatch::decode(frame.body.clone())?;
    let (upto, more, mut events) = (batch.upto, batch.more, Vec::new());
    batch.decode_events(&mut events)?;
    Ok(Response::Events { upto, events, more })
}

/// Like [`round_trip`], but the error's own extension may follow unknown ones, which decoding
/// discards. Only its value must therefore survive.
fn round_trip_error(frame: &Frame, error: &crate::Error) {
    let fixed_fields = crate::Error { last_position: None, ..error.clone() };
    round_trip(frame, |id, out| fixed_fields.encode_into(id, out));
    let mut again = BytesMut::new();
    error.encode_into(frame.header.request_id, &mut again);
    let body = again.freeze().slice(frame::HEADER_BYTES..);
    assert_eq!(crate::Error::decode(body).as_ref(), Ok(error));
}

/// Asserts that a decoded message encodes to its original bytes, since the encoding is canonical.
/// The original may end in extensions (tagged extra fields), which decoding discards.
fn round_trip(frame: &Frame, encode: impl FnOnce(u64, &mut BytesMut)) {
    let mut again = BytesMut::new();
    encode(frame.header.request_id, &mut again);
    let written = again.get(frame::HEADER_BYTES..).expect("a frame has a header");
    let rest =
        frame.body.strip_prefix(written).expect("the body starts with the re-encoded message");
    assert!(rest.is_empty() || kind::can_grow(frame.header.kind));
}
