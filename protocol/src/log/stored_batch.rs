//! A batch as a log stores it, in the pages of readers and of backups.

use bytes::{BufMut, Bytes, BytesMut};

use crate::batch::Batch;
use crate::codec::{DecodeError, Reader, put_bytes};

/// A batch with its place in a log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredBatch {
    /// The position of the last message.
    pub position: u64,
    /// The time of the last message, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The encoded [`Batch`](crate::Batch).
    pub bytes: Bytes,
}

impl StoredBatch {
    /// The encoded size of the fields other than the batch, in bytes.
    pub const OVERHEAD_BYTES: usize = 20;

    /// Returns the size of the batch in a page, in bytes.
    pub fn encoded_bytes(&self) -> usize {
        StoredBatch::OVERHEAD_BYTES + self.bytes.len()
    }

    /// Returns the batch without keys and headers, for a client that cannot decode them. Returns
    /// `None` if the batch has none, or is malformed, which the client then reports.
    pub(super) fn without_metadata(&self) -> Option<StoredBatch> {
        let batch = Batch::has_metadata(&self.bytes).then(|| Batch::open(&self.bytes))?;
        Some(StoredBatch { bytes: batch.and_then(|it| it.without_metadata()).ok()?, ..*self })
    }

    pub(super) fn encode_body(&self, out: &mut BytesMut) {
        out.put_u64_le(self.position);
        out.put_u64_le(self.time_ms);
        put_bytes(out, &self.bytes);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<StoredBatch, DecodeError> {
        Ok(StoredBatch {
            position: reader.u64("position")?,
            time_ms: reader.u64("time_ms")?,
            bytes: reader.bytes("batch")?,
        })
    }
}
