//! What the client of a connection may do, by the newest rights.
//!
//! A write is looked at here, so that what is not allowed costs nothing, and again when it is applied: then the rights of that
//! moment count. A read is looked at when it is answered, so a watch ends with the right to it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use protocol::{Condition, Error, ErrorCode, KeyRange, Operation};
use state::{
    ADMINISTRATOR, AccessControl, CommandRef, Credential, Denial, Permission, State, Target,
    UserPermissions, Verb,
};

use crate::audit;
use crate::authenticator::{Caller, not_known_yet, permissions_changed};
use crate::native::Shared;
use crate::queries::Query;

/// The rights of one client.
#[derive(Debug)]
pub struct Authorizer {
    caller: Caller,
    rights: Arc<AccessControl>,
    /// Whether everybody may do everything, by those.
    is_open: bool,
    /// What its user may do, by those.
    granted: Option<Arc<UserPermissions>>,
    /// The change of rights that they were taken at.
    seen: Option<u64>,
    /// Its number; 0 if it is nobody.
    user: u64,
    credential: Credential,
    /// Whether this node leads, as far as it knows. Any other may not have heard yet of a right that was given.
    leads: bool,
    /// Whether the node has not applied yet what its log held at its start: users may be missing.
    is_behind: bool,
}

/// Of a client that nobody has asked who it is.
impl Default for Authorizer {
    fn default() -> Authorizer {
        Authorizer::new(Caller::Nobody)
    }
}

impl Authorizer {
    pub(crate) fn new(caller: Caller) -> Authorizer {
        Authorizer {
            credential: caller.credential(),
            caller,
            rights: Arc::default(),
            is_open: true,
            granted: None,
            seen: None,
            user: 0,
            leads: true,
            is_behind: false,
        }
    }

    /// Takes the newest rights, if others have come.
    #[inline]
    pub(crate) fn refresh(&mut self, shared: &Shared) {
        let newest = Some(shared.rights_changes.load(Ordering::Acquire));
        if self.seen != newest || self.is_behind {
            self.seen = newest;
            let state = shared.state.read();
            self.is_behind = !shared.knows_users(&state);
            self.refresh_from(&state);
        }
    }

    /// Looks who leads, before a command is checked.
    pub(crate) fn note_leader(&mut self, shared: &Shared) {
        self.leads = self.is_open() || shared.clients.is_led_by(shared.node);
    }

    /// The same from a state at hand.
    pub(crate) fn refresh_from(&mut self, state: &State) {
        let newest = state.access_control();
        if !Arc::ptr_eq(newest, &self.rights) {
            self.rights = Arc::clone(newest);
            self.is_open = !newest.is_enforced();
            self.user = self.caller.number(state);
            self.granted = newest.permissions_of(self.user).cloned();
        }
    }

    /// Whether everybody may do everything.
    pub fn is_open(&self) -> bool {
        self.is_open
    }

    /// Whose rights its commands need; 0 if none are asked for.
    pub(crate) fn user(&self) -> u64 {
        if self.is_open() { 0 } else { self.user }
    }

    /// The credential that its commands carry.
    pub(crate) fn credential(&self) -> Credential {
        self.credential
    }

    /// See [`AccessControl::hides_reserved_keys`].
    #[inline]
    pub fn hides_reserved_keys(&self) -> bool {
        self.rights.hides_reserved_keys()
    }

    /// Identifies the permissions in use. The value changes whenever they may have changed.
    pub(crate) fn generation(&self) -> Option<u64> {
        self.seen
    }

    /// The error for a command that the state machine rejected.
    ///
    /// Requires: the guard was refreshed after the command was applied.
    #[cold]
    pub(crate) fn explain(&self, refused: Denial) -> Error {
        match (refused, self.check_user()) {
            // The command was signed before authentication was enabled, or before the feature
            // level rose. A retry is signed in full.
            (Denial::Everything | Denial::Credential, Ok(())) => permissions_changed(),
            (Denial::Credential, Err(error)) => {
                audit::refused(self.caller.name(), format_args!("no permission to {refused}"));
                error
            }
            _ => self.refusal(refused),
        }
    }

    /// Whether it has logged in, if that is asked for.
    #[inline]
    pub(crate) fn check_user(&self) -> Result<(), Error> {
        if self.is_open() || self.user != 0 { Ok(()) } else { Err(self.not_logged_in()) }
    }

