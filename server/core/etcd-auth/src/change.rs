//! Turns a change to users and roles into a transaction on the access control records.
//!
//! A transaction requires that the records on which the change was decided are unchanged, and fails
//! otherwise. Every transaction depends on the auth revision, so the changes of etcd clients are
//! serialized. The other conditions guard against concurrent native commands.
//!
//! Invariants:
//! - Only [`Change::Enable`] and [`Change::Disable`] switch authentication on or off.
//! - While authentication is enabled, an administrator remains, and no native administrator is
//!   removed or given a password that matches nothing. A native administrator is an
//!   administrator through any role other than `root`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use protocol::{Condition, KeyRange, Operation, Property, Relation};
use state::{ADMIN_ROLE, Grant, Record, Verb, Verbs, is_valid_name};
use support::password::{PasswordHash, scram_verifier};

use crate::catalog::{Catalog, encode_number};
use crate::error::AccessError;
use crate::names::{Namespace, ROOT};
use crate::permission::{KeyAccess, KeyPermission, admin_grant_key};

/// The value of a user record whose password matches nothing, but can be changed.
const LOCKED: &[u8] = b"!";

/// A change to users, roles or the authentication mode.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// Enables authentication.
    Enable,
    /// Disables authentication, and invalidates all login tokens.
    Disable,
    /// Adds a user without roles.
    AddUser {
        /// The user's name.
        user: String,
        /// The password; `None` for a user who authenticates only by certificate.
        password: Option<NewPassword>,
    },
    /// Deletes a user with its role assignments and tokens.
    DeleteUser {
        /// The user's name.
        user: String,
    },
    /// Replaces a user's password. A user who was created without a password does not get a
    /// password.
    ChangePassword {
        /// The user's name.
        user: String,
        /// The new password.
        password: NewPassword,
    },
    /// Assigns a role to a user.
    GrantRole {
        /// The user's name.
        user: String,
        /// The role's name.
        role: String,
    },
    /// Revokes a role from a user.
    RevokeRole {
        /// The user's name.
        user: String,
        /// The role's name.
        role: String,
    },
    /// Adds a role without permissions.
    AddRole {
        /// The role's name.
        role: String,
    },
    /// Deletes a role, and revokes the role from all users.
    DeleteRole {
        /// The role's name.
        role: String,
    },
    /// Grants a permission, which replaces the role's permission on the same range.
    GrantPermission {
        /// The role's name.
        role: String,
        /// The permission.
        permission: KeyPermission,
    },
    /// Revokes the permission that has exactly this key and range end.
    RevokePermission {
        /// The role's name.
        role: String,
        /// See [`KeyPermission::key`].
        key: Bytes,
        /// See [`KeyPermission::range_end`].
        range_end: Bytes,
    },
}

/// A hashed password that can be stored for a user.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewPassword {
    pub(crate) hash: Bytes,
    scram_verifier: Option<Vec<u8>>,
}

/// The records that a change has read and written so far. All names are stored names.
struct Edit<'a> {
    catalog: &'a Catalog,
    is_enabled: bool,
    reads: BTreeSet<Bytes>,
    /// The new value of each written key; `None` deletes the key.
    writes: BTreeMap<Bytes, Option<Bytes>>,
    /// Whether the change is valid only while the cluster has no users.
    needs_no_users: bool,
}

impl NewPassword {
    /// Accepts a bcrypt hash in its text form. An empty hash matches no password.
    pub fn from_bcrypt(hash: &[u8]) -> Result<NewPassword, AccessError> {
        if hash.is_empty() {
            return Ok(NewPassword { hash: Bytes::from_static(LOCKED), scram_verifier: None });
        }
        let hash = PasswordHash::from_bytes(hash).filter(PasswordHash::is_bcrypt);
        hash.map(NewPassword::from).ok_or(AccessError::HashInvalid)
    }

    /// Adds the SCRAM verifier of `password`, from which the hash was made. This is as slow as
    /// hashing, and the result requires feature level 13.
    #[must_use]
    pub fn with_scram_verifier(self, password: &str) -> NewPassword {
        NewPassword { scram_verifier: Some(scram_verifier(password, &self.hash)), ..self }
    }
}

impl From<PasswordHash> for NewPassword {
    fn from(hash: PasswordHash) -> NewPassword {
        NewPassword { hash: hash.to_bytes().into(), scram_verifier: None }
    }
}

