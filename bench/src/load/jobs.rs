//! The jobs that generate the requests of a run: key-value operations, locks, and sweeps, which
//! write, read or delete every key once.

pub mod kv;
pub mod locks;
pub mod sweep;
