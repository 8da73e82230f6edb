//! Encodes and decodes the checkpoint file format: a header block, the body in checksummed 64 KiB
//! blocks, and a footer block. Does no I/O.
//!
//! ```text
//!      0  header (4,096)      log ID, position and length; written last, once the length is known
//!  4,096  block 0 (65,536)    32 bytes of header and up to 65,504 bytes of content: first the
//!                             table of slots that hold values, then the body
//!      …  block n             the last block is shortened to a multiple of 4,096
//!      …  footer (4,096)      the header's checksum and a checksum over all blocks
//! ```
//!
//! Invariant: a file gets its final name only after it has been synced and completely read back
//! (pitfall P18).

#![deny(clippy::indexing_slicing)]

use crate::bytes_reader::Cursor;
use crate::codec::{Writer, crc};
use crate::damage::Check;
use crate::format::{
    ALIGN_SHIFT, BLOCK_BYTES, CHECKPOINT_BLOCK_BODY_BYTES, CHECKPOINT_BLOCK_BYTES,
    CHECKPOINT_BLOCK_HEADER_BYTES, CHECKPOINT_BLOCK_MAGIC, CHECKPOINT_FOOTER_MAGIC,
    CHECKPOINT_HEADER_BYTES, CHECKPOINT_MAGIC, CHECKPOINT_SLOT_BYTES, CHECKPOINT_SLOTS_ALIGN_BYTES,
    CHECKSUM_CRC32_IEEE, FORMAT_VERSION, NUMBER_MAX,
};
use crate::types::{CheckpointInfo, Position};

const ORIGIN_LOCAL: u8 = 1;
const ORIGIN_INSTALLED: u8 = 2;

/// The first block of a checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct CheckpointHeader {
    pub(crate) log_id: u128,
    pub(crate) node: u64,
    pub(crate) info: CheckpointInfo,
    /// Random value repeated in every block, so that a block of another checkpoint is rejected.
    pub(crate) salt: u64,
    /// Checksum over the checksums of all blocks.
    pub(crate) blocks_crc: u32,
}

impl CheckpointHeader {
    /// Writes the header block and returns its checksum.
    pub(crate) fn encode_into(&self, out: &mut [u8]) -> u32 {
        let (magic, checked) = out.split_at_mut(12);
        let CheckpointInfo { at, installed, keeps_after, body_bytes, durable_seq, slots_count } =
            self.info;
        Writer::new(checked)
            .u16(FORMAT_VERSION)
            .u8(ALIGN_SHIFT)
            .u8(CHECKSUM_CRC32_IEEE)
            .u128(self.log_id)
            .u64(self.node)
            .u64(u64::from(if installed { ORIGIN_INSTALLED } else { ORIGIN_LOCAL }))
            .u64(at.index)
            .u64(at.term)
            .u64(self.salt)
            .u64(durable_seq)
            .u64(body_bytes)
            .u64(block_count(self.info.stored_bytes()))
            .u32(self.blocks_crc)
            .u32(slots_count)
            .u64(keeps_after.index)
            .u64(keeps_after.term)
            .zeros();
        let checksum = crc(checked);
        Writer::new(magic).bytes(&CHECKPOINT_MAGIC).u32(checksum);
        checksum
    }

