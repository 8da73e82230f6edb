//! Fuzzes the state machine. The input is either a raw log entry or a series of client operations.
//! The operations are applied to a node, a replica and a naive model, whose outcomes, hashes and
//! snapshots must agree.
//!
//! `server/core/state/tests/state_machine/corpus.rs` replays the committed corpus.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| state::fuzzing::state_machine(data));
