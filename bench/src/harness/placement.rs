//! Decides where the nodes of a temporary cluster run and keep their data.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::process::Command;

use kit::cluster::Site;
use kit::{network, ports};

use crate::error::Error;

/// The hosts of a cluster's nodes. By default, the nodes run on loopback addresses and keep their
/// data in their sandbox.
#[derive(Debug, Clone, Default)]
pub struct Placement {
    /// If set, the nodes run on the hosts of the virtual network. Holds the data directory of each
    /// node, or none to keep the data in the sandbox.
    pub(super) virtual_hosts: Option<Vec<PathBuf>>,
}

impl Placement {
    /// Returns one address with an unused port for each of the first `nodes` nodes.
    pub(super) fn addresses(&self, nodes: usize) -> Result<Vec<SocketAddrV4>, Error> {
        let port = ports::reserve(1)?;
        Ok((0..nodes).map(|node| SocketAddrV4::new(self.address(host(node)), port)).collect())
    }
}

impl Site for Placement {
    fn address(&self, id: u64) -> Ipv4Addr {
        match self.virtual_hosts {
            Some(_) => network::address(id),
            None => Ipv4Addr::new(127, 0, 0, u8::try_from(id).expect("a cluster is small")),
        }
    }

    fn command(&self, id: u64, program: &Path) -> Command {
        match self.virtual_hosts {
            Some(_) => network::command(id, program),
            None => Command::new(program),
        }
    }

    fn data(&self, id: u64) -> Option<PathBuf> {
        self.virtual_hosts.as_ref()?.get(usize::try_from(id - 1).ok()?).cloned()
    }
}

/// The ID of a node and of its host. Nodes are numbered from 0, and IDs from 1.
pub(super) fn host(node: usize) -> u64 {
    node as u64 + 1
}
