//! Determines a cluster's endpoints and credentials from three sources: flags, a named context in
//! `contexts.toml`, and environment variables.
//!
//! Each setting is resolved separately:
//!
//! | flag | context | variable | result |
//! | --- | --- | --- | --- |
//! | set | any | any | the flag |
//! | unset | set | unset, or the same value | the context |
//! | unset | set | another value | an error |
//! | unset | unset | set | the variable |
//!
//! A variable that contradicts the context probably belongs to another cluster. Preferring either
//! source could modify the wrong cluster, or send one cluster's credentials to the other.

use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client::{BulkClient, Client, ClientOptions, Login, ReadFrom, Tls};
use serde::{Deserialize, Serialize};
use support::address::{Endpoint, parse_endpoint};
use support::text::visible;

use super::contexts::Context;
use super::{Cluster, ConnectArgs, ReadNodes};
use crate::outcome::Failure;
use crate::secret;

const ENDPOINT_DEFAULT: &str = "127.0.0.1:7400";

const ENDPOINTS_VARIABLE: &str = "HOLDFAST_ENDPOINTS";
const USER_VARIABLE: &str = "HOLDFAST_USER";
const TOKEN_VARIABLE: &str = "HOLDFAST_TOKEN_FILE";

/// The endpoints of a cluster, its TLS files and the login credentials. The password or token has
/// already been read.
///
/// This value is serialized and passed to the supervisor, a separate process that keeps a command's
/// session alive. Paths are `OsString`s, since serde rejects a `PathBuf` that is not UTF-8.
#[derive(Debug, Serialize, Deserialize)]
pub struct Target {
    endpoints: Vec<String>,
    tls: Option<TlsFiles>,
    credentials: Option<Credentials>,
    /// Whether calls may outlast the timeout while the cluster is slow, because the user set none.
    #[serde(default)]
    adapts_timeout: bool,
    /// Whether reads and watches go to the endpoints instead of the leader.
    #[serde(default)]
    reads_from_endpoints: bool,
}

#[derive(Debug, Serialize, Deserialize)]
struct TlsFiles {
    cacert: OsString,
    cert_and_key: Option<(OsString, OsString)>,
}

#[derive(Serialize, Deserialize)]
struct Credentials {
    /// The user name; `None` if the secret is a token.
    user: Option<String>,
    secret: String,
    /// The file that holds the password or token. The client reads the file again when it
    /// reconnects.
    file: Option<OsString>,
}

/// How a command logs in.
enum Identity {
    User(String),
    TokenFile(PathBuf),
}

impl Target {
    /// Determines the endpoints, TLS files and credentials from `flags`, the selected context in
    /// `contexts.toml`, and the environment. Reads the password or token from its file, or prompts
    /// for a password if no file is configured.
    pub(super) fn resolve(flags: &ConnectArgs) -> Result<Target, Failure> {
        let context = match flags.context.clone().or_else(|| variable("HOLDFAST_CONTEXT")) {
            Some(name) => Context::named(&name)?,
            None => Context::default(),
        };
        let (endpoints, tls) = (endpoints(flags, &context)?, tls(flags, &context)?);
        check_schemes(&endpoints, tls.is_some())?;
        Ok(Target {
            endpoints: endpoints.into_iter().map(|endpoint| endpoint.address).collect(),
            tls,
            adapts_timeout: flags.timeout_source.is_default,
            reads_from_endpoints: flags.read_from == ReadNodes::Endpoints,
            // Resolve the credentials last, so that all other errors are reported before the
            // password prompt.
            credentials: credentials(flags, &context)?,
        })
    }

    /// Creates a client without sending anything. Must be called within a Tokio runtime.
    pub(crate) fn connect(&self, timeout: Duration) -> Result<Cluster, Failure> {
        self.connect_as("holdfast", timeout)
    }

    /// Creates a client that identifies itself as `name` in the handshake.
    pub fn connect_as(&self, name: &str, timeout: Duration) -> Result<Cluster, Failure> {
        let client = Client::connect(&self.endpoints, self.options(name, timeout))?;
        Ok(Cluster { client, endpoints: self.endpoints.clone() })
    }

    /// Creates a client for the requests of backups and imports, without sending anything.
    pub fn bulk_client(&self, timeout: Duration) -> BulkClient {
        self.bulk_client_as("holdfast", timeout)
    }

    /// Like [`Target::bulk_client`], but identifies itself as `name` in the handshake.
    pub fn bulk_client_as(&self, name: &str, timeout: Duration) -> BulkClient {
        BulkClient::new(&self.endpoints, self.options(name, timeout))
    }

    /// Like [`Target::bulk_client`], but for the node at `address`.
    pub(crate) fn bulk_client_at(&self, address: &str, timeout: Duration) -> BulkClient {
        BulkClient::new(&[address.to_owned()], self.options("holdfast", timeout))
    }

