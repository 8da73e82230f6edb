//! Fuzzes the translation of etcd's API, with arbitrary protobuf and JSON requests to every method.
//! No request may cause a panic or an internal error, and a closed connection must hold no memory.
//!
//! `server/api/etcd/src/fuzzing.rs` replays the committed corpus.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| etcd::fuzzing::etcd_requests(data));
