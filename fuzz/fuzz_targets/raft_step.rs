//! Fuzzes the Raft core. The input either drives a cluster that is checked after every step, or
//! supplies the messages that a single node receives.
//!
//! `raft/tests/model.rs` replays the committed corpus.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| raft::simulated::model::raft_step(data));
