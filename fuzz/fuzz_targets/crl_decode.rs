//! Fuzzes the parsers of certificate revocation lists and of remembered revocations.
//!
//! `tls/tests/tls/openssl/revocation.rs` replays the committed corpus.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    drop(tls::RevocationList::parse(data));
    tls::fuzz_revoked_set(data);
});
