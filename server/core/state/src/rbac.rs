//! Role-based access control. Users and roles are stored as reserved keys that sort after all
//! application keys. They are therefore replicated, persisted, versioned and watched like any key,
//! and each change creates a revision.
//!
//! The access control table is rebuilt on first use after a reserved key changes. It depends only
//! on those keys, so it is identical on all replicas.
//!
//! Without users, every client may do everything. Once a user exists, clients may do only what
//! their roles grant. A preparation phase delays enforcement, so that applications can receive
//! their credentials first.

mod credential;
mod permission;
mod range_set;
mod record;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

pub use credential::Credential;
pub use permission::{Denial, Permission, Target, Verb};
use range_set::RangeSet;
pub use record::{
    ADMIN_ROLE, Grant, NAME_BYTES_MAX, RESERVED_KEYS, Record, ResourceKind, Verbs, is_valid_name,
};

use crate::hash::{Domain, ItemHash, low_word};
use crate::log_format::LOG_KEYS;

/// The principal ID of a client with an administrator certificate. No user has this ID.
pub const ADMINISTRATOR: u64 = 1;
/// The name in an administrator certificate.
pub const ADMINISTRATOR_NAME: &str = "admin";

/// The access control table: all users with their permissions and credentials.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub struct AccessControl {
    /// The permissions of each user, by user ID.
    users: BTreeMap<u64, Arc<UserPermissions>>,
    user_ids: BTreeMap<Box<str>, u64>,
    /// Whether enforcement is postponed: users may exist, but access control is not enforced yet.
    is_preparing: bool,
    /// The passwords and tokens that are valid.
    credentials: BTreeSet<Credential>,
    /// Whether any key in the reserved range is a valid access control [`Record`], such as a user
    /// or a role.
    has_records: bool,
    /// Whether the reserved key range contains application keys, meaning keys that are not access
    /// control records.
    has_application_keys: bool,
    /// Whether the znode tree exists. Only its own commands may then change its keys.
    has_tree: bool,
    /// Whether an unfinished restore or import keeps other clients from the data.
    is_restoring: bool,
    log_range: LogRange,
}

/// How the key range from [`LOG_KEYS`] to the reserved keys is used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum LogRange {
    #[default]
    Empty,
    /// Only the operations on logs may change these keys.
    Logs,
    /// They are ordinary keys, and no log can be created.
    ApplicationKeys,
}

/// The combined permissions of all roles of one user.
#[derive(Clone, Debug, Default)]
pub struct UserPermissions {
    /// The user's name.
    name: Box<str>,
    is_admin: bool,
    /// The backup permission: read access to everything, including the reserved keys that store
    /// users and roles.
    reads_all: bool,
    tails: bool,
    reads: RangeSet,
    writes: RangeSet,
    watches: RangeSet,
    manages: RangeSet,
    reads_locks: RangeSet,
    writes_locks: RangeSet,
}

