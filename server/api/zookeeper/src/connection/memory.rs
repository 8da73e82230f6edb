//! Charges a connection's buffers to the node's memory budget, and counts its traffic.

use bytes::BytesMut;
use service::budget::{Held, Pool, SMALL_BYTES};
use service::transport::KEPT_BYTES_MAX;

use super::Connection;
use super::output::Output;

/// A connection that has transferred less than this, as for a ping, frees its empty buffers.
const BUSY_BYTES_MIN: u64 = 64;
/// How often a large packet asks for memory again, in milliseconds.
const RESERVE_RETRY_MS: u64 = 100;

/// The memory for a large packet that has begun to arrive.
#[derive(Clone, Copy, Debug)]
pub(super) enum Upload {
    None,
    /// The budget has no room, so nothing is read.
    Waiting {
        since_ms: u64,
        retry_at_ms: u64,
    },
    Reserved(usize),
}

impl Upload {
    /// Returns when a waiting packet asks for memory again.
    pub(super) fn due_ms(self) -> Option<u64> {
        if let Upload::Waiting { retry_at_ms, .. } = self { Some(retry_at_ms) } else { None }
    }
}

impl Connection {
    /// Reserves the memory for an incomplete packet of `bytes`. ZooKeeper's clients cannot retry, so
    /// the packet waits for it, but not so long that the session of a dead client is kept alive.
    pub(super) fn reserve_packet(&mut self, bytes: usize, now_ms: u64) {
        let since_ms = match self.upload {
            Upload::None if bytes > SMALL_BYTES => now_ms,
            Upload::Waiting { since_ms, retry_at_ms } if now_ms >= retry_at_ms => since_ms,
            Upload::None | Upload::Waiting { .. } | Upload::Reserved(_) => return,
        };
        if self.memory.has_room(Pool::Requests, bytes) {
            self.upload = Upload::Reserved(bytes);
            // The spare room keeps the transport's last read from doubling the buffer.
            self.input.reserve(bytes - self.input.len() + SMALL_BYTES);
        } else if now_ms < since_ms + self.retrying_ms() {
            self.upload = Upload::Waiting { since_ms, retry_at_ms: now_ms + RESERVE_RETRY_MS };
        } else {
            self.close("the client memory has no room for a large request");
        }
    }

    /// Records what the transport has done to the buffers since the last [`Connection::account`].
    pub(super) fn observe_buffers(&mut self) {
        self.input_peak.observe(&self.input);
        let received = self.input.len().saturating_sub(self.previous.input_bytes);
        let sent = self.previous.output_bytes.saturating_sub(self.output.bytes.len());
        (self.traffic.received_bytes, self.traffic.sent_bytes) = (received as u64, sent as u64);
    }

    /// Updates the charge, and closes the connection if the budget has evicted it.
    pub(super) fn account(&mut self) {
        let traffic = std::mem::take(&mut self.traffic);
        let is_idle = (1..BUSY_BYTES_MIN).contains(&traffic.sent_bytes) && self.pipeline.is_empty();
        let kept_bytes_max = if is_idle { 0 } else { KEPT_BYTES_MAX };
        let reserved = if let Upload::Reserved(bytes) = self.upload { bytes } else { 0 };
        if reserved == 0 {
            self.input_peak.shrink(&mut self.input, kept_bytes_max);
        }
        self.output.shrink(kept_bytes_max);
        self.pipeline.shrink(kept_bytes_max);
        let in_flight = if self.pipeline.has_in_flight() { self.pipeline.bytes() } else { 0 };
        let waiting = self.pipeline.bytes() - in_flight;
        let buffers = self.input_peak.bytes().max(reserved) + waiting + self.output.held_bytes();
        self.memory.set(Held { in_flight, buffers, watches: 0 });
        self.memory.holder().count(traffic);
        if let Some(error) = self.memory.holder().eviction() {
            self.close(&error.message);
            // The transport would otherwise keep the output for as long as the client reads it.
            let tally = std::mem::take(&mut self.output.tally);
            (self.input, self.output) = (BytesMut::new(), Output::default());
            self.output.tally = tally;
            self.memory.hold(0);
        }
    }
}
