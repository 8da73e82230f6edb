//! The commands that run a node or open its data directory, and `man`, one per file. The commands
//! that only act as a client are in the `ctl` and `backup` crates.

pub(crate) mod config;
mod data_key;
pub(crate) mod debug;
pub(crate) mod dev;
pub(crate) mod doctor;
mod lock_wait;
pub(crate) mod man;
pub(crate) mod member;
pub(crate) mod serve;
pub(crate) mod settings;
pub(crate) mod wal;
