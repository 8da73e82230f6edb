//! Fuzzes the backup decoder with arbitrary bytes.
//!
//! `server/tools/backup/src/format/tests.rs` replays the committed corpus.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| backup::backup_decode(data));
