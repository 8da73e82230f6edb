//! Logins with JSON Web Tokens (JWTs) that another system has signed, for every API.
//!
//! This module performs no I/O and reads no clock. The hosting process supplies the keys with
//! [`Verifier::set_keys`], and the time with [`Verifier::advance`]. It does not know the users: a
//! token only claims a name.
//!
//! Invariants:
//! - A [`JwtLogin`] ends when its token expires or its key is removed, and never becomes valid
//!   again.
//! - The signature of a valid token is verified once while the token is in use.
//! - One host causes a bounded number of failed signature checks per second.
//! - No token is stored, and no error quotes any part of one.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use aws_lc_rs::digest::{SHA256, digest};
use jsonwebtoken::Algorithm;
use parking_lot::Mutex;

pub use self::error::JwtError;
use self::keys::Key;
pub use self::keys::{KeyError, KeySet};
pub use self::login::{JwtLogin, login_ended};
use self::token::Token;
pub use self::token::{Policy, is_jwt};

mod error;
mod keys;
mod login;
#[cfg(feature = "simulated")]
pub mod simulated;
#[cfg(test)]
mod tests;
mod token;

/// The size limit of a token. A native client's token must also fit in its handshake.
pub const JWT_BYTES_MAX: usize = 14 << 10;
/// The number of verified tokens above which those without a connection are forgotten.
const CACHED_LOGINS_MAX: usize = 10_000;
/// The number of failed signature checks per second after which a host's new tokens must wait.
const FAILED_CHECKS_MAX: usize = 64;

type Hash = [u8; 32];

/// Verifies tokens, and ends their logins. It outlives restarts of the replica.
pub struct Verifier {
    policy: Policy,
    tables: Mutex<Tables>,
    /// The number of checks for each of [`RESULTS`].
    checks: [AtomicU64; RESULTS.len()],
    /// The number of rejected tokens whose key ID and algorithm match none of the keys.
    unknown_keys: AtomicU64,
}

const RESULTS: [&str; 4] = ["accepted", "expired", "rejected", "throttled"];

#[derive(Default)]
struct Tables {
    /// The wall clock, in Unix milliseconds.
    now_ms: u64,
    keys: Arc<Vec<Key>>,
    logins: BTreeMap<Hash, Verified>,
    /// The tokens whose signature check has failed in the current second.
    failed_tokens: BTreeMap<Hash, JwtError>,
    /// The number of failed signature checks of each host in the current second.
    failed_checks: BTreeMap<Option<IpAddr>, usize>,
}

/// A login that has not ended, and what its validity depends on.
struct Verified {
    login: Arc<JwtLogin>,
    expires_ms: u64,
    key: Key,
    algorithm: Algorithm,
}

impl Verifier {
    /// Creates a verifier at the Unix time `now_ms`.
    pub fn new(policy: Policy, keys: KeySet, now_ms: u64) -> Verifier {
        let keys = Arc::new(keys.into_keys());
        let tables = Mutex::new(Tables { now_ms, keys, ..Tables::default() });
        Verifier { policy, tables, checks: Default::default(), unknown_keys: AtomicU64::new(0) }
    }

    /// Replaces the keys, and ends the logins whose key is not among them.
    pub fn set_keys(&self, keys: KeySet) {
        let (keys, mut tables) = (keys.into_keys(), self.tables.lock());
        tables.end_logins(|it| !keys.iter().any(|key| key.replaces(&it.key, it.algorithm)));
        tables.failed_tokens.clear();
        tables.keys = Arc::new(keys);
    }

    /// Sets the Unix time, and ends the logins whose token has expired. Call it several times per
    /// second.
    pub fn advance(&self, now_ms: u64) {
        let mut tables = self.tables.lock();
        if std::mem::replace(&mut tables.now_ms, now_ms) / 1_000 != now_ms / 1_000 {
            tables.failed_tokens.clear();
            tables.failed_checks.clear();
        }
        tables.end_logins(|it| it.expires_ms <= now_ms);
        if tables.logins.len() > CACHED_LOGINS_MAX {
            tables.logins.retain(|_, it| Arc::strong_count(&it.login) > 1);
        }
    }

