//! The client commands of `holdfast`, one per file. The crate also holds their shared code for
//! connections, output and error handling.
//!
//! These commands reach a cluster only through the client library. No server crate imports them.

pub mod access;
pub mod cert;
pub mod compact;
pub mod completions;
pub mod connect;
pub mod count;
pub mod date;
pub mod del;
mod delivery;
pub mod elect;
mod escape;
mod events;
pub mod exec;
pub mod get;
pub mod history;
mod hold;
mod leases;
mod lines;
pub mod lock;
pub mod locks;
pub mod log;
pub mod outcome;
pub mod output;
mod printer;
pub mod put;
pub mod quota;
pub mod range;
pub mod secret;
pub mod session;
pub mod signals;
pub mod status;
pub mod steps;
pub mod table;
pub mod tail;
mod terminal;
pub mod timing;
pub mod top;
pub mod tree;
pub mod txn;
pub mod watch;
mod write_session;
pub mod znodes;

pub use support::shell;
