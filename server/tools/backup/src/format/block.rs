//! The framing that backups and change files share: a header, blocks and a trailer, each with a
//! checksum. This module does not know what the blocks contain.

use std::io::{self, Read, Write};

use bytes::{Buf, BufMut};

use super::BackupError;

/// Size of a block header in bytes. The header holds the length of the block's payload, the record
/// count and the checksum.
pub(super) const BLOCK_HEADER_BYTES: usize = 12;
pub(super) const CHECKSUM_BYTES: usize = 4;

/// Writes a block of `count` records. A count of 0 marks the trailer.
pub(super) fn write_block(to: &mut impl Write, count: u32, payload: &[u8]) -> io::Result<()> {
    let mut head = Vec::with_capacity(BLOCK_HEADER_BYTES);
    head.put_u32_le(u32::try_from(payload.len()).expect("a block has at most 9 MiB"));
    head.put_u32_le(count);
    head.put_u32_le(checksum(&head, payload));
    to.write_all(&head)?;
    to.write_all(payload)
}

pub(super) fn checksum(head: &[u8], payload: &[u8]) -> u32 {
    let mut checksum = crc32fast::Hasher::new();
    checksum.update(head);
    checksum.update(payload);
    checksum.finalize()
}

/// Reads the parts of an untrusted file, and verifies their checksums.
pub(super) struct BlockReader<R> {
    from: R,
    offset: u64,
}

impl<R: Read> BlockReader<R> {
    pub(super) fn new(from: R) -> BlockReader<R> {
        BlockReader { from, offset: 0 }
    }

    /// The number of bytes read so far.
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// Reads a header of `bytes` bytes, and returns the fields between its magic and its checksum.
    /// Returns `None` if the file has another magic.
    pub(super) fn header(
        &mut self,
        magic: [u8; 8],
        bytes: usize,
    ) -> Result<Option<Vec<u8>>, BackupError> {
        let found = self.read_up_to(magic.len())?;
        if !magic.starts_with(&found) {
            return Ok(None);
        }
        if found.len() < magic.len() {
            return Err(BackupError::Truncated { bytes: self.offset });
        }
        let mut fields = self.take(bytes - magic.len())?;
        let stored = fields.split_off(fields.len() - CHECKSUM_BYTES);
        if checksum(&magic, &fields) != stored.as_slice().get_u32_le() {
            return Err(BackupError::Corrupt { at: 0, problem: "fails its checksum" });
        }
        Ok(Some(fields))
    }

    /// Reads a block, and returns its record count and its payload.
    pub(super) fn block(&mut self, bytes_max: usize) -> Result<(u32, Vec<u8>), BackupError> {
        let at = self.offset;
        let corrupt = |problem| BackupError::Corrupt { at, problem };
        let head = self.take(BLOCK_HEADER_BYTES)?;
        let (lengths, mut stored) = head.split_at(BLOCK_HEADER_BYTES - CHECKSUM_BYTES);
        let mut fields = lengths;
        let (bytes, count) = (fields.get_u32_le() as usize, fields.get_u32_le());
        if bytes > bytes_max {
            return Err(corrupt("exceeds the maximum block size"));
        }
        let payload = self.take(bytes)?;
        if checksum(lengths, &payload) != stored.get_u32_le() {
            return Err(corrupt("fails its checksum"));
        }
        Ok((count, payload))
    }

    /// Validates the trailer, which starts at file offset `at`, and checks that no data follows it.
    pub(super) fn check_trailer(
        &mut self,
        at: u64,
        stored: &[u8],
        expected: &[u8],
    ) -> Result<(), BackupError> {
        let corrupt = |problem| Err(BackupError::Corrupt { at, problem });
        if stored.len() != expected.len() {
            return corrupt("is neither a data block nor a valid trailer");
        }
        if stored != expected {
            return corrupt("has totals that do not match the records");
        }
        if !self.read_up_to(1)?.is_empty() {
            return corrupt("is the trailer, but more data follows it");
        }
        Ok(())
    }

    fn take(&mut self, bytes: usize) -> Result<Vec<u8>, BackupError> {
        let taken = self.read_up_to(bytes)?;
        if taken.len() < bytes {
            return Err(BackupError::Truncated { bytes: self.offset });
        }
        Ok(taken)
    }

    /// Reads up to `bytes` bytes, returning fewer only at the end of the file. The buffer grows as
    /// data arrives, so a corrupt length cannot cause a large allocation.
    pub(super) fn read_up_to(&mut self, bytes: usize) -> Result<Vec<u8>, BackupError> {
        let mut taken = Vec::new();
        self.from.by_ref().take(bytes as u64).read_to_end(&mut taken)?;
        self.offset += taken.len() as u64;
        Ok(taken)
    }
}
