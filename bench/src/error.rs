//! Errors that end a benchmark run, and failures of single operations.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fmt, io};

/// An error that prevents a run or invalidates its results.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The command-line options are invalid or inconsistent.
    #[error("{0}")]
    Usage(String),
    /// No leader was reachable at startup.
    #[error("cannot reach a leader at {endpoints}: {problem}; is the cluster up?")]
    Unreachable {
        /// The endpoints, separated by commas.
        endpoints: String,
        /// The error from the last connection attempt.
        problem: String,
    },
    /// A phase of the run, such as writing or reading back the keys, stopped making progress.
    #[error("{what} made no progress for {seconds} s; last error: {problem}")]
    Stuck {
        /// The phase that stalled.
        what: &'static str,
        /// Seconds without progress.
        seconds: u64,
        /// The last error before the timeout.
        problem: String,
    },
    /// No operation succeeded in the measurement window.
    #[error("no operation succeeded in the measurement window; errors: {errors:?}")]
    NothingDone {
        /// Error counts by code.
        errors: BTreeMap<String, u64>,
    },
    /// The history file is malformed.
    #[error("{path}: {source}", path = path.display())]
    BadHistory {
        /// The path of the history file.
        path: PathBuf,
        /// The parse error.
        source: checker::history::HistoryError,
    },
    /// The report could not be written to stdout.
    #[error("standard output: {0}")]
    Output(#[source] io::Error),
    /// The client library returned an error that it does not retry.
    #[error("{0}")]
    Client(#[from] client::Error),
    /// A lock that only the load generator uses was not free.
    #[error("the lock `{name}` is held by another session")]
    LockHeld {
        /// The name of the lock.
        name: String,
    },
    /// A connection or a call to an etcd endpoint failed.
    #[error("etcd: {0}")]
    Etcd(#[source] io::Error),
    /// A process's statistics could not be read from `/proc`.
    #[error("process {pid}: {source}; is this the PID of the leader on this machine?")]
    Process {
        /// The process ID.
        pid: u32,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A file could not be read or written, or a server or another program failed.
    #[error(transparent)]
    Machine(#[from] kit::Error),
    /// The Tokio runtime or the open-loop timer failed.
    #[error("cannot start the runtime: {0}")]
    Runtime(#[source] io::Error),
}

impl Error {
    /// Returns a function that wraps an I/O error on `path`, for use with `map_err`.
    pub fn file(path: &Path) -> impl FnOnce(io::Error) -> Error {
        |source| kit::Error::File { path: path.to_owned(), source }.into()
    }

    /// Returns a function that wraps a problem with the program `name`, for use with `map_err`.
    pub fn program<E: fmt::Display>(name: &str) -> impl FnOnce(E) -> Error {
        |problem| kit::Error::Program { name: name.to_owned(), problem: problem.to_string() }.into()
    }

    /// The process exit code: 2 for usage errors, otherwise 1.
    pub fn exit_code(&self) -> u8 {
        if matches!(self, Error::Usage(_)) { 2 } else { 1 }
    }
}

/// Creates an [`Error::Usage`].
pub(crate) fn usage(message: impl Into<String>) -> Error {
    Error::Usage(message.into())
}

/// The reason why one operation failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The server's error code, or a client-side code such as `disconnected` or `no_answer`.
    pub code: String,
    /// Whether the operation may have taken effect.
    pub is_unknown: bool,
    /// A description of the error.
    pub message: String,
}

impl Failure {
    /// Creates a failure with an unknown outcome. Use it for a request that was in flight when its
    /// connection broke or was closed.
    pub fn lost(code: &str, message: &str) -> Failure {
        Failure { code: code.to_owned(), is_unknown: true, message: message.to_owned() }
    }

    /// Creates a failure from the server's error response.
    pub fn rejected(error: &protocol::Error) -> Failure {
        Failure {
            code: error.code.to_string(),
            is_unknown: error.certainty != protocol::Certainty::NotDone,
            message: error.message.clone(),
        }
    }

    /// Creates a failure for a response whose type does not match the request.
    pub fn unexpected(response: &protocol::Response) -> Failure {
        Failure {
            code: "unexpected_reply".to_owned(),
            is_unknown: true,
            message: format!("{response:?}"),
        }
    }
}

impl From<client::Error> for Failure {
    fn from(error: client::Error) -> Failure {
        Failure {
            code: error.code().to_string(),
            is_unknown: error.certainty() != protocol::Certainty::NotDone,
            message: error.to_string(),
        }
    }
}
