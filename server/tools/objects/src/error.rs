//! The errors of a store. Each names the object or the store, and the cause.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::envelope::EnvelopeError;

/// A failed operation on a store.
#[derive(Clone, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages document the variants and their fields")]
pub enum Error {
    #[error("{url}: this build of holdfast does not support cloud storage")]
    CloudDisabled { url: String },
    #[error("{url}: {problem}")]
    Configuration { url: String, problem: String, hint: Option<&'static str> },
    #[error("{url}: no credentials were found")]
    NoCredentials { url: String, hint: &'static str },
    #[error("{url}: the store rejected the credentials or denied access: {detail}")]
    Denied { url: String, detail: String },
    #[error("{url}: the bucket does not exist")]
    NoBucket { url: String },
    #[error("{url}: the object does not exist")]
    NotFound { url: String },
    #[error("{url}: the object already exists with different contents")]
    Conflict { url: String },
    #[error("{url}: the request was cancelled")]
    Cancelled { url: String },
    #[error("{url}: the store did not respond within {} s", timeout.as_secs_f64())]
    Timeout { url: String, timeout: Duration },
    #[error("{url}: the store is unavailable: {detail}")]
    Unavailable { url: String, detail: String },
    #[error("{url}: the transfer cannot continue, because its object or upload is gone: {detail}")]
    Interrupted { url: String, detail: String },
    #[error("{url}: the object is in an archive tier ({tier}), and cannot be read")]
    Archived { url: String, tier: String },
    #[error("{url}: the object exceeds the limit of an upload to this store, {bytes_max} bytes")]
    TooLarge { url: String, bytes_max: u64 },
    #[error("{url}: the store rejected the request: {detail}")]
    Rejected { url: String, detail: String },
    #[error("{url}: {source}")]
    Io { url: String, source: Arc<io::Error> },
    #[error("{url}: {source}")]
    Envelope { url: String, source: EnvelopeError },
}

impl Error {
    /// Converts an error from reading or writing the object at `url`, and keeps its typed cause.
    pub fn from_io(url: &str, error: io::Error) -> Error {
        Error::cause(url, &error)
            .unwrap_or_else(|| Error::Io { url: url.to_owned(), source: Arc::new(error) })
    }

    /// Returns the cause of an error from reading or writing the object at `url`, if a store or
    /// the decryption raised it.
    pub fn cause(url: &str, error: &io::Error) -> Option<Error> {
        Error::find(error).cloned().or_else(|| {
            let source = EnvelopeError::find(error)?.clone();
            Some(Error::Envelope { url: url.to_owned(), source })
        })
    }

    /// Returns the cause of an error from a [`Download`](crate::Download) or an
    /// [`Upload`](crate::Upload).
    pub fn find(error: &io::Error) -> Option<&Error> {
        error.get_ref()?.downcast_ref()
    }

    /// Returns true if the same operation may succeed later without a change of configuration.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            Error::Timeout { .. }
                | Error::Unavailable { .. }
                | Error::Interrupted { .. }
                | Error::Io { .. }
        )
    }

    /// Returns true if the object was truncated, altered or replaced. A missing key is not damage.
    pub fn is_damage(&self) -> bool {
        matches!(self, Error::Envelope { source, .. } if source.is_damage())
    }

    /// Returns advice for the user.
    pub fn hint(&self) -> Option<&'static str> {
        match self {
            Error::CloudDisabled { .. } => Some(
                "use the container image or the Debian package, or build holdfast with \
                 `--features cloud`; directories work in every build",
            ),
            Error::Configuration { hint, .. } => *hint,
            Error::NoCredentials { hint, .. } => Some(hint),
            Error::Denied { .. } => Some(
                "check the credentials in the environment, and that they may list, read and write \
                 the objects under this URL",
            ),
            Error::NoBucket { .. } => {
                Some("check the URL and the endpoint; holdfast does not create buckets")
            }
            Error::Timeout { .. } => {
                Some("check the store and the network, or raise --store-timeout")
            }
            Error::Unavailable { .. } => Some("check the store, the network and --store-endpoint"),
            Error::Archived { .. } => Some(
                "restore the object to an online tier with the provider's tools, and remove the \
                 bucket's lifecycle rule that archives objects",
            ),
            Error::TooLarge { .. } => Some("use a directory, or a store that allows more parts"),
            Error::Envelope { source, .. } => source.hint(),
            Error::NotFound { .. }
            | Error::Conflict { .. }
            | Error::Cancelled { .. }
            | Error::Interrupted { .. }
            | Error::Rejected { .. }
            | Error::Io { .. } => None,
        }
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> io::Error {
        io::Error::other(error)
    }
}
