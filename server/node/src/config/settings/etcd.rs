//! The settings of the etcd port.

use std::time::Duration;

use protocol::{SESSION_TTL_MS_MAX, SESSION_TTL_MS_MIN};
use support::address::parse_endpoint;
use support::units::parse_duration;

use super::Setting;
use super::values::{number, path, size, switch};
use crate::config::listen::{parse_list, scheme};

/// The settings of the etcd port, in the order in which the help lists them.
pub(super) const SETTINGS: &[Setting] = &[
    Setting {
        flag: "etcd-listen",
        value_name: "ADDR,…",
        help: "Addresses or URLs to listen on for etcd clients: gRPC, the JSON gateway and etcd's \
               HTTP routes. An http:// address has no TLS [default: disabled]",
        set: |draft, text| parse_list(text).map(|list| draft.config.etcd.listen = Some(list)),
    },
    Setting {
        flag: "etcd-advertise",
        value_name: "URL,…",
        help: "URLs at which etcd clients reach this node, as the member list reports them \
               [default: --etcd-listen, without loopback addresses if it has others, and with the \
               host of --advertise in place of a wildcard]",
        set: |draft, text| urls(text).map(|urls| draft.config.etcd.options.advertise = urls),
    },
    Setting {
        flag: "etcd-name",
        value_name: "NAME",
        help: "Name of this node in the member list that etcd clients see [default: holdfast-ID]",
        set: |draft, text| name(text).map(|name| draft.config.etcd.name = Some(name)),
    },
    Setting {
        flag: "etcd-quota-bytes",
        value_name: "BYTES",
        help: "Size of the keys, values and history above which an etcd write raises the NOSPACE \
               alarm, or 0 for no quota; etcd's --quota-backend-bytes [default: 0]",
        set: |draft, text| {
            size(text, 0..=u64::MAX).map(|bytes| draft.config.etcd.options.quota_bytes = bytes)
        },
    },
    Setting {
        flag: "etcd-reconfig-stable-ms",
        value_name: "MS",
        help: "How long a majority of the voters must have been connected before an etcd client \
               may add or remove a member [default: 5000]",
        set: |draft, text| {
            let stable = Duration::from_millis(number(text, 0..=3_600_000)?);
            draft.config.etcd.options.reconfig_stable = stable;
            Ok(())
        },
    },
    Setting {
        flag: "etcd-tls-cert",
        value_name: "FILE",
        help: "TLS certificate (PEM) for the etcd port [default: --tls-cert]",
        set: |draft, text| path(text).map(|file| draft.etcd_tls.cert = Some(file)),
    },
    Setting {
        flag: "etcd-tls-key",
        value_name: "FILE",
        help: "Private key for --etcd-tls-cert [default: --tls-key]",
        set: |draft, text| path(text).map(|file| draft.etcd_tls.key = Some(file)),
    },
    Setting {
        flag: "etcd-tls-ca",
        value_name: "FILE",
        help: "CA certificate that verifies etcd clients [default: --tls-ca]",
        set: |draft, text| path(text).map(|file| draft.etcd_tls.ca = Some(file)),
    },
    Setting {
        flag: "etcd-tls-crl",
        value_name: "FILE",
        help: "Revocation lists of --etcd-tls-ca, which apply like --tls-crl [default: none]",
        set: |draft, text| path(text).map(|file| draft.etcd_tls.crl = Some(file)),
    },
    Setting {
        flag: "etcd-client-certs",
        value_name: "MODE",
        help: "Whether etcd clients must present a certificate: required, optional or off \
               [default: required if the etcd port has a CA, otherwise off]",
        set: |draft, text| text.parse().map(|mode| draft.etcd_tls.client_certs = Some(mode)),
    },
    Setting {
        flag: "etcd-plaintext",
        value_name: "",
        help: "Serve the etcd port without TLS, even on a non-loopback address or with --tls-cert; \
               https:// addresses keep TLS. Until authentication is enabled, anyone who can reach \
               the port has full access",
        set: |draft, text| switch(text).map(|plaintext| draft.config.etcd.plaintext = plaintext),
    },
    Setting {
        flag: "etcd-partial-snapshots",
        value_name: "",
        help: "Let `etcdctl snapshot save` omit logs and znodes instead of failing",
        set: |draft, text| switch(text).map(|it| draft.config.etcd.options.partial_snapshots = it),
    },
    Setting {
        flag: "etcd-plaintext-snapshots",
        value_name: "",
        help: "Let `etcdctl snapshot save` write plaintext although this node encrypts its data",
        set: |draft, text| {
            switch(text).map(|it| draft.config.etcd.options.plaintext_snapshots = it)
        },
    },
    Setting {
        flag: "etcd-request-bytes-max",
        value_name: "BYTES",
        help: "Maximum size of an etcd write request, up to 8MiB; etcd's --max-request-bytes \
               [default: 1536KiB]",
        set: |draft, text| {
            let bytes = usize::try_from(size(text, 1..=8 << 20)?).expect("at most 8 MiB");
            draft.config.etcd.options.request_bytes_max = bytes;
            Ok(())
        },
    },
    Setting {
        flag: "etcd-txn-ops-max",
        value_name: "N",
        help: "Maximum number of comparisons, and of operations per branch, in an etcd \
               transaction; etcd's --max-txn-ops [default: 128]",
        set: |draft, text| {
            number(text, 1..=1 << 20).map(|count| draft.config.etcd.options.txn_ops_max = count)
        },
    },
    Setting {
        flag: "etcd-streams-max",
        value_name: "N",
        help: "Maximum number of concurrent calls on one etcd connection; further calls wait in \
               the client [default: 16384]",
        set: |draft, text| {
            number(text, 1..=u32::MAX).map(|count| draft.config.etcd.options.streams_max = count)
        },
    },
    Setting {
        flag: "etcd-watch-progress-interval",
        value_name: "TIME",
        help: "Interval between progress notifications to an idle etcd watch that asks for them, \
               from 100ms to 24h; etcd's --watch-progress-notify-interval [default: 5s]",
        set: |draft, text| {
            let allowed = Duration::from_millis(100)..=Duration::from_hours(24);
            let interval = Some(parse_duration(text)?).filter(|it| allowed.contains(it));
            let interval = interval.ok_or("a time from 100ms to 24h")?;
            draft.config.etcd.options.watch_progress_interval = interval;
            Ok(())
        },
    },
    Setting {
        flag: "etcd-token-ttl",
        value_name: "TIME",
        help: "How long an etcd client's login token stays valid without being used, from 1s to \
               24h; etcd's --auth-token-ttl [default: 5m]",
        set: |draft, text| token_ttl(text).map(|ttl| draft.config.etcd.options.token_ttl = ttl),
    },
];

