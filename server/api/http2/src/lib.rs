//! The server side of HTTP/2 (RFC 9113) and HPACK (RFC 7541), as a state machine without I/O.
//!
//! The caller passes received bytes to [`Connection::next_event`], answers through the `send_`
//! methods, and writes [`Connection::output`] to the socket. A batch of requests thus takes one
//! read and one write, and no allocation once the buffers have grown.
//!
//! The crate reads no clock and does not know gRPC. The caller owns timeouts, and keeps the data
//! that a send window has no room for. [`frame`] and [`hpack`] serve clients too.

mod connection;
mod error;
mod event;
pub mod frame;
#[cfg(feature = "simulated")]
pub mod fuzzing;
mod headers;
pub mod hpack;
mod limits;
mod output;
mod streams;
mod window;

pub use connection::Connection;
pub use error::{Error, ErrorCode, Violation};
pub use event::{Event, GrownWindow};
pub use frame::PREFACE;
pub use headers::Headers;
pub use hpack::Field;
pub use limits::Limits;
pub use output::Output;
pub use streams::StreamId;
