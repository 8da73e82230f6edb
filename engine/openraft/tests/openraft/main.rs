//! Tests of the log store: alone, and in a cluster of processes.

#![cfg(test)]

use std::path::Path;
use std::sync::Arc;

use engine::Wal;

mod kills;
mod machine;
mod network;
mod node;
mod storage;

openraft::declare_raft_types!(Types: D = machine::Write, R = ());

type Raft = openraft::Raft<Types, machine::Machine>;

/// Opens a log with small files, so that the tests fill and reuse them.
fn open_wal(dir: &Path) -> Arc<Wal> {
    let mut options = engine::wal::Options::default();
    options.slot_bytes = 1 << 20;
    Arc::new(Wal::open_with(dir.join("wal"), &options).unwrap())
}
