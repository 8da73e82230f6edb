//! The errors of etcd's API, and the default translation of the service's errors to them.
//!
//! Clients compare both the code and the text, and decide from them whether to retry.

#![expect(missing_docs, reason = "the text of each error describes it")]

use protocol::{Certainty, Error, ErrorCode};
use service::auth::AuthError;
use service::authenticator::authentication_required;
use service::etcd_auth::AccessError;

use crate::status::{Code, Status};

/// Defines one constant per `NAME: Code, "text";`, with etcd's prefix before the text.
macro_rules! errors {
    ($($name:ident: $code:ident, $text:literal;)*) => {
        $(pub const $name: Status = Status::constant(Code::$code, concat!("etcdserver: ", $text));)*
    };
}

errors! {
    EMPTY_KEY: InvalidArgument, "key is not provided";
    KEY_NOT_FOUND: InvalidArgument, "key not found";
    VALUE_PROVIDED: InvalidArgument, "value is provided";
    LEASE_PROVIDED: InvalidArgument, "lease is provided";
    TOO_MANY_OPS: InvalidArgument, "too many operations in txn request";
    DUPLICATE_KEY: InvalidArgument, "duplicate key given in txn request";
    INVALID_CLIENT_API_VERSION: InvalidArgument, "invalid client api version";
    INVALID_SORT_OPTION: InvalidArgument, "invalid sort option";
    COMPACTED: OutOfRange, "mvcc: required revision has been compacted";
    FUTURE_REV: OutOfRange, "mvcc: required revision is a future revision";
    NO_SPACE: ResourceExhausted, "mvcc: database space exceeded";
    LEASE_NOT_FOUND: NotFound, "requested lease not found";
    LEASE_EXIST: FailedPrecondition, "lease already exists";
    LEASE_TTL_TOO_LARGE: OutOfRange, "too large lease TTL";
    PEER_URL_EXIST: FailedPrecondition, "Peer URLs already exists";
    MEMBER_NOT_ENOUGH_STARTED: FailedPrecondition,
        "re-configuration failed due to not enough started members";
    MEMBER_BAD_URLS: InvalidArgument, "given member URLs are invalid";
    MEMBER_NOT_FOUND: NotFound, "member not found";
    MEMBER_NOT_LEARNER: FailedPrecondition, "can only promote a learner member";
    LEARNER_NOT_READY: FailedPrecondition,
        "can only promote a learner member which is in sync with leader";
    TOO_MANY_LEARNERS: FailedPrecondition, "too many learner members in cluster";
    REQUEST_TOO_LARGE: InvalidArgument, "request is too large";
    TOO_MANY_REQUESTS: ResourceExhausted, "too many requests";
    ROOT_USER_NOT_EXIST: FailedPrecondition, "root user does not exist";
    ROOT_ROLE_NOT_EXIST: FailedPrecondition, "root user does not have root role";
    USER_ALREADY_EXIST: FailedPrecondition, "user name already exists";
    USER_EMPTY: InvalidArgument, "user name is empty";
    USER_NOT_FOUND: FailedPrecondition, "user name not found";
    ROLE_ALREADY_EXIST: FailedPrecondition, "role name already exists";
    ROLE_NOT_FOUND: FailedPrecondition, "role name not found";
    ROLE_EMPTY: InvalidArgument, "role name is empty";
    AUTH_FAILED: InvalidArgument, "authentication failed, invalid user ID or password";
    PERMISSION_NOT_GIVEN: InvalidArgument, "permission not given";
    PERMISSION_DENIED: PermissionDenied, "permission denied";
    ROLE_NOT_GRANTED: FailedPrecondition, "role is not granted to the user";
    PERMISSION_NOT_GRANTED: FailedPrecondition, "permission is not granted to the role";
    AUTH_NOT_ENABLED: FailedPrecondition, "authentication is not enabled";
    INVALID_AUTH_TOKEN: Unauthenticated, "invalid auth token";
    INVALID_AUTH_MGMT: InvalidArgument, "invalid auth management";
    NO_LEADER: Unavailable, "no leader";
    NOT_LEADER: FailedPrecondition, "not leader";
    LEADER_CHANGED: Unavailable, "leader changed";
    STOPPED: Unavailable, "server stopped";
    TIMEOUT: Unavailable, "request timed out";
    TIMEOUT_DUE_TO_LEADER_FAIL: Unavailable,
        "request timed out, possibly due to previous leader failure";
    UNHEALTHY: Unavailable, "unhealthy cluster";
    CORRUPT: DataLoss, "corrupt cluster";
    BAD_LEADER_TRANSFEREE: FailedPrecondition, "bad leader transferee";
    WRONG_DOWNGRADE_VERSION_FORMAT: InvalidArgument, "wrong downgrade target version format";
    INVALID_DOWNGRADE_TARGET_VERSION: InvalidArgument, "invalid downgrade target version";
    NO_INFLIGHT_DOWNGRADE: FailedPrecondition, "no inflight downgrade job";
    CANCELED: Canceled, "request canceled";
}

