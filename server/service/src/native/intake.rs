//! What a client sends: frame after frame, and the bodies that are not taken.
//!
//! Whether a request is taken is decided by its header. There is room for a large one before it is waited for, and one that
//! is refused passes by, so that everything else on its connection goes on.

use bytes::BytesMut;
use protocol::{Error, ErrorCode, Frame, FrameError, Header, Limits, PASSED_BODY_BYTES_MAX, frame};

use crate::budget::BudgetShare;
use crate::dispatcher::RETRY_AFTER_MS;

/// Room for one read of a client that sends much.
const READ_BYTES: usize = 64 << 10;
/// The same of one that sends little.
const SMALL_READ_BYTES: usize = 4 << 10;
/// The same of one that has said hello and nothing more: ten thousand that only are there must not take much.
pub(crate) const FIRST_READ_BYTES: usize = 512;

/// Bytes on their way to becoming requests.
#[derive(Debug)]
pub(crate) struct Intake {
    pub(crate) buffer: BytesMut,
    /// Room for the next read.
    read_bytes: usize,
    /// How long the first frame of the buffer will be, if room is kept for it.
    awaited_bytes: usize,
    passing: Option<Refusing>,
}

/// A request that is refused when the last of it has passed.
#[derive(Debug)]
struct Refusing {
    frame: frame::SkippedFrame,
    error: Error,
}

/// A request that has arrived.
#[derive(Debug)]
pub(crate) enum Arrived {
    /// It was taken.
    Frame(Frame),
    /// It was not.
    Refused {
        /// Its head.
        header: Header,
        /// What its client is told.
        error: Error,
    },
}

impl Intake {
    pub(crate) fn new(buffer: BytesMut) -> Intake {
        Intake { buffer, read_bytes: FIRST_READ_BYTES, awaited_bytes: 0, passing: None }
    }

    /// What is held for the client.
    pub(crate) fn held_bytes(&self) -> usize {
        self.buffer.len().max(self.awaited_bytes)
    }

    /// How long the next request is, as far as that is known.
    pub(crate) fn next_bytes(&self) -> usize {
        let header = match &self.passing {
            Some(refusing) => Some(refusing.frame.header()),
            None => frame::peek(&self.buffer, u32::MAX).unwrap_or_default(),
        };
        header.map_or(0, |header| frame::HEADER_BYTES + header.body_bytes as usize)
    }

    /// Whether a request has arrived in part.
    pub(crate) fn is_within_request(&self) -> bool {
        !self.buffer.is_empty() || self.passing.is_some()
    }

    /// The client has sent so much at once, and may do so again.
    pub(crate) fn note_read(&mut self, bytes: usize) {
        self.read_bytes = (2 * bytes).next_power_of_two().clamp(SMALL_READ_BYTES, READ_BYTES);
    }

    /// Makes room for the next read: for the rest of a large request exactly, as a buffer that grows by doubling would hold
    /// twice as much.
    pub(crate) fn make_room(&mut self) {
        let missing = self.awaited_bytes.saturating_sub(self.buffer.len());
        self.buffer.reserve(if missing > 0 { missing } else { self.read_bytes });
    }

    /// The next request, if it has arrived whole.
    pub(crate) fn next(
        &mut self,
        limits: &Limits,
        share: &BudgetShare,
    ) -> Result<Option<Arrived>, FrameError> {
        if self.passing.is_none() {
            let cap = limits.request_body_bytes_max();
            let header = frame::peek(&self.buffer, cap.max(PASSED_BODY_BYTES_MAX))?;
            let Some(header) = header else { return Ok(None) };
            let Some(error) = self.refusal(header, limits, share) else {
                return self.take(header, cap);
            };
            let begun = frame::SkippedFrame::begin(&mut self.buffer, u32::MAX)?;
            self.passing = begun.map(|frame| Refusing { frame, error });
        }
        self.pass()
    }

    /// Why a request is not taken.
    fn refusal(&self, header: Header, limits: &Limits, share: &BudgetShare) -> Option<Error> {
        let (bytes, cap) = (header.body_bytes, limits.request_body_bytes_max());
        if bytes > cap {
            let value = limits.value_bytes_max;
            let message = format!(
                "a request of {bytes} bytes is too large: the limit is {value} bytes per value \
                 and {cap} bytes per request"
            );
            return Some(Error::not_done(ErrorCode::TooLarge, message));
        }
        if self.awaited_bytes > 0 || share.has_room(bytes as usize) {
            return None;
        }
        let message = "this node has no memory for more client requests; retry later";
        let error = Error::not_done(ErrorCode::TooManyRequests, message);
        Some(error.with_retry_after_ms(RETRY_AFTER_MS))
    }

