//! Tests of the HTTP/2 state machine. A comment such as "Section 6.1" names the requirement in
//! RFC 9113, or in RFC 7541 for `hpack`.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod bounds;
mod corpus;
mod differential;
mod flow_control;
mod frames;
mod hpack;
mod messages;
mod output;
mod peer;
mod streams;
