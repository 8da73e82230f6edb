//! Checks a command against the access control table at the time when the command is applied.
//!
//! The result depends only on the replicated state, so all replicas reach the same decision.

use mutant::Mutant;

use crate::command::CommandRef;
use crate::entry::DecodedCommand;
use crate::keys::Keys;
use crate::lease::LeaseCommand;
use crate::level::{CREDENTIAL_LEVEL, FIRST_LEVEL, LOG_LEVEL, TREE_LEVEL};
use crate::log_format::LOG_KEYS;
use crate::rbac::{
    ADMINISTRATOR, AccessControl, Denial, Permission, RESERVED_KEYS, Target, UserPermissions, Verb,
};
use crate::session::Sessions;
use crate::store::Store;

/// Authorizes commands as they are applied. It borrows the state's key-value store and sessions.
#[derive(Clone, Copy)]
pub(crate) struct Authorizer<'a> {
    level: u16,
    store: &'a Store,
    sessions: &'a Sessions,
}

impl<'a> Authorizer<'a> {
    pub(crate) fn new(level: u16, store: &'a Store, sessions: &'a Sessions) -> Authorizer<'a> {
        Authorizer { level, store, sessions }
    }

    /// Checks the sender of a command. The sender must be an existing user, have a valid
    /// credential, and be allowed to use the command's session. Returns the denial if a check
    /// fails.
    pub(crate) fn sender_denial(&self, decoded: &DecodedCommand<'_>) -> Option<Denial> {
        let access_control = self.applicable_access_control(decoded)?;
        let DecodedCommand { user, credential, command, origin, .. } = *decoded;
        if !access_control.user_exists(user) {
            return Some(Denial::Everything);
        }
        let is_checked =
            self.level >= CREDENTIAL_LEVEL && !mutant::is(Mutant::CredentialNotChecked);
        if is_checked && !access_control.is_valid(credential) {
            return Some(Denial::Credential);
        }
        let session = if let CommandRef::SessionClose { session } = command {
            session
        } else {
            origin.session
        };
        (session != 0 && !access_control.may_use(user, self.owner_of(session)))
            .then_some(Denial::Session)
    }

    /// Checks that the sender has the permissions that the command needs. For a transaction, also
    /// checks that the sender may use each session and each lease to which it attaches keys.
    /// Returns the denial for the first check that fails.
    pub(crate) fn denial(&self, decoded: &DecodedCommand<'_>) -> Option<Denial> {
        if let Some(denial) = self.protected_keys_denial(decoded) {
            return Some(denial);
        }
        let access_control = self.applicable_access_control(decoded)?;
        let DecodedCommand { user, command, .. } = *decoded;
        let denial = command.first_denial_at(self.level, |it| access_control.permits(user, it));
        if let CommandRef::Lease(LeaseCommand::Revoke { id }) = command {
            return self.lease_denial(access_control, user, id);
        }
        if let CommandRef::Lease(LeaseCommand::Renew { session }) = command {
            return self.lease_denial(access_control, user, self.sessions.leases.get(session)?.id);
        }
        if denial.is_some() || !matches!(command, CommandRef::Transaction { .. }) {
            return denial;
        }
        let is_foreign = |session| !access_control.may_use(user, self.owner_of(session));
        if command.ephemeral_owners().any(is_foreign) {
            return Some(Denial::Session);
        }
        let mut leases = decoded.operations().attached_leases().into_iter();
        leases.find_map(|id| self.lease_denial(access_control, user, id))
    }

    /// Denies ordinary writes to the keys that store the znode tree and the logs. Their two root
    /// keys mark that the tree or a log exists, so those keys are protected at all times.
    #[inline]
    fn protected_keys_denial(&self, decoded: &DecodedCommand<'_>) -> Option<Denial> {
        if self.level < TREE_LEVEL {
            return None;
        }
        let table = self.store.access_control();
        let is_tree = |target: Target<'_>| {
            if table.has_tree() {
                target.reaches_tree()
            } else {
                matches!(target, Target::Key(key) if key == znode::keys::ROOT)
            }
        };
        let is_log = |target: Target<'_>| {
            // The write that creates the first log runs its operations on keys afterwards.
            let is_protected = if table.has_logs() || decoded.operations().is_log_write() {
                target.reaches_logs()
            } else {
                matches!(target, Target::Key(key) if key == LOG_KEYS)
            };
            is_protected && self.level >= LOG_LEVEL
        };
        let command = &decoded.command;
        let is_read = |it: &Permission<'_>| !matches!(it.verb, Verb::Write | Verb::Manage);
        command.first_denial(|it| is_read(it) || !is_tree(it.target) && !is_log(it.target))?;
        let tree = command.first_denial(|it| is_read(it) || !is_tree(it.target));
        Some(tree.map_or(Denial::Logs, |_| Denial::Tree))
    }

    /// Returns whether the command is denied for a reason that only a write of a reserved key can
    /// remove.
    pub(crate) fn lacks_permission(&self, decoded: &DecodedCommand<'_>) -> bool {
        let Some(access_control) = self.applicable_access_control(decoded) else { return false };
        let permits =
            |permission: &Permission<'_>| access_control.permits(decoded.user, permission);
        matches!(self.sender_denial(decoded), Some(Denial::Everything | Denial::Credential))
            || decoded.command.first_denial_at(self.level, permits).is_some()
    }

    /// Checks that `user` may write every key that is attached to the lease with this ID. Returns
    /// `None` also if there is no such lease.
    fn lease_denial(&self, access_control: &AccessControl, user: u64, id: i64) -> Option<Denial> {
        let session = self.sessions.leases.session_of(id)?;
        let keys = &self.store.keys;
        let is_allowed = match access_control.permissions_of(user) {
            Some(permissions) => {
                first_denied_key(keys, session, permissions, Verb::Write).is_none()
            }
            None => keys.count_of_session(session, b"", None) == 0,
        };
        (!is_allowed).then_some(Denial::Keys(Verb::Write))
    }

    /// Returns the access control table that the command must be checked against. Returns `None` if
    /// access control is off, if the cluster is at the initial format version (`FIRST_LEVEL`), or
    /// if the sender is the administrator, the leader itself or an admitted anonymous ZooKeeper
    /// client.
    fn applicable_access_control(&self, decoded: &DecodedCommand<'_>) -> Option<&AccessControl> {
        let (user, command) = (decoded.user, &decoded.command);
        let access_control = self.store.access_control();
        let is_exempt =
            self.level == FIRST_LEVEL || !access_control.is_enforced() || user == ADMINISTRATOR;
        let needs_no_user =
            || command.is_leader_only() || command.to_tree().is_some_and(|it| it.is_anonymous());
        let is_exempt = is_exempt || user == 0 && needs_no_user();
        (!is_exempt).then_some(access_control)
    }

    /// Returns the user who opened a session, or 0 if it was opened without authentication or does
    /// not exist.
    fn owner_of(&self, session: u64) -> u64 {
        self.sessions.view(session).map_or(0, |view| view.user)
    }
}

/// Returns the first key of a session to which a user may not apply `verb`. After a permitted key,
/// the search continues behind the grant that covers it.
pub(crate) fn first_denied_key<'a>(
    keys: &'a Keys,
    session: u64,
    permissions: &UserPermissions,
    verb: Verb,
) -> Option<&'a [u8]> {
    if permissions.permits(&Permission::keys(verb, &[0], Some(RESERVED_KEYS))) {
        return None;
    }
    let mut from = &[][..];
    loop {
        let key = keys.of_session(session, from, None).next()?;
        if !permissions.permits(&Permission::key(verb, key)) {
            return Some(key);
        }
        from = permissions.grant_end(verb, key)?;
    }
}
