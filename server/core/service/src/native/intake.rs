//! Splits a client's byte stream into request frames, and skips the bodies of rejected requests.
//!
//! A request is admitted or rejected from its header. Memory for a large request is reserved before
//! its body arrives. The body of a rejected request is discarded as it arrives, so that the
//! connection remains usable.

use bytes::BytesMut;
use protocol::{
    Error, ErrorCode, Frame, FrameError, Header, Limits, PASSED_BODY_BYTES_MAX, frame, kind,
};

use crate::dispatcher::no_memory;
use crate::limits::budget::BufferPeak;
use crate::limits::transport::{KEPT_BYTES_MAX, READ_BYTES_MAX};

/// Read size for a client that sends little data.
const SMALL_READ_BYTES: usize = 4 << 10;
/// Read size for a client that has sent only its handshake frame. The size is small so that 10,000
/// idle connections use little memory.
pub(crate) const FIRST_READ_BYTES: usize = 512;

/// The receive buffer and framing state of a connection.
#[derive(Debug)]
pub(crate) struct Intake {
    pub(crate) buffer: BytesMut,
    /// The memory of `buffer`.
    peak: BufferPeak,
    /// Capacity to reserve for the next read.
    read_bytes: usize,
    /// Full length of the partly received frame for which memory is reserved; 0 if there is none.
    reserved_bytes: usize,
    skipping_frame: Option<Skipping>,
}

/// A rejected request whose body is being skipped. The error is sent after the last byte.
#[derive(Debug)]
struct Skipping {
    frame: frame::SkippedFrame,
    error: Error,
}

/// A completely received request.
#[derive(Debug)]
pub(crate) enum Received {
    /// The request was admitted.
    Frame(Frame),
    /// The request was rejected and its body discarded.
    Rejected {
        /// The request's header.
        header: Header,
        /// The error to send to the client.
        error: Error,
    },
}

impl Intake {
    pub(crate) fn new(buffer: BytesMut) -> Intake {
        Intake {
            buffer,
            peak: BufferPeak::default(),
            read_bytes: FIRST_READ_BYTES,
            reserved_bytes: 0,
            skipping_frame: None,
        }
    }

    /// Returns the bytes that are buffered or reserved.
    pub(crate) fn held_bytes(&self) -> usize {
        self.buffer.len().max(self.reserved_bytes).max(self.peak.bytes())
    }

    /// Whether [`Intake::shrink`] may free memory.
    pub(crate) fn has_spare_memory(&self) -> bool {
        self.peak.bytes() > 0 && self.reserved_bytes == 0
    }

    /// Frees the memory that earlier requests have left in the buffer.
    pub(crate) fn shrink(&mut self) {
        if self.has_spare_memory() {
            self.peak.shrink(&mut self.buffer, 0);
            self.read_bytes = SMALL_READ_BYTES;
        }
    }

    /// Returns the length of the next request, or 0 if its header has not arrived.
    #[inline]
    pub(crate) fn next_bytes(&self) -> usize {
        let header = match &self.skipping_frame {
            Some(skipping) => Some(skipping.frame.header()),
            None if self.buffer.is_empty() => None,
            None => frame::peek(&self.buffer, u32::MAX).unwrap_or_default(),
        };
        header.map_or(0, |header| frame::HEADER_BYTES + header.body_bytes as usize)
    }

    /// Returns whether a request is partly received.
    pub(crate) fn has_partial_request(&self) -> bool {
        !self.buffer.is_empty() || self.skipping_frame.is_some()
    }

    /// Adapts the next read size to the `bytes` that the last read returned.
    pub(crate) fn record_read(&mut self, bytes: usize) {
        self.peak.observe(&self.buffer);
        self.read_bytes = (2 * bytes).next_power_of_two().clamp(SMALL_READ_BYTES, READ_BYTES_MAX);
    }

    /// Reserves capacity for the next read. For a partly received request it reserves exactly the
    /// remainder, because growth by doubling could use twice the memory.
    pub(crate) fn reserve(&mut self) {
        if self.reserved_bytes == 0 {
            self.peak.shrink(&mut self.buffer, KEPT_BYTES_MAX);
        }
        let missing = self.reserved_bytes.saturating_sub(self.buffer.len());
        self.buffer.reserve(if missing > 0 { missing } else { self.read_bytes });
    }

    /// Returns the next request, or `None` if it is incomplete.
    pub(crate) fn next(
        &mut self,
        limits: &Limits,
        has_memory_for: impl Fn(usize) -> bool,
    ) -> Result<Option<Received>, FrameError> {
        if self.skipping_frame.is_none() {
            let cap = limits.request_body_bytes_max();
            let header = frame::peek(&self.buffer, cap.max(PASSED_BODY_BYTES_MAX))?;
            let Some(header) = header else { return Ok(None) };
            let Some(error) = self.rejection(header, limits, has_memory_for) else {
                return self.take(header, cap);
            };
            let skipped = frame::SkippedFrame::begin(&mut self.buffer, u32::MAX)?;
            self.skipping_frame = skipped.map(|frame| Skipping { frame, error });
        }
        self.skip()
    }

    /// Returns the error for a request that exceeds the size limit or the memory budget.
    fn rejection(
        &self,
        header: Header,
        limits: &Limits,
        has_memory_for: impl Fn(usize) -> bool,
    ) -> Option<Error> {
        let (bytes, cap) = (header.body_bytes, limits.request_body_bytes_max());
        if bytes > cap {
            let value = limits.value_bytes_max;
            let message = format!(
                "a request of {bytes} bytes is too large: the limit is {value} bytes per value \
                 and {cap} bytes per request"
            );
            return Some(Error::not_done(ErrorCode::TooLarge, message));
        }
        let is_refused = self.reserved_bytes == 0 && !has_memory_for(bytes as usize);
        (is_refused && !is_exempt(header)).then(no_memory)
    }

