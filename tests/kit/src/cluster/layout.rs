//! The addresses and command lines of a cluster's nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fmt;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use crate::error::Error;
use crate::ports;
use crate::tool::clear_settings;

/// The hosts of a cluster's nodes. By default, node `id` runs on `127.0.0.id` of this machine.
pub trait Site: Send + Sync {
    /// The IP address of a node. It must differ from those of the other nodes.
    fn address(&self, id: u64) -> Ipv4Addr {
        Ipv4Addr::new(127, 0, 0, u8::try_from(id).expect("node ids are small"))
    }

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

struct Loopback;

impl Site for Loopback {}

/// A listener of a node. All nodes of a cluster use the same port number for it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Port {
    /// The native protocol.
    Client,
    /// Replication.
    Peer,
    /// Metrics and probes.
    Metrics,
    /// The admin server; off by default.
    Admin,
    /// The etcd API; off by default.
    Etcd,
    /// The ZooKeeper API; off by default.
    Zookeeper,
}

impl Port {
    const COUNT: u16 = Port::Zookeeper as u16 + 1;

    fn flag(self) -> &'static str {
        match self {
            Port::Client => "--listen",
            Port::Peer => "--peer-listen",
            Port::Metrics => "--metrics-listen",
            Port::Admin => "--admin-listen",
            Port::Etcd => "--etcd-listen",
            Port::Zookeeper => "--zookeeper-listen",
        }
    }
}

/// How a node with an empty directory becomes a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Entry {
    Bootstrap,
    Join,
}

/// Everything needed to start the nodes of one cluster. It changes no setting of its own accord.
#[derive(Clone)]
pub struct Layout {
    program: PathBuf,
    site: Arc<dyn Site>,
    nodes: BTreeMap<u64, Entry>,
    port_first: u16,
    listeners: BTreeSet<Port>,
    flags: Vec<OsString>,
    variables: BTreeMap<String, OsString>,
}

impl Layout {
    /// Reserves ports for a cluster of the `holdfast` binary `program`, with the nodes `1..=count`.
    pub fn new(program: impl Into<PathBuf>, count: u64) -> Result<Layout, Error> {
        Ok(Layout {
            program: program.into(),
            site: Arc::new(Loopback),
            nodes: (1..=count).map(|id| (id, Entry::Bootstrap)).collect(),
            port_first: ports::reserve(Port::COUNT)?,
            listeners: BTreeSet::from([Port::Client, Port::Peer, Port::Metrics]),
            flags: Vec::new(),
            variables: BTreeMap::new(),
        })
    }

    /// Runs the nodes on the hosts of `site`.
    #[must_use]
    pub fn at(self, site: Arc<dyn Site>) -> Layout {
        Layout { site, ..self }
    }

    /// Adds flags for all nodes.
    #[must_use]
    pub fn flags(mut self, flags: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Layout {
        self.flags.extend(flags.into_iter().map(|flag| flag.as_ref().to_owned()));
        self
    }

    /// Sets an environment variable for all nodes. Unlike a flag, such a setting is a default that
    /// a flag can override.
    #[must_use]
    pub fn env(mut self, name: &str, value: impl AsRef<OsStr>) -> Layout {
        self.variables.insert(name.to_owned(), value.as_ref().to_owned());
        self
    }

    /// Turns a listener on.
    #[must_use]
    pub fn listen(mut self, port: Port) -> Layout {
        self.listeners.insert(port);
        self
    }

    /// Adds a node that all nodes list in `--peers` from their next start.
    pub fn add_member(&mut self, id: u64) {
        self.nodes.insert(id, Entry::Bootstrap);
    }

    /// Gives a node `--join`: either a new node or a member that has lost its data.
    pub fn add_joining(&mut self, id: u64) {
        self.nodes.insert(id, Entry::Join);
    }

    /// The `holdfast` binary.
    pub fn program(&self) -> &Path {
        &self.program
    }

    /// The node ids, in ascending order.
    pub fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    /// The address of a listener. The node need not exist yet.
    pub fn address(&self, id: u64, port: Port) -> SocketAddrV4 {
        SocketAddrV4::new(self.site.address(id), self.port_first + port as u16)
    }

    /// The client endpoint of one node.
    pub fn endpoint(&self, id: u64) -> String {
        self.address(id, Port::Client).to_string()
    }

    /// The client endpoints of all nodes, in order of node id.
    pub fn endpoints(&self) -> Vec<String> {
        self.nodes.keys().map(|id| self.endpoint(*id)).collect()
    }

    /// Where a node listens for its peers.
    pub fn peer_endpoint(&self, id: u64) -> String {
        self.address(id, Port::Peer).to_string()
    }

    /// A node's data directory: `dir/ID`, unless the site has another.
    pub fn data(&self, dir: &Path, id: u64) -> PathBuf {
        self.site.data(id).unwrap_or_else(|| dir.join(id.to_string()))
    }

    /// The command that runs a node with its data below `dir`. A flag among `flags`, or among those
    /// of the cluster or the site, replaces the generated flag of that name.
    pub fn command(&self, dir: &Path, id: u64, flags: &[&str]) -> Command {
        let for_node = self.site.flags(id).iter().chain(flags).map(OsStr::new);
        let given: Vec<&OsStr> =
            self.flags.iter().map(OsString::as_os_str).chain(for_node).collect();
        let is_given =
            |flag| given.iter().any(|it| it.to_string_lossy().split('=').next() == Some(flag));

        let mut command = self.site.command(id, &self.program);
        command.arg("serve").envs(&self.variables).stdin(Stdio::null());
        for (flag, value) in self.generated_flags(dir, id) {
            if !is_given(flag) {
                command.arg(flag).arg(value);
            }
        }
        command.args((self.nodes.get(&id) == Some(&Entry::Join)).then_some("--join"));
        clear_settings(command.args(given));
        command
    }

    fn generated_flags(&self, dir: &Path, id: u64) -> Vec<(&'static str, OsString)> {
        let is_listed =
            |(peer, entry): &(&u64, &Entry)| **entry == Entry::Bootstrap || **peer == id;
        let peer = |(peer, _): (&u64, _)| format!("{peer}={}", self.peer_endpoint(*peer));
        let peers: Vec<String> = self.nodes.iter().filter(is_listed).map(peer).collect();
        let mut flags = vec![
            ("--id", id.to_string().into()),
            ("--peers", peers.join(",").into()),
            ("--data", self.data(dir, id).into()),
        ];
        let listener = |port: &Port| (port.flag(), self.address(id, *port).to_string().into());
        flags.extend(self.listeners.iter().map(listener));
        flags
    }
}

impl fmt::Debug for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {:?}", self.program.display(), self.endpoints())
    }
}
