//! Fuzzes the Raft core. The input either drives a cluster that is checked after every step, or
//! supplies the messages that a single node receives.
//!
//! `raft/tests/model.rs` replays the committed corpus.

#![no_main]

#[path = "../../raft/tests/common/mod.rs"]
mod common;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| common::model::raft_step(data));
