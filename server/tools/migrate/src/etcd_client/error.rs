//! The failures of a call to etcd.

use std::io;

use etcd_api::Code;
use etcd_api::client::{Error, Watch};

// etcd identifies its errors only by their texts.
const STALE_TOKEN: [&str; 2] = ["revision of auth store is old", "invalid auth token"];
const NOT_LOGGED_IN: [&str; 2] = ["user name is empty", "authentication failed"];
const AUTH_DISABLED: &str = "authentication is not enabled";

#[derive(Debug, thiserror::Error)]
pub(crate) enum EtcdError {
    #[error("{0}")]
    Io(io::Error),
    /// One side has rejected the other in the TLS handshake.
    #[error("{0}")]
    Tls(String),
    #[error("no response in time")]
    Timeout,
    #[error("{0}")]
    Call(#[from] Error),
}

impl From<io::Error> for EtcdError {
    fn from(error: io::Error) -> EtcdError {
        tls::refusal(&error).map_or(EtcdError::Io(error), EtcdError::Tls)
    }
}

impl EtcdError {
    /// Returns whether the call may succeed on a new connection, with a new token.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            // Another member may have a valid certificate.
            EtcdError::Io(_)
            | EtcdError::Tls(_)
            | EtcdError::Timeout
            | EtcdError::Call(Error::Http(_) | Error::Truncated) => true,
            EtcdError::Call(Error::Malformed(_)) => false,
            EtcdError::Call(Error::Status { code, .. }) => {
                matches!(code, Code::DeadlineExceeded | Code::Unavailable | Code::Unauthenticated)
                    || self.says_any(&STALE_TOKEN)
            }
        }
    }

    pub(super) fn is_auth_disabled(&self) -> bool {
        self.says_any(&[AUTH_DISABLED])
    }

    pub(super) fn hint(&self) -> Option<&'static str> {
        match self {
            _ if self.says_any(&[Watch::COMPACTED]) => Some(
                "etcd compacted its history faster than it was copied; pause its compaction, or \
                 import a snapshot file",
            ),
            EtcdError::Call(Error::Status { code, .. })
                if *code == Code::PermissionDenied || self.says_any(&NOT_LOGGED_IN) =>
            {
                Some("pass --from-user with a user that may read all keys")
            }
            EtcdError::Call(Error::Status { .. }) => None,
            EtcdError::Tls(_) => Some(
                "pass the files that etcdctl uses as --from-cacert, --from-cert and --from-key, and a \
                 host in --from that etcd's certificate names",
            ),
            EtcdError::Io(_) | EtcdError::Timeout | EtcdError::Call(_) => Some(
                "check that --from names the client URL of etcd; for TLS, pass --from-cacert, \
                 and --from-cert and --from-key if etcd requires a client certificate",
            ),
        }
    }

    fn says_any(&self, texts: &[&str]) -> bool {
        let EtcdError::Call(Error::Status { message, .. }) = self else { return false };
        texts.iter().any(|text| message.contains(text))
    }
}
