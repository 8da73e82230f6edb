//! Shares a connection's output between watches and replies.
//!
//! Watches may fill only part of the output, so that a stream that is catching up leaves room for
//! requests, such as its own cancellation. Replies must not crowd watches out either. So watches
//! earn half of what the client reads, whatever else is in the output.

/// Watches fill at most this fraction of the output limit, plus one page.
const OUTPUT_DIVISOR: usize = 4;

/// The part of a connection's output that is attributed to its watches.
#[derive(Debug, Default)]
pub(super) struct WatchOutput {
    /// An estimate of the pages that the client has not read.
    unread_bytes: usize,
    /// The memory reserved for pages whose values are being read from disk.
    pub(super) fetching_bytes: usize,
    /// The size of the whole output when it was last observed.
    observed_bytes: usize,
}

impl WatchOutput {
    /// Records the size of the whole output, which shows how much the client has read.
    #[inline]
    pub(super) fn observe(&mut self, output_bytes: usize) {
        let read_bytes = self.observed_bytes.saturating_sub(output_bytes);
        self.unread_bytes = self.unread_bytes.saturating_sub(read_bytes / 2).min(output_bytes);
        self.observed_bytes = output_bytes;
    }

    /// Records that a page was written.
    pub(super) fn add(&mut self, bytes: usize) {
        self.unread_bytes += bytes;
    }

    /// Whether another page may be written to an output of `output_bytes` with this limit.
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

    /// Lets the client read 100 bytes at a time while watches, and replies up to the limit, always
    /// have more. Returns the bytes that each wrote.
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
