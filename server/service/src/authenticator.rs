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
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until, timeout};

use crate::audit;

const HASHING_MAX: usize = 2;
/// Consecutive wrong passwords after which the backoff starts.
const FAILURES_FREE: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_mins(1);
/// Capacity of the verified-password cache, and of the table of failed logins.
const REMEMBERED_MAX: usize = 10_000;

/// Maximum time that a login waits for a hashing thread.
const TURN_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before a failed login is reported. The delay gives a follower time to learn of a new user,
/// and keeps the response time from revealing whether the user exists.
pub const REFUSAL: Duration = Duration::from_millis(250);

/// The authenticated identity of a client.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Caller {
    /// An anonymous client.
    #[default]
    Nobody,
    /// The administrator, authenticated by certificate.
    Administrator,
    /// A user, for as long as the proof remains valid.
    User {
        /// The user name.
        name: String,
        /// How the user authenticated.
        proof: Proof,
    },
}

/// How a user authenticated. A proof is valid only while it would succeed in a new login.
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
    pub fn of_certificate(Certificate { names, .. }: Certificate) -> Caller {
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

    /// Returns the caller's user ID, or 0 if the caller is anonymous or the proof is no longer
    /// valid.
    pub fn number(&mut self, state: &State) -> u64 {
        let rights = state.access_control();
        let (name, proof) = match self {
            Caller::Nobody => return 0,
            Caller::Administrator => return ADMINISTRATOR,
            Caller::User { name, proof } => (name, proof),
        };
        let holds = match proof {
            Proof::Certificate { names } => {
                if let Some(known) = names.iter().find(|name| rights.user_id(name).is_some()) {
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
        rights.user_id(name).filter(|_| holds).unwrap_or(0)
    }

    /// Returns the credential that the caller's commands carry, so that the state machine rejects
    /// them once the proof is revoked.
    pub fn credential(&self) -> Credential {
        let Caller::User { name, proof } = self else { return Credential::NONE };
        match proof {
            Proof::Certificate { .. } => Credential::CERTIFICATE,
            Proof::Password { revision } => Credential::of_password(name, *revision),
            Proof::Token { key } => Credential::of_token(key),
        }
    }

    /// Returns the owner of `token`, or `None` if the state has no such token.
    pub fn of_token(token: &str, state: &State) -> Option<Caller> {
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
    known: Mutex<BTreeSet<[u8; 32]>>,
    failures: Mutex<BTreeMap<String, Failures>>,
}

impl Default for Authenticator {
    fn default() -> Authenticator {
        Authenticator {
            hashing: Arc::new(Semaphore::new(HASHING_MAX)),
            known: Mutex::default(),
            failures: Mutex::default(),
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Failures {
    count: u32,
    last: Instant,
    /// SHA-256 of the last wrong password.
    tried: [u8; 32],
}

impl Failures {
    /// Returns the remaining backoff before the user's next attempt.
    fn pause(&self) -> Duration {
        let over = (self.count + 1).saturating_sub(FAILURES_FREE);
        let pause = Duration::from_secs(1 << over.min(6)).min(PAUSE_MAX);
        if over == 0 { Duration::ZERO } else { pause.saturating_sub(self.last.elapsed()) }
    }
}

impl Authenticator {
    /// Authenticates a login.
    ///
    /// `knows_users` is false while the node is still replaying its log. A failed login then gets a
    /// retryable error, because the user may exist in entries not yet applied.
    pub async fn admit(
        &self,
        login: Login,
        state: &RwLock<State>,
        knows_users: bool,
    ) -> Result<Caller, Error> {
        let refused_at = Instant::now() + REFUSAL;
        let (user, password) = match login {
            Login::Token(token) => {
                let caller = by_token(&token, state, refused_at).await;
                return caller
                    .map_err(|refused| if knows_users { refused } else { not_known_yet() });
            }
            Login::Password { user, password } => (user, password),
        };
        let look = || Stored::of(&state.read(), &user);
        let first = look();
        let checked = if let Some(stored) = &first {
            self.check(&user, &password, stored).await
        } else {
            let tried = sha256(&[user.as_bytes(), password.as_bytes()]);
            let may_try = self.check_repeated(&user, tried).and_then(|()| self.pause_of(&user));
            may_try.and_then(|()| Err(self.note_failure(&user, tried)))
        };
        let Err(refused) = checked else { return Ok(caller(user, first)) };
        if refused.code != ErrorCode::Unauthenticated {
            return Err(refused);
        }
        sleep_until(refused_at).await;
        let second = look();
        if let Some(stored) = second.as_ref().filter(|_| second != first) {
            self.check(&user, &password, stored).await?;
            return Ok(caller(user, second));
        }
        if !knows_users {
            self.failures.lock().remove(&user);
            return Err(not_known_yet());
        }
        Err(refused)
    }

    async fn check(&self, user: &str, password: &str, stored: &Stored) -> Result<(), Error> {
        let quick = sha256(&[&stored.hash.to_bytes(), password.as_bytes()]);
        let is_known = || self.known.lock().contains(&quick);
        if is_known() {
            return Ok(());
        }
        self.check_repeated(user, quick)?;
        self.pause_of(user)?;
        let turn = Arc::clone(&self.hashing).acquire_owned();
        let Ok(turn) = timeout(TURN_TIMEOUT, turn).await else {
            return Err(busy("too many concurrent logins; try again later", TURN_TIMEOUT));
        };
        // While this login waited, concurrent logins may have verified the same password or
        // triggered the backoff.
        if is_known() {
            return Ok(());
        }
        self.pause_of(user)?;
        let (hash, password) = (stored.hash.clone(), password.to_owned());
        let checked = tokio::task::spawn_blocking(move || {
            // Hashing continues if the client disconnects, so the task holds the permit.
            let _turn = turn;
            hash.verify(&password)
        });
        let checked = checked.await;
        if !checked.is_ok_and(|is_right| is_right) {
            return Err(self.note_failure(user, quick));
        }
        self.failures.lock().remove(user);
        let mut known = self.known.lock();
        if known.len() >= REMEMBERED_MAX {
            known.pop_first();
        }
        known.insert(quick);
        Ok(())
    }

    /// Rejects a repeat of the last wrong password without counting it. Otherwise one job with an
    /// outdated password would lock out the clients that have the new one.
    fn check_repeated(&self, user: &str, tried: [u8; 32]) -> Result<(), Error> {
        let is_repeated = self.failures.lock().get(user).is_some_and(|last| last.tried == tried);
        if is_repeated { Err(wrong(WRONG)) } else { Ok(()) }
    }

    /// Fails while `user` is in backoff after wrong passwords.
    fn pause_of(&self, user: &str) -> Result<(), Error> {
        let pause = self.failures.lock().get(user).map_or(Duration::ZERO, Failures::pause);
        if pause.is_zero() {
            return Ok(());
        }
        Err(busy(&format!("too many wrong passwords for {user}; try again later"), pause))
    }

    /// Counts and audits a failed login, and returns the error for the client. `tried` is a hash of
    /// the password.
    fn note_failure(&self, user: &str, tried: [u8; 32]) -> Error {
        let mut failures = self.failures.lock();
        let count = failures.get(user).map_or(0, |failures| failures.count) + 1;
        if failures.len() >= REMEMBERED_MAX && !failures.contains_key(user) {
            // Evict the oldest entry. With eviction by name, an attacker could choose user names
            // that reset a victim's count.
            let oldest = failures.iter().min_by_key(|(_, failures)| failures.last);
            let oldest = oldest.map(|(user, _)| user.clone());
            oldest.and_then(|user| failures.remove(&user));
        }
        failures.insert(user.to_owned(), Failures { count, last: Instant::now(), tried });
        audit::refused(user, format_args!("{WRONG}, {count} in a row"));
        wrong(WRONG)
    }
}

/// A user's password record in the state.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Stored {
    hash: PasswordHash,
    /// The revision at which the password was set.
    revision: u64,
}

impl Stored {
    fn of(state: &State, user: &str) -> Option<Stored> {
        let item = state.get(&Record::User(user).to_key())?;
        match item.value {
            ValueRef::Inline(bytes) => {
                let revision = item.mod_revision;
                PasswordHash::from_bytes(bytes).map(|hash| Stored { hash, revision })
            }
            ValueRef::At(_) => None,
        }
    }
}

fn caller(name: String, stored: Option<Stored>) -> Caller {
    let revision = stored.map_or(0, |stored| stored.revision);
    Caller::User { name, proof: Proof::Password { revision } }
}

async fn by_token(
    token: &str,
    state: &RwLock<State>,
    refused_at: Instant,
) -> Result<Caller, Error> {
    let look = || Caller::of_token(token, &state.read());
    if let Some(caller) = look() {
        return Ok(caller);
    }
    sleep_until(refused_at).await;
    look().ok_or_else(|| {
        audit::refused("unknown", "unknown or expired token");
        wrong("the token is unknown, expired or revoked")
    })
}

/// Returns the retryable error for a client whose user may exist in log entries that this node has
/// not applied yet.
pub fn not_known_yet() -> Error {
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

const WRONG: &str = "wrong user or password";

fn busy(message: &str, pause: Duration) -> Error {
    let ms = u32::try_from(pause.as_millis()).unwrap_or(u32::MAX);
    Error::not_done(ErrorCode::TooManyRequests, message).with_retry_after_ms(ms)
}

fn wrong(message: &str) -> Error {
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
        let (index, place) = (state.applied_index() + 1, Location::new(0, 0));
        state.apply(index, &entry.finish(), place, &LoadedValues::new(), &mut Vec::new()).unwrap();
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
    async fn login_ends_with_the_password_or_the_token_that_it_was_made_with() {
        let (state, keeper) = (with_user(), Authenticator::default());
        let token = Record::Token { hash: token_hash("t"), user: "u" };
        put(&state, token, b"");
        let mut by_password = keeper.admit(password("right"), &state, true).await.unwrap();
        let mut by_token = keeper.admit(Login::Token("t".to_owned()), &state, true).await.unwrap();
        let number = state.read().access_control().user_id("u").unwrap();
        assert_eq!(by_password.number(&state.read()), number);
        assert_eq!(by_token.number(&state.read()), number);
        put(&state, Record::User("u"), &PasswordHash::new("other", [2; 16]).to_bytes());
        assert_eq!(by_password.number(&state.read()), 0);
        assert_eq!(by_token.number(&state.read()), number);
        assert_eq!(keeper.admit(password("right"), &state, true).await.unwrap_err().message, WRONG);
    }

    /// Regression test: all guesses that arrived before the first one failed were hashed, so
    /// concurrent guesses bypassed the backoff.
    #[tokio::test]
    async fn guesses_at_once_are_counted_as_those_in_a_row() {
        let (state, keeper) = (with_user(), Arc::new(Authenticator::default()));
        let mut guesses = JoinSet::new();
        for guess in 0..40 {
            let (state, keeper) = (Arc::clone(&state), Arc::clone(&keeper));
            guesses.spawn(async move {
                keeper.admit(password(&guess.to_string()), &state, true).await.unwrap_err().code
            });
        }
        let refused = guesses.join_all().await;
        let tried = refused.iter().filter(|code| **code == ErrorCode::Unauthenticated).count();
        assert!(tried <= FAILURES_FREE as usize + 1 + HASHING_MAX, "{tried}");
        assert!(refused.contains(&ErrorCode::TooManyRequests));
    }

    /// Regression test: after a password change, one job that retried the old password locked out
    /// clients with the new one, for a minute at a time.
    #[tokio::test]
    async fn same_wrong_password_again_counts_once() {
        let (state, keeper) = (with_user(), Authenticator::default());
        let stranger = || Login::Password { user: "v".to_owned(), password: "old".to_owned() };
        for _ in 0..2 * FAILURES_FREE {
            // The error must not reveal whether the user exists.
            for login in [password("old"), stranger()] {
                assert_eq!(keeper.admit(login, &state, true).await.unwrap_err().message, WRONG);
            }
        }
        assert_eq!(keeper.admit(password("right"), &state, true).await.unwrap().name(), "u");
    }

    /// Regression test: a follower rejected a new user that it had not applied yet.
    #[tokio::test]
    async fn user_that_is_added_a_moment_later_gets_in() {
        let (state, keeper) = (Arc::new(RwLock::new(State::new())), Authenticator::default());
        let login = keeper.admit(password("right"), &state, true);
        let add = async {
            put(&state, Record::User("u"), &PasswordHash::new("right", [1; 16]).to_bytes());
        };
        let (caller, ()) = tokio::join!(login, add);
        assert_eq!(caller.unwrap().name(), "u");
    }

    /// Regression test: the user was in the log but not in the checkpoint, so a correct password
    /// was reported as wrong until the log was replayed.
    #[tokio::test]
    async fn node_that_still_reads_its_log_calls_no_password_wrong() {
        let (state, keeper) = (with_user(), Authenticator::default());
        for login in [password("new"), Login::Token("new".to_owned())] {
            for _ in 0..2 * FAILURES_FREE {
                let refused = keeper.admit(login.clone(), &state, false).await.unwrap_err();
                assert_eq!(refused.code, ErrorCode::Unavailable);
            }
        }
        assert_eq!(keeper.admit(password("right"), &state, true).await.unwrap().name(), "u");
    }
}
