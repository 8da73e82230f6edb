//! Applies planned transactions to a catalog, and checks the result with the state machine's own
//! access control table.

use bytes::Bytes;
use protocol::{Condition, Operation, Property};
use state::{
    ADMIN_ROLE, AccessControl, Grant, Permission, RESERVED_KEYS, Record, ResourceKind, Verb, Verbs,
};

use super::*;

const HASH: &[u8] = b"$2a$04$......................0123456789012345678901234567892";

/// A catalog that executes transactions as the state machine does.
#[derive(Default)]
struct Cluster {
    catalog: Catalog,
    revision: u64,
}

impl Cluster {
    /// Returns a cluster with the user `root` and authentication enabled.
    fn enabled() -> Cluster {
        let mut cluster = Cluster::default();
        cluster.apply_all([add_user(ROOT), grant_role(ROOT, ROOT), Change::Enable]);
        cluster
    }

    fn apply(&mut self, change: &Change) -> Result<(), AccessError> {
        let transaction = change.plan(&self.catalog)?.unwrap_or_default();
        assert!(self.execute(transaction), "{change}");
        Ok(())
    }

    fn apply_all(&mut self, changes: impl IntoIterator<Item = Change>) {
        changes.into_iter().for_each(|change| self.apply(&change).unwrap());
    }

    /// Writes records as a native command does.
    fn put_natively<const N: usize>(&mut self, records: [Record<'_>; N]) {
        self.execute(records.map(|record| Operation::put(record.to_key(), "")).into());
    }

    /// Returns false if a condition fails. All conditions precede the writes.
    fn execute(&mut self, transaction: Vec<Operation>) -> bool {
        self.revision += 1;
        for operation in transaction {
            if let Operation::Require(Condition::Number { start, property, number, .. }) = operation
            {
                let holds = if property == Property::ModRevision {
                    self.catalog.mod_revision(&start) == number
                } else {
                    self.catalog.users().is_empty()
                };
                if !holds {
                    return false;
                }
            } else if let Operation::Put { key, value, .. } = operation {
                self.catalog.write(key, Some(value), self.revision);
            } else if let Operation::Delete(range) = operation {
                self.catalog.write(range.start, None, self.revision);
            }
        }
        true
    }

    fn permits(&self, user: &str, permission: &Permission<'_>) -> bool {
        let table = AccessControl::of(self.catalog.records().map(|(key, _)| (key, 1)));
        table.permits(table.user_id(user).unwrap(), permission)
    }
}

fn add_user(user: &str) -> Change {
    Change::AddUser { user: user.into(), password: Some(NewPassword::from_bcrypt(HASH).unwrap()) }
}

fn add_role(role: &str) -> Change {
    Change::AddRole { role: role.into() }
}

fn grant_role(user: &str, role: &str) -> Change {
    Change::GrantRole { user: user.into(), role: role.into() }
}

fn grant(role: &str, permission: KeyPermission) -> Change {
    Change::GrantPermission { role: role.into(), permission }
}

fn permission(access: KeyAccess, key: &'static str, range_end: &'static str) -> KeyPermission {
    KeyPermission { access, key: key.into(), range_end: range_end.into() }
}

fn on_all_keys(role: &str, verbs: impl IntoIterator<Item = Verb>) -> Record<'_> {
    let grant = Grant { verbs: Verbs::of(verbs), over: ResourceKind::Keys, start: b"", end: None };
    Record::Grant { role, grant }
}

#[test]
fn only_enable_and_disable_switch_authentication() {
    let mut cluster = Cluster::default();
    assert_eq!(cluster.apply(&Change::Enable), Err(AccessError::RootUserMissing));
    cluster.apply_all([add_user(ROOT)]);
    assert_eq!(cluster.apply(&Change::Enable), Err(AccessError::RootRoleMissing));
    cluster.apply_all([grant_role(ROOT, ROOT)]);
    assert!(!cluster.catalog.is_enabled());
    cluster.apply_all([Change::Enable, add_user("u")]);
    assert!(cluster.catalog.is_enabled() && cluster.permits(ROOT, &Permission::ADMIN));
    cluster.apply_all([Change::Disable]);
    assert!(!cluster.catalog.is_enabled());
}

#[test]
fn auth_revision_ignores_enabling_and_changes_without_effect() {
    let mut cluster = Cluster::enabled();
    assert_eq!(cluster.catalog.auth_revision(), 3);
    cluster.apply_all([Change::Enable, grant_role(ROOT, ROOT), Change::Disable, Change::Disable]);
    assert_eq!(cluster.catalog.auth_revision(), 4);
}

