//! Decides whether a client may connect, and as which user. Audits every refusal.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use protocol::{Error, ErrorCode, Login};
use state::{Permission, State, is_valid_name};
use support::shell;
use tokio::time::sleep;

use crate::api::source::Source;
use crate::audit::{self, UNKNOWN_USER};
use crate::authenticator::{
    Caller, CertificateRule, ClientCertificate, Disclosure, REJECTION_DELAY, ScramChallenge,
    ScramHash, permissions_changed, users_not_loaded,
};
use crate::jwt::Verifier;
use crate::limits::connection_slots::{EvictionClass, SlotHandle};
use crate::service::Service;

/// How long the node tries to catch up with the leader before it rejects a login, before
/// the [extension](Service::extend) for slow disks and links.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(500);

const NO_USER_NAME: &str = "the client certificate contains no user name: the name must be a subject \
    alternative name (DNS, email or URI); the common name counts only with --certificate-names unified";

const NO_VERIFIER: &str = "the password has no SCRAM verifier; set it again";

/// The credentials that a client presented when it connected. The default is an anonymous client
/// without TLS.
#[derive(Debug, Default)]
pub struct Credentials {
    /// A password or a token. If present, it takes precedence over the client certificate.
    pub login: Option<Login>,
    /// The client certificate, which the TLS handshake must have verified.
    pub certificate: Option<ClientCertificate>,
    /// Whether the client came over TLS. A TLS port never admits anonymous clients.
    pub is_tls: bool,
    /// The client's API and address.
    pub source: Source,
}

impl Caller {
    /// The class of this caller's connections.
    pub fn eviction_class(&self) -> EvictionClass {
        if *self == Caller::Nobody { EvictionClass::Nobody } else { EvictionClass::Known }
    }
}

impl Service {
    /// While authentication is disabled, admits only the certificates of the user `name` and of the
    /// built-in administrator. Requires: no client has connected, and this is the first call.
    pub fn set_initial_admin(&self, name: &str) {
        self.initial_admin.set(name.to_owned()).expect("the initial administrator is set once");
    }

    /// Selects the names that identify the user of a client certificate. Requires: no client has
    /// connected, and this is the first call.
    pub fn set_certificate_rule(&self, rule: CertificateRule) {
        self.authenticator.set_certificate_rule(rule);
    }

    /// Lets clients log in with the JWTs that `verifier` accepts. Requires: this is the first call.
    pub fn accept_jwts(&self, verifier: Arc<Verifier>) {
        self.authenticator.accept_jwts(verifier);
    }

    /// Returns who a client with this certificate claims to be. Each of its operations checks that
    /// claim against the current users.
    pub fn identify_certificate(&self, source: Source, certificate: &ClientCertificate) -> Caller {
        let access_control = self.replica.read_state().access_control().clone();
        self.authenticator.identify(source, certificate, &access_control)
    }

    /// Returns whether authentication is enabled, as far as this node knows.
    pub fn requires_login(&self) -> bool {
        self.replica.read_state().access_control().is_enforced()
    }

    /// Gives a connection the slot that `caller` is entitled to, after its handshake or a login.
    /// Fails if the node has reached its connection limit, and no other connection must yield.
    pub fn admit_connection(&self, slot: &SlotHandle, caller: &Caller) -> Result<(), Error> {
        let state = self.replica.read_state();
        let (user, access_control) = (caller.clone().user_id(&state), state.access_control());
        let is_administrator = *caller == Caller::Administrator
            || user != 0 && access_control.permits(user, &Permission::ADMIN);
        drop(state);
        slot.admit(caller.eviction_class(), is_administrator)
    }

