//! The encryption envelope: a header, followed by chunks that are sealed with AES-256-GCM. The
//! section "Encryption" of `docs/internals/backup-format.md` specifies the layout.
//!
//! Every object has its own key, derived from a random salt, so a nonce only has to be unique
//! within one object. The reader returns no byte of a chunk before it has authenticated the chunk,
//! and reports the end of the data only after it has authenticated the last chunk.

use std::io::{self, ErrorKind, Read, Write};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use support::keys::{Key, KeyId, Keys};
use support::random::random;

const MAGIC: [u8; 8] = *b"hfcipher";
const VERSION: u32 = 1;
const SALT_BYTES: usize = 32;
/// The size of the plaintext of every chunk but the last, which is shorter.
const CHUNK_BYTES: usize = 64 << 10;
const TAG_BYTES: usize = 16;
const OBJECT_KEY_LABEL: &[u8] = b"holdfast backup object key";

/// Why an object cannot be decrypted.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages document the variants and their fields")]
pub enum EnvelopeError {
    #[error("the data is encrypted with key {id}, but no key file was given")]
    NoKey { id: KeyId },
    #[error("wrong key: the data is encrypted with key {id}, which is not in the key file")]
    UnknownKey { id: KeyId },
    #[error("the data is not encrypted, but a key file was given")]
    NotEncrypted,
    #[error("the encryption format has version {found}, but this release reads only {VERSION}")]
    Version { found: u32 },
    #[error("the object was renamed or swapped: it was encrypted under the name `{}`", found.escape_debug())]
    WrongName { found: String },
    #[error("the encrypted data is truncated: it ends after {bytes} bytes")]
    Truncated { bytes: u64 },
    #[error("the encrypted data is corrupt: its header fails its checksum")]
    CorruptHeader,
    #[error("the encrypted data is truncated or altered: the chunk at byte {at} is not authentic")]
    CorruptChunk { at: u64 },
}

/// Encrypts a stream. Without keys, it passes the bytes through.
pub struct Encryptor<W> {
    to: W,
    cipher: Option<Cipher>,
    /// The plaintext of the next chunk.
    chunk: Vec<u8>,
    /// Set after a failed write, which leaves the output incomplete.
    has_failed: bool,
}

/// Decrypts a stream. Without keys, it passes plain data through and rejects encrypted data.
pub struct Decryptor<R> {
    from: R,
    cipher: Option<Cipher>,
    /// The number of stored bytes read so far.
    at: u64,
    /// Plaintext, of which the first `returned` bytes have been returned.
    chunk: Vec<u8>,
    returned: usize,
    phase: Phase,
}

#[derive(Clone, Copy)]
enum Phase {
    Reading,
    Ended,
    Failed,
}

/// The key of one object, and the position in it.
struct Cipher {
    key: LessSafeKey,
    /// The encoded header, which is the associated data of every chunk.
    header: Vec<u8>,
    chunks: u64,
}

impl EnvelopeError {
    /// Returns the cause of an error from a [`Decryptor`].
    pub fn find(error: &io::Error) -> Option<&EnvelopeError> {
        error.get_ref()?.downcast_ref()
    }

    /// Returns true if the data is at fault, and false if another key or release can read it.
    pub fn is_damage(&self) -> bool {
        !matches!(self, Self::NoKey { .. } | Self::UnknownKey { .. } | Self::Version { .. })
    }

    /// Returns advice for the user.
    pub fn hint(&self) -> Option<&'static str> {
        match self {
            Self::NoKey { .. } => Some("pass the key file with --key-file"),
            Self::UnknownKey { .. } => {
                Some("add that key to the key file; after a rotation, the file needs the old keys")
            }
            Self::NotEncrypted => Some(
                "with a key, unencrypted data is rejected because it cannot be authenticated; if \
                 you trust it, read it without --key-file and HOLDFAST_BACKUP_KEY_FILE",
            ),
            Self::Version { .. } => Some("use the holdfast release that wrote the backup"),
            Self::WrongName { .. } => {
                Some("pass the URL that `backup follow` wrote to, and keep the names below it")
            }
            Self::Truncated { .. } | Self::CorruptHeader | Self::CorruptChunk { .. } => {
                Some("use another copy of this backup, or an older backup")
            }
        }
    }
}