    fn options(&self, name: &str, timeout: Duration) -> ClientOptions {
        let mut options = ClientOptions::default();
        name.clone_into(&mut options.name);
        options.timeout = timeout;
        options.adapts_default_timeout = self.adapts_timeout;
        if self.reads_from_endpoints {
            options.read_from = ReadFrom::Endpoints;
        }
        options.tls = self.tls.as_ref().map(|files| match &files.cert_and_key {
            Some((cert, key)) => Tls::new(&files.cacert).with_identity(cert, key),
            None => Tls::new(&files.cacert),
        });
        if let Some(Credentials { user, secret, file }) = &self.credentials {
            options.login = Some(match user {
                Some(user) => Login::Password { user: user.clone(), password: secret.clone() },
                None => Login::Token(secret.clone()),
            });
            options.login_file = file.as_ref().map(PathBuf::from);
        }
        options
    }
}

/// Omits the password or token, to keep it out of logs.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("user", &self.user).finish_non_exhaustive()
    }
}

impl Identity {
    /// Chooses between password login and token login; a user name takes precedence over a token
    /// file. Both arguments come from the same source, such as the flags.
    fn of(user: Option<String>, token_file: Option<PathBuf>) -> Option<Identity> {
        user.map(Identity::User).or_else(|| token_file.map(Identity::TokenFile))
    }

    fn is_same(&self, other: &Identity) -> bool {
        match (self, other) {
            (Identity::User(one), Identity::User(other)) => one == other,
            (Identity::TokenFile(one), Identity::TokenFile(other)) => is_same_file(one, other),
            _ => false,
        }
    }
}

fn endpoints(flags: &ConnectArgs, context: &Context) -> Result<Vec<Endpoint>, Failure> {
    if let Some(list) = &flags.endpoints {
        return parse_endpoints("--endpoints", list);
    }
    let origin = format!("endpoints of context `{}`", context.name());
    let configured = context.text("endpoints").map(|list| parse_endpoints(&origin, list));
    let inherited =
        variable(ENDPOINTS_VARIABLE).map(|list| parse_endpoints(ENDPOINTS_VARIABLE, &list));
    match (configured.transpose()?, inherited.transpose()?) {
        // `HOLDFAST_ENDPOINTS` may list a subset of the endpoints in the selected context. Any
        // other endpoint is an error, because it may belong to another cluster.
        (Some(configured), Some(inherited))
            if !addresses(&inherited).iter().all(|it| addresses(&configured).contains(it)) =>
        {
            let setting = format!("endpoints {}", addresses(&configured).join(","));
            Err(conflict(context, &setting, ENDPOINTS_VARIABLE, "--endpoints"))
        }
        // An address without a scheme must not turn off the TLS that the context asks for.
        (Some(configured), Some(mut inherited)) => {
            for endpoint in &mut inherited {
                let same = configured.iter().find(|it| it.address == endpoint.address);
                endpoint.wants_tls = endpoint.wants_tls.max(same.and_then(|it| it.wants_tls));
            }
            Ok(inherited)
        }
        (None, Some(endpoints)) | (Some(endpoints), None) => Ok(endpoints),
        (None, None) => parse_endpoints("the default", ENDPOINT_DEFAULT),
    }
}

fn addresses(endpoints: &[Endpoint]) -> Vec<&str> {
    endpoints.iter().map(|endpoint| endpoint.address.as_str()).collect()
}

/// Fails if the scheme of an endpoint contradicts the CA certificate, which turns TLS on.
fn check_schemes(endpoints: &[Endpoint], has_tls: bool) -> Result<(), Failure> {
    match endpoints.iter().find(|endpoint| endpoint.wants_tls == Some(!has_tls)) {
        None => Ok(()),
        Some(Endpoint { address, .. }) if has_tls => Err(Failure::usage(format!(
            "http://{address} asks for plaintext, but a CA certificate is set"
        ))
        .hint("write https://, or remove --cacert, HOLDFAST_CACERT and the context's cacert")),
        Some(Endpoint { address, .. }) => Err(Failure::usage(format!(
            "https://{address} asks for TLS, but no CA certificate is set"
        ))
        .hint("pass the CA certificate that signed the node certificates with --cacert")),
    }
}

fn tls(flags: &ConnectArgs, context: &Context) -> Result<Option<TlsFiles>, Failure> {
    let cacert = file(flags.cacert.as_deref(), context, "cacert", "HOLDFAST_CACERT")?;
    let cert = file(flags.cert.as_deref(), context, "cert", "HOLDFAST_CERT")?;
    let key = file(flags.key_file.as_deref(), context, "key", "HOLDFAST_KEY")?;
    let (cacert, cert_and_key) = match (cacert, cert, key) {
        (None, None, None) => return Ok(None),
        (Some(cacert), None, None) => (cacert, None),
        (Some(cacert), Some(cert), Some(key)) => (cacert, Some((cert.into(), key.into()))),
        (None, _, _) => {
            return Err(Failure::usage("--cert and --key need --cacert")
                .hint("pass the CA certificate that signed the node certificates"));
        }
        (Some(_), _, _) => {
            return Err(Failure::usage("--cert and --key must be given together"));
        }
    };
    Ok(Some(TlsFiles { cacert: cacert.into(), cert_and_key }))
}

