//! What a reader of a prefix passes from one page to the next, apart from its position.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use protocol::{Error, ErrorCode};

use super::merge::Merge;

const TOKEN_BYTES: usize = 25;

/// The same on every node. A forged token can only make its own reader miss messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Token {
    /// The position from which the next page is read.
    pub(super) next: u64,
    /// The revision at which the page was read.
    pub(super) revision: u64,
    pub(super) accepted_revision: u64,
    /// Whether no log had, or was restoring, a message from `next` on at that revision.
    pub(super) is_at_end: bool,
}

impl Token {
    /// Returns the token of a page that `merge` has produced.
    pub(super) fn after(merge: &Merge, next: u64, more: bool) -> Token {
        Token {
            next,
            revision: merge.revision(),
            accepted_revision: merge.reader.accepted_revision,
            is_at_end: !more && !merge.awaits_restore(),
        }
    }

    /// Returns `None` for the empty token of a first page.
    pub(super) fn decode(mut bytes: &[u8]) -> Result<Option<Token>, Error> {
        match bytes.len() {
            0 => Ok(None),
            TOKEN_BYTES => Ok(Some(Token {
                next: bytes.get_u64_le(),
                revision: bytes.get_u64_le(),
                accepted_revision: bytes.get_u64_le(),
                is_at_end: bytes.get_u8() != 0,
            })),
            _ => Err(Error::not_done(ErrorCode::BadRequest, "the token is not that of a page")),
        }
    }

    pub(super) fn encode(self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(TOKEN_BYTES);
        for number in [self.next, self.revision, self.accepted_revision] {
            bytes.put_u64_le(number);
        }
        bytes.put_u8(self.is_at_end.into());
        bytes.freeze()
    }
}
