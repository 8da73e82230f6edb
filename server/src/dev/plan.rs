//! Assigns ports to the nodes of a development cluster.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;

use ctl::outcome::{Exit, Failure};
use node::config::IoBackend;

use super::Options;

/// The offset of a node's peer port from its client port.
const PEER_PORT_OFFSET: u16 = 10;
/// The offset of a node's admin port from its client port.
const ADMIN_PORT_OFFSET: u16 = 20;
/// Where `--base-port 0` looks for free ports. The range ends below the kernel's ephemeral ports,
/// so that no outgoing connection takes a port before its node listens.
const FREE_PORTS: Range<u16> = 10_000..32_000;
/// The number of ports that one cluster claims there.
const BLOCK_PORTS: usize = 250;

/// An API that a node serves only if its port is free.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Api {
    Etcd,
    ZooKeeper,
    Kafka,
}

/// The size, ports and I/O backend of the cluster to start.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    nodes: usize,
    base_port: u16,
    pub(super) io: IoBackend,
    /// The ports that are free, by API and node id.
    api_ports: BTreeMap<(Api, usize), u16>,
}

impl Api {
    pub(super) const ALL: [Api; 3] = [Api::Etcd, Api::ZooKeeper, Api::Kafka];

    /// The flag of `serve` that opens the API's port.
    pub(super) fn flag(self) -> &'static str {
        match self {
            Api::Etcd => "--etcd-listen",
            Api::ZooKeeper => "--zookeeper-listen",
            Api::Kafka => "--kafka-listen",
        }
    }

    fn name(self) -> &'static str {
        match self {
            Api::Etcd => "etcd",
            Api::ZooKeeper => "ZooKeeper",
            Api::Kafka => "Kafka",
        }
    }

    /// The offset of the API's port from a node's client port.
    fn port_offset(self) -> u16 {
        match self {
            Api::Etcd => 30,
            Api::ZooKeeper => 40,
            Api::Kafka => 50,
        }
    }
}

impl Plan {
    pub(super) fn new(options: &Options, nodes: usize) -> Plan {
        Plan { nodes, base_port: options.base_port, io: options.io, api_ports: BTreeMap::new() }
    }

    /// Moves the cluster to a block in which all its ports are free.
    ///
    /// The returned socket listens on the block's first port. While it is open, other clusters skip
    /// the block, even if no node listens yet.
    pub(super) fn claim_free_ports(&mut self) -> Result<TcpListener, Failure> {
        for first in FREE_PORTS.step_by(BLOCK_PORTS) {
            let Ok(claim) = TcpListener::bind((Ipv4Addr::LOCALHOST, first)) else { continue };
            let mut plan = Plan { base_port: first + 1, ..self.clone() };
            if plan.check_ports().is_ok()
                && Api::ALL.into_iter().all(|api| plan.assign_ports(api).is_empty())
            {
                self.base_port = plan.base_port;
                return Ok(claim);
            }
        }
        let Range { start, end } = FREE_PORTS;
        Err(Failure::failed(format!("no block of ports between {start} and {end} is free"))
            .hint("stop other clusters, or choose ports with --base-port"))
    }

    /// The ids of all nodes, starting at 1.
    pub(super) fn ids(&self) -> impl Iterator<Item = usize> + use<> {
        1..=self.nodes
    }

    /// Each node's share of the default memory limits.
    pub(super) fn memory_percent(&self) -> usize {
        100 / self.nodes
    }

    /// A node's client address.
    pub(super) fn client_address(&self, id: usize) -> String {
        address(self.client_port(id))
    }

    /// The client addresses of all nodes, in id order.
    pub(super) fn client_addresses(&self) -> Vec<String> {
        self.ids().map(|id| self.client_address(id)).collect()
    }

    /// A node's peer address.
    pub(super) fn peer_address(&self, id: usize) -> String {
        address(self.peer_port(id))
    }

    /// A node's admin HTTP address.
    pub(super) fn admin_address(&self, id: usize) -> String {
        address(self.client_port(id) + ADMIN_PORT_OFFSET)
    }

    /// A node's address for an API; `None` if the port is not available.
    pub(super) fn api_address(&self, api: Api, id: usize) -> Option<String> {
        self.api_ports.get(&(api, id)).copied().map(address)
    }

