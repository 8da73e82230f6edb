//! Clusters of real nodes.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The environment in which a cluster's nodes run: their addresses, launch commands, extra flags
/// and data directories.
pub trait Site: Send + Sync {
    /// The IP address of a node.
    fn address(&self, id: u64) -> Ipv4Addr;

    /// The command that runs `program` on a node's host. The caller appends the arguments.
    fn command(&self, _id: u64, program: &Path) -> Command {
        Command::new(program)
    }

    /// Flags for this node in addition to the cluster-wide flags.
    fn flags(&self, _id: u64) -> &[&str] {
        &[]
    }

    /// A node's data directory, if it differs from the default.
    fn data(&self, _id: u64) -> Option<PathBuf> {
        None
    }
}
