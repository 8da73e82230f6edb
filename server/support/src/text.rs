//! Decodes text files in the encodings that common editors and shells produce.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Why a text file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The file cannot be opened or read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file exceeds the limit, which is given in MiB.
    #[error("it is larger than {0} MiB")]
    TooLarge(u32),
    /// The file is not text. The message may quote one of its bytes.
    #[error(transparent)]
    Encoding(#[from] TextError),
}

/// The encoding of a file is invalid or cannot be determined.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TextError {
    /// The file is not UTF-8. It probably uses a Windows code page, which cannot be detected
    /// reliably.
    #[error(
        "line {line}: the byte {byte:#04X} is not valid UTF-8 (the file may use a Windows code \
         page); save the file as UTF-8"
    )]
    NotUtf8 {
        /// The line number, starting at 1.
        line: usize,
        /// The first invalid byte.
        byte: u8,
    },
    /// The file looks like UTF-16 but is invalid, for example because it was truncated.
    #[error(
        "the file starts with a UTF-16 byte order mark but is not valid UTF-16; save the file as \
         UTF-8"
    )]
    NotUtf16,
}

/// Reads and [decodes](decode) a file of at most `mib_max` MiB. The file may be a pipe, which has
/// its contents only once, so the caller must keep the result.
pub fn read(path: &Path, mib_max: u32) -> Result<String, ReadError> {
    let (bytes_max, mut bytes) = (u64::from(mib_max) << 20, Vec::new());
    if File::open(path)?.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max {
        return Err(ReadError::TooLarge(mib_max));
    }
    Ok(decode(&bytes)?)
}

/// Decodes UTF-8, or UTF-16 as written by `>` in Windows PowerShell. A byte order mark is optional.
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    // If there is no byte order mark, assume that the file starts with an ASCII character. In
    // UTF-16, that character has one zero byte, whose position gives the byte order.
    match bytes {
        [0xEF, 0xBB, 0xBF, rest @ ..] => decode_utf8(rest),
        [0xFF, 0xFE, rest @ ..] => decode_utf16(rest, u16::from_le_bytes),
        [0xFE, 0xFF, rest @ ..] => decode_utf16(rest, u16::from_be_bytes),
        [first, 0, ..] if *first != 0 => decode_utf16(bytes, u16::from_le_bytes),
        [0, second, ..] if *second != 0 => decode_utf16(bytes, u16::from_be_bytes),
        _ => decode_utf8(bytes),
    }
}

/// Escapes control characters for an error message, where a carriage return would overwrite the
/// line.
pub fn visible(value: &str) -> String {
    let shown = |letter: char| {
        if letter.is_control() { letter.escape_default().collect() } else { letter.to_string() }
    };
    value.chars().map(shown).collect::<Vec<String>>().concat()
}

fn decode_utf8(bytes: &[u8]) -> Result<String, TextError> {
    let text = std::str::from_utf8(bytes).map_err(|error| {
        let (before, rest) = bytes.split_at(error.valid_up_to());
        let line = before.split(|byte| *byte == b'\n').count();
        TextError::NotUtf8 { line, byte: rest[0] }
    })?;
    Ok(text.to_owned())
}

fn decode_utf16(bytes: &[u8], order: fn([u8; 2]) -> u16) -> Result<String, TextError> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let units: Vec<u16> = pairs.iter().map(|pair| order(*pair)).collect();
    let text = String::from_utf16(&units).map_err(|_| TextError::NotUtf16)?;
    if rest.is_empty() { Ok(text) } else { Err(TextError::NotUtf16) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "id = 1\ndata = '/dätä'\n";

    fn utf16(order: fn(u16) -> [u8; 2]) -> Vec<u8> {
        TEXT.encode_utf16().flat_map(order).collect()
    }

    #[test]
    fn all_supported_encodings_decode_to_the_same_text() {
        let (little, big) = (utf16(u16::to_le_bytes), utf16(u16::to_be_bytes));
        let marked = |mark: &[u8], bytes: &[u8]| [mark, bytes].concat();
        for bytes in [
            TEXT.as_bytes().to_vec(),
            marked(&[0xEF, 0xBB, 0xBF], TEXT.as_bytes()),
            marked(&[0xFF, 0xFE], &little),
            marked(&[0xFE, 0xFF], &big),
            little,
            big,
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(TEXT), "{bytes:x?}");
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    /// Regression test: the error "stream did not contain valid UTF-8" gave neither the position
    /// nor a remedy.
    #[test]
    fn code_page_error_names_the_line_and_the_byte() {
        let windows = b"id = 1\ndata = '/d\xE4t\xE4'\n";
        let refused = decode(windows).unwrap_err();
        assert_eq!(refused, TextError::NotUtf8 { line: 2, byte: 0xE4 });
        assert!(refused.to_string().contains("0xE4") && refused.to_string().contains("UTF-8"));
    }

    #[test]
    fn truncated_utf16_is_rejected() {
        let mut bytes = utf16(u16::to_le_bytes);
        bytes.pop();
        assert_eq!(decode(&bytes), Err(TextError::NotUtf16));
        assert_eq!(decode(&[0xFF, 0xFE, 0x00, 0xD8]), Err(TextError::NotUtf16));
    }
}
