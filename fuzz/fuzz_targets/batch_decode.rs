//! Fuzzes the decoder for the batches of a log. Decoding must not panic, and the server's check, a
//! reader, a seek and a merge must agree on every batch.
//!
//! `protocol/tests/wire/corpus.rs` replays the committed corpus.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| protocol::fuzzing::batch_decode(data));
