//! Finds a cluster's administrators, and protects the last one from accidental removal.
//!
//! A user is an administrator through the role `admin`, or through any role with the verb `admin`.
//! This module predicts the effect of a change with the server's own [`AccessControl`], so every command
//! that removes users, roles or permissions gets the same check.

use std::collections::BTreeSet;

use bytes::Bytes;
use client::{Client, Condition, Operation};
use state::{ADMIN_ROLE, AccessControl, Permission, Record, Verb};

use super::{Records, concurrent_change_failure, warn};
use crate::outcome::Failure;

/// The flag of commands that can remove the last administrator.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct LastAdminArgs {
    /// Proceed even if this removes the last administrator or disables authentication
    #[arg(long)]
    allow_no_admin: bool,
}

/// The keys in which a cluster stores its users, roles, permissions and tokens.
#[derive(Clone, Debug)]
pub struct ReservedKeys(BTreeSet<Bytes>);

/// A change that removes users, roles or permissions, expressed as keys to delete and keys to add.
#[derive(Debug, Default)]
pub(super) struct Removal {
    pub(super) deleted: Vec<Bytes>,
    /// The keys of the grants that replace partly revoked grants. Revoking some of a grant's
    /// operations deletes that grant and adds one with the remaining operations.
    pub(super) added: Vec<Bytes>,
}

/// A dangerous effect of removing users, roles or permissions: authentication is disabled, or no
/// administrator remains.
#[derive(Clone, Copy, Debug)]
enum Loss {
    Authentication,
    LastAdministrator,
}

impl ReservedKeys {
    /// Reads the keys that store the cluster's users, roles, permissions and tokens.
    pub async fn read(client: &Client) -> Result<ReservedKeys, Failure> {
        Ok(ReservedKeys::of(&Records::read(client).await?))
    }

    fn of(records: &Records) -> ReservedKeys {
        ReservedKeys(records.0.iter().map(|item| item.key.clone()).collect())
    }

    /// Whether the cluster has no records of users, roles, permissions or tokens.
    pub fn is_empty(&self) -> bool {
        self.0
            .iter()
            .all(|key| matches!(Record::of(key), Some(Record::Import | Record::Quota { .. })))
    }

    /// Adds keys that are about to be written.
    pub fn extend(&mut self, keys: impl IntoIterator<Item = Bytes>) {
        self.0.extend(keys);
    }

    /// The names of all administrators, sorted.
    pub fn administrators(&self) -> Vec<&str> {
        let rights = self.rights();
        let is_admin = |user: &&str| {
            rights.user_id(user).is_some_and(|id| rights.permits(id, &Permission::ADMIN))
        };
        self.users().filter(is_admin).collect()
    }

    fn rights(&self) -> AccessControl {
        // Pass 0 as each key's revision: revisions only determine user ids, which do not matter
        // here.
        AccessControl::of(self.0.iter().map(|key| (&key[..], 0)))
    }

    /// Iterates over the records, in key order.
    pub fn records(&self) -> impl Iterator<Item = Record<'_>> {
        self.0.iter().filter_map(|key| Record::of(key))
    }

    fn users(&self) -> impl Iterator<Item = &str> {
        self.records()
            .filter_map(|record| if let Record::User(name) = record { Some(name) } else { None })
    }

    /// Returns the records that make one remaining user an administrator. If there is no
    /// administrator, returns the record of any one user.
    ///
    /// A transaction that removes users, roles or permissions requires these records to exist.
    /// Otherwise two concurrent removals could each delete the user that the other one relies on.
    fn remaining_admin_records(&self) -> Vec<Record<'_>> {
        let admins = self.administrators();
        let mut by_role = admins.iter().map(|user| Record::Member { user, role: ADMIN_ROLE });
        if let Some(member) = by_role.find(|it| self.0.contains(&it.to_key()[..])) {
            return vec![member];
        }
        let by_verb = self.records().find_map(|record| {
            let Record::Grant { role, grant } = record else { return None };
            let mut members = admins.iter().map(|user| Record::Member { user, role });
            let member = members.find(|member| self.0.contains(&member.to_key()[..]))?;
            grant.verbs.has(Verb::Admin).then(|| vec![member, record])
        });
        by_verb.unwrap_or_else(|| self.users().take(1).map(Record::User).collect())
    }
}

impl Removal {
    /// Applies the removal in one transaction. `records` holds the cluster's current users and
    /// roles. Refuses to disable authentication or remove the last administrator, unless `flags`
    /// allows it.
    pub(super) async fn apply(
        self,
        client: &Client,
        records: &Records,
        flags: LastAdminArgs,
    ) -> Result<(), Failure> {
        let before = ReservedKeys::of(records);
        let mut after = before.clone();
        for key in &self.deleted {
            after.0.remove(key);
        }
        after.extend(self.added.iter().cloned());

        let loss = Loss::between(&before, &after);
        if let Some(loss) = loss.filter(|_| !flags.allow_no_admin) {
            return Err(loss.rejection(&before.administrators()));
        }
        let remaining_admin_records =
            if after.rights().is_enforced() { after.remaining_admin_records() } else { Vec::new() };
        let conditions = remaining_admin_records
            .into_iter()
            .map(Record::to_key)
            .filter(|key| before.0.contains(&key[..]))
            .map(|key| Operation::Require(Condition::exists(key)));
        let deletes = self.deleted.into_iter().map(Operation::delete);
        let puts = self.added.into_iter().map(|key| Operation::put(key, ""));
        let applied = client.transaction(conditions.chain(deletes).chain(puts)).await;
        applied.map_err(|error| concurrent_change_failure(error.into()))?;
        if let Some(loss) = loss {
            warn(loss.warning());
        }
        Ok(())
    }
}

impl Loss {
    fn between(before: &ReservedKeys, after: &ReservedKeys) -> Option<Loss> {
        if !before.rights().is_enforced() {
            return None;
        }
        if !after.rights().is_enforced() {
            return Some(Loss::Authentication);
        }
        let is_last = !before.administrators().is_empty() && after.administrators().is_empty();
        is_last.then_some(Loss::LastAdministrator)
    }

    fn rejection(self, administrators: &[&str]) -> Failure {
        let removed = match administrators {
            [] => "the last user".to_owned(),
            names => format!("the last administrator ({})", names.join(", ")),
        };
        let consequence = match self {
            Loss::Authentication => {
                "disable authentication: every client that can connect would have full access, \
                 unless the nodes have --initial-admin"
            }
            Loss::LastAdministrator => "leave no user who can manage users and roles",
        };
        Failure::failed(format!("this would remove {removed} and {consequence}"))
            .hint("give another user the role admin first, or pass --allow-no-admin")
    }

    fn warning(self) -> &'static str {
        match self {
            Loss::Authentication => {
                "authentication is now disabled, and every client that can connect has full \
                 access, unless the nodes have --initial-admin; `holdfast user add NAME --role \
                 admin` enables it again"
            }
            Loss::LastAdministrator => {
                "the cluster has no administrator now, and authentication stays enabled; only \
                 the certificate from `holdfast cert user admin` can manage users and roles"
            }
        }
    }
}
