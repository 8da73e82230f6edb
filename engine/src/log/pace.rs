//! Adapts the group commit policy to a slow disk.
//!
//! A throttled device flushes one write at a time, so each additional frame delays all later ones by
//! a whole flush. On such a disk, the log writes as few frames as it can.

use crate::options::Options;

/// A log write that takes at least this long marks the disk as slow.
pub(crate) const SLOW_WRITE_US: u64 = 100_000;
/// The delays that follow the duration of a flush stop growing at this duration.
const FLUSH_US_MAX: u64 = 2_500_000;
/// The additional idle time before a NOTE frame that only records a commit index. In a series of
/// writes, the next frame records it for free.
const COMMIT_NOTE_DELAY_US: u64 = 50_000;
/// On a slow disk, a frame waits for more entries for this fraction of a flush.
const LINGER_DIVISOR: u64 = 16;

/// The recent speed of the disk.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The durations of the last two log writes, newest first.
    recent_us: [u64; 2],
    is_closing: bool,
    linger: Linger,
}

/// The wait of the next frame on an idle disk.
#[derive(Clone, Copy, Debug, Default)]
enum Linger {
    #[default]
    NotBegun,
    Until(u64),
    Over,
}

impl Pace {
    /// Records the duration of a log write.
    pub(super) fn record(&mut self, took_us: u64) {
        self.recent_us = [took_us, self.recent_us[0]];
        self.linger = Linger::NotBegun;
    }

    pub(super) fn prepare_close(&mut self) {
        self.is_closing = true;
    }

    pub(super) fn is_closing(&self) -> bool {
        self.is_closing
    }

    /// The queued bytes at which a frame starts beside those in flight.
    pub(super) fn further_frame_bytes(&self, options: &Options) -> usize {
        let usual = options.further_frame_bytes;
        if self.is_slow() { usual.max(options.batch_limit()) } else { usual }
    }

    /// The age of the oldest frame in flight at which a smaller frame starts too, if it ever does.
    pub(super) fn overdue_us(&self, options: &Options) -> Option<u64> {
        (!self.is_slow()).then_some(options.overdue_us)
    }

    /// Returns whether a frame of `bytes` must wait although no write is in flight. Clients that the
    /// last commit has answered, or that retry after an election, would otherwise just miss the frame
    /// and wait for two flushes.
    pub(super) fn lingers(&mut self, options: &Options, bytes: usize, now_us: u64) -> bool {
        let flush_us = self.slow_flush_us().filter(|_| bytes < options.batch_limit());
        let until_us = match (flush_us, self.linger) {
            (None, _) | (_, Linger::Over) => 0,
            (Some(us), Linger::NotBegun) => now_us + us / LINGER_DIVISOR,
            (Some(_), Linger::Until(until_us)) => until_us,
        };
        self.linger = if now_us < until_us { Linger::Until(until_us) } else { Linger::Over };
        now_us < until_us
    }

    /// When a frame that [lingers](Pace::lingers) is due.
    pub(super) fn linger_due_us(&self) -> Option<u64> {
        if let Linger::Until(until_us) = self.linger { Some(until_us) } else { None }
    }

    /// The idle time before a NOTE frame. The next write often depends on two flushes of a peer, as
    /// in an election, and must not find the disk busy.
    pub(super) fn note_after_us(&self, options: &Options) -> u64 {
        let delay_us = self.slow_flush_us().map_or(0, |us| 2 * us);
        options.note_after_us.saturating_add(delay_us)
    }

    /// How much longer a NOTE frame waits if it would only record a commit index.
    pub(super) fn commit_note_delay_us(&self) -> u64 {
        if self.is_closing { 0 } else { COMMIT_NOTE_DELAY_US }
    }

    /// The duration of a flush, if that is a reason to delay frames. A single stall is none.
    fn slow_flush_us(&self) -> Option<u64> {
        let flush_us = self.recent_us[0].min(self.recent_us[1]).min(FLUSH_US_MAX);
        (flush_us >= SLOW_WRITE_US && !self.is_closing).then_some(flush_us)
    }

    pub(super) fn is_slow(&self) -> bool {
        self.recent_us[0] >= SLOW_WRITE_US
    }
}
