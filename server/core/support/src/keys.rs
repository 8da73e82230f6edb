//! Encryption keys and key files, for backups and for data directories.
//!
//! No error message and no `Debug` output contains any part of a key.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
pub use engine::Key;
pub use engine::keyring::KeyId;
use engine::keyring::{Keyring, Unlocked, WrappedKey};

use crate::random::random;
use crate::text::{self, ReadError};

const KEY_BYTES: usize = 32;

/// One or more keys. The first key encrypts, and all keys decrypt.
#[derive(Clone)]
pub struct Keys(Arc<Vec<Key>>);

/// Why the keys of a key file cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The file is missing, unreadable or malformed.
    #[error("cannot read the key file {}: {problem}", path.display())]
    File {
        /// The key file.
        path: PathBuf,
        /// What is wrong with the file.
        problem: String,
    },
    /// No file has the given name, which looks like a key and is therefore not shown.
    #[error("a key was given in place of the path of a key file")]
    KeyAsPath,
}

/// Why a text is not a valid key file.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum KeyFileError {
    /// The file has only comments and blank lines.
    #[error("the file contains no key")]
    Empty,
    /// The line with this number, starting at 1, is not a key.
    #[error("line {0} is not a key of 64 hexadecimal digits")]
    Malformed(usize),
}

impl Keys {
    /// Reads a key file. Also returns its text.
    pub fn load(path: &Path) -> Result<(Keys, String), LoadError> {
        let failed = |problem: &dyn fmt::Display| LoadError::File {
            path: path.to_owned(),
            problem: problem.to_string(),
        };
        let text = text::read(path, text::KEY_FILE_MIB_MAX).map_err(|error| match error {
            _ if Keys::parse(&path.to_string_lossy()).is_ok() => LoadError::KeyAsPath,
            // The decoder's message quotes a byte of the file, which may be part of a binary key.
            ReadError::Encoding(_) => failed(&"it is not UTF-8 text"),
            ReadError::Io(_) | ReadError::TooLarge(_) => failed(&error),
        })?;
        Ok((Keys::parse(&text).map_err(|error| failed(&error))?, text))
    }

    /// Parses a key file: one key of 64 hexadecimal digits per line. A `#` starts a comment. Blank
    /// lines, whitespace around a key and byte order marks are ignored.
    pub fn parse(text: &str) -> Result<Keys, KeyFileError> {
        let mut keys = Vec::new();
        for (index, line) in text.replace("\r\n", "\n").split(['\n', '\r']).enumerate() {
            // A file that was concatenated from several files may have a mark on any line.
            let line = line.trim_start_matches('\u{feff}');
            let digits = line.split_once('#').map_or(line, |(digits, _)| digits).trim();
            if !digits.is_empty() {
                keys.push(Key::new(parse_hex(digits).ok_or(KeyFileError::Malformed(index + 1))?));
            }
        }
        if keys.is_empty() { Err(KeyFileError::Empty) } else { Ok(Keys(keys.into())) }
    }

    /// Generates a key. Returns its ID and its line for a key file, without a line ending.
    pub fn generate() -> io::Result<(KeyId, String)> {
        let secret = random()?;
        let id = Key::new(secret).id;
        Ok((id, format!("{} # key ID {id}", HEXLOWER.encode(&secret))))
    }

    /// Returns a random key that exists only in memory, for temporary files.
    pub fn ephemeral() -> Keys {
        Keys(vec![Key::new(random().expect("the system provides random bytes"))].into())
    }

    /// Returns the IDs of the keys. The first is the ID of the key that encrypts.
    pub fn ids(&self) -> impl Iterator<Item = KeyId> {
        self.0.iter().map(|key| key.id)
    }

    /// Returns the key that encrypts.
    pub fn first(&self) -> &Key {
        &self.0[0]
    }

    /// Returns the key with the given ID.
    pub fn find(&self, id: KeyId) -> Option<&Key> {
        self.0.iter().find(|key| key.id == id)
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.ids().map(|id| id.to_string())).finish()
    }
}

impl Keyring for Keys {
    fn key_ids(&self) -> Vec<KeyId> {
        self.0.key_ids()
    }

    fn generate(&self) -> io::Result<WrappedKey> {
        self.0.generate()
    }

    fn unlock(&self, key: &WrappedKey) -> Option<Unlocked> {
        self.0.unlock(key)
    }
}

fn parse_hex(digits: &str) -> Option<[u8; KEY_BYTES]> {
    HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(text: &str) -> Result<Vec<KeyId>, KeyFileError> {
        Keys::parse(text).map(|keys| keys.ids().collect())
    }

    #[test]
    fn layout_of_a_key_file_does_not_change_its_keys() {
        let (a, b) = ("0a".repeat(32), "f1".repeat(32));
        let expected = ids(&format!("{a}\n{b}\n")).unwrap();
        assert_ne!(expected[0], expected[1]);
        for text in [
            format!("{a}\n{b}"),
            format!("\u{feff}{a}\r\n\u{feff}{b}\r\n"),
            format!("# current\r{a}\r{b}\r"),
            format!("# current\n\n  {a} \t\n{}# retired\n\n", b.to_uppercase()),
        ] {
            assert_eq!(ids(&text).unwrap(), expected, "{text:?}");
        }
    }

    #[test]
    fn malformed_line_is_reported_by_its_number() {
        let key = "0a".repeat(32);
        let signed = format!("+{}", &key[1..]);
        for line in [&key[1..], &format!("{key}0"), &signed, &"é".repeat(32), "password"] {
            assert_eq!(ids(&format!("{key}\r\n\r\n{line}")), Err(KeyFileError::Malformed(3)));
        }
        assert_eq!(ids("# nothing\n \n"), Err(KeyFileError::Empty));
    }

    #[test]
    fn generated_line_parses_to_the_reported_id() {
        let (id, line) = Keys::generate().unwrap();
        assert_eq!(ids(&line).unwrap(), [id]);
        assert_ne!(Keys::generate().unwrap().0, id);
        assert_eq!(format!("{:?}", Keys::parse(&line).unwrap()), format!("[\"{id}\"]"));
    }
}