#[test]
fn permissions_round_trip_in_order_of_key_and_age() {
    let permissions = [
        permission(KeyAccess::Read, "\0", "\0"),
        permission(KeyAccess::Read, "\0", ""),
        permission(KeyAccess::Read, "\0", "\0\0"),
        permission(KeyAccess::Write, "a", "z"),
        permission(KeyAccess::Write, "a", "a\0"),
        permission(KeyAccess::Write, "a", ""),
        permission(KeyAccess::ReadWrite, "b", "\0"),
    ];
    let mut cluster = Cluster::default();
    cluster.apply_all([add_role("r"), grant("r", permission(KeyAccess::Read, "a", "z"))]);
    cluster.apply_all(permissions.clone().map(|it| grant("r", it)));
    assert_eq!(cluster.catalog.permissions_of("r").unwrap(), permissions);
    for KeyPermission { key, range_end, .. } in permissions {
        let revoke = Change::RevokePermission { role: "r".into(), key, range_end };
        assert_eq!(cluster.apply(&revoke), Ok(()));
        assert_eq!(cluster.apply(&revoke), Err(AccessError::PermissionNotGranted));
    }
}

#[test]
fn permission_covers_exactly_its_keys() {
    let mut cluster = Cluster::enabled();
    cluster.apply_all([add_user("u"), add_role("r"), grant_role("u", "r")]);
    cluster.apply_all([grant("r", permission(KeyAccess::Read, "a", ""))]);
    cluster.apply_all([grant("r", permission(KeyAccess::Write, "m", "\0"))]);
    let permits = |verb, key| cluster.permits("u", &Permission::key(verb, key));
    assert!(permits(Verb::Read, b"a") && permits(Verb::Watch, b"a") && permits(Verb::Write, b"z"));
    assert!(!permits(Verb::Read, b"a\0") && !permits(Verb::Write, b"a"));
    assert!(!permits(Verb::Manage, b"z"));
    assert!(!permits(Verb::Read, b"z") && !permits(Verb::Write, RESERVED_KEYS));
}

#[test]
fn invalid_names_and_ranges_are_rejected() {
    let mut cluster = Cluster::default();
    cluster.apply_all([add_role("r")]);
    let long =
        |bytes| KeyPermission { key: vec![1; bytes].into(), ..permission(KeyAccess::Read, "", "") };
    for (change, error) in [
        (add_user(""), AccessError::UserNameEmpty),
        (add_role(""), AccessError::RoleNameEmpty),
        (add_user(&"x".repeat(256)), AccessError::NameTooLong),
        (add_role(&" ".repeat(100)), AccessError::NameTooLong),
        (grant("r", permission(KeyAccess::Read, "", "\0")), AccessError::RangeEmpty),
        (grant("r", permission(KeyAccess::Read, "b", "b")), AccessError::RangeEmpty),
        (grant("r", long(3_000)), AccessError::RangeTooLong),
        (grant("r", long(100_000)), AccessError::RangeTooLong),
    ] {
        assert_eq!(cluster.apply(&change), Err(error));
    }
}

#[test]
fn etcd_role_named_admin_is_an_ordinary_role() {
    let mut cluster = Cluster::default();
    cluster.apply_all([add_user("u"), add_role("admin"), grant_role("u", "admin")]);
    assert_eq!(cluster.catalog.roles_of("u").unwrap(), ["admin"]);
    assert!(!cluster.catalog.is_enabled() && !cluster.permits("u", &Permission::ADMIN));
    let native = grant_role("u", NATIVE_ADMIN_ROLE);
    assert_eq!(cluster.apply(&native), Err(AccessError::NativeAdministrator));
}

#[test]
fn native_role_named_root_gains_no_permissions() {
    let mut cluster = Cluster::default();
    cluster.put_natively([Record::Role(ROOT), on_all_keys(ROOT, [Verb::Read])]);
    cluster.apply_all([add_user(ROOT), grant_role(ROOT, ROOT)]);
    assert!(!cluster.permits(ROOT, &Permission::ADMIN));
    assert_eq!(cluster.apply(&Change::Enable), Err(AccessError::RootRoleMissing));
    assert!(cluster.catalog.export().users[0].roles.is_empty());
}

