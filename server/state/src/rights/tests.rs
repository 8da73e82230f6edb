//! Compares permission checks with a naive model at every range boundary.

use super::*;

type Granted<'a> = (Verb, Over, &'a [u8], Option<&'a [u8]>);

/// The naive model: checks one name against each grant, without merging ranges.
fn model(grants: &[Granted<'_>], verb: Verb, over: Over, name: &[u8]) -> bool {
    grants.iter().any(|(granted, names, start, end)| {
        (*granted, *names) == (verb, over)
            && *start <= name
            && end.is_none_or(|end| name < end)
            && (over == Over::Locks || name < OWN_KEYS)
    })
}

fn rights(grants: &[Granted<'_>]) -> Rights {
    let mut keys = vec![
        Record::User("u").to_key(),
        Record::Member { user: "u", role: "r" }.to_key(),
        Record::Member { user: "u", role: "s" }.to_key(),
    ];
    for (place, (verb, over, start, end)) in grants.iter().enumerate() {
        let grant = Right { verbs: Verbs::of([*verb]), over: *over, start, end: *end };
        // Spread the grants over two roles, whose permissions must be combined.
        keys.push(Record::Grant { role: ["r", "s"][place % 2], grant }.to_key());
    }
    keys.sort_unstable();
    Rights::of(keys.iter().map(|key| (key.as_slice(), 7)))
}

const NAMES: [&[u8]; 9] = [b"", b"a", b"a\0", b"b", b"ba", b"c", b"\xff", OWN_KEYS, &[0xff; 34]];

#[test]
fn what_is_permitted_is_what_a_naive_model_permits() {
    let range = |start: usize, end: usize| (NAMES[start], NAMES.get(end).copied());
    let ranges =
        [range(1, 2), range(1, 3), range(3, 5), range(5, 5), range(5, 3), range(4, 9), range(0, 9)];
    for first in ranges {
        for second in ranges {
            for over in [Over::Keys, Over::Locks] {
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
fn permits(rights: &Rights, demand: &Demand<'_>) -> bool {
    rights.permits(rights.number_of("u").unwrap(), demand)
}

fn check(rights: &Rights, grants: &[Granted<'_>], over: Over) {
    for verb in [Verb::Read, Verb::Write, Verb::Watch] {
        let may = |name: &[u8]| model(grants, verb, over, name);
        for name in NAMES {
            let target = if over == Over::Keys { Target::Key(name) } else { Target::Lock(name) };
            assert_eq!(
                permits(rights, &Demand { verb, target }),
                may(name),
                "{grants:?} {verb:?} {name:?}"
            );
        }
        for (place, start) in NAMES.into_iter().enumerate() {
            for end in NAMES[place + 1..].iter().copied().map(Some).chain([None]) {
                let within = |name: &[u8]| start <= name && end.is_none_or(|end| name < end);
                // `NAMES` contains every range boundary, so a name between two entries behaves like
                // the lower one.
                let all = NAMES.into_iter().filter(|name| within(name)).all(may);
                let is_open = end.is_none() && !has_no_end(grants, verb, over);
                let target = if over == Over::Keys {
                    Target::Keys(start, end)
                } else {
                    Target::Locks(start, end)
                };
                let permits = permits(rights, &Demand { verb, target });
                assert_eq!(permits, all && !is_open, "{grants:?} {verb:?} {start:?} {end:?}");
            }
        }
    }
}

/// Returns whether a grant of `verb` is unbounded. Key grants never are, because they end before
/// the reserved keys.
fn has_no_end(grants: &[Granted<'_>], verb: Verb, over: Over) -> bool {
    over == Over::Locks
        && grants.iter().any(|(granted, _, _, end)| *granted == verb && end.is_none())
}

#[test]
fn nobody_but_administrators_and_backups_sees_how_passwords_are_kept() {
    let everything = [Verb::Read, Verb::Write, Verb::Watch, Verb::Tail]
        .map(|verb| (verb, Over::Keys, &b""[..], None));
    let own = Record::User("u").to_key();
    for verb in [Verb::Read, Verb::Write, Verb::Watch] {
        assert!(!permits(&rights(&everything), &Demand::key(verb, &own)), "{verb:?}");
        assert!(permits(&rights(&everything), &Demand::keys(verb, b"", Some(OWN_KEYS))));
    }
    let backup = rights(&[(Verb::Backup, Over::Keys, b"", None)]);
    assert!(permits(&backup, &Demand::key(Verb::Read, &own)));
    assert!(!permits(&backup, &Demand::key(Verb::Write, &own)));
    let admin = rights(&[(Verb::Admin, Over::Keys, b"", None)]);
    assert!(permits(&admin, &Demand::key(Verb::Write, &own)));
    assert!(admin.permits(ADMINISTRATOR, &Demand::ADMIN) && !admin.permits(8, &Demand::ADMIN));
}

#[test]
fn records_are_read_as_they_were_written_and_nothing_else_is() {
    let grant = Right {
        verbs: Verbs::of([Verb::Read, Verb::Tail]),
        over: Over::Locks,
        start: b"a\0b",
        end: Some(b"c"),
    };
    let records = [
        Record::Preparation,
        Record::User("größe"),
        Record::Member { user: "u", role: "r" },
        Record::Role("r"),
        Record::Grant { role: "r", grant },
        Record::Grant { role: "r", grant: Right { end: None, ..grant } },
        Record::Token { hash: [7; 32], user: "u" },
    ];
    for record in records {
        let key = record.to_key();
        assert_eq!(Record::of(&key), Some(record));
        assert!(key.as_slice() > OWN_KEYS);
    }
    let own = |rest: &[u8]| [OWN_KEYS, rest].concat();
    for key in [
        own(b""),
        own(b"u"),
        own(b"p1"),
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
fn user_that_is_added_again_has_none_of_the_rights_of_its_namesake() {
    let user = Record::User("u").to_key();
    let number = |revision| Rights::of([(&*user, revision)].into_iter()).number_of("u");
    assert_eq!(number(7), number(7));
    assert_ne!(number(7), number(8));
    assert!(!Rights::default().has_users());
}

#[test]
fn nobody_is_asked_while_rights_are_prepared() {
    let admin = Record::Member { user: "u", role: ADMIN_ROLE };
    let [user, preparation, admin] =
        [Record::User("u"), Record::Preparation, admin].map(Record::to_key);
    let has_users = |keys: &[&[u8]]| Rights::of(keys.iter().map(|key| (*key, 7))).has_users();
    assert!(has_users(&[&user]) && !has_users(&[&preparation, &user]));
    assert!(has_users(&[&admin, &preparation, &user]), "a leftover preparation key has no effect");
}

/// Regression test: user IDs were the creation revision, so users created together shared their
/// permissions.
#[test]
fn users_that_were_added_together_have_their_own_rights() {
    let keys = [
        Record::Member { user: "root", role: ADMIN_ROLE }.to_key(),
        Record::User("app").to_key(),
        Record::User("root").to_key(),
    ];
    let rights = Rights::of(keys.iter().map(|key| (&**key, 7)));
    let may = |name| rights.permits(rights.number_of(name).unwrap(), &Demand::ADMIN);
    assert!(may("root") && !may("app"));
}
