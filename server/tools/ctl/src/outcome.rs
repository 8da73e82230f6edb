//! Exit codes and user-facing errors of the commands.

use std::fmt;
use std::process::ExitCode;

use client::Error;
use protocol::{Certainty, ErrorCode};

/// The exit codes that scripts rely on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exit {
    /// 0: success.
    Done,
    /// 1: general failure.
    Failed,
    /// 2: invalid usage.
    Usage,
    /// 3: the key, lock, user or other object was not found.
    NotFound,
    /// 4: the condition was false, the lock was not acquired, or the command was fenced.
    ConditionFalse,
    /// 5: the cluster is unreachable, has no leader, or timed out.
    Unavailable,
    /// An explicit exit code, such as that of a child command.
    Of(u8),
}

impl Exit {
    /// The numeric exit code of the process.
    pub fn code(self) -> u8 {
        match self {
            Exit::Done => 0,
            Exit::Failed => 1,
            Exit::Usage => 2,
            Exit::NotFound => 3,
            Exit::ConditionFalse => 4,
            Exit::Unavailable => 5,
            Exit::Of(code) => code,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit.code())
    }
}

/// A command's error, as reported to the user.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    /// The exit code of the process.
    pub exit: Exit,
    /// A description of what failed.
    pub message: String,
    /// Advice on what the user can do next.
    pub hint: Option<String>,
    /// The protocol error code, if the failure came from a request to the cluster.
    pub code: Option<ErrorCode>,
}

impl Failure {
    /// Creates a failure without a hint.
    pub fn new(exit: Exit, message: impl Into<String>) -> Failure {
        Failure { exit, message: message.into(), hint: None, code: None }
    }

    /// Creates a usage error (exit code 2).
    pub fn usage(message: impl Into<String>) -> Failure {
        Failure::new(Exit::Usage, message)
    }

    /// Creates a general failure (exit code 1).
    pub fn failed(message: impl Into<String>) -> Failure {
        Failure::new(Exit::Failed, message)
    }

    /// Sets the hint.
    #[must_use]
    pub fn hint(self, hint: impl Into<String>) -> Failure {
        Failure { hint: Some(hint.into()), ..self }
    }

    /// Sets the hint only if the failure has the error code `code`.
    #[must_use]
    pub fn hint_if(self, code: ErrorCode, hint: impl Into<String>) -> Failure {
        if self.code == Some(code) { self.hint(hint) } else { self }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "error: {}", self.message)?;
        self.hint.as_ref().map_or(Ok(()), |hint| writeln!(f, "hint: {hint}"))
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let failure = Failure::new(exit_of(&error), error.to_string());
        let failure = Failure { code: Some(error.code()), ..failure };
        match hint_of(&error) {
            Some(hint) => failure.hint(hint),
            None => failure,
        }
    }
}

/// The hint for an authentication failure.
pub(crate) const AUTH_HINT: &str = "authenticate with --user and --password-file, or with \
    --token-file; for TLS, pass the cluster's CA certificate with --cacert and a client \
    certificate with --cert and --key; `holdfast cert show FILE` inspects a certificate";

