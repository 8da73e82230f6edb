//! Checkpoints: file format, writer, reader, retention and the space reserved for the next one.

pub(crate) mod bytes;
pub(crate) mod reader;
pub(crate) mod reserve;
pub(crate) mod retention;
pub(crate) mod writer;
