//! Identifies a client by its login token, its JWT or its certificate.

use std::fmt::{self, Display};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use state::{Permission, State};
use tokio::time::Instant;

use super::error::AuthError;
use super::token::Token;
use crate::api::source::{Api, Source};
use crate::audit::{self, UNKNOWN_USER};
use crate::authenticator::{Caller, ClientCertificate};
use crate::handle::Handle;
use crate::jwt::{JwtError, JwtLogin, is_jwt};
use crate::limits::budget::Holder;
use crate::limits::connection_slots::SlotHandle;
use crate::service::Service;

/// The credentials that a client presented with a call.
#[derive(Clone, Copy, Default)]
pub struct Claims<'a> {
    /// A token from [`log_in`](super::log_in), or a JWT. It takes precedence over the certificate.
    pub token: Option<&'a [u8]>,
    /// A client certificate that the TLS handshake has verified.
    pub certificate: Option<&'a ClientCertificate>,
    /// The client's address.
    pub address: Option<SocketAddr>,
}

/// A client that may use the cluster: a user, or anyone while authentication is disabled.
///
/// A front end may reuse an identity for the same claims while [`Identity::is_current`] is true.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The client's user, credential and address. They are in an `Arc`, because a front end clones
    /// the identity for every call.
    client: Arc<(Caller, Source)>,
    /// The node's permissions version when the claims were verified.
    permissions_version: u64,
    /// When the token must be verified and renewed again.
    renew_at: Option<Instant>,
}

impl Identity {
    /// Verifies a client's claims, and renews its token. While authentication is disabled, every
    /// client is admitted, and an invalid token is ignored.
    pub async fn verify(service: &Service, claims: Claims<'_>) -> Result<Identity, AuthError> {
        // Trust this node's state only if it accepts all claims. The node may not yet have seen the
        // token, or that authentication was enabled. A token must not count as absent then.
        let is_complete =
            |it: &Identity| claims.token.is_none() || it.renew_at.is_some() || it.jwt().is_some();
        let version = permissions_version(service);
        if service.may_decide_access(&service.replica.read_state())
            && let Ok(identity) = Identity::verify_locally(service, claims)
            && is_complete(&identity)
            && identity.permissions_version == version
        {
            return Ok(identity);
        }
        service.catch_up().await?;
        Identity::verify_locally(service, claims).inspect_err(|error| claims.audit(service, error))
    }

    /// Returns whether the identity can be used without verifying the claims again. This check
    /// takes no lock.
    pub fn is_current(&self, service: &Service) -> bool {
        self.permissions_version == permissions_version(service)
            && self.renew_at.is_none_or(|renew_at| Instant::now() < renew_at)
            && self.jwt().is_none_or(|login| !login.has_ended())
    }

    /// Returns the client's login, if it has authenticated with a JWT.
    pub fn jwt(&self) -> Option<&Arc<JwtLogin>> {
        self.caller().jwt()
    }

    /// Returns whether both identities can share a connection, because their operations carry the
    /// same user and credential.
    pub fn is_same_caller(&self, other: &Identity) -> bool {
        self.caller() == other.caller()
    }

    /// Upgrades the connection on which this identity has logged in; see
    /// [`Service::admit_connection`].
    pub fn upgrade_connection(
        &self,
        service: &Service,
        slot: &SlotHandle,
    ) -> Result<(), AuthError> {
        if *self.caller() != Caller::Nobody {
            service.admit_connection(slot, self.caller())?;
        }
        Ok(())
    }

    /// Opens a connection. If the user is deleted or changes its password, the connection's
    /// operations and streams fail. The connection ends with a JWT, but outlives other tokens.
    pub fn connect(&self, service: &Arc<Service>) -> Handle {
        Handle::new(service, self.caller().clone(), self.source())
    }

    /// Like [`Identity::connect`], but charges the handle's memory to the connection `holder`.
    pub fn connect_within(&self, service: &Arc<Service>, holder: &Arc<Holder>) -> Handle {
        Handle::within(service, self.caller().clone(), self.source(), Arc::clone(holder))
    }

    /// Admits `holder` to the memory budget if this node's state accepts the claims. That grants no
    /// access, so the state may lag.
    pub fn admit_to_budget(service: &Service, claims: Claims<'_>, holder: &Holder) {
        if let Ok(identity) = Identity::verify_locally(service, claims) {
            holder.admit(identity.caller().user_name());
        }
    }

    /// Fails unless the client is an administrator, or authentication is disabled.
    pub async fn require_admin(&self, service: &Service) -> Result<(), AuthError> {
        let is_admin = || {
            let state = service.replica.read_state();
            service.is_known(&state) && self.is_admin(&state) == Ok(true)
        };
        if is_admin() {
            return Ok(());
        }
        service.catch_up().await?;
        let is_admin = self.is_admin(&service.replica.read_state());
        let is_admin = is_admin.inspect_err(|error| self.audit(error))?;
        if is_admin { Ok(()) } else { Err(self.deny("perform administrative operations")) }
    }

