//! Merges the users of a backup with those of the cluster.
//!
//! The cluster's credentials are newer than the backup's, which may have leaked. A user who exists
//! in both therefore keeps the password and the tokens, and gains only the roles of the backup.

use std::collections::BTreeSet;

use ctl::access::ReservedKeys;
use state::Record;

use crate::format::KeyRecord;

/// Removes the credentials of the `existing` users from `records`, and returns a note for the
/// operator about the cluster's users after the restore.
pub(super) fn merge(mut existing: ReservedKeys, records: &mut Vec<KeyRecord>) -> String {
    let name = |record| if let Record::User(name) = record { Some(name) } else { None };
    let users: BTreeSet<&str> = existing.records().filter_map(name).collect();
    let mut kept = BTreeSet::new();
    records.retain(|record| match Record::of(&record.key) {
        Some(Record::User(user) | Record::Scram { user, .. } | Record::Token { user, .. })
            if users.contains(user) =>
        {
            kept.insert(user.to_owned());
            false
        }
        _ => true,
    });
    let mut note = if existing.is_empty() {
        "the cluster now has the users, passwords and tokens of the backup"
    } else {
        "the users, roles and tokens of the backup were merged with those of the cluster"
    }
    .to_owned();
    if !kept.is_empty() {
        let names = Vec::from_iter(kept).join(", ");
        note = format!("{note}; users that keep their password and tokens: {names}");
    }
    existing.extend(records.iter().map(|record| record.key.clone()));
    match existing.administrators().join(", ").as_str() {
        "" => format!("{note}; administrators: none"),
        names => format!("{note}; administrators: {names}"),
    }
}
