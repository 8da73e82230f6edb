//! Connection flags, argument parsers and the async runtime that all client commands share.

use std::ffi::OsString;
use std::future::Future;
use std::ops::RangeInclusive;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use clap::builder::{OsStringValueParser, TypedValueParser};
use client::{Client, Error};
use protocol::{Consistency, Request, Response};
use support::units::parse_duration;

use crate::outcome::Failure;

mod contexts;
mod leading_options;
mod target;

pub use leading_options::move_leading_options;
pub use target::Target;

pub use crate::escape::escaped;

const ENDPOINTS_HELP: &str = "Client addresses or URLs of cluster nodes; one is enough [env: \
    HOLDFAST_ENDPOINTS] [default: 127.0.0.1:7400]";

const PASSWORD_HELP: &str = "Read the password from the first line of this file, or from stdin \
    if FILE is `-` [env: HOLDFAST_PASSWORD_FILE] [default: prompt]";
const TOKEN_HELP: &str = "Authenticate with the token (from `holdfast user token`) or JWT on the \
    first line of this file [env: HOLDFAST_TOKEN_FILE]";
const CONTEXT_HELP: &str = "Use this cluster from contexts.toml. Flags override its settings; \
    environment variables may add to them, but not contradict them [env: HOLDFAST_CONTEXT]";

/// The limit to which the default of `--timeout` grows while the cluster is slow.
const DEFAULT_TIMEOUT_MAX: Duration = Duration::from_secs(30);

const EMPTY_ARGUMENT: &str = "must not be empty; is a variable not set?";

/// The connection flags of every client command.
#[derive(Clone, Debug, clap::Args)]
pub struct ConnectArgs {
    #[arg(long, value_name = "ADDR,…", help = ENDPOINTS_HELP)]
    endpoints: Option<String>,
    #[arg(
        long,
        value_name = "FILE",
        help = "Use TLS, and verify nodes with this CA certificate [env: HOLDFAST_CACERT]"
    )]
    cacert: Option<PathBuf>,
    #[arg(
        long,
        value_name = "FILE",
        help = "Client certificate for mutual TLS (mTLS) [env: HOLDFAST_CERT]"
    )]
    cert: Option<PathBuf>,
    #[arg(
        long = "key",
        value_name = "FILE",
        help = "Private key of the client certificate [env: HOLDFAST_KEY]"
    )]
    key_file: Option<PathBuf>,
    #[arg(long, value_name = "NAME", help = "Authenticate as this user [env: HOLDFAST_USER]")]
    #[arg(value_parser = non_empty_arg)]
    user: Option<String>,
    #[arg(long, value_name = "FILE", help = PASSWORD_HELP)]
    password_file: Option<PathBuf>,
    #[arg(long, value_name = "FILE", help = TOKEN_HELP, conflicts_with = "user")]
    token_file: Option<PathBuf>,
    #[arg(long, value_name = "NAME", help = CONTEXT_HELP, value_parser = non_empty_arg)]
    context: Option<String>,
    /// The nodes that serve reads and watches; `endpoints` uses only the given ones, which may be
    /// followers or learners
    #[arg(long, value_name = "NODES", value_enum, default_value_t = ReadNodes::Leader)]
    read_from: ReadNodes,
    // This field must precede `timeout`, because parsing a field removes it from the matches.
    #[command(flatten)]
    timeout_source: TimeoutSource,
    /// Maximum time to wait for the cluster, for example 500ms or 5s; the default grows to 30s
    /// while the cluster is slow
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = duration_arg)]
    #[arg(alias = "command-timeout")]
    pub timeout: Duration,
    /// The cached endpoints and credentials from the first call to [`ConnectArgs::target`]. All
    /// clones share the cache.
    #[arg(skip)]
    target: Arc<OnceLock<Result<Target, Failure>>>,
}

/// The values of `--read-from`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
enum ReadNodes {
    Leader,
    Endpoints,
}

/// Records whether `--timeout` was given. It adds no argument.
#[derive(Clone, Copy, Debug)]
struct TimeoutSource {
    is_default: bool,
}

impl clap::FromArgMatches for TimeoutSource {
    fn from_arg_matches(matches: &clap::ArgMatches) -> Result<TimeoutSource, clap::Error> {
        let source = matches.value_source("timeout");
        Ok(TimeoutSource { is_default: source == Some(clap::parser::ValueSource::DefaultValue) })
    }

    fn update_from_arg_matches(&mut self, matches: &clap::ArgMatches) -> Result<(), clap::Error> {
        TimeoutSource::from_arg_matches(matches).map(|source| *self = source)
    }
}

impl clap::Args for TimeoutSource {
    fn augment_args(command: clap::Command) -> clap::Command {
        command
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        command
    }
}

/// A client together with the endpoints that the user configured.
#[derive(Clone)]
pub struct Cluster {
    /// The client for the cluster.
    pub client: Client,
    /// The configured endpoints, which may be a subset of the members.
    pub endpoints: Vec<String>,
}

impl ConnectArgs {
    /// Creates a client without sending anything. Must be called within a Tokio runtime.
    pub fn cluster(&self) -> Result<Cluster, Failure> {
        self.target()?.connect(self.timeout)
    }

    /// Whether `--timeout` was passed on the command line.
    pub(crate) fn has_explicit_timeout(&self) -> bool {
        !self.timeout_source.is_default
    }

