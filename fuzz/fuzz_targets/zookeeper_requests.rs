//! Fuzzes the ZooKeeper port, with arbitrary handshakes and requests. No input may cause a panic,
//! replies must keep the order of the requests, and a closed connection must hold no memory.
//!
//! `server/api/zookeeper/src/fuzzing.rs` replays the committed corpus.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| zookeeper::fuzzing::zookeeper_requests(data));
