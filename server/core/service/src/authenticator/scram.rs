//! Checks SCRAM proofs against the users' verifiers. A front end parses the messages.
//!
//! A client cannot tell an unknown user from a password without a verifier or from a wrong password:
//! each gets a stable salt, and the same error after the same delay.

use protocol::{Error, KeyRange};
use state::{ItemRef, Record, State, ValueRef};
use support::password::{ScramHash, ScramKeys};
use tokio::time::{Instant, sleep_until};

use super::throttle::Attempt;
use super::{
    Authenticator, Caller, Check, PasswordRecord, REJECTION_DELAY, Unanswered, Verdict, caller,
    unauthenticated,
};
use crate::api::source::Source;

const WRONG_PROOF: &str = "wrong user or password, or the password has no SCRAM verifier: a \
    password that predates SCRAM or was imported as a hash must be set again, with `holdfast user \
    password`";

/// The shortest value of a user's record that can serve as a secret.
const SECRET_BYTES_MIN: usize = 32;

/// A SCRAM login that awaits the client's proof.
pub struct ScramChallenge {
    pub(crate) user: String,
    password: Option<PasswordRecord>,
    has_verifier: bool,
    pub(crate) keys: ScramKeys,
}

impl ScramChallenge {
    pub(crate) fn new(state: &State, hash: ScramHash, user: String) -> ScramChallenge {
        // Make the decoy for every user, so that the response time does not depend on the name.
        let decoy = ScramKeys::decoy(hash, decoy_secret(state), &user);
        let parts = Record::scram_keys(&user).filter_map(|key| inline_value(&state.get(&key)?));
        let verifier: Vec<u8> = parts.flatten().copied().collect();
        let password = PasswordRecord::load(state, &user);
        let keys = password
            .as_ref()
            .and_then(|it| ScramKeys::from_verifier(hash, &verifier, &it.hash.to_bytes()));
        ScramChallenge { user, password, has_verifier: keys.is_some(), keys: keys.unwrap_or(decoy) }
    }

    /// Returns the salt to send to the client.
    pub fn salt(&self) -> &[u8] {
        self.keys.salt()
    }

    /// Returns the iteration count to send to the client.
    pub fn iterations(&self) -> u32 {
        self.keys.iterations()
    }

    /// Returns whether the user has a password, but no verifier for it.
    pub(crate) fn lacks_verifier(&self) -> bool {
        self.password.is_some() && !self.has_verifier
    }

    /// Returns whether the user's password was set or removed after the challenge.
    pub(crate) fn is_outdated(&self, state: &State) -> bool {
        PasswordRecord::load(state, &self.user) != self.password
    }
}

impl Authenticator {
    /// Checks a proof, under the throttle that passwords have. `claimed` is the name for the audit
    /// log.
    pub(crate) async fn check_scram(
        &self,
        (source, claimed): (Source, &str),
        challenge: &ScramChallenge,
        auth_message: &[u8],
        proof: &[u8],
    ) -> Result<Caller, Error> {
        let reject_at = Instant::now() + REJECTION_DELAY;
        let ScramChallenge { user, password, keys, .. } = challenge;
        let is_correct = keys.verify(auth_message, proof);
        // The prefix keeps these attempts apart from those with a password.
        let stored = password.as_ref().map(|it| [b"SCRAM", &it.hash.to_bytes()[..]].concat());
        // All right proofs are the same attempt. Each wrong one is new, because of the nonce.
        let secret = if is_correct { &[] } else { auth_message };
        let attempt = Attempt::new(source.host(), user, stored.as_deref(), secret);
        let mut unanswered = Unanswered(Some((source, claimed)));
        let verdict = self.throttle(attempt, Check::Done(is_correct)).await;
        if matches!(verdict, Ok(Verdict::Wrong | Verdict::WrongAndPaced)) {
            sleep_until(reject_at).await;
        }
        unanswered.0.take();
        match verdict? {
            Verdict::Right => Ok(caller(user.clone(), password.clone())),
            // A client that repeats an outdated password is soon paced, and must still learn why.
            Verdict::Wrong | Verdict::WrongAndPaced => Err(unauthenticated(WRONG_PROOF)),
        }
    }
}

/// Returns a secret that all nodes share and that rarely changes: the password hash of the oldest
/// user that has one. Without such a user, every salt is a decoy.
fn decoy_secret(state: &State) -> &[u8] {
    let users = KeyRange::prefix(Record::users());
    state
        .scan(&users.start, users.end.as_deref())
        .filter_map(|(_, item)| Some((item.create_revision, inline_value(&item)?)))
        .filter(|(_, hash)| hash.len() >= SECRET_BYTES_MIN)
        .min_by_key(|(revision, _)| *revision)
        .map_or(&[], |(_, hash)| hash)
}

fn inline_value<'a>(item: &ItemRef<'a>) -> Option<&'a [u8]> {
    if let ValueRef::Inline(value) = item.value { Some(value) } else { None }
}
