//! Translates etcd's TLS and authentication flags.
//!
//! A certificate that etcd generates or takes from the system becomes a path that the operator must
//! fill, so the node does not start without it.

use support::address::is_local;

use super::{Url, duration_ms};
use crate::config::etcd_absence;
use crate::translate::NoteKind;
use crate::translate::cluster::Cluster;
use crate::translate::draft::Draft;
use crate::translate::error::TranslateError;

/// The TLS flags of etcd's client port or peer port.
struct Files {
    /// The certificate and its key.
    identity: Option<(String, String)>,
    ca: Option<String>,
    /// Whether `--client-cert-auth` or `--peer-client-cert-auth` is set.
    authenticates: bool,
}

pub(super) fn apply(
    draft: &mut Draft<'_>,
    clients: &[Url],
    cluster: &mut Cluster,
) -> Result<(), TranslateError> {
    let (of_clients, of_peers) = (Files::take(draft, "")?, Files::take(draft, "peer-")?);
    let has_client_tls = clients.iter().any(|url| url.has_tls);
    let client_files = has_client_tls.then(|| client_tls(draft, of_clients)).flatten();
    if clients.iter().any(|url| !url.has_tls && !is_local(&url.address)) {
        draft.set("etcd-plaintext", true);
    }
    let client_files = client_files.filter(|_| clients.iter().all(|url| url.has_tls));
    if cluster.has_peer_tls {
        let (cert, key) = identity(draft, of_peers.identity, "peer-", "node");
        let ca = of_peers.ca.unwrap_or_else(|| missing_ca(draft, "peer-", "ca.crt"));
        set_native(draft, [cert, key, ca]);
    } else if let Some(files) = client_files {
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
    restrictions(draft, has_client_tls, cluster.has_peer_tls);
    if draft.take_switch("enable-grpc-gateway")? == Some(false) {
        draft.note(NoteKind::Weaker, "enable-grpc-gateway", "the JSON gateway is always enabled");
    }
    tokens(draft)
}

impl Files {
    fn take(draft: &mut Draft<'_>, side: &str) -> Result<Files, TranslateError> {
        let [cert, key, ca, old_ca, _] =
            ["cert-file", "key-file", "trusted-ca-file", "ca-file", "auto-tls"]
                .map(|name| draft.take(&format!("{side}{name}")));
        let authenticates = draft.is_on(&format!("{side}client-cert-auth"))?;
        Ok(Files { identity: cert.zip(key), ca: ca.or(old_ca), authenticates })
    }
}

/// Sets TLS on the etcd port. Returns its certificate, key and CA if clients need a certificate.
fn client_tls(draft: &mut Draft<'_>, files: Files) -> Option<[String; 3]> {
    let (cert, key) = identity(draft, files.identity, "", "etcd");
    draft.set("etcd-tls-cert", &cert);
    draft.set("etcd-tls-key", &key);
    // With a CA, etcd requires a certificate even without `--client-cert-auth`.
    let ca = files.ca.or_else(|| files.authenticates.then(|| missing_ca(draft, "", "etcd-ca.crt")));
    draft.set("etcd-client-certs", if ca.is_some() { "required" } else { "off" });
    let ca = ca?;
    draft.set("etcd-tls-ca", &ca);
    // etcd takes the user only from the common name, never from an alternative name.
    draft.set("certificate-names", "per-port");
    if !files.authenticates {
        let text = "without this flag, etcd takes no user from a client certificate, but holdfast \
            does: once authentication is enabled, a certificate for a user's name needs no password";
        draft.note(NoteKind::Weaker, "client-cert-auth", text);
    }
    Some([cert, key, ca])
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

fn set_native(draft: &mut Draft<'_>, files: [String; 3]) {
    for (flag, file) in ["tls-cert", "tls-key", "tls-ca"].into_iter().zip(files) {
        draft.set(flag, file);
    }
}

/// Reports the restrictions that are in effect in etcd, and that holdfast cannot enforce.
fn restrictions(draft: &mut Draft<'_>, has_client_tls: bool, has_peer_tls: bool) {
    for (name, applies, unrestricted) in [
        ("client-crl-file", has_client_tls, ""),
        ("client-cert-allowed-hostname", has_client_tls, ""),
        ("cipher-suites", has_client_tls, ""),
        ("tls-min-version", has_client_tls, "TLS1.2"),
        ("peer-crl-file", has_peer_tls, ""),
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
    let mut ttl_ms = draft.take_positive("auth-token-ttl")?.map(|it| it.saturating_mul(1_000));
    if let Some(options) = draft.take("auth-token").filter(|it| it.starts_with("jwt")) {
        let ttl = options.split(',').find_map(|option| option.strip_prefix("ttl="));
        ttl_ms = ttl.map(|ttl| duration_ms("auth-token", ttl)).transpose()?;
        let text = "holdfast issues its own tokens, which expire only while unused, and accepts no \
            JWT from elsewhere";
        draft.note(NoteKind::Changed, "auth-token", text);
    }
    if let Some(ms) = ttl_ms {
        let ms = draft.clamp("auth-token-ttl", ms, 1_000..=86_400_000, "ms");
        draft.set("etcd-token-ttl", format!("{ms}ms"));
    }
    Ok(())
}
