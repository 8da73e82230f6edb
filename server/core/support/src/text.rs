//! Reads the text files that people write, however their editor or shell saved or passed them.
//!
//! [`read`] is the reader for every such file. It handles the encoding, the line endings, pipes and
//! the size limit, so a parser sees only UTF-8 with line feeds. It trims nothing, because a space
//! can be part of a password.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use encoding_rs::{Encoding, UTF_8};

/// The size limit of a configuration file, a credentials file or a CA bundle.
pub const FILE_MIB_MAX: u32 = 16;
/// The size limit of a file of encryption keys or JWT keys, which is enough for thousands of keys.
pub const KEY_FILE_MIB_MAX: u32 = 1;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// The text of one pipe, once it has been read.
type PipeText = Arc<Mutex<Option<String>>>;

/// The pipes that this process has read, by device and inode. A pipe yields its contents only once.
static PIPES: Mutex<BTreeMap<(u64, u64), PipeText>> = Mutex::new(BTreeMap::new());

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
    /// The file is marked as UTF-16 but is invalid, for example because it was truncated.
    #[error(
        "the file starts with a UTF-16 byte order mark but is not valid UTF-16; save the file as \
         UTF-8"
    )]
    NotUtf16,
    /// The file starts like UTF-16, but has no byte order mark.
    #[error("the file looks like UTF-16 without a byte order mark; save the file as UTF-8")]
    UnmarkedUtf16,
    /// The file starts with a UTF-32 byte order mark.
    #[error("the file is UTF-32; save the file as UTF-8")]
    Utf32,
}

/// Reads a file of at most `mib_max` MiB, [decodes](decode) it and [normalizes](normalize) it.
///
/// The file may be a pipe, such as `<(COMMAND)` or `/dev/stdin`. Reading a pipe again returns the
/// text of the first read.
pub fn read(path: &Path, mib_max: u32) -> Result<String, ReadError> {
    let read_file = || read_from(File::open(path)?, mib_max);
    let metadata = fs::metadata(path)?;
    if !metadata.file_type().is_fifo() {
        return read_file();
    }
    let id = (metadata.dev(), metadata.ino());
    let pipe = PIPES.lock().unwrap_or_else(PoisonError::into_inner).entry(id).or_default().clone();
    let mut text = pipe.lock().unwrap_or_else(PoisonError::into_inner);
    match &*text {
        Some(text) => Ok(text.clone()),
        None => Ok(text.insert(read_file()?).clone()),
    }
}

/// Like [`read`], for a stream such as standard input.
pub fn read_from(source: impl Read, mib_max: u32) -> Result<String, ReadError> {
    Ok(normalize(&decode(&bytes_from(source, mib_max)?)?))
}

/// Reads a file of at most `mib_max` MiB, without decoding it.
pub fn read_bytes(path: &Path, mib_max: u32) -> Result<Vec<u8>, ReadError> {
    bytes_from(File::open(path)?, mib_max)
}

fn bytes_from(source: impl Read, mib_max: u32) -> Result<Vec<u8>, ReadError> {
    let (bytes_max, mut bytes) = (u64::from(mib_max) << 20, Vec::new());
    if source.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max {
        return Err(ReadError::TooLarge(mib_max));
    }
    Ok(bytes)
}

/// Converts line endings to line feeds, and removes the byte order marks that concatenating files
/// leaves at the start of lines.
///
/// A lone carriage return ends a line only in a text without line feeds. Elsewhere it is data.
pub fn normalize(text: &str) -> String {
    let ending = if text.contains('\n') { "\r\n" } else { "\r" };
    let text = text.replace(ending, "\n");
    text.split_inclusive('\n').map(|line| line.trim_start_matches(BYTE_ORDER_MARK)).collect()
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, as `>` writes it in Windows PowerShell.
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    match (bytes, Encoding::for_bom(bytes)) {
        ([0xFF, 0xFE, 0, 0, ..] | [0, 0, 0xFE, 0xFF, ..], _) => Err(TextError::Utf32),
        (_, Some((encoding, mark_bytes))) if encoding == UTF_8 => decode_utf8(&bytes[mark_bytes..]),
        (_, Some((utf16, mark_bytes))) => {
            let text =
                utf16.decode_without_bom_handling_and_without_replacement(&bytes[mark_bytes..]);
            text.map(String::from).ok_or(TextError::NotUtf16)
        }
        // UTF-16 in an alphabetic script is often valid UTF-8, in which every other byte is a
        // control character. Later zero bytes prove nothing: they separate the words in `/proc`.
        ([first, second, ..], None) if *first.min(second) < b'\t' => Err(TextError::UnmarkedUtf16),
        (_, None) => decode_utf8(bytes),
    }
}

