//! Decodes a JWT, and checks its claims.

use std::time::Duration;

use data_encoding::BASE64URL_NOPAD;
use etcd_auth::Namespace;
use jsonwebtoken::{Algorithm, AlgorithmFamily};
use serde_json::{Map, Value};

use super::error::JwtError;

/// How far the issuer's clock may be ahead, so that a token is valid as soon as it is issued.
const CLOCK_SKEW_MS: u64 = 60_000;

/// The claims that a token must have.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Policy {
    /// The required value of `iss`. `None` accepts any issuer.
    pub issuer: Option<String>,
    /// A value that `aud` must contain. `None` accepts any audience.
    pub audience: Option<String>,
    /// The claim that names the user.
    pub user_claim: String,
    /// The text that precedes the claim in the user's name, which confines the issuer to such users.
    pub user_prefix: String,
    /// Whether a token may name `root`, `backup` or a user who has a password.
    pub accepts_password_users: bool,
    /// Whether the claim `email` names a user even if the issuer has not verified the address.
    pub accepts_unverified_email: bool,
    /// Whether a token without `exp` is refused.
    pub requires_expiry: bool,
}

/// A decoded token whose signature is not verified. It has no `Debug` implementation, so that it
/// cannot reach a log.
pub(super) struct Token<'a> {
    /// The encoded header and claims, which the signature covers.
    pub(super) message: &'a str,
    pub(super) signature: &'a str,
    /// The algorithm that the header states. Only a key that permits it verifies the token.
    pub(super) algorithm: Algorithm,
    pub(super) key_id: Option<String>,
    claims: Map<String, Value>,
}

/// Returns whether a token is meant as a JWT. The tokens that a node issues have at most one dot,
/// and never start like a JSON object in base64.
pub fn is_jwt(token: &[u8]) -> bool {
    token.starts_with(b"eyJ") || token.split(|byte| *byte == b'.').nth(2).is_some()
}

impl<'a> Token<'a> {
    pub(super) fn parse(text: &'a [u8]) -> Result<Token<'a>, JwtError> {
        let not_three_parts = JwtError::Malformed("it must have three parts, separated by dots");
        let text = str::from_utf8(text).map_err(|_| JwtError::Malformed("it is not text"))?;
        let (message, signature) = text.rsplit_once('.').ok_or(not_three_parts)?;
        let parts = message.split_once('.').filter(|(_, claims)| !claims.contains('.'));
        let (header, claims) = parts.ok_or(not_three_parts)?;
        let header = decode_object(header)
            .ok_or(JwtError::Malformed("its header is not a JSON object in base64url"))?;
        let claims = decode_object(claims)
            .ok_or(JwtError::Malformed("its claims are not a JSON object in base64url"))?;
        let algorithm = header.get("alg").and_then(|it| it.as_str()?.parse::<Algorithm>().ok());
        let algorithm = algorithm.filter(|it| it.family() != AlgorithmFamily::Hmac);
        let algorithm = algorithm.ok_or(JwtError::Algorithm)?;
        if header.contains_key("crit") {
            return Err(JwtError::Malformed("its header requires an extension (crit)"));
        }
        let key_id = header.get("kid").and_then(Value::as_str).map(str::to_owned);
        Ok(Token { message, signature, algorithm, key_id, claims })
    }

    fn text(&self, claim: &str) -> Option<&str> {
        self.claims.get(claim)?.as_str()
    }

    fn has_audience(&self, wanted: &str) -> bool {
        let list = self.claims.get("aud").and_then(Value::as_array);
        self.text("aud") == Some(wanted)
            || list.is_some_and(|list| list.iter().any(|it| it.as_str() == Some(wanted)))
    }

    /// Whether the token has `email_verified`, and it is not true. Some issuers send it as text.
    fn has_unverified_email(&self) -> bool {
        self.claims.get("email_verified").is_some_and(|it| *it != true && *it != "true")
    }

    /// Returns a claim that holds a time, in Unix milliseconds.
    fn time_ms(&self, claim: &str) -> Result<Option<u64>, JwtError> {
        let Some(value) = self.claims.get(claim) else { return Ok(None) };
        let seconds = value.as_f64().ok_or(JwtError::Malformed("exp and nbf must be numbers"))?;
        let time = Duration::try_from_secs_f64(seconds.max(0.0)).unwrap_or(Duration::MAX);
        Ok(Some(u64::try_from(time.as_millis()).unwrap_or(u64::MAX)))
    }
}

impl Policy {
    /// Checks the claims of a token. Returns the stored name of its user, and its expiry.
    pub(super) fn check(&self, token: &Token<'_>, now_ms: u64) -> Result<(String, u64), JwtError> {
        if self.issuer.as_deref().is_some_and(|issuer| token.text("iss") != Some(issuer)) {
            return Err(JwtError::Issuer);
        }
        if self.audience.as_deref().is_some_and(|audience| !token.has_audience(audience)) {
            return Err(JwtError::Audience);
        }
        let user = token.text(&self.user_claim).filter(|name| !name.is_empty());
        let user = [&self.user_prefix, user.ok_or(JwtError::NoUser)?].concat();
        let user = Namespace::Users.to_stored(&user).into_owned();
        if self.user_claim == "email"
            && token.has_unverified_email()
            && !self.accepts_unverified_email
        {
            return Err(JwtError::UnverifiedEmail);
        }
        let expires_ms = token.time_ms("exp")?.or((!self.requires_expiry).then_some(u64::MAX));
        let expires_ms = expires_ms.ok_or(JwtError::NoExpiry)?;
        if expires_ms <= now_ms {
            return Err(JwtError::Expired);
        }
        if token.time_ms("nbf")?.is_some_and(|it| it.saturating_sub(now_ms) > CLOCK_SKEW_MS) {
            return Err(JwtError::NotYetValid);
        }
        Ok((user, expires_ms))
    }
}

fn decode_object(part: &str) -> Option<Map<String, Value>> {
    serde_json::from_slice(&BASE64URL_NOPAD.decode(part.as_bytes()).ok()?).ok()
}
