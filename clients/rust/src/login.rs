//! Reads passwords and tokens from files. The secrets can be rotated while the client runs.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use protocol::Login;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// The most bytes that are read for a password.
pub const SECRET_BYTES_MAX: u64 = 2_048;
/// More than fits in a handshake, so that a node refuses an oversized token with a clear error.
const TOKEN_BYTES_MAX: u64 = 32 << 10;
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Reads a password or token from the first line of a file. See [`secret_of`] for the encodings.
///
/// Fails if the file cannot be read, or if the line is empty or has an unsupported encoding.
pub fn secret_in(file: &Path) -> io::Result<String> {
    // Read one byte at a time, because the file may be a pipe whose remaining lines are meant for
    // another reader.
    secret_of(BufReader::with_capacity(1, File::open(file)?))
}

/// Reads a password or token from the first line of `source`, and consumes nothing after it.
///
/// The line is UTF-8, or UTF-16 with a byte order mark, as Windows PowerShell writes it.
/// At most 2,048 bytes are read; [`token_of`] reads longer tokens.
pub fn secret_of(source: impl BufRead) -> io::Result<String> {
    first_line(source.take(SECRET_BYTES_MAX))
}

/// Like [`secret_of`], for a token of any size that a node accepts. Trims surrounding whitespace,
/// which can be part of a password, but not of a token.
pub fn token_of(source: impl BufRead) -> io::Result<String> {
    Ok(first_line(source.take(TOKEN_BYTES_MAX))?.trim().to_owned())
}

fn first_line(mut source: impl BufRead) -> io::Result<String> {
    let mut bytes = Vec::new();
    source.read_until(b'\n', &mut bytes)?;
    let line = match bytes[..] {
        [0xFF, 0xFE, ..] => String::from_utf16le(&finish_line(bytes, source, *b"\n\0")?).ok(),
        [0xFE, 0xFF, ..] => String::from_utf16be(&finish_line(bytes, source, *b"\0\n")?).ok(),
        // A UTF-8 mark settles the encoding, so that a password may contain zero bytes.
        [0xEF, 0xBB, 0xBF, ..] => String::from_utf8(bytes).ok(),
        // In a script such as Cyrillic, every other byte is a control character instead of zero.
        _ if bytes.contains(&0) || bytes.iter().take(2).any(|byte| *byte < b'\t') => {
            return Err(wrong_encoding("looks like UTF-16 without a byte order mark"));
        }
        _ => String::from_utf8(bytes).ok(),
    };
    // The mark of UTF-32LE is that of UTF-16LE, followed by a zero code unit.
    let line = (line.filter(|line| !line.starts_with("\u{feff}\0")))
        .ok_or_else(|| wrong_encoding("is neither UTF-8 nor UTF-16"))?;
    let secret = line.trim_end_matches(['\r', '\n']).trim_start_matches('\u{feff}');
    if secret.is_empty() {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "its first line is empty"));
    }
    Ok(secret.to_owned())
}

/// Reads the rest of a UTF-16 line from `source`. `bytes` holds the input up to the first 0x0A
/// byte. That byte is only half of a code unit, so it need not be the line feed.
fn finish_line(
    mut bytes: Vec<u8>,
    mut source: impl Read,
    line_feed: [u8; 2],
) -> io::Result<Vec<u8>> {
    let is_complete = |bytes: &[u8]| bytes.len().is_multiple_of(2) && bytes.ends_with(&line_feed);
    while !is_complete(&bytes) && source.by_ref().take(1).read_to_end(&mut bytes)? > 0 {}
    Ok(bytes)
}