fn name(text: &str) -> Result<String, String> {
    let is_valid = state::is_valid_name(text) && !text.contains([',', '=']);
    let allowed = "a name of 1 to 255 bytes without spaces, commas and equals signs";
    if is_valid { Ok(text.to_owned()) } else { Err(allowed.to_owned()) }
}

/// Parses the TTL of login tokens. A token is a session, so the limits of sessions apply.
fn token_ttl(text: &str) -> Result<Duration, String> {
    let allowed =
        Duration::from_millis(SESSION_TTL_MS_MIN)..=Duration::from_millis(SESSION_TTL_MS_MAX);
    let ttl = parse_duration(text)?;
    if allowed.contains(&ttl) { Ok(ttl) } else { Err("a duration from 1s to 24h".to_owned()) }
}

/// Parses a comma-separated list of `http://HOST:PORT` or `https://HOST:PORT`.
fn urls(text: &str) -> Result<Vec<String>, String> {
    let url = |url: &str| {
        let endpoint = parse_endpoint(url).ok().filter(|it| it.wants_tls.is_some())?;
        Some(scheme(endpoint.wants_tls).to_owned() + &endpoint.address)
    };
    let urls: Option<_> = text.split(',').map(url).collect();
    let allowed = "a list of URLs such as https://db-1.example.org:2379, of at most 2048 bytes";
    urls.filter(|_| text.len() <= 2_048).ok_or_else(|| allowed.to_owned())
}
