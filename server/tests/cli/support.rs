//! Helpers that run the `holdfast` binary and start test servers.
//!
//! The tests run concurrently, and possibly on a busy machine. Each has its own ports and
//! directories, and waits for conditions instead of for the clock.

pub(crate) mod archive;
mod cluster;
mod command;
mod dir;
pub(crate) mod http;
mod node;
mod process;

pub(crate) use self::cluster::{Cluster, PASSWORD, layout, login};
pub(crate) use self::command::{
    BINARY, Run, assert_contains, assert_line, block_on, dead_endpoint, holdfast, program, run,
    run_until_timeout, run_with_input, words,
};
pub(crate) use self::dir::{Certificates, Dir};
pub(crate) use self::node::Node;
pub(crate) use self::process::Process;

/// A snapshot of a real etcd at revision 6. It has the keys `city` and `leased`, one lease, the
/// users `app` and `root`, and authentication enabled.
pub(crate) const SNAPSHOT: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../fuzz/corpus/etcd_snapshot_decode/etcd-3.7");
