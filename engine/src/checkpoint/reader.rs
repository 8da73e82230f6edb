//! Blocking reader that verifies a complete checkpoint.

use crate::checkpoint::bytes::{
    CheckpointHeader, Verifier, block_count, block_file_bytes, block_offset, footer_offset,
};
use crate::damage::Check;
use crate::disk::FileId;
use crate::disk::blocking::Blocking;
use crate::error::Unusable;
use crate::format::CHECKPOINT_HEADER_BYTES;

/// Number of checkpoint blocks per read or write while the node serves. A log write may wait
/// behind one such chunk.
pub(crate) const CHUNK_BLOCKS: u64 = 4;
/// Number of blocks per chunk at startup, and for writing a large checkpoint.
pub(crate) const LARGE_CHUNK_BLOCKS: u64 = 16;

/// Verifies a checkpoint from header to footer and passes its body to `sink`.
pub(crate) fn stream(
    io: &mut Blocking<'_>,
    file: FileId,
    log_id: u128,
    sink: &mut dyn FnMut(&[u8]) -> Result<(), Check>,
) -> Result<(), Unusable> {
    let mut bytes = Vec::new();
    io.read_exact(file, 0, CHECKPOINT_HEADER_BYTES as u64, &mut bytes)?;
    let (header, checksum) = CheckpointHeader::decode(&bytes, log_id, u64::MAX)?;
    let mut verifier = Verifier::new(header, checksum);
    verify(io, file, &mut verifier, header.info.stored_bytes(), sink)
}

/// Verifies the blocks and footer of a checkpoint whose header has been read, and passes the body
/// to `sink`.
pub(crate) fn verify(
    io: &mut Blocking<'_>,
    file: FileId,
    verifier: &mut Verifier,
    body_bytes: u64,
    sink: &mut dyn FnMut(&[u8]) -> Result<(), Check>,
) -> Result<(), Unusable> {
    io.read_pieces(file, chunks(body_bytes), &mut |chunk| match chunk.unreadable.first() {
        Some(refused) => Err(Unusable::Unreadable(*refused)),
        None => Ok(verifier.blocks(chunk.bytes, sink)?),
    })?;
    let mut footer = Vec::new();
    io.read_exact(file, footer_offset(body_bytes), CHECKPOINT_HEADER_BYTES as u64, &mut footer)?;
    Ok(verifier.footer(&footer)?)
}

/// The (offset, length) of each read needed to cover all blocks of a checkpoint.
pub(crate) fn chunks(body_bytes: u64) -> impl Iterator<Item = (u64, usize)> {
    let count = block_count(body_bytes).div_ceil(LARGE_CHUNK_BLOCKS);
    (0..count)
        .map(move |number| chunk_from(number * LARGE_CHUNK_BLOCKS, LARGE_CHUNK_BLOCKS, body_bytes))
}

/// Returns the (offset, length) of the next range of the checkpoint file to read and pass to
/// `verifier`: at most `blocks` blocks, or the footer.
pub(crate) fn next_chunk(verifier: &Verifier, blocks: u64, body_bytes: u64) -> (u64, usize) {
    if verifier.is_at_footer() {
        return (footer_offset(body_bytes), CHECKPOINT_HEADER_BYTES);
    }
    chunk_from(verifier.next_block(), blocks, body_bytes)
}

fn chunk_from(first: u64, blocks: u64, body_bytes: u64) -> (u64, usize) {
    let last = (first + blocks).min(block_count(body_bytes)) - 1;
    let end = block_offset(last) + block_file_bytes(last, body_bytes) as u64;
    (block_offset(first), usize::try_from(end - block_offset(first)).expect("at most 1 MiB"))
}