    /// Returns whether the client has all permissions in `state`. Fails if authentication is
    /// enabled and the client is no longer a valid user.
    pub(super) fn is_admin(&self, state: &State) -> Result<bool, AuthError> {
        let access_control = state.access_control();
        if !access_control.is_enforced() {
            return Ok(true);
        }
        match self.caller().clone().user_id(state) {
            0 => Err(self.rejection()),
            user => Ok(access_control.permits(user, &Permission::ADMIN)),
        }
    }

    /// The stored name of the user, or `nobody`.
    pub(super) fn name(&self) -> &str {
        self.caller().name()
    }

    /// Writes an audit line about a denied action, and returns the error for the client.
    pub(super) fn deny(&self, action: &str) -> AuthError {
        self.audit(format_args!("no permission to {action}"));
        AuthError::Denied
    }

    /// Writes an audit line that says that the client was refused `what`.
    pub(super) fn audit(&self, what: impl Display) {
        audit::rejected(self.source(), self.name(), what);
    }

    pub(super) fn source(&self) -> Source {
        self.client.1
    }

    fn caller(&self) -> &Caller {
        &self.client.0
    }

    /// Returns the error for a caller that is not a valid user while authentication is enabled.
    fn rejection(&self) -> AuthError {
        match self.caller() {
            caller if caller.certified_names().is_some() => AuthError::UnknownUser,
            Caller::User { .. } => AuthError::InvalidToken,
            Caller::Nobody | Caller::Administrator => AuthError::Anonymous,
        }
    }

    /// Checks the claims against this node's state, which may lag.
    fn verify_locally(service: &Service, claims: Claims<'_>) -> Result<Identity, AuthError> {
        // Read the permissions version before the state, so that a change between the two reads
        // makes the identity outdated.
        let permissions_version = permissions_version(service);
        // A signature check must not hold the state lock.
        let jwt = claims.jwt(service);
        let state = service.replica.read_state();
        let token = claims.token.and_then(Token::parse);
        if let Some(login) = token.and_then(|token| token.verify(&state)) {
            drop(state);
            let renew_at = Some(login.renew(service));
            let client = Arc::new((login.caller, claims.source()));
            return Ok(Identity { client, permissions_version, renew_at });
        }
        let is_refused = claims.token.is_some() && state.access_control().is_enforced();
        let caller = match jwt {
            Some(Ok(login)) => Caller::from_jwt(login),
            Some(Err(error)) if is_refused => return Err(AuthError::Jwt(error)),
            None if is_refused => return Err(AuthError::InvalidToken),
            Some(Err(_)) | None => claims.certified(service, &state),
        };
        service.check_initial_admin(&caller, &state)?;
        let identity = Identity {
            client: Arc::new((caller, claims.source())),
            permissions_version,
            renew_at: None,
        };
        // etcd treats a certificate without a common name as no credential, and its clients log in
        // only after that error.
        let has_common_name = claims.certificate.is_some_and(|it| it.common_name.is_some());
        match identity.is_admin(&state) {
            Err(AuthError::UnknownUser) if !has_common_name => Err(AuthError::Anonymous),
            result => result.map(|_| identity),
        }
    }
}

impl Claims<'_> {
    /// Verifies the token, if it is a JWT. The JWT's user need not exist.
    pub fn jwt(&self, service: &Service) -> Option<Result<Arc<JwtLogin>, JwtError>> {
        let token = self.token.filter(|token| is_jwt(token))?;
        Some(service.authenticator.verify_jwt(token, self.source()))
    }

    fn source(&self) -> Source {
        Source { api: Api::Etcd, address: self.address }
    }

    /// Returns who the certificate claims that the client is.
    fn certified(&self, service: &Service, state: &State) -> Caller {
        let identify =
            |it| service.authenticator.identify(self.source(), it, state.access_control());
        self.certificate.map_or_default(identify)
    }

    fn audit(&self, service: &Service, error: &AuthError) {
        if *error == AuthError::InvalidToken
            && let Some(Ok(login)) = self.jwt(service)
        {
            let is_foreign = login.names_foreign_user(&service.replica.read_state());
            let problem =
                if is_foreign { "has a password or a reserved name" } else { "does not exist" };
            let reason = format_args!("the JWT's user {problem}");
            return audit::rejected(self.source(), login.user(), reason);
        }
        let state = service.replica.read_state();
        let caller = self.certified(service, &state);
        let (user, ambiguity) = match self.token {
            Some(token) => {
                let owner = Token::parse(token).and_then(|token| token.claimed_user(&state));
                (owner.unwrap_or(UNKNOWN_USER), None)
            }
            None => (caller.name(), caller.ambiguity(state.access_control())),
        };
        audit::rejected(self.source(), user, ambiguity.unwrap_or_else(|| error.to_string()));
    }
}

/// Omits the token, to keep it out of logs.
impl fmt::Debug for Claims<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Claims").field("address", &self.address).finish_non_exhaustive()
    }
}

fn permissions_version(service: &Service) -> u64 {
    service.replica.signals.permissions_version.load(Ordering::Acquire)
}
