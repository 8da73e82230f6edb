//! Temporary files for data that may not fit in memory.
//!
//! A scratch file has no name, so it disappears with the process. If backups are encrypted, scratch
//! files are encrypted too, with a key that is never stored.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, IntoInnerError, Read, Seek, Write};
use std::path::PathBuf;

use bytes::{Buf, BufMut};
use ctl::outcome::Failure;
use objects::{Decryptor, Encryptor, Keys};

use crate::source::Source;

const BUFFER_BYTES: usize = 64 << 10;
/// The size of the fields before an entry's key: its number, and the lengths of its key and value.
const ENTRY_HEADER_BYTES: usize = 16;

/// The place where scratch files are created.
#[derive(Clone)]
pub(crate) struct Scratch {
    dir: PathBuf,
    keys: Option<Keys>,
}

/// A scratch file that is being written.
pub(crate) struct ScratchWriter {
    to: BufWriter<Encryptor<File>>,
    keys: Option<Keys>,
    entries: u64,
}

/// A complete scratch file. It can be read repeatedly, but only by one reader at a time.
pub(crate) struct ScratchFile {
    file: File,
    keys: Option<Keys>,
    entries: u64,
}

/// Reads the entries that [`ScratchWriter::push`] wrote. It reads a value only on request, so that
/// many readers need little memory.
pub(crate) struct Entries {
    from: BufReader<Decryptor<File>>,
    left: u64,
    unread_value_bytes: u64,
    pub(crate) key: Vec<u8>,
    pub(crate) number: u64,
}

impl Scratch {
    pub(crate) fn new(dir: PathBuf, is_encrypted: bool) -> Scratch {
        Scratch { dir, keys: is_encrypted.then(Keys::ephemeral) }
    }

    pub(crate) fn create(&self) -> io::Result<ScratchWriter> {
        let to = Encryptor::new(tempfile::tempfile_in(&self.dir)?, self.keys.as_ref(), "")?;
        let to = BufWriter::with_capacity(BUFFER_BYTES, to);
        Ok(ScratchWriter { to, keys: self.keys.clone(), entries: 0 })
    }

    /// Describes an I/O error of a scratch file.
    pub(crate) fn failure(&self, error: &io::Error) -> Failure {
        Failure::failed(format!("cannot use a temporary file in {}: {error}", self.dir.display()))
            .hint("set TMPDIR to a writable directory with room for twice the size of a backup")
    }
}

impl ScratchWriter {
    /// Appends an entry.
    pub(crate) fn push(&mut self, key: &[u8], number: u64, value: &[u8]) -> io::Result<()> {
        let mut header = [0; ENTRY_HEADER_BYTES];
        let mut fields = &mut header[..];
        fields.put_u64_le(number);
        for part in [key, value] {
            fields.put_u32_le(u32::try_from(part.len()).expect("a value has at most 8 MiB"));
        }
        self.entries += 1;
        [&header[..], key, value].into_iter().try_for_each(|part| self.to.write_all(part))
    }

    pub(crate) fn finish(self) -> io::Result<ScratchFile> {
        let file = self.to.into_inner().map_err(IntoInnerError::into_error)?.finish()?;
        Ok(ScratchFile { file, keys: self.keys, entries: self.entries })
    }
}

impl Write for ScratchWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.to.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

impl ScratchFile {
    /// Returns a reader of the file's bytes, from the start.
    pub(crate) fn reader(&self) -> io::Result<Decryptor<File>> {
        let mut file = self.file.try_clone()?;
        file.rewind()?;
        Decryptor::new(file, self.keys.as_ref(), None)
    }

    /// Returns the size of the file, including the overhead of encryption.
    pub(crate) fn bytes(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    /// Returns a reader that is positioned before the first entry.
    pub(crate) fn entries(&self) -> io::Result<Entries> {
        let from = BufReader::with_capacity(BUFFER_BYTES, self.reader()?);
        Ok(Entries { from, left: self.entries, unread_value_bytes: 0, key: Vec::new(), number: 0 })
    }

    /// Treats the file as a backup.
    pub(crate) fn into_source(self) -> Source {
        Source::temporary(self.file, self.keys, "the temporary copy of the backup".to_owned())
    }
}

impl Entries {
    /// Moves to the next entry. Returns `false` after the last one.
    pub(crate) fn advance(&mut self) -> io::Result<bool> {
        if self.left == 0 {
            return Ok(false);
        }
        self.left -= 1;
        if self.unread_value_bytes > 0 {
            io::copy(&mut self.from.by_ref().take(self.unread_value_bytes), &mut io::sink())?;
        }
        let mut header = [0; ENTRY_HEADER_BYTES];
        self.from.read_exact(&mut header)?;
        let mut fields = &header[..];
        self.number = fields.get_u64_le();
        self.key.resize(fields.get_u32_le() as usize, 0);
        self.unread_value_bytes = fields.get_u32_le().into();
        self.from.read_exact(&mut self.key)?;
        Ok(true)
    }

    /// Reads the value of the current entry. A second call returns an empty value.
    pub(crate) fn take_value(&mut self) -> io::Result<Vec<u8>> {
        let bytes = usize::try_from(std::mem::take(&mut self.unread_value_bytes));
        let mut value = vec![0; bytes.map_err(io::Error::other)?];
        self.from.read_exact(&mut value)?;
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encrypted_scratch_file_holds_no_plaintext() {
        for is_encrypted in [false, true] {
            let mut writer = Scratch::new(std::env::temp_dir(), is_encrypted).create().unwrap();
            writer.push(b"key", 1, b"secret").unwrap();
            let (mut file, mut bytes) = (writer.finish().unwrap().file, Vec::new());
            file.rewind().and_then(|()| file.read_to_end(&mut bytes)).unwrap();
            assert_eq!(bytes.windows(6).any(|window| window == b"secret"), !is_encrypted);
        }
    }
}
