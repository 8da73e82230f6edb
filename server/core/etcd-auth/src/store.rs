//! Converts all users and roles at once, for an import from etcd and an export to etcd.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use state::{ADMIN_ROLE, Record};
use support::password::PasswordHash;
use support::text::visible;

use crate::catalog::{Catalog, encode_number};
use crate::change::{NewPassword, check_length};
use crate::error::AccessError;
use crate::names::{NATIVE_ADMIN_ROLE, Namespace, ROOT};
use crate::permission::{KeyPermission, admin_grant_key, merge};

/// The authentication data of an etcd cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AuthStore {
    /// Whether authentication is enabled.
    pub is_enabled: bool,
    /// etcd's auth revision, which counts the changes to users and roles.
    pub revision: u64,
    /// The users.
    pub users: Vec<User>,
    /// The roles.
    pub roles: Vec<Role>,
}

/// A user of an etcd cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct User {
    /// The user's name.
    pub name: String,
    /// The user's password.
    pub password: Password,
    /// The names of the user's roles, sorted.
    pub roles: Vec<String>,
}

/// The password of a [`User`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Password {
    /// The user authenticates only by certificate.
    None,
    /// A bcrypt hash in its text form. An empty hash matches no password.
    Hash(Vec<u8>),
    /// A native command set the password, and etcd cannot verify its Argon2id hash.
    Native,
}

/// A role of an etcd cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Role {
    /// The role's name.
    pub name: String,
    /// The role's permissions, sorted by key.
    pub permissions: Vec<KeyPermission>,
}

/// The result of converting an [`AuthStore`].
#[derive(Default)]
struct Import {
    records: BTreeMap<Vec<u8>, Bytes>,
    problems: Vec<String>,
}

impl AuthStore {
    /// Describes each user, role and permission that holdfast cannot store.
    pub fn problems(&self) -> Vec<String> {
        Import::of(self).problems
    }

    /// Returns the reserved keys and values that store these users and roles, omitting the entries
    /// that [`AuthStore::problems`] lists.
    ///
    /// The user records come last. The caller must write all user records in one transaction,
    /// because writing the first user can enable authentication.
    pub fn to_records(&self) -> Vec<(Bytes, Bytes)> {
        Import::of(self).records.into_iter().map(|(key, value)| (key.into(), value)).collect()
    }
}

impl Catalog {
    /// Returns the users and roles as etcd would store them. Every administrator gets the role
    /// `root`. Permissions that etcd does not have, such as those on locks, are omitted.
    pub fn export(&self) -> AuthStore {
        let users = self.users().into_iter().map(|name| User {
            password: self.export_password(&name),
            roles: self.export_roles_of(&name),
            name,
        });
        let roles = self.roles().into_iter().filter(|name| name != NATIVE_ADMIN_ROLE);
        let roles = roles
            .map(|name| Role { permissions: self.permissions_of(&name).unwrap_or_default(), name });
        AuthStore {
            is_enabled: self.is_enabled(),
            revision: self.auth_revision(),
            users: users.collect(),
            roles: roles.collect(),
        }
    }

    fn export_password(&self, user: &str) -> Password {
        let stored =
            self.value(Record::User(&Namespace::Users.to_stored(user))).unwrap_or_default();
        match PasswordHash::from_bytes(stored) {
            None if stored.is_empty() => Password::None,
            None => Password::Hash(Vec::new()),
            Some(hash) if hash.is_bcrypt() => Password::Hash(hash.to_bytes()),
            Some(_) => Password::Native,
        }
    }

    fn export_roles_of(&self, user: &str) -> Vec<String> {
        let mut roles: BTreeSet<String> = self.roles_of(user).into_iter().flatten().collect();
        let is_admin = roles.iter().any(|it| self.is_admin_role(&Namespace::Roles.to_stored(it)));
        // Export the role `root` only for administrators. In etcd, the name `root` alone grants all
        // permissions, but a native role of that name may grant fewer.
        roles.retain(|role| role != ROOT && role != NATIVE_ADMIN_ROLE);
        roles.extend(is_admin.then(|| ROOT.to_owned()));
        roles.into_iter().collect()
    }
}

impl Import {
    fn of(store: &AuthStore) -> Import {
        let mut import = Import::default();
        if store.users.is_empty() && store.roles.is_empty() {
            return import;
        }
        import.put(Record::AuthRevision, encode_number(store.revision));
        if !store.is_enabled {
            import.put(Record::Preparation, Bytes::new());
        }
        for role in &store.roles {
            if let Err(error) = import.add_role(role) {
                import.problems.push(format!("role \"{}\": {error}", visible(&role.name)));
            }
        }
        for user in &store.users {
            if let Err(error) = import.add_user(user) {
                import.problems.push(format!("user \"{}\": {error}", visible(&user.name)));
            }
        }
        import
    }

    fn add_role(&mut self, Role { name, permissions }: &Role) -> Result<(), AccessError> {
        let role = self.stored_role(name)?;
        self.put(Record::Role(&role), Bytes::new());
        for (position, permission) in (0..).zip(merge(permissions.iter().cloned())) {
            match permission.to_key(&role) {
                Ok(key) => drop(self.records.insert(key, encode_number(position))),
                // Skip a permission on an empty range, which allows nothing. Old releases of etcd
                // stored such permissions.
                Err(AccessError::RangeEmpty) => {}
                Err(error) => self.problems.push(format!("role \"{}\": {error}", visible(name))),
            }
        }
        Ok(())
    }

    fn add_user(&mut self, User { name, password, roles }: &User) -> Result<(), AccessError> {
        let user = Namespace::Users.to_stored(name);
        check_length(&user)?;
        let password = match password {
            Password::None => Bytes::new(),
            Password::Hash(hash) => NewPassword::from_bcrypt(hash)?.hash,
            Password::Native => return Err(AccessError::HashInvalid),
        };
        let roles: Result<Vec<_>, _> = roles.iter().map(|role| self.stored_role(role)).collect();
        for role in &roles? {
            self.put(Record::Member { user: &user, role }, Bytes::new());
        }
        self.put(Record::User(&user), password);
        Ok(())
    }

    /// Returns the stored name of a role. If the role is `root`, also gives the role all
    /// permissions.
    fn stored_role(&mut self, name: &str) -> Result<String, AccessError> {
        let role = Namespace::Roles.to_stored(name);
        check_length(&role)?;
        if role == ADMIN_ROLE {
            return Err(AccessError::NativeAdministrator);
        }
        if role == ROOT {
            self.records.insert(admin_grant_key(ROOT), Bytes::new());
        }
        Ok(role.into_owned())
    }

    fn put(&mut self, record: Record<'_>, value: Bytes) {
        self.records.insert(record.to_key(), value);
    }
}
