//! Fuzzes the HTTP/2 state machine with arbitrary frames. No input may cause a panic, unbounded
//! memory or invalid output, and nothing may depend on how reads are split.
//!
//! `server/api/http2/tests/http2/corpus.rs` replays the committed corpus.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| http2::fuzzing::http2_frames(data));
