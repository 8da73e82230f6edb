//! The limits of a connection: those that the caller chooses, and those that follow from them.

use crate::frame::{FRAME_BYTES_DEFAULT, FRAME_BYTES_MAX, WINDOW_BYTES_DEFAULT, WINDOW_BYTES_MAX};

/// The most parameters in one SETTINGS frame.
pub(crate) const SETTINGS_MAX: usize = 100;
/// The most frames in a row that serve no request, such as empty DATA frames.
pub(crate) const OVERHEAD_FRAMES_MAX: u32 = 10_000;
/// An empty buffer with a larger capacity is freed.
pub(crate) const RETAINED_BYTES_MAX: usize = 256 << 10;
/// A larger header list is freed after its request.
pub(crate) const RETAINED_HEADER_BYTES_MAX: usize = 32 << 10;

/// What a server accepts from a client. The connection announces these limits in its first frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The most streams that may be open at once. Further streams are refused.
    pub streams_max: u32,
    /// The maximum size of a request's header list: its names and values, plus 32 bytes per field.
    pub header_list_bytes_max: u32,
    /// The receive window of each stream, from 65,535 to 2^31 - 1.
    pub stream_window_bytes: u32,
    /// The receive window of all streams together, from 65,535 to 2^31 - 1.
    pub connection_window_bytes: u32,
    /// The maximum payload of a received frame, from 16,384 to 2^24 - 1.
    pub frame_bytes_max: u32,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            streams_max: 1024,
            header_list_bytes_max: 64 << 10,
            stream_window_bytes: 1 << 20,
            connection_window_bytes: 4 << 20,
            frame_bytes_max: FRAME_BYTES_DEFAULT,
        }
    }
}

impl Limits {
    /// No size may be below the protocol's default, which a client uses until it reads SETTINGS.
    pub(crate) fn assert_valid(&self) {
        let windows = WINDOW_BYTES_DEFAULT..=WINDOW_BYTES_MAX;
        assert!(windows.contains(&self.stream_window_bytes));
        assert!(windows.contains(&self.connection_window_bytes));
        assert!((FRAME_BYTES_DEFAULT..=FRAME_BYTES_MAX).contains(&self.frame_bytes_max));
    }

    /// The size of a header block, encoded or decoded, above which the connection fails. A smaller
    /// block is decoded to its end, so that an oversized request can be answered.
    pub(crate) fn header_block_bytes_max(&self) -> usize {
        (self.header_list_bytes_max as usize).saturating_mul(2).saturating_add(64 << 10)
    }

    /// The most unsent frames that the connection has queued in reply to the client's frames.
    pub(crate) fn unsent_replies_max(&self) -> usize {
        (self.streams_max as usize).saturating_add(16_384)
    }

    /// The number of canceled streams at which the client must acknowledge a PING. New streams are
    /// refused at twice this number.
    pub(crate) fn cancellations_per_ping(&self) -> u64 {
        u64::from(self.streams_max) + 512
    }
}
