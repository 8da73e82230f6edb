//! The configuration of the etcd port.

use std::path::PathBuf;
use std::str::FromStr;

use tls::{Callers, IdentityFiles};

/// The configuration of the port that serves etcd's API.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EtcdConfig {
    /// The `host:port` to listen on. `None` disables the port.
    pub listen: Option<String>,
    /// The node's name in the member list. `None` derives it from the node ID.
    pub name: Option<String>,
    /// The TLS configuration. `None` makes the port plain TCP.
    pub tls: Option<EtcdTls>,
    /// Whether the operator has explicitly chosen to serve the port without TLS.
    pub plaintext: bool,
    /// The limits and other settings of the API.
    pub options: etcd::Options,
}

/// The TLS configuration of the etcd port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EtcdTls {
    /// The certificate and key that the node presents to etcd clients.
    pub identity: IdentityFiles,
    /// Whether clients present certificates, and the CA that verifies them.
    pub callers: Callers,
}

/// The value of `--etcd-client-certs`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ClientCerts {
    Required,
    Optional,
    Off,
}

/// The `--etcd-tls-*` settings as the operator gave them, before defaults are applied.
#[derive(Default)]
pub(super) struct EtcdTlsFiles {
    pub(super) cert: Option<PathBuf>,
    pub(super) key: Option<PathBuf>,
    pub(super) ca: Option<PathBuf>,
    pub(super) client_certs: Option<ClientCerts>,
}

impl EtcdConfig {
    /// The name of the node with this ID in the member list.
    pub(crate) fn member_name(&self, id: u64) -> String {
        self.name.clone().unwrap_or_else(|| format!("holdfast-{id}"))
    }

    /// Resolves the defaults that depend on other settings, and appends inconsistencies to
    /// `conflicts`. `native` is the certificate and the client CA of the native port, and
    /// `advertise` is that port's advertised address.
    pub(super) fn finish(
        &mut self,
        files: EtcdTlsFiles,
        native: Option<(&IdentityFiles, &PathBuf)>,
        advertise: &str,
        conflicts: &mut Vec<String>,
    ) {
        let Some(listen) = &self.listen else { return };
        self.tls = files.finish(native.filter(|_| !self.plaintext), conflicts);
        if self.plaintext && self.tls.is_some() {
            conflicts.push("--etcd-plaintext and --etcd-tls-cert exclude each other".to_owned());
        }
        if self.options.advertise.is_empty() {
            let scheme = if self.tls.is_some() { "https" } else { "http" };
            self.options.advertise = vec![format!("{scheme}://{}", reachable(listen, advertise))];
        }
    }
}

impl EtcdTlsFiles {
    fn finish(
        self,
        native: Option<(&IdentityFiles, &PathBuf)>,
        conflicts: &mut Vec<String>,
    ) -> Option<EtcdTls> {
        let EtcdTlsFiles { cert, key, ca, client_certs } = self;
        if cert.is_some() != key.is_some() {
            conflicts.push("--etcd-tls-cert and --etcd-tls-key must be set together".to_owned());
            return None;
        }
        let own = cert.zip(key).map(|(cert, key)| IdentityFiles { cert, key });
        let Some(identity) = own.or_else(|| native.map(|(identity, _)| identity.clone())) else {
            if ca.is_some() || client_certs.is_some_and(|it| it != ClientCerts::Off) {
                conflicts.push(
                    "--etcd-tls-ca and --etcd-client-certs require TLS on the etcd port: set \
                     --etcd-tls-cert and --etcd-tls-key"
                        .to_owned(),
                );
            }
            return None;
        };
        let callers = match (client_certs, ca.or_else(|| native.map(|(_, ca)| ca.clone()))) {
            (Some(ClientCerts::Off), _) | (None, None) => Callers::Anyone,
            (Some(ClientCerts::Required) | None, Some(ca)) => Callers::Certified(ca),
            (Some(ClientCerts::Optional), Some(ca)) => Callers::Clients(ca),
            (Some(_), None) => {
                conflicts.push("--etcd-client-certs requires a CA: set --etcd-tls-ca".to_owned());
                return None;
            }
        };
        Some(EtcdTls { identity, callers })
    }
}

impl FromStr for ClientCerts {
    type Err = String;

    fn from_str(text: &str) -> Result<ClientCerts, String> {
        match text {
            "required" => Ok(ClientCerts::Required),
            "optional" => Ok(ClientCerts::Optional),
            "off" => Ok(ClientCerts::Off),
            _ => Err("required, optional or off".to_owned()),
        }
    }
}

/// Replaces a wildcard host in `listen` with the host of `advertise`.
fn reachable(listen: &str, advertise: &str) -> String {
    match (listen.rsplit_once(':'), advertise.rsplit_once(':')) {
        (Some((_, port)), Some((host, _))) if support::address::is_wildcard(listen) => {
            format!("{host}:{port}")
        }
        _ => listen.to_owned(),
    }
}
