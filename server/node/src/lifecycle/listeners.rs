//! Resolves and binds the listen addresses of a node.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs};

use rustix::io::Errno;
use service::incoming::Listener;
use socket2::{Domain, Protocol, Socket, Type};

use super::error::NodeError;
use crate::config::{ListenAddress, NodeConfig, PortKind, is_local};
use crate::ports::Ports;

/// Length of the kernel's queue of connections that wait to be accepted.
const BACKLOG: i32 = 1024;

/// Resolves a `host:port` to socket addresses.
pub(super) type LookUp<'a> = &'a dyn Fn(&str) -> io::Result<Vec<SocketAddr>>;

/// Resolves a `host:port` with the system resolver.
pub(super) fn look_up(address: &str) -> io::Result<Vec<SocketAddr>> {
    address.to_socket_addrs().map(Iterator::collect)
}

/// The listening sockets of all ports.
pub(super) struct Listeners(Vec<(Target, TcpListener)>);

/// A resolved listen address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Target {
    kind: PortKind,
    at: SocketAddr,
    has_tls: bool,
    /// Whether `[::]` also covers IPv4. It does, unless the same port has an IPv4 address too.
    is_dual_stack: bool,
}

impl Listeners {
    /// Binds all listeners. The node calls this before it writes any file, so that a port conflict
    /// leaves nothing on disk.
    pub(super) fn bind(config: &NodeConfig, look_up: LookUp<'_>) -> Result<Listeners, NodeError> {
        let mut sockets = Vec::new();
        for kind in PortKind::ALL {
            for (target, socket) in bind_port(config, kind, look_up, &mut listen_at)? {
                let name = kind.flag().trim_start_matches('-');
                tracing::info!(listener = %name, address = %socket.local_addr()?, "listening");
                sockets.push((target, socket));
            }
        }
        Ok(Listeners(sockets))
    }

    /// Removes the sockets of a port, and registers them with the current runtime. Returns `None`
    /// if the port is disabled.
    pub(super) fn take(&mut self, kind: PortKind, ports: &Ports) -> io::Result<Option<Listener>> {
        let mut sockets = Vec::new();
        for (target, socket) in self.0.extract_if(.., |(target, _)| target.kind == kind) {
            let socket = tokio::net::TcpListener::from_std(socket)?;
            sockets.push((socket, ports.of(kind, target.has_tls)));
        }
        Ok((!sockets.is_empty()).then(|| Listener::new(kind.name(), sockets)))
    }

    /// Duplicates the sockets of a port, which then stays bound when the duplicates are closed.
    pub(super) fn duplicate(&self, kind: PortKind) -> io::Result<Vec<TcpListener>> {
        let sockets = self.0.iter().filter(|(target, _)| target.kind == kind);
        sockets.map(|(_, socket)| socket.try_clone()).collect()
    }
}

impl Target {
    /// Whether only one of two addresses can be bound.
    fn collides_with(self, other: Target) -> bool {
        let covers = |wide: Target, narrow: SocketAddr| {
            let has_family = wide.at.is_ipv4() == narrow.is_ipv4() || wide.is_dual_stack;
            wide.at.ip() == narrow.ip() || wide.at.ip().is_unspecified() && has_family
        };
        self.at.port() == other.at.port() && (covers(self, other.at) || covers(other, self.at))
    }
}

/// Predicts the errors of [`Listeners::bind`] without binding the configured ports. Conflicts with
/// other processes are not detected.
pub(super) fn dry_run(config: &NodeConfig, look_up: LookUp<'_>) -> Vec<NodeError> {
    let mut taken: Vec<Target> = Vec::new();
    let mut probe = |target: Target| {
        if let Some(other) = taken.iter().find(|other| target.collides_with(**other)) {
            let message = format!("{} uses that port", other.kind.flag());
            return Err(io::Error::new(ErrorKind::AddrInUse, message));
        }
        // Bind port 0 instead of the configured port. This tests whether the address belongs to
        // this machine, and leaves the configured port free.
        let mut at = target.at;
        at.set_port(0);
        listen_at(Target { at, ..target }).map(|_| taken.push(target))
    };
    let check = |kind| bind_port(config, kind, look_up, &mut probe).err();
    PortKind::ALL.into_iter().filter_map(check).collect()
}

/// Resolves the addresses of a port, and calls `bind` once for each distinct result.
fn bind_port<T>(
    config: &NodeConfig,
    kind: PortKind,
    look_up: LookUp<'_>,
    bind: &mut impl FnMut(Target) -> io::Result<T>,
) -> Result<Vec<(Target, T)>, NodeError> {
    let mut resolved = Vec::new();
    for listed in config.addresses(kind) {
        resolved.push((listed, addresses(config, listed.address, kind.flag(), look_up)?));
    }
    let all: Vec<SocketAddr> = resolved.iter().flat_map(|(_, found)| found).copied().collect();
    let mut sockets: Vec<(Target, T)> = Vec::new();
    for (ListenAddress { address, has_tls }, found) in resolved {
        let added = bind_all(address, kind.flag(), &found, |at| {
            let has_ipv4 = all.iter().any(|other| other.is_ipv4() && other.port() == at.port());
            let target = Target { kind, at, has_tls, is_dual_stack: !has_ipv4 };
            // A name and an IP address in one list may resolve to the same socket.
            if sockets.iter().any(|(other, _)| *other == target) {
                return Ok(None);
            }
            bind(target).map(|socket| Some((target, socket)))
        })?;
        sockets.extend(added.into_iter().flatten());
    }
    Ok(sockets)
}

