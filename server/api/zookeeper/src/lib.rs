//! The front end for ZooKeeper's client protocol, as of ZooKeeper 3.9.
//!
//! [`Server`] owns the sockets. Everything else performs no I/O and reads no clock: a
//! [`Connection`] turns the bytes of one client into operations of the [`service`] interface, and
//! their results back into bytes.
//!
//! A connection guarantees what ZooKeeper's clients rely on:
//!
//! - Requests take effect and are answered in the order in which they were sent.
//! - A watch event precedes every reply that shows its change.
//! - If the outcome of a write is unknown, the connection closes, and no later write takes effect
//!   unless that one has.

mod auth;
mod connection;
mod counters;
mod ensemble;
#[cfg(feature = "simulated")]
pub mod fuzzing;
mod options;
mod reply;
mod request;
mod sasl;
mod server;
#[cfg(feature = "simulated")]
pub mod simulated;
mod words;

pub use self::connection::{Connection, Peer};
pub use self::counters::Counters;
pub use self::ensemble::Ensemble;
pub use self::options::{API_VERSION, Options};
pub use self::sasl::SaslUsers;
pub use self::server::Server;
