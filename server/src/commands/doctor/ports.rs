//! Checks which processes listen on the node's ports. It only reads `/proc`, and neither connects
//! to a port nor binds one.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::path::PathBuf;

use node::config::NodeConfig;

use super::finding::Finding;

/// The state code of a listening socket in `/proc/net/tcp`.
const TCP_LISTEN: &str = "0A";

/// The process name of a holdfast node in `/proc/PID/comm`.
const PROCESS_NAME: &str = "holdfast";

/// A listening TCP socket.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Listener {
    address: SocketAddr,
    inode: String,
}

/// Checks each listen address of the node. Host names that do not resolve are skipped, because the
/// startup checks report them.
pub(super) fn ports(config: &NodeConfig) -> Vec<Finding> {
    let table = |name: &str| fs::read_to_string(format!("/proc/net/{name}")).unwrap_or_default();
    let listeners = [parse(&table("tcp")), parse(&table("tcp6"))].concat();
    let finding = |(flag, address): (&str, &str)| {
        let wanted: Vec<SocketAddr> = address.to_socket_addrs().ok()?.collect();
        Some(port(flag, address, &wanted, &listeners))
    };
    config.listeners().into_iter().filter_map(finding).collect()
}

fn port(flag: &str, address: &str, wanted: &[SocketAddr], listeners: &[Listener]) -> Finding {
    let is_taken =
        |listener: &&Listener| wanted.iter().any(|wanted| overlap(*wanted, listener.address));
    let Some(taken) = listeners.iter().find(is_taken) else {
        return Finding::ok("port", format!("{address} is free"));
    };
    match holder(&taken.inode) {
        Some((id, name)) if name == PROCESS_NAME => {
            Finding::ok("port", format!("{address} is in use by a node (process {id})"))
        }
        Some((id, name)) => Finding::bad(
            "port",
            format!("{address} is in use by {name} (process {id})"),
            format!("stop that process, or choose another port with {flag}"),
        ),
        None => Finding::warning(
            "port",
            format!("{address} is in use by a process that only root can identify"),
            format!("if the process is not a holdfast node, choose another port with {flag}"),
        ),
    }
}

fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let any = |address: SocketAddr| address.ip().is_unspecified();
    one.port() == other.port() && (one.ip() == other.ip() || any(one) || any(other))
}

/// Parses the listening sockets from the contents of `/proc/net/tcp` or `tcp6`.
fn parse(table: &str) -> Vec<Listener> {
    let listener = |line: &str| {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        let (address, state, inode) = (fields.get(1)?, fields.get(3)?, fields.get(9)?);
        let listener = Listener { address: parse_address(address)?, inode: (*inode).to_owned() };
        (*state == TCP_LISTEN).then_some(listener)
    };
    table.lines().skip(1).filter_map(listener).collect()
}

/// Parses a kernel socket address. The host consists of 32-bit words in little-endian order:
/// `0100007F:1CE8` is 127.0.0.1:7400.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (host, port) = text.split_once(':')?;
    let words = host.as_bytes().chunks(8).map(|word| {
        let word = std::str::from_utf8(word).ok()?;
        u32::from_str_radix(word, 16).ok().map(u32::to_le_bytes)
    });
    let bytes = words.collect::<Option<Vec<_>>>()?.concat();
    let ip = match <[u8; 4]>::try_from(&*bytes) {
        Ok(four) => IpAddr::from(Ipv4Addr::from(four)),
        Err(_) => IpAddr::from(Ipv6Addr::from(<[u8; 16]>::try_from(&*bytes).ok()?)).to_canonical(),
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

/// The id and name of the process that owns a socket, if the current user may inspect that process.
fn holder(inode: &str) -> Option<(u32, String)> {
    let link = PathBuf::from(format!("socket:[{inode}]"));
    let ids = fs::read_dir("/proc").ok()?.flatten();
    let mut ids = ids.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let id = ids.find(|id| {
        let files = fs::read_dir(format!("/proc/{id}/fd")).into_iter().flatten().flatten();
        files.filter_map(|file| fs::read_link(file.path()).ok()).any(|file| file == link)
    })?;
    let name = fs::read_to_string(format!("/proc/{id}/comm")).ok()?;
    Some((id, name.trim().to_owned()))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::super::finding::Grade;
    use super::*;

    const TABLE: &str = "\
  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 0100007F:1CE8 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4242 1
   1: 0100007F:1CE9 0100007F:A2B4 01 00000000:00000000 00:00000000 00000000     0        0 4243 1
";

    #[test]
    fn listening_sockets_are_parsed_from_proc() {
        let address = "127.0.0.1:7400".parse().unwrap();
        assert_eq!(parse(TABLE), [Listener { address, inode: "4242".to_owned() }]);
        let six = parse_address("00000000000000000000000001000000:1CE8");
        assert_eq!(six, Some("[::1]:7400".parse().unwrap()));
        assert_eq!(parse_address("0000000000000000FFFF00000100007F:1CE8"), Some(address));
    }

    #[test]
    fn port_in_use_is_reported_with_its_process() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let wanted = [taken.local_addr().unwrap()];
        let address = wanted[0].to_string();
        let listeners = parse(&fs::read_to_string("/proc/net/tcp").unwrap());
        let found = port("--listen", &address, &wanted, &listeners);
        assert_eq!(found.grade, Grade::Bad, "{found:?}");
        assert!(found.text.contains(&format!("process {}", std::process::id())), "{found:?}");
        assert_eq!(port("--listen", &address, &wanted, &[]).grade, Grade::Ok);
    }
}