/// Resolves a listen address, and checks that other machines can reach it.
///
/// Debian and Ubuntu map a host's own name to the loopback address 127.0.1.1. If a host name
/// resolves only to loopback, this function fails when any peer is remote, and warns otherwise.
fn addresses(
    config: &NodeConfig,
    address: &str,
    flag: &'static str,
    look_up: LookUp<'_>,
) -> Result<Vec<SocketAddr>, NodeError> {
    let found = look_up(address).map_err(|source| NodeError::Resolve {
        address: address.to_owned(),
        flag,
        source,
    })?;
    let is_loopback = |found: &[SocketAddr]| found.iter().all(|at| at.ip().is_loopback());
    let is_remote = |peer: &str| {
        // A peer whose name does not resolve here is assumed to be remote.
        !is_local(peer) && look_up(peer).map_or(true, |found| !is_loopback(&found))
    };
    let mut others = config.peers.iter().filter(|(id, _)| **id != config.id);
    match found.first() {
        Some(first)
            if !is_local(address)
                && is_loopback(&found)
                && others.any(|(_, peer)| is_remote(peer)) =>
        {
            let (address, found) = (address.to_owned(), first.ip());
            Err(NodeError::Loopback { address, flag, found })
        }
        Some(first) if !is_local(address) && is_loopback(&found) => {
            tracing::warn!(
                "{flag} {address} resolves to the loopback address {}, which no other machine can \
                 reach",
                first.ip()
            );
            Ok(found)
        }
        _ => Ok(found),
    }
}

/// Binds every address that a host name resolved to. Skips addresses that this machine does not
/// have, such as `::1` where IPv6 is disabled.
///
/// Fails if no address can be bound. Also fails if the port is in use on any address, because
/// clients would then reach different processes depending on their resolver.
fn bind_all<T>(
    address: &str,
    flag: &'static str,
    addresses: &[SocketAddr],
    mut bind: impl FnMut(SocketAddr) -> io::Result<T>,
) -> Result<Vec<T>, NodeError> {
    let failed = |source| NodeError::Listen { address: address.to_owned(), flag, source };
    let (mut bound, mut skipped) = (Vec::new(), Vec::new());
    for (index, at) in addresses.iter().enumerate() {
        if addresses[..index].contains(at) {
            continue;
        }
        match bind(*at) {
            Ok(socket) => bound.push(socket),
            Err(error) if is_unavailable(&error) => skipped.push((at, error)),
            Err(error) if addresses.len() == 1 => return Err(failed(error)),
            Err(error) => {
                return Err(failed(io::Error::new(error.kind(), format!("{at}: {error}"))));
            }
        }
    }
    if bound.is_empty() {
        let unresolved =
            || io::Error::new(ErrorKind::NotFound, "the host name resolves to no address");
        return Err(failed(skipped.pop().map_or_else(unresolved, |(_, error)| error)));
    }
    for (at, error) in skipped {
        tracing::info!(%error, "{flag} {address}: skipping {at}, which is not available on this machine");
    }
    Ok(bound)
}

/// Whether a bind failed because this machine lacks the address or its address family. A link-local
/// IPv6 address without a scope yields `EINVAL`.
fn is_unavailable(error: &io::Error) -> bool {
    let codes = [Errno::ADDRNOTAVAIL, Errno::AFNOSUPPORT, Errno::PROTONOSUPPORT, Errno::INVAL];
    Errno::from_io_error(error).is_some_and(|code| codes.contains(&code))
}

