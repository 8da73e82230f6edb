//! The fingerprint by which a named producer recognizes its input after a restart.

use bytes::Bytes;

use crate::batch::{AsMessage, BatchBuilder};

/// The maximum size of [`Fingerprint::source`], in bytes.
pub const FINGERPRINT_SOURCE_BYTES_MAX: usize = 52;

/// Identifies the messages that a named producer has stored. The cluster does not interpret it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Fingerprint {
    /// The CRC-32 of all messages, each encoded as in a batch. It does not depend on how
    /// the messages were divided into batches.
    pub checksum: u32,
    /// Where the last message came from, such as a file and an offset. It may be empty.
    pub source: Bytes,
}

impl Fingerprint {
    /// Continues `checksum` with one message.
    pub fn with_message(checksum: u32, message: &(impl AsMessage + ?Sized)) -> u32 {
        let mut batch = BatchBuilder::new();
        batch.push(message);
        Fingerprint::with_batch(checksum, &batch)
    }

    /// Continues `checksum` with all messages of a batch.
    pub fn with_batch(checksum: u32, batch: &BatchBuilder) -> u32 {
        continued(checksum, batch.packed_messages())
    }
}

fn continued(checksum: u32, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(checksum);
    hasher.update(bytes);
    hasher.finalize()
}
