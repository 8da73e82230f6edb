//! Fuzzes the engine against a model: appends, truncations, checkpoints, snapshot installs, garbage
//! collection, power losses, kills and bit flips, interleaved with reads of entries, values and
//! checkpoints.
//!
//! `engine/tests/log/corpus.rs` replays the committed corpus.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| engine::fuzzing::store_ops(data));
