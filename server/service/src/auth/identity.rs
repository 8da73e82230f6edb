//! Identifies a client by its login token or by the common name of its certificate.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use access::Namespace;
use state::{Permission, State};
use tokio::time::Instant;

use super::error::AuthError;
use super::token::Token;
use crate::audit;
use crate::authenticator::{Caller, Proof};
use crate::handle::Handle;
use crate::op::Order;
use crate::service::Service;

/// The credentials that a client presented with a call.
#[derive(Clone, Copy, Debug, Default)]
pub struct Claims<'a> {
    /// A token from [`log_in`](super::log_in). It takes precedence over the certificate.
    pub token: Option<&'a [u8]>,
    /// The common name of a client certificate that the TLS handshake has verified.
    pub common_name: Option<&'a str>,
}

/// A client that may use the cluster: a user, or anyone while authentication is disabled.
///
/// A front end may reuse an identity for the same claims while [`Identity::is_current`] is true.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The client's user and credential. They are in an `Arc`, because a front end clones the
    /// identity for every call.
    caller: Arc<Caller>,
    /// The node's permissions version when the claims were verified.
    permissions_version: u64,
    /// When the token must be verified and renewed again.
    renew_at: Option<Instant>,
}

impl Identity {
    /// Verifies a client's claims, and renews its token. While authentication is disabled, every
    /// client is admitted, and an invalid token is ignored.
    pub async fn verify(service: &Service, claims: Claims<'_>) -> Result<Identity, AuthError> {
        // A token's session may have ended in the entries that a restarted node has not replayed.
        let is_decidable = |state: &State| match claims.token {
            Some(_) => service.is_known(state),
            None => service.may_decide_access(state),
        };
        // Trust this node's state only if it accepts all claims. The node may not yet have seen the
        // token, or that authentication was enabled. A token must not count as absent then.
        let is_complete = |it: &Identity| claims.token.is_none() || it.renew_at.is_some();
        let version = permissions_version(service);
        if is_decidable(&service.replica.state.read())
            && let Ok(identity) = Identity::verify_locally(service, claims)
            && is_complete(&identity)
            && identity.permissions_version == version
        {
            return Ok(identity);
        }
        service.catch_up().await?;
        Identity::verify_locally(service, claims).inspect_err(|error| {
            audit::rejected(claims.common_name.unwrap_or("unknown"), error);
        })
    }

    /// Returns whether the identity can be used without verifying the claims again. This check
    /// takes no lock.
    pub fn is_current(&self, service: &Service) -> bool {
        self.permissions_version == permissions_version(service)
            && self.renew_at.is_none_or(|renew_at| Instant::now() < renew_at)
    }

    /// Returns whether both identities can share a connection, because their operations carry the
    /// same user and credential.
    pub fn is_same_caller(&self, other: &Identity) -> bool {
        self.caller == other.caller
    }

    /// Opens a connection. If the user is deleted or changes its password, the connection's
    /// operations and streams fail. The expiry of a token does not affect the connection.
    pub fn connect(&self, service: &Arc<Service>, order: Order) -> Handle {
        Handle::new(service, Caller::clone(&self.caller), order)
    }

    /// Fails unless the client is an administrator, or authentication is disabled.
    pub async fn require_admin(&self, service: &Service) -> Result<(), AuthError> {
        let is_admin = || {
            let state = service.replica.state.read();
            service.is_known(&state) && self.is_admin(&state) == Ok(true)
        };
        if is_admin() {
            return Ok(());
        }
        service.catch_up().await?;
        let is_admin = self.is_admin(&service.replica.state.read())?;
        if is_admin { Ok(()) } else { Err(self.deny("perform administrative operations")) }
    }

    /// Returns whether the client has all permissions in `state`. Fails if authentication is
    /// enabled and the client is no longer a valid user.
    pub(super) fn is_admin(&self, state: &State) -> Result<bool, AuthError> {
        let access_control = state.access_control();
        if !access_control.is_enforced() {
            return Ok(true);
        }
        match Caller::clone(&self.caller).user_id(state) {
            0 => Err(self.rejection()),
            user => Ok(access_control.permits(user, &Permission::ADMIN)),
        }
    }

    /// The stored name of the user, or `nobody`.
    pub(super) fn name(&self) -> &str {
        self.caller.name()
    }

    /// Writes an audit line about a denied action, and returns the error for the client.
    pub(super) fn deny(&self, action: &str) -> AuthError {
        audit::rejected(self.name(), format_args!("no permission to {action}"));
        AuthError::Denied
    }

    /// Returns the error for a caller that is not a valid user while authentication is enabled.
    fn rejection(&self) -> AuthError {
        match &*self.caller {
            Caller::User { proof: Proof::Certificate { .. }, .. } => AuthError::UnknownUser,
            Caller::User { .. } => AuthError::InvalidToken,
            Caller::Nobody | Caller::Administrator => AuthError::Anonymous,
        }
    }

    /// Checks the claims against this node's state, which may lag.
    fn verify_locally(service: &Service, claims: Claims<'_>) -> Result<Identity, AuthError> {
        // Read the permissions version before the state, so that a change between the two reads
        // makes the identity outdated.
        let permissions_version = permissions_version(service);
        let state = service.replica.state.read();
        let token = claims.token.and_then(Token::parse);
        if let Some(login) = token.and_then(|token| token.verify(&state)) {
            drop(state);
            let renew_at = Some(login.renew(service));
            return Ok(Identity { caller: login.caller.into(), permissions_version, renew_at });
        }
        if claims.token.is_some() && state.access_control().is_enforced() {
            return Err(AuthError::InvalidToken);
        }
        let caller = claims.common_name.map_or(Caller::Nobody, |name| {
            let name = Namespace::Users.to_stored(name).into_owned();
            Caller::User { proof: Proof::Certificate { names: vec![name.clone()] }, name }
        });
        service.check_initial_admin(&caller, &state)?;
        let identity = Identity { caller: caller.into(), permissions_version, renew_at: None };
        identity.is_admin(&state).map(|_| identity)
    }
}

fn permissions_version(service: &Service) -> u64 {
    service.replica.permissions_version.load(Ordering::Acquire)
}
