//! A sliding buffer over a log file that is read in chunks. Bytes are appended at the end and
//! consumed from the start.

#![deny(clippy::indexing_slicing)]

/// The bytes of a log file that have been read but not consumed.
#[derive(Debug, Default)]
pub(crate) struct ReadBuffer {
    /// The buffer. Bytes before `at` are consumed, and the next push drops them.
    bytes: Vec<u8>,
    at: usize,
    /// The file offset of the first unconsumed byte.
    start: u64,
}

impl ReadBuffer {
    /// Returns the file offset just past the buffered bytes.
    pub(crate) fn end(&self) -> u64 {
        self.start + self.rest().len() as u64
    }

    /// Returns the unconsumed bytes.
    pub(crate) fn rest(&self) -> &[u8] {
        self.bytes.get(self.at..).unwrap_or_default()
    }

    /// Appends the bytes that were read at [`ReadBuffer::end`].
    pub(crate) fn push(&mut self, piece: &[u8]) {
        self.bytes.drain(..self.at);
        self.at = 0;
        self.bytes.extend_from_slice(piece);
    }

    /// Consumes the buffered bytes before file offset `offset`.
    pub(crate) fn skip_to(&mut self, offset: u64) {
        let bytes = offset.saturating_sub(self.start);
        self.skip(usize::try_from(bytes).expect("a slot is at most 1 GiB"));
    }

    /// Consumes up to `bytes` buffered bytes.
    pub(crate) fn skip(&mut self, bytes: usize) {
        let bytes = bytes.min(self.rest().len());
        self.at += bytes;
        self.start += bytes as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_appends_at_end_and_consumes_from_start() {
        let mut buffer = ReadBuffer::default();
        buffer.push(b"abcd");
        buffer.skip(3);
        assert_eq!((buffer.start, buffer.end(), buffer.rest()), (3, 4, &b"d"[..]));
        buffer.push(b"ef");
        assert_eq!((buffer.start, buffer.end(), buffer.rest()), (3, 6, &b"def"[..]));
        buffer.skip(10);
        assert_eq!((buffer.start, buffer.end(), buffer.rest()), (6, 6, &b""[..]));
    }
}
