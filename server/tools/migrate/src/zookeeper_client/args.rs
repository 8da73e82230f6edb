//! The flags that say how to reach ZooKeeper.

use std::path::PathBuf;
use std::time::Duration;

use ctl::connect::non_empty_arg;
use ctl::outcome::Failure;
use support::address::parse_endpoint;
use tls::Connector;

use crate::connect::connector;
use crate::password;

#[derive(Debug, clap::Args)]
pub(crate) struct ZooKeeperArgs {
    /// Client addresses of the ZooKeeper servers; one is enough
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', value_parser = server_arg)]
    #[arg(required = true)]
    from: Vec<String>,
    /// Use TLS, and verify ZooKeeper with this CA certificate
    #[arg(long, value_name = "FILE")]
    from_cacert: Option<PathBuf>,
    /// Client certificate for ZooKeeper
    #[arg(long, value_name = "FILE", requires_all = ["from_cacert", "from_key"])]
    from_cert: Option<PathBuf>,
    /// Private key of the client certificate for ZooKeeper
    #[arg(long, value_name = "FILE", requires = "from_cert")]
    from_key: Option<PathBuf>,
    /// Authenticate to ZooKeeper in the digest scheme, usually as its superuser
    #[arg(long, value_name = "NAME[:PASSWORD]", value_parser = non_empty_arg)]
    from_user: Option<String>,
    /// Read the ZooKeeper user's password from the first line of this file
    /// [default: `$HOLDFAST_FROM_PASSWORD`, or a prompt]
    #[arg(long, value_name = "FILE", requires = "from_user")]
    from_password_file: Option<PathBuf>,
}

/// Everything that is needed to connect to ZooKeeper.
pub(super) struct Settings {
    pub(super) servers: Vec<String>,
    pub(super) tls: Option<Connector>,
    /// The credentials for the digest scheme, as `name:password`.
    pub(super) digest: Option<String>,
    /// The time limit for establishing a session.
    pub(super) timeout: Duration,
}

impl ZooKeeperArgs {
    /// See [`password::hide`].
    pub(crate) fn hide_password(&self) -> Result<(), Failure> {
        password::hide(self.from_user.as_deref(), self.from_password_file.as_deref())
    }

    pub(super) fn settings(&self, timeout: Duration) -> Result<Settings, Failure> {
        let identity = self.from_cert.as_deref().zip(self.from_key.as_deref());
        let tls = self.from_cacert.as_deref().map(|ca| connector(ca, identity)).transpose()?;
        let file = self.from_password_file.as_deref();
        let digest =
            |name| password::read("ZooKeeper", name, file).map(|it| format!("{name}:{it}"));
        Ok(Settings {
            servers: self.from.clone(),
            tls: tls.map(Connector::for_zookeeper),
            digest: self.from_user.as_deref().map(digest).transpose()?,
            timeout,
        })
    }
}

impl Settings {
    /// Returns the server to use after this many failures.
    pub(super) fn server(&self, failures: usize) -> &str {
        &self.servers[failures % self.servers.len()]
    }
}

fn server_arg(text: &str) -> Result<String, String> {
    if text.trim().trim_end_matches('/').contains('/') {
        return Err(
            "expected HOST:PORT without a scheme or chroot; the whole tree is imported".into()
        );
    }
    let endpoint = parse_endpoint(text).map_err(|allowed| format!("expected {allowed}"))?;
    Ok(endpoint.address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_is_an_address_with_a_port_and_without_a_chroot() {
        assert_eq!(server_arg(" [::1]:2181").as_deref(), Ok("[::1]:2181"));
        for text in ["", "zk-1", ":2181", "zk-1:port", "zk-1:2181/kafka"] {
            assert!(server_arg(text).is_err(), "{text}");
        }
    }
}
