//! Sorts the loaded batches of several logs into one page.
//!
//! The positions of two batches interleave if release 0.1.6 has merged one, or if one was restored
//! from another log or cluster. The page has the messages of such batches one by one.

use std::fmt::Display;

use bytes::Bytes;
use protocol::{
    Batch, BatchBuilder, BatchError, Error, ErrorCode, LogResponse, PrefixPage, RangeReply,
    StoredBatch,
};
use state::{BatchInfo, ValueContent};

use super::cache::MergeCache;
use super::merge::Merge;
use super::token::Token;
use crate::api::op_result::OpResult;

/// A page ends once it has taken this many messages out of their batches.
const SINGLE_MESSAGES_MAX: usize = 16_384;

/// A page whose values are not unpacked yet.
#[derive(Debug)]
pub(in crate::read) struct UnfinishedPrefixPage {
    pub(super) merge: Merge,
    pub(super) cache: MergeCache,
    pub(in crate::read) values: Vec<PrefixValue>,
    /// The values hold all messages below this position, or with `None` all messages.
    pub(super) end: Option<u64>,
}

/// A stored value, which holds one or more batches.
#[derive(Debug)]
pub(in crate::read) struct PrefixValue {
    pub(super) log: Bytes,
    /// The position from which the log retains all messages.
    pub(super) beginning: u64,
    pub(super) content: ValueContent,
    pub(in crate::read) bytes: Bytes,
}

/// A batch of the page.
struct Piece<'a> {
    value: &'a PrefixValue,
    /// The position of the first message.
    first: u64,
    batch: StoredBatch,
}

impl UnfinishedPrefixPage {
    /// Builds the page, and keeps the merge for the next one.
    ///
    /// Requires: the values are loaded.
    pub(in crate::read) fn finish(self) -> Result<OpResult, Error> {
        let UnfinishedPrefixPage { merge, cache, values, end } = self;
        let (start, mut end) = (merge.reader.position, end.unwrap_or(u64::MAX));
        let pieces = unpack(&values, start, end)?;
        let pieces = separate(pieces, start, &mut end).map_err(|error| corrupt(&error))?;
        let (mut batches, mut bytes, mut next) = (Vec::new(), 0, start);
        for Piece { value, first, batch } in pieces {
            let batch_bytes = PrefixPage::batch_bytes(&value.log, &batch);
            // The page never ends between two messages with the same position.
            if first >= next && !RangeReply::has_room(batches.len(), bytes, batch_bytes) {
                end = first;
                break;
            }
            (bytes, next) = (bytes + batch_bytes, batch.position + 1);
            batches.push((value.log.clone(), batch));
        }
        let (more, next) = if end == u64::MAX { (false, next) } else { (true, end) };
        let token = Token::after(&merge, next, more);
        if !token.is_at_end {
            cache.insert(token, merge);
        }
        let page = PrefixPage { start, next, more, token: token.encode(), batches };
        Ok(OpResult::Log(LogResponse::PrefixPage(page)))
    }
}

/// Returns the batches that may have a message in `start..end`, sorted by their first positions.
fn unpack(values: &[PrefixValue], start: u64, end: u64) -> Result<Vec<Piece<'_>>, Error> {
    let mut pieces = Vec::new();
    for value in values {
        let mut problem = None;
        let take = |BatchInfo { position, time_ms, messages, .. }, bytes: Bytes| {
            // The batches of a packed value have no gaps, so most need not be opened.
            let is_later =
                value.content.batches > 1 && position.saturating_sub(u64::from(messages)) >= end;
            if position < start.max(value.beginning) || is_later {
                return;
            }
            match Batch::open(&bytes).map(|it| position.saturating_sub(it.summary().extent)) {
                Ok(first) if first >= end => {}
                Ok(first) => {
                    pieces.push(Piece {
                        value,
                        first,
                        batch: StoredBatch { position, time_ms, bytes },
                    });
                }
                Err(error) => problem = Some(error),
            }
        };
        value.content.unpack(&value.bytes, take).map_err(|error| corrupt(&error))?;
        problem.map_or(Ok(()), |error| Err(corrupt(&error)))?;
    }
    pieces.sort_by_key(|piece| piece.first);
    Ok(pieces)
}

/// Replaces a batch by its messages if it overlaps another batch, the `end` of the page, or a trim.
/// Lowers `end` if those messages are too many.
fn separate<'a>(
    pieces: Vec<Piece<'a>>,
    start: u64,
    end: &mut u64,
) -> Result<Vec<Piece<'a>>, BatchError> {
    let (mut separated, mut highest, mut singles) = (Vec::with_capacity(pieces.len()), 0, 0);
    let mut pieces = pieces.into_iter().peekable();
    while let Some(piece) = pieces.next() {
        let Piece { value, first, batch: StoredBatch { position, time_ms, ref bytes } } = piece;
        let following = pieces.peek().map_or(*end, |next| next.first.min(*end));
        let is_whole =
            highest < first && position < following && value.beginning <= first.max(start);
        highest = highest.max(position);
        if is_whole {
            separated.push(piece);
            continue;
        }
        let (mut messages, mut own) = (Batch::open(bytes)?.messages(position, time_ms), 0);
        while let Some(message) = messages.next(bytes)?.filter(|it| it.position < *end) {
            if message.position < start.max(value.beginning) {
                continue;
            }
            // A batch's first message always stays, so that the page moves the reader.
            if singles >= SINGLE_MESSAGES_MAX && own > 0 {
                *end = message.position;
                break;
            }
            let mut single = BatchBuilder::new();
            single.push_packed(bytes, &message);
            let (position, time_ms) = (message.position, message.time_ms);
            let bytes = single.finish().expect("the batch has a message");
            separated.push(Piece {
                value,
                first: position,
                batch: StoredBatch { position, time_ms, bytes },
            });
            (singles, own) = (singles + 1, own + 1);
        }
    }
    separated.retain(|piece| piece.first < *end);
    separated.sort_by_key(|piece| piece.first);
    Ok(separated)
}

fn corrupt(error: &dyn Display) -> Error {
    Error::not_done(ErrorCode::Corrupt, error.to_string())
}
