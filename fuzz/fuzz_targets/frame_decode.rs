//! Fuzzes the client protocol's decoders for frames, the handshake, requests and replies. Decoding
//! must not panic, and decoded messages must re-encode to the same bytes.
//!
//! `protocol/tests/wire/corpus.rs` replays the committed corpus.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| protocol::fuzzing::frame_decode(data));
