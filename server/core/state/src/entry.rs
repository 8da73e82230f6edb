//! The encoding of a log entry: a header with the leader's time, followed by the commands.
//!
//! Every command starts at a multiple of 16 bytes and contains the lengths of its key and value and
//! the checksum of its value. The encoding is canonical: the decoder rejects nonzero reserved bytes
//! and padding. `docs/internals/state-format.md` specifies the layout.
//!
//! An entry that raises the feature level consists of the header only.
#![deny(clippy::indexing_slicing)]

use crate::command::COMMAND_ALIGN_BYTES;

mod builder;
mod decoded;
mod error;
mod layout;
mod reader;
mod work;

pub use builder::{EntryBuilder, encode_raise};
pub(crate) use decoded::peek_command;
pub use decoded::{DecodedCommand, NewItem, open_command};
pub use error::EntryError;
pub use layout::{encode_command, encode_command_ref, encode_transaction, set_principal, user_of};
pub use reader::{Compaction, EntryReader, time_of};
pub use work::CommandWork;

/// The only entry format version that this release writes and reads.
pub const ENTRY_VERSION: u16 = 1;
/// The size of the entry header, which precedes the first command.
pub const ENTRY_HEADER_BYTES: usize = 16;
/// The size of the command header, which precedes the key.
pub const COMMAND_HEADER_BYTES: usize = 48;

const _: () = assert!(ENTRY_HEADER_BYTES.is_multiple_of(COMMAND_ALIGN_BYTES));
const _: () = assert!(COMMAND_HEADER_BYTES.is_multiple_of(COMMAND_ALIGN_BYTES));
