//! Charges a connection's buffers to the node's memory budget, and counts its traffic.

use bytes::BytesMut;
use service::budget::Held;

use super::Connection;
use super::output::Output;

/// The largest empty buffer that a busy connection keeps.
const KEPT_BYTES_MAX: usize = 128 << 10;
/// A connection that has transferred less than this, as for a ping, frees its empty buffers.
const BUSY_BYTES_MIN: u64 = 64;

impl Connection {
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
        self.input_peak.shrink(&mut self.input, kept_bytes_max);
        self.output.shrink(kept_bytes_max);
        let in_flight = if self.pipeline.has_in_flight() { self.pipeline.bytes() } else { 0 };
        let waiting = self.pipeline.bytes() - in_flight;
        let buffers = self.input_peak.bytes() + waiting + self.output.held_bytes();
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