impl AccessControl {
    /// Builds the table from the reserved keys that store users and roles, each with its
    /// `create_revision`.
    pub fn of<'a>(keys: impl Iterator<Item = (&'a [u8], u64)>) -> AccessControl {
        let mut rights = AccessControl::default();
        let mut grants: BTreeMap<&str, Vec<Grant<'a>>> = BTreeMap::new();
        let mut memberships = Vec::new();
        for (key, create_revision) in keys {
            let record = Record::of(key);
            rights.has_records |= record.is_some();
            rights.has_application_keys |= record.is_none();
            match record {
                Some(Record::User(name)) => {
                    let user_id = derive_user_id(name, create_revision);
                    rights.user_ids.insert(name.into(), user_id);
                    let permissions =
                        UserPermissions { name: name.into(), ..UserPermissions::default() };
                    rights.users.insert(user_id, Arc::new(permissions));
                }
                Some(Record::Member { user, role }) => memberships.push((user, role)),
                Some(Record::Grant { role, grant }) => grants.entry(role).or_default().push(grant),
                Some(Record::Preparation) => rights.is_preparing = true,
                Some(
                    Record::Role(_)
                    | Record::Scram { .. }
                    | Record::Token { .. }
                    | Record::AuthRevision
                    | Record::Import
                    | Record::Quota { .. }
                    | Record::TokenEpoch,
                )
                | None => {}
            }
        }
        for (user, role) in memberships {
            let user_id = rights.user_ids.get(user);
            let Some(permissions) = user_id.and_then(|user_id| rights.users.get_mut(user_id))
            else {
                continue;
            };
            let permissions = Arc::make_mut(permissions);
            permissions.is_admin |= role == ADMIN_ROLE;
            // Ignore the preparation key, which postpones enforcement, once a user has the admin
            // role. A leftover key must not disable access control.
            rights.is_preparing &= role != ADMIN_ROLE;
            grants.get(role).into_iter().flatten().for_each(|grant| permissions.add(grant));
        }
        rights.users.values_mut().for_each(|permissions| Arc::make_mut(permissions).normalize());
        rights
    }

    /// Adds the passwords and tokens that the reserved keys define. `keys` yields each key with its
    /// `mod_revision`.
    #[must_use]
    pub fn with_credentials<'a>(
        mut self,
        keys: impl Iterator<Item = (&'a [u8], u64)>,
    ) -> AccessControl {
        self.credentials
            .extend(keys.filter_map(|(key, revision)| Credential::of_key(key, revision)));
        self
    }

    pub(crate) fn with_tree(self, has_tree: bool) -> AccessControl {
        AccessControl { has_tree, ..self }
    }

    /// Adapts the table to the use of the key range of logs. Permissions apply to the names of
    /// logs, so reading or watching the keys that store them requires that permission for all keys.
    pub(crate) fn with_log_range(mut self, log_range: LogRange) -> AccessControl {
        for permissions in self.users.values_mut().filter(|_| log_range == LogRange::Logs) {
            let UserPermissions { reads, watches, .. } = Arc::make_mut(permissions);
            for ranges in [reads, watches] {
                if !ranges.contains_range(&[0], Some(RESERVED_KEYS)) {
                    ranges.truncate(LOG_KEYS);
                }
            }
        }
        AccessControl { log_range, ..self }
    }

    /// Returns whether a log exists.
    pub fn has_logs(&self) -> bool {
        self.log_range == LogRange::Logs
    }

    /// Returns whether a range of application keys must end before [`LOG_KEYS`].
    pub fn hides_logs(&self) -> bool {
        self.has_logs() || self.log_range == LogRange::Empty && self.hides_reserved_keys()
    }

    pub(crate) fn with_restoring(self, is_restoring: bool) -> AccessControl {
        AccessControl { is_restoring, ..self }
    }

    /// See [`State::is_restoring`](crate::State::is_restoring).
    pub fn is_restoring(&self) -> bool {
        self.is_restoring
    }

    /// Returns whether the znode tree exists. A range that starts below its keys must then exclude
    /// them.
    pub fn has_tree(&self) -> bool {
        self.has_tree
    }

    /// Returns whether a command that carries this credential may still be applied.
    pub fn is_valid(&self, credential: Credential) -> bool {
        credential == Credential::CERTIFICATE || self.credentials.contains(&credential)
    }

    /// Returns true if range requests must exclude the reserved keys, which store users and roles.
    /// This applies to ranges that start below the reserved keys.
    ///
    /// Release 0.1.0 reserved no keys. If an application has stored keys in that range, range
    /// requests keep including them until the first user or role is created.
    pub fn hides_reserved_keys(&self) -> bool {
        self.has_records || !self.has_application_keys
    }

    /// Returns whether access control is enforced, so that clients must authenticate.
    pub fn is_enforced(&self) -> bool {
        !self.users.is_empty() && !self.is_preparing
    }

    /// Returns true if access control is enforced, given the reserved keys that store users and
    /// roles. Equivalent to [`AccessControl::is_enforced`], but does not build the table.
    pub(crate) fn is_enforced_by<I>(keys: impl Fn() -> I) -> bool
    where
        I: Iterator<Item: Deref<Target = [u8]>>,
    {
        let has = |is_it: &dyn Fn(Record<'_>) -> bool| {
            keys().any(|key| Record::of(&key).is_some_and(is_it))
        };
        let is_admin = |record: Record<'_>| {
            matches!(record, Record::Member { user, role: ADMIN_ROLE }
                if has(&|other| matches!(other, Record::User(name) if name == user)))
        };
        has(&|record| matches!(record, Record::User(_)))
            && (!has(&|record| matches!(record, Record::Preparation)) || has(&is_admin))
    }

    /// Returns the ID of the user with this name.
    pub fn user_id(&self, name: &str) -> Option<u64> {
        self.user_ids.get(name).copied()
    }

    /// Returns the name of the user with this ID, if the user still exists.
    pub fn user_name(&self, user: u64) -> Option<&str> {
        if user == ADMINISTRATOR {
            return Some(ADMINISTRATOR_NAME);
        }
        self.users.get(&user).map(|permissions| &*permissions.name)
    }

    /// Returns whether the ID belongs to an existing user or to the administrator.
    pub fn user_exists(&self, user: u64) -> bool {
        user == ADMINISTRATOR || self.users.contains_key(&user)
    }

    /// Returns whether `user` may use a session that `owner` opened. Every user may use a session
    /// that was opened without authentication, and administrators may use all sessions.
    pub fn may_use(&self, user: u64, owner: u64) -> bool {
        owner == 0 || owner == user || self.permits(user, &Permission::ADMIN)
    }

    /// Returns whether a user has a permission. Only administrators may modify the reserved keys
    /// that store users and roles.
    pub fn permits(&self, user: u64, permission: &Permission<'_>) -> bool {
        if user == ADMINISTRATOR {
            return true;
        }
        self.users.get(&user).is_some_and(|permissions| permissions.permits(permission))
    }

    /// Returns the permissions of one user, for callers that check them repeatedly.
    pub fn permissions_of(&self, user: u64) -> Option<&Arc<UserPermissions>> {
        self.users.get(&user)
    }
}

