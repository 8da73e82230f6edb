//! Fuzzes checkpoint files: decodes arbitrary bytes, or opens a directory whose newest checkpoint
//! is patched. Nothing may panic, and a corrupt checkpoint must be set aside (quarantined) or fail
//! the open.
//!
//! `engine/tests/log/corpus.rs` replays the committed corpus.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| engine::fuzzing::checkpoint_decode(data));
