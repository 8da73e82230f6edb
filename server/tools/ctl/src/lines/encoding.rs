//! Recognizes the encoding of an input by its first bytes.

use crate::outcome::Failure;

/// How many bytes [`Encoding::of`] needs, unless the first line is shorter.
pub(crate) const START_BYTES: usize = 4;

/// How an input encodes its lines.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Encoding {
    /// UTF-8, or arbitrary bytes.
    Bytes,
    /// UTF-16, with the function that reads a code unit in the input's byte order.
    Utf16(fn([u8; 2]) -> u16),
}

impl Encoding {
    /// Recognizes the encoding of the input `name` by its `start`.
    ///
    /// UTF-16 without a byte order mark is refused instead of converted, because it may be binary
    /// data.
    #[expect(clippy::big_endian_bytes, reason = "a text file may be in UTF-16BE")]
    pub(crate) fn of(start: &[u8], name: &str) -> Result<Encoding, Failure> {
        let refuse = |encoding: &str| {
            let failure = Failure::usage(format!("{name} looks like {encoding}"));
            Err(failure.hint("convert the input to UTF-8, for example with `iconv`"))
        };
        let first_line = start.split_inclusive(|byte| *byte == b'\n').next().unwrap_or_default();
        match first_line[..first_line.len().min(START_BYTES)] {
            [0xFF, 0xFE, 0, 0] | [0, 0, 0xFE, 0xFF] | [1..=255, 0, 0, 0] | [0, 0, 0, 1..=255] => {
                refuse("UTF-32")
            }
            [0xFF, 0xFE, ..] => Ok(Encoding::Utf16(u16::from_le_bytes)),
            [0xFE, 0xFF, ..] => Ok(Encoding::Utf16(u16::from_be_bytes)),
            [1..=255, 0, 1..=255, 0] | [1..=255, 0, b'\n'] | [0, 1..=255, 0, 1..=255] => {
                refuse("UTF-16 without a byte order mark")
            }
            _ if has_utf16_lines(start) => refuse("UTF-16 without a byte order mark"),
            _ => Ok(Encoding::Bytes),
        }
    }
}

/// Returns whether the start of an input is UTF-16 text with a line feed. Text in UTF-8 never is,
/// because that line feed has a zero byte.
#[expect(clippy::big_endian_bytes, reason = "a text file may be in UTF-16BE")]
fn has_utf16_lines(start: &[u8]) -> bool {
    [u16::from_le_bytes, u16::from_be_bytes].into_iter().any(|unit| {
        let units = start.as_chunks().0.iter().map(|bytes| unit(*bytes));
        // The start may end within a surrogate pair.
        let mut text = char::decode_utf16(units.clone().chain([0xDC00])).collect::<Vec<_>>();
        text.pop();
        units.clone().any(|it| it == u16::from(b'\n'))
            && text
                .iter()
                .all(|it| it.as_ref().is_ok_and(|it| it.is_whitespace() || !it.is_control()))
    })
}
