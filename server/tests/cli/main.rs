//! Black-box tests of the `holdfast` binary: its output and its exit codes.

#![expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod access;
mod admin;
mod backup;
mod bundle;
mod config;
mod dev;
mod doctor;
mod elect;
mod history;
mod json;
mod lock;
mod locks;
mod machines;
mod node;
mod offline;
mod refusals;
mod relays;
mod scripts;
mod serve;
mod service;
mod session;
mod support;
mod survivor;
mod tables;
mod tls;
mod txn;
mod usage;
mod wal;
mod watch;
