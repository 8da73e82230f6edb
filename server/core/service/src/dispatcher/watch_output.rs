//! Shares a connection's output buffer between watch events and replies.
//!
//! Watch events may fill only part of the buffer. A stream that is catching up thus leaves room for
//! replies, such as the reply to its own cancellation. Replies must not starve watches either: for
//! every two bytes of output that the client reads, watches may write one more byte.

/// Watch events fill at most `1 / OUTPUT_DIVISOR` of a connection's limit on unread output, plus
/// one page.
const OUTPUT_DIVISOR: usize = 4;

/// Tracks how much of a connection's output buffer is used by watch events.
#[derive(Debug, Default)]
pub(super) struct WatchOutput {
    /// The estimated size of the event pages that the client has not read.
    unread_bytes: usize,
    /// The memory reserved for pages whose values are being read from disk.
    pub(super) fetching_bytes: usize,
    /// The size of all the connection's unread output at the last call of `observe`.
    last_output_size: usize,
}

impl WatchOutput {
    /// Records the total size of the connection's unread output. A decrease means that the client
    /// has read that many bytes. Watch events may then use half of the freed space.
    #[inline]
    pub(super) fn observe(&mut self, output_bytes: usize) {
        let read_bytes = self.last_output_size.saturating_sub(output_bytes);
        self.unread_bytes = self.unread_bytes.saturating_sub(read_bytes / 2).min(output_bytes);
        self.last_output_size = output_bytes;
    }

    /// Records that a page of events of `bytes` bytes was added to the output.
    pub(super) fn add(&mut self, bytes: usize) {
        self.unread_bytes += bytes;
    }

    /// Whether another page of events may be written, given `output_bytes` of unread output and a
    /// limit of `output_bytes_max`.
    #[inline]
    pub(super) fn has_room(&self, output_bytes: usize, output_bytes_max: usize) -> bool {
        self.unread_bytes.min(output_bytes) + self.fetching_bytes
            < output_bytes_max / OUTPUT_DIVISOR
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: usize = 4_000;

    /// Simulates a client that reads 100 bytes at a time, while watches and, if `has_replies`,
    /// replies write as much as they may. Returns the bytes written by watches and by replies.
    fn share(has_replies: bool) -> (usize, usize) {
        let (mut watches, mut output, mut written) = (WatchOutput::default(), 0_usize, (0, 0));
        for _ in 0..1_000 {
            output = output.saturating_sub(100);
            watches.observe(output);
            while has_replies && output < LIMIT {
                (output, written.1) = (output + 10, written.1 + 10);
            }
            while watches.has_room(output, LIMIT) {
                watches.add(10);
                (output, written.0) = (output + 10, written.0 + 10);
            }
            watches.observe(output);
            assert!(output <= if has_replies { LIMIT + 1_000 } else { 1_000 });
        }
        written
    }

    #[test]
    fn busy_watches_and_replies_get_half_each() {
        let (watches, replies) = share(true);
        assert!(watches >= 49_000 && replies >= 49_000, "{watches} {replies}");
    }

    #[test]
    fn watches_alone_use_the_whole_bandwidth_and_a_quarter_of_the_limit() {
        assert!(share(false).0 >= 100_000);
    }
}
