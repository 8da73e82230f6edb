//! Checks the credentials of all APIs: certificates, passwords, tokens, JWTs and SASL proofs.
//!
//! Password hashing is deliberately slow. It runs on at most two blocking threads, and only for
//! users that exist. Clients that keep failing are paced, and their users share one of those threads.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use protocol::{Error, ErrorCode, Login};
use state::{AccessControl, Record, State, ValueRef};
use support::password::PasswordHash;
pub use support::password::ScramHash;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until, timeout};

pub use self::caller::{Caller, Proof};
pub use self::certificate::{CertificateRule, ClientCertificate};
pub use self::scram::ScramChallenge;
use self::throttle::{Attempt, RETRY_AFTER_MS, Throttle, WAIT_MS_MAX};
use crate::api::source::{Api, Source};
use crate::audit::{self, UNKNOWN_USER};
use crate::jwt::{JwtError, JwtLogin, Verifier, is_jwt};

mod caller;
mod certificate;
mod scram;
mod throttle;

const CONCURRENT_HASHES_MAX: usize = 2;
/// Maximum time that a login waits for a hashing thread.
const HASHING_QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of different warnings about certificates that a node logs.
const WARNINGS_MAX: usize = 1_000;
/// Delay before a failed login is reported. The delay gives a follower time to learn of a new user,
/// and keeps the response time from revealing whether the user exists.
pub(crate) const REJECTION_DELAY: Duration = Duration::from_millis(250);

/// Verifies credentials, and throttles the clients whose logins fail.
#[derive(Debug)]
pub(crate) struct Authenticator {
    hashing: Arc<Semaphore>,
    /// The part of `hashing` for users with many recent failures.
    paced_hashing: Arc<Semaphore>,
    passwords: Arc<Throttle>,
    /// The zero of the times in `passwords`.
    epoch: OnceLock<Instant>,
    /// The results of SASL exchanges, on the clock of their front end.
    proofs: Throttle,
    certificate_rule: OnceLock<CertificateRule>,
    jwts: OnceLock<Arc<Verifier>>,
    /// The warnings about certificates that have been logged.
    warnings: Mutex<BTreeSet<String>>,
}

/// What a front end must do with a proof that it has checked itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Disclosure {
    /// Send the result to the client.
    Now,
    /// Send nothing, and ask again at this time, in milliseconds.
    At(u64),
    /// Close the connection without a result, because too many attempts of this client wait.
    Never,
}

/// How the secret of a login attempt is checked.
enum Check {
    /// A password must be hashed.
    Password(PasswordHash, String),
    /// Whether the secret is right is known already.
    Done(bool),
}

/// The result of a login attempt that the throttle has let through.
#[derive(Clone, Copy)]
enum Verdict {
    Right,
    Wrong,
    /// The secret is wrong, and the client has failed too often.
    WrongAndPaced,
}

impl Verdict {
    fn new(is_correct: bool, is_paced: bool) -> Verdict {
        match (is_correct, is_paced) {
            (true, _) => Verdict::Right,
            (false, false) => Verdict::Wrong,
            (false, true) => Verdict::WrongAndPaced,
        }
    }
}

/// Audits a login whose client has canceled it, so that a guesser cannot avoid the audit log.
struct Unanswered<'a>(Option<(Source, &'a str)>);

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if let Some((source, user)) = self.0 {
            audit::rejected(source, user, "the client has canceled its login");
        }
    }
}

impl Default for Authenticator {
    fn default() -> Authenticator {
        Authenticator {
            hashing: Arc::new(Semaphore::new(CONCURRENT_HASHES_MAX)),
            paced_hashing: Arc::new(Semaphore::new(CONCURRENT_HASHES_MAX - 1)),
            passwords: Arc::default(),
            epoch: OnceLock::new(),
            proofs: Throttle::default(),
            certificate_rule: OnceLock::new(),
            jwts: OnceLock::new(),
            warnings: Mutex::default(),
        }
    }
}

