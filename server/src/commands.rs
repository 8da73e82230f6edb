//! The commands that run a node or open its data directory, and `man`, one per file. The commands
//! that only act as a client are in the `ctl` and `backup` crates.

pub mod config;
mod data_key;
pub mod debug;
pub mod dev;
pub mod doctor;
mod lock_wait;
pub mod man;
pub mod member;
pub mod serve;
pub mod settings;
pub mod wal;
