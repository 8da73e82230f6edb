//! A message's key and headers, which a batch stores as its *metadata*.
//!
//! ```text
//! metadata := key_length + 1 (0 for no key), key, (length, name, length, value)*
//! ```
//!
//! The numbers are varints, as in a [batch](super). A message with neither a key nor a header
//! has no metadata.

use bytes::Bytes;

use super::{BatchError, METADATA_MARKER, put_number, read_number, read_value};

/// A message that can be appended: plain bytes, a [`NewMessage`], or a message that was read.
pub trait AsMessage {
    /// Returns the message's value.
    fn value(&self) -> &[u8];

    /// Returns the encoded key and headers, or nothing if the message has neither.
    fn metadata(&self) -> &[u8];
}

/// A message to append, with an optional key and headers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[must_use]
pub struct NewMessage {
    value: Bytes,
    metadata: Vec<u8>,
}

/// The key and the headers of a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Metadata<'a> {
    key: Option<&'a [u8]>,
    /// The encoded headers, which are valid.
    headers: &'a [u8],
}

impl<T: AsRef<[u8]> + ?Sized> AsMessage for T {
    #[inline]
    fn value(&self) -> &[u8] {
        self.as_ref()
    }

    #[inline]
    fn metadata(&self) -> &[u8] {
        &[]
    }
}

impl NewMessage {
    /// Creates a message without a key or headers.
    pub fn new(value: impl Into<Bytes>) -> NewMessage {
        NewMessage { value: value.into(), metadata: Vec::new() }
    }

    /// Sets the key. An empty key differs from none.
    pub fn key(self, key: impl AsRef<[u8]>) -> NewMessage {
        let headers = Metadata::open(&self.metadata).map_or(&[][..], |it| it.headers);
        let mut metadata = Vec::new();
        put_number(&mut metadata, key.as_ref().len() as u64 + 1);
        metadata.extend_from_slice(key.as_ref());
        metadata.extend_from_slice(headers);
        NewMessage { metadata, ..self }
    }

    /// Adds a header after the others. Names may repeat.
    pub fn header(mut self, name: impl AsRef<str>, value: impl AsRef<[u8]>) -> NewMessage {
        if self.metadata.is_empty() {
            self.metadata.push(0);
        }
        for part in [name.as_ref().as_bytes(), value.as_ref()] {
            put_number(&mut self.metadata, part.len() as u64);
            self.metadata.extend_from_slice(part);
        }
        self
    }
}

impl AsMessage for NewMessage {
    fn value(&self) -> &[u8] {
        &self.value
    }

    fn metadata(&self) -> &[u8] {
        &self.metadata
    }
}

impl AsMessage for &NewMessage {
    fn value(&self) -> &[u8] {
        &self.value
    }

    fn metadata(&self) -> &[u8] {
        &self.metadata
    }
}

impl<'a> Metadata<'a> {
    /// Validates encoded metadata. Empty bytes have no key and no headers.
    pub fn open(bytes: &'a [u8]) -> Result<Metadata<'a>, BatchError> {
        if bytes.is_empty() {
            return Ok(Metadata::default());
        }
        let mut offset = 0;
        let length = read_number(bytes, &mut offset)?.checked_sub(1);
        let key_bytes = usize::try_from(length.unwrap_or(0)).unwrap_or(usize::MAX);
        let parts = bytes.get(offset..).and_then(|rest| rest.split_at_checked(key_bytes));
        let (key, headers) = parts.ok_or(BatchError::Metadata)?;
        offset = 0;
        while offset < headers.len() {
            read_header(headers, &mut offset).ok_or(BatchError::Metadata)?;
        }
        Ok(Metadata { key: length.map(|_| key), headers })
    }

    /// Returns the key, if the message has one.
    pub fn key(self) -> Option<&'a [u8]> {
        self.key
    }

    /// Iterates over the names and values of the headers, in order.
    pub fn headers(self) -> impl Iterator<Item = (&'a str, &'a [u8])> {
        let mut offset = 0;
        std::iter::from_fn(move || read_header(self.headers, &mut offset))
    }
}

/// Returns the size of a message that counts toward the limits: its value, its key and its headers.
#[inline]
pub fn message_bytes(message: &(impl AsMessage + ?Sized)) -> usize {
    let metadata = message.metadata().len();
    let framing = metadata.checked_ilog2().map(|log| METADATA_MARKER.len() + log as usize / 7 + 1);
    message.value().len() + metadata + framing.unwrap_or(0)
}

fn read_header<'a>(bytes: &'a [u8], offset: &mut usize) -> Option<(&'a str, &'a [u8])> {
    let mut part = || bytes.get(read_value(bytes, offset).ok()?);
    Some((str::from_utf8(part()?).ok()?, part()?))
}