/// The call's timeout has expired. The text is that of Go's `context` package.
pub(crate) const DEADLINE_EXCEEDED: Status =
    Status::constant(Code::DeadlineExceeded, "context deadline exceeded");

/// Translates an error of the service. If the operation's outcome is unknown, the resulting status
/// never tells the client that the request had no effect.
impl From<Error> for Status {
    fn from(error: Error) -> Status {
        let had_no_effect = error.certainty == Certainty::NotDone;
        #[expect(clippy::wildcard_enum_match_arm, reason = "etcd has no equivalent of the others")]
        match error.code {
            ErrorCode::Compacted => COMPACTED,
            ErrorCode::FutureRevision => FUTURE_REV,
            ErrorCode::TooLarge => REQUEST_TOO_LARGE,
            ErrorCode::ResourceExhausted => NO_SPACE,
            ErrorCode::Unauthenticated if error == authentication_required() => USER_EMPTY,
            ErrorCode::Unauthenticated => INVALID_AUTH_TOKEN,
            ErrorCode::PermissionDenied => PERMISSION_DENIED,
            ErrorCode::SessionUnknown | ErrorCode::SessionExpired => LEASE_NOT_FOUND,
            ErrorCode::Corrupt => CORRUPT,
            ErrorCode::TooManyRequests if had_no_effect => TOO_MANY_REQUESTS,
            ErrorCode::NotLeader if had_no_effect => NO_LEADER,
            // Pass the reason on. `no leader` would also end the watches of etcd's Go client, which
            // must resume them on another node.
            ErrorCode::Unavailable if error.certainty != Certainty::Unknown => {
                Status::new(Code::Unavailable, error.message)
            }
            ErrorCode::LeadershipLost if had_no_effect => LEADER_CHANGED,
            ErrorCode::LeadershipLost => TIMEOUT_DUE_TO_LEADER_FAIL,
            ErrorCode::ShuttingDown => STOPPED,
            ErrorCode::Timeout
            | ErrorCode::TooManyRequests
            | ErrorCode::NotLeader
            | ErrorCode::Unavailable => TIMEOUT,
            ErrorCode::UpgradePending => Status::new(Code::Unavailable, error.message),
            ErrorCode::BadRequest => Status::new(Code::InvalidArgument, error.message),
            ErrorCode::Internal => Status::new(Code::Internal, error.message),
            _ => Status::new(Code::Unknown, error.message),
        }
    }
}

/// Translates the error of an Auth call, or of a check for an administrator.
impl From<AuthError> for Status {
    fn from(error: AuthError) -> Status {
        match error {
            AuthError::Anonymous => USER_EMPTY,
            AuthError::UnknownUser => USER_NOT_FOUND,
            AuthError::InvalidToken => INVALID_AUTH_TOKEN,
            error @ AuthError::Jwt(_) => Error::from(error).into(),
            AuthError::Denied => PERMISSION_DENIED,
            AuthError::NotEnabled => AUTH_NOT_ENABLED,
            AuthError::WrongPassword => AUTH_FAILED,
            AuthError::NoPassword => Status::constant(
                Code::Unknown,
                "auth: authentication failed, password was given for no password user",
            ),
            AuthError::PasswordTooLong => {
                Status::constant(Code::Unknown, "bcrypt: password length exceeds 72 bytes")
            }
            AuthError::Rejected(error) => error.into(),
            AuthError::Service(error) => error.into(),
        }
    }
}

impl From<AccessError> for Status {
    fn from(error: AccessError) -> Status {
        match error {
            AccessError::UserNameEmpty => USER_EMPTY,
            AccessError::RoleNameEmpty => ROLE_EMPTY,
            AccessError::UserExists => USER_ALREADY_EXIST,
            AccessError::RoleExists => ROLE_ALREADY_EXIST,
            AccessError::UserNotFound => USER_NOT_FOUND,
            AccessError::RoleNotFound => ROLE_NOT_FOUND,
            AccessError::RoleNotGranted => ROLE_NOT_GRANTED,
            AccessError::PermissionNotGranted => PERMISSION_NOT_GRANTED,
            AccessError::RootUserMissing => ROOT_USER_NOT_EXIST,
            AccessError::RootRoleMissing => ROOT_ROLE_NOT_EXIST,
            AccessError::NameTooLong | AccessError::RangeTooLong => REQUEST_TOO_LARGE,
            AccessError::RangeEmpty
            | AccessError::HashInvalid
            | AccessError::AdministratorNeeded
            | AccessError::NativeAdministrator => INVALID_AUTH_MGMT,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a node with a leader reported `no leader` for most causes of `Unavailable`.
    #[test]
    fn unavailable_node_gives_its_reason_unless_the_outcome_is_unknown() {
        let status = Status::from(Error::not_done(ErrorCode::Unavailable, "reason"));
        assert_eq!(status, Status::new(Code::Unavailable, "reason"));
        assert_eq!(Status::from(Error::unknown(ErrorCode::Unavailable, "reason")), TIMEOUT);
        assert_eq!(Status::from(Error::not_leader(None)), NO_LEADER);
    }
}