    /// The longest time that a request may take: `--timeout`, or the limit to which its default
    /// grows.
    pub(crate) fn timeout_max(&self) -> Duration {
        if self.has_explicit_timeout() { self.timeout } else { DEFAULT_TIMEOUT_MAX }
    }

    /// Whether `--endpoints` was passed on the command line.
    pub fn names_endpoints(&self) -> bool {
        self.endpoints.is_some()
    }

    /// Returns the cluster's endpoints and the credentials. Only the first call reads files or
    /// prompts for a password, because a pipe can be read only once.
    ///
    /// A command must call this method before it catches signals, so that ctrl-C still ends the
    /// password prompt.
    pub fn target(&self) -> Result<&Target, Failure> {
        self.target.get_or_init(|| Target::resolve(self)).as_ref().map_err(Failure::clone)
    }
}

impl Cluster {
    /// Sends a read. A linearizable read goes where `--read-from` says; a stale read tries the
    /// configured endpoints in order until one succeeds.
    pub async fn read(
        &self,
        consistency: Consistency,
        request: Request,
    ) -> Result<Response, Error> {
        if consistency == Consistency::Linearizable {
            return self.client.call(request).await;
        }
        let mut last = Error::NoEndpoints;
        for endpoint in &self.endpoints {
            match self.client.call_endpoint(endpoint, request.clone()).await {
                Ok(response) => return Ok(response),
                Err(error) => last = error,
            }
        }
        Err(last)
    }
}

/// The `--revision` flag of commands that can read at a past revision.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct RevisionArgs {
    /// Read at revision R [default: the current revision]
    #[arg(long, alias = "rev", value_name = "R", value_parser = revision_arg)]
    revision: Option<u64>,
}

impl RevisionArgs {
    /// The revision to put in a request; 0 means the current revision.
    pub fn revision(self) -> u64 {
        self.revision.unwrap_or(0)
    }
}

/// Parses a positive revision number, for clap.
pub fn revision_arg(text: &str) -> Result<u64, String> {
    let revision = text.parse().ok().filter(|revision| *revision > 0);
    revision.ok_or_else(|| {
        "expected a revision, which is a positive integer; `put` prints the revision of each \
         write"
            .to_owned()
    })
}

/// Parses the position of a message, for clap.
pub(crate) fn position_arg(text: &str) -> Result<u64, &'static str> {
    text.parse().map_err(|_| "expected a position, which is a non-negative integer")
}

/// The `--stale` flag of read commands.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct FreshnessArgs {
    /// Allow a stale read from the first reachable node; needs no quorum, but may be out of date
    #[arg(long)]
    stale: bool,
}

impl FreshnessArgs {
    /// The read consistency that the flag selects.
    pub fn consistency(self) -> Consistency {
        if self.stale { Consistency::Stale } else { Consistency::Linearizable }
    }
}

/// Parses a duration with a unit, such as `5s`, for clap.
pub(crate) fn duration_arg(text: &str) -> Result<Duration, String> {
    parse_duration(text).map_err(|allowed| format!("expected {allowed}"))
}

/// Parses a duration that must lie within `limits_ms`. `named` describes the range in the error
/// message.
pub fn duration_within(
    text: &str,
    limits_ms: RangeInclusive<u64>,
    named: &str,
) -> Result<Duration, String> {
    let duration = duration_arg(text)?;
    let ms = u64::try_from(duration.as_millis());
    if ms.is_ok_and(|ms| limits_ms.contains(&ms)) {
        Ok(duration)
    } else {
        Err(format!("the allowed range is {named}"))
    }
}

/// The clap parser for keys and names. It rejects an empty argument, which is never valid and
/// usually comes from an unset shell variable.
pub fn word_parser() -> impl TypedValueParser<Value = OsString> {
    OsStringValueParser::new().try_map(
        |word| {
            if word.is_empty() { Err(EMPTY_ARGUMENT) } else { Ok(word) }
        },
    )
}

/// Parses a text argument that must not be empty, for clap.
pub fn non_empty_arg(text: &str) -> Result<String, &'static str> {
    if text.is_empty() { Err(EMPTY_ARGUMENT) } else { Ok(text.to_owned()) }
}

/// Converts an argument to its raw bytes, which need not be UTF-8.
pub fn bytes_of(argument: OsString) -> Bytes {
    Bytes::from(argument.into_vec())
}

/// Runs a command's future to completion. A failure names the [steps](crate::steps) that took effect.
///
/// The runtime uses the current thread. The kernel sends a child process its parent-death signal
/// when the thread that spawned it exits, so that thread must live as long as this process.
pub fn block_on<T>(future: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime
        .map_err(|error| Failure::failed(format!("cannot start the async runtime: {error}")))?;
    runtime.block_on(future).map_err(crate::steps::explain)
}

/// The failure for a response whose type does not match the request.
pub fn unexpected(response: &Response) -> Failure {
    Failure::from(Error::UnexpectedReply { problem: format!("{response:?}") })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: every timeout counted as explicit, so none adapted to a slow cluster or link.
    #[test]
    fn only_an_omitted_timeout_is_the_default() {
        #[derive(clap::Parser)]
        struct Command {
            #[command(flatten)]
            connect: ConnectArgs,
        }
        let is_default = |words: &[&str]| {
            <Command as clap::Parser>::parse_from(words).connect.timeout_source.is_default
        };
        assert!(is_default(&["holdfast"]));
        assert!(!is_default(&["holdfast", "--timeout", "5s"]));
    }
}