impl Change {
    /// Returns the transaction that applies this change to `catalog`, or `None` if the change is
    /// already in effect.
    pub fn plan(&self, catalog: &Catalog) -> Result<Option<Vec<Operation>>, AccessError> {
        let (users, roles) = (Namespace::Users, Namespace::Roles);
        let mut edit = Edit::new(catalog);
        match self {
            Change::Enable => edit.enable(),
            Change::Disable => edit.disable(),
            Change::AddUser { user, .. } if user.is_empty() => Err(AccessError::UserNameEmpty),
            Change::AddUser { user, password } => {
                edit.add_user(&users.to_stored(user), password.as_ref())
            }
            Change::DeleteUser { user } => edit.delete_user(&users.to_stored(user)),
            Change::ChangePassword { user, password } => {
                edit.change_password(&users.to_stored(user), password)
            }
            Change::GrantRole { user, role } => {
                edit.grant_role(&users.to_stored(user), &roles.to_stored(role))
            }
            Change::RevokeRole { user, role } => {
                edit.revoke_role(&users.to_stored(user), &roles.to_stored(role))
            }
            Change::AddRole { role } if role.is_empty() => Err(AccessError::RoleNameEmpty),
            Change::AddRole { role } => edit.add_role(&roles.to_stored(role)),
            Change::DeleteRole { role } => edit.delete_role(&roles.to_stored(role)),
            Change::GrantPermission { role, permission } => {
                edit.grant_permission(&roles.to_stored(role), permission)
            }
            Change::RevokePermission { role, key, range_end } => {
                edit.revoke_permission(&roles.to_stored(role), key, range_end)
            }
        }?;
        if edit.writes.is_empty() {
            return Ok(None);
        }
        edit.keep_administrators()?;
        // As in etcd, every change except enabling authentication increments the auth revision.
        if *self != Change::Enable {
            let next = catalog.auth_revision().saturating_add(1);
            edit.put(Record::AuthRevision.to_key(), encode_number(next));
        }
        Ok(Some(edit.into_transaction()))
    }
}

/// Describes the change for the audit log, without any password hash.
impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Change::Enable => write!(f, "enable authentication"),
            Change::Disable => write!(f, "disable authentication"),
            Change::AddUser { user, .. } => write!(f, "add user {user:?}"),
            Change::DeleteUser { user } => write!(f, "delete user {user:?}"),
            Change::ChangePassword { user, .. } => write!(f, "change the password of {user:?}"),
            Change::GrantRole { user, role } => write!(f, "grant role {role:?} to {user:?}"),
            Change::RevokeRole { user, role } => write!(f, "revoke role {role:?} from {user:?}"),
            Change::AddRole { role } => write!(f, "add role {role:?}"),
            Change::DeleteRole { role } => write!(f, "delete role {role:?}"),
            Change::GrantPermission { role, permission } => {
                let KeyPermission { access, key, range_end } = permission;
                write!(f, "grant {access:?} on {key:?}..{range_end:?} to role {role:?}")
            }
            Change::RevokePermission { role, key, range_end } => {
                write!(f, "revoke {key:?}..{range_end:?} from role {role:?}")
            }
        }
    }
}

