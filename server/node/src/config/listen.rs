//! The listen addresses of all ports.
//!
//! A listen setting is a comma-separated list. Each item is `host:port`, which follows the port's
//! TLS settings, or a URL, whose scheme states whether the address has TLS.

use support::address::{Endpoint, is_local, is_wildcard, parse_endpoint};

use super::{ApiTls, NodeConfig};

/// One of the ports of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PortKind {
    /// The native protocol.
    Client,
    /// Replication.
    Peer,
    /// The console and the status pages.
    Admin,
    /// Health probes and metrics.
    Metrics,
    /// etcd's API.
    Etcd,
    /// ZooKeeper's client protocol.
    ZooKeeper,
    /// Kafka's client protocol.
    Kafka,
}

/// One address of a port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ListenAddress<'a> {
    /// The `host:port` to bind.
    pub address: &'a str,
    /// Whether connections to this address use TLS.
    pub has_tls: bool,
}

impl PortKind {
    /// All ports, in the order in which a node binds them.
    pub const ALL: [PortKind; 7] = [
        PortKind::Client,
        PortKind::Peer,
        PortKind::Admin,
        PortKind::Metrics,
        PortKind::Etcd,
        PortKind::ZooKeeper,
        PortKind::Kafka,
    ];

    /// The flag that sets the port's addresses.
    pub fn flag(self) -> &'static str {
        match self {
            PortKind::Client => "--listen",
            PortKind::Peer => "--peer-listen",
            PortKind::Admin => "--admin-listen",
            PortKind::Metrics => "--metrics-listen",
            PortKind::Etcd => "--etcd-listen",
            PortKind::ZooKeeper => "--zookeeper-listen",
            PortKind::Kafka => "--kafka-listen",
        }
    }

    /// The port's name in log lines.
    pub fn name(self) -> &'static str {
        match self {
            PortKind::Client => "client",
            PortKind::Peer => "peer",
            PortKind::Admin => "admin",
            PortKind::Metrics => "metrics",
            PortKind::Etcd => "etcd",
            PortKind::ZooKeeper => "zookeeper",
            PortKind::Kafka => "kafka",
        }
    }
}

impl NodeConfig {
    /// The addresses of a port. Empty if the port is disabled.
    pub fn addresses(&self, kind: PortKind) -> Vec<ListenAddress<'_>> {
        let (list, by_default) = match kind {
            PortKind::Client => (Some(&self.listen), self.tls.is_some()),
            PortKind::Peer => (Some(&self.peer_listen), self.tls.is_some()),
            PortKind::Admin => (self.admin_listen.as_ref(), self.tls.is_some()),
            PortKind::Metrics => (self.metrics_listen.as_ref(), false),
            PortKind::Etcd => {
                (self.etcd.listen.as_ref(), self.etcd.tls.is_some() && !self.etcd.plaintext)
            }
            PortKind::ZooKeeper => {
                let port = &self.zookeeper;
                (port.listen.as_ref(), port.tls.is_some() && !port.plaintext)
            }
            PortKind::Kafka => (self.kafka.listen.as_ref(), self.kafka.tls.is_some()),
        };
        let items = list.into_iter().flat_map(|list| list.split(',')).map(split_scheme);
        items
            .map(|(tls, address)| ListenAddress { address, has_tls: tls.unwrap_or(by_default) })
            .collect()
    }

    /// The listen addresses of all ports, each with its flag.
    pub fn listeners(&self) -> Vec<(&'static str, &str)> {
        let of_port = |kind: PortKind| {
            self.addresses(kind).into_iter().map(move |it| (kind.flag(), it.address))
        };
        PortKind::ALL.into_iter().flat_map(of_port).collect()
    }

    /// The ports of other systems' APIs, each with its TLS configuration.
    pub(crate) fn api_tls(&self) -> [(PortKind, Option<&ApiTls>); 3] {
        [
            (PortKind::Etcd, self.etcd.tls.as_ref()),
            (PortKind::ZooKeeper, self.zookeeper.tls.as_ref()),
            (PortKind::Kafka, self.kafka.tls.as_ref()),
        ]
    }

    /// The address at which peers reach this node.
    pub fn peer_address(&self) -> &str {
        self.peers.get(&self.id).map_or_else(|| self.main_address(PortKind::Peer), String::as_str)
    }

    /// The address of a port that other machines most likely reach: the first specific one beyond
    /// loopback, or else the first wildcard, or else the first.
    pub(super) fn main_address(&self, kind: PortKind) -> &str {
        let addresses = self.addresses(kind).into_iter().map(|it| it.address);
        addresses.min_by_key(|it| (is_local(it), is_wildcard(it))).unwrap_or_default()
    }
}

/// Parses a list of addresses and URLs, and returns it in the spelling that [`NodeConfig`] stores.
/// On failure, returns a description of a valid list.
pub(super) fn parse_list(text: &str) -> Result<String, String> {
    let item = |item: &str| {
        // ZooKeeper's protocol is not HTTP, so its addresses have a second name for TLS.
        match parse_endpoint(&item.replacen("tls://", "https://", 1)) {
            Ok(Endpoint { address, wants_tls }) => Ok(format!("{}{address}", scheme(wants_tls))),
            Err(allowed) if item == text => Err(allowed),
            Err(allowed) => Err(format!("a list of addresses; `{}` is not {allowed}", item.trim())),
        }
    };
    Ok(text.split(',').map(item).collect::<Result<Vec<_>, _>>()?.join(","))
}

/// Replaces a wildcard host in `listen` with the host of `advertise`.
pub(super) fn reachable(listen: &str, advertise: &str) -> String {
    match (listen.rsplit_once(':'), advertise.rsplit_once(':')) {
        (Some((_, port)), Some((host, _))) if is_wildcard(listen) => {
            format!("{host}:{port}")
        }
        _ => listen.to_owned(),
    }
}

/// Whether a stored list has a URL whose scheme means TLS.
pub(super) fn has_tls_url(list: &str) -> bool {
    list.split(',').any(|item| split_scheme(item).0 == Some(true))
}

/// The start of a URL that states whether an address has TLS.
pub(crate) fn scheme(has_tls: Option<bool>) -> &'static str {
    match has_tls {
        Some(true) => "https://",
        Some(false) => "http://",
        None => "",
    }
}

fn split_scheme(item: &str) -> (Option<bool>, &str) {
    let split = |has_tls| Some((has_tls, item.strip_prefix(scheme(has_tls))?));
    split(Some(true)).or_else(|| split(Some(false))).unwrap_or((None, item))
}
