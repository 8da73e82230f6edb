//! Fuzzes log recovery with patched log and tail files, or with a script of writes and power losses
//! checked by an oracle, optionally with garbage collection or through `Wal`. Recovery must not
//! panic, invent data or lose an acknowledged write.
//!
//! `engine/tests/log/corpus.rs` replays the committed corpus.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| engine::fuzzing::log_recover(data));
