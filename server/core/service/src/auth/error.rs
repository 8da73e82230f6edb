//! The errors of authentication and user management.

use etcd_auth::AccessError;
use protocol::{Error, ErrorCode};
use support::password::BCRYPT_PASSWORD_BYTES_MAX;

use crate::authenticator::authentication_required;
use crate::jwt::JwtError;

/// Why a client was not identified, or why its request about users and roles failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AuthError {
    /// Authentication is enabled, and the client presented no credentials.
    #[error("authentication is required")]
    Anonymous,
    /// The client's certificate names no user, or several users.
    #[error("the client certificate does not name a user")]
    UnknownUser,
    /// The token is malformed, has expired, or was invalidated.
    #[error("the token is not valid")]
    InvalidToken,
    /// The JWT is not valid.
    #[error(transparent)]
    Jwt(JwtError),
    /// The user lacks the permission for the request.
    #[error("permission denied")]
    Denied,
    /// The client tried to log in while authentication is disabled.
    #[error("authentication is not enabled")]
    NotEnabled,
    /// The user does not exist, or the password is wrong.
    #[error("wrong user or password")]
    WrongPassword,
    /// The client sent a password for a user who has no password.
    #[error("the user has no password")]
    NoPassword,
    /// A new password is too long for bcrypt.
    #[error("the password is longer than {BCRYPT_PASSWORD_BYTES_MAX} bytes")]
    PasswordTooLong,
    /// The request is not valid for the current users and roles.
    #[error(transparent)]
    Rejected(#[from] AccessError),
    /// The node could not execute the request.
    #[error(transparent)]
    Service(#[from] Error),
}

/// Converts to the error with which an operation of the same client would fail.
impl From<AuthError> for Error {
    fn from(error: AuthError) -> Error {
        let code = match error {
            AuthError::Service(error) => return error,
            AuthError::Anonymous => return authentication_required(),
            AuthError::Jwt(error) => return error.into(),
            AuthError::InvalidToken | AuthError::WrongPassword | AuthError::NoPassword => {
                ErrorCode::Unauthenticated
            }
            AuthError::UnknownUser | AuthError::Denied => ErrorCode::PermissionDenied,
            AuthError::NotEnabled | AuthError::PasswordTooLong | AuthError::Rejected(_) => {
                ErrorCode::BadRequest
            }
        };
        Error::not_done(code, error.to_string())
    }
}
