//! The jobs that generate the requests of a run. There are three kinds: key-value operations, lock
//! operations, and sweeps. A sweep writes, reads or deletes every key once.

pub mod kv;
pub mod locks;
pub mod sweep;
