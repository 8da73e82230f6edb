//! The settings of a connection to a cloud store.

use std::path::PathBuf;
use std::time::Duration;

/// How to reach a cloud store. A directory ignores these options. Credentials come from the
/// environment.
#[derive(Clone, Debug)]
pub struct Options {
    /// The URL of the service, if it is not the provider's public endpoint.
    pub endpoint: Option<String>,
    /// The region of an S3 bucket.
    pub region: Option<String>,
    /// Whether the endpoint may use HTTP without TLS.
    pub allow_http: bool,
    /// A PEM file of CA certificates to trust in addition to those of the system.
    pub ca_file: Option<PathBuf>,
    /// Whether credentials may be requested from the instance metadata service.
    pub instance_credentials: bool,
    /// How long to wait for a response, and how long to retry a request that fails.
    pub timeout: Duration,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            endpoint: None,
            region: None,
            allow_http: false,
            ca_file: None,
            instance_credentials: false,
            timeout: Duration::from_secs(30),
        }
    }
}
