//! Tests of the wire format: golden bytes, framing, validation, the fuzz corpus, and agreement with
//! the protocol reference.

// Use the same crate name as the rest of the workspace.
extern crate holdfast_protocol as protocol;

mod batches;
mod corpus;
mod document;
mod frames;
mod golden;
mod log_samples;
mod logs;
mod messages;
mod samples;
