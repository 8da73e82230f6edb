//! The JSON text of a response, in parts that are reserved and freed one by one.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, stream};
use service::budget::SMALL_BYTES;

use crate::memory::{Charge, Memory, Usage};

/// The size of a part. It exceeds a small reply, so that a large response leaves those their room.
const PART_BYTES: usize = 2 * SMALL_BYTES;

/// A text that is being written or sent. The first part is charged only by the transport, so that a
/// small response never fails.
pub(crate) struct Text {
    memory: Arc<Memory>,
    parts: VecDeque<(Bytes, Option<Charge>)>,
    last: (Vec<u8>, Option<Charge>),
    is_refused: bool,
}

impl Text {
    pub(super) fn new(memory: &Arc<Memory>) -> Text {
        let (parts, last) = Default::default();
        Text { memory: Arc::clone(memory), parts, last, is_refused: false }
    }

    /// Whether a write has failed because the memory budget had no room.
    pub(super) fn is_refused(&self) -> bool {
        self.is_refused
    }

    pub(crate) fn len(&self) -> usize {
        self.parts.len() * PART_BYTES + self.last.0.len()
    }

    /// Returns the text if it has only one part, and otherwise its parts.
    pub(crate) fn into_whole(self) -> Result<Bytes, impl Stream<Item = Bytes> + Send> {
        if self.parts.is_empty() { Ok(self.last.0.into()) } else { Err(self.into_parts()) }
    }

    /// Yields the parts. The transport charges a part from then on.
    pub(super) fn into_parts(mut self) -> impl Stream<Item = Bytes> + Send {
        self.parts.push_back((self.last.0.into(), self.last.1));
        stream::iter(self.parts.into_iter().map(|(part, _charge)| part))
    }
}

impl io::Write for Text {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.last.0.len() == PART_BYTES {
            let Ok(charge) = self.memory.reserve_for(Usage::Stream, PART_BYTES) else {
                self.is_refused = true;
                return Err(io::ErrorKind::OutOfMemory.into());
            };
            let next = (Vec::with_capacity(PART_BYTES), Some(charge));
            let (full, charge) = std::mem::replace(&mut self.last, next);
            self.parts.push_back((full.into(), charge));
        }
        let length = bytes.len().min(PART_BYTES - self.last.0.len());
        self.last.0.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
