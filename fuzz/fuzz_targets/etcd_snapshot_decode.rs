//! Fuzzes the reader of etcd's snapshot files with arbitrary bytes.
//!
//! `server/api/etcd-snapshot/src/tests.rs` replays the committed corpus.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| etcd_snapshot::etcd_snapshot_decode(data));