impl Authenticator {
    /// Authenticates a login.
    ///
    /// `has_loaded_users` is false while the node is still replaying its log. A failed login then
    /// gets a retryable error, because the user may exist in entries not yet applied.
    pub(crate) async fn authenticate(
        &self,
        (login, source): (Login, Source),
        state: &RwLock<State>,
        has_loaded_users: bool,
    ) -> Result<Caller, Error> {
        let reject_at = Instant::now() + REJECTION_DELAY;
        let (user, password) = match login {
            Login::Token(token)
                if is_jwt(token.as_bytes())
                    && Caller::from_token(&token, &state.read()).is_none() =>
            {
                return Ok(Caller::from_jwt(self.verify_jwt(token.as_bytes(), source)?));
            }
            Login::Token(token) => {
                let caller = authenticate_token(&token, state, reject_at).await;
                return caller
                    .map_err(|error| if has_loaded_users { error } else { users_not_loaded() });
            }
            Login::Password { user, password } => (user, password),
        };
        let look_up = || PasswordRecord::load(&state.read(), &user);
        let attempt = async {
            let first = look_up();
            if self.check(source, &user, &password, first.as_ref()).await? {
                return Ok(caller(user.clone(), first));
            }
            sleep_until(reject_at).await;
            let second = look_up();
            if second != first && self.check(source, &user, &password, second.as_ref()).await? {
                return Ok(caller(user.clone(), second));
            }
            Err(if has_loaded_users { unauthenticated(WRONG_PASSWORD) } else { users_not_loaded() })
        };
        let mut unanswered = Unanswered(Some((source, audit::known_name(&state.read(), &user))));
        let result = attempt.await;
        unanswered.0.take();
        result
    }

    pub(crate) fn accept_jwts(&self, verifier: Arc<Verifier>) {
        self.jwts.set(verifier).expect("the verifier is set once");
    }

    /// Returns the login that a JWT stands for, whether or not its user exists.
    pub(crate) fn verify_jwt(
        &self,
        token: &[u8],
        source: Source,
    ) -> Result<Arc<JwtLogin>, JwtError> {
        self.jwts.get().ok_or(JwtError::Disabled)?.verify(token, source.host())
    }

    pub(crate) fn set_certificate_rule(&self, rule: CertificateRule) {
        self.certificate_rule.set(rule).expect("the certificate rule is set once");
    }

    /// Returns who a client with this certificate claims to be. Warns, once, about a certificate
    /// that names several users or that relies on the built-in administrator for znodes.
    pub(crate) fn identify(
        &self,
        source: Source,
        certificate: &ClientCertificate,
        access_control: &AccessControl,
    ) -> Caller {
        let rule = self.certificate_rule.get().copied().unwrap_or_default();
        let caller = rule.caller(source.api, certificate);
        let warn = |warning: String| {
            let mut warnings = self.warnings.lock();
            if warnings.len() < WARNINGS_MAX && warnings.insert(warning.clone()) {
                audit::warn(source, caller.name(), warning);
            }
        };
        if let users @ [_, _, ..] = &certificate.users(access_control)[..] {
            warn(format!(
                "a client certificate is ambiguous: it names the users {}; issue a certificate \
                 for one user",
                users.join(" and ")
            ));
        }
        let is_exempt = source.api == Api::ZooKeeper && caller == Caller::Administrator;
        if is_exempt && access_control.is_enforced() {
            let warning = "a ZooKeeper client uses the built-in administrator's certificate, which \
                --certificate-names unified does not admit; issue a certificate for a user";
            warn(warning.to_owned());
        }
        caller
    }

    /// Throttles and audits a SASL proof; see [`Service::disclose`](crate::Service::disclose).
    pub(crate) fn disclose(
        &self,
        source: Source,
        user: &str,
        is_user: bool,
        is_correct: bool,
        arrived_ms: u64,
        now_ms: u64,
    ) -> Disclosure {
        // Every proof is different, so only a right one can be recognized as a repetition.
        let stored = is_user.then_some(&[][..]);
        let attempt = Attempt::new(source.host(), user, stored, &[is_correct.into()]);
        if self.proofs.known_result(&attempt) == Some(true) {
            return Disclosure::Now;
        }
        let user = if is_user { user } else { UNKNOWN_USER };
        match self.proofs.paced_until_ms(&attempt, now_ms).filter(|until_ms| *until_ms > now_ms) {
            Some(until_ms) if until_ms <= arrived_ms + WAIT_MS_MAX => Disclosure::At(until_ms),
            Some(_) => {
                audit::rejected(source, user, "too many failed SASL logins from this address");
                Disclosure::Never
            }
            None => {
                self.proofs.record(&attempt, is_correct, now_ms);
                if !is_correct {
                    audit::rejected(source, user, "SASL authentication failed");
                }
                Disclosure::Now
            }
        }
    }

