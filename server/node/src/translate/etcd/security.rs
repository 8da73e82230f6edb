//! Translates etcd's TLS and authentication flags.
//!
//! A certificate that etcd generates or takes from the system becomes a path that the operator must
//! fill, so the node does not start without it.

use support::address::is_local;

use super::flags::EMPTY;
use super::{Url, duration_ms, take_count};
use crate::config::etcd_absence;
use crate::translate::NoteKind;
use crate::translate::cluster::Cluster;
use crate::translate::draft::Draft;
use crate::translate::error::{TranslateError, invalid};

/// The TLS flags of etcd's client port or peer port.
struct Files {
    /// The certificate and its key.
    identity: Option<(String, String)>,
    ca: Option<String>,
    crl: Option<String>,
    /// Whether `--client-cert-auth` or `--peer-client-cert-auth` is set.
    authenticates: bool,
}

/// The files of a port that requires certificates.
struct Verified {
    cert: String,
    key: String,
    ca: String,
    crl: Option<String>,
}

pub(super) fn apply(
    draft: &mut Draft<'_>,
    clients: &[Url],
    peers: &[Url],
    cluster: &mut Cluster,
) -> Result<(), TranslateError> {
    let (of_clients, of_peers) = (Files::take(draft, "")?, Files::take(draft, "peer-")?);
    let crls = [
        ("client-crl-file", of_clients.crl.is_some(), "etcd-tls-crl"),
        ("peer-crl-file", of_peers.crl.is_some(), "tls-crl"),
    ];
    let has_client_tls = clients.iter().any(|url| url.has_tls);
    let client_files = has_client_tls.then(|| client_tls(draft, of_clients)).flatten();
    if clients.iter().any(|url| !url.has_tls && !is_local(&url.address)) {
        draft.set("etcd-plaintext", true);
    }
    if cluster.has_peer_tls {
        peer_tls(draft, of_peers);
    }
    for (name, _, flag) in crls.into_iter().filter(|(_, is_given, _)| *is_given) {
        if draft.value(flag).is_some() {
            let text = "the list applies to every port that trusts its CA, and only to that CA's \
                certificates; etcd compares only serial numbers, so follow any warning of \
                `holdfast config check` about it";
            draft.note(NoteKind::Changed, name, text);
        } else {
            draft.note(NoteKind::Ignored, name, "the port requests no certificates");
        }
    }
    let has_only_client_tls = !cluster.has_peer_tls && clients.iter().all(|url| url.has_tls);
    if let Some(files) = client_files.filter(|_| has_only_client_tls) {
        if cluster.peers.len() == 1 {
            // A single node has no peers to agree with, so all its ports can require certificates.
            cluster.peers.clear();
            set_native(draft, files);
        } else {
            let text = "etcd's clients need a certificate, but without TLS between peers, local \
                processes reach the native port without one; to avoid this, translate with https:// \
                peer URLs and peer certificates";
            draft.note(NoteKind::Weaker, "listen-peer-urls", text);
        }
    }
    if draft.value("tls-cert").is_some() && peers.iter().any(|url| !url.has_tls) {
        let text = "the peer port requires TLS, also at etcd's http:// addresses";
        draft.note(NoteKind::Changed, "listen-peer-urls", text);
    }
    restrictions(draft, has_client_tls, cluster.has_peer_tls);
    if draft.take_switch("enable-grpc-gateway")? == Some(false) {
        draft.note(NoteKind::Weaker, "enable-grpc-gateway", "the JSON gateway is always enabled");
    }
    tokens(draft)
}

impl Files {
    fn take(draft: &mut Draft<'_>, side: &str) -> Result<Files, TranslateError> {
        let [cert, key, ca, old_ca] = ["cert-file", "key-file", "trusted-ca-file", "ca-file"]
            .map(|name| draft.take(&format!("{side}{name}")));
        if ca.is_none() && old_ca.is_some() {
            let problem = format!(
                "etcd 3.3 requires certificates from this CA, and later versions ignore it; rename \
                 it to {side}trusted-ca-file, or remove it"
            );
            return Err(invalid(format!("{side}ca-file"), problem));
        }
        let crl = draft.take(if side.is_empty() { "client-crl-file" } else { "peer-crl-file" });
        let authenticates = draft.is_on(&format!("{side}client-cert-auth"))?;
        let (auto_tls, identity) = (format!("{side}auto-tls"), cert.zip(key));
        if draft.is_on(&auto_tls)? && identity.is_none() && (ca.is_some() || authenticates) {
            let text = "with a generated certificate, etcd ignores its CA and verifies no \
                certificates, but the node requires them";
            draft.note(NoteKind::Changed, &auto_tls, text);
        }
        Ok(Files { identity, ca, crl, authenticates })
    }
}

/// Sets TLS on the etcd port. Returns its files if clients need a certificate.
fn client_tls(draft: &mut Draft<'_>, files: Files) -> Option<Verified> {
    let (cert, key) = identity(draft, files.identity, "", "etcd");
    draft.set("etcd-tls-cert", &cert);
    draft.set("etcd-tls-key", &key);
    // With a CA, etcd requires a certificate even without `--client-cert-auth`.
    let ca = files.ca.or_else(|| files.authenticates.then(|| missing_ca(draft, "", "etcd-ca.crt")));
    draft.set("etcd-client-certs", if ca.is_some() { "required" } else { "off" });
    let ca = ca?;
    draft.set("etcd-tls-ca", &ca);
    if let Some(crl) = &files.crl {
        draft.set("etcd-tls-crl", crl);
    }
    // etcd takes the user only from the common name, never from an alternative name.
    draft.set("certificate-names", "per-port");
    if !files.authenticates {
        let text = "without this flag, etcd takes no user from a client certificate, but holdfast \
            does: once authentication is enabled, a certificate for a user's name needs no password";
        draft.note(NoteKind::Weaker, "client-cert-auth", text);
    }
    Some(Verified { cert, key, ca, crl: files.crl })
}

