//! Incrementally verifies one retained checkpoint, continuing after corrupt blocks.
//!
//! Invariant: the header on disk is compared with the header in memory, which was verified at
//! startup or when the checkpoint was written. A different checkpoint is therefore rejected even if
//! it is valid in itself.

use crate::checkpoint::bytes::{CheckpointHeader, Verifier, block_offset};
use crate::checkpoint::reader::{CHUNK_BLOCKS, next_chunk};
use crate::checkpoint::retention::CheckpointFile;
use crate::damage::Check;
use crate::format::{BLOCK_BYTES, CHECKPOINT_BLOCK_BYTES, CHECKPOINT_HEADER_BYTES};
use crate::scrub::{ReadBytes, has_unreadable_block};
use crate::types::{CheckpointInfo, Meta};

/// The file offset of a corruption and the check that failed there.
pub(super) type Finding = (u64, Check);

/// The verification state of one checkpoint.
#[derive(Debug)]
pub(super) struct CheckpointCheck {
    log_id: u128,
    node: u64,
    info: CheckpointInfo,
    salt: u64,
    state: State,
}

#[derive(Debug)]
enum State {
    Header,
    Blocks(Verifier, HeaderState),
    Ended,
}

/// Whether the header was valid. Without a valid header, the footer cannot be verified.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum HeaderState {
    Valid,
    Corrupt,
}

impl CheckpointCheck {
    pub(super) fn new(meta: &Meta, kept: &CheckpointFile) -> CheckpointCheck {
        CheckpointCheck {
            log_id: meta.log_id,
            node: meta.node,
            info: kept.info(),
            salt: kept.salt(),
            state: State::Header,
        }
    }

    /// The (offset, length) of the next chunk to read, or `None` at the end.
    pub(super) fn next_chunk(&self) -> Option<(u64, usize)> {
        match &self.state {
            State::Header => Some((0, CHECKPOINT_HEADER_BYTES)),
            State::Blocks(verifier, _) => {
                Some(next_chunk(verifier, CHUNK_BLOCKS, self.info.stored_bytes()))
            }
            State::Ended => None,
        }
    }

    /// Verifies the requested chunk, which starts at `offset`, and adds any corruption to `found`.
    pub(super) fn take(&mut self, offset: u64, chunk: &ReadBytes, found: &mut Vec<Finding>) {
        let state = std::mem::replace(&mut self.state, State::Ended);
        self.state = match state {
            State::Header => self.header(chunk, found),
            State::Blocks(verifier, header) if verifier.is_at_footer() => {
                if header == HeaderState::Valid
                    && let Err(check) = verifier.footer(&chunk.bytes)
                {
                    found.push((offset, unreadable_or(check, chunk, offset, BLOCK_BYTES)));
                }
                State::Ended
            }
            State::Blocks(mut verifier, header) => {
                blocks(&mut verifier, offset, chunk, found);
                State::Blocks(verifier, header)
            }
            State::Ended => State::Ended,
        };
    }

    fn header(&self, chunk: &ReadBytes, found: &mut Vec<Finding>) -> State {
        let expected = CheckpointHeader {
            log_id: self.log_id,
            node: self.node,
            info: self.info,
            salt: self.salt,
            blocks_crc: 0,
        };
        // Decode the header without checking the file's length. A truncated file is detected when
        // the footer is read.
        let read = CheckpointHeader::decode(&chunk.bytes, self.log_id, u64::MAX);
        let check = match read {
            Ok((header, crc)) if CheckpointHeader { blocks_crc: 0, ..header } == expected => {
                return State::Blocks(Verifier::new(header, crc), HeaderState::Valid);
            }
            Ok(_) => Check::Address,
            Err(check) => check,
        };
        found.push((0, unreadable_or(check, chunk, 0, CHECKPOINT_HEADER_BYTES)));
        State::Blocks(Verifier::new(expected, 0), HeaderState::Corrupt)
    }
}

/// Verifies the blocks of a chunk that starts at `offset`.
fn blocks(verifier: &mut Verifier, offset: u64, chunk: &ReadBytes, found: &mut Vec<Finding>) {
    loop {
        let at = block_offset(verifier.next_block());
        let start = usize::try_from(at - offset).expect("a chunk offset fits in usize");
        let Some(rest) = chunk.bytes.get(start..).filter(|rest| !rest.is_empty()) else { return };
        if verifier.is_at_footer() {
            return;
        }
        let Err(check) = verifier.blocks(rest, &mut |_| Ok(())) else { return };
        let at = block_offset(verifier.next_block());
        found.push((at, unreadable_or(check, chunk, at, CHECKPOINT_BLOCK_BYTES)));
        verifier.skip_block();
    }
}

fn unreadable_or(check: Check, chunk: &ReadBytes, offset: u64, bytes: usize) -> Check {
    if has_unreadable_block(&chunk.unreadable, offset, bytes) { Check::Unreadable } else { check }
}
