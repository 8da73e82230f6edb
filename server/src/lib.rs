//! The `holdfast` command line, and the commands that run a node or open its data directory.
//!
//! The server itself is in the crates below `server/`; `ARCHITECTURE.md` describes them.

pub mod cli;
mod commands;
mod dev;
mod version;
