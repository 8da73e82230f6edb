//! Builds the client of a provider from the options and the environment.
//!
//! Without other credentials, each `object_store` client asks a link-local metadata service for
//! some. That happens here only with [`Options::instance_credentials`]. The check for each provider
//! mirrors the order in that provider's `build` function, so review them when upgrading the crate.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as S3Key, Checksum};
use object_store::azure::{AzureConfigKey as AzureKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey as GoogleKey};
use object_store::list::PaginatedListStore;
use object_store::multipart::MultipartStore;
use object_store::{Certificate, ClientConfigKey, ClientOptions, ObjectStore, RetryConfig};
use support::text::{self, ReadError};

use super::classify::{CA_HINT, root_cause};
use super::listing::Connector;
use super::profile::{Profile, azure_settings};
use crate::error::Error;
use crate::location::{Bucket, Provider};
use crate::options::Options;

const S3_HINT: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE; to use the \
    role of the instance, the ECS task or EKS Pod Identity, pass --instance-credentials";
const PROFILE_HINT: &str = "export the profile's keys with `aws configure export-credentials`, or \
    use a web identity with AWS_ROLE_ARN and AWS_WEB_IDENTITY_TOKEN_FILE";
const GOOGLE_HINT: &str = "set GOOGLE_APPLICATION_CREDENTIALS to a service account's key file; to \
    use the service account of the instance or GKE Workload Identity, pass --instance-credentials";
const AZURE_HINT: &str = "set AZURE_STORAGE_ACCOUNT_KEY or AZURE_STORAGE_SAS_TOKEN, or the \
    variables of a service principal; to use a managed identity, pass --instance-credentials";

/// The client of any provider.
pub(super) trait Client: ObjectStore + MultipartStore + PaginatedListStore {}

impl<T: ObjectStore + MultipartStore + PaginatedListStore> Client for T {}

/// The environment variables that are set and not blank.
#[derive(Clone)]
pub(super) struct Environment(BTreeMap<String, String>);

/// The inputs of one client.
struct Setup<'a> {
    bucket: &'a Bucket,
    options: &'a Options,
    env: &'a Environment,
    http: ClientOptions,
}

impl Environment {
    pub(super) fn of_process() -> Environment {
        Environment::new(std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        }))
    }

    /// Trims the values, because a secret that was created from a file often ends with a newline.
    pub(super) fn new(variables: impl Iterator<Item = (String, String)>) -> Environment {
        let trimmed = variables.map(|(name, value)| (name, value.trim().to_owned()));
        Environment(trimmed.filter(|(_, value)| !value.is_empty()).collect())
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns the settings in the variables whose names start with `prefix`.
    fn settings<K: FromStr>(&self, prefix: &str) -> impl Iterator<Item = (K, &String)> {
        let variables = self.0.iter().filter(move |(name, _)| name.starts_with(prefix));
        variables.filter_map(|(name, value)| Some((name.to_ascii_lowercase().parse().ok()?, value)))
    }

    /// Returns the path of a file in the home directory, if the file exists.
    fn home_file(&self, path: &str) -> Option<PathBuf> {
        Some(PathBuf::from(self.get("HOME")?).join(path)).filter(|path| path.exists())
    }
}

/// Builds the client for `bucket`. Sends no request. With `needs_checksum`, uploads to S3 carry a
/// checksum, which not all compatible stores accept.
pub(super) fn client(
    bucket: &Bucket,
    options: &Options,
    env: &Environment,
    needs_checksum: bool,
) -> Result<Arc<dyn Client>, Error> {
    // A total timeout would end long downloads. The caller limits each wait instead.
    let http = ClientOptions::new().with_timeout_disabled().with_allow_http(options.allow_http);
    let mut setup = Setup { bucket, options, env, http };
    setup.trust_ca_file()?;
    match bucket.provider {
        Provider::S3 => setup.s3(needs_checksum),
        Provider::Google => setup.google(),
        Provider::Azure => setup.azure(),
    }
}

