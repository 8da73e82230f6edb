//! Fuzzes the decryption of backups and the key file parser with arbitrary bytes.
//!
//! `server/tools/objects/src/envelope/tests.rs` replays the committed corpus.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| objects::envelope_decode(data));
