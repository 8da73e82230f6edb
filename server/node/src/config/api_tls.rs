//! The TLS configuration of the ports that serve the etcd, ZooKeeper and Kafka APIs.

use std::path::PathBuf;
use std::str::FromStr;

use tls::{Callers, IdentityFiles};

/// The TLS configuration of the etcd, ZooKeeper or Kafka port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ApiTls {
    /// The certificate and key that the node presents to clients.
    pub identity: IdentityFiles,
    /// Whether clients present certificates, and the CA that verifies them.
    pub callers: Callers,
    /// The revocation lists of this port's CA.
    pub crl: Option<PathBuf>,
    /// Whether `--tls-allow-invalid` is set.
    pub allows_invalid: bool,
}

/// The value of `--etcd-client-certs`, or of the same setting of another API's port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ClientCerts {
    Required,
    Optional,
    Off,
}

/// The TLS settings of one port as the operator gave them, before defaults are applied.
#[derive(Default)]
pub(super) struct ApiTlsFiles {
    pub(super) cert: Option<PathBuf>,
    pub(super) key: Option<PathBuf>,
    pub(super) ca: Option<PathBuf>,
    pub(super) crl: Option<PathBuf>,
    pub(super) client_certs: Option<ClientCerts>,
    pub(super) allows_invalid: bool,
}

impl ApiTlsFiles {
    /// Describes a revocation list that would have no effect, given the port's final `tls`.
    pub(super) fn crl_conflict(api: &str, has_crl: bool, tls: Option<&ApiTls>) -> Option<String> {
        (has_crl && tls.and_then(|tls| tls.callers.ca()).is_none()).then(|| {
            format!(
                "--{api}-tls-crl has no effect, because the {api} port verifies no client \
                 certificates: it needs --{api}-listen, TLS and a CA"
            )
        })
    }

    /// Applies the defaults, and appends inconsistencies to `conflicts`. `api` is the prefix of the
    /// port's flags, and `native` is the certificate and the client CA of the native port.
    pub(super) fn finish(
        self,
        api: &str,
        is_plaintext: bool,
        native: Option<(&IdentityFiles, &PathBuf)>,
        conflicts: &mut Vec<String>,
    ) -> Option<ApiTls> {
        let ApiTlsFiles { cert, key, ca, crl, client_certs, allows_invalid } = self;
        let native = native.filter(|_| !is_plaintext);
        if cert.is_some() != key.is_some() {
            conflicts.push(format!("--{api}-tls-cert and --{api}-tls-key must be set together"));
            return None;
        }
        let own = cert.zip(key).map(|(cert, key)| IdentityFiles { cert, key });
        let Some(identity) = own.or_else(|| native.map(|(identity, _)| identity.clone())) else {
            if ca.is_some() || client_certs.is_some_and(|it| it != ClientCerts::Off) {
                conflicts.push(format!(
                    "--{api}-tls-ca and --{api}-client-certs require TLS on the {api} port: set \
                     --{api}-tls-cert and --{api}-tls-key"
                ));
            }
            return None;
        };
        let callers = match (client_certs, ca.or_else(|| native.map(|(_, ca)| ca.clone()))) {
            (Some(ClientCerts::Off), _) | (None, None) => Callers::Anyone,
            (Some(ClientCerts::Required) | None, Some(ca)) => Callers::Certified(ca),
            (Some(ClientCerts::Optional), Some(ca)) => Callers::Clients(ca),
            (Some(_), None) => {
                conflicts.push(format!("--{api}-client-certs requires a CA: set --{api}-tls-ca"));
                return None;
            }
        };
        if is_plaintext {
            conflicts.push(format!("--{api}-plaintext and --{api}-tls-cert exclude each other"));
        }
        Some(ApiTls { identity, callers, crl, allows_invalid })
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
