//! Decides where the nodes of a temporary cluster run and keep their data.

use std::fmt;
use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use kit::cluster::Site;

use super::sandbox::{Sandbox, free_addresses};
use crate::error::Error;

/// The hosts and disks of a cluster's nodes. By default, all nodes run on one loopback address and
/// keep their data in their sandbox.
#[derive(Clone, Default)]
pub struct Placement(Option<Arc<dyn Site>>);

impl Placement {
    /// Places node number `n` on host `n + 1` of `site`.
    pub fn at(site: Arc<dyn Site>) -> Placement {
        Placement(Some(site))
    }

    /// Returns one address with an unused port for each of the first `nodes` nodes.
    pub(super) fn addresses(&self, nodes: usize) -> Result<Vec<SocketAddrV4>, Error> {
        let mut addresses = free_addresses(nodes)?;
        if let Some(site) = &self.0 {
            for (node, addr) in addresses.iter_mut().enumerate() {
                addr.set_ip(site.address(host(node)));
            }
        }
        Ok(addresses)
    }

    /// The command that runs `program` on a node's host.
    pub(super) fn command(&self, node: usize, program: &Path) -> Command {
        let on_host = |site: &Arc<dyn Site>| site.command(host(node), program);
        self.0.as_ref().map_or_else(|| Command::new(program), on_host)
    }

    /// A node's data directory.
    pub(super) fn data(&self, sandbox: &Sandbox, node: usize) -> PathBuf {
        self.0.as_ref().and_then(|site| site.data(host(node))).unwrap_or_else(|| sandbox.data(node))
    }
}

impl fmt::Debug for Placement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() { "separate hosts" } else { "loopback" })
    }
}

/// The host of a node. Nodes are numbered from 0, and hosts from 1.
pub(super) fn host(node: usize) -> u64 {
    node as u64 + 1
}
