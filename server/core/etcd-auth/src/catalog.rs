//! A point-in-time copy of the access control records, and the queries on it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use state::{ADMIN_ROLE, AccessControl, Grant, Record, ResourceKind, Verb};

use crate::error::AccessError;
use crate::names::Namespace;
use crate::permission::{KeyPermission, merge};

/// The auth revision of a cluster whose users and roles were never changed through the etcd API.
const FIRST_AUTH_REVISION: u64 = 1;

/// All users, roles and permissions of a cluster at one revision.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    items: BTreeMap<Bytes, Item>,
}

#[derive(Clone, Debug)]
struct Item {
    value: Bytes,
    mod_revision: u64,
}

/// A grant record of a role.
pub(crate) struct StoredGrant<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) grant: Grant<'a>,
    /// Orders the permissions that start at the same key: the oldest has the lowest position.
    pub(crate) position: u64,
}

impl Catalog {
    /// Builds a catalog from the reserved keys that store users and roles, each with its value and
    /// its `mod_revision`.
    pub fn new(items: impl IntoIterator<Item = (Bytes, Bytes, u64)>) -> Catalog {
        let item = |(key, value, mod_revision)| (key, Item { value, mod_revision });
        Catalog { items: items.into_iter().map(item).collect() }
    }

    /// Decodes the value of [`Record::AuthRevision`]; `None` stands for a missing record.
    pub fn decode_auth_revision(value: Option<&[u8]>) -> u64 {
        value.and_then(decode_number).unwrap_or(FIRST_AUTH_REVISION)
    }

    /// Returns whether authentication is enabled.
    pub fn is_enabled(&self) -> bool {
        AccessControl::of(self.items.keys().map(|key| (&key[..], 0))).is_enforced()
    }

    /// Returns the auth revision, which counts the changes made through the etcd API.
    pub fn auth_revision(&self) -> u64 {
        Catalog::decode_auth_revision(self.value(Record::AuthRevision))
    }

    /// Returns the names of all users, sorted.
    pub fn users(&self) -> Vec<String> {
        let users = self.records().filter_map(|(_, record)| {
            let Record::User(user) = record else { return None };
            Some(user)
        });
        visible_names(Namespace::Users, users)
    }

    /// Returns the names of all roles, sorted. The built-in role is listed only if a user has it.
    pub fn roles(&self) -> Vec<String> {
        let roles = self.records().filter_map(|(_, record)| {
            let (Record::Role(role) | Record::Member { role: role @ ADMIN_ROLE, .. }) = record
            else {
                return None;
            };
            Some(role)
        });
        visible_names(Namespace::Roles, roles)
    }

    /// Returns the names of a user's roles, sorted.
    pub fn roles_of(&self, user: &str) -> Result<Vec<String>, AccessError> {
        let user = Namespace::Users.to_stored(user);
        self.value(Record::User(&user)).ok_or(AccessError::UserNotFound)?;
        let roles = self.with_prefix(Record::memberships_of(&user)).filter_map(|(key, _)| {
            let Record::Member { role, .. } = Record::of(key)? else { return None };
            Some(role)
        });
        Ok(visible_names(Namespace::Roles, roles))
    }

