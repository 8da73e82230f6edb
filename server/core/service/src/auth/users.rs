//! Reads and changes users and roles on behalf of a client.
//!
//! Reads are linearizable. A change is planned on a copy of the access control records, and
//! submitted as an ordinary transaction of the client, so the state machine authorizes it again. If
//! a concurrent change invalidates the plan, the change is planned again.

use std::sync::Arc;

use bytes::Bytes;
use etcd_auth::{Catalog, Change, KeyPermission, Namespace, NewPassword};
use protocol::{Error, ErrorCode, Operation, Origin, Request, Response};
use state::{ItemRef, RELEASE_0_2_LEVEL, RESERVED_KEYS, Record, State, ValueRef};
use support::password::PasswordHash;
use support::random::random;

use super::error::AuthError;
use super::identity::Identity;
use crate::audit;
use crate::authenticator::permissions_changed;
use crate::service::Service;

/// The maximum number of times that a change is planned before the client gets a retryable error.
/// Every failed attempt means that a change on another node or connection succeeded.
const ATTEMPTS_MAX: usize = 100;

/// The authentication mode of a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AuthStatus {
    /// Whether clients must authenticate.
    pub is_enabled: bool,
    /// The number that etcd reports as its auth revision, which counts changes to users and roles;
    /// see [`Catalog::auth_revision`].
    pub auth_revision: u64,
}

/// The cluster's users and roles, as one client may see and change them.
pub struct Users {
    service: Arc<Service>,
    identity: Identity,
}

/// Returns the authentication mode, which every client may read.
pub async fn status(service: &Service) -> Result<AuthStatus, AuthError> {
    service.catch_up().await?;
    let state = service.replica.read_state();
    let auth_revision = state.get(&Record::AuthRevision.to_key()).map(|it| inline_value(&it));
    Ok(AuthStatus {
        is_enabled: state.access_control().is_enforced(),
        auth_revision: Catalog::decode_auth_revision(auth_revision),
    })
}

impl Users {
    /// Creates the view of the client `identity`.
    pub fn new(service: &Arc<Service>, identity: Identity) -> Users {
        Users { service: Arc::clone(service), identity }
    }

    /// Lists all users. Requires an administrator.
    pub async fn list_users(&self) -> Result<Vec<String>, AuthError> {
        Ok(self.read(|_| false).await?.users())
    }

    /// Lists all roles. Requires an administrator.
    pub async fn list_roles(&self) -> Result<Vec<String>, AuthError> {
        Ok(self.read(|_| false).await?.roles())
    }

    /// Lists the roles of a user. Requires an administrator, or that user.
    pub async fn roles_of(&self, user: &str) -> Result<Vec<String>, AuthError> {
        let is_own = Namespace::Users.to_stored(user) == self.identity.name();
        Ok(self.read(|_| is_own).await?.roles_of(user)?)
    }

    /// Lists the permissions of a role. Requires an administrator, or a user with that role.
    pub async fn permissions_of(&self, role: &str) -> Result<Vec<KeyPermission>, AuthError> {
        let stored = Namespace::Roles.to_stored(role);
        let membership = Record::Member { user: self.identity.name(), role: &stored }.to_key();
        Ok(self.read(|state| state.get(&membership).is_some()).await?.permissions_of(role)?)
    }

    /// Hashes a new password on a blocking thread. Requires an administrator.
    pub async fn hash_password(&self, password: &str) -> Result<NewPassword, AuthError> {
        self.identity.require_admin(&self.service).await?;
        let salt = random().map_err(|it| Error::not_done(ErrorCode::Internal, it.to_string()))?;
        let password = password.to_owned();
        let has_scram = self.service.replica.read_state().level() >= RELEASE_0_2_LEVEL;
        let hash = move || {
            let hashed = NewPassword::from(PasswordHash::bcrypt(&password, salt)?);
            Some(if has_scram { hashed.with_scram_verifier(&password) } else { hashed })
        };
        self.service.authenticator.run_hash(hash).await?.ok_or(AuthError::PasswordTooLong)
    }

    /// Applies a change atomically, and writes an audit line. Requires an administrator.
    pub async fn change(&self, change: &Change) -> Result<(), AuthError> {
        self.identity.require_admin(&self.service).await?;
        // Run this node's changes one at a time, because concurrent changes would invalidate each
        // other's plans.
        let _serialized = self.service.user_changes.lock().await;
        for _ in 0..ATTEMPTS_MAX {
            let plan = change.plan(&self.read(|_| false).await?);
            let plan = plan.inspect_err(|error| {
                if *change == Change::Disable {
                    self.identity.audit(format_args!("{change}: {error}"));
                }
            });
            let Some(operations) = plan? else { return Ok(()) };
            if let Some(revision) = self.commit(operations).await? {
                audit::changed(self.identity.source(), self.identity.name(), revision, change);
                return Ok(());
            }
        }
        Err(permissions_changed().into())
    }

    /// Copies the current access control records. Fails unless the client is an administrator, or
    /// `is_own` confirms that the client asks about its own user or role.
    async fn read(&self, is_own: impl FnOnce(&State) -> bool) -> Result<Catalog, AuthError> {
        self.service.catch_up().await?;
        let state = self.service.replica.read_state();
        if !self.identity.is_admin(&state)? && !is_own(&state) {
            drop(state);
            return Err(self.identity.deny("read users and roles"));
        }
        let records = state
            .scan(RESERVED_KEYS, state.access_control().has_tree().then_some(znode::keys::PREFIX))
            .map(|(key, item)| {
                let [key, value] = [&*key.bytes(), inline_value(&item)].map(Bytes::copy_from_slice);
                (key, value, item.mod_revision)
            });
        Ok(Catalog::new(records))
    }

    /// Submits a planned transaction, and returns its revision. Returns `None` if the transaction
    /// had no effect because users or roles have changed since it was planned.
    async fn commit(&self, operations: Vec<Operation>) -> Result<Option<u64>, Error> {
        let mut connection = self.identity.connect(&self.service);
        match connection.call(Request::Transaction { origin: Origin::NONE, operations }).await {
            Ok(Response::Transaction { revision, .. }) => Ok(Some(revision)),
            Ok(other) => unreachable!("{other:?} does not answer a transaction"),
            Err(error) if is_conflict(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Returns whether a concurrent change made a transaction fail. If that change revoked the client's
/// access, the next attempt reports the reason.
fn is_conflict(error: &Error) -> bool {
    let codes =
        [ErrorCode::ConditionFailed, ErrorCode::PermissionDenied, ErrorCode::Unauthenticated];
    codes.contains(&error.code)
}

/// Returns the value of an access control record. All values that this module reads are short
/// enough to be stored in memory.
fn inline_value<'a>(item: &ItemRef<'a>) -> &'a [u8] {
    if let ValueRef::Inline(value) = item.value { value } else { &[] }
}