    #[cold]
    fn not_logged_in(&self) -> Error {
        let message = match &self.caller {
            Caller::User { name, .. } => format!(
                "the login of {name} is no longer valid: the user, password or token has changed; \
                 log in again"
            ),
            Caller::Nobody | Caller::Administrator => {
                "authentication required: log in as a user, or present a user's client certificate"
                    .to_owned()
            }
        };
        Error::not_done(ErrorCode::Unauthenticated, message)
    }

    /// Whether it may do this.
    #[inline]
    pub fn check(&self, demand: &Permission<'_>) -> Result<(), Error> {
        self.check_user()?;
        if self.permits(demand) { Ok(()) } else { Err(self.refusal(Denial::of(demand))) }
    }

    /// Whether it may send this command. Where another node leads, that one says so.
    pub fn check_command(&self, command: &CommandRef<'_>) -> Result<(), Error> {
        self.check_user()?;
        // Nobody is nobody, whatever users there are.
        if self.is_behind && self.caller != Caller::Nobody {
            return Err(not_known_yet());
        }
        if self.is_open() || !self.leads {
            return Ok(());
        }
        let refused = command.first_denial(|demand| self.permits(demand));
        refused.map_or(Ok(()), |refused| Err(self.refusal(refused)))
    }

    /// Whether it may do what only administrators do, and what is not looked at again when it is applied.
    pub fn check_admin(&self) -> Result<(), Error> {
        if self.is_behind { Err(not_known_yet()) } else { self.check(&Permission::ADMIN) }
    }

    /// Whether it may keep a session alive that has this owner.
    pub(crate) fn check_session(&self, owner: u64) -> Result<(), Error> {
        self.check_user()?;
        let is_own = self.is_open() || self.rights.may_use(self.user, owner);
        if is_own { Ok(()) } else { Err(self.refusal(Denial::Session)) }
    }

    /// Whether it may watch these keys. Unlike the checks, this writes no audit line.
    pub(crate) fn may_watch(&self, range: &KeyRange) -> bool {
        self.permits(&Permission::keys(Verb::Watch, &range.start, range.end.as_deref()))
    }

    /// Whether it may know this.
    pub(crate) fn check_query(&self, query: &Query) -> Result<(), Error> {
        let keys = |verb, range: &KeyRange| {
            self.check(&Permission::keys(verb, &range.start, range.end.as_deref()))
        };
        match query {
            _ if self.is_open() => Ok(()),
            Query::Get { key, .. } | Query::History { key, .. } => {
                self.check(&Permission::key(Verb::Read, key))
            }
            Query::Scan(scan) => keys(Verb::Read, &scan.range),
            Query::Count(count) => keys(Verb::Read, &count.range),
            Query::Watch(watch) => keys(Verb::Watch, &watch.range),
            Query::Transaction(record) => self.check_reads(&record.operations),
            Query::Readers => self.check(&Permission { verb: Verb::Tail, target: Target::Nothing }),
            Query::Lock { name } => self.check(&Permission::lock(Verb::Read, name)),
            Query::Locks { range, .. } => {
                let target = Target::Locks(&range.start, range.end.as_deref());
                self.check(&Permission { verb: Verb::Read, target })
            }
        }
    }

    /// Whether it may read what a transaction reads, in whichever branch.
    pub fn check_reads(&self, operations: &[Operation]) -> Result<(), Error> {
        operations.iter().try_for_each(|operation| match operation {
            Operation::If { then, otherwise, .. } => {
                self.check_reads(then).and_then(|()| self.check_reads(otherwise))
            }
            Operation::Read(scan) => {
                let KeyRange { start, end } = &scan.range;
                self.check(&Permission::keys(Verb::Read, start, end.as_deref()))
            }
            // These are in the command.
            Operation::Require(
                Condition::Value { .. }
                | Condition::Values { .. }
                | Condition::Number { .. }
                | Condition::Holds { .. },
            )
            | Operation::Put { .. }
            | Operation::Delete(_)
            | Operation::Add { .. }
            | Operation::PutSequential { .. }
            | Operation::Advance { .. } => Ok(()),
        })
    }

    #[inline]
    fn permits(&self, demand: &Permission<'_>) -> bool {
        let may = |granted: &Arc<UserPermissions>| granted.permits(demand);
        self.is_open || self.user == ADMINISTRATOR || self.granted.as_ref().is_some_and(may)
    }

    /// Says what its user has no right to, here and in the log.
    #[cold]
    pub(crate) fn refusal(&self, refused: Denial) -> Error {
        let name = self.caller.name();
        audit::refused(name, format_args!("no permission to {refused}"));
        let message = format!("permission denied: user {name} may not {refused}");
        Error::not_done(ErrorCode::PermissionDenied, message)
    }
}

#[cfg(test)]
mod tests;