    fn take(&mut self, header: Header, cap: u32) -> Result<Option<Arrived>, FrameError> {
        let frame = frame::decode_request(&mut self.buffer, cap)?;
        let is_awaited = frame.is_none();
        self.awaited_bytes =
            if is_awaited { frame::HEADER_BYTES + header.body_bytes as usize } else { 0 };
        Ok(frame.map(Arrived::Frame))
    }

    fn pass(&mut self) -> Result<Option<Arrived>, FrameError> {
        let Some(mut refusing) = self.passing.take() else { return Ok(None) };
        if !refusing.frame.pass(&mut self.buffer)? {
            self.passing = Some(refusing);
            return Ok(None);
        }
        match refusing.frame.header() {
            Header { request_id: 0, .. } => Err(FrameError::NoRequestId),
            header => Ok(Some(Arrived::Refused { header, error: refusing.error })),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use protocol::{Origin, Request};

    use super::*;
    use crate::budget::Budget;

    fn put(id: u64, value_bytes: usize) -> BytesMut {
        let (key, value) = (Bytes::from_static(b"k"), vec![7; value_bytes].into());
        let mut wire = BytesMut::new();
        Request::Put { origin: Origin::NONE, key, value }.encode_into(id, &mut wire);
        wire
    }

    /// The ids of what was taken, and the ids and codes of what was refused.
    fn arrive(
        intake: &mut Intake,
        share: &mut BudgetShare,
        wire: &[u8],
    ) -> Vec<(u64, Option<ErrorCode>)> {
        let mut arrived = Vec::new();
        for bytes in wire.chunks(READ_BYTES) {
            intake.buffer.extend_from_slice(bytes);
            while let Some(next) = intake.next(&Limits::default(), share).unwrap() {
                arrived.push(match next {
                    Arrived::Frame(frame) => (frame.header.request_id, None),
                    Arrived::Refused { header, error } => (header.request_id, Some(error.code)),
                });
            }
            share.hold(intake.held_bytes());
            intake.make_room();
        }
        arrived
    }

    fn intake() -> Intake {
        Intake::new(BytesMut::new())
    }

    /// Beyond some kilobytes above the limit it used to end the connection, and everything else on it.
    #[test]
    fn value_of_any_size_above_the_limit_is_refused_alone() {
        let mut share = BudgetShare::new(Arc::new(Budget::new(64 << 20)));
        let wire = [put(1, 2 << 20), put(2, 30 << 20), put(3, 5)].concat();
        let arrived = arrive(&mut intake(), &mut share, &wire);
        let too_large = Some(ErrorCode::TooLarge);
        assert_eq!(arrived, [(1, too_large), (2, too_large), (3, None)]);
    }

    /// A thousand uploads that stop before their last byte used to hold two gigabytes.
    #[test]
    fn uploads_that_never_end_hold_no_more_than_the_budget_and_small_requests_pass() {
        let budget = Arc::new(Budget::new(16 << 20));
        let mut uploads = Vec::new();
        for _ in 0..100 {
            let (mut intake, mut share) = (intake(), BudgetShare::new(Arc::clone(&budget)));
            let wire = put(1, 1 << 20);
            assert_eq!(arrive(&mut intake, &mut share, &wire[..wire.len() - 1]), []);
            uploads.push((intake, share));
        }
        assert!(budget.held() <= 16 << 20, "{}", budget.held());
        let held: usize = uploads.iter().map(|(intake, _)| intake.buffer.capacity()).sum();
        assert!(held < 32 << 20, "{held}");

        let mut share = BudgetShare::new(Arc::clone(&budget));
        assert_eq!(arrive(&mut intake(), &mut share, &put(2, 1000)), [(2, None)]);
        let refused = arrive(&mut intake(), &mut share, &put(3, 1 << 20));
        assert_eq!(refused, [(3, Some(ErrorCode::TooManyRequests))]);
        drop(uploads);
        assert_eq!(arrive(&mut intake(), &mut share, &put(4, 1 << 20)), [(4, None)]);
    }
}