/// Escapes control characters and invisible characters for an error message, where a carriage
/// return would overwrite the line and a no-break space would look correct.
pub fn visible(value: &str) -> String {
    let is_hidden = |letter: char| {
        letter.is_control()
            || (letter.is_whitespace() && letter != ' ')
            || [BYTE_ORDER_MARK, '\u{200b}'].contains(&letter)
    };
    let shown = |letter: char| {
        if is_hidden(letter) { letter.escape_default().collect() } else { letter.to_string() }
    };
    value.chars().map(shown).collect::<Vec<String>>().concat()
}

/// Formats a count with its noun: `1 key`, `2 keys`, `2 entries`, `2 watches`.
pub fn counted<N>(count: N, noun: &str) -> String
where
    N: Copy + std::fmt::Display + PartialEq + From<u8>,
{
    if count == N::from(1) {
        return format!("1 {noun}");
    }
    match noun.strip_suffix('y').filter(|stem| !stem.ends_with(['a', 'e', 'o', 'u'])) {
        Some(stem) => format!("{count} {stem}ies"),
        None if noun.ends_with(['s', 'x']) || noun.ends_with("ch") => format!("{count} {noun}es"),
        None => format!("{count} {noun}s"),
    }
}

fn decode_utf8(bytes: &[u8]) -> Result<String, TextError> {
    let text = std::str::from_utf8(bytes).map_err(|error| {
        let (before, rest) = bytes.split_at(error.valid_up_to());
        let line = before.split(|byte| *byte == b'\n').count();
        TextError::NotUtf8 { line, byte: rest[0] }
    })?;
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::fd::AsRawFd;

    use super::*;

    const TEXT: &str = "id = 1\ndata = '/dätä'\n";

    fn utf16(order: fn(u16) -> [u8; 2]) -> Vec<u8> {
        TEXT.encode_utf16().flat_map(order).collect()
    }

    #[test]
    #[expect(clippy::big_endian_bytes, reason = "a text file may be in UTF-16BE")]
    fn all_supported_encodings_decode_to_the_same_text() {
        let (little, big) = (utf16(u16::to_le_bytes), utf16(u16::to_be_bytes));
        let marked = |mark: &[u8], bytes: &[u8]| [mark, bytes].concat();
        for bytes in [
            TEXT.as_bytes().to_vec(),
            marked(&[0xEF, 0xBB, 0xBF], TEXT.as_bytes()),
            marked(&[0xFF, 0xFE], &little),
            marked(&[0xFE, 0xFF], &big),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(TEXT), "{bytes:x?}");
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    #[expect(clippy::big_endian_bytes, reason = "a text file may be in UTF-16BE")]
    fn utf16_without_a_byte_order_mark_is_refused_by_name() {
        for text in [TEXT, "Иван:secret\n"] {
            for order in [u16::to_le_bytes, u16::to_be_bytes] {
                let bytes: Vec<u8> = text.encode_utf16().flat_map(order).collect();
                assert_eq!(decode(&bytes), Err(TextError::UnmarkedUtf16), "{bytes:x?}");
            }
        }
        assert_eq!(decode(b"etcd\0--name\0a\0").as_deref(), Ok("etcd\0--name\0a\0"));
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
    fn every_line_ending_becomes_a_line_feed_and_other_characters_stay() {
        for saved in ["a \nb\n", "a \r\nb\r\n", "a \rb\r", "a \r\nb\n", "\u{feff}a \n\u{feff}b\n"] {
            assert_eq!(read_from(saved.as_bytes(), 1).unwrap(), "a \nb\n", "{saved:?}");
        }
        assert_eq!(normalize("a\rb\u{feff}\t\n"), "a\rb\u{feff}\t\n");
    }

    /// Regression: a command that read a file twice found a pipe empty the second time.
    #[test]
    fn pipe_has_the_same_text_at_every_read() {
        let (reader, mut writer) = io::pipe().unwrap();
        writer.write_all(TEXT.as_bytes()).unwrap();
        drop(writer);
        let path = format!("/dev/fd/{}", reader.as_raw_fd());
        for _ in 0..2 {
            assert_eq!(read(Path::new(&path), 1).unwrap(), TEXT);
        }
    }

    #[test]
    fn endless_input_and_utf32_are_rejected() {
        assert!(matches!(read_from(io::repeat(b'a'), 1), Err(ReadError::TooLarge(1))));
        assert_eq!(decode(b"\xFF\xFE\0\0a\0\0\0"), Err(TextError::Utf32));
    }

    #[test]
    fn noun_agrees_with_its_count() {
        let shown = [(1_u64, "key"), (0, "key"), (2, "entry"), (2, "watch"), (2, "address")];
        assert_eq!(
            shown.map(|(count, noun)| counted(count, noun)),
            ["1 key", "0 keys", "2 entries", "2 watches", "2 addresses"]
        );
    }

    #[test]
    fn truncated_utf16_is_rejected() {
        let mut bytes = [vec![0xFF, 0xFE], utf16(u16::to_le_bytes)].concat();
        bytes.pop();
        assert_eq!(decode(&bytes), Err(TextError::NotUtf16));
        assert_eq!(decode(&[0xFF, 0xFE, 0x00, 0xD8]), Err(TextError::NotUtf16));
    }
}
