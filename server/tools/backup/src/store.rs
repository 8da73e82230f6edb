//! The options that all backup commands share: the encryption keys and the object store.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use clap::builder::BoolishValueParser;
use ctl::connect::duration_within;
use ctl::outcome::Failure;
use objects::{Keys, Location, Options, Store};

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Encryption and object storage")]
pub(crate) struct StoreArgs {
    /// Encrypt with the first key in this file, decrypt with any, and reject unencrypted data
    #[arg(long = "key-file", value_name = "FILE", env = "HOLDFAST_BACKUP_KEY_FILE")]
    backup_key_file: Option<PathBuf>,
    /// URL of the storage service, for example an S3-compatible server
    #[arg(long, value_name = "URL", env = "HOLDFAST_STORE_ENDPOINT")]
    store_endpoint: Option<String>,
    /// Region of the S3 bucket; the default is `$AWS_REGION`, or us-east-1
    #[arg(long, value_name = "REGION", env = "HOLDFAST_STORE_REGION")]
    store_region: Option<String>,
    /// Allow an endpoint without TLS
    #[arg(long, env = "HOLDFAST_STORE_ALLOW_HTTP", value_parser = BoolishValueParser::new())]
    store_allow_http: bool,
    /// Also trust these CA certificates for the storage service
    #[arg(long, value_name = "FILE", env = "HOLDFAST_STORE_CA_FILE")]
    store_ca_file: Option<PathBuf>,
    /// How long to wait for a response of the store, and how long to retry a failed request
    #[arg(long, value_name = "TIME", env = "HOLDFAST_STORE_TIMEOUT", default_value = "30s")]
    #[arg(value_parser = timeout_arg)]
    store_timeout: Duration,
    /// If the environment has no credentials, request them from the instance metadata service
    #[arg(long, env = "HOLDFAST_INSTANCE_CREDENTIALS", value_parser = BoolishValueParser::new())]
    instance_credentials: bool,
    /// The result of reading the key file, which may be a pipe.
    #[arg(skip)]
    keys: OnceLock<Result<Keys, Failure>>,
}

impl StoreArgs {
    /// Opens the store at `location` with the keys of `--key-file`. Sends no request.
    pub(crate) fn open(&self, location: &Location) -> Result<Store, Failure> {
        let keys = self.keys()?;
        Ok(self.open_raw(location)?.with_keys(keys))
    }

    /// Opens the store at `location` for a caller that encrypts by itself.
    pub(crate) fn open_raw(&self, location: &Location) -> Result<Store, Failure> {
        let options = Options {
            endpoint: self.store_endpoint.clone().filter(|it| !it.is_empty()),
            region: self.store_region.clone().filter(|it| !it.is_empty()),
            allow_http: self.store_allow_http,
            ca_file: self.store_ca_file.clone(),
            instance_credentials: self.instance_credentials,
            timeout: self.store_timeout,
        };
        Store::open(location, &options).map_err(store_failure)
    }

    /// Returns the keys of the key file, if there is one. Reads that file only once.
    pub(crate) fn keys(&self) -> Result<Option<Keys>, Failure> {
        let read = |path| self.keys.get_or_init(|| Ok(read_key_file(path)?.0)).clone();
        self.backup_key_file.as_deref().map(read).transpose()
    }
}

/// Returns the keys in a key file, and its text.
pub(crate) fn read_key_file(path: &Path) -> Result<(Keys, String), Failure> {
    Keys::load(path).map_err(|error| {
        Failure::failed(error.to_string()).hint("`holdfast backup keygen FILE` creates a key file")
    })
}

/// Converts the error of a store, with its hint.
#[expect(clippy::needless_pass_by_value, reason = "the function is an argument of `map_err`")]
pub(crate) fn store_failure(error: objects::Error) -> Failure {
    Failure { hint: error.hint().map(str::to_owned), ..Failure::failed(error.to_string()) }
}

fn timeout_arg(text: &str) -> Result<Duration, String> {
    duration_within(text, 100..=3_600_000, "100ms to 1h")
}