    /// Decodes and validates the header block of a file that is `file_bytes` long. Returns the
    /// header and its checksum.
    pub(crate) fn decode(
        block: &[u8],
        log_id: u128,
        file_bytes: u64,
    ) -> Result<(CheckpointHeader, u32), Check> {
        let (block, _) = block.split_at_checked(CHECKPOINT_HEADER_BYTES).ok_or(Check::Length)?;
        let (magic, checked) = block.split_at_checked(12).ok_or(Check::Length)?;
        let mut reader = Cursor::new(magic);
        if reader.take(8) != Some(&CHECKPOINT_MAGIC) {
            return Err(Check::Magic);
        }
        let checksum = crc(checked);
        if reader.u32() != Some(checksum) {
            return Err(Check::HeaderChecksum);
        }
        let mut reader = Cursor::new(checked);
        let version = (reader.u16(), reader.u8(), reader.u8());
        if version != (Some(FORMAT_VERSION), Some(ALIGN_SHIFT), Some(CHECKSUM_CRC32_IEEE)) {
            return Err(Check::Version);
        }
        let header = CheckpointHeader::decode_fields(&mut reader).ok_or(Check::Length)?;
        if header.log_id != log_id {
            return Err(Check::LogId);
        }
        let CheckpointInfo { at, keeps_after, durable_seq, .. } = header.info;
        if at.index.max(durable_seq) > NUMBER_MAX || keeps_after.index > at.index {
            return Err(Check::Range);
        }
        match file_bytes_of(header.info.stored_bytes()) {
            Some(needed) if needed <= file_bytes => Ok((header, checksum)),
            _ => Err(Check::Length),
        }
    }

    fn decode_fields(reader: &mut Cursor<'_>) -> Option<CheckpointHeader> {
        let log_id = reader.u128()?;
        let node = reader.u64()?;
        let installed = match reader.u64()? {
            origin if origin == u64::from(ORIGIN_LOCAL) => false,
            origin if origin == u64::from(ORIGIN_INSTALLED) => true,
            _ => return None,
        };
        let at = Position { index: reader.u64()?, term: reader.u64()? };
        let salt = reader.u64()?;
        let durable_seq = reader.u64()?;
        let body_bytes = reader.u64()?;
        let stated_count = reader.u64()?;
        let blocks_crc = reader.u32()?;
        let slots_count = reader.u32()?;
        let keeps_after = Position { index: reader.u64()?, term: reader.u64()? };
        let info =
            CheckpointInfo { at, installed, keeps_after, body_bytes, durable_seq, slots_count };
        (stated_count == block_count(info.stored_bytes())).then_some(CheckpointHeader {
            log_id,
            node,
            info,
            salt,
            blocks_crc,
        })
    }

    /// Writes the footer block.
    pub(crate) fn encode_footer_into(&self, header_crc: u32, out: &mut [u8]) {
        let (magic, checked) = out.split_at_mut(12);
        Writer::new(checked)
            .u32(header_crc)
            .u64(self.salt)
            .u64(self.info.at.index)
            .u64(self.info.body_bytes)
            .u32(self.blocks_crc)
            .zeros();
        let checksum = crc(checked);
        Writer::new(magic).bytes(&CHECKPOINT_FOOTER_MAGIC).u32(checksum);
    }

    /// Checks that `block` is the footer that matches this header.
    pub(crate) fn check_footer(&self, header_crc: u32, block: &[u8]) -> Result<(), Check> {
        let mut expected = [0; CHECKPOINT_HEADER_BYTES];
        self.encode_footer_into(header_crc, &mut expected);
        if block == expected { Ok(()) } else { Err(Check::Footer) }
    }
}

/// Encodes the slot table, which precedes a checkpoint's body. The table lists the slot files
/// (preallocated log files) that store the checkpoint's values.
pub(crate) fn encode_slots(slots: &[u32]) -> Vec<u8> {
    let bytes = slots.len() * CHECKPOINT_SLOT_BYTES;
    let mut table = Vec::with_capacity(bytes.next_multiple_of(CHECKPOINT_SLOTS_ALIGN_BYTES));
    for slot in slots {
        table.extend_from_slice(&slot.to_le_bytes());
    }
    table.resize(table.len().next_multiple_of(CHECKPOINT_SLOTS_ALIGN_BYTES), 0);
    table
}

/// Decodes the `count` slot file numbers listed at the start of a checkpoint. Returns `None` if
/// `table` is too short.
pub(crate) fn decode_slots(table: &[u8], count: u32) -> Option<Vec<u32>> {
    let mut reader = Cursor::new(table);
    (0..count).map(|_| reader.u32()).collect()
}