impl UserPermissions {
    fn add(&mut self, Grant { verbs, over, start, end }: &Grant<'_>) {
        // The cluster-wide permissions (tail, backup and admin) take effect only in a grant that
        // covers all keys.
        if *over == ResourceKind::Keys && start.is_empty() && end.is_none() {
            self.tails |= verbs.has(Verb::Tail);
            self.reads_all |= verbs.has(Verb::Backup);
            self.is_admin |= verbs.has(Verb::Admin);
        }
        // Clamp key ranges below the reserved keys, so that an unbounded grant does not expose
        // password hashes.
        let end = match end {
            Some(end) if *over == ResourceKind::Locks || *end < RESERVED_KEYS => Some(*end),
            None if *over == ResourceKind::Locks => None,
            _ => Some(RESERVED_KEYS),
        };
        let grant = |verb, ranges: &mut RangeSet| {
            if verbs.has(verb) {
                ranges.add(start, end);
            }
        };
        match over {
            ResourceKind::Keys => {
                grant(Verb::Read, &mut self.reads);
                grant(Verb::Write, &mut self.writes);
                grant(Verb::Watch, &mut self.watches);
                grant(Verb::Manage, &mut self.manages);
            }
            ResourceKind::Locks => {
                grant(Verb::Read, &mut self.reads_locks);
                grant(Verb::Write, &mut self.writes_locks);
            }
        }
    }

    fn normalize(&mut self) {
        let all = [
            &mut self.reads,
            &mut self.writes,
            &mut self.watches,
            &mut self.manages,
            &mut self.reads_locks,
            &mut self.writes_locks,
        ];
        all.into_iter().for_each(RangeSet::normalize);
    }

    /// Returns the exclusive end of the granted range that permits `verb` on `key`, or `None` if no
    /// bounded range does.
    pub(crate) fn grant_end(&self, verb: Verb, key: &[u8]) -> Option<&[u8]> {
        match verb {
            Verb::Read => self.reads.end_of(key),
            Verb::Write => self.writes.end_of(key),
            Verb::Watch => self.watches.end_of(key),
            Verb::Manage => self.manages.end_of(key),
            Verb::Tail | Verb::Backup | Verb::Admin => None,
        }
    }

    /// Iterates over the start and the end of each range of keys on which a grant allows `write`.
    pub fn write_ranges(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.writes.iter()
    }

    /// Returns whether the user has this permission.
    #[inline]
    pub fn permits(&self, Permission { verb, target }: &Permission<'_>) -> bool {
        let (keys, locks) = match verb {
            _ if self.is_admin => return true,
            Verb::Read if self.reads_all => return true,
            Verb::Watch if self.reads_all && target.starts_from(RESERVED_KEYS) => return true,
            Verb::Read => (&self.reads, &self.reads_locks),
            Verb::Write => (&self.writes, &self.writes_locks),
            Verb::Watch => (&self.watches, &RangeSet::NONE),
            Verb::Manage => (&self.manages, &RangeSet::NONE),
            Verb::Tail => return self.tails,
            Verb::Backup => return self.reads_all,
            Verb::Admin => return false,
        };
        match *target {
            Target::Nothing => true,
            Target::Key(key) => keys.contains(key),
            Target::Keys(start, end) => keys.contains_range(start, end),
            Target::Lock(name) => locks.contains(name),
            Target::Locks(start, end) => locks.contains_range(start, end),
        }
    }
}

/// Derives a user ID from the name and the creation revision. A re-created user thus gets a new ID,
/// and users created in one revision get different IDs.
fn derive_user_id(name: &str, create_revision: u64) -> u64 {
    let hash = ItemHash::new(Domain::User).words([create_revision]).bytes(name.as_bytes());
    low_word(hash.finish()).max(ADMINISTRATOR + 1)
}

#[cfg(test)]
mod manage_tests;
#[cfg(test)]
mod tests;