    /// Assigns each node its port for an API if that port is free. Returns a warning for each node
    /// whose port is taken; such a node runs without the API.
    pub(super) fn assign_ports(&mut self, api: Api) -> Vec<String> {
        let mut warnings = Vec::new();
        for id in self.ids() {
            let port = u32::from(self.client_port(id)) + u32::from(api.port_offset());
            let is_free = |port: &u16| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok();
            match u16::try_from(port).ok().filter(is_free) {
                Some(port) => drop(self.api_ports.insert((api, id), port)),
                None => warnings.push(format!(
                    "port {port} is not available, so node {id} does not serve the {} API; \
                     choose other ports with --base-port",
                    api.name()
                )),
            }
        }
        warnings
    }

    /// The peer addresses of all nodes, in the format of `serve --peers`.
    pub(super) fn peers(&self) -> String {
        let peers: Vec<String> =
            self.ids().map(|id| format!("{id}={}", self.peer_address(id))).collect();
        peers.join(",")
    }

    /// Checks that all ports are free, before any node is started.
    pub(super) fn check_ports(&self) -> Result<(), Failure> {
        for id in self.ids() {
            check_port(self.client_port(id), &format!("the client port of node {id}"))?;
            check_port(self.peer_port(id), &format!("the peer port of node {id}"))?;
            let admin_port = self.client_port(id) + ADMIN_PORT_OFFSET;
            check_port(admin_port, &format!("the admin port of node {id}"))?;
        }
        Ok(())
    }

    fn client_port(&self, id: usize) -> u16 {
        self.base_port + u16::try_from(id - 1).expect("at most 9 nodes")
    }

    fn peer_port(&self, id: usize) -> u16 {
        self.client_port(id) + PEER_PORT_OFFSET
    }
}

fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

fn check_port(port: u16, what: &str) -> Result<(), Failure> {
    let Err(error) = TcpListener::bind((Ipv4Addr::LOCALHOST, port)) else { return Ok(()) };
    let message = if error.kind() == ErrorKind::AddrInUse {
        format!("port {port}, {what}, is in use")
    } else {
        format!("port {port}, {what}, cannot be used: {error}")
    };
    let hint = "stop the process that uses this port (another `holdfast dev`?), or choose other \
        ports with --base-port";
    Err(Failure::new(Exit::Failed, message).hint(hint))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(base_port: u16, nodes: usize) -> Plan {
        let options = Options { nodes: None, dir: None, base_port, io: IoBackend::Auto };
        Plan::new(&options, nodes)
    }

    #[test]
    fn peer_and_admin_ports_are_offset_from_the_base_port() {
        let plan = plan(7400, 3);
        assert_eq!(plan.client_addresses(), ["127.0.0.1:7400", "127.0.0.1:7401", "127.0.0.1:7402"]);
        assert_eq!(plan.peers(), "1=127.0.0.1:7410,2=127.0.0.1:7411,3=127.0.0.1:7412");
        assert_eq!(plan.admin_address(3), "127.0.0.1:7422");
    }

    #[test]
    fn highest_base_port_has_room_for_nine_nodes() {
        let plan = plan(65_506, 9);
        assert_eq!(plan.admin_address(9), "127.0.0.1:65534");
    }

    #[test]
    fn node_runs_without_an_api_whose_port_is_busy_or_out_of_range() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        for api in Api::ALL {
            for base_port in [taken.local_addr().unwrap().port() - api.port_offset(), 65_506] {
                let mut plan = plan(base_port, 1);
                assert_eq!(plan.assign_ports(api).len(), 1);
                assert_eq!(plan.api_address(api, 1), None);
            }
        }
    }

    #[test]
    fn clusters_that_have_not_started_yet_claim_different_ports() {
        let (mut first, mut second) = (plan(0, 9), plan(0, 9));
        let _claims = [first.claim_free_ports().unwrap(), second.claim_free_ports().unwrap()];
        assert!(usize::from(first.base_port.abs_diff(second.base_port)) >= BLOCK_PORTS);
    }

    #[test]
    fn port_in_use_is_named_with_its_purpose_and_the_flag_that_moves_it() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        let text = check_port(port, "the peer port of node 2").unwrap_err().to_string();
        assert!(
            text.contains(&format!("port {port}, the peer port of node 2, is in use")),
            "{text}"
        );
        assert!(text.contains("--base-port"), "{text}");
    }
}