/// Number of blocks needed for `body_bytes`.
pub(crate) fn block_count(body_bytes: u64) -> u64 {
    body_bytes.div_ceil(CHECKPOINT_BLOCK_BODY_BYTES as u64)
}

/// File offset of block `number`.
pub(crate) fn block_offset(number: u64) -> u64 {
    CHECKPOINT_HEADER_BYTES as u64 + number * CHECKPOINT_BLOCK_BYTES as u64
}

/// Number of body bytes in block `number`.
pub(crate) fn block_body_bytes(number: u64, body_bytes: u64) -> usize {
    let before = number * CHECKPOINT_BLOCK_BODY_BYTES as u64;
    let rest = body_bytes.saturating_sub(before);
    usize::try_from(rest)
        .map_or(CHECKPOINT_BLOCK_BODY_BYTES, |rest| rest.min(CHECKPOINT_BLOCK_BODY_BYTES))
}

/// Size of block `number` in the file, including its header and padding.
pub(crate) fn block_file_bytes(number: u64, body_bytes: u64) -> usize {
    (CHECKPOINT_BLOCK_HEADER_BYTES + block_body_bytes(number, body_bytes))
        .next_multiple_of(BLOCK_BYTES)
}

/// File offset of the footer, which follows the last block.
pub(crate) fn footer_offset(body_bytes: u64) -> u64 {
    match block_count(body_bytes).checked_sub(1) {
        Some(last) => block_offset(last) + block_file_bytes(last, body_bytes) as u64,
        None => CHECKPOINT_HEADER_BYTES as u64,
    }
}

/// Total file size for a body of `body_bytes`, or `None` if that size is implausibly large.
pub(crate) fn file_bytes_of(body_bytes: u64) -> Option<u64> {
    (body_bytes < 1 << 60).then(|| footer_offset(body_bytes) + CHECKPOINT_HEADER_BYTES as u64)
}

/// Writes the header and padding of a block that already contains `bytes` of body. Returns the
/// block's checksum.
///
/// Requires: `block` is a full-size block.
pub(crate) fn seal_block(block: &mut [u8], salt: u64, number: u64, bytes: usize) -> u32 {
    let (content, padding) = block.split_at_mut(CHECKPOINT_BLOCK_HEADER_BYTES + bytes);
    padding.fill(0);
    let (magic, checked) = content.split_at_mut(8);
    let (fields, _) = checked.split_at_mut(CHECKPOINT_BLOCK_HEADER_BYTES - 8);
    let length = u32::try_from(bytes).expect("a block is 64 KiB");
    Writer::new(fields).u64(salt).u64(number).u32(length).zeros();
    let checksum = crc(checked);
    Writer::new(magic).bytes(&CHECKPOINT_BLOCK_MAGIC).u32(checksum);
    checksum
}

/// Verifies a block and returns its body and checksum.
pub(crate) fn open_block(
    block: &[u8],
    salt: u64,
    number: u64,
    bytes: usize,
) -> Result<(&[u8], u32), Check> {
    let content = block.get(..CHECKPOINT_BLOCK_HEADER_BYTES + bytes).ok_or(Check::Unreadable)?;
    let (magic, checked) = content.split_at_checked(8).ok_or(Check::Length)?;
    let mut reader = Cursor::new(magic);
    if reader.take(4) != Some(&CHECKPOINT_BLOCK_MAGIC) {
        return Err(Check::Magic);
    }
    let checksum = crc(checked);
    if reader.u32() != Some(checksum) {
        return Err(Check::BodyChecksum);
    }
    let (fields, body) =
        checked.split_at_checked(CHECKPOINT_BLOCK_HEADER_BYTES - 8).ok_or(Check::Length)?;
    let mut reader = Cursor::new(fields);
    let place = (reader.u64(), reader.u64(), reader.u32().map(|length| length as usize));
    if place != (Some(salt), Some(number), Some(bytes)) {
        return Err(Check::Address);
    }
    Ok((body, checksum))
}

