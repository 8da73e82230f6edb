//! Fuzzes the parsers of JWT key files and tokens with arbitrary bytes.
//!
//! `server/core/service/src/jwt/tests.rs` replays the committed corpus.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| service::jwt::simulated::jwt_decode(data));