impl From<EnvelopeError> for io::Error {
    fn from(error: EnvelopeError) -> io::Error {
        io::Error::new(ErrorKind::InvalidData, error)
    }
}

impl<W: Write> Encryptor<W> {
    /// Starts a stream that is encrypted with the first of `keys` and bound to `name`.
    pub fn new(to: W, keys: Option<&Keys>, name: &str) -> io::Result<Encryptor<W>> {
        match keys {
            Some(keys) => Encryptor::with_salt(to, keys.first(), name, &random()?),
            None => Ok(Encryptor { to, cipher: None, chunk: Vec::new(), has_failed: false }),
        }
    }

    /// Returns the underlying writer. Writing to it corrupts the stream.
    pub fn get_mut(&mut self) -> &mut W {
        &mut self.to
    }

    /// Writes the last chunk, without which the stream is truncated, and returns the writer.
    pub fn finish(mut self) -> io::Result<W> {
        self.require_intact()?;
        self.write_chunk()?;
        self.to.flush()?;
        Ok(self.to)
    }

    fn with_salt(mut to: W, key: &Key, name: &str, salt: &[u8; SALT_BYTES]) -> io::Result<Self> {
        let name_bytes = u16::try_from(name.len()).map_err(|_| ErrorKind::InvalidFilename)?;
        let (version, name_bytes) = (VERSION.to_le_bytes(), name_bytes.to_le_bytes());
        let mut header =
            [&MAGIC[..], &version, &key.id.0, salt, &name_bytes, name.as_bytes()].concat();
        header.extend(crc32fast::hash(&header).to_le_bytes());
        to.write_all(&header)?;
        let cipher = Some(Cipher::new(key, salt, header));
        Ok(Encryptor { to, cipher, chunk: Vec::new(), has_failed: false })
    }

    fn require_intact(&self) -> io::Result<()> {
        if self.has_failed { Err(io::Error::other("an earlier write failed")) } else { Ok(()) }
    }

    fn write_some(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.cipher.is_none() {
            return self.to.write_all(bytes).map(|()| bytes.len());
        }
        let taken = bytes.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..taken]);
        if self.chunk.len() == CHUNK_BYTES {
            self.write_chunk()?;
        }
        Ok(taken)
    }

    fn write_chunk(&mut self) -> io::Result<()> {
        let Some(cipher) = &mut self.cipher else { return Ok(()) };
        cipher.seal(&mut self.chunk);
        self.to.write_all(&self.chunk)?;
        self.chunk.clear();
        Ok(())
    }
}

impl<W: Write> Write for Encryptor<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.require_intact()?;
        self.write_some(bytes).inspect_err(|_| self.has_failed = true)
    }

    /// Flushes the complete chunks. Only [`Encryptor::finish`] writes a partial chunk.
    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

impl<R: Read> Decryptor<R> {
    /// Reads the header and selects the key. If `name` is given, an encrypted stream must be bound
    /// to it.
    pub fn new(from: R, keys: Option<&Keys>, name: Option<&str>) -> io::Result<Decryptor<R>> {
        let (chunk, phase) = (Vec::new(), Phase::Reading);
        let mut reader = Decryptor { from, cipher: None, at: 0, chunk, returned: 0, phase };
        reader.read_up_to(MAGIC.len())?;
        if reader.chunk == MAGIC {
            reader.cipher = Some(reader.read_header(keys, name)?);
        } else if keys.is_some() && MAGIC.starts_with(&reader.chunk) {
            return Err(EnvelopeError::Truncated { bytes: reader.at }.into());
        } else if keys.is_some() {
            return Err(EnvelopeError::NotEncrypted.into());
        }
        Ok(reader)
    }

    /// Reads the header after its magic number.
    fn read_header(&mut self, keys: Option<&Keys>, name: Option<&str>) -> io::Result<Cipher> {
        let version = u32::from_le_bytes(self.field()?);
        let (id, salt) = (KeyId(self.field()?), self.field()?);
        let name_bytes = u16::from_le_bytes(self.field()?);
        let found = self.take_exactly(name_bytes.into())?.to_vec();
        if crc32fast::hash(&self.chunk) != u32::from_le_bytes(self.field()?) {
            return Err(EnvelopeError::CorruptHeader.into());
        }
        if version != VERSION {
            return Err(EnvelopeError::Version { found: version }.into());
        }
        let keys = keys.ok_or(EnvelopeError::NoKey { id })?;
        let key = keys.find(id).ok_or(EnvelopeError::UnknownKey { id })?;
        if name.is_some_and(|name| name.as_bytes() != found) {
            let found = String::from_utf8_lossy(&found).into_owned();
            return Err(EnvelopeError::WrongName { found }.into());
        }
        Ok(Cipher::new(key, &salt, std::mem::take(&mut self.chunk)))
    }

