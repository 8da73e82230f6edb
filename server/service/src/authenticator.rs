//! Authenticates clients by certificate, password or token.
//!
//! Password hashing is deliberately slow. It runs on at most two blocking threads, and only for
//! users that exist. A verified password is cached as a fast hash, and repeated failures impose an
//! exponential backoff on the user.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use parking_lot::{Mutex, RwLock};
use protocol::{Error, ErrorCode, Login};
use state::{ADMINISTRATOR, ADMINISTRATOR_NAME, Credential, Record, State, ValueRef};
use support::certificates::{Certificate, USER_SCHEME};
use support::password::{PasswordHash, token_hash};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until, timeout};

use crate::audit;

const CONCURRENT_HASHES_MAX: usize = 2;
/// Consecutive wrong passwords after which the backoff starts.
const FAILURES_BEFORE_BACKOFF: u32 = 4;
const BACKOFF_MAX: Duration = Duration::from_mins(1);
/// Capacity of the verified-password cache, and of the table of failed logins.
const CACHED_ENTRIES_MAX: usize = 10_000;

/// Maximum time that a login waits for a hashing thread.
const HASHING_QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before a failed login is reported. The delay gives a follower time to learn of a new user,
/// and keeps the response time from revealing whether the user exists.
pub const REJECTION_DELAY: Duration = Duration::from_millis(250);

/// The authenticated identity of a client.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Caller {
    /// An anonymous client.
    #[default]
    Nobody,
    /// The administrator, authenticated by certificate.
    Administrator,
    /// A named user. The user logged in with a password, token or certificate name, and stays
    /// authenticated only while that credential is valid.
    User {
        /// The user name.
        name: String,
        /// How the user authenticated.
        proof: Proof,
    },
}

/// How a user authenticated: by certificate, password or token. The login stays valid only while
/// the same credential would succeed in a new login.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Proof {
    /// A client certificate, verified when the client connected.
    Certificate {
        /// The names in the certificate. The first name that matches a user identifies the client.
        names: Vec<String>,
    },
    /// A password.
    Password {
        /// The revision at which the password was set.
        revision: u64,
    },
    /// An access token.
    Token {
        /// The key of the token's record in the state.
        key: Vec<u8>,
    },
}

impl Caller {
    /// Returns the identity that a verified client certificate asserts.
    pub fn from_certificate(Certificate { names, .. }: Certificate) -> Caller {
        if names.contains(&format!("{USER_SCHEME}{ADMINISTRATOR_NAME}")) {
            return Caller::Administrator;
        }
        let names = names.iter().map(|name| name.strip_prefix(USER_SCHEME).unwrap_or(name));
        let names: Vec<String> = names.map(str::to_owned).collect();
        let first = names.first().cloned();
        first.map_or(Caller::Nobody, |name| Caller::User {
            name,
            proof: Proof::Certificate { names },
        })
    }

    /// Returns the caller's user ID. Returns 0 if the caller is anonymous, if the user does not
    /// exist, or if the password or token of the login is no longer valid.
    pub fn user_id(&mut self, state: &State) -> u64 {
        let access_control = state.access_control();
        let (name, proof) = match self {
            Caller::Nobody => return 0,
            Caller::Administrator => return ADMINISTRATOR,
            Caller::User { name, proof } => (name, proof),
        };
        let is_valid = match proof {
            Proof::Certificate { names } => {
                if let Some(known) =
                    names.iter().find(|name| access_control.user_id(name).is_some())
                {
                    name.clone_from(known);
                }
                true
            }
            Proof::Password { revision } => {
                let user = state.get(&Record::User(name).to_key());
                user.is_some_and(|user| user.mod_revision == *revision)
            }
            Proof::Token { key } => state.get(key).is_some(),
        };
        access_control.user_id(name).filter(|_| is_valid).unwrap_or(0)
    }

