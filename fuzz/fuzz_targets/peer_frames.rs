//! Fuzzes a peer connection with arbitrary bytes. Decoded messages must re-encode to the same
//! bytes, and a connected node must survive any peer message. Each handshake is tried at every
//! stage of cluster bootstrap.
//!
//! `server/core/replica/src/fuzzing.rs` replays the committed corpus.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| replica::fuzzing::peer_frames(data));
