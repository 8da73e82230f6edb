//! Checks that a named producer resumes on the input whose start it has stored.

use std::fmt;

use protocol::{AsMessage, ErrorCode, Fingerprint};

use crate::Result;
use crate::producers::queue::Channel;

/// Compares the first messages of an input with those that a named producer has stored. Created by
/// [`Producer::resumption`](crate::Producer::resumption).
#[must_use = "the input is checked only by `finish`"]
pub struct Resumption<'a> {
    channel: &'a Channel,
    stored_count: u64,
    stored_checksum: Option<u32>,
    count: u64,
    checksum: u32,
}

impl Resumption<'_> {
    pub(super) fn new(
        channel: &Channel,
        stored_count: u64,
        stored_checksum: Option<u32>,
    ) -> Resumption<'_> {
        Resumption { channel, stored_count, stored_checksum, count: 0, checksum: 0 }
    }

    /// Returns whether as many messages have been skipped as the producer has stored.
    pub fn is_complete(&self) -> bool {
        self.count >= self.stored_count
    }

    /// Skips the input's next message.
    pub fn skip(&mut self, message: &(impl AsMessage + ?Sized)) {
        self.count += 1;
        self.checksum = Fingerprint::with_message(self.checksum, message);
    }

    /// Fails with [`ErrorCode::ConditionFailed`] unless the skipped messages are the stored ones.
    pub fn finish(self) -> Result<()> {
        let Resumption { channel, stored_count, stored_checksum, count, checksum } = self;
        let problem = if count != stored_count {
            format!("the input has {count} messages, but the producer has stored {stored_count}")
        } else if stored_checksum.is_some_and(|stored| stored != checksum) {
            format!(
                "the first {count} messages of the input differ from those that the producer has stored"
            )
        } else {
            let mut queue = channel.lock();
            if count > 0 && !queue.has_accepted() {
                queue.checksum = Some(checksum);
            }
            return Ok(());
        };
        let message = format!("{problem}; use another producer name for another input");
        Err(protocol::Error::not_done(ErrorCode::ConditionFailed, message).into())
    }
}

impl fmt::Debug for Resumption<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (f.debug_struct("Resumption"))
            .field("stored_count", &self.stored_count)
            .field("count", &self.count)
            .finish_non_exhaustive()
    }
}
