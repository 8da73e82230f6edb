//! Encodes the results of key-value operations as responses, in steps of any size.
//!
//! A response is a skeleton of headers, tags and lengths, with gaps for values and for lists of
//! key-value pairs. The gaps are filled only while the response is written. The skeleton is built
//! from its end, so that the length of each nested message is known before the message's tag.
//!
//! As in etcd, the header of an operation inside a transaction holds only the revision, and the
//! header of a nested transaction is empty.

use std::{mem, vec};

use bytes::{Buf, Bytes, BytesMut};
use etcd_api::ResponseHeader;
use service::kv::{Item, KvResult, List};
use smallvec::SmallVec;

use super::shape::Shape;
use super::wire::{Fields, Pair};
use crate::message::Encoder;

#[cfg(test)]
mod tests;

/// A response that is encoded incrementally, without the gRPC prefix.
#[derive(Debug, Default)]
pub(crate) struct Reply {
    /// The inline capacity covers a transaction that returns one key of the usual length.
    skeleton: SmallVec<u8, 192>,
    /// The length of the start of `skeleton` that has been written.
    skeleton_written: usize,
    /// The gaps that have not been written completely, last first.
    gaps: SmallVec<Gap, 1>,
    encoded_len: usize,
    remaining: usize,
    held_bytes: usize,
}

#[derive(Debug)]
struct Gap {
    /// The number of bytes of the skeleton after the gap.
    followed_by: usize,
    filling: Filling,
}

/// The part of a gap's content that has not been written.
#[derive(Debug)]
enum Filling {
    Value(Bytes),
    Pairs {
        field: u8,
        items: vec::IntoIter<Item>,
        /// The number of bytes of the first item's encoding that have been written.
        written: usize,
    },
}

/// The output of one step.
struct StepOutput<'a> {
    out: &'a mut BytesMut,
    /// The number of bytes that the step must still write.
    room: usize,
}

impl Reply {
    pub(super) fn new(shape: &Shape, result: KvResult, header: &ResponseHeader) -> Reply {
        let mut reply = Reply { held_bytes: result.estimated_bytes(), ..Reply::default() };
        reply.prepend_response(shape, result, Some(header));
        reply.skeleton.reverse();
        reply.remaining = reply.encoded_len;
        reply
    }

    /// Prepends the fields of a response. `outermost` is `None` inside a transaction.
    fn prepend_response(
        &mut self,
        shape: &Shape,
        result: KvResult,
        outermost: Option<&ResponseHeader>,
    ) {
        let revision = match result {
            KvResult::Range { revision, mut items, more, count } => {
                let more = shape.apply(&mut items) || more;
                self.prepend(Fields::new().number(3, more.into()).number(4, count));
                self.prepend_pairs(2, items);
                revision
            }
            KvResult::Put { revision, previous } => {
                self.prepend_pairs(2, previous.into_iter().collect());
                revision
            }
            KvResult::Delete { revision, deleted, previous } => {
                self.prepend_pairs(3, previous);
                self.prepend(Fields::new().number(2, deleted));
                revision
            }
            KvResult::Transaction { revision, succeeded, results } => {
                for (index, result) in results.into_iter().enumerate().rev() {
                    self.prepend_response_op(shape.nested(succeeded, index), result);
                }
                self.prepend(Fields::new().number(2, succeeded.into()));
                if outermost.is_some() { revision } else { 0 }
            }
        };
        let (cluster_id, member_id, raft_term) =
            outermost.map_or((0, 0, 0), |it| (it.cluster_id, it.member_id, it.raft_term));
        let mut header = Fields::new();
        header.number(1, cluster_id).number(2, member_id).number(3, revision).number(4, raft_term);
        self.prepend(&header);
        self.prepend(Fields::new().message(1, header.len()));
    }

    /// Prepends one element of `TxnResponse::responses`.
    fn prepend_response_op(&mut self, shape: &Shape, result: KvResult) {
        let end = self.encoded_len;
        let variant = match result {
            KvResult::Range { .. } => 1,
            KvResult::Put { .. } => 2,
            KvResult::Delete { .. } => 3,
            KvResult::Transaction { .. } => 4,
        };
        self.prepend_response(shape, result, None);
        self.prepend(Fields::new().message(variant, self.encoded_len - end));
        self.prepend(Fields::new().message(3, self.encoded_len - end));
    }