/// Sets TLS on the peer port and the native port.
fn peer_tls(draft: &mut Draft<'_>, files: Files) {
    let (cert, key) = identity(draft, files.identity, "peer-", "node");
    let ca = files.ca.unwrap_or_else(|| missing_ca(draft, "peer-", "ca.crt"));
    draft.take("peer-client-key-file");
    if draft.take("peer-client-cert-file").is_some_and(|outgoing| outgoing != cert) {
        let text = format!(
            "a node also connects to its peers with {cert}, so that certificate needs the usages \
             serverAuth and clientAuth"
        );
        draft.note(NoteKind::Action, "peer-client-cert-file", text);
    }
    set_native(draft, Verified { cert, key, ca, crl: files.crl });
}

fn identity(
    draft: &mut Draft<'_>,
    given: Option<(String, String)>,
    side: &str,
    stem: &str,
) -> (String, String) {
    given.unwrap_or_else(|| {
        let [cert, key] = ["crt", "key"].map(|ending| draft.tls_path(&format!("{stem}.{ending}")));
        let text = format!(
            "holdfast generates no certificate when it starts; create {cert} and {key}, for example \
             with `holdfast cert node`"
        );
        draft.note(NoteKind::Action, &format!("{side}cert-file"), text);
        (cert, key)
    })
}

fn missing_ca(draft: &mut Draft<'_>, side: &str, file: &str) -> String {
    let ca = draft.tls_path(file);
    let text = format!("holdfast verifies certificates only with a CA file; copy the CA to {ca}");
    draft.note(NoteKind::Action, &format!("{side}trusted-ca-file"), text);
    ca
}

fn set_native(draft: &mut Draft<'_>, files: Verified) {
    draft.set("tls-cert", files.cert);
    draft.set("tls-key", files.key);
    draft.set("tls-ca", files.ca);
    if let Some(crl) = files.crl {
        draft.set("tls-crl", crl);
    }
}

/// Reports the restrictions that are in effect in etcd, and that holdfast cannot enforce.
fn restrictions(draft: &mut Draft<'_>, has_client_tls: bool, has_peer_tls: bool) {
    for (name, applies, unrestricted) in [
        ("client-cert-allowed-cn", has_client_tls, ""),
        ("client-cert-allowed-hostname", has_client_tls, ""),
        ("cipher-suites", has_client_tls, ""),
        ("tls-min-version", has_client_tls, "TLS1.2"),
        ("peer-cert-allowed-cn", has_peer_tls, ""),
        ("peer-cert-allowed-hostname", has_peer_tls, ""),
        ("host-whitelist", true, "*"),
    ] {
        if draft.take(name).is_some_and(|value| value != unrestricted) {
            let kind = if applies { NoteKind::Weaker } else { NoteKind::Ignored };
            draft.note(kind, name, etcd_absence(name).expect("the flag has no equivalent"));
        }
    }
}

fn tokens(draft: &mut Draft<'_>) -> Result<(), TranslateError> {
    const NAME: &str = "auth-token";
    let mut ttl_ms = take_count(draft, "auth-token-ttl")?.map(|it| it.saturating_mul(1_000));
    let options = draft.take(NAME).unwrap_or_default();
    if options == EMPTY || options.starts_with(',') {
        let text = "without a token type, etcd allows no password login, but holdfast does";
        draft.note(NoteKind::Weaker, NAME, text);
    } else if options.starts_with("jwt") {
        let option = |name: &str| {
            let value = options.split(',').find_map(|it| it.strip_prefix(name)?.strip_prefix('='));
            value.filter(|value| !value.is_empty())
        };
        ttl_ms = option("ttl").map(|ttl| duration_ms(NAME, ttl)).transpose()?;
        if let (Some(key), None) = (option("pub-key"), option("priv-key")) {
            draft.set("jwt-keys", key);
            draft.set("jwt-etcd-tokens", true);
            // In etcd, the same users have both passwords and tokens.
            draft.set("jwt-password-users", true);
            let text = "holdfast accepts the JWTs that this key verifies, but unlike etcd also \
                passwords, tokens whose `revision` precedes a change to users or roles, and the \
                key's other signature algorithms";
            draft.note(NoteKind::Weaker, NAME, text);
        } else {
            let text = "holdfast issues its own tokens, which expire only while unused; if another \
                service signs JWTs with etcd's key, add --set jwt_keys=PUBLIC_KEY_FILE --set \
                jwt_etcd_tokens=true --set jwt_password_users=true";
            draft.note(NoteKind::Changed, NAME, text);
        }
    }
    if let Some(ms) = ttl_ms {
        let ms = draft.clamp("auth-token-ttl", ms, 1_000..=86_400_000, "ms");
        draft.set("etcd-token-ttl", format!("{ms}ms"));
    }
    Ok(())
}
