//! Fuzzes the client's core with arbitrary server responses. Every call must get exactly one
//! outcome.
//!
//! `clients/rust/tests/client/main.rs` replays the committed corpus.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| client::fuzzing::client_core(data));
