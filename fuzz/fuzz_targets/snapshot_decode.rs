//! Fuzzes the decoder for the state in a checkpoint or snapshot, with arbitrary bytes in chunks of
//! any size. The result must be an error, or a state with a correct hash that re-encodes to the
//! same bytes.
//!
//! `server/core/state/tests/state_machine/corpus.rs` replays the committed corpus.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| state::fuzzing::snapshot_decode(data));
