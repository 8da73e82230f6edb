//! Fuzzes the state machine. The input is either a raw log entry or a series of client operations.
//! The operations are applied to a node, a replica and a naive model, whose outcomes, hashes and
//! snapshots must agree.
//!
//! `server/state/tests/state_machine/corpus.rs` replays the committed corpus.

#![no_main]
#![allow(dead_code, reason = "each target uses a part of what they share")]

#[path = "../../server/state/tests/state_machine/budgets.rs"]
mod budgets;
#[path = "../../server/state/tests/state_machine/fuzzing.rs"]
mod fuzzing;
#[path = "../../server/state/tests/state_machine/generator.rs"]
mod generator;
#[path = "../../server/state/tests/state_machine/harness.rs"]
mod harness;
#[path = "../../server/state/tests/state_machine/metadata_model.rs"]
mod metadata_model;
#[path = "../../server/state/tests/state_machine/model.rs"]
mod model;
#[path = "../../server/state/tests/state_machine/model_locks.rs"]
mod model_locks;
#[path = "../../server/state/tests/state_machine/trial.rs"]
mod trial;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| fuzzing::state_machine(data));
