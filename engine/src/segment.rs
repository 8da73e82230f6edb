//! Slots, segments and frames: the on-disk storage shared by the log and the values.
//!
//! ```text
//! term      meaning                                            modules
//! slot      a preallocated, reused file of fixed name and size slots, pins, zero_fill,
//!                                                              surplus, returning,
//!                                                              first_slot
//! segment   one use of a slot: a header and frames             header, reader
//! frame     one durable write: a header and records            frame, row, run, writer, recent
//! ```
//!
//! This layer knows records, but not their meaning for the log.

pub(crate) mod chunk;
pub(crate) mod commit_mark;
pub(crate) mod first_slot;
pub(crate) mod frame;
pub(crate) mod header;
pub(crate) mod kind;
pub(crate) mod open_frame;
pub(crate) mod pins;
pub(crate) mod read_buffer;
pub(crate) mod reader;
pub(crate) mod recent;
mod returning;
pub(crate) mod row;
pub(crate) mod run;
pub(crate) mod scan;
pub(crate) mod slots;
pub(crate) mod start_mark;
mod surplus;
pub(crate) mod walk;
pub(crate) mod writer;
mod zero_fill;
