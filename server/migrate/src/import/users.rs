//! Converts etcd's users and roles to reserved keys, and checks that they fit.

use access::AuthStore;
use backup::KeyRecord;
use ctl::outcome::Failure;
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
    /// Converts `store` for a cluster with this size limit for values and transactions.
    pub(super) fn new(store: AuthStore, value_bytes_max: usize) -> Users {
        let to_record = |(key, value)| KeyRecord { key, value, ..KeyRecord::default() };
        let records: Vec<_> = store.to_records().into_iter().map(to_record).collect();
        let mut problems = store.problems();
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

    pub(super) fn problems(&self) -> &[String] {
        &self.problems
    }

    pub(super) fn require_fit(&self) -> Result<(), Failure> {
        if self.problems.is_empty() {
            return Ok(());
        }
        Err(Failure::failed("the users and roles do not fit")
            .hint("change them in etcd and save a new snapshot, or pass --without-users"))
    }

    pub(super) fn records(&self) -> &[KeyRecord] {
        &self.records
    }

    pub(super) fn enables_authentication(&self) -> bool {
        self.store.is_enabled
    }

    /// Returns the numbers of users and of roles.
    pub(super) fn counts(&self) -> (usize, usize) {
        (self.store.users.len(), self.store.roles.len())
    }
}
