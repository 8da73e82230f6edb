//! The configuration of the ZooKeeper port.

use std::path::PathBuf;

use tls::IdentityFiles;

use super::api_tls::{ApiTls, ApiTlsFiles};
use super::listen::has_tls_url;

/// The configuration of the port that serves ZooKeeper's client protocol.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ZooKeeperConfig {
    /// The comma-separated addresses to listen on. `None` disables the port.
    pub listen: Option<String>,
    /// The TLS configuration. `None` makes the port plain TCP.
    pub tls: Option<ApiTls>,
    /// Whether the operator has explicitly chosen to serve the port without TLS.
    pub plaintext: bool,
    /// Whether a port with TLS also accepts plain TCP.
    pub tls_optional: bool,
    /// The limits and other settings of the API.
    pub options: zookeeper::Options,
}

impl ZooKeeperConfig {
    /// Resolves the defaults that depend on other settings, and appends inconsistencies to
    /// `conflicts`. `native` is the certificate and the client CA of the native port.
    pub(super) fn finish(
        &mut self,
        files: ApiTlsFiles,
        native: Option<(&IdentityFiles, &PathBuf)>,
        conflicts: &mut Vec<String>,
    ) {
        let Some(listen) = &self.listen else { return };
        let is_plaintext = self.plaintext && !has_tls_url(listen);
        self.tls = files.finish("zookeeper", is_plaintext, native, conflicts);
        if self.tls_optional && self.tls.is_none() {
            conflicts
                .push("--zookeeper-tls-optional requires TLS on the ZooKeeper port".to_owned());
        }
        let options = &self.options;
        let (shortest, longest) = (options.session_timeout_ms_min, options.session_timeout_ms_max);
        if shortest > longest {
            conflicts.push(format!(
                "--zookeeper-session-timeout-min {shortest}ms exceeds \
                 --zookeeper-session-timeout-max {longest}ms"
            ));
        }
        if options.requires_sasl && options.sasl_users.is_empty() {
            let conflict = "--zookeeper-require-sasl needs a user in --zookeeper-sasl-users";
            conflicts.push(conflict.to_owned());
        }
    }
}
