//! Flow control of one outgoing stream: how many bytes may await the receiver's acknowledgement.
//!
//! The window grows while the round-trip time stays near its minimum, and shrinks once chunks queue
//! up. It thus fills a long link, and keeps the heartbeats on a slow link from waiting behind
//! megabytes of chunks.

use std::collections::VecDeque;

use raft::Micros;

const BYTES_MIN: u64 = 128 << 10;
const BYTES_INITIAL: u64 = 1 << 20;
const BYTES_MAX: u64 = 16 << 20;

/// The queueing delay that is accepted however short the round trip is.
const DELAY_US_MIN: u64 = 25_000;

/// The number of chunks that should fill a window.
const CHUNKS: u64 = 16;

/// The unacknowledged chunks of one stream, and the adaptive limit on their bytes.
#[derive(Debug)]
pub(super) struct TransferWindow {
    bytes_max: u64,
    bytes: u64,
    in_flight: VecDeque<Sent>,
    round_trip_us_min: u64,
}

#[derive(Debug)]
struct Sent {
    /// The stream offset just after the chunk.
    end: u64,
    bytes: u64,
    at: Micros,
}

impl Default for TransferWindow {
    fn default() -> TransferWindow {
        let in_flight = VecDeque::new();
        TransferWindow {
            bytes_max: BYTES_INITIAL,
            bytes: 0,
            in_flight,
            round_trip_us_min: u64::MAX,
        }
    }
}

impl TransferWindow {
    /// A window for history, which starts at the minimum. The receiver replicates meanwhile, so new
    /// entries wait behind everything that is sent before the link's rate is known.
    pub(super) fn for_history() -> TransferWindow {
        TransferWindow { bytes_max: BYTES_MIN, ..TransferWindow::default() }
    }

    pub(super) fn has_room(&self) -> bool {
        self.bytes < self.bytes_max
    }

    /// The chunk size that suits the current window.
    pub(super) fn chunk_bytes(&self) -> u64 {
        self.bytes_max / CHUNKS
    }

    /// Records a chunk of `bytes` that ends at the stream offset `end`.
    pub(super) fn sent(&mut self, end: u64, bytes: usize, now: Micros) {
        self.bytes += bytes as u64;
        self.in_flight.push_back(Sent { end, bytes: bytes as u64, at: now });
    }

    /// Records that the receiver has the stream up to `offset`.
    pub(super) fn acknowledged(&mut self, offset: u64, now: Micros) {
        while let Some(Sent { bytes, at, .. }) = self.in_flight.pop_front_if(|it| it.end <= offset)
        {
            self.bytes -= bytes;
            let round_trip_us = now.since(at);
            self.round_trip_us_min = self.round_trip_us_min.min(round_trip_us);
            let delay_us = round_trip_us - self.round_trip_us_min;
            self.bytes_max = if delay_us <= DELAY_US_MIN.max(self.round_trip_us_min / 2) {
                BYTES_MAX.min(self.bytes_max + bytes)
            } else {
                BYTES_MIN.max(self.bytes_max.saturating_sub(bytes / 2))
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends `total` bytes over a link with this rate and round-trip time. Returns the duration, and
    /// the time that each chunk waited in the link's queue.
    fn transfer(
        mut window: TransferWindow,
        total: u64,
        bytes_per_ms: u64,
        round_trip_us: u64,
    ) -> (u64, Vec<u64>) {
        let (mut acks, mut waits_us) = (VecDeque::new(), Vec::new());
        let (mut now, mut free_at, mut sent) = (0, 0, 0);
        loop {
            while window.has_room() && sent < total {
                let bytes = window.chunk_bytes().max(64 << 10);
                sent += bytes;
                window.sent(sent, usize::try_from(bytes).unwrap(), Micros(now));
                free_at = free_at.max(now);
                waits_us.push(free_at - now);
                free_at += bytes * 1_000 / bytes_per_ms;
                acks.push_back((free_at + round_trip_us, sent));
            }
            let Some((at, offset)) = acks.pop_front() else { return (now, waits_us) };
            now = at;
            window.acknowledged(offset, Micros(now));
        }
    }

    #[test]
    fn long_link_is_filled_within_a_few_round_trips() {
        let (us, _) = transfer(TransferWindow::default(), 34 << 20, 1_000_000, 100_000);
        assert!(us < 700_000, "{us} µs");
        let (us, _) = transfer(TransferWindow::for_history(), 34 << 20, 1_000_000, 100_000);
        assert!(us < 1_000_000, "{us} µs");
    }

    #[test]
    fn slow_link_stays_busy_with_a_short_queue() {
        let (us, waits_us) = transfer(TransferWindow::default(), 16 << 20, 1_000, 20_000);
        let longest_us = *waits_us[waits_us.len() / 2..].iter().max().unwrap();
        assert!(us < 17_500_000 && longest_us < 150_000, "{us} µs, waiting {longest_us} µs");
    }

    /// Regression: at 100 kB/s, new entries waited 10 s behind the first pages of the history.
    #[test]
    fn history_never_floods_a_slow_link() {
        let (_, waits_us) = transfer(TransferWindow::for_history(), 4 << 20, 100, 20_000);
        assert!(waits_us.iter().all(|us| *us < 1_500_000), "{waits_us:?}");
    }
}