impl Setup<'_> {
    fn s3(&self, needs_checksum: bool) -> Result<Arc<dyn Client>, Error> {
        let mut builder = AmazonS3Builder::new().with_client_options(self.http.clone());
        if needs_checksum {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        for (key, value) in self.env.settings("AWS_") {
            builder = builder.with_config(key, value);
        }
        let has = |builder: &AmazonS3Builder, key| builder.get_config_value(&key).is_some();
        let has_credentials = |builder: &AmazonS3Builder| {
            has(builder, S3Key::AccessKeyId)
                || has(builder, S3Key::SecretAccessKey)
                || has(builder, S3Key::WebIdentityTokenFile) && has(builder, S3Key::RoleArn)
        };
        let needs_keys = !has_credentials(&builder);
        let profile = self.aws_profile(needs_keys)?;
        let has_endpoint = has(&builder, S3Key::Endpoint) || has(&builder, S3Key::S3Endpoint);
        for (name, key, is_needed) in [
            ("aws_access_key_id", S3Key::AccessKeyId, needs_keys),
            ("aws_secret_access_key", S3Key::SecretAccessKey, needs_keys),
            ("aws_session_token", S3Key::Token, needs_keys),
            ("region", S3Key::Region, !has(&builder, S3Key::Region)),
            ("endpoint_url", S3Key::Endpoint, !has_endpoint),
        ] {
            if let Some(value) = profile.get(name).filter(|_| is_needed) {
                builder = builder.with_config(key, value);
            }
        }
        // The instance's role must not stand in for the identity that the profile names.
        if let Some(setting) = profile.unsupported().filter(|_| !has_credentials(&builder)) {
            let problem = format!("the AWS profile uses `{setting}`, which is not supported");
            return Err(self.invalid(problem, Some(PROFILE_HINT)));
        }
        self.require_credentials(has_credentials(&builder), S3_HINT)?;
        if let Some(region) = &self.options.region {
            builder = builder.with_region(region);
        }
        if let Some(endpoint) = &self.options.endpoint {
            builder = builder.with_config(S3Key::S3Endpoint, endpoint);
        }
        let get = |key| builder.get_config_value(&key);
        self.require_name("region", get(S3Key::Region))?;
        self.require_header("access key ID", get(S3Key::AccessKeyId))?;
        self.require_header("session token", get(S3Key::Token))?;
        let endpoint = get(S3Key::S3Endpoint).or_else(|| get(S3Key::Endpoint));
        let allow_http = get(S3Key::Client(ClientConfigKey::AllowHttp));
        let builder = builder.with_bucket_name(&self.bucket.name).with_retry(no_retries());
        let builder = builder.with_http_connector(Connector);
        // Not all compatible stores implement the request that deletes several objects.
        let builder = builder.with_config(S3Key::DisableBulkDelete, "true");
        self.build(endpoint, allow_http, |key, value| {
            builder.clone().with_config(S3Key::Client(key), value).build()
        })
    }

    fn google(&self) -> Result<Arc<dyn Client>, Error> {
        let mut builder = GoogleCloudStorageBuilder::new().with_client_options(self.http.clone());
        let login = self.env.home_file(".config/gcloud/application_default_credentials.json");
        if let Some(path) = login {
            builder = builder.with_application_credentials(path.to_string_lossy());
        }
        for (key, value) in self.env.settings("GOOGLE_") {
            builder = builder.with_config(key, value);
        }
        if let Some(endpoint) = &self.options.endpoint {
            builder = builder.with_config(GoogleKey::BaseUrl, endpoint.trim_end_matches('/'));
        }
        let get = |key| builder.get_config_value(&key);
        let sources = [
            GoogleKey::ServiceAccount,
            GoogleKey::ServiceAccountKey,
            GoogleKey::ApplicationCredentials,
            GoogleKey::BearerToken,
        ];
        self.require_credentials(sources.into_iter().any(|key| get(key).is_some()), GOOGLE_HINT)?;
        self.require_header("bearer token", get(GoogleKey::BearerToken))?;
        let endpoint = get(GoogleKey::BaseUrl);
        let allow_http = get(GoogleKey::Client(ClientConfigKey::AllowHttp));
        let builder = builder.with_bucket_name(&self.bucket.name).with_retry(no_retries());
        let builder = builder.with_http_connector(Connector);
        self.build(endpoint, allow_http, |key, value| {
            builder.clone().with_config(GoogleKey::Client(key), value).build()
        })
    }

    fn azure(&self) -> Result<Arc<dyn Client>, Error> {
        let mut builder = MicrosoftAzureBuilder::new().with_client_options(self.http.clone());
        // The Azure CLI and App Service use these names, which `object_store` does not parse.
        for (name, key) in [
            ("AZURE_STORAGE_ACCOUNT", AzureKey::AccountName),
            ("AZURE_STORAGE_KEY", AzureKey::AccessKey),
            ("IDENTITY_ENDPOINT", AzureKey::MsiEndpoint),
        ] {
            if let Some(value) = self.env.get(name) {
                builder = builder.with_config(key, value);
            }
        }
        for (key, value) in self.env.settings("AZURE_") {
            builder = builder.with_config(key, value);
        }
        // Never combine the settings of two accounts.
        if builder.get_config_value(&AzureKey::AccountName).is_none()
            && let Some(text) = self.env.get("AZURE_STORAGE_CONNECTION_STRING")
        {
            for (key, value) in azure_settings(text) {
                builder = builder.with_config(key, value);
            }
        }
        if let Some(endpoint) = &self.options.endpoint {
            builder = builder.with_endpoint(endpoint.clone());
        }
        let get = |key| builder.get_config_value(&key);
        let has = |key| get(key).is_some();
        let has_credentials = match get(AzureKey::CredentialType).as_deref() {
            _ if is_true(get(AzureKey::UseEmulator)) => true,
            None | Some("auto") => {
                let has_principal = has(AzureKey::ClientId)
                    && has(AzureKey::AuthorityId)
                    && (has(AzureKey::ClientSecret) || has(AzureKey::FederatedTokenFile));
                has_principal
                    || [AzureKey::Token, AzureKey::AccessKey, AzureKey::SasKey].into_iter().any(has)
                    || is_true(get(AzureKey::UseAzureCli))
            }
            Some(kind) => kind != "managed_identity",
        };
        self.require_credentials(has_credentials, AZURE_HINT)?;
        if !has(AzureKey::AccountName) && !is_true(get(AzureKey::UseEmulator)) {
            let hint = Some("set AZURE_STORAGE_ACCOUNT_NAME");
            return Err(self.invalid("the storage account is not set".to_owned(), hint));
        }
        self.require_name("storage account", get(AzureKey::AccountName))?;
        self.require_header("bearer token", get(AzureKey::Token))?;
        let endpoint = get(AzureKey::Endpoint);
        let allow_http = get(AzureKey::Client(ClientConfigKey::AllowHttp));
        let builder = builder.with_container_name(&self.bucket.name).with_retry(no_retries());
        let builder = builder.with_http_connector(Connector);
        self.build(endpoint, allow_http, |key, value| {
            builder.clone().with_config(AzureKey::Client(key), value).build()
        })
    }

    /// Checks the endpoint and builds the client. `build` applies one more HTTP setting first.
    fn build<S: Client>(
        &self,
        endpoint: Option<String>,
        allow_http: Option<String>,
        build: impl Fn(ClientConfigKey, &str) -> object_store::Result<S>,
    ) -> Result<Arc<dyn Client>, Error> {
        let is_plain = endpoint.map_or(Ok(false), |endpoint| self.is_plain_http(&endpoint))?;
        if is_plain && !is_true(allow_http) {
            let hint = Some("use an https:// endpoint, or pass --store-allow-http");
            return Err(self.invalid("the endpoint does not use TLS".to_owned(), hint));
        }
        let lacks_roots = |error: &object_store::Error| root_cause(error).contains("No CA cert");
        let client = match build(ClientConfigKey::UserAgent, "holdfast") {
            // The client insists on the system's CA certificates even if it will not use TLS.
            Err(error) if is_plain && lacks_roots(&error) => {
                build(ClientConfigKey::NoSystemCertificates, "true")
            }
            client => client,
        };
        match client {
            Ok(client) => Ok(Arc::new(client)),
            Err(error) if lacks_roots(&error) => {
                Err(self.invalid("the system has no CA certificates".to_owned(), Some(CA_HINT)))
            }
            Err(error) => Err(self.invalid(format!("invalid configuration: {error}"), None)),
        }
    }

    fn is_plain_http(&self, endpoint: &str) -> Result<bool, Error> {
        if endpoint.contains(['@', '?']) {
            // Do not repeat the endpoint, which may contain a secret.
            let problem = "the endpoint must not contain credentials or a query".to_owned();
            return Err(self.invalid(problem, Some("pass credentials in environment variables")));
        }
        let uri = endpoint.parse::<http::Uri>().ok().filter(|uri| {
            let has_valid_port =
                |it: &http::uri::Authority| it.port_u16().is_some() || it.as_str() == it.host();
            uri.host().is_some_and(|host| !host.is_empty())
                && uri.authority().is_some_and(has_valid_port)
        });
        match uri.as_ref().and_then(http::Uri::scheme_str) {
            Some("http") => Ok(true),
            Some("https") => Ok(false),
            _ => Err(self.invalid(
                format!("the endpoint `{}` is not a valid URL", endpoint.escape_debug()),
                Some("an endpoint looks like https://storage.example.com:9000"),
            )),
        }
    }

    fn trust_ca_file(&mut self) -> Result<(), Error> {
        let bundle = self.env.get("AWS_CA_BUNDLE").filter(|_| self.bucket.provider == Provider::S3);
        let Some(path) = self.options.ca_file.clone().or(bundle.map(PathBuf::from)) else {
            return Ok(());
        };
        let invalid = |problem: &dyn std::fmt::Display| {
            self.invalid(format!("cannot read the CA file {}: {problem}", path.display()), None)
        };
        let pem = match text::read(&path, text::FILE_MIB_MAX) {
            // The comments of a bundle may be in any encoding.
            Err(ReadError::Encoding(_)) => fs::read(&path).map_err(ReadError::Io),
            text => text.map(String::into_bytes),
        };
        let pem = pem.map_err(|error| invalid(&error))?;
        let certificates = Certificate::from_pem_bundle(&pem).unwrap_or_default();
        if certificates.is_empty() {
            return Err(invalid(&"it contains no valid PEM certificate"));
        }
        self.http =
            certificates.into_iter().fold(self.http.clone(), ClientOptions::with_root_certificate);
        Ok(())
    }

    /// Reads the selected profile from the AWS files. An unreadable file is an error only if it
    /// should supply the keys.
    fn aws_profile(&self, needs_keys: bool) -> Result<Profile, Error> {
        let read = |variable, default| {
            let path = self.env.get(variable).map(PathBuf::from);
            let Some(path) = path.or_else(|| self.env.home_file(default)) else {
                return Ok(String::new());
            };
            text::read(&path, text::FILE_MIB_MAX).map_err(|error| {
                // The decoder's message quotes a byte, which may be part of a secret.
                let is_encoding = matches!(error, ReadError::Encoding(_));
                let cause = if is_encoding { "it is not UTF-8 text" } else { &error.to_string() };
                self.invalid(format!("cannot read {}: {cause}", path.display()), None)
            })
        };
        let config = read("AWS_CONFIG_FILE", ".aws/config").unwrap_or_default();
        let credentials = read("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials");
        let credentials = if needs_keys { credentials? } else { credentials.unwrap_or_default() };
        Ok(Profile::parse(self.env.get("AWS_PROFILE").unwrap_or("default"), &config, &credentials))
    }

    fn require_credentials(&self, has_credentials: bool, hint: &'static str) -> Result<(), Error> {
        if has_credentials || self.options.instance_credentials {
            return Ok(());
        }
        Err(Error::NoCredentials { url: self.bucket.to_string(), hint })
    }

    /// Rejects a value that cannot be part of a host name. The client would panic on it.
    fn require_name(&self, what: &str, value: Option<String>) -> Result<(), Error> {
        match value {
            Some(name)
                if !name.chars().all(|it| it.is_ascii_alphanumeric() || "-_".contains(it)) =>
            {
                Err(self.invalid(format!("`{}` is not a valid {what}", name.escape_debug()), None))
            }
            _ => Ok(()),
        }
    }

    /// Rejects a secret that cannot be part of an HTTP header. The client would panic on it.
    fn require_header(&self, what: &str, value: Option<String>) -> Result<(), Error> {
        if value.is_none_or(|value| value.chars().all(|it| it.is_ascii_graphic())) {
            return Ok(());
        }
        Err(self.invalid(format!("the {what} contains whitespace or an invalid character"), None))
    }

    fn invalid(&self, problem: String, hint: Option<&'static str>) -> Error {
        Error::Configuration { url: self.bucket.to_string(), problem, hint }
    }
}

/// The caller retries instead. The client would reuse an expired signature, and would not repeat a
/// request that was slow or has ended with S3's `RequestTimeout`.
fn no_retries() -> RetryConfig {
    RetryConfig { max_retries: 0, ..RetryConfig::default() }
}

/// Returns true for the values that `object_store` parses as true.
fn is_true(value: Option<String>) -> bool {
    value.is_some_and(|it| matches!(&*it.to_ascii_lowercase(), "1" | "true" | "on" | "yes" | "y"))
}