fn credentials(flags: &ConnectArgs, context: &Context) -> Result<Option<Credentials>, Failure> {
    let (user, secret, path) = match identity(flags, context)? {
        None => return Ok(None),
        Some(Identity::TokenFile(path)) => (None, secret::token_from_file(&path)?, Some(path)),
        Some(Identity::User(user)) => {
            let flag = flags.password_file.as_deref();
            let path = file(flag, context, "password_file", "HOLDFAST_PASSWORD_FILE")?;
            let password = if let Some(path) = &path {
                secret::from_file(path)?
            } else {
                secret::warn_if_password_in_name(&user, "--password-file");
                secret::prompt_password(&format!("Password of {user}"))?
            };
            (Some(user), password, path)
        }
    };
    let file = path.and_then(secret::reloadable_path).map(OsString::from);
    Ok(Some(Credentials { user, secret, file }))
}

/// Resolves the login identity. The user and the token file are alternatives, so they count as one
/// setting.
fn identity(flags: &ConnectArgs, context: &Context) -> Result<Option<Identity>, Failure> {
    if let Some(identity) = Identity::of(flags.user.clone(), flags.token_file.clone()) {
        return Ok(Some(identity));
    }
    let configured =
        Identity::of(context.text("user").map(str::to_owned), context.path("token_file"));
    let inherited =
        Identity::of(variable(USER_VARIABLE), variable(TOKEN_VARIABLE).map(PathBuf::from));
    match (configured, inherited) {
        (Some(configured), Some(inherited)) if !configured.is_same(&inherited) => {
            let setting = match configured {
                Identity::User(user) => format!("user {user}"),
                Identity::TokenFile(path) => format!("token_file {}", path.display()),
            };
            let name = match inherited {
                Identity::User(_) => USER_VARIABLE,
                Identity::TokenFile(_) => TOKEN_VARIABLE,
            };
            Err(conflict(context, &setting, name, "--user or --token-file"))
        }
        (configured, inherited) => Ok(configured.or(inherited)),
    }
}

/// Determines the path for one file setting. The sources are the command-line `flag`, the setting
/// `key` of `context`, and the environment variable `name`. The flag takes precedence. Without the
/// flag, the other two must not conflict.
fn file(
    flag: Option<&Path>,
    context: &Context,
    key: &str,
    name: &str,
) -> Result<Option<PathBuf>, Failure> {
    if let Some(path) = flag {
        return Ok(Some(path.to_owned()));
    }
    match (context.path(key), variable(name).map(PathBuf::from)) {
        (Some(configured), Some(inherited)) if !is_same_file(&configured, &inherited) => {
            let setting = format!("{key} {}", configured.display());
            Err(conflict(context, &setting, name, &format!("--{}", key.replace('_', "-"))))
        }
        (configured, inherited) => Ok(configured.or(inherited)),
    }
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    let resolved = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    resolved(one) == resolved(other)
}

fn conflict(context: &Context, setting: &str, name: &str, flag: &str) -> Failure {
    let (context, value) = (context.name(), variable(name).unwrap_or_default());
    Failure::usage(format!(
        "context `{context}` has {setting}, which conflicts with {name}={value}"
    ))
    .hint(format!("unset {name} to use the context, or override both with {flag}"))
}

/// Reads an environment variable. An empty one counts as unset.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn parse_endpoints(origin: &str, list: &str) -> Result<Vec<Endpoint>, Failure> {
    if list.is_empty() {
        return Err(Failure::usage(format!("{origin} is empty; is a variable not set?")));
    }
    let parse = |endpoint: &str| {
        parse_endpoint(endpoint).map_err(|allowed| {
            // Omit what precedes an `@`, which may be a password.
            let shown = visible(endpoint.rfind('@').map_or(endpoint, |at| &endpoint[at..]));
            Failure::usage(format!("{origin}: `{shown}` is not {allowed}"))
        })
    };
    list.split(',').map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_a_list_of_addresses() {
        let parsed = parse_endpoints("--endpoints", "a:1, http://b:2/,[::1]:3").unwrap();
        assert_eq!(addresses(&parsed), ["a:1", "b:2", "[::1]:3"]);
    }

    #[test]
    fn bad_endpoint_is_named_with_its_origin() {
        let failure = parse_endpoints("HOLDFAST_ENDPOINTS", "a:1,b").unwrap_err();
        assert_eq!(failure.exit.code(), 2);
        assert!(failure.message.starts_with("HOLDFAST_ENDPOINTS: `b` is not an address"));
    }
}
