//! Where a request came from.

use std::net::{IpAddr, SocketAddr};

/// The API that a client uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Api {
    /// The native protocol.
    #[default]
    Native,
    /// etcd's API, over gRPC or JSON.
    Etcd,
    /// ZooKeeper's client protocol.
    ZooKeeper,
    /// Kafka's client protocol.
    Kafka,
    /// The console and the other HTTP routes of the admin port.
    Admin,
}

/// The API and the address of a client, for the audit log and for throttling failed logins.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Source {
    /// The API that the client uses.
    pub api: Api,
    /// The client's address. `None` for a client without a socket.
    pub address: Option<SocketAddr>,
}

impl Api {
    /// Returns the name that the audit log shows.
    pub fn name(self) -> &'static str {
        match self {
            Api::Native => "native",
            Api::Etcd => "etcd",
            Api::ZooKeeper => "zookeeper",
            Api::Kafka => "kafka",
            Api::Admin => "admin",
        }
    }
}

impl Source {
    /// The client's IP address. An IPv4 client has the same one on a dual-stack listener.
    pub(crate) fn host(self) -> Option<IpAddr> {
        self.address.map(|address| address.ip().to_canonical())
    }
}