    /// Returns the credential to attach to this client's commands. The state machine uses it to
    /// reject the commands after the client's password or token is revoked.
    pub fn credential(&self) -> Credential {
        let Caller::User { name, proof } = self else { return Credential::NONE };
        match proof {
            Proof::Certificate { .. } => Credential::CERTIFICATE,
            Proof::Password { revision } => Credential::of_password(name, *revision),
            Proof::Token { key } => Credential::of_token(key),
        }
    }

    /// Returns the owner of `token`, or `None` if the state has no such token.
    pub fn from_token(token: &str, state: &State) -> Option<Caller> {
        let prefix = [&Record::tokens()[..], &token_hash(token)].concat();
        let key = state.scan(&prefix, None).next()?.0.to_vec();
        match Record::of(&key) {
            Some(Record::Token { user, .. }) if key.starts_with(&prefix) => {
                let name = user.to_owned();
                Some(Caller::User { name, proof: Proof::Token { key } })
            }
            _ => None,
        }
    }

    /// Returns the user name for logs and error messages.
    pub fn name(&self) -> &str {
        match self {
            Caller::Nobody => "nobody",
            Caller::Administrator => ADMINISTRATOR_NAME,
            Caller::User { name, .. } => name,
        }
    }
}

fn sha256(parts: &[&[u8]]) -> [u8; 32] {
    digest(&SHA256, &parts.concat()).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// Verifies passwords and tokens, and throttles failed logins.
#[derive(Debug)]
pub struct Authenticator {
    hashing: Arc<Semaphore>,
    /// Cache of verified passwords: SHA-256 over the stored hash and the password.
    verified: Mutex<BTreeSet<[u8; 32]>>,
    failures: Mutex<BTreeMap<String, Failures>>,
}

impl Default for Authenticator {
    fn default() -> Authenticator {
        Authenticator {
            hashing: Arc::new(Semaphore::new(CONCURRENT_HASHES_MAX)),
            verified: Mutex::default(),
            failures: Mutex::default(),
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Failures {
    count: u32,
    last: Instant,
    /// SHA-256 of the last wrong password.
    attempt_hash: [u8; 32],
}

impl Failures {
    /// Returns the remaining backoff before the user's next attempt.
    fn backoff(&self) -> Duration {
        let exponent = (self.count + 1).saturating_sub(FAILURES_BEFORE_BACKOFF);
        let backoff = Duration::from_secs(1 << exponent.min(6)).min(BACKOFF_MAX);
        if exponent == 0 { Duration::ZERO } else { backoff.saturating_sub(self.last.elapsed()) }
    }
}

impl Authenticator {
    /// Authenticates a login.
    ///
    /// `has_loaded_users` is false while the node is still replaying its log. A failed login then
    /// gets a retryable error, because the user may exist in entries not yet applied.
    pub async fn authenticate(
        &self,
        login: Login,
        state: &RwLock<State>,
        has_loaded_users: bool,
    ) -> Result<Caller, Error> {
        let reject_at = Instant::now() + REJECTION_DELAY;
        let (user, password) = match login {
            Login::Token(token) => {
                let caller = authenticate_token(&token, state, reject_at).await;
                return caller
                    .map_err(|error| if has_loaded_users { error } else { users_not_loaded() });
            }
            Login::Password { user, password } => (user, password),
        };
        let look_up = || PasswordRecord::load(&state.read(), &user);
        let first = look_up();
        let checked = if let Some(stored) = &first {
            self.check(&user, &password, stored).await
        } else {
            let attempt_hash = sha256(&[user.as_bytes(), password.as_bytes()]);
            let allowed =
                self.check_repeated(&user, attempt_hash).and_then(|()| self.check_backoff(&user));
            allowed.and_then(|()| Err(self.record_failure(&user, attempt_hash)))
        };
        let Err(error) = checked else { return Ok(caller(user, first)) };
        if error.code != ErrorCode::Unauthenticated {
            return Err(error);
        }
        sleep_until(reject_at).await;
        let second = look_up();
        if let Some(stored) = second.as_ref().filter(|_| second != first) {
            self.check(&user, &password, stored).await?;
            return Ok(caller(user, second));
        }
        if !has_loaded_users {
            self.failures.lock().remove(&user);
            return Err(users_not_loaded());
        }
        Err(error)
    }

    /// Runs `hash`, which hashes a new password, under the same concurrency limit as logins.
    pub(crate) async fn run_hash<T: Send + 'static>(
        &self,
        hash: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let permit = self.hashing_permit().await?;
        let hashed = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            hash()
        });
        hashed.await.map_err(|error| Error::not_done(ErrorCode::Internal, error.to_string()))
    }

    /// Waits until fewer than `CONCURRENT_HASHES_MAX` passwords are being hashed.
    async fn hashing_permit(&self) -> Result<OwnedSemaphorePermit, Error> {
        let permit = timeout(HASHING_QUEUE_TIMEOUT, Arc::clone(&self.hashing).acquire_owned());
        permit.await.ok().and_then(Result::ok).ok_or_else(|| {
            retry_later("too many concurrent logins; try again later", HASHING_QUEUE_TIMEOUT)
        })
    }

    async fn check(
        &self,
        user: &str,
        password: &str,
        stored: &PasswordRecord,
    ) -> Result<(), Error> {
        let fast_hash = sha256(&[&stored.hash.to_bytes(), password.as_bytes()]);
        let is_cached = || self.verified.lock().contains(&fast_hash);
        if is_cached() {
            return Ok(());
        }
        self.check_repeated(user, fast_hash)?;
        self.check_backoff(user)?;
        let permit = self.hashing_permit().await?;
        // Check the password cache and the backoff again. While this login waited for a hashing
        // thread, concurrent logins may have verified the same password or triggered the backoff.
        if is_cached() {
            return Ok(());
        }
        self.check_backoff(user)?;
        let (hash, password) = (stored.hash.clone(), password.to_owned());
        let checked = tokio::task::spawn_blocking(move || {
            // Hashing continues if the client disconnects, so the task holds the permit.
            let _permit = permit;
            hash.verify(&password)
        });
        let checked = checked.await;
        if !checked.is_ok_and(|is_correct| is_correct) {
            return Err(self.record_failure(user, fast_hash));
        }
        self.failures.lock().remove(user);
        let mut verified = self.verified.lock();
        if verified.len() >= CACHED_ENTRIES_MAX {
            verified.pop_first();
        }
        verified.insert(fast_hash);
        Ok(())
    }

    /// Rejects a repeat of the last wrong password, without counting another failure. Otherwise one
    /// job that retries an outdated password would lock out the clients with the new password.
    fn check_repeated(&self, user: &str, attempt_hash: [u8; 32]) -> Result<(), Error> {
        let is_repeated =
            self.failures.lock().get(user).is_some_and(|last| last.attempt_hash == attempt_hash);
        if is_repeated { Err(unauthenticated(WRONG_PASSWORD)) } else { Ok(()) }
    }

    /// Fails while `user` is in backoff after wrong passwords.
    fn check_backoff(&self, user: &str) -> Result<(), Error> {
        let backoff = self.failures.lock().get(user).map_or(Duration::ZERO, Failures::backoff);
        if backoff.is_zero() {
            return Ok(());
        }
        Err(retry_later(&format!("too many wrong passwords for {user}; try again later"), backoff))
    }

    /// Counts and audits a failed login, and returns the error for the client. `attempt_hash` is a
    /// hash of the password.
    fn record_failure(&self, user: &str, attempt_hash: [u8; 32]) -> Error {
        let mut failures = self.failures.lock();
        let count = failures.get(user).map_or(0, |failures| failures.count) + 1;
        if failures.len() >= CACHED_ENTRIES_MAX && !failures.contains_key(user) {
            // The table of failed logins is full, so evict its oldest entry. With eviction by name,
            // an attacker could choose user names that reset a victim's count.
            let oldest = failures.iter().min_by_key(|(_, failures)| failures.last);
            let oldest = oldest.map(|(user, _)| user.clone());
            oldest.and_then(|user| failures.remove(&user));
        }
        failures.insert(user.to_owned(), Failures { count, last: Instant::now(), attempt_hash });
        audit::rejected(user, format_args!("{WRONG_PASSWORD}, {count} in a row"));
        unauthenticated(WRONG_PASSWORD)
    }
}

/// A user's password record in the state.
#[derive(Clone, PartialEq, Eq, Debug)]
struct PasswordRecord {
    hash: PasswordHash,
    /// The revision at which the password was set.
    revision: u64,
}

impl PasswordRecord {
    fn load(state: &State, user: &str) -> Option<PasswordRecord> {
        let item = state.get(&Record::User(user).to_key())?;
        match item.value {
            ValueRef::Inline(bytes) => {
                let revision = item.mod_revision;
                PasswordHash::from_bytes(bytes).map(|hash| PasswordRecord { hash, revision })
            }
            ValueRef::At(_) => None,
        }
    }
}

fn caller(name: String, stored: Option<PasswordRecord>) -> Caller {
    let revision = stored.map_or(0, |stored| stored.revision);
    Caller::User { name, proof: Proof::Password { revision } }
}

async fn authenticate_token(
    token: &str,
    state: &RwLock<State>,
    reject_at: Instant,
) -> Result<Caller, Error> {
    let look_up = || Caller::from_token(token, &state.read());
    if let Some(caller) = look_up() {
        return Ok(caller);
    }
    sleep_until(reject_at).await;
    look_up().ok_or_else(|| {
        audit::rejected("unknown", "unknown or expired token");
        unauthenticated("the token is unknown, expired or revoked")
    })
}

/// Returns the retryable error for a node that is still replaying its log. The client's user may be
/// in an entry that the node has not applied yet.
pub fn users_not_loaded() -> Error {
    let message =
        "this node has just started and has not loaded all users yet; retry, or use another node";
    Error::not_done(ErrorCode::Unavailable, message)
}

/// Returns the retryable error for a request that was checked against outdated users or
/// permissions.
pub fn permissions_changed() -> Error {
    let message = "users or permissions changed while the request was in flight; retry it";
    Error::not_done(ErrorCode::Unavailable, message)
}

/// Returns the error for an anonymous client while access control is enforced.
pub fn authentication_required() -> Error {
    unauthenticated(
        "authentication required: log in as a user, or present a user's client certificate",
    )
}

const WRONG_PASSWORD: &str = "wrong user or password";

fn retry_later(message: &str, backoff: Duration) -> Error {
    let ms = u32::try_from(backoff.as_millis()).unwrap_or(u32::MAX);
    Error::not_done(ErrorCode::TooManyRequests, message).with_retry_after_ms(ms)
}

fn unauthenticated(message: &str) -> Error {
    Error::not_done(ErrorCode::Unauthenticated, message)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::BytesMut;
    use engine::Location;
    use state::{CommandRef, EntryBuilder, LoadedValues, Origin, encode_command_ref};
    use tokio::task::JoinSet;

    use super::*;

    /// Applies an entry that puts `record`.
    fn put(state: &RwLock<State>, record: Record<'_>, value: &[u8]) {
        let (mut command, mut entry) = (BytesMut::new(), EntryBuilder::new());
        let put = CommandRef::Put { key: &record.to_key(), value };
        encode_command_ref(Origin::NONE, &put, &mut command);
        entry.begin(0);
        entry.push(&command);
        let mut state = state.write();
        let (index, location) = (state.applied_index() + 1, Location::new(0, 0));
        state
            .apply(index, &entry.finish(), location, &LoadedValues::new(), &mut Vec::new())
            .unwrap();
    }

    fn with_user() -> Arc<RwLock<State>> {
        let state = Arc::new(RwLock::new(State::new()));
        put(&state, Record::User("u"), &PasswordHash::new("right", [1; 16]).to_bytes());
        state
    }

    fn password(text: &str) -> Login {
        Login::Password { user: "u".to_owned(), password: text.to_owned() }
    }

    #[tokio::test]
    async fn password_change_invalidates_password_logins_but_not_token_logins() {
        let (state, authenticator) = (with_user(), Authenticator::default());
        let token = Record::Token { hash: token_hash("t"), user: "u" };
        put(&state, token, b"");
        let mut by_password =
            authenticator.authenticate(password("right"), &state, true).await.unwrap();
        let mut by_token =
            authenticator.authenticate(Login::Token("t".to_owned()), &state, true).await.unwrap();
        let user_id = state.read().access_control().user_id("u").unwrap();
        assert_eq!(by_password.user_id(&state.read()), user_id);
        assert_eq!(by_token.user_id(&state.read()), user_id);
        put(&state, Record::User("u"), &PasswordHash::new("other", [2; 16]).to_bytes());
        assert_eq!(by_password.user_id(&state.read()), 0);
        assert_eq!(by_token.user_id(&state.read()), user_id);
        assert_eq!(
            authenticator.authenticate(password("right"), &state, true).await.unwrap_err().message,
            WRONG_PASSWORD
        );
    }

    /// Regression test: all guesses that arrived before the first one failed were hashed, so
    /// concurrent guesses bypassed the backoff.
    #[tokio::test]
    async fn concurrent_guesses_trigger_the_backoff() {
        let (state, authenticator) = (with_user(), Arc::new(Authenticator::default()));
        let mut guesses = JoinSet::new();
        for guess in 0..40 {
            let (state, authenticator) = (Arc::clone(&state), Arc::clone(&authenticator));
            guesses.spawn(async move {
                authenticator
                    .authenticate(password(&guess.to_string()), &state, true)
                    .await
                    .unwrap_err()
                    .code
            });
        }
        let codes = guesses.join_all().await;
        let hashed = codes.iter().filter(|code| **code == ErrorCode::Unauthenticated).count();
        assert!(hashed <= FAILURES_BEFORE_BACKOFF as usize + 1 + CONCURRENT_HASHES_MAX, "{hashed}");
        assert!(codes.contains(&ErrorCode::TooManyRequests));
    }

    /// Regression test: after a password change, one job that retried the old password locked out
    /// clients with the new one, for a minute at a time.
    #[tokio::test]
    async fn repeated_wrong_password_counts_once() {
        let (state, authenticator) = (with_user(), Authenticator::default());
        let unknown_user = || Login::Password { user: "v".to_owned(), password: "old".to_owned() };
        for _ in 0..2 * FAILURES_BEFORE_BACKOFF {
            // An existing and an unknown user must get the same error, so that the error does not
            // reveal whether a user exists.
            for login in [password("old"), unknown_user()] {
                assert_eq!(
                    authenticator.authenticate(login, &state, true).await.unwrap_err().message,
                    WRONG_PASSWORD
                );
            }
        }
        assert_eq!(
            authenticator.authenticate(password("right"), &state, true).await.unwrap().name(),
            "u"
        );
    }

    /// Regression test: a follower rejected the login of a new user, because it had not yet applied
    /// the entry that created the user.
    #[tokio::test]
    async fn user_added_during_the_rejection_delay_can_log_in() {
        let (state, authenticator) =
            (Arc::new(RwLock::new(State::new())), Authenticator::default());
        let login = authenticator.authenticate(password("right"), &state, true);
        let add = async {
            put(&state, Record::User("u"), &PasswordHash::new("right", [1; 16]).to_bytes());
        };
        let (caller, ()) = tokio::join!(login, add);
        assert_eq!(caller.unwrap().name(), "u");
    }

    /// Regression test: a user was in the log but not in the checkpoint, so a restarted node
    /// reported the user's correct password as wrong until the log was replayed.
    #[tokio::test]
    async fn failed_login_is_retryable_during_log_replay() {
        let (state, authenticator) = (with_user(), Authenticator::default());
        for login in [password("new"), Login::Token("new".to_owned())] {
            for _ in 0..2 * FAILURES_BEFORE_BACKOFF {
                let error =
                    authenticator.authenticate(login.clone(), &state, false).await.unwrap_err();
                assert_eq!(error.code, ErrorCode::Unavailable);
            }
        }
        assert_eq!(
            authenticator.authenticate(password("right"), &state, true).await.unwrap().name(),
            "u"
        );
    }
}