/// Returns the error for an unsupported encoding. The message does not quote the file's content,
/// which is a secret.
fn wrong_encoding(problem: &str) -> io::Error {
    let message = format!("its first line {problem}; save the file as UTF-8");
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// Credentials, with the file from which the client reloads their password or token.
#[derive(Clone, Debug)]
pub(crate) struct ReloadableLogin {
    pub(crate) login: Login,
    pub(crate) file: PathBuf,
}

impl ReloadableLogin {
    /// Returns the credentials with the file's current secret, or `None` if the file cannot be read
    /// in time.
    pub(crate) async fn read(self) -> Option<Login> {
        let ReloadableLogin { login, file } = self;
        // Read on a blocking thread with a timeout, so that a hung disk cannot block the runtime or
        // the login. Reread only regular files, because a pipe yields its secret only once.
        let reloaded = spawn_blocking(move || {
            let source = BufReader::new(file.is_file().then(|| File::open(&file))?.ok()?);
            Some(match login {
                Login::Password { user, .. } => {
                    Login::Password { user, password: secret_of(source).ok()? }
                }
                Login::Token(_) => Login::Token(token_of(source).ok()?),
            })
        });
        timeout(READ_TIMEOUT, reloaded).await.ok()?.ok()?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: UTF-16 was rejected if it had a byte order mark.
    #[test]
    #[expect(clippy::big_endian_bytes, reason = "a text file may be in UTF-16BE")]
    fn secret_is_the_same_in_every_encoding_and_the_next_line_is_not_consumed() {
        let encodings: [fn(&str) -> Vec<u8>; 3] = [
            |text| text.as_bytes().to_vec(),
            |text| text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            |text| text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        ];
        // The characters U+010A and U+0A05 contain the line feed byte 0x0A in UTF-16, and must not
        // end the line.
        let secret = "s\u{10a}\u{a05}\u{100} \u{1f511} ";
        for (index, encode) in encodings.into_iter().enumerate() {
            // Only UTF-8 may lack the mark.
            for mark in ["", "\u{feff}"].into_iter().skip(index.min(1)) {
                for (end, rest) in [("", ""), ("\n", "next\n"), ("\r\n", "next")] {
                    let bytes = encode(&[mark, secret, end, rest].concat());
                    let mut source = &bytes[..];
                    assert_eq!(secret_of(&mut source).unwrap(), secret, "{bytes:x?}");
                    assert_eq!(source, encode(rest));
                }
            }
        }
    }

    #[test]
    fn code_page_truncated_utf16_and_utf32_are_rejected() {
        for bytes in [&b"s\xE4me\n"[..], b"\xFF\xFEa\0b", b"\xFF\xFE\0\0a\0\0\0"] {
            let error = secret_of(bytes).unwrap_err().to_string();
            assert!(error.contains("save the file as UTF-8"), "{error}");
        }
    }

    /// Regression: UTF-16 without a byte order mark was read with its zero bytes.
    #[test]
    fn utf16_without_a_byte_order_mark_is_rejected_with_the_cause() {
        for bytes in [b"a\0b\0\n\0", b"\0a\0b\0\n", b"\x3f\x04\x30\x04\n\0"] {
            let error = secret_of(&bytes[..]).unwrap_err().to_string();
            assert!(error.contains("UTF-16 without a byte order mark"), "{error}");
        }
    }

    /// A stored password may contain the zero bytes of a UTF-16 file.
    #[test]
    fn utf8_byte_order_mark_allows_zero_bytes() {
        assert_eq!(secret_of(&b"\xEF\xBB\xBFa\0b\0\n\0"[..]).unwrap(), "a\0b\0");
    }

    /// Regression: a trailing space made a reloaded token invalid.
    #[tokio::test]
    async fn reloaded_token_is_trimmed() {
        let file = std::env::temp_dir().join(format!("holdfast-token-{}", std::process::id()));
        std::fs::write(&file, " abc \t\n").unwrap();
        let reloadable = ReloadableLogin { login: Login::Token(String::new()), file };
        // Try the read up to 60 times, because it can time out on a loaded machine.
        let mut login = None;
        for _ in 0..60 {
            login = reloadable.clone().read().await;
            if login.is_some() {
                break;
            }
        }
        std::fs::remove_file(reloadable.file).unwrap();
        assert!(matches!(login, Some(Login::Token(token)) if token == "abc"));
    }
}
