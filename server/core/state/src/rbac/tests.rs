//! Compares permission checks with a naive model at every range boundary.

use super::*;
use crate::operation::{Operation, OperationWriter, Operations};

type GrantSpec<'a> = (Verb, ResourceKind, &'a [u8], Option<&'a [u8]>);

/// The naive model: checks one name against each grant, without merging ranges.
fn model(grants: &[GrantSpec<'_>], verb: Verb, over: ResourceKind, name: &[u8]) -> bool {
    grants.iter().any(|(granted, names, start, end)| {
        (*granted, *names) == (verb, over)
            && *start <= name
            && end.is_none_or(|end| name < end)
            && (over == ResourceKind::Locks || name < RESERVED_KEYS)
    })
}

fn rights(grants: &[GrantSpec<'_>]) -> AccessControl {
    let mut keys = vec![
        Record::User("u").to_key(),
        Record::Member { user: "u", role: "r" }.to_key(),
        Record::Member { user: "u", role: "s" }.to_key(),
    ];
    for (place, (verb, over, start, end)) in grants.iter().enumerate() {
        let grant = Grant { verbs: Verbs::of([*verb]), over: *over, start, end: *end };
        // Spread the grants over two roles, whose permissions must be combined.
        keys.push(Record::Grant { role: ["r", "s"][place % 2], grant }.to_key());
    }
    keys.sort_unstable();
    AccessControl::of(keys.iter().map(|key| (key.as_slice(), 7)))
}

const NAMES: [&[u8]; 9] =
    [b"", b"a", b"a\0", b"b", b"ba", b"c", b"\xff", RESERVED_KEYS, &[0xff; 34]];

#[test]
fn permissions_match_the_naive_model() {
    let range = |start: usize, end: usize| (NAMES[start], NAMES.get(end).copied());
    let ranges =
        [range(1, 2), range(1, 3), range(3, 5), range(5, 5), range(5, 3), range(4, 9), range(0, 9)];
    for first in ranges {
        for second in ranges {
            for over in [ResourceKind::Keys, ResourceKind::Locks] {
                let grants = [
                    (Verb::Read, over, first.0, first.1),
                    (Verb::Read, over, second.0, second.1),
                    (Verb::Write, over, second.0, second.1),
                ];
                check(&rights(&grants), &grants, over);
            }
        }
    }
}

/// Returns whether the user `u` has the permission.
fn permits(rights: &AccessControl, permission: &Permission<'_>) -> bool {
    rights.permits(rights.user_id("u").unwrap(), permission)
}

fn check(rights: &AccessControl, grants: &[GrantSpec<'_>], over: ResourceKind) {
    for verb in [Verb::Read, Verb::Write, Verb::Watch] {
        let may = |name: &[u8]| model(grants, verb, over, name);
        for name in NAMES {
            let target =
                if over == ResourceKind::Keys { Target::Key(name) } else { Target::Lock(name) };
            assert_eq!(
                permits(rights, &Permission { verb, target }),
                may(name),
                "{grants:?} {verb:?} {name:?}"
            );
        }
        for (place, start) in NAMES.into_iter().enumerate() {
            for end in NAMES[place + 1..].iter().copied().map(Some).chain([None]) {
                let within = |name: &[u8]| start <= name && end.is_none_or(|end| name < end);
                // Ask the model about each test name in the range. `NAMES` contains every range
                // boundary, so a name between two entries behaves like the lower one.
                let all = NAMES.into_iter().filter(|name| within(name)).all(may);
                let is_open = end.is_none() && !has_no_end(grants, verb, over);
                let target = if over == ResourceKind::Keys {
                    Target::Keys(start, end)
                } else {
                    Target::Locks(start, end)
                };
                let permits = permits(rights, &Permission { verb, target });
                assert_eq!(permits, all && !is_open, "{grants:?} {verb:?} {start:?} {end:?}");
            }
        }
    }
}

/// Returns true if some grant of `verb` has no upper bound. Only lock grants can be unbounded,
/// because key grants always end before the reserved keys that store users and roles.
fn has_no_end(grants: &[GrantSpec<'_>], verb: Verb, over: ResourceKind) -> bool {
    over == ResourceKind::Locks
        && grants.iter().any(|(granted, _, _, end)| *granted == verb && end.is_none())
}

#[test]
fn only_admin_and_backup_can_read_password_hashes() {
    let everything = [Verb::Read, Verb::Write, Verb::Watch, Verb::Tail]
        .map(|verb| (verb, ResourceKind::Keys, &b""[..], None));
    let own = Record::User("u").to_key();
    for verb in [Verb::Read, Verb::Write, Verb::Watch] {
        assert!(!permits(&rights(&everything), &Permission::key(verb, &own)), "{verb:?}");
        assert!(permits(&rights(&everything), &Permission::keys(verb, b"", Some(RESERVED_KEYS))));
    }
    let backup = rights(&[(Verb::Backup, ResourceKind::Keys, b"", None)]);
    assert!(permits(&backup, &Permission::key(Verb::Read, &own)));
    assert!(permits(&backup, &Permission::key(Verb::Watch, &own)));
    assert!(!permits(&backup, &Permission::key(Verb::Watch, b"key")));
    assert!(!permits(&backup, &Permission::key(Verb::Write, &own)));
    let admin = rights(&[(Verb::Admin, ResourceKind::Keys, b"", None)]);
    assert!(permits(&admin, &Permission::key(Verb::Write, &own)));
    assert!(
        admin.permits(ADMINISTRATOR, &Permission::ADMIN) && !admin.permits(8, &Permission::ADMIN)
    );
}

#[test]
fn records_round_trip_and_invalid_keys_are_rejected() {
    let grant = Grant {
        verbs: Verbs::of([Verb::Read, Verb::Tail]),
        over: ResourceKind::Locks,
        start: b"a\0b",
        end: Some(b"c"),
    };
    let records = [
        Record::Preparation,
        Record::User("größe"),
        Record::Scram { part: 3, user: "u" },
        Record::Member { user: "u", role: "r" },
        Record::Role("r"),
        Record::Grant { role: "r", grant },
        Record::Grant { role: "r", grant: Grant { end: None, ..grant } },
        Record::Token { hash: [7; 32], user: "u" },
        Record::AuthRevision,
        Record::Import,
        Record::TokenEpoch,
        Record::Quota { is_znode: false, name: b"" },
        Record::Quota { is_znode: true, name: b"/a" },
    ];
    for record in records {
        let key = record.to_key();
        assert_eq!(Record::of(&key), Some(record));
        assert!(key.as_slice() > RESERVED_KEYS);
    }
    let own = |rest: &[u8]| [RESERVED_KEYS, rest].concat();
    for key in [
        own(b""),
        own(b"u"),
        own(b"p1"),
        own(b"s\x04u"),
        own(b"ua b"),
        own(b"mu"),
        own(b"x1"),
        own(b"gr\0\x01"),
        own(b"tshort"),
    ] {
        assert_eq!(Record::of(&key), None, "{key:?}");
    }
}

#[test]
fn recreated_user_gets_a_new_id() {
    let user = Record::User("u").to_key();
    let number = |revision| AccessControl::of([(&*user, revision)].into_iter()).user_id("u");
    assert_eq!(number(7), number(7));
    assert_ne!(number(7), number(8));
    assert!(!AccessControl::default().is_enforced());
}

#[test]
fn access_control_is_not_enforced_during_preparation() {
    let admin = Record::Member { user: "u", role: ADMIN_ROLE };
    let [user, preparation, admin] =
        [Record::User("u"), Record::Preparation, admin].map(Record::to_key);
    let is_enforced =
        |keys: &[&[u8]]| AccessControl::of(keys.iter().map(|key| (*key, 7))).is_enforced();
    assert!(is_enforced(&[&user]) && !is_enforced(&[&preparation, &user]));
    assert!(
        is_enforced(&[&admin, &preparation, &user]),
        "a leftover preparation key has no effect"
    );
}

/// Regression test: user IDs were the creation revision, so users created together shared their
/// permissions.
#[test]
fn users_created_in_one_revision_have_separate_permissions() {
    let keys = [
        Record::Member { user: "root", role: ADMIN_ROLE }.to_key(),
        Record::User("app").to_key(),
        Record::User("root").to_key(),
    ];
    let rights = AccessControl::of(keys.iter().map(|key| (&**key, 7)));
    let may = |name| rights.permits(rights.user_id(name).unwrap(), &Permission::ADMIN);
    assert!(may("root") && !may("app"));
}

#[test]
fn enforcement_check_agrees_with_the_table() {
    let records = [
        Record::Preparation,
        Record::User("u"),
        Record::Role("r"),
        Record::Member { user: "u", role: "r" },
        Record::Member { user: "u", role: ADMIN_ROLE },
        Record::Member { user: "missing", role: ADMIN_ROLE },
    ];
    for subset in 0..1 << records.len() {
        let chosen = records.iter().enumerate().filter(|(bit, _)| subset >> bit & 1 == 1);
        let keys: Vec<_> = chosen.map(|(_, record)| record.to_key()).collect();
        let keys = || keys.iter().map(Vec::as_slice);
        let table = AccessControl::of(keys().map(|key| (key, 7)));
        assert_eq!(AccessControl::is_enforced_by(keys), table.is_enforced(), "{subset:06b}");
    }
}

/// Regression: the keys of a lease were authorized once per put, so one transaction with many puts
/// to a large lease stalled every replica.
#[test]
fn transaction_authorizes_each_lease_once() {
    let mut writer = OperationWriter::default();
    for lease in [Some(7), Some(-1), None, Some(7), Some(0), Some(-1)] {
        writer.write(&Operation::PutWithLease { key: b"k", value: None, lease, number: 0 });
    }
    assert!(Operations::new(&writer.finish(), 0).attached_leases().into_iter().eq([-1, 7]));
}
