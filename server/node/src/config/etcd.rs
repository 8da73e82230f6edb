//! The configuration of the etcd port.

use std::path::PathBuf;

use support::address::is_local;
use tls::IdentityFiles;

use super::api_tls::{ApiTls, ApiTlsFiles};
use super::listen::{ListenAddress, has_tls_url, reachable, scheme};

/// The configuration of the port that serves etcd's API.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EtcdConfig {
    /// The comma-separated addresses to listen on. `None` disables the port.
    pub listen: Option<String>,
    /// The node's name in the member list. `None` derives it from the node ID.
    pub name: Option<String>,
    /// The TLS configuration. `None` makes the port plain TCP.
    pub tls: Option<ApiTls>,
    /// Whether the operator has explicitly chosen to serve the port without TLS.
    pub plaintext: bool,
    /// The limits and other settings of the API.
    pub options: etcd::Options,
}

impl EtcdConfig {
    /// The name of the node with this ID in the member list.
    pub(crate) fn member_name(&self, id: u64) -> String {
        self.name.clone().unwrap_or_else(|| format!("holdfast-{id}"))
    }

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
        self.tls = files.finish("etcd", is_plaintext, native, conflicts);
    }
}

/// The default of `--etcd-advertise`: a URL for each address that other machines can reach, or for
/// every address if all are on loopback. `advertise` is the native port's advertised address.
pub(super) fn default_urls(addresses: &[ListenAddress<'_>], advertise: &str) -> Vec<String> {
    let is_all_local = addresses.iter().all(|it| is_local(it.address));
    let mut urls = Vec::new();
    for listed in addresses.iter().filter(|it| is_all_local || !is_local(it.address)) {
        let url = scheme(Some(listed.has_tls)).to_owned() + &reachable(listed.address, advertise);
        if !urls.contains(&url) {
            urls.push(url);
        }
    }
    urls
}