    fn prepend_pairs(&mut self, field: u8, items: List<Item>) {
        if items.len() <= 1 {
            return items.into_iter().for_each(|item| self.prepend_pair(field, item));
        }
        let bytes: usize = items.iter().map(|item| Pair::from(item).field_bytes()).sum();
        let filling = Filling::Pairs { field, items: items.into_vec().into_iter(), written: 0 };
        self.gaps.push(Gap { followed_by: self.skeleton.len(), filling });
        self.encoded_len += bytes;
    }

    /// Prepends a single pair. Its key is copied, because it may be a slice of the request, which
    /// would keep the whole receive buffer alive.
    fn prepend_pair(&mut self, field: u8, mut item: Item) {
        let value = mem::take(&mut item.value);
        let followed_by = Pair { value: &value, ..Pair::from(&item) }.encode(field, |pieces| {
            let [head, key, middle, _, tail] = pieces;
            self.prepend(tail);
            let followed_by = self.skeleton.len();
            for piece in [middle, key, head] {
                self.prepend(piece);
            }
            followed_by
        });
        self.encoded_len += value.len();
        self.gaps.push(Gap { followed_by, filling: Filling::Value(value) });
    }

    /// Adds bytes to the skeleton, which is in reverse order until it is complete.
    #[inline]
    fn prepend(&mut self, bytes: &[u8]) {
        self.skeleton.extend(bytes.iter().rev().copied());
        self.encoded_len += bytes.len();
    }
}

impl Encoder for Reply {
    fn remaining(&self) -> usize {
        self.remaining
    }

    /// An upper bound on the memory that the reply keeps allocated. It does not shrink, because
    /// items share their buffers.
    fn held_bytes(&self) -> usize {
        self.held_bytes + self.skeleton.len()
    }

    fn write(&mut self, out: &mut BytesMut, bytes_max: usize) {
        let mut output = StepOutput { room: self.remaining.min(bytes_max), out };
        output.out.reserve(output.room);
        self.remaining -= output.room;
        loop {
            let Some(gap) = self.gaps.last_mut() else {
                self.skeleton_written += output.put(&self.skeleton[self.skeleton_written..]);
                break;
            };
            let before = self.skeleton_written..self.skeleton.len() - gap.followed_by;
            self.skeleton_written += output.put(&self.skeleton[before]);
            if output.room == 0 || !gap.filling.write(&mut output) {
                break;
            }
            self.gaps.pop();
        }
        assert_eq!(output.room, 0, "the message has its announced length");
    }
}

impl Filling {
    /// Writes as much as fits, and returns whether the gap is complete.
    fn write(&mut self, output: &mut StepOutput<'_>) -> bool {
        match self {
            Filling::Value(value) => {
                value.advance(output.put(value));
                value.is_empty()
            }
            Filling::Pairs { field, items, written } => {
                while let Some(item) = items.as_slice().first() {
                    if !Pair::from(item).encode(*field, |pieces| output.resume(pieces, written)) {
                        return false;
                    }
                    items.next();
                    *written = 0;
                }
                true
            }
        }
    }
}

impl StepOutput<'_> {
    /// Appends as many of `bytes` as fit, and returns their number.
    #[inline]
    fn put(&mut self, bytes: &[u8]) -> usize {
        let taken = bytes.len().min(self.room);
        self.out.extend_from_slice(&bytes[..taken]);
        self.room -= taken;
        taken
    }

    /// Appends the concatenation of `pieces` from the offset `written` on, and advances that
    /// offset. Returns whether it has reached the end.
    #[inline]
    fn resume(&mut self, pieces: [&[u8]; 5], written: &mut usize) -> bool {
        let mut skip = *written;
        pieces.into_iter().all(|piece| {
            let (skipped, rest) = piece.split_at(skip.min(piece.len()));
            skip -= skipped.len();
            let taken = self.put(rest);
            *written += taken;
            taken == rest.len()
        })
    }
}