    /// Returns a role's permissions on keys, sorted by key and then by age.
    pub fn permissions_of(&self, role: &str) -> Result<Vec<KeyPermission>, AccessError> {
        let role = Namespace::Roles.to_stored(role);
        if role != ADMIN_ROLE && self.value(Record::Role(&role)).is_none() {
            return Err(AccessError::RoleNotFound);
        }
        if self.is_admin_role(&role) {
            return Ok(vec![KeyPermission::ALL]);
        }
        let positioned = |stored: StoredGrant<'_>| {
            KeyPermission::from_grant(&stored.grant).map(|it| (it, stored.position))
        };
        let mut permissions: Vec<_> = self.grants_of(&role).filter_map(positioned).collect();
        permissions.sort_by_key(|(permission, position)| (permission.key.clone(), *position));
        Ok(merge(permissions.into_iter().map(|(permission, _)| permission)))
    }

    /// Iterates over the valid records and their keys.
    pub(crate) fn records(&self) -> impl Iterator<Item = (&[u8], Record<'_>)> {
        self.items.keys().filter_map(|key| Some((&key[..], Record::of(key)?)))
    }

    pub(crate) fn value(&self, record: Record<'_>) -> Option<&[u8]> {
        self.items.get(&record.to_key()[..]).map(|item| &item.value[..])
    }

    /// Returns the revision at which `key` was last written, or 0 if it does not exist.
    pub(crate) fn mod_revision(&self, key: &[u8]) -> u64 {
        self.items.get(key).map_or(0, |item| item.mod_revision)
    }

    /// Iterates over the grants of the stored role `role`.
    pub(crate) fn grants_of<'a>(
        &'a self,
        role: &str,
    ) -> impl Iterator<Item = StoredGrant<'a>> + use<'a> {
        self.with_prefix(Record::grants_of(role)).filter_map(|(key, item)| {
            let Record::Grant { grant, .. } = Record::of(key)? else { return None };
            Some(StoredGrant { key, grant, position: decode_number(&item.value).unwrap_or(0) })
        })
    }

    /// Returns the key of the grant that gives the stored role `role` the verb `admin`.
    pub(crate) fn admin_grant_of(&self, role: &str) -> Option<&[u8]> {
        let is_admin = |StoredGrant { grant, .. }: &StoredGrant<'_>| {
            let covers_all =
                grant.over == ResourceKind::Keys && grant.start.is_empty() && grant.end.is_none();
            covers_all && grant.verbs.has(Verb::Admin)
        };
        self.grants_of(role).find(is_admin).map(|stored| stored.key)
    }

    /// Returns whether the members of the stored role `role` are administrators.
    pub(crate) fn is_admin_role(&self, role: &str) -> bool {
        role == ADMIN_ROLE || self.admin_grant_of(role).is_some()
    }

    /// Returns the stored names of the user and the role for each role assignment that makes a user
    /// an administrator.
    pub(crate) fn administrators(&self) -> Vec<(&str, &str)> {
        let mut admin_roles = BTreeMap::new();
        let memberships = self.records().filter_map(|(_, record)| {
            let Record::Member { user, role } = record else { return None };
            let is_admin = *admin_roles.entry(role).or_insert_with(|| self.is_admin_role(role));
            (is_admin && self.value(Record::User(user)).is_some()).then_some((user, role))
        });
        memberships.collect()
    }

    /// Puts `key` at `mod_revision`, or deletes it if `value` is `None`.
    pub(crate) fn write(&mut self, key: Bytes, value: Option<Bytes>, mod_revision: u64) {
        match value {
            Some(value) => self.items.insert(key, Item { value, mod_revision }),
            None => self.items.remove(&key),
        };
    }

    fn with_prefix(&self, prefix: Vec<u8>) -> impl Iterator<Item = (&[u8], &Item)> {
        let from = self.items.range::<[u8], _>((Bound::Included(&prefix[..]), Bound::Unbounded));
        from.map(|(key, item)| (&key[..], item))
            .take_while(move |(key, _)| key.starts_with(&prefix))
    }
}

/// Encodes the value of a grant or of the auth revision, which counts the changes to users and
/// roles made through the etcd API.
pub(crate) fn encode_number(number: u64) -> Bytes {
    number.to_string().into()
}

fn decode_number(value: &[u8]) -> Option<u64> {
    std::str::from_utf8(value).ok()?.parse().ok()
}

fn visible_names<'a>(namespace: Namespace, stored: impl Iterator<Item = &'a str>) -> Vec<String> {
    let names: BTreeSet<String> = stored.map(|name| namespace.to_visible(name)).collect();
    names.into_iter().collect()
}
