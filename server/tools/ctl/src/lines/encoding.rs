//! Recognizes the encoding of an input by its first bytes.

use encoding_rs::{DecoderResult, UTF_8, UTF_16BE, UTF_16LE};

use crate::outcome::Failure;

/// How many bytes [`Encoding::of`] needs, unless the first line is shorter.
pub(crate) const START_BYTES: usize = 4;

/// How an input encodes its lines.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Encoding {
    /// UTF-8, or arbitrary bytes.
    Bytes,
    /// UTF-16, in the given byte order.
    Utf16(&'static encoding_rs::Encoding),
}

impl Encoding {
    /// Recognizes the encoding of the input `name` by its `start`.
    ///
    /// UTF-16 without a byte order mark is refused instead of converted, because it may be binary
    /// data.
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
            _ if let Some((encoding, _)) = encoding_rs::Encoding::for_bom(start) => {
                Ok(if encoding == UTF_8 { Encoding::Bytes } else { Encoding::Utf16(encoding) })
            }
            [1..=255, 0, 1..=255, 0] | [1..=255, 0, b'\n'] | [0, 1..=255, 0, 1..=255] => {
                refuse("UTF-16 without a byte order mark")
            }
            _ if has_utf16_lines(start) => refuse("UTF-16 without a byte order mark"),
            _ => Ok(Encoding::Bytes),
        }
    }
}

/// Returns `None` if `bytes` are not valid in `encoding`. If they are cut, they may end within a
/// character, which is dropped.
pub(super) fn decode(
    encoding: &'static encoding_rs::Encoding,
    bytes: &[u8],
    is_cut: bool,
) -> Option<String> {
    let mut decoder = encoding.new_decoder_without_bom_handling();
    let mut text =
        String::with_capacity(decoder.max_utf8_buffer_length_without_replacement(bytes.len())?);
    let (result, _) = decoder.decode_to_string_without_replacement(bytes, &mut text, !is_cut);
    (result == DecoderResult::InputEmpty).then_some(text)
}

/// Returns whether the start of an input is UTF-16 text with a line feed. Text in UTF-8 never is,
/// because that line feed has a zero byte.
fn has_utf16_lines(start: &[u8]) -> bool {
    let mut texts = [UTF_16LE, UTF_16BE].into_iter().filter_map(|it| decode(it, start, true));
    texts.any(|text| {
        text.contains('\n') && text.chars().all(|it| it.is_whitespace() || !it.is_control())
    })
}
