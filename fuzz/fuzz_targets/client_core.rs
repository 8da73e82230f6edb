//! Fuzzes the client's core with arbitrary server responses. Every call must get exactly one
//! outcome.
//!
//! `client/tests/core/main.rs` replays the committed corpus.

#![no_main]

#[path = "../../client/tests/core/fuzzing.rs"]
mod fuzzing;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| fuzzing::client_core(data));