    /// Decides when a front end may tell a client the result of a SASL exchange, which the front
    /// end has checked against its own secrets. Failures are paced and audited like wrong passwords.
    ///
    /// `user` is the claimed name and whether it exists. `times_ms` are the arrival of the proof and
    /// the current time, on one monotonic clock for all connections.
    pub fn disclose(
        &self,
        source: Source,
        user: (&str, bool),
        is_correct: bool,
        times_ms: (u64, u64),
    ) -> Disclosure {
        self.authenticator.disclose(source, user.0, user.1, is_correct, times_ms.0, times_ms.1)
    }

    /// Returns whether `caller` is kept out until authentication is enabled.
    pub(crate) fn needs_authentication_enabled(&self, caller: &Caller) -> bool {
        self.initial_admin.get().is_some_and(|admin| {
            *caller != Caller::Administrator
                && !caller.certified_names().is_some_and(|names| names.contains(admin))
        })
    }

    /// Fails with a retryable error if `caller` must wait until authentication is enabled.
    pub(crate) fn check_initial_admin(&self, caller: &Caller, state: &State) -> Result<(), Error> {
        if state.access_control().is_enforced() || !self.needs_authentication_enabled(caller) {
            return Ok(());
        }
        let message = "authentication is not enabled yet, and until then this node admits only \
            its --initial-admin; with that certificate or that of `admin`, run `holdfast user add \
            NAME --role admin`";
        Err(Error::not_done(ErrorCode::Unavailable, message))
    }

    /// Checks a client's credentials. Anonymous clients are admitted only without TLS, and only
    /// while the cluster does not enforce permissions.
    pub async fn authenticate(&self, credentials: Credentials) -> Result<Caller, Error> {
        let Credentials { login, certificate, is_tls, source } = credentials;
        let certificate = certificate.filter(|_| login.is_none());
        let certified = certificate.map(|it| self.identify_certificate(source, &it));
        let claimed = match (&login, &certified) {
            (Some(Login::Password { user, .. }), _) => {
                Some(audit::known_name(&self.replica.read_state(), user).to_owned())
            }
            (Some(Login::Token(_)), _) => Some(UNKNOWN_USER.to_owned()),
            (None, None | Some(Caller::Nobody)) => None,
            (None, Some(caller)) => Some(caller.name().to_owned()),
        };
        let login = login.map(|login| (login, source));
        let mut error = match self.authenticate_locally(login, certified, is_tls).await {
            Ok(caller) => return Ok(caller),
            Err(error) => error,
        };
        if matches!(error.code, ErrorCode::Unauthenticated | ErrorCode::TooManyRequests) {
            let user = claimed.as_deref().unwrap_or(Caller::Nobody.name());
            audit::rejected(source, user, &error.message);
        }
        if claimed.is_some() && error.code == ErrorCode::Unauthenticated {
            error = self.confirm_rejection(error).await;
        }
        Err(error)
    }

    /// Begins a SCRAM login. The challenge does not show whether `user` exists.
    pub fn scram_challenge(&self, hash: ScramHash, user: String) -> ScramChallenge {
        ScramChallenge::new(&self.replica.read_state(), hash, user)
    }

    /// Checks a client's SCRAM proof for `auth_message`, under the rules for a password. Also
    /// returns the server's signature.
    pub async fn authenticate_scram(
        &self,
        source: Source,
        challenge: &ScramChallenge,
        auth_message: &[u8],
        proof: &[u8],
    ) -> Result<(Caller, Vec<u8>), Error> {
        let state = &self.replica.state;
        let claimed = audit::known_name(&state.read(), &challenge.user);
        let checked =
            self.authenticator.check_scram((source, claimed), challenge, auth_message, proof).await;
        let mut error = match checked {
            Ok(_) if challenge.is_outdated(&state.read()) => permissions_changed(),
            Ok(caller) => {
                self.check_initial_admin(&caller, &state.read())?;
                return Ok((caller, challenge.keys.server_signature(auth_message)));
            }
            Err(error) => error,
        };
        if matches!(error.code, ErrorCode::Unauthenticated | ErrorCode::TooManyRequests) {
            let reason = if challenge.lacks_verifier() { NO_VERIFIER } else { &error.message };
            audit::rejected(source, claimed, reason);
        }
        if error.code == ErrorCode::Unauthenticated {
            error = self.confirm_rejection(error).await;
        }
        // A node that lagged has sent the wrong salt, so the client must start again.
        Err(if challenge.is_outdated(&state.read()) { permissions_changed() } else { error })
    }

