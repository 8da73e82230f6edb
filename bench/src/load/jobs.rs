//! The jobs that generate the requests of a run: key-value operations, locks, and sweeps over all
//! keys.

pub mod kv;
pub mod locks;
pub mod sweep;
