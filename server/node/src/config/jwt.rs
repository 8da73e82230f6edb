//! The configuration of logins with JSON Web Tokens (JWTs).

use std::path::PathBuf;

use service::jwt::Policy;

/// The JWTs that a node accepts.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct JwtConfig {
    /// The file with the issuer's public keys. `None` disables JWT login.
    pub keys: Option<PathBuf>,
    /// The required value of the `iss` claim.
    pub issuer: Option<String>,
    /// A value that the `aud` claim must contain.
    pub audience: Option<String>,
    /// The claim that names the user. `None` selects the default.
    pub user_claim: Option<String>,
    /// The text that precedes the claim in the user's name.
    pub user_prefix: Option<String>,
    /// Whether a token may name `root`, `backup` or a user who has a password.
    pub accepts_password_users: bool,
    /// Whether the claim `email` names a user even if the issuer has not verified the address.
    pub accepts_unverified_email: bool,
    /// Whether the tokens have etcd's format, which has no issuer or audience.
    pub accepts_etcd_tokens: bool,
}

impl JwtConfig {
    /// The claims that a token must have.
    pub(crate) fn policy(&self) -> Policy {
        let default_claim = if self.accepts_etcd_tokens { "username" } else { "sub" };
        Policy {
            issuer: self.issuer.clone(),
            audience: self.audience.clone(),
            user_claim: self.user_claim.as_deref().unwrap_or(default_claim).to_owned(),
            user_prefix: self.user_prefix.clone().unwrap_or_default(),
            accepts_password_users: self.accepts_password_users,
            accepts_unverified_email: self.accepts_unverified_email,
            requires_expiry: !self.accepts_etcd_tokens,
        }
    }

    /// Describes the first conflict between the settings, if there is one.
    pub(super) fn conflict(&self) -> Option<String> {
        let message = if self.keys.is_none() && *self != JwtConfig::default() {
            "--jwt-issuer, --jwt-audience and the other JWT settings require --jwt-keys"
        } else if self.keys.is_some()
            && !self.accepts_etcd_tokens
            && (self.issuer.is_none() || self.audience.is_none())
        {
            "--jwt-keys requires --jwt-issuer and --jwt-audience, so that tokens for other \
             services are refused; for tokens in etcd's format, set --jwt-etcd-tokens instead"
        } else {
            return None;
        };
        Some(message.to_owned())
    }
}