    /// The number of keys in use.
    pub fn key_count(&self) -> usize {
        self.tables.lock().keys.len()
    }

    /// The number of checks of tokens, by result.
    pub fn checks(&self) -> impl Iterator<Item = (&'static str, u64)> {
        RESULTS.into_iter().zip(self.checks.iter().map(|count| count.load(Ordering::Relaxed)))
    }

    /// The number of tokens that were rejected because no key has their key ID and algorithm.
    pub fn unknown_keys(&self) -> u64 {
        self.unknown_keys.load(Ordering::Relaxed)
    }

    /// Returns the login for a token that a client on `host` has sent.
    pub(crate) fn verify(
        &self,
        token: &[u8],
        host: Option<IpAddr>,
    ) -> Result<Arc<JwtLogin>, JwtError> {
        let result = self.find_or_verify(token, host);
        let index = match result {
            Ok(_) => 0,
            Err(JwtError::Expired) => 1,
            Err(JwtError::Throttled) => 3,
            Err(_) => 2,
        };
        self.checks[index].fetch_add(1, Ordering::Relaxed);
        if matches!(result, Err(JwtError::UnknownKey)) {
            self.unknown_keys.fetch_add(1, Ordering::Relaxed);
        }
        result
    }

    fn find_or_verify(&self, text: &[u8], host: Option<IpAddr>) -> Result<Arc<JwtLogin>, JwtError> {
        if text.len() > JWT_BYTES_MAX {
            return Err(JwtError::TooLarge);
        }
        let hash: Hash = digest(&SHA256, text).as_ref().try_into().expect("SHA-256 has 32 bytes");
        loop {
            let tables = self.tables.lock();
            if let Some(verified) = tables.logins.get(&hash) {
                return Ok(Arc::clone(&verified.login));
            }
            if let Some(error) = tables.failed_tokens.get(&hash) {
                return Err(*error);
            }
            let is_throttled =
                tables.failed_checks.get(&host).is_some_and(|count| *count >= FAILED_CHECKS_MAX);
            let (keys, now_ms) = (Arc::clone(&tables.keys), tables.now_ms);
            drop(tables);

            // Check the claims first. A token that they rule out then costs no signature check, and
            // does not count against its host.
            let token = Token::parse(text)?;
            let (user, expires_ms) = self.policy.check(&token, now_ms)?;
            if is_throttled {
                return Err(JwtError::Throttled);
            }
            let mut checks = 0;
            let signer = signer_of(&keys, &token, &mut checks);

            let mut tables = self.tables.lock();
            if !Arc::ptr_eq(&keys, &tables.keys) || expires_ms <= tables.now_ms {
                // The keys have changed or the token has expired meanwhile.
                continue;
            }
            let key = signer.inspect_err(|error| {
                if checks > 0 {
                    *tables.failed_checks.entry(host).or_default() += checks;
                    tables.failed_tokens.insert(hash, *error);
                }
            })?;
            let login = Arc::new(JwtLogin::new(user, self.policy.accepts_password_users));
            let key = key.clone();
            let verified = Verified { login, expires_ms, key, algorithm: token.algorithm };
            return Ok(Arc::clone(&tables.logins.entry(hash).or_insert(verified).login));
        }
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verifier").field("policy", &self.policy).finish_non_exhaustive()
    }
}

impl Tables {
    fn end_logins(&mut self, must_end: impl Fn(&Verified) -> bool) {
        self.logins.retain(|_, verified| {
            let must_end = must_end(verified);
            if must_end {
                verified.login.end();
            }
            !must_end
        });
    }
}

/// Returns the key that has signed `token`. Adds the signature checks to `checks`.
fn signer_of<'a>(
    keys: &'a [Key],
    token: &Token<'_>,
    checks: &mut usize,
) -> Result<&'a Key, JwtError> {
    for key in keys.iter().filter(|key| key.may_have_signed(token)) {
        *checks += 1;
        if key.has_signed(token) {
            return Ok(key);
        }
    }
    Err(if *checks == 0 { JwtError::UnknownKey } else { JwtError::Signature })
}
