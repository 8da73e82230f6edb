//! Converts etcd's users and roles to reserved keys, and checks that they fit.

use std::collections::BTreeSet;

use backup::KeyRecord;
use ctl::access::ReservedKeys;
use ctl::outcome::Failure;
use etcd_auth::AuthStore;
use state::Record;

/// The bytes that an operation counts toward the size limit of a transaction, in addition to its
/// key and value.
const OPERATION_BYTES: usize = 48;
/// The space in the last transaction for the operations that finish the import.
const CLOSING_BYTES: usize = 1 << 10;

pub(super) struct Users {
    store: AuthStore,
    /// The reserved keys to write, sorted by key.
    records: Vec<KeyRecord>,
    problems: Vec<String>,
}

impl Users {
    /// Converts `store` for a cluster that has the `existing` users and roles, and this size limit
    /// for values and transactions.
    pub(super) fn new(store: AuthStore, existing: &ReservedKeys, value_bytes_max: usize) -> Users {
        let to_record = |(key, value)| KeyRecord { key, value, ..KeyRecord::default() };
        let records: Vec<_> = store.to_records().into_iter().map(to_record).collect();
        let mut problems = store.problems();
        problems.extend(collisions(&records, existing));
        // Check that the user records fit one transaction, because the import writes all users
        // together.
        let users = records.iter().filter(|record| record.key.starts_with(&Record::users()));
        let bytes: usize = users.map(|record| OPERATION_BYTES + record.bytes()).sum();
        let max = value_bytes_max.saturating_sub(CLOSING_BYTES);
        if bytes > max {
            problems.push(format!("the users take {bytes} bytes, more than the limit of {max}"));
        }
        Users { store, records, problems }
    }

    /// Returns an import of no users.
    #[cfg(test)]
    pub(super) fn none() -> Users {
        Users { store: AuthStore::default(), records: Vec::new(), problems: Vec::new() }
    }

    pub(super) fn problems(&self) -> &[String] {
        &self.problems
    }

    pub(super) fn require_fit(&self) -> Result<(), Failure> {
        if self.problems.is_empty() {
            return Ok(());
        }
        Err(Failure::failed("the users and roles do not fit")
            .hint("change them in this cluster or in etcd, or pass --without-users"))
    }

    pub(super) fn records(&self) -> &[KeyRecord] {
        &self.records
    }

    /// Returns etcd's count of the changes to these users and roles.
    pub(super) fn auth_revision(&self) -> u64 {
        self.store.revision
    }

    pub(super) fn enables_authentication(&self) -> bool {
        self.store.is_enabled
    }

    /// Returns the numbers of users and of roles.
    pub(super) fn counts(&self) -> (usize, usize) {
        (self.store.users.len(), self.store.roles.len())
    }
}

/// Lists the imported users and roles whose names the cluster already uses. Merging them would give
/// one user the permissions of another.
fn collisions(imported: &[KeyRecord], existing: &ReservedKeys) -> BTreeSet<String> {
    let keys: BTreeSet<&[u8]> = imported.iter().map(|record| &record.key[..]).collect();
    let is_imported = |record: Record<'_>| keys.contains(&record.to_key()[..]);
    let names = existing.records().map(|record| match record {
        Record::User(user) => [Some(user), None],
        // An interrupted import may have written this record.
        _ if is_imported(record) => [None, None],
        Record::Member { user, role } => [Some(user), Some(role)],
        Record::Token { user, .. } => [Some(user), None],
        Record::Role(role) | Record::Grant { role, .. } => [None, Some(role)],
        Record::Preparation
        | Record::Scram { .. }
        | Record::Import
        | Record::AuthRevision
        | Record::TokenEpoch
        | Record::Quota { .. } => [None, None],
    });
    let mut found = BTreeSet::new();
    for [user, role] in names {
        let user = user.filter(|name| is_imported(Record::User(name))).map(|name| ("user", name));
        let role = role.filter(|name| is_imported(Record::Role(name))).map(|name| ("role", name));
        let describe = |(kind, name)| format!("this cluster already has a {kind} named `{name}`");
        found.extend(user.into_iter().chain(role).map(describe));
    }
    found
}