/// Incrementally verifies the blocks and the footer of a checkpoint file.
#[derive(Clone, Debug)]
pub(crate) struct Verifier {
    header: CheckpointHeader,
    header_crc: u32,
    next: u64,
    blocks: crc32fast::Hasher,
    /// Whether a corrupt block was skipped. If so, the combined checksum of all blocks cannot be
    /// verified.
    has_gap: bool,
}

impl Verifier {
    pub(crate) fn new(header: CheckpointHeader, header_crc: u32) -> Verifier {
        Verifier { header, header_crc, next: 0, blocks: crc32fast::Hasher::new(), has_gap: false }
    }

    /// Skips the next block, which is corrupt, so that later blocks can be verified. The combined
    /// checksum of all blocks is then no longer verified.
    pub(crate) fn skip_block(&mut self) {
        assert!(!self.is_at_footer());
        self.next += 1;
        self.has_gap = true;
    }

    /// Number of the next block to verify.
    pub(crate) fn next_block(&self) -> u64 {
        self.next
    }

    /// Whether every block has been seen and the footer is next.
    pub(crate) fn is_at_footer(&self) -> bool {
        self.next == block_count(self.header.info.stored_bytes())
    }

    /// Returns how many bytes of the slot table are still unverified. The table precedes the
    /// checkpoint's body and lists the log files that store its values.
    fn table_left(&self) -> usize {
        let seen = self.next * CHECKPOINT_BLOCK_BODY_BYTES as u64;
        let left = self.header.info.table_bytes().saturating_sub(seen);
        usize::try_from(left).unwrap_or(usize::MAX)
    }

    /// Verifies the complete blocks in `bytes`, which start at the next unverified block, and
    /// passes their body to `sink`. Omits the table of log file numbers that precedes the
    /// checkpoint's body.
    pub(crate) fn blocks(
        &mut self,
        mut bytes: &[u8],
        sink: &mut dyn FnMut(&[u8]) -> Result<(), Check>,
    ) -> Result<(), Check> {
        while !bytes.is_empty() && !self.is_at_footer() {
            let body_bytes = self.header.info.stored_bytes();
            let file_bytes = block_file_bytes(self.next, body_bytes).min(bytes.len());
            let (block, rest) = bytes.split_at_checked(file_bytes).ok_or(Check::Unreadable)?;
            let length = block_body_bytes(self.next, body_bytes);
            let (body, checksum) = open_block(block, self.header.salt, self.next, length)?;
            let body = body.get(self.table_left()..).unwrap_or_default();
            if !body.is_empty() {
                sink(body)?;
            }
            self.blocks.update(&checksum.to_le_bytes());
            self.next += 1;
            bytes = rest;
        }
        Ok(())
    }

    /// Verifies the footer and the checksum over all blocks.
    pub(crate) fn footer(&self, block: &[u8]) -> Result<(), Check> {
        assert!(self.is_at_footer());
        if !self.has_gap && self.blocks.clone().finalize() != self.header.blocks_crc {
            return Err(Check::BodyChecksum);
        }
        self.header.check_footer(self.header_crc, block)
    }
}

#[cfg(test)]
#[expect(clippy::indexing_slicing, reason = "a panic fails the test")]
mod tests {
    use super::*;

    fn file_of(body: &[u8]) -> Vec<u8> {
        file_at(3, body)
    }