    /// Replaces `chunk` with the plaintext of the next chunk, and returns the next phase.
    fn read_chunk(&mut self) -> io::Result<Phase> {
        let at = self.at;
        self.chunk.clear();
        self.returned = 0;
        if self.read_up_to(CHUNK_BYTES + TAG_BYTES)? < TAG_BYTES {
            return Err(EnvelopeError::Truncated { bytes: self.at }.into());
        }
        let cipher = self.cipher.as_mut().expect("only an encrypted stream has chunks");
        cipher.open(&mut self.chunk).ok_or(EnvelopeError::CorruptChunk { at })?;
        Ok(if self.chunk.len() < CHUNK_BYTES { Phase::Ended } else { Phase::Reading })
    }

    fn field<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        Ok(self.take_exactly(N)?.try_into().expect("the slice has N bytes"))
    }

    /// Appends `bytes` stored bytes to `chunk`, and returns them.
    fn take_exactly(&mut self, bytes: usize) -> io::Result<&[u8]> {
        if self.read_up_to(bytes)? < bytes {
            return Err(EnvelopeError::Truncated { bytes: self.at }.into());
        }
        Ok(&self.chunk[self.chunk.len() - bytes..])
    }

    /// Appends up to `bytes` stored bytes to `chunk`, fewer only at the end of the stream.
    fn read_up_to(&mut self, bytes: usize) -> io::Result<usize> {
        let read = self.from.by_ref().take(bytes as u64).read_to_end(&mut self.chunk)?;
        self.at += read as u64;
        Ok(read)
    }
}

impl<R: Read> Read for Decryptor<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.returned == self.chunk.len() {
            match self.phase {
                Phase::Reading if self.cipher.is_none() => return self.from.read(buffer),
                Phase::Reading => {
                    self.phase = Phase::Failed;
                    self.phase = self.read_chunk().inspect_err(|_| self.chunk.clear())?;
                }
                Phase::Ended => return Ok(0),
                Phase::Failed => return Err(io::Error::other("an earlier read failed")),
            }
        }
        let read = (&self.chunk[self.returned..]).read(buffer)?;
        self.returned += read;
        Ok(read)
    }
}

impl Cipher {
    fn new(key: &Key, salt: &[u8; SALT_BYTES], header: Vec<u8>) -> Cipher {
        let extracted = key.extract(salt);
        let expanded = extracted.expand(&[OBJECT_KEY_LABEL], &AES_256_GCM);
        let key = UnboundKey::from(expanded.expect("HKDF can derive 32 bytes"));
        Cipher { key: LessSafeKey::new(key), header, chunks: 0 }
    }

    /// Encrypts the next chunk in place, and appends its tag.
    fn seal(&mut self, chunk: &mut Vec<u8>) {
        let nonce = self.next_nonce(chunk.len());
        let sealed = self.key.seal_in_place_append_tag(nonce, Aad::from(&self.header), chunk);
        sealed.expect("a chunk is within the size limit of GCM");
    }

    /// Decrypts the next chunk in place, and removes its tag. Returns `None` if it is not authentic.
    fn open(&mut self, chunk: &mut Vec<u8>) -> Option<()> {
        let bytes = chunk.len().checked_sub(TAG_BYTES)?;
        let nonce = self.next_nonce(bytes);
        self.key.open_in_place(nonce, Aad::from(&self.header), chunk).ok()?;
        chunk.truncate(bytes);
        Some(())
    }

    fn next_nonce(&mut self, plaintext_bytes: usize) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[..8].copy_from_slice(&self.chunks.to_le_bytes());
        nonce[NONCE_LEN - 1] = u8::from(plaintext_bytes < CHUNK_BYTES);
        self.chunks += 1;
        Nonce::assume_unique_for_key(nonce)
    }
}

#[cfg(any(test, feature = "simulated"))]
pub(crate) mod fuzzing;
#[cfg(test)]
mod tests;
