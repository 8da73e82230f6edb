//! Fuzzes a client connection, from the handshake on, with arbitrary bytes split at arbitrary
//! points. Each request must get one complete response, and a disconnected client must leave no
//! state behind.
//!
//! `server/core/service/src/native/fuzzing.rs` replays the committed corpus.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| service::native::fuzzing::client_frames(data));
