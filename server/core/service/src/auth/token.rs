//! Login tokens, which a client obtains with its password and then sends with every call.
//!
//! A token consists of a random secret and the ID of a session, whose label holds a MAC of that
//! secret. Sessions are replicated, expire unless they are renewed, and use no revision. So every
//! node accepts the token, and it stays valid while it is in use.
//!
//! Invariants:
//! - Neither the state nor a backup contains anything from which a token can be derived.
//! - A token is invalid once its user's password is changed, its user is deleted, or authentication
//!   is disabled.
//! - A user cannot turn an ordinary session into a token, because the MAC is keyed with the stored
//!   password hash.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::hmac;
use bytes::BytesMut;
use etcd_auth::Namespace;
use protocol::{Error, ErrorCode, IfNotLeader, Login};
use replica::{Answer, Input, Proposal, ReplyTo, SpaceNeed, TOKEN_LABEL_PREFIX};
use state::{
    CommandRef, LEVEL_MIN, Origin, Outcome, Record, SESSION_TTL_MS_MAX, SESSION_TTL_MS_MIN, State,
    ValueRef, encode_command_ref, is_valid_name, set_principal,
};
use support::password::PasswordHash;
use support::random::random;
use tokio::time::Instant;

use super::error::AuthError;
use crate::api::source::{Api, Source};
use crate::audit;
use crate::authenticator::{Caller, Proof};
use crate::service::Service;

/// How many times per TTL a token in use is renewed. The interval between renewals never exceeds
/// `RENEWAL_INTERVAL_MAX`.
const RENEWALS_PER_TTL: u32 = 10;
const RENEWAL_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// A parsed token. It has no `Debug` implementation, so that it cannot reach a log.
#[derive(Clone, Copy)]
pub(super) struct Token {
    secret: u128,
    session: u64,
}

/// The login that a valid token stands for.
pub(super) struct VerifiedLogin {
    pub(super) caller: Caller,
    session: u64,
    ttl: Duration,
}

/// Checks a password, and returns a token that expires after `ttl` without use.
pub async fn log_in(
    service: &Service,
    address: Option<SocketAddr>,
    user: &str,
    password: &str,
    ttl: Duration,
) -> Result<String, AuthError> {
    service.catch_up().await?;
    let (user, source) = (Namespace::Users.to_stored(user), Source { api: Api::Etcd, address });
    let caller = check_password(service, source, &user, password).await.inspect_err(|error| {
        if *error != AuthError::NotEnabled {
            let user = audit::known_name(&service.replica.read_state(), &user);
            audit::rejected(source, user, error);
        }
    })?;
    let secret = random_number()?;
    let session = open_session(service, caller, secret, ttl).await?;
    Ok(Token { secret, session }.to_string())
}

impl Token {
    pub(super) fn parse(text: &[u8]) -> Option<Token> {
        let (secret, session) = std::str::from_utf8(text).ok()?.split_once('.')?;
        let secret = u128::from_str_radix(secret, 16).ok()?;
        Some(Token { secret, session: session.parse().ok()? })
    }

    /// Returns the user of the session that the token names, whether or not the token is valid.
    pub(super) fn claimed_user(self, state: &State) -> Option<&str> {
        state.access_control().user_name(state.session(self.session)?.user)
    }

    /// Returns the token's login, or `None` if the token is not valid in `state`.
    pub(super) fn verify(self, state: &State) -> Option<VerifiedLogin> {
        let session = state.session(self.session)?;
        let name = state.access_control().user_name(session.user)?;
        let (label, revision) = label_of(self.secret, name, state)?;
        verify_slices_are_equal(label.as_bytes(), session.label).ok()?;
        let caller = Caller::User { name: name.to_owned(), proof: Proof::Password { revision } };
        let ttl = Duration::from_millis(session.ttl_ms);
        Some(VerifiedLogin { caller, session: self.session, ttl })
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}.{}", self.secret, self.session)
    }
}

