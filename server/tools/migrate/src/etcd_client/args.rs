//! The flags that say how to reach etcd. Each is a flag of `etcdctl` with the prefix `--from`.

use std::path::PathBuf;
use std::time::Duration;

use ctl::connect::non_empty_arg;
use ctl::outcome::Failure;
use etcd_api::AuthenticateRequest;
use etcd_api::client::Authority;
use support::address::parse_endpoint;
use tls::Connector;

use crate::connect::connector;
use crate::password;

#[derive(Debug, clap::Args)]
pub(crate) struct EtcdArgs {
    /// Copy the live etcd cluster at these client URLs; one is enough
    #[arg(long, value_name = "URL,…", value_delimiter = ',', value_parser = endpoint_arg)]
    from: Vec<Endpoint>,
    /// Use TLS, and verify etcd with this CA certificate
    #[arg(long, value_name = "FILE", requires = "from")]
    from_cacert: Option<PathBuf>,
    /// Client certificate for etcd
    #[arg(long, value_name = "FILE", requires_all = ["from_cacert", "from_key"])]
    from_cert: Option<PathBuf>,
    /// Private key of the client certificate for etcd
    #[arg(long, value_name = "FILE", requires = "from_cert")]
    from_key: Option<PathBuf>,
    /// Authenticate to etcd as this user
    #[arg(long, value_name = "NAME[:PASSWORD]", requires = "from", value_parser = non_empty_arg)]
    from_user: Option<String>,
    /// Read the etcd user's password from the first line of this file
    /// [default: `$HOLDFAST_FROM_PASSWORD`, or a prompt]
    #[arg(long, value_name = "FILE", requires = "from_user")]
    from_password_file: Option<PathBuf>,
}

/// A client URL of etcd.
#[derive(Clone, Debug)]
pub(super) struct Endpoint {
    pub(super) authority: Authority,
    /// Whether the URL starts with `https` or `http`; `None` if it has no scheme.
    is_https: Option<bool>,
}

/// Everything that is needed to connect to etcd.
pub(super) struct Settings {
    pub(super) endpoints: Vec<Endpoint>,
    pub(super) tls: Option<Connector>,
    pub(super) login: Option<AuthenticateRequest>,
    /// The time limit for establishing a connection.
    pub(super) timeout: Duration,
}

impl EtcdArgs {
    /// Returns whether the import identifies itself to etcd.
    pub(crate) fn has_credentials(&self) -> bool {
        self.from_user.is_some() || self.from_cert.is_some()
    }

    /// See [`password::hide`].
    pub(crate) fn hide_password(&self) -> Result<(), Failure> {
        password::hide(self.from_user.as_deref(), self.from_password_file.as_deref())
    }

    pub(super) fn settings(&self, timeout: Duration) -> Result<Settings, Failure> {
        let has_tls = self.from_cacert.is_some();
        if self.from.iter().any(|endpoint| endpoint.is_https == Some(!has_tls)) {
            return Err(Failure::usage(
                "an https URL in --from needs --from-cacert, and an http URL excludes it",
            ));
        }
        let identity = self.from_cert.as_deref().zip(self.from_key.as_deref());
        let tls = self.from_cacert.as_deref().map(|ca| connector(ca, identity)).transpose()?;
        let tls = tls.map(Connector::for_etcd);
        let login = self.from_user.as_deref().map(|user| self.login(user)).transpose()?;
        Ok(Settings { endpoints: self.from.clone(), tls, login, timeout })
    }

    fn login(&self, user: &str) -> Result<AuthenticateRequest, Failure> {
        let password = password::read("etcd", user, self.from_password_file.as_deref())?;
        Ok(AuthenticateRequest { name: user.to_owned(), password })
    }
}

impl Settings {
    /// Returns the endpoint to use after this many failures.
    pub(super) fn endpoint(&self, failures: usize) -> &Endpoint {
        &self.endpoints[failures % self.endpoints.len()]
    }
}

fn endpoint_arg(text: &str) -> Result<Endpoint, String> {
    let endpoint = parse_endpoint(text).map_err(|allowed| format!("expected {allowed}"))?;
    let authority = endpoint.address.parse().map_err(|error| format!("invalid host: {error}"))?;
    Ok(Endpoint { authority, is_https: endpoint.wants_tls })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_is_a_url_or_an_address_with_a_port() {
        let parse = |text| endpoint_arg(text).map(|it| (it.authority.to_string(), it.is_https));
        assert_eq!(parse("https://etcd-1:2379/"), Ok(("etcd-1:2379".to_owned(), Some(true))));
        assert_eq!(parse("[::1]:2379"), Ok(("[::1]:2379".to_owned(), None)));
        for text in ["", "etcd-1", "http://etcd-1", "unix://etcd:1", "http://etcd:1/v3"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