#[test]
fn native_administrator_is_not_removed_and_keeps_the_cluster_closed() {
    for (role, visible) in [(ADMIN_ROLE, NATIVE_ADMIN_ROLE), ("ops", "ops")] {
        let mut cluster = Cluster::enabled();
        cluster.put_natively([Record::Role("ops"), on_all_keys("ops", [Verb::Admin])]);
        cluster.put_natively([Record::User("n"), Record::Member { user: "n", role }]);
        for change in [
            Change::Disable,
            Change::DeleteUser { user: "n".into() },
            Change::RevokeRole { user: "n".into(), role: visible.into() },
            Change::DeleteRole { role: visible.into() },
        ] {
            assert_eq!(cluster.apply(&change), Err(AccessError::NativeAdministrator), "{change}");
        }
    }
}

#[test]
fn last_administrator_is_not_removed() {
    let mut cluster = Cluster::default();
    let member = Record::Member { user: "u", role: ROOT };
    cluster.put_natively([Record::User("u"), member, on_all_keys(ROOT, [Verb::Admin])]);
    let delete = Change::DeleteUser { user: "u".into() };
    assert_eq!(cluster.apply(&delete), Err(AccessError::AdministratorNeeded));
}

#[test]
fn replacing_a_native_grant_keeps_the_verbs_that_etcd_lacks() {
    let mut cluster = Cluster::default();
    let native = on_all_keys("r", [Verb::Write, Verb::Tail, Verb::Manage]);
    cluster.put_natively([Record::Role("r"), native]);
    let read = permission(KeyAccess::Read, "\0", "\0");
    cluster.apply_all([grant("r", read.clone())]);
    assert_eq!(cluster.catalog.permissions_of("r").unwrap(), [read]);
    assert!(cluster.catalog.value(on_all_keys("r", [Verb::Tail, Verb::Manage])).is_some());
}

#[test]
fn transaction_fails_after_a_concurrent_change() {
    let mut cluster = Cluster::default();
    let first_user = add_user("u").plan(&cluster.catalog).unwrap().unwrap();
    cluster.put_natively([Record::User("n")]);
    assert!(!cluster.execute(first_user), "the preparation record would open the cluster");

    let mut cluster = Cluster::enabled();
    cluster.apply_all([add_user("u"), add_role("r")]);
    let assignment = grant_role("u", "r").plan(&cluster.catalog).unwrap().unwrap();
    cluster.apply_all([Change::DeleteRole { role: "r".into() }]);
    assert!(!cluster.execute(assignment));
}

#[test]
fn import_and_export_round_trip() {
    let user = |name: &str, password, role: &str| User {
        name: name.into(),
        password,
        roles: vec![role.into()],
    };
    let permissions =
        vec![permission(KeyAccess::Write, "a", "z"), permission(KeyAccess::Read, "a", "")];
    for is_enabled in [false, true] {
        let store = AuthStore {
            is_enabled,
            revision: 17,
            users: vec![
                user("a b", Password::None, "admin"),
                user("locked", Password::Hash(Vec::new()), "admin"),
                user(ROOT, Password::Hash(HASH.into()), ROOT),
            ],
            roles: vec![Role { name: "admin".into(), permissions: permissions.clone() }],
        };
        assert_eq!(store.problems(), [""; 0]);
        let records = store.to_records();
        assert!(records.iter().rev().take(3).all(|(key, _)| key.starts_with(&Record::users())));
        let catalog = Catalog::new(records.into_iter().map(|(key, value)| (key, value, 1)));
        assert_eq!(catalog.export(), store);
    }
}

#[test]
fn import_lists_what_does_not_fit() {
    let password = Password::Hash([b"$2a$20", &HASH[6..]].concat());
    let users = vec![User { name: "slow".into(), password, roles: Vec::new() }];
    let roles = vec![Role { name: "x".repeat(300), permissions: Vec::new() }];
    assert_eq!(AuthStore { users, roles, ..AuthStore::default() }.problems().len(), 2);
}

#[test]
fn records_have_their_golden_bytes() {
    let mut cluster = Cluster::enabled();
    let range = grant("r", permission(KeyAccess::Read, "a", "a\0"));
    cluster.apply_all([add_role("r"), range, Change::Disable]);
    let records: Vec<(&[u8], Bytes)> = cluster
        .catalog
        .records()
        .map(|(key, record)| {
            let value = Bytes::copy_from_slice(cluster.catalog.value(record).unwrap());
            (&key[RESERVED_KEYS.len()..], value)
        })
        .collect();
    let golden: [(&[u8], Bytes); 8] = [
        (b"a", "6".into()),
        (b"e", "".into()),
        (b"gr\0\x85\0\x01\x01\0aa\0", "4".into()),
        (b"groot\0\x20\0\0\0\0", "".into()),
        (b"mroot\0root", "".into()),
        (b"p", "".into()),
        (b"rr", "".into()),
        (b"uroot", HASH.into()),
    ];
    assert_eq!(records, golden);
}
