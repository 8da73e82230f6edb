//! A message as a reader returns it.

use bytes::Bytes;
use protocol::{AsMessage, Metadata, PackedMessage};

/// A message of a log. Appending it to a log copies its value, its key and its headers.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Message {
    /// The position that the cluster has assigned.
    pub position: u64,
    /// When the cluster stored the message, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The appended bytes. They share the memory of their page, about 1 MiB, so copy a value that
    /// you keep for long.
    pub value: Bytes,
    details: Option<Box<Details>>,
}

/// The parts that a plain message of a single log lacks.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Details {
    log: Option<Bytes>,
    /// The encoded key and headers.
    metadata: Bytes,
}

impl Message {
    /// Takes a message out of `batch`. Only the reader of a prefix passes a `log`.
    #[inline]
    pub(super) fn new(packed: PackedMessage, batch: &Bytes, log: Option<&Bytes>) -> Message {
        let PackedMessage { position, time_ms, value, metadata } = packed;
        let details = (log.is_some() || !metadata.is_empty())
            .then(|| Box::new(Details { log: log.cloned(), metadata: batch.slice(metadata) }));
        Message { position, time_ms, value: batch.slice(value), details }
    }

    /// Returns the key, if the message has one. It may be empty.
    #[inline]
    pub fn key(&self) -> Option<&[u8]> {
        self.decoded()?.key()
    }

    /// Iterates over the names and values of the headers, in the order in which they were added.
    #[inline]
    pub fn headers(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.decoded().into_iter().flat_map(Metadata::headers)
    }

    /// Returns the name of the message's log if it was read through a [`LogPrefix`](crate::LogPrefix).
    #[inline]
    pub fn log(&self) -> Option<&Bytes> {
        self.details.as_ref()?.log.as_ref()
    }

    #[inline]
    fn decoded(&self) -> Option<Metadata<'_>> {
        Metadata::open(&self.details.as_ref()?.metadata).ok()
    }
}

impl AsMessage for Message {
    #[inline]
    fn value(&self) -> &[u8] {
        &self.value
    }

    #[inline]
    fn metadata(&self) -> &[u8] {
        self.details.as_ref().map_or(&[], |details| &details.metadata)
    }
}

impl AsMessage for &Message {
    #[inline]
    fn value(&self) -> &[u8] {
        Message::value(self)
    }

    #[inline]
    fn metadata(&self) -> &[u8] {
        Message::metadata(self)
    }
}