impl VerifiedLogin {
    /// Restarts the token's TTL, and returns when the next renewal is due. Does not wait for the
    /// result, because the next renewal makes up for a lost renewal.
    pub(super) fn renew(&self, service: &Service) -> Instant {
        let reply_to = ReplyTo::new(service.clients.register().client, 0);
        let (session, if_not_leader) = (self.session, IfNotLeader::Relay);
        service.inbox.push(Input::KeepAlive { reply_to, if_not_leader, session });
        Instant::now() + (self.ttl / RENEWALS_PER_TTL).min(RENEWAL_INTERVAL_MAX)
    }
}

async fn check_password(
    service: &Service,
    source: Source,
    user: &str,
    password: &str,
) -> Result<Caller, AuthError> {
    let state = &service.replica.state;
    check_has_password(&state.read(), user)?;
    let login = Login::Password { user: user.to_owned(), password: password.to_owned() };
    service.authenticator.authenticate((login, source), state, true).await.map_err(|error| {
        let is_wrong = error.code == ErrorCode::Unauthenticated;
        if is_wrong { AuthError::WrongPassword } else { error.into() }
    })
}

/// Fails if no password could log in `user`: authentication is disabled, the name is invalid, or
/// the user has no password.
fn check_has_password(state: &State, user: &str) -> Result<(), AuthError> {
    if !state.access_control().is_enforced() {
        Err(AuthError::NotEnabled)
    } else if !is_valid_name(user) {
        Err(AuthError::WrongPassword)
    } else if state.get(&Record::User(user).to_key()).is_some_and(|it| it.value_bytes == 0) {
        Err(AuthError::NoPassword)
    } else {
        Ok(())
    }
}

/// Opens the session of a new token, and returns its ID.
async fn open_session(
    service: &Service,
    mut caller: Caller,
    secret: u128,
    ttl: Duration,
) -> Result<u64, AuthError> {
    let (user, label) = {
        let state = service.replica.read_state();
        (caller.user_id(&state), label_of(secret, caller.name(), &state))
    };
    // Check the user again, because the password may have been changed while it was being verified.
    let (label, _) = label.filter(|_| user != 0).ok_or(AuthError::WrongPassword)?;
    let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
    let ttl_ms = ttl_ms.clamp(SESSION_TTL_MS_MIN, SESSION_TTL_MS_MAX);
    let open = CommandRef::SessionOpen { ttl_ms, nonce: random_number()?, label: label.as_bytes() };
    let mut command = BytesMut::new();
    encode_command_ref(Origin::NONE, &open, &mut command);
    set_principal(user, caller.credential(), &mut command);
    let proposal = |reply_to| Proposal {
        reply_to,
        if_not_leader: IfNotLeader::Relay,
        command: command.freeze(),
        // Allow logins on a full disk, because otherwise no client could log in to delete keys.
        room: SpaceNeed::Frees,
        wait: None,
        level: LEVEL_MIN,
        party: 0,
    };
    let answer = service.call(|reply_to| Input::Propose(proposal(reply_to))).await;
    if let Answer::Outcome(Outcome::SessionOpened { session, .. }) = answer {
        Ok(session)
    } else if let Answer::Error(error) = answer {
        Err(error.into())
    } else {
        Err(AuthError::WrongPassword)
    }
}

/// Returns the session label for a token of `user`, and the revision of the user's password.
fn label_of(secret: u128, user: &str, state: &State) -> Option<(String, u64)> {
    let record = state.get(&Record::User(user).to_key())?;
    let ValueRef::Inline(password_hash) = record.value else { return None };
    // Require a valid password hash. The hash is the key of the MAC, so without a hash any client
    // could compute the MAC.
    PasswordHash::from_bytes(password_hash)?;
    let epoch = state.get(&Record::TokenEpoch.to_key()).map_or(0, |it| it.mod_revision);
    let mut mac = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, password_hash));
    mac.update(&secret.to_le_bytes());
    mac.update(&record.mod_revision.to_le_bytes());
    mac.update(&epoch.to_le_bytes());
    let mut label = TOKEN_LABEL_PREFIX.to_owned();
    data_encoding::HEXLOWER.encode_append(mac.sign().as_ref(), &mut label);
    Some((label, record.mod_revision))
}

fn random_number() -> Result<u128, Error> {
    let bytes =
        random().map_err(|error| Error::not_done(ErrorCode::Internal, error.to_string()))?;
    Ok(u128::from_le_bytes(bytes))
}
