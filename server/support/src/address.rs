//! Syntactic checks of `host:port` addresses. This module never resolves a name.

use std::net::IpAddr;

/// Describes a valid address, for error messages.
const ALLOWED: &str = "an address `host:port` with a port from 1 to 65535";

/// Checks that `text` is `host:port`. On failure, returns a description of a valid address.
///
/// The host is a name, an IPv4 address, or an IPv6 address in brackets.
pub fn check_address(text: &str) -> Result<String, String> {
    split(text).map_or_else(|| Err(ALLOWED.to_owned()), |_| Ok(text.to_owned()))
}

/// Whether the host of `address` is `0.0.0.0` or `[::]`, which other machines cannot connect to.
pub fn is_wildcard(address: &str) -> bool {
    let host = split(address).map_or("", |(host, _)| host);
    host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
}

/// Whether the host of `address` is a loopback address or `localhost`.
pub fn is_local(address: &str) -> bool {
    let host = split(address).map_or("", |(host, _)| host);
    is_localhost(host) || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Whether the host of `address` is a name other than `localhost`.
pub fn is_name(address: &str) -> bool {
    let host = split(address).map_or("", |(host, _)| host);
    host.parse::<IpAddr>().is_err() && !is_localhost(host)
}

/// Whether `host` is `localhost` or one of its common aliases.
pub fn is_localhost(host: &str) -> bool {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    let names = ["localhost", "localhost.localdomain", "ip6-localhost", "ip6-loopback"];
    names.contains(&host.as_str()) || host.ends_with(".localhost")
}

/// The wildcard address `[::]` with the port of `address`.
pub fn wildcard_of(address: &str) -> String {
    let port = split(address).map_or(0, |(_, port)| port);
    format!("[::]:{port}")
}

fn split(text: &str) -> Option<(&str, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let port = port.parse().ok().filter(|port| *port > 0)?;
    if let Some(inner) = host.strip_prefix('[') {
        let inner = inner.strip_suffix(']')?;
        return inner.parse::<std::net::Ipv6Addr>().ok().map(|_| (inner, port));
    }
    is_host(host).then_some((host, port))
}

fn is_host(host: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    !host.is_empty() && host.bytes().all(allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_ip_addresses_with_a_port_are_accepted() {
        for good in ["127.0.0.1:7400", "localhost:1", "node-1.example.org:65535", "[::1]:7400"] {
            assert_eq!(check_address(good).as_deref(), Ok(good));
        }
    }

    #[test]
    fn malformed_addresses_are_rejected() {
        for bad in [
            "",
            ":",
            "7400",
            "localhost",
            ":7400",
            "a:0",
            "a:65536",
            "a:b",
            "::1:7400",
            "[x]:1",
            "a b:1",
        ] {
            assert!(check_address(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn only_unspecified_addresses_are_wildcards() {
        assert!(is_wildcard("0.0.0.0:7400"));
        assert!(is_wildcard("[::]:7400"));
        assert!(!is_wildcard("127.0.0.1:7400"));
        assert!(!is_wildcard("localhost:7400"));
    }
}