    fn take(&mut self, header: Header, cap: u32) -> Result<Option<Received>, FrameError> {
        let frame = frame::decode_request(&mut self.buffer, cap)?;
        let is_incomplete = frame.is_none();
        self.reserved_bytes =
            if is_incomplete { frame::HEADER_BYTES + header.body_bytes as usize } else { 0 };
        Ok(frame.map(Received::Frame))
    }

    fn skip(&mut self) -> Result<Option<Received>, FrameError> {
        let Some(mut skipping) = self.skipping_frame.take() else { return Ok(None) };
        if !skipping.frame.pass(&mut self.buffer)? {
            self.skipping_frame = Some(skipping);
            return Ok(None);
        }
        match skipping.frame.header() {
            Header { request_id: 0, .. } => Err(FrameError::NoRequestId),
            header => Ok(Some(Received::Rejected { header, error: skipping.error })),
        }
    }
}

/// Whether a request is admitted without memory, so that a client's own load neither costs it a
/// session nor keeps a lock from others. The connection's capacity still bounds such requests.
fn is_exempt(header: Header) -> bool {
    matches!(header.kind, kind::SESSION_KEEP_ALIVE | kind::SESSION_CLOSE | kind::LOCK_RELEASE)
        && header.body_bytes as usize <= SMALL_READ_BYTES
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use protocol::{Origin, Request};

    use super::*;
    use crate::limits::budget::{Budget, Pool, Reservation};

    fn put(id: u64, value_bytes: usize) -> BytesMut {
        let (key, value) = (Bytes::from_static(b"k"), vec![7; value_bytes].into());
        let mut wire = BytesMut::new();
        Request::Put { origin: Origin::NONE, key, value }.encode_into(id, &mut wire);
        wire
    }

    /// Feeds `wire` in chunks. Returns each request's ID, with its error code if it was rejected.
    fn feed(
        intake: &mut Intake,
        share: &mut Reservation,
        wire: &[u8],
    ) -> Vec<(u64, Option<ErrorCode>)> {
        let mut received = Vec::new();
        for bytes in wire.chunks(READ_BYTES_MAX) {
            intake.buffer.extend_from_slice(bytes);
            while let Some(next) = intake
                .next(&Limits::default(), |bytes| share.has_room(Pool::Requests, bytes))
                .unwrap()
            {
                received.push(match next {
                    Received::Frame(frame) => (frame.header.request_id, None),
                    Received::Rejected { header, error } => (header.request_id, Some(error.code)),
                });
            }
            share.hold(intake.held_bytes());
            intake.reserve();
        }
        received
    }

    fn intake() -> Intake {
        Intake::new(BytesMut::new())
    }

    /// Regression test: a value more than a few kilobytes over the limit closed the connection,
    /// which failed all of its other requests.
    #[test]
    fn oversized_value_fails_only_its_own_request() {
        let mut share = Reservation::new(&Arc::new(Budget::new(64 << 20)));
        let wire = [put(1, 2 << 20), put(2, 30 << 20), put(3, 5)].concat();
        let received = feed(&mut intake(), &mut share, &wire);
        let too_large = Some(ErrorCode::TooLarge);
        assert_eq!(received, [(1, too_large), (2, too_large), (3, None)]);
    }

    /// Regression test: the node refused the keep-alives of the connection that held the most.
    #[test]
    fn largest_holder_may_renew_its_session() {
        let mut large = Reservation::new(&Arc::new(Budget::new(16 << 20)));
        large.hold(16 << 20);
        let mut share = Reservation::of(Arc::clone(large.holder()));
        let mut wire = put(1, 5);
        Request::SessionKeepAlive { session: 1 }.encode_into(2, &mut wire);
        let received = feed(&mut intake(), &mut share, &wire);
        assert_eq!(received, [(1, Some(ErrorCode::TooManyRequests)), (2, None)]);
    }

    /// Regression test: 1,000 uploads that stalled before their last byte held 2 GB.
    #[test]
    fn stalled_uploads_stay_within_the_budget_and_small_requests_succeed() {
        let budget = Arc::new(Budget::new(16 << 20));
        let mut uploads = Vec::new();
        for _ in 0..100 {
            let (mut intake, mut share) = (intake(), Reservation::new(&budget));
            let wire = put(1, 1 << 20);
            assert_eq!(feed(&mut intake, &mut share, &wire[..wire.len() - 1]), []);
            uploads.push((intake, share));
        }
        assert!(budget.pool_bytes(Pool::Requests) <= 16 << 20, "{}", budget.held_bytes());
        let held: usize = uploads.iter().map(|(intake, _)| intake.buffer.capacity()).sum();
        assert!(held < 32 << 20, "{held}");

        let mut share = Reservation::new(&budget);
        assert_eq!(feed(&mut intake(), &mut share, &put(2, 1000)), [(2, None)]);
        let rejected = feed(&mut intake(), &mut share, &put(3, 1 << 20));
        assert_eq!(rejected, [(3, Some(ErrorCode::TooManyRequests))]);
        drop(uploads);
        assert_eq!(feed(&mut intake(), &mut share, &put(4, 1 << 20)), [(4, None)]);
    }
}
