//! What the client has learned about the link to a node, from which it derives timeouts.

use super::Micros;
use super::latency::Latency;

/// The minimum ping timeout, in microseconds. The client adds the estimated time to transfer the
/// in-flight requests.
const PING_TIMEOUT_US: u64 = 600_000;
/// The limit on the ping timeout that repeated timeouts can cause, in microseconds.
const BACKED_OFF_PING_TIMEOUT_US_MAX: u64 = 4_800_000;
/// The maximum amount of data that the client expects in network buffers on the way to a node, in
/// bytes. A ping must wait behind this data.
const BUFFERED_BYTES_MAX: u64 = 256 << 10;

/// The estimated latency and bandwidth of the link to a node, based on earlier connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct LinkEstimate {
    /// The timeout for establishing a connection, in microseconds. The handshake then gets the same
    /// amount of time.
    pub(super) handshake_us_max: u64,
    /// A conservative estimate of the link's bandwidth.
    bytes_per_second: u64,
    /// The round-trip time of handshakes and pings. A ping that has timed out counts as a sample.
    pub(super) round_trip: Latency,
}

impl LinkEstimate {
    const HANDSHAKE_US_MIN: u64 = 3_000_000;
    const HANDSHAKE_US_MAX: u64 = 12_000_000;
    const BYTES_PER_SECOND_MAX: u64 = 128 << 10;
    const BYTES_PER_SECOND_MIN: u64 = 4 << 10;

    pub(super) fn new() -> LinkEstimate {
        LinkEstimate {
            handshake_us_max: LinkEstimate::HANDSHAKE_US_MIN,
            bytes_per_second: LinkEstimate::BYTES_PER_SECOND_MAX,
            round_trip: Latency::default(),
        }
    }

    /// Sets the handshake timeout to twice `took_us`, the duration of the last handshake, within
    /// the timeout's bounds.
    pub(super) fn record_handshake(&mut self, took_us: u64) {
        let twice = took_us.saturating_mul(2);
        self.handshake_us_max =
            twice.clamp(LinkEstimate::HANDSHAKE_US_MIN, LinkEstimate::HANDSHAKE_US_MAX);
    }

    /// Updates the bandwidth estimate after a request of `bytes` bytes completed in `took_us`.
    pub(super) fn record_transfer(&mut self, bytes: u64, took_us: u64) {
        // Update the estimate only for a large request. A small request's duration is mostly
        // latency, so it says nothing about bandwidth.
        if bytes >= BUFFERED_BYTES_MAX / 4 {
            let rate = bytes.saturating_mul(1_000_000) / took_us.max(1) / 2;
            self.bytes_per_second =
                rate.clamp(LinkEstimate::BYTES_PER_SECOND_MIN, LinkEstimate::BYTES_PER_SECOND_MAX);
        }
    }

    /// Makes the link estimate more pessimistic after a connection timed out. Halves the
    /// estimated bandwidth and doubles the ping timeout if the connection was ready, and otherwise
    /// doubles the handshake timeout.
    pub(super) fn record_timeout(&mut self, now: Micros, was_ready: bool) {
        if was_ready {
            let sample_us = self.ping_timeout_us().min(BACKED_OFF_PING_TIMEOUT_US_MAX / 2);
            self.round_trip.record(now, sample_us);
            let rate = self.bytes_per_second / 2;
            self.bytes_per_second = rate.max(LinkEstimate::BYTES_PER_SECOND_MIN);
        } else {
            let twice = self.handshake_us_max * 2;
            self.handshake_us_max = twice.min(LinkEstimate::HANDSHAKE_US_MAX);
        }
    }

    pub(super) fn ping_timeout_us(self) -> u64 {
        PING_TIMEOUT_US.max(self.round_trip.us().saturating_mul(2))
    }

    /// Returns how long `bytes` of sent data may take to reach the node, in microseconds.
    pub(super) fn transit_us(self, bytes: usize) -> u64 {
        (bytes as u64).min(BUFFERED_BYTES_MAX) * 1_000_000 / self.bytes_per_second
    }
}
