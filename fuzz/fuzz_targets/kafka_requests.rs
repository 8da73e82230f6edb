//! Fuzzes the Kafka port, with arbitrary requests and record batches. No input may cause a panic, an
//! accepted batch must be readable through both APIs, and a closed connection must hold no memory.
//!
//! `server/api/kafka/tests/kafka/corpus.rs` replays the committed corpus.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| kafka::fuzzing::kafka_requests(data));
