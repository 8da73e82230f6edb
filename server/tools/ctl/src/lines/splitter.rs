//! Splits bytes into lines, and converts each line to a message. It does no I/O, and its memory is
//! bounded by the size limit, however long a line is.

use std::mem;

use bytes::Bytes;
use encoding_rs::UTF_16LE;

use super::encoding::{Encoding, decode};
use crate::outcome::Failure;

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// The size limit of a line, and the policy for longer lines.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limit {
    /// The limit in bytes, for the line without its ending.
    pub(crate) bytes_max: usize,
    /// Without a policy, a longer line is an error.
    pub(crate) oversized: Option<Oversized>,
    /// The hint of that error.
    pub(crate) hint: Option<&'static str>,
}

/// A policy for lines that exceed the size limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(crate) enum Oversized {
    /// Omit the line
    Skip,
    /// Store the start of the line
    Truncate,
}

/// A line without its ending and byte order mark.
#[derive(Debug)]
pub(crate) struct Line {
    /// At most [`Limit::bytes_max`] bytes of the line.
    pub(crate) value: Bytes,
    /// The policy that applies, if the line exceeds the limit.
    pub(crate) oversized: Option<Oversized>,
    pub(crate) has_ending: bool,
}

/// Collects one line at a time.
#[derive(Clone, Debug)]
pub(crate) struct Splitter {
    encoding: Encoding,
    limit: Limit,
    /// The start of the current line, as it is in the input.
    kept: Vec<u8>,
    /// Whether the line is longer than `kept`, and therefore than the limit.
    is_cut: bool,
    /// The first byte of an incomplete UTF-16 code unit.
    half_unit: Option<u8>,
    has_ending: bool,
}

impl Splitter {
    pub(crate) fn new(encoding: Encoding, limit: Limit) -> Splitter {
        let kept = Vec::new();
        Splitter { encoding, limit, kept, is_cut: false, half_unit: None, has_ending: false }
    }

    /// Adds `bytes` up to the end of the current line, and returns their number.
    pub(crate) fn push(&mut self, bytes: &[u8]) -> usize {
        let (ending, unit_bytes) = match self.encoding {
            Encoding::Bytes => (memchr::memchr(b'\n', bytes), 1),
            Encoding::Utf16(order) => {
                let line_feed = if order == UTF_16LE { *b"\n\0" } else { *b"\0\n" };
                (bytes.iter().position(|byte| self.ends_with(line_feed, *byte)), 2)
            }
        };
        let count = ending.map_or(bytes.len(), |ending| ending + 1);
        // A byte order mark, a line ending and a cut character fit beside a line at the limit.
        let room = (self.limit.bytes_max + 8) * unit_bytes - self.kept.len();
        self.kept.extend_from_slice(&bytes[..count.min(room)]);
        self.is_cut |= count > room;
        self.has_ending = ending.is_some();
        count
    }

    /// Returns whether the line has ended, or is certain to be an error. The caller must then
    /// [take](Splitter::take) it.
    pub(crate) fn is_ready(&self) -> bool {
        self.has_ending || (self.is_cut && self.limit.oversized.is_none())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.kept.is_empty()
    }

    /// Returns the current line, and starts the next one. `name` describes the line in an error.
    pub(crate) fn take(&mut self, name: impl FnOnce() -> String) -> Result<Line, Failure> {
        let Splitter { encoding, limit, kept, is_cut, has_ending, .. } =
            mem::replace(self, Splitter::new(self.encoding, self.limit));
        let mut line = match encoding {
            Encoding::Bytes => kept,
            Encoding::Utf16(order) => match decode(order, &kept, is_cut) {
                Some(line) => line.into_bytes(),
                None => return Err(Failure::failed(format!("{} is not valid UTF-16", name()))),
            },
        };
        if has_ending && !is_cut {
            line.pop();
            line.pop_if(|last| *last == b'\r');
        }
        let mut value = Bytes::from(line);
        if value.starts_with(BYTE_ORDER_MARK) {
            value = value.slice(BYTE_ORDER_MARK.len()..);
        }
        if value.len() <= limit.bytes_max {
            return Ok(Line { value, oversized: None, has_ending });
        }
        if limit.oversized.is_none() {
            let message = format!("{} exceeds the limit of {} bytes", name(), limit.bytes_max);
            let hint = if value.contains(&b'\r') && !has_ending {
                Some("if carriage returns end the lines, convert them: tr '\\r' '\\n'")
            } else {
                limit.hint
            };
            return Err(Failure { hint: hint.map(str::to_owned), ..Failure::failed(message) });
        }
        // Text stays valid UTF-8.
        let is_boundary = |end: &usize| value[*end] & 0xC0 != 0x80;
        let end = (0..=limit.bytes_max).rev().take(4).find(is_boundary);
        value.truncate(end.unwrap_or(limit.bytes_max));
        Ok(Line { value, oversized: limit.oversized, has_ending })
    }

    /// Adds a byte of UTF-16, and returns whether it completes the code unit `wanted`.
    fn ends_with(&mut self, wanted: [u8; 2], byte: u8) -> bool {
        let Some(first) = self.half_unit.take() else {
            self.half_unit = Some(byte);
            return false;
        };
        [first, byte] == wanted
    }
}
