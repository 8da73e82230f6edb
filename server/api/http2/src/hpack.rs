//! HPACK header compression (RFC 7541), for servers and clients.
//!
//! An encoder and the peer's decoder share a dynamic table, so every encoded block must be sent,
//! and every received block decoded, in order. Neither side checks what a field means.

mod decoder;
mod encoder;
mod error;
mod huffman;
mod table;

pub use decoder::Decoder;
pub use encoder::{Encoder, Field};
pub use error::Error;
pub use table::{TABLE_BYTES_MAX, field_bytes};