impl<'a> Edit<'a> {
    fn new(catalog: &'a Catalog) -> Edit<'a> {
        let reads = [Record::AuthRevision, Record::Preparation].map(|it| it.to_key().into());
        Edit {
            catalog,
            is_enabled: catalog.is_enabled(),
            reads: reads.into(),
            writes: BTreeMap::new(),
            needs_no_users: false,
        }
    }

    fn enable(&mut self) -> Result<(), AccessError> {
        if self.is_enabled {
            return Ok(());
        }
        self.read(Record::User(ROOT)).ok_or(AccessError::RootUserMissing)?;
        self.read(Record::Member { user: ROOT, role: ROOT }).ok_or(AccessError::RootRoleMissing)?;
        let grant = self.catalog.admin_grant_of(ROOT).ok_or(AccessError::RootRoleMissing)?;
        self.reads.insert(Bytes::copy_from_slice(grant));
        self.delete(&Record::Preparation.to_key());
        Ok(())
    }

    fn disable(&mut self) -> Result<(), AccessError> {
        if !self.is_enabled {
            return Ok(());
        }
        if !native_administrators(self.catalog).is_empty() {
            return Err(AccessError::NativeAdministrator);
        }
        self.put(Record::Preparation.to_key(), Bytes::new());
        self.put(Record::TokenEpoch.to_key(), Bytes::new());
        Ok(())
    }

    fn add_user(&mut self, user: &str, password: Option<&NewPassword>) -> Result<(), AccessError> {
        check_length(user)?;
        if self.read(Record::User(user)).is_some() {
            return Err(AccessError::UserExists);
        }
        if !self.is_enabled && self.read(Record::Preparation).is_none() {
            // Write the preparation record, because otherwise adding the first user would enable
            // authentication.
            self.needs_no_users = true;
            self.put(Record::Preparation.to_key(), Bytes::new());
        }
        // Delete leftover records, so that the new user inherits no role assignment or token that
        // was created while an earlier user of this name was being deleted.
        self.delete_records_of_user(user);
        self.put_user(user, password);
        Ok(())
    }

    fn delete_user(&mut self, user: &str) -> Result<(), AccessError> {
        self.protect_root(user == ROOT)?;
        self.read(Record::User(user)).ok_or(AccessError::UserNotFound)?;
        self.read(Record::Member { user, role: ADMIN_ROLE });
        self.delete_records_of_user(user);
        Ok(())
    }

    fn change_password(&mut self, user: &str, password: &NewPassword) -> Result<(), AccessError> {
        let old = self.read(Record::User(user)).ok_or(AccessError::UserNotFound)?;
        let locks_out = self.is_enabled && !old.is_empty() && password.hash == LOCKED;
        if locks_out && native_administrators(self.catalog).contains(user) {
            return Err(AccessError::NativeAdministrator);
        }
        self.delete_matching(|it| matches!(it, Record::Scram { user: name, .. } if name == user));
        self.put_user(user, (!old.is_empty()).then_some(password));
        Ok(())
    }

    fn put_user(&mut self, user: &str, password: Option<&NewPassword>) {
        self.put(Record::User(user).to_key(), password.map_or_default(|it| it.hash.clone()));
        if let Some(verifier) = password.and_then(|it| it.scram_verifier.as_ref()) {
            Record::scram_parts(user, verifier).for_each(|(key, part)| self.put(key, part.into()));
        }
    }

    fn grant_role(&mut self, user: &str, role: &str) -> Result<(), AccessError> {
        self.read(Record::User(user)).ok_or(AccessError::UserNotFound)?;
        if role == ROOT {
            // Define the role `root` here, because a client may assign `root` without adding the
            // role first.
            self.define_root();
        } else {
            self.require_role(role)?;
        }
        if self.read(Record::Member { user, role }).is_none() {
            self.put(Record::Member { user, role }.to_key(), Bytes::new());
        }
        Ok(())
    }

    fn revoke_role(&mut self, user: &str, role: &str) -> Result<(), AccessError> {
        self.protect_root(user == ROOT && role == ROOT)?;
        self.read(Record::User(user)).ok_or(AccessError::UserNotFound)?;
        self.read(Record::Member { user, role }).ok_or(AccessError::RoleNotGranted)?;
        self.delete(&Record::Member { user, role }.to_key());
        Ok(())
    }

    fn add_role(&mut self, role: &str) -> Result<(), AccessError> {
        check_length(role)?;
        if role == ADMIN_ROLE || self.read(Record::Role(role)).is_some() {
            return Err(AccessError::RoleExists);
        }
        if role == ROOT {
            self.define_root();
        }
        self.put(Record::Role(role).to_key(), Bytes::new());
        Ok(())
    }

    fn delete_role(&mut self, role: &str) -> Result<(), AccessError> {
        self.protect_root(role == ROOT)?;
        self.require_role(role)?;
        self.delete_matching(|record| {
            matches!(record, Record::Role(name) | Record::Member { role: name, .. }
                | Record::Grant { role: name, .. } if name == role)
        });
        Ok(())
    }

    fn grant_permission(&mut self, role: &str, new: &KeyPermission) -> Result<(), AccessError> {
        new.validate()?;
        self.require_role(role)?;
        let key = new.to_key(role)?;
        let replaced = self.remove_permission(role, &new.key, &new.range_end);
        self.put(key, encode_number(replaced.unwrap_or(self.catalog.auth_revision())));
        Ok(())
    }

    fn revoke_permission(&mut self, role: &str, key: &[u8], end: &[u8]) -> Result<(), AccessError> {
        self.require_role(role)?;
        self.remove_permission(role, key, end).map(drop).ok_or(AccessError::PermissionNotGranted)
    }

    /// Removes a role's access to one key range, and returns the position of that permission.
    /// Verbs that etcd lacks, and that a native command granted in the same record, remain.
    fn remove_permission(&mut self, role: &str, key: &[u8], range_end: &[u8]) -> Option<u64> {
        let mut position = None;
        for stored in self.catalog.grants_of(role) {
            let permission = KeyPermission::from_grant(&stored.grant);
            if !permission.is_some_and(|it| it.has_range(key, range_end)) {
                continue;
            }
            position.get_or_insert(stored.position);
            self.reads.insert(Bytes::copy_from_slice(stored.key));
            self.delete(stored.key);
            let is_native = |verb: &Verb| !KeyAccess::ReadWrite.verbs().contains(verb);
            let verbs = Verbs::of(stored.grant.verbs.iter().filter(is_native));
            if verbs != Verbs::default() {
                let grant = Grant { verbs, ..stored.grant };
                self.put(Record::Grant { role, grant }.to_key(), Bytes::new());
            }
        }
        position
    }

    /// Gives the role `root` all permissions. If a native command has already defined a role named
    /// `root`, that role is left unchanged, so that its members do not become administrators.
    fn define_root(&mut self) {
        if self.read(Record::Role(ROOT)).is_none() && !self.catalog.is_admin_role(ROOT) {
            self.put(admin_grant_key(ROOT), Bytes::new());
        }
    }

    /// Fails unless `role` exists and etcd clients may use it.
    fn require_role(&mut self, role: &str) -> Result<(), AccessError> {
        if role == ADMIN_ROLE {
            return Err(AccessError::NativeAdministrator);
        }
        self.read(Record::Role(role)).map(drop).ok_or(AccessError::RoleNotFound)
    }

    fn protect_root(&self, removes_root: bool) -> Result<(), AccessError> {
        if self.is_enabled && removes_root { Err(AccessError::AdministratorNeeded) } else { Ok(()) }
    }

    /// Fails if the writes remove a native administrator or the last administrator. Otherwise makes
    /// the transaction depend on the records of one remaining administrator, so that the
    /// transaction fails if a concurrent native command removes that administrator.
    fn keep_administrators(&mut self) -> Result<(), AccessError> {
        if !self.is_enabled {
            return Ok(());
        }
        let mut after = self.catalog.clone();
        for (key, value) in &self.writes {
            after.write(key.clone(), value.clone(), 0);
        }
        if !native_administrators(self.catalog).is_subset(&native_administrators(&after)) {
            return Err(AccessError::NativeAdministrator);
        }
        let (user, role) = after.administrators().pop().ok_or(AccessError::AdministratorNeeded)?;
        self.read(Record::User(user));
        self.read(Record::Member { user, role });
        self.reads.extend(after.admin_grant_of(role).map(Bytes::copy_from_slice));
        Ok(())
    }

    fn delete_records_of_user(&mut self, user: &str) {
        self.delete_matching(|record| {
            matches!(record, Record::User(name) | Record::Member { user: name, .. }
                | Record::Scram { user: name, .. } | Record::Token { user: name, .. } if name == user)
        });
    }

    fn delete_matching(&mut self, is_deleted: impl Fn(Record<'_>) -> bool) {
        for (key, _) in self.catalog.records().filter(|(_, record)| is_deleted(*record)) {
            self.delete(key);
        }
    }

    /// Returns the value of a record, and makes the transaction depend on it.
    fn read(&mut self, record: Record<'_>) -> Option<&'a [u8]> {
        self.reads.insert(record.to_key().into());
        self.catalog.value(record)
    }

    fn put(&mut self, key: Vec<u8>, value: Bytes) {
        self.writes.insert(key.into(), Some(value));
    }

    fn delete(&mut self, key: &[u8]) {
        self.writes.insert(Bytes::copy_from_slice(key), None);
    }

    fn into_transaction(self) -> Vec<Operation> {
        let Edit { catalog, reads, writes, needs_no_users, .. } = self;
        let unchanged = |key: Bytes| Condition::unchanged(key.clone(), catalog.mod_revision(&key));
        let no_users = needs_no_users.then(|| {
            let users = KeyRange::prefix(Record::users());
            Condition::every(users, Property::Version, Relation::Equal, 0)
        });
        let conditions = reads.into_iter().map(unchanged).chain(no_users).map(Operation::Require);
        let writes = writes.into_iter().map(|(key, value)| match value {
            Some(value) => Operation::put(key, value),
            None => Operation::delete(key),
        });
        conditions.chain(writes).collect()
    }
}

/// Checks the length of a stored name. Escaping has already made the name valid in every other
/// respect.
pub(crate) fn check_length(stored: &str) -> Result<(), AccessError> {
    if is_valid_name(stored) { Ok(()) } else { Err(AccessError::NameTooLong) }
}

fn native_administrators(catalog: &Catalog) -> BTreeSet<&str> {
    let native = catalog.administrators().into_iter().filter(|(_, role)| *role != ROOT);
    native.map(|(user, _)| user).collect()
}
