//! The client's core among servers that say anything: every call gets its one outcome. The same function runs over the
//! committed corpus in `client/tests/core/main.rs`.

#![no_main]

#[path = "../../client/tests/core/fuzzing.rs"]
mod fuzzing;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| fuzzing::client_core(data));
