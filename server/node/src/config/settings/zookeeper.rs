//! The settings of the ZooKeeper port.

use protocol::{SESSION_TTL_MS_MAX, SESSION_TTL_MS_MIN};
use support::text::{self, ReadError};
use support::units::{parse_bytes, parse_duration};
use zookeeper::{Ensemble, SaslUsers};

use super::Setting;
use super::values::{path, peers, size, switch};
use crate::config::listen::parse_list;

/// The settings of the ZooKeeper port, in the order in which the help lists them.
pub(super) const SETTINGS: &[Setting] = &[
    Setting {
        flag: "zookeeper-listen",
        value_name: "ADDR,…",
        help: "Addresses to listen on for ZooKeeper clients and four-letter words. A tls:// \
               address always has TLS [default: disabled]",
        set: |draft, text| parse_list(text).map(|list| draft.config.zookeeper.listen = Some(list)),
    },
    Setting {
        flag: "zookeeper-tls-cert",
        value_name: "FILE",
        help: "TLS certificate (PEM) for the ZooKeeper port [default: --tls-cert]",
        set: |draft, text| path(text).map(|file| draft.zookeeper_tls.cert = Some(file)),
    },
    Setting {
        flag: "zookeeper-tls-key",
        value_name: "FILE",
        help: "Private key for --zookeeper-tls-cert [default: --tls-key]",
        set: |draft, text| path(text).map(|file| draft.zookeeper_tls.key = Some(file)),
    },
    Setting {
        flag: "zookeeper-tls-ca",
        value_name: "FILE",
        help: "CA certificate that verifies ZooKeeper clients [default: --tls-ca]",
        set: |draft, text| path(text).map(|file| draft.zookeeper_tls.ca = Some(file)),
    },
    Setting {
        flag: "zookeeper-tls-crl",
        value_name: "FILE",
        help: "Revocation lists of --zookeeper-tls-ca, which apply like --tls-crl [default: none]",
        set: |draft, text| path(text).map(|file| draft.zookeeper_tls.crl = Some(file)),
    },
    Setting {
        flag: "zookeeper-client-certs",
        value_name: "MODE",
        help: "Whether ZooKeeper clients must present a certificate: required, optional or off \
               [default: required if the ZooKeeper port has a CA, otherwise off]",
        set: |draft, text| text.parse().map(|mode| draft.zookeeper_tls.client_certs = Some(mode)),
    },
    Setting {
        flag: "zookeeper-plaintext",
        value_name: "",
        help: "Serve the ZooKeeper port without TLS, even on a non-loopback address or with \
               --tls-cert; tls:// addresses keep TLS",
        set: |draft, text| switch(text).map(|is_set| draft.config.zookeeper.plaintext = is_set),
    },
    Setting {
        flag: "zookeeper-tls-optional",
        value_name: "",
        help: "Also accept ZooKeeper clients without TLS, while they move to TLS; ZooKeeper's \
               client.portUnification",
        set: |draft, text| switch(text).map(|is_set| draft.config.zookeeper.tls_optional = is_set),
    },
    Setting {
        flag: "zookeeper-list-clients",
        value_name: "",
        help: "List the addresses and sessions of ZooKeeper clients in the four-letter words `stat` \
               and `cons`, which need no authentication",
        set: |draft, text| {
            switch(text).map(|is_set| draft.config.zookeeper.options.lists_clients = is_set)
        },
    },
    Setting {
        flag: "zookeeper-anonymous",
        value_name: "",
        help: "Admit ZooKeeper clients that are not users of the cluster, even after \
               authentication is enabled. ACLs still apply",
        set: |draft, text| {
            switch(text).map(|is_set| draft.config.zookeeper.options.admits_anonymous = is_set)
        },
    },
    Setting {
        flag: "zookeeper-sasl-users",
        value_name: "FILE",
        help: "File with one NAME:PASSWORD per line, for SASL DIGEST-MD5 [default: none]",
        set: |draft, text| {
            sasl_users(text).map(|users| draft.config.zookeeper.options.sasl_users = users)
        },
    },
    Setting {
        flag: "zookeeper-sasl-superuser",
        value_name: "NAME",
        help: "SASL user that bypasses all ACLs, or `none`; ZooKeeper's superUser [default: none]",
        set: |draft, text| {
            if text.is_empty() || text.contains([',', ':']) {
                return Err("one SASL user name, or `none`".to_owned());
            }
            let name = (text != "none").then(|| text.to_owned());
            draft.config.zookeeper.options.sasl_superuser = name;
            Ok(())
        },
    },
    Setting {
        flag: "zookeeper-require-sasl",
        value_name: "",
        help: "Reject ZooKeeper clients that do not authenticate through SASL; ZooKeeper's \
               sessionRequireClientSASLAuth",
        set: |draft, text| {
            switch(text).map(|is_set| draft.config.zookeeper.options.requires_sasl = is_set)
        },
    },
    Setting {
        flag: "zookeeper-super-digest",
        value_name: "NAME:HASH",
        help: "Identity in the digest scheme that bypasses all ACLs; ZooKeeper's superDigest \
               [default: none]",
        set: |draft, text| {
            digest(text).map(|id| draft.config.zookeeper.options.super_digest = Some(id))
        },
    },
    Setting {
        flag: "zookeeper-read-only",
        value_name: "",
        help: "Serve stale reads to ZooKeeper clients that accept them while this node has no \
               leader; ZooKeeper's readonlymode.enabled",
        set: |draft, text| {
            switch(text).map(|is_set| draft.config.zookeeper.options.serves_read_only = is_set)
        },
    },
    Setting {
        flag: "zookeeper-no-ttl-znodes",
        value_name: "",
        help: "Reject the creation of TTL znodes, as ZooKeeper does without extendedTypesEnabled",
        set: |draft, text| {
            switch(text).map(|is_set| draft.config.zookeeper.options.rejects_ttl_znodes = is_set)
        },
    },
    Setting {
        flag: "zookeeper-servers",
        value_name: "ID=ADDR,…",
        help: "The ZooKeeper ports of all nodes, to list in /zookeeper/config; Curator replaces \
               its connect string with them [default: none]",
        set: |draft, text| {
            peers(text).map(|(it, _)| draft.config.zookeeper.options.ensemble = Ensemble::new(&it))
        },
    },
    Setting {
        flag: "zookeeper-packet-bytes-max",
        value_name: "BYTES",
        help: "Maximum size of a ZooKeeper request, from 64 to 4MiB; ZooKeeper's jute.maxbuffer \
               [default: 1048575]",
        set: |draft, text| {
            packet_bytes(text).map(|bytes| draft.config.zookeeper.options.packet_bytes_max = bytes)
        },
    },
    Setting {
        flag: "zookeeper-session-timeout-min",
        value_name: "TIME",
        help: "Shortest session timeout that a ZooKeeper client gets, from 1s to 24h; ZooKeeper's \
               minSessionTimeout [default: 4s]",
        set: |draft, text| {
            timeout_ms(text).map(|ms| draft.config.zookeeper.options.session_timeout_ms_min = ms)
        },
    },
    Setting {
        flag: "zookeeper-session-timeout-max",
        value_name: "TIME",
        help: "Longest session timeout that a ZooKeeper client gets, from 1s to 24h; ZooKeeper's \
               maxSessionTimeout [default: 40s]",
        set: |draft, text| {
            timeout_ms(text).map(|ms| draft.config.zookeeper.options.session_timeout_ms_max = ms)
        },
    },
    Setting {
        flag: "zookeeper-container-grace",
        value_name: "TIME",
        help: "How long a container znode stays after its last child was deleted, from 1ms to 24h \
               [default: 60s]",
        set: |draft, text| {
            grace_ms(text).map(|ms| draft.config.zookeeper.options.container_grace_ms = ms)
        },
    },
];

