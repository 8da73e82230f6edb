//! Fuzzes the change file decoder with arbitrary bytes.
//!
//! `server/tools/backup/src/format/changes/tests.rs` replays the committed corpus.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| backup::changes_decode(data));