/// Creates a listening socket. A dual-stack `[::]` covers IPv4 regardless of the system default, and
/// falls back to `0.0.0.0` on a machine without IPv6.
fn listen_at(Target { at: address, is_dual_stack, .. }: Target) -> io::Result<TcpListener> {
    let is_any = address.ip() == Ipv6Addr::UNSPECIFIED;
    let listen = |address: SocketAddr| -> io::Result<TcpListener> {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
        if is_any && address.is_ipv6() {
            socket.set_only_v6(!is_dual_stack)?;
        }
        // Allow binding while connections of a previous process are still in `TIME_WAIT`.
        socket.set_reuse_address(true)?;
        socket.bind(&address.into())?;
        socket.listen(BACKLOG)?;
        socket.set_nonblocking(true)?;
        Ok(socket.into())
    };
    match listen(address) {
        Err(error) if is_any && is_dual_stack && error.kind() != ErrorKind::AddrInUse => {
            listen((Ipv4Addr::UNSPECIFIED, address.port()).into())
        }
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fake resolver. `debian` is this machine's name, mapped as in Debian's `/etc/hosts`, and
    /// `twin` is another name for this machine. `far` is a remote machine, and `nowhere` does not
    /// resolve.
    fn hosts(address: &str) -> io::Result<Vec<SocketAddr>> {
        let (host, port) = address.rsplit_once(':').expect("the address has been validated");
        let ip = match host {
            "debian" | "twin" => "127.0.1.1",
            "localhost" => "127.0.0.1",
            "far" => "10.0.0.2",
            "nowhere" => return Err(io::Error::other("Name or service not known")),
            ip => ip.trim_matches(['[', ']']),
        };
        Ok(vec![SocketAddr::new(ip.parse().expect(host), port.parse().expect(port))])
    }

    fn config(flags: &[(&str, &str)]) -> NodeConfig {
        let flags: Vec<(&str, String)> =
            flags.iter().map(|(flag, value)| (*flag, (*value).to_owned())).collect();
        NodeConfig::load(None, |_| None, &flags).unwrap()
    }

    /// The addresses that the peer listener would bind, or the error message.
    fn peers_at(peers: &str, more: &[(&str, &str)]) -> Result<Vec<SocketAddr>, String> {
        let config = config(&[&[("id", "1"), ("peers", peers)], more].concat());
        addresses(&config, &config.peer_listen, "--peer-listen", &hosts)
            .map_err(|error| error.to_string())
    }

    fn at(address: &str) -> Vec<SocketAddr> {
        vec![address.parse().unwrap()]
    }

    /// Regression test: each node's own host name resolved to 127.0.1.1, so the node listened only
    /// there. No node could reach another, and nothing was logged.
    #[test]
    fn peer_listener_binds_all_interfaces_for_a_host_name() {
        assert_eq!(peers_at("1=debian:7410,2=far:7410", &[]), Ok(at("[::]:7410")));
        assert_eq!(peers_at("1=debian:7410,2=nowhere:7410", &[]), Ok(at("[::]:7410")));
        // An explicit `--peer-listen` is used as it is.
        let explicit = [("peer-listen", "10.0.0.1:7411")];
        assert_eq!(peers_at("1=debian:7410,2=far:7410", &explicit), Ok(at("10.0.0.1:7411")));
        assert_eq!(peers_at("1=localhost:7410,2=localhost:7411", &[]), Ok(at("127.0.0.1:7410")));
    }

    #[test]
    fn name_resolving_to_loopback_is_rejected_with_remote_peers() {
        let explicit = [("peer-listen", "debian:7410")];
        let refused = peers_at("1=debian:7410,2=far:7410", &explicit).unwrap_err();
        for part in ["--peer-listen debian:7410", "127.0.1.1", "no other machine"] {
            assert!(refused.contains(part), "{refused}");
        }
        assert_eq!(peers_at("1=debian:7410,2=twin:7411", &explicit), Ok(at("127.0.1.1:7410")));
    }

    #[test]
    fn unresolvable_name_reports_the_resolver_error() {
        let refused = peers_at("1=debian:7410,2=far:7410", &[("peer-listen", "nowhere:7410")]);
        let refused = refused.unwrap_err();
        assert!(refused.contains("nowhere:7410") && refused.contains("not known"), "{refused}");
    }

    fn targets(list: &str) -> Vec<Target> {
        let config = config(&[("etcd-listen", list)]);
        let bound = bind_port(&config, PortKind::Etcd, &hosts, &mut |_| Ok(())).unwrap();
        bound.into_iter().map(|(target, ())| target).collect()
    }

    #[test]
    fn address_that_a_list_names_twice_is_bound_once() {
        assert_eq!(targets("localhost:1,127.0.0.1:1"), targets("127.0.0.1:1"));
        assert_eq!(targets("localhost:1,127.0.0.1:2").len(), 2);
    }

    #[test]
    fn ipv6_wildcard_leaves_ipv4_to_a_listed_ipv4_address() {
        let [ipv6, ipv4] = targets("[::]:1,0.0.0.0:1").try_into().unwrap();
        assert!(!ipv6.is_dual_stack && !ipv6.collides_with(ipv4));
        let [alone, _] = targets("[::]:1,0.0.0.0:2").try_into().unwrap();
        assert!(alone.is_dual_stack && alone.collides_with(ipv4));
    }

    #[test]
    fn unavailable_address_family_is_skipped_but_a_port_in_use_is_an_error() {
        let found = [at("[::1]:1"), at("127.0.0.1:1"), at("127.0.0.1:1")].concat();
        let bind = |found: &[SocketAddr], ipv6: Errno| {
            let bind = |at: SocketAddr| if at.is_ipv6() { Err(ipv6.into()) } else { Ok(at) };
            bind_all("localhost:1", "--listen", found, bind).map_err(|error| error.to_string())
        };
        assert_eq!(bind(&found, Errno::AFNOSUPPORT), Ok(at("127.0.0.1:1")));
        assert_eq!(bind(&found, Errno::ADDRNOTAVAIL), Ok(at("127.0.0.1:1")));
        assert!(bind(&found[..1], Errno::ADDRNOTAVAIL).is_err());
        let in_use = bind(&found, Errno::ADDRINUSE).unwrap_err();
        assert!(in_use.contains("localhost:1 (--listen): [::1]:1: "), "{in_use}");
    }
}