    fn file_at(index: u64, body: &[u8]) -> Vec<u8> {
        let mut blocks = Vec::new();
        let mut hasher = crc32fast::Hasher::new();
        for (number, part) in body.chunks(CHECKPOINT_BLOCK_BODY_BYTES).enumerate() {
            let number = number as u64;
            let mut block = vec![0xAA; block_file_bytes(number, body.len() as u64)];
            block[CHECKPOINT_BLOCK_HEADER_BYTES..][..part.len()].copy_from_slice(part);
            hasher.update(&seal_block(&mut block, 5, number, part.len()).to_le_bytes());
            blocks.extend(block);
        }
        let header = CheckpointHeader {
            log_id: 9,
            node: 1,
            info: CheckpointInfo {
                at: Position { index, term: 2 },
                installed: true,
                keeps_after: Position::default(),
                body_bytes: body.len() as u64,
                durable_seq: 6,
                slots_count: 0,
            },
            salt: 5,
            blocks_crc: hasher.finalize(),
        };
        let mut file = vec![0; CHECKPOINT_HEADER_BYTES];
        let checksum = header.encode_into(&mut file);
        file.extend(blocks);
        let mut footer = vec![0; CHECKPOINT_HEADER_BYTES];
        header.encode_footer_into(checksum, &mut footer);
        file.extend(footer);
        file
    }

    fn body_of(file: &[u8]) -> Result<Vec<u8>, Check> {
        let (header, checksum) = CheckpointHeader::decode(file, 9, file.len() as u64)?;
        let mut verifier = Verifier::new(header, checksum);
        let footer = usize::try_from(footer_offset(header.info.body_bytes)).unwrap();
        let mut body = Vec::new();
        verifier.blocks(&file[CHECKPOINT_HEADER_BYTES..footer], &mut |part| {
            body.extend_from_slice(part);
            Ok(())
        })?;
        verifier.footer(&file[footer..footer + CHECKPOINT_HEADER_BYTES])?;
        Ok(body)
    }

    #[test]
    fn body_of_any_length_round_trips() {
        let full = CHECKPOINT_BLOCK_BODY_BYTES;
        for bytes in [0, 1, 4064, 4065, full - 1, full, full + 1, 3 * full] {
            let body: Vec<u8> = (0u8..251).cycle().take(bytes).collect();
            let file = file_of(&body);
            assert_eq!(Some(file.len() as u64), file_bytes_of(bytes as u64));
            assert_eq!(body_of(&file), Ok(body), "{bytes} bytes");
        }
    }

    #[test]
    fn slot_table_round_trips_and_is_padded() {
        for count in 0..10 {
            let slots: Vec<u32> = (0..count).map(|slot| slot * 7).collect();
            let table = encode_slots(&slots);
            let at = Position { index: 1, term: 1 };
            let (body_bytes, slots_count) = (5, count);
            let info = CheckpointInfo {
                at,
                installed: false,
                keeps_after: at,
                body_bytes,
                durable_seq: 0,
                slots_count,
            };
            assert_eq!(table.len() as u64, info.table_bytes());
            assert_eq!(decode_slots(&table, count), Some(slots));
            assert_eq!(decode_slots(&table[..table.len().min(3)], 1), None);
        }
    }

    #[test]
    fn every_bit_flip_outside_padding_is_detected() {
        let file = file_of(b"state");
        let used = CHECKPOINT_HEADER_BYTES + CHECKPOINT_BLOCK_HEADER_BYTES + 5;
        let footer = 2 * CHECKPOINT_HEADER_BYTES;
        for byte in (0..used).chain(footer..file.len()) {
            for bit in 0..8 {
                let mut flipped = file.clone();
                flipped[byte] ^= 1 << bit;
                assert!(body_of(&flipped).is_err(), "byte {byte} bit {bit}");
            }
        }
    }

    #[test]
    fn index_above_maximum_is_rejected() {
        assert_eq!(body_of(&file_at(NUMBER_MAX + 1, b"state")), Err(Check::Range));
        assert_eq!(body_of(&file_at(NUMBER_MAX, b"state")), Ok(b"state".to_vec()));
    }

    #[test]
    fn truncated_file_and_wrong_log_id_are_rejected() {
        let file = file_of(&[7; 9000]);
        let cut = CheckpointHeader::decode(&file, 9, file.len() as u64 - 1);
        assert_eq!(cut.unwrap_err(), Check::Length);
        let other = CheckpointHeader::decode(&file, 8, file.len() as u64);
        assert_eq!(other.unwrap_err(), Check::LogId);
    }
}
