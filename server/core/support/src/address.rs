//! Parses `host:port` addresses, and the URLs that people type for them. This module never resolves
//! a name.

use std::net::{IpAddr, Ipv6Addr};

/// Describes a valid address, for error messages.
const ALLOWED: &str = "an address `host:port` with a port from 1 to 65535";

/// An address that was typed as `host:port` or as a URL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Endpoint {
    /// The address as `host:port`.
    pub address: String,
    /// Whether the scheme asks for TLS: true for `https://`, false for `http://`, and `None`
    /// without either. A caller must never use plaintext where the scheme asks for TLS.
    pub wants_tls: Option<bool>,
}

/// Parses `host:port`, with an optional `http://`, `https://` or `tcp://`, trailing slashes and
/// surrounding whitespace. On failure, returns a description of a valid address, with the cause.
pub fn parse_endpoint(text: &str) -> Result<Endpoint, String> {
    let because = |cause: &str| format!("{ALLOWED} ({cause})");
    let text = text.trim();
    let (scheme, rest) = text.split_once("://").unwrap_or(("tcp", text));
    let wants_tls = match scheme.to_ascii_lowercase().as_str() {
        "https" => Some(true),
        "http" => Some(false),
        "tcp" => None,
        "unix" | "unixs" => return Err(because("Unix sockets are not supported")),
        _ => return Err(because("the scheme of a URL must be http:// or https://")),
    };
    let address = rest.trim_end_matches('/');
    if split(address).is_some() {
        return Ok(Endpoint { address: address.to_owned(), wants_tls });
    }
    Err(mistake_in(address).map_or_else(|| ALLOWED.to_owned(), because))
}

/// Names the likely mistake in an invalid address.
fn mistake_in(address: &str) -> Option<&'static str> {
    let is_ipv6 = |text: &str| text.parse::<Ipv6Addr>().is_ok();
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let in_brackets = address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    if address.contains('@') {
        Some("it must not contain a user or a password")
    } else if address.contains(['/', '?', '#']) {
        Some("it must not have a path")
    } else if is_ipv6(address) || is_ipv6(host) {
        Some("an IPv6 address needs brackets before the port, as in [::1]:7400")
    } else if host.is_empty() || address.bytes().all(|byte| byte.is_ascii_digit()) {
        Some("the host is missing")
    } else if is_host(address) || in_brackets.is_some_and(is_ipv6) {
        Some("the port is missing")
    } else if address.contains([';', ' ']) {
        Some("separate addresses with commas")
    } else {
        None
    }
}

/// Checks that `text` is `host:port`. On failure, returns a description of a valid address.
///
/// The host is a name, an IPv4 address, or an IPv6 address in brackets. This is the strict form that
/// nodes store and exchange; [`parse_endpoint`] reads what people type.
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
        return inner.parse::<Ipv6Addr>().ok().map(|_| (inner, port));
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
    fn url_gives_its_address_and_whether_it_asks_for_tls() {
        for (text, address, wants_tls) in [
            (" a:1\r", "a:1", None),
            ("tcp://a:1", "a:1", None),
            ("http://127.0.0.1:7400/", "127.0.0.1:7400", Some(false)),
            ("HTTPS://[::1]:7400", "[::1]:7400", Some(true)),
        ] {
            assert_eq!(parse_endpoint(text), Ok(Endpoint { address: address.into(), wants_tls }));
        }
    }

    #[test]
    fn invalid_endpoint_names_the_cause() {
        for (text, cause) in [
            ("https://db", "port is missing"),
            ("[::1]", "port is missing"),
            (":7400", "host is missing"),
            ("7400", "host is missing"),
            ("::1:7400", "brackets"),
            ("a:2181/kafka", "path"),
            ("http://u:p@a:1", "password"),
            ("unix:///run/etcd.sock", "Unix sockets"),
            ("ftp://a:1", "scheme"),
            ("a:1;b:1", "commas"),
        ] {
            let error = parse_endpoint(text).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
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
