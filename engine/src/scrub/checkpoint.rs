//! Incrementally verifies one retained checkpoint, continuing after corrupt blocks.
//!
//! Invariant: the header on disk is compared with the one in memory, which the open or the writer
//! verified. A different checkpoint is therefore rejected even if it is valid in itself.

use crate::checkpoint::bytes::{CheckpointHeader, Verifier, block_offset};
use crate::checkpoint::kept::Kept;
use crate::checkpoint::reader::next_piece;
use crate::damage::Check;
use crate::format::{BLOCK_BYTES, CHECKPOINT_BLOCK_BYTES, CHECKPOINT_HEADER_BYTES};
use crate::scrub::{Bytes, is_refused};
use crate::types::{CheckpointInfo, Meta};

/// The file offset of a corruption and the check that failed there.
pub(super) type Bad = (u64, Check);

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
    Blocks(Verifier, HeaderIs),
    Ended,
}

/// Whether the header was valid. Without a valid header, the footer cannot be verified.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum HeaderIs {
    Sound,
    Damaged,
}

impl CheckpointCheck {
    pub(super) fn new(meta: &Meta, kept: &Kept) -> CheckpointCheck {
        CheckpointCheck {
            log_id: meta.log_id,
            node: meta.node,
            info: kept.info(),
            salt: kept.salt(),
            state: State::Header,
        }
    }

    /// The (offset, length) of the next chunk to read, or `None` at the end.
    pub(super) fn next_piece(&self) -> Option<(u64, usize)> {
        match &self.state {
            State::Header => Some((0, CHECKPOINT_HEADER_BYTES)),
            State::Blocks(verifier, _) => Some(next_piece(verifier, self.info.stored_bytes())),
            State::Ended => None,
        }
    }

    /// Verifies the requested chunk, which starts at `offset`, and adds any corruption to `found`.
    pub(super) fn take(&mut self, offset: u64, piece: &Bytes, found: &mut Vec<Bad>) {
        let state = std::mem::replace(&mut self.state, State::Ended);
        self.state = match state {
            State::Header => self.header(piece, found),
            State::Blocks(verifier, header) if verifier.is_at_footer() => {
                if header == HeaderIs::Sound
                    && let Err(check) = verifier.footer(&piece.bytes)
                {
                    found.push((offset, refused_or(check, piece, offset, BLOCK_BYTES)));
                }
                State::Ended
            }
            State::Blocks(mut verifier, header) => {
                blocks(&mut verifier, offset, piece, found);
                State::Blocks(verifier, header)
            }
            State::Ended => State::Ended,
        };
    }

    fn header(&self, piece: &Bytes, found: &mut Vec<Bad>) -> State {
        let expected = CheckpointHeader {
            log_id: self.log_id,
            node: self.node,
            info: self.info,
            salt: self.salt,
            blocks_crc: 0,
        };
        // A truncated file is detected when the footer is read.
        let read = CheckpointHeader::decode(&piece.bytes, self.log_id, u64::MAX);
        let check = match read {
            Ok((header, crc)) if CheckpointHeader { blocks_crc: 0, ..header } == expected => {
                return State::Blocks(Verifier::new(header, crc), HeaderIs::Sound);
            }
            Ok(_) => Check::Address,
            Err(check) => check,
        };
        found.push((0, refused_or(check, piece, 0, CHECKPOINT_HEADER_BYTES)));
        State::Blocks(Verifier::new(expected, 0), HeaderIs::Damaged)
    }
}

/// Verifies the blocks of a chunk that starts at `offset`.
fn blocks(verifier: &mut Verifier, offset: u64, piece: &Bytes, found: &mut Vec<Bad>) {
    loop {
        let at = block_offset(verifier.next_block());
        let start = usize::try_from(at - offset).expect("a piece is small");
        let Some(rest) = piece.bytes.get(start..).filter(|rest| !rest.is_empty()) else { return };
        if verifier.is_at_footer() {
            return;
        }
        let Err(check) = verifier.blocks(rest, &mut |_| Ok(())) else { return };
        let at = block_offset(verifier.next_block());
        found.push((at, refused_or(check, piece, at, CHECKPOINT_BLOCK_BYTES)));
        verifier.skip_block();
    }
}

fn refused_or(check: Check, piece: &Bytes, offset: u64, bytes: usize) -> Check {
    if is_refused(&piece.refused, offset, bytes) { Check::Unreadable } else { check }
}
