//! Decides where the nodes of a temporary cluster run and keep their data.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Args;
use kit::cluster::Site;
use kit::{network, ports};

use crate::error::Error;

/// The hosts of a cluster's nodes. By default, the nodes run on loopback addresses and keep their
/// data in their sandbox.
#[derive(Debug, Clone, Default, Args)]
pub struct Placement {
    /// Command that executes each server, such as 'systemd-run --scope -p MemoryMax=512M'
    #[arg(long, value_name = "WORDS")]
    pub(super) wrapper: Option<String>,

    /// If set, the nodes run on the hosts of the virtual network. Holds the data directory of each
    /// node, or none to keep the data in the sandbox.
    #[arg(skip)]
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
        if self.virtual_hosts.is_some() {
            return network::command(id, program);
        }
        let wrapper = self.wrapper.iter().flat_map(|words| words.split_whitespace());
        let mut words = wrapper.map(Path::new).chain([program]);
        let mut command = Command::new(words.next().expect("the program is a word"));
        command.args(words);
        command
    }

    fn data(&self, id: u64) -> Option<PathBuf> {
        self.virtual_hosts.as_ref()?.get(usize::try_from(id - 1).ok()?).cloned()
    }
}

/// The ID of a node and of its host. Nodes are numbered from 0, and IDs from 1.
pub(super) fn host(node: usize) -> u64 {
    node as u64 + 1
}