    /// Runs `hash` on a blocking thread, under the limit on concurrent password hashes.
    pub(crate) async fn run_hash<T: Send + 'static>(
        &self,
        hash: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let permit = hashing_permit(&self.hashing).await?;
        let hashed = tokio::task::spawn_blocking(move || {
            // Hashing continues if the client disconnects, so the task holds the permit.
            let _permit = permit;
            hash()
        });
        hashed.await.map_err(|error| Error::not_done(ErrorCode::Internal, error.to_string()))
    }

    /// Returns whether the password is right. Fails with a retryable error if the attempt has waited
    /// too long, or if a paced client has failed once more.
    async fn check(
        &self,
        source: Source,
        user: &str,
        password: &str,
        stored: Option<&PasswordRecord>,
    ) -> Result<bool, Error> {
        // A ZooKeeper digest whose name is no user is an identity for ACLs, and not a guess. On the
        // other ports an unknown user is paced too, so that pacing does not reveal who exists.
        if stored.is_none() && source.api == Api::ZooKeeper {
            return Ok(false);
        }
        let hash = stored.map(|stored| stored.hash.clone());
        let bytes = hash.as_ref().map(PasswordHash::to_bytes);
        let attempt = Attempt::new(source.host(), user, bytes.as_deref(), password.as_bytes());
        let check = hash.map_or(Check::Done(false), |it| Check::Password(it, password.to_owned()));
        match self.throttle(attempt, check).await? {
            Verdict::Right => Ok(true),
            Verdict::Wrong => Ok(false),
            Verdict::WrongAndPaced => Err(too_many_failures()),
        }
    }

    /// Checks an attempt when its turn has come, and records the result. Fails with a retryable
    /// error if the attempt has waited too long.
    async fn throttle(&self, attempt: Attempt, check: Check) -> Result<Verdict, Error> {
        let epoch = *self.epoch.get_or_init(Instant::now);
        let now_ms = move || u64::try_from(epoch.elapsed().as_millis()).unwrap_or(u64::MAX);
        let known_result = || {
            let is_correct = self.passwords.known_result(&attempt)?;
            let is_early = !is_correct && self.passwords.is_early_retry(&attempt, now_ms());
            Some(Ok(Verdict::new(is_correct, is_early)))
        };
        if let Some(result) = known_result() {
            return result;
        }
        let turn = self.passwords.queue(&attempt).lock_owned();
        let turn = timeout(Duration::from_millis(WAIT_MS_MAX), turn).await;
        // An attempt that came earlier in the queue may have had the same password.
        if let Some(result) = known_result() {
            return result;
        }
        let paced_until_ms = self.passwords.paced_until_ms(&attempt, now_ms());
        let Ok(turn) = turn else {
            return Err(paced_until_ms.map_or_else(too_many_logins, |_| too_many_failures()));
        };
        if let Some(until_ms) = paced_until_ms {
            sleep_until(epoch + Duration::from_millis(until_ms)).await;
        }
        let is_correct = match check {
            Check::Password(hash, password) => {
                // Guesses from many addresses must leave a thread to the other users.
                let share = if self.passwords.has_many_failures(&attempt, now_ms()) {
                    Some(hashing_permit(&self.paced_hashing).await?)
                } else {
                    None
                };
                let passwords = Arc::clone(&self.passwords);
                // The task records the result, so that a client cannot avoid that by disconnecting.
                let verify = move || {
                    let _held = (turn, share);
                    let is_correct = passwords.has_succeeded(&attempt) || hash.verify(&password);
                    passwords.record(&attempt, is_correct, now_ms());
                    is_correct
                };
                self.run_hash(verify).await?
            }
            Check::Done(is_correct) => {
                self.passwords.record(&attempt, is_correct, now_ms());
                is_correct
            }
        };
        Ok(Verdict::new(is_correct, paced_until_ms.is_some()))
    }
}

async fn hashing_permit(threads: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, Error> {
    let permit = timeout(HASHING_QUEUE_TIMEOUT, Arc::clone(threads).acquire_owned());
    permit.await.ok().and_then(Result::ok).ok_or_else(too_many_logins)
}

fn too_many_logins() -> Error {
    retry_later("too many concurrent logins; try again later", HASHING_QUEUE_TIMEOUT)
}

fn too_many_failures() -> Error {
    let message = "too many wrong passwords for this user from this address; try again later";
    retry_later(message, Duration::from_millis(RETRY_AFTER_MS))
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
    look_up().ok_or_else(|| unauthenticated("the token is unknown, expired or revoked"))
}

/// Returns the retryable error for a node that is still replaying its log. The client's user may be
/// in an entry that the node has not applied yet.
pub(crate) fn users_not_loaded() -> Error {
    let message =
        "this node has just started and has not loaded all users yet; retry, or use another node";
    Error::not_done(ErrorCode::Unavailable, message)
}

/// Returns the retryable error for a request that was checked against outdated users or
/// permissions.
pub(crate) fn permissions_changed() -> Error {
    let message = "users or permissions changed while the request was in flight; retry it";
    Error::not_done(ErrorCode::Unavailable, message).with_retry_after_ms(1)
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
mod tests;