fn packet_bytes(text: &str) -> Result<usize, String> {
    parse_bytes(text)?;
    let bytes = size(text, 64..=4 << 20).map_err(|_| {
        "a size from 64 bytes to 4MiB: the log stores a request with its client's identities, in at \
         most 8MiB, so a larger jute.maxbuffer has no equivalent"
    })?;
    Ok(usize::try_from(bytes).expect("at most 4 MiB"))
}

fn sasl_users(file: &str) -> Result<SaslUsers, String> {
    let expected = |problem| format!("a file with one NAME:PASSWORD per line ({problem})");
    let text = text::read(&path(file)?, text::FILE_MIB_MAX).map_err(|error| {
        // The description of an encoding error would quote a byte of a password.
        let is_encoding = matches!(error, ReadError::Encoding(_));
        expected(if is_encoding { "save the file as UTF-8".to_owned() } else { error.to_string() })
    })?;
    text.parse().map_err(expected)
}

fn digest(text: &str) -> Result<String, String> {
    // The Base64 encoding of a SHA-1 hash has 28 characters.
    let is_hash = |hash: &str| hash.len() == 28 && hash.ends_with('=');
    match text.split_once(':') {
        Some((name, hash)) if !name.is_empty() && is_hash(hash) => Ok(text.to_owned()),
        _ => Err("NAME:HASH, where HASH is the SHA-1 hash of NAME:PASSWORD in Base64".to_owned()),
    }
}

fn timeout_ms(text: &str) -> Result<u64, String> {
    let ms = u64::try_from(parse_duration(text)?.as_millis()).ok();
    let ms = ms.filter(|ms| (SESSION_TTL_MS_MIN..=SESSION_TTL_MS_MAX).contains(ms));
    ms.ok_or_else(|| "a duration from 1s to 24h".to_owned())
}

fn grace_ms(text: &str) -> Result<u64, String> {
    let ms = u64::try_from(parse_duration(text)?.as_millis()).ok();
    let ms = ms.filter(|ms| (1..=SESSION_TTL_MS_MAX).contains(ms));
    ms.ok_or_else(|| "a duration from 1ms to 24h".to_owned())
}
