//! The reasons for which a JWT is refused.

use protocol::{Error, ErrorCode};

use super::JWT_BYTES_MAX;

/// Why a JWT is refused. No variant holds any part of the token.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum JwtError {
    /// The node has no keys for JWTs.
    #[error("this node accepts no JWTs: it runs without --jwt-keys")]
    Disabled,
    /// The token exceeds the size limit.
    #[error("the JWT exceeds the limit of {JWT_BYTES_MAX} bytes")]
    TooLarge,
    /// The token cannot be decoded.
    #[error("the JWT is malformed: {0}")]
    Malformed(&'static str),
    /// The token is unsigned, or signed with a shared secret or an unknown algorithm.
    #[error(
        "the JWT's algorithm (alg) is not accepted: sign it with RSA (RS or PS), ES256, ES384 or \
         EdDSA"
    )]
    Algorithm,
    /// The token is from another issuer.
    #[error("the JWT's issuer (iss) is missing or differs from --jwt-issuer")]
    Issuer,
    /// The token is for another service.
    #[error("the JWT's audience (aud) does not include --jwt-audience")]
    Audience,
    /// The token names no user.
    #[error("the JWT has no user name in the claim that --jwt-user-claim selects")]
    NoUser,
    /// The token names its user by an address that the issuer has not verified.
    #[error("the JWT's issuer has not verified its email address (email_verified)")]
    UnverifiedEmail,
    /// The token would be valid forever.
    #[error("the JWT has no expiry (exp)")]
    NoExpiry,
    /// The token has expired.
    #[error("the JWT has expired; renew it")]
    Expired,
    /// The token's validity has not begun.
    #[error("the JWT is not valid yet (nbf); check the clocks of its issuer and of this node")]
    NotYetValid,
    /// No key has the token's key ID and algorithm.
    #[error("no key in --jwt-keys has the JWT's key ID (kid) and algorithm (alg)")]
    UnknownKey,
    /// No key verifies the signature.
    #[error("the JWT's signature matches no key in --jwt-keys")]
    Signature,
    /// The client's host has sent too many invalid signatures.
    #[error("too many JWTs with invalid signatures from this address; try again later")]
    Throttled,
}

/// Converts to the error for a login.
impl From<JwtError> for Error {
    fn from(error: JwtError) -> Error {
        let code = if error == JwtError::Throttled {
            ErrorCode::TooManyRequests
        } else {
            ErrorCode::Unauthenticated
        };
        Error::not_done(code, error.to_string())
    }
}
