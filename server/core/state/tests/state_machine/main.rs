//! Tests of the state machine through its public API.
#![expect(clippy::unwrap_used, reason = "an error fails the test")]
#![expect(clippy::wildcard_enum_match_arm, reason = "tests match what they expect")]

mod appends;
mod catch_up;
mod corpus;
mod counters;
mod entries;
mod expiry;
mod feed;
mod golden;
mod history;
mod imports;
mod keys;
mod kv_operations;
mod large_deletes;
mod large_releases;
mod leases;
mod locks;
mod logs;
mod memory;
mod metadata;
mod model_test;
mod packed;
mod permissions;
mod self_check;
mod sessions;
mod shorthands;
mod snapshots;
mod transactions;
mod tree;
mod tree_acls;
mod tree_golden;
mod tree_model;