fn exit_of(error: &Error) -> Exit {
    if error.code() == ErrorCode::BadRequest && !matches!(error, Error::Refused(_)) {
        return Exit::Usage;
    }
    if matches!(error.code(), ErrorCode::ConditionFailed | ErrorCode::NotHolder | ErrorCode::Fenced)
    {
        return Exit::ConditionFalse;
    }
    let unavailable = matches!(
        error.code(),
        ErrorCode::NotLeader
            | ErrorCode::Unavailable
            | ErrorCode::Timeout
            | ErrorCode::LeadershipLost
            | ErrorCode::ShuttingDown
            | ErrorCode::TooManyRequests
            | ErrorCode::SessionUnknown
            | ErrorCode::SessionExpired
    );
    if unavailable { Exit::Unavailable } else { Exit::Failed }
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "most error codes, present or future, need no hint"
)]
fn hint_of(error: &Error) -> Option<&'static str> {
    if error.certainty() == Certainty::Unknown {
        return Some("the request may have been applied; check its effect before you retry");
    }
    match error.code() {
        // A refusal is retryable for a minute after a JWT has expired or a key was removed.
        ErrorCode::Unauthenticated | ErrorCode::Timeout
            if error.to_string().contains("the JWT") =>
        {
            Some("renew the token in --token-file, or check the nodes' --jwt-* settings and keys")
        }
        ErrorCode::Unavailable | ErrorCode::Timeout | ErrorCode::NotLeader => Some(
            "check the addresses in --endpoints or HOLDFAST_ENDPOINTS; `holdfast status` shows \
             which nodes are reachable, and the cluster needs a majority of them",
        ),
        // Only a node reports this code, and a login is the only part of a handshake that can grow.
        ErrorCode::BadFrame => Some(
            "if you log in with a JWT, request one with fewer claims, because a handshake holds at \
             most 16 KiB; otherwise check that the node runs this release",
        ),
        ErrorCode::Unauthenticated => Some(AUTH_HINT),
        ErrorCode::PermissionDenied => Some(
            "`holdfast can-i` checks your permissions; an administrator can add permissions \
             with `holdfast role grant`",
        ),
        ErrorCode::TooLarge => Some(
            "`serve --value-bytes-max` raises the size limit of values and transactions; other \
             limits are fixed",
        ),
        ErrorCode::UnsupportedVersion | ErrorCode::UpgradePending => {
            Some("`holdfast status -o json` shows each node's release; upgrade the older ones")
        }
        ErrorCode::Compacted | ErrorCode::FutureRevision => {
            Some("`holdfast status` shows the current revision and how much history is retained")
        }
        ErrorCode::Fenced => Some(
            "run one command at a time with each name for --as; moving or forgetting the name, or \
             deleting or restoring the log, also ends the command",
        ),
        ErrorCode::MessagesMissed => Some(
            "--skip-missed continues at the oldest retained message; `holdfast log retain` shows \
             how much the log retains",
        ),
        ErrorCode::NotACounter => Some(
            "a counter is a 64-bit decimal number without a trailing newline; `echo 5 | holdfast put KEY -` stores a newline, so use `holdfast put KEY 5`",
        ),
        ErrorCode::LimitDiffers => Some(
            "all clients of a semaphore must use the same --limit; `holdfast locks why` shows \
             the limit in use",
        ),
        ErrorCode::ResourceExhausted if error.is_quota_exceeded() => Some(
            "delete keys under the prefix, or ask an administrator to raise the limit with \
             `holdfast quota set`",
        ),
        ErrorCode::ResourceExhausted => {
            Some("free disk space or memory on the nodes; deletes still work")
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timeout(certainty: Certainty) -> Failure {
        Failure::from(Error::Timeout { certainty, problem: "no node responded".to_owned() })
    }

    #[test]
    fn unavailable_cluster_exits_with_5_and_suggests_status() {
        let failure = timeout(Certainty::NotDone);
        assert_eq!(failure.exit.code(), 5);
        let text = failure.to_string();
        assert!(text.starts_with("error: request timed out"), "{text}");
        let (_, hint) = text.split_once("\nhint: ").unwrap();
        assert!(hint.contains("`holdfast status`"), "{text}");
    }

    #[test]
    fn unknown_outcome_warns_that_the_request_may_have_been_applied() {
        assert!(
            timeout(Certainty::Unknown)
                .to_string()
                .contains("hint: the request may have been applied")
        );
    }

    #[test]
    fn permanent_errors_exit_with_1() {
        let refused = protocol::Error::not_done(ErrorCode::TooLarge, "value of 9 B, at most 8 B");
        assert_eq!(Failure::from(Error::Refused(refused)).exit, Exit::Failed);
    }

    /// Regression: the hint for a JWT that exceeded the handshake's limit blamed the endpoint.
    #[test]
    fn oversized_handshake_suggests_a_smaller_jwt() {
        let max = protocol::HELLO_BODY_BYTES_MAX;
        let refusal = protocol::FrameError::TooLong { length: max + 1, max };
        let hint = Failure::from(Error::Refused(refusal.into())).hint.unwrap();
        assert!(hint.contains("JWT") && hint.contains(&format!("{} KiB", max >> 10)), "{hint}");
        assert!(!hint.contains("endpoint"), "{hint}");
    }

    /// Regression: the hint for a token with a removed key blamed the endpoints and the quorum.
    #[test]
    fn timeout_with_a_refused_jwt_points_to_the_token() {
        let problem = "a:1: the JWT has expired".to_owned();
        let failure = Failure::from(Error::Timeout { certainty: Certainty::NotDone, problem });
        assert!(failure.hint.unwrap().contains("--token-file"));
    }

    #[test]
    fn bad_endpoint_is_bad_usage() {
        let error = Error::BadEndpoint { endpoint: "here".to_owned() };
        assert_eq!(Failure::from(error).exit, Exit::Usage);
    }

    /// Regression: the hint for a node of an older release doubted that it was a holdfast node.
    #[test]
    fn node_of_an_older_release_gets_the_hint_to_upgrade() {
        let refusal = protocol::Error::not_done(ErrorCode::UnsupportedVersion, "too old");
        assert!(hint_of(&refusal.into()).is_some_and(|hint| hint.contains("upgrade the older")));
    }
}
