//! Protects the admin port against DNS rebinding.
//!
//! A malicious web page can point its own domain name at this node's address. The browser then
//! treats the node's responses as same-origin. The `Host` header still carries the attacker's
//! domain, so the node rejects host names that it does not know.

use std::net::IpAddr;

use crate::config::is_localhost;
use crate::ports::host_of;

/// Whether a `Host` header refers to this node: an IP address, `localhost`, or one of `names`.
pub(super) fn is_known(header: &str, names: &[String]) -> bool {
    let host = host_of(header);
    let is_address = host.parse::<IpAddr>().is_ok();
    let host = host.trim_end_matches('.');
    let is_named =
        || names.iter().any(|name| name.trim_end_matches('.').eq_ignore_ascii_case(host));
    is_address || is_localhost(host) || (!host.is_empty() && is_named())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ip_addresses_localhost_and_own_names_are_known() {
        let names = ["db-1.example.org".to_owned()];
        for known in [
            "127.0.0.1:7420",
            "10.0.0.1",
            "[::1]:7420",
            "[fe80::1]",
            "localhost:7420",
            "LOCALHOST",
            "db-1.example.org:7420",
            "DB-1.example.org.",
        ] {
            assert!(is_known(known, &names), "{known}");
        }
        for other in
            ["", ":7420", "evil.example.org", "db-1.example.org.evil.org:7420", "1.2.3.4.evil.org"]
        {
            assert!(!is_known(other, &names), "{other}");
        }
    }
}
