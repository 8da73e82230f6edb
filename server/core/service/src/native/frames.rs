//! Encodes a connection's output as native frames.

use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use protocol::{
    EventsReply, ItemRef, PROTOCOL_VERSION, RangeReply, Response, StreamResponse, encode_get_reply,
    frame, kind,
};

use super::renewals::Renewals;
use crate::api::event_page::EventPage;
use crate::api::op_result::OpResult;
use crate::api::sink::ReplySink;
use crate::limits::budget::BufferPeak;

/// The largest output buffer that a connection keeps for reuse once the buffer is empty. A larger
/// buffer is freed.
const KEPT_OUTPUT_BYTES_MAX: usize = 256 << 10;

/// The [`ReplySink`] of the native protocol.
#[derive(Debug, Default)]
pub struct Frames {
    /// The frames that have not been written to the socket.
    pub(crate) output: BytesMut,
    /// The memory of `output`.
    pub(super) peak: BufferPeak,
    /// The connection's sessions, which it learns from the replies.
    pub(super) renewals: Renewals,
    /// The connection's protocol version; `None` stands for the newest one.
    pub(super) version: Option<u16>,
}

impl ReplySink for Frames {
    fn reply(&mut self, request_id: u64, reply: &Response) {
        self.renewals.observe_reply(request_id, reply);
        reply.encode_into(request_id, &mut self.output);
    }

    fn value(&mut self, request_id: u64, value: OpResult) {
        if let OpResult::Log(response) = value {
            let version = self.version.unwrap_or(PROTOCOL_VERSION);
            return response.encode_for(version, request_id, &mut self.output);
        }
        let OpResult::Bulk(response) = value else {
            unreachable!("no other operation of the native protocol yields a value");
        };
        response.encode_into(request_id, &mut self.output);
    }

    fn got(&mut self, request_id: u64, revision: u64, item: Option<ItemRef<'_>>) {
        encode_get_reply(request_id, revision, item, &mut self.output);
    }

    fn keys(
        &mut self,
        request_id: u64,
        revision: u64,
        list: impl FnOnce(&mut dyn FnMut(&[u8], ItemRef<'_>)) -> Option<bool>,
    ) {
        let start = self.output.len();
        let mut page = RangeReply::begin(request_id, revision, &mut self.output);
        let more = list(&mut |key, item| {
            assert!(page.push(key, item), "the query has checked that the key fits");
        });
        match more {
            Some(more) => page.finish(more),
            None => self.output.truncate(start),
        }
    }

    fn events(&mut self, watch_id: u64, page: &Arc<EventPage>) {
        let body = page.encoded("native", encode_events_body);
        frame::encode(kind::EVENTS, watch_id, &mut self.output, |out| out.extend_from_slice(&body));
    }

    fn watch_canceled(&mut self, request_id: u64, _watch_id: u64) {
        StreamResponse::Canceled.encode_into(request_id, &mut self.output);
    }

    fn progress(&mut self, request_id: u64, revision: u64) {
        StreamResponse::Progress { revision }.encode_into(request_id, &mut self.output);
    }

    fn unwritten_bytes(&self) -> usize {
        self.output.len()
    }

    fn held_bytes(&mut self) -> usize {
        self.peak.shrink(&mut self.output, KEPT_OUTPUT_BYTES_MAX);
        self.peak.bytes()
    }
}

/// The body of an `Events` frame, which is the same for every watch that shares the page.
fn encode_events_body(page: &EventPage) -> Bytes {
    /// An upper bound on the size of the frame header and the fields that precede the events.
    const PREFIX_BYTES: usize = 64;
    let mut out = BytesMut::with_capacity(PREFIX_BYTES + page.bytes());
    let mut reply = EventsReply::begin(1, page.upto(), &mut out);
    for event in page.events() {
        assert!(reply.push(event.into()), "the query has checked that the event fits");
    }
    reply.finish(page.more());
    out.advance(frame::HEADER_BYTES);
    out.freeze()
}