    /// Checks credentials against this node's state, which may lag.
    async fn authenticate_locally(
        &self,
        login: Option<(Login, Source)>,
        certified: Option<Caller>,
        is_tls: bool,
    ) -> Result<Caller, Error> {
        let state = &self.replica.state;
        let has_loaded_users = self.is_known(&state.read());
        let mut caller = match (login, certified) {
            (Some(login), _) => {
                self.authenticator.authenticate(login, state, has_loaded_users).await?
            }
            (None, Some(Caller::Nobody)) => {
                return Err(Error::not_done(ErrorCode::Unauthenticated, NO_USER_NAME));
            }
            (None, certified) => certified.unwrap_or_default(),
        };
        self.check_initial_admin(&caller, &state.read())?;
        if self.rejection(&mut caller, is_tls).is_none() {
            return Ok(caller);
        }
        // The user may have just been created. Wait briefly, so that this node can apply the entry,
        // and check again.
        sleep(REJECTION_DELAY).await;
        match self.rejection(&mut caller, is_tls) {
            None => Ok(caller),
            Some(_) if !has_loaded_users && caller != Caller::Nobody => Err(users_not_loaded()),
            Some(reason) => Err(Error::not_done(ErrorCode::Unauthenticated, reason)),
        }
    }

    /// Chooses the error for a credential that this node does not recognize. Returns `rejection`,
    /// which clients do not retry, only if this node is up to date with the leader. Otherwise
    /// returns a retryable error, because a lagging node may lack a new user or token.
    pub(crate) async fn confirm_rejection(&self, rejection: Error) -> Error {
        let version = || self.replica.signals.permissions_version.load(Ordering::Acquire);
        let before = version();
        if !self.catches_up(CONFIRMATION_TIMEOUT).await {
            let message = format!(
                "{}; this node is not in sync with a leader, so it may not know recently added \
                 users and tokens",
                rejection.message
            );
            return Error::not_done(ErrorCode::Unavailable, message);
        }
        if version() == before { rejection } else { permissions_changed() }
    }

    /// The reason why the caller may not connect, if there is one.
    fn rejection(&self, caller: &mut Caller, is_tls: bool) -> Option<String> {
        let state = self.replica.read_state();
        let is_enforced = state.access_control().is_enforced();
        let is_user = caller.user_id(&state) != 0;
        // An issuer signs tokens for anyone, so only a user's existence makes a JWT a credential.
        let needs_user = is_enforced || caller.jwt().is_some();
        let is_foreign = caller.jwt().is_some_and(|login| login.names_foreign_user(&state));
        match caller {
            Caller::User { name, .. } if is_foreign => Some(format!(
                "user {name} has a password or a reserved name, so a JWT cannot name it; add another \
                 user with --no-password, or start the nodes with --jwt-password-users"
            )),
            Caller::Nobody if is_tls || is_enforced => Some(
                "authentication required: present a client certificate (--cert and --key) or log \
                 in as a user"
                    .to_owned(),
            ),
            Caller::User { .. } if needs_user && !is_user => {
                let ambiguity = caller.ambiguity(state.access_control());
                Some(ambiguity.unwrap_or_else(|| unknown_user(caller.name())))
            }
            Caller::Nobody | Caller::User { .. } | Caller::Administrator => None,
        }
    }
}

fn unknown_user(name: &str) -> String {
    if !is_valid_name(name) {
        return format!("user {} does not exist, and its name is not valid", name.escape_debug());
    }
    let word = shell::word(name);
    format!(
        "user {name} does not exist; an administrator can add it with `holdfast user add {word}`"
    )
}
