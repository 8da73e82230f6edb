//! Converts a stream of UTF-16 to UTF-8.

use std::collections::VecDeque;
use std::io::{self, BufRead, ErrorKind, Read};

/// A reader that yields the text before an invalid or truncated character, and then fails.
pub(super) struct Utf16<R> {
    input: R,
    /// Reads a code unit in the input's byte order.
    unit: fn([u8; 2]) -> u16,
    /// The input that is not converted yet.
    pending: Vec<u8>,
    converted: VecDeque<u8>,
}

impl<R: BufRead> Utf16<R> {
    pub(super) fn new(input: R, unit: fn([u8; 2]) -> u16) -> Utf16<R> {
        Utf16 { input, unit, pending: Vec::new(), converted: VecDeque::new() }
    }

    /// Converts the pending input up to the first character that is incomplete or invalid.
    fn convert(&mut self) {
        let (units, mut used) = (self.pending.as_chunks().0.iter().copied().map(self.unit), 0);
        for letter in char::decode_utf16(units).map_while(Result::ok) {
            self.converted.extend(letter.encode_utf8(&mut [0; 4]).as_bytes());
            used += 2 * letter.len_utf16();
        }
        self.pending.drain(..used);
    }
}

impl<R: BufRead> Read for Utf16<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let invalid = || io::Error::new(ErrorKind::InvalidData, "the line is not valid UTF-16");
        while self.converted.is_empty() {
            // No valid character is longer than four bytes.
            if self.pending.len() >= 4 {
                return Err(invalid());
            }
            let bytes = self.input.fill_buf()?;
            let count = bytes.len();
            if count == 0 {
                return if self.pending.is_empty() { Ok(0) } else { Err(invalid()) };
            }
            self.pending.extend_from_slice(bytes);
            self.input.consume(count);
            self.convert();
        }
        self.converted.read(buffer)
    }
}
