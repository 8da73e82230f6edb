//! A chunk that the worker thread assembles. The worker copies the values that are in memory, and
//! leaves holes for the others, which the replica then reads from disk.

use bytes::Bytes;
use engine::{ReadError, Reader, ValueRequest};

use super::CHUNK_BYTES;
use super::window::TransferWindow;
use crate::pacer::Pacer;

const CHUNK_BYTES_MIN: usize = 64 << 10;

/// Returns the size of the next chunk of a stream.
pub(super) fn chunk_bytes(window: &TransferWindow, pacer: &Pacer) -> usize {
    let bytes = usize::try_from(window.chunk_bytes().min(pacer.chunk_bytes()));
    bytes.unwrap_or(CHUNK_BYTES).clamp(CHUNK_BYTES_MIN, CHUNK_BYTES)
}

#[derive(Debug, Default)]
pub(super) struct Chunk {
    pub(super) bytes: Vec<u8>,
    pub(super) holes: Holes,
    /// The bytes of values that the chunk omits because the receiver has them.
    pub(super) omitted_bytes: u64,
}

/// The values that a chunk still lacks.
#[derive(Debug, Default)]
pub(super) struct Holes {
    offsets: Vec<usize>,
    pub(super) wanted: Vec<ValueRequest>,
}

impl Holes {
    /// Appends a value to `out`, or a hole of its size if the value is not in memory.
    pub(super) fn put_value(&mut self, reader: &Reader, value: ValueRequest, out: &mut Vec<u8>) {
        let digest = (value.value_bytes, value.checksum);
        let append = |bytes: &[u8]| out.extend_from_slice(bytes);
        if reader.with_recent(value.location, &value.key, digest, append).is_none() {
            self.offsets.push(out.len());
            out.resize(out.len() + value.value_bytes as usize, 0);
            self.wanted.push(value);
        }
    }
}

impl Chunk {
    /// Fills the holes with the results of reading [`Holes::wanted`].
    pub(super) fn fill(&mut self, values: Vec<Result<Bytes, ReadError>>) -> Result<(), ReadError> {
        assert_eq!(values.len(), self.holes.offsets.len(), "one value for each hole");
        for (offset, value) in self.holes.offsets.drain(..).zip(values) {
            let value = value?;
            self.bytes[offset..offset + value.len()].copy_from_slice(&value);
        }
        Ok(())
    }
}
