//! The failures of a call to etcd.

use std::io;

const DEADLINE_EXCEEDED: u32 = 4;
const PERMISSION_DENIED: u32 = 7;
const UNAVAILABLE: u32 = 14;
const UNAUTHENTICATED: u32 = 16;

/// The text of etcd's error for a compacted revision. etcd identifies its errors only by their
/// texts.
const COMPACTED: &str = "required revision has been compacted";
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
    #[error("{0}")]
    Http(#[from] h2::Error),
    #[error("no response in time")]
    Timeout,
    #[error("the response is not from etcd's gRPC API: {0}")]
    Malformed(String),
    /// etcd has answered with a gRPC status other than OK, or has canceled a watch.
    #[error("{message}")]
    Status { code: u32, message: String },
}

impl From<io::Error> for EtcdError {
    fn from(error: io::Error) -> EtcdError {
        tls::refusal(&error).map_or(EtcdError::Io(error), EtcdError::Tls)
    }
}

impl EtcdError {
    /// The error for a watch that etcd has canceled. gRPC's status code `CANCELLED` is 1.
    pub(super) fn watch_canceled(reason: String, is_compacted: bool) -> EtcdError {
        let message = if is_compacted { COMPACTED.to_owned() } else { reason };
        EtcdError::Status { code: 1, message }
    }

    pub(super) fn stream_ended() -> EtcdError {
        io::Error::from(io::ErrorKind::UnexpectedEof).into()
    }

    /// Returns whether the call may succeed on a new connection, with a new token.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            // Another member may have a valid certificate.
            EtcdError::Io(_) | EtcdError::Tls(_) | EtcdError::Http(_) | EtcdError::Timeout => true,
            EtcdError::Malformed(_) => false,
            EtcdError::Status { code, .. } => {
                matches!(*code, DEADLINE_EXCEEDED | UNAVAILABLE | UNAUTHENTICATED)
                    || self.says_any(&STALE_TOKEN)
            }
        }
    }

    pub(super) fn is_auth_disabled(&self) -> bool {
        self.says_any(&[AUTH_DISABLED])
    }

    pub(super) fn hint(&self) -> Option<&'static str> {
        match self {
            EtcdError::Status { .. } if self.says_any(&[COMPACTED]) => Some(
                "etcd compacted its history faster than it was copied; pause its compaction, or \
                 import a snapshot file",
            ),
            EtcdError::Status { code, .. }
                if *code == PERMISSION_DENIED || self.says_any(&NOT_LOGGED_IN) =>
            {
                Some("pass --from-user with a user that may read all keys")
            }
            EtcdError::Status { .. } => None,
            EtcdError::Tls(_) => Some(
                "pass the files that etcdctl uses as --from-cacert, --from-cert and --from-key, and a \
                 host in --from that etcd's certificate names",
            ),
            EtcdError::Io(_)
            | EtcdError::Http(_)
            | EtcdError::Timeout
            | EtcdError::Malformed(_) => Some(
                "check that --from names the client URL of etcd; for TLS, pass --from-cacert, \
                     and --from-cert and --from-key if etcd requires a client certificate",
            ),
        }
    }

    fn says_any(&self, texts: &[&str]) -> bool {
        let EtcdError::Status { message, .. } = self else { return false };
        texts.iter().any(|text| message.contains(text))
    }
}
