//! The `log` commands, which measure logs through the public client library.
//!
//! [`produce`] writes numbered messages, [`read`] verifies them, and [`tail`] measures the latency
//! from a producer to a reader.

use clap::Subcommand;

pub mod common;
mod message;
pub mod produce;
pub mod read;
pub mod tail;

/// The examples in the command's help.
pub const HELP: &str = "\
Examples:
  holdfast-bench log produce --messages 1000000000 --message-bytes 16
  holdfast-bench log read --messages 1000000000 --message-bytes 16
      write a billion messages with one send each, then verify their count, order and content
  holdfast-bench log produce --logs 2 --appends 1024
  holdfast-bench log read --logs 2 --unordered
      the same with batches of one message
  holdfast-bench log tail --rate 1000";

/// A subcommand of `log`.
#[derive(Debug, Subcommand)]
pub enum LogCommand {
    /// Write numbered messages, with one call per message
    Produce(produce::ProduceOptions),
    /// Read the messages that `produce` wrote, and verify their count, order and content
    ///
    /// Exits with 0 if the logs are intact, otherwise with 1.
    Read(read::ReadOptions),
    /// Measure the latency from a send to a reader of the tail, at a fixed rate
    ///
    /// Exits with 1 unless the reader receives each message once and in order.
    Tail(tail::TailOptions),
}
