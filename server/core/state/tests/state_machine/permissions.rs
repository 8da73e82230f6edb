//! Permission checks during apply: every command from every kind of sender, with and without each
//! required permission.

use bytes::{Bytes, BytesMut};
use protocol::{Condition, KeyRange, Lifetime, Operation, Relation};
use state::fuzzing::harness::*;
use state::{
    ADMIN_ROLE, ADMINISTRATOR, CREDENTIAL_LEVEL, Command, Credential, Denial, EntryBuilder,
    EntryError, Expect, Grant, HISTORY_LEVEL, KEY_BYTES_MAX, LeaseCommand, LockTerms, Origin,
    Outcome, Record, ResourceKind, SESSION_WINDOW, Verb, Verbs, Wait, encode_command,
    encode_lock_names, set_principal,
};

use crate::golden::check;
use crate::kv_operations;
use crate::shorthands::{node_at, transaction};

/// A required permission: a verb on one name, or on a prefix if the name ends in a slash.
type Need = (Verb, ResourceKind, &'static str);

const READ: Verb = Verb::Read;
const WRITE: Verb = Verb::Write;
const KEYS: ResourceKind = ResourceKind::Keys;
const LOCKS: ResourceKind = ResourceKind::Locks;

fn signed(user: u64, origin: Origin, command: &Command) -> BytesMut {
    signed_with(user, Credential::NONE, origin, command)
}

fn signed_with(user: u64, credential: Credential, origin: Origin, command: &Command) -> BytesMut {
    let mut encoded = BytesMut::new();
    encode_command(origin, command, &mut encoded);
    if user != 0 {
        set_principal(user, credential, &mut encoded);
    }
    encoded
}

/// Applies a command on behalf of a user.
fn run(node: &mut Node, user: u64, origin: Origin, command: &Command) -> Outcome {
    apply(node, &signed(user, origin, command)).unwrap()
}

fn entry_of(command: &[u8]) -> Bytes {
    let mut entry = EntryBuilder::new();
    entry.begin(1_000);
    entry.push(command);
    entry.finish()
}

fn apply(node: &mut Node, command: &[u8]) -> Result<Outcome, EntryError> {
    let (index, mut out) = (node.state.applied_index() + 1, Vec::new());
    node.apply_payload(index, &entry_of(command), &mut out).map_err(|error| error.source)?;
    assert_eq!(node.state.hash(), node.state.recompute_hash());
    Ok(out.first().unwrap().outcome)
}

fn set(node: &mut Node, record: Record<'_>) {
    let put = Command::Put { key: record.to_key().into(), value: bytes("") };
    assert!(matches!(run(node, ADMINISTRATOR, Origin::NONE, &put), Outcome::Put { .. }));
}

/// Returns a node with one user who has these permissions, and the user's ID.
fn node(needs: &[Need]) -> (Node, u64) {
    let mut node = node_at(HISTORY_LEVEL);
    node.outcome(Origin::NONE, put("a", "1"));
    set(&mut node, Record::User("u"));
    set(&mut node, Record::Member { user: "u", role: "r" });
    for (verb, over, name) in needs {
        let names = if name.ends_with('/') { KeyRange::prefix(*name) } else { one(name) };
        let verbs = Verbs::of([*verb]);
        let grant = if verb.is_scoped() {
            Grant { verbs, over: *over, start: name.as_bytes(), end: names.end.as_deref() }
        } else {
            Grant { verbs, over: *over, start: b"", end: None }
        };
        set(&mut node, Record::Grant { role: "r", grant });
    }
    let user = node.state.access_control().user_id("u").unwrap();
    (node, user)
}

fn is_forbidden(outcome: Outcome) -> bool {
    matches!(outcome, Outcome::Forbidden(_))
}

fn one(key: &str) -> KeyRange {
    KeyRange::key(bytes(key))
}

/// Regression test: the length limit of a session record did not allow for the user ID. A
/// checkpoint therefore failed to load if it held the largest possible authenticated session: one
/// with the longest label and a full response cache.
#[test]
fn largest_authenticated_session_is_restored() {
    let (mut node, user) = node(&[(WRITE, KEYS, "missing")]);
    let label = Bytes::from(vec![b'x'; KEY_BYTES_MAX]);
    let open = Command::SessionOpen { ttl_ms: 10_000, nonce: 1, label };
    let Outcome::SessionOpened { session, .. } = run(&mut node, user, Origin::NONE, &open) else {
        panic!("the session was not opened");
    };
    let mut entry = EntryBuilder::new();
    entry.begin(1_000);
    for sequence in 1..=SESSION_WINDOW {
        entry.push(&signed(user, waiting_from(session, sequence, 1), &delete("missing")));
    }
    let (index, mut out) = (node.state.applied_index() + 1, Vec::new());
    node.apply_payload(index, &entry.finish(), &mut out).unwrap();
    assert!(out.iter().all(|applied| matches!(applied.outcome, Outcome::Deleted { .. })));

    assert_eq!(restore(&snapshot(&node)).state.hash(), node.state.hash());
}

#[test]
fn authenticated_commands_and_sessions_keep_their_bytes() {
    let (mut node, user) = node(&[(READ, KEYS, "a"), (WRITE, LOCKS, "l"), (Verb::Tail, KEYS, "")]);
    let open = Command::SessionOpen { ttl_ms: 10_000, nonce: 5, label: bytes("golden") };
    let mut entry = EntryBuilder::new();
    entry.begin(1_700_000_000_000);
    entry.push(&signed(user, Origin::NONE, &open));
    entry.push(&signed(user, from(1, 1), &acquire("l", Wait::Try)));
    entry.push(&signed(user, from(1, 2), &put("a", "2")));
    let entry = entry.finish();
    check("entry_signed.bin", &entry);
    let (index, mut applied) = (node.state.applied_index() + 1, Vec::new());
    node.apply_payload(index, &entry, &mut applied).unwrap();
    let outcomes: Vec<Outcome> = applied.iter().map(|applied| applied.outcome).collect();
    assert!(
        matches!(outcomes[..], [Outcome::SessionOpened { session: 1, .. }, Outcome::Granted { .. }, refused] if is_forbidden(refused)),
        "{outcomes:?}"
    );
    assert_eq!(node.state.session(1).map(|session| session.user), Some(user));
    check("snapshot_users.bin", &snapshot(&node));
}

#[test]
fn revision_author_is_recorded_and_survives_a_snapshot() {
    let (mut node, user) = node(&[(WRITE, KEYS, "a"), (WRITE, KEYS, "b")]);
    let first = node.state.revision() + 1;
    // The five puts are close enough in time that consecutive revisions by one user share a single
    // record of time and author.
    let senders = [user, user, ADMINISTRATOR, user, ADMINISTRATOR];
    for (sender, key) in senders.into_iter().zip(["a", "b", "a", "b", "a"]) {
        assert!(!is_forbidden(run(&mut node, sender, Origin::NONE, &put(key, "2"))));
    }
    for node in [&node, &restore(&snapshot(&node))] {
        let made =
            (first..).take(senders.len()).map(|revision| node.state.revision_meta(revision).user);
        assert_eq!(made.collect::<Vec<_>>(), senders);
    }
}

/// Asserts that the test table `$rows` has a row for each enum variant in the first list. A variant
/// that is in neither list fails to compile.
macro_rules! assert_rows {
    ($rows:ident have [$($kind:pat_param),+] but not [$($without:pat_param),*]) => {
        for (row, _) in &$rows {
            let ($($kind)|+ $(| $without)*) = row;
        }
        $(assert!($rows.iter().any(|(row, _)| matches!(row, $kind)), "no row: {}", stringify!($kind));)+
    };
}

/// Returns every kind of condition with its required permissions.
fn conditions() -> Vec<(Condition, Vec<Need>)> {
    let conditions = vec![
        (Condition::value("a", "1"), vec![(READ, KEYS, "a")]),
        (Condition::every_value(one("a"), Relation::Equal, "1"), vec![(READ, KEYS, "a")]),
        (Condition::exists("a"), vec![(READ, KEYS, "a")]),
        (Condition::holds("l", 1), vec![(READ, LOCKS, "l")]),
    ];
    assert_rows!(conditions have [
        Condition::Value { .. }, Condition::Values { .. }, Condition::Number { .. },
        Condition::Holds { .. }
    ] but not [
        // This condition needs a later feature level, and has its own test.
        Condition::Counter { .. }
    ]);
    conditions
}

/// Returns every kind of replicated operation with its required permissions.
fn operations() -> Vec<(Operation, Vec<Need>)> {
    let mut operations = vec![
        (Operation::put("a", "2"), vec![(WRITE, KEYS, "a")]),
        (Operation::put_for(Lifetime::Millis(5), "a", "2"), vec![(WRITE, KEYS, "a")]),
        (Operation::put_sequential(Lifetime::Endless, "q/", "2"), vec![(WRITE, KEYS, "q/")]),
        (Operation::Delete(one("a")), vec![(WRITE, KEYS, "a")]),
        (Operation::add("a", 1), vec![(WRITE, KEYS, "a"), (READ, KEYS, "a")]),
        (Operation::advance("a", 9), vec![(WRITE, KEYS, "a")]),
    ];
    for (condition, needs) in conditions() {
        operations.push((Operation::Require(condition.clone()), needs.clone()));
        // A condition needs its permission even after a false condition, where it is never
        // evaluated.
        let conditions = vec![Condition::exists("z"), condition];
        let needs = [needs, vec![(READ, KEYS, "z")]].concat();
        operations.push((Operation::If { conditions, then: vec![], otherwise: vec![] }, needs));
    }
    // `Operation` is not exhaustive, so the lint takes the compiler's place for a new variant.
    #[deny(clippy::wildcard_enum_match_arm)]
    let kind = |(operation, _): &(Operation, _)| match operation {
        Operation::If { .. } => 0,
        Operation::Require(_) => 1,
        Operation::Put { .. } => 2,
        Operation::Delete(_) => 3,
        Operation::Add { .. } => 4,
        Operation::PutSequential { .. } => 5,
        Operation::Advance { .. } => 6,
        // Reads are not part of the command, and a numbered put cannot be in an `if`. The tests of
        // the service and of the APIs cover their permissions. An append has a test of its own.
        Operation::Read(_) | Operation::PutNumbered { .. } | Operation::LogAppend { .. } => {
            panic!("{operation:?} has no row")
        }
        _ => unreachable!(),
    };
    for wanted in 0..=6 {
        assert!(operations.iter().any(|row| kind(row) == wanted), "no row of kind {wanted}");
    }
    operations
}

/// Returns variants of `operation`: on its own, in each branch of an `if`, and in each branch of a
/// nested `if`.
fn placed(operation: Operation) -> Vec<Operation> {
    let branches = |inner: &Operation| {
        [(vec![inner.clone()], vec![]), (vec![], vec![inner.clone()])]
            .map(|(then, otherwise)| Operation::If { conditions: vec![], then, otherwise })
    };
    let once = branches(&operation);
    let twice: Vec<Operation> = once.iter().flat_map(branches).collect();
    [operation].into_iter().chain(once).chain(twice).collect()
}

/// Returns every kind of client command, each with its required permissions.
fn commands() -> Vec<(Command, Vec<Need>)> {
    let mut commands: Vec<(Command, Vec<Need>)> = Vec::new();
    for (operation, needs) in operations() {
        for operation in placed(operation) {
            commands.push((transaction(&[operation]), needs.clone()));
        }
    }
    let KeyRange { start, end } = one("a");
    let others = encode_lock_names([b"m".as_slice()]);
    let (terms, wait) = (LockTerms::PLAIN, Wait::Try);
    commands.extend([
        (put("a", "2"), vec![(WRITE, KEYS, "a")]),
        (delete("a"), vec![(WRITE, KEYS, "a")]),
        (Command::DeleteRange { start, end }, vec![(WRITE, KEYS, "a")]),
        (compare_and_set("a", Expect::Absent, None), vec![(WRITE, KEYS, "a"), (READ, KEYS, "a")]),
        (acquire("l", Wait::Try), vec![(WRITE, LOCKS, "l")]),
        (
            Command::LockAcquire { name: bytes("l"), others, terms, wait },
            vec![(WRITE, LOCKS, "l"), (WRITE, LOCKS, "m")],
        ),
        (release("l", 1), vec![]),
        (Command::KeepPlace { reader: bytes("x"), revision: 1 }, vec![(Verb::Tail, KEYS, "x")]),
        (Command::Compact { revision: 1, by_leader: false }, vec![(Verb::Admin, KEYS, "x")]),
        (Command::JumpAhead { number: 1 }, vec![(Verb::Admin, KEYS, "x")]),
        (Command::LockRevoke { name: bytes("l"), token: 1 }, vec![(Verb::Admin, KEYS, "x")]),
        (Command::SessionOpen { ttl_ms: 1_000, nonce: 9, label: bytes("") }, vec![]),
        (Command::SessionClose { session: 9 }, vec![]),
    ]);
    assert_rows!(commands have [
        Command::Put { .. }, Command::Delete { .. }, Command::DeleteRange { .. },
        Command::CompareAndSet { .. }, Command::Transaction { .. }, Command::Compact { .. },
        Command::JumpAhead { .. }, Command::KeepPlace { .. }, Command::SessionOpen { .. },
        Command::SessionClose { .. }, Command::LockAcquire { .. }, Command::LockRelease { .. },
        Command::LockRevoke { .. }
    ] but not [
        // These commands need a later feature level, and have their own tests below.
        Command::HideHistory { .. }, Command::Import { .. },
        // The ACLs of the znodes authorize this command.
        Command::Tree { .. },
        // Only the leader issues these commands.
        Command::CompactPart { .. },
        Command::Expire, Command::ExpireBatch { .. }, Command::SessionExpire { .. },
        Command::LockCancel { .. },
        // The permissions for a lease depend on the lease's keys, and a separate test covers them.
        Command::Lease(_),
        // This command needs a higher feature level, and has its own test.
        Command::SetMetadata { .. }
    ]);
    commands
}

/// Returns the session and sequence numbers to send `command` with. For lock commands, opens a
/// session that the sender owns.
fn origin(node: &mut Node, user: u64, command: &Command) -> Origin {
    if !matches!(command, Command::LockAcquire { .. } | Command::LockRelease { .. }) {
        return Origin::NONE;
    }
    let open = Command::SessionOpen { ttl_ms: 10_000, nonce: 1, label: bytes("") };
    let Outcome::SessionOpened { session, .. } = run(node, user, Origin::NONE, &open) else {
        panic!("every user may open a session")
    };
    from(session, 1)
}

#[test]
fn command_requires_each_of_its_permissions() {
    for (command, needs) in commands() {
        let (mut all, user) = node(&needs);
        let origin_of = |node: &mut Node, user| origin(node, user, &command);
        for missing in 0..needs.len() {
            let mut fewer = needs.clone();
            fewer.remove(missing);
            let (mut node, user) = node(&fewer);
            let origin = origin_of(&mut node, user);
            let before = node.state.revision();
            assert!(is_forbidden(run(&mut node, user, origin, &command)), "{command:?} {fewer:?}");
            assert_eq!(node.state.revision(), before, "the revision must not change");
        }
        let mut for_admin = all.clone();
        let origin = origin_of(&mut for_admin, ADMINISTRATOR);
        assert!(!is_forbidden(run(&mut for_admin, ADMINISTRATOR, origin, &command)), "{command:?}");
        if origin == Origin::NONE {
            for unknown_user in [0, user + 100] {
                assert!(is_forbidden(run(&mut all.clone(), unknown_user, origin, &command)));
            }
        }
        let origin = origin_of(&mut all, user);
        assert!(!is_forbidden(run(&mut all, user, origin, &command)), "{command:?} {needs:?}");
    }
}

#[test]
fn counter_condition_requires_permission_to_read_its_key() {
    let require = Operation::Require(Condition::counter("a", Relation::Equal, 1));
    for (need, is_denied) in
        [((READ, KEYS, "a"), false), ((READ, KEYS, "b"), true), ((WRITE, KEYS, "a"), true)]
    {
        let (mut node, user) = node(&[need]);
        node.raise(state::RELEASE_0_2_LEVEL);
        let command = transaction(std::slice::from_ref(&require));
        let signed = signed_with(user, Credential::CERTIFICATE, Origin::NONE, &command);
        assert_eq!(is_forbidden(apply(&mut node, &signed).unwrap()), is_denied, "{need:?}");
    }
}

#[test]
fn append_in_any_branch_requires_permission_to_write_its_log() {
    for operation in placed(Operation::log_append("a", ["message"])) {
        for (need, is_denied) in
            [((WRITE, KEYS, "a"), false), ((WRITE, KEYS, "b"), true), ((READ, KEYS, "a"), true)]
        {
            let (mut node, user) = node(&[need]);
            node.raise(state::RELEASE_0_2_LEVEL);
            let command = transaction(std::slice::from_ref(&operation));
            let signed = signed_with(user, Credential::CERTIFICATE, Origin::NONE, &command);
            assert_eq!(is_forbidden(apply(&mut node, &signed).unwrap()), is_denied, "{need:?}");
        }
    }
}

/// Returns every kind of command on the keys in `start..end`, each with the verb that it needs.
fn range_commands(start: &str, end: Option<&str>) -> Vec<(Command, Verb)> {
    let (range, relation) =
        (KeyRange { start: bytes(start), end: end.map(bytes) }, Relation::Equal);
    let mut operations = vec![(Operation::Delete(range.clone()), WRITE)];
    for condition in [
        Condition::every_value(range.clone(), relation, "1"),
        Condition::every(range.clone(), protocol::Property::Version, relation, 1),
    ] {
        operations.push((Operation::Require(condition.clone()), READ));
        let conditions = vec![condition];
        operations.push((Operation::If { conditions, then: vec![], otherwise: vec![] }, READ));
    }
    let mut commands = vec![(Command::DeleteRange { start: range.start, end: range.end }, WRITE)];
    for (operation, verb) in operations {
        commands.extend(placed(operation).into_iter().map(|it| (transaction(&[it]), verb)));
    }
    let (start, end) = (start.as_bytes(), end.map(str::as_bytes));
    let read = state::Operation::CheckRead { start, end, revision: 0, page: None, number: 0 };
    let delete = state::Operation::DeleteUnlimited { start, end };
    let condition = state::Operation::LeaseCondition { start, end, relation, lease: 0 };
    let mut writer = state::OperationWriter::default();
    writer.write_if(|it| it.write(&condition), |_| {}, |_| {});
    commands.extend([
        (kv_operations::transaction(&[read]), READ),
        (kv_operations::transaction(&[delete]), WRITE),
        (Command::Transaction { operations: writer.finish() }, READ),
    ]);
    commands
}

/// Returns whether a user may run `command` with only `verb` on these key ranges.
fn is_allowed_with(verb: Verb, ranges: &[(&str, Option<&str>)], command: &Command) -> bool {
    let (mut node, user) = node(&[]);
    for (start, end) in ranges {
        let (start, end) = (start.as_bytes(), end.map(str::as_bytes));
        let grant = Grant { verbs: Verbs::of([verb]), over: KEYS, start, end };
        set(&mut node, Record::Grant { role: "r", grant });
    }
    node.raise(state::LEASE_LEVEL);
    let command = signed_with(user, Credential::CERTIFICATE, Origin::NONE, command);
    !is_forbidden(apply(&mut node, &command).unwrap())
}

#[test]
fn whole_range_of_an_operation_needs_permission() {
    let grants = [("b", Some("d")), ("e", Some("g")), ("x", None)];
    for (start, end, is_covered) in [
        ("b", Some("d"), true),
        ("c", Some("c\0"), true),
        ("x", Some("z"), true),
        ("b", Some("d\0"), false),
        ("a", Some("c"), false),
        ("c", Some("f"), false),
        ("b", None, false),
        ("w", None, false),
        ("", None, false),
    ] {
        for (command, needed) in range_commands(start, end) {
            for verb in [READ, WRITE] {
                let expected = is_covered && verb == needed;
                assert_eq!(
                    is_allowed_with(verb, &grants, &command),
                    expected,
                    "{verb:?} {command:?}"
                );
            }
        }
    }
}

#[test]
fn whole_range_of_a_sequential_put_needs_permission() {
    let command = transaction(&[Operation::put_sequential(Lifetime::Endless, "q", "1")]);
    for (start, end, expected) in [("q0", "q:", true), ("q1", "q:", false), ("q", "q9", false)] {
        assert_eq!(
            is_allowed_with(WRITE, &[(start, Some(end))], &command),
            expected,
            "{start}..{end}"
        );
    }
}

#[test]
fn session_ownership_is_enforced_and_survives_a_snapshot() {
    let (mut node, user) = node(&[(WRITE, KEYS, "a")]);
    set(&mut node, Record::User("v"));
    set(&mut node, Record::Member { user: "v", role: "r" });
    let other = node.state.access_control().user_id("v").unwrap();
    let session = origin(&mut node, user, &release("l", 1)).session;
    let close = Command::SessionClose { session };
    let mut restored = restore(&snapshot(&node));
    assert_eq!(restored.state.hash(), node.state.hash());
    for node in [&mut node, &mut restored] {
        assert!(is_forbidden(run(node, other, from(session, 1), &put("a", "2"))));
        // Regression test: another user's command advanced the session's deduplication window past
        // the owner's unanswered requests.
        let ahead = Origin { session, sequence: 5_000, lowest_unanswered: 5_000 };
        assert!(is_forbidden(run(node, other, ahead, &put("a", "2"))));
        assert!(is_forbidden(run(node, other, Origin::NONE, &close)));
        let tied = transaction(&[Operation::put_for(Lifetime::Session(session), "a", "2")]);
        assert!(
            is_forbidden(run(node, other, Origin::NONE, &tied)),
            "the session belongs to another user"
        );
        assert!(!is_forbidden(run(node, user, Origin::NONE, &tied)));
        let done = run(node, user, from(session, 1), &put("a", "2"));
        assert!(matches!(done, Outcome::Put { .. }), "{done:?}");
        assert!(
            is_forbidden(run(node, other, from(session, 1), &put("a", "2"))),
            "the cached response must not leak"
        );
        let closed = Outcome::SessionClosed { session, existed: true };
        assert_eq!(run(node, user, Origin::NONE, &close), closed);
    }
}

#[test]
fn administrator_can_close_any_session() {
    let (mut node, user) = node(&[]);
    set(&mut node, Record::User("root"));
    set(&mut node, Record::Member { user: "root", role: ADMIN_ROLE });
    let root = node.state.access_control().user_id("root").unwrap();
    let session = origin(&mut node, user, &release("l", 1)).session;
    let closed = run(&mut node, root, Origin::NONE, &Command::SessionClose { session });
    assert_eq!(closed, Outcome::SessionClosed { session, existed: true });
}

/// Users may already exist during a restore, because they come from the backup or one of them runs
/// the restore.
#[test]
fn revision_bump_ignores_reserved_keys() {
    let (mut node, _) = node(&[]);
    let jump = Command::JumpAhead { number: 1 << 40 };
    let one = Outcome::NotEmpty { keys: 1, locks: 0 };
    assert_eq!(run(&mut node, ADMINISTRATOR, Origin::NONE, &jump), one);
    run(&mut node, ADMINISTRATOR, Origin::NONE, &delete("a"));
    let ahead = Outcome::JumpedAhead { revision: 1 << 40 };
    assert_eq!(run(&mut node, ADMINISTRATOR, Origin::NONE, &jump), ahead);
}

/// A write succeeds but its response is lost, and the user's permission is revoked before the
/// client retries. The retry must still get the original response.
#[test]
fn retry_gets_cached_response_after_permission_is_revoked() {
    let (mut node, user) = node(&[(WRITE, KEYS, "a")]);
    let origin = from(origin(&mut node, user, &release("l", 1)).session, 1);
    let done = run(&mut node, user, origin, &put("a", "2"));
    let member = Record::Member { user: "u", role: "r" }.to_key();
    run(&mut node, ADMINISTRATOR, Origin::NONE, &Command::Delete { key: member.into() });
    assert_eq!(run(&mut node, user, origin, &put("a", "2")), done);
    assert!(is_forbidden(run(&mut node, user, from(origin.session, 2), &put("a", "2"))));
}

#[test]
fn deleting_the_last_user_disables_access_control() {
    let (mut node, _) = node(&[]);
    assert!(is_forbidden(run(&mut node, 0, Origin::NONE, &put("a", "2"))));
    let key = Record::User("u").to_key().into();
    run(&mut node, ADMINISTRATOR, Origin::NONE, &Command::Delete { key });
    assert!(matches!(run(&mut node, 0, Origin::NONE, &put("a", "2")), Outcome::Put { .. }));
}

const TOKEN: Record<'static> = Record::Token { hash: [7; 32], user: "u" };

/// Regression test: a revoked token or an old password could still write through a lagging
/// follower.
#[test]
fn command_is_rejected_once_its_credential_is_revoked() {
    let (mut node, user) = node(&[(WRITE, KEYS, "a")]);
    node.raise(CREDENTIAL_LEVEL);
    set(&mut node, TOKEN);
    let revision = node.state.get(&Record::User("u").to_key()).unwrap().mod_revision;
    let (password, token) =
        (Credential::of_password("u", revision), Credential::of_token(&TOKEN.to_key()));
    let accepted = |node: &mut Node| {
        [password, token, Credential::CERTIFICATE, Credential::NONE].map(|credential| {
            let outcome = apply(node, &signed_with(user, credential, Origin::NONE, &put("a", "2")));
            outcome.unwrap() != Outcome::Forbidden(Denial::Credential)
        })
    };
    assert_eq!(accepted(&mut node), [true, true, true, false]);
    set(&mut node, Record::User("u"));
    assert_eq!(accepted(&mut node), [false, true, true, false]);
    let mut node = restore(&snapshot(&node));
    assert_eq!(accepted(&mut node), [false, true, true, false]);
    run(&mut node, ADMINISTRATOR, Origin::NONE, &Command::Delete { key: TOKEN.to_key().into() });
    assert_eq!(accepted(&mut node), [false, false, true, false]);
}

#[test]
fn credential_is_valid_only_from_its_feature_level_on() {
    let (mut node, user) = node(&[(WRITE, KEYS, "a")]);
    let command = signed_with(user, Credential::CERTIFICATE, Origin::NONE, &put("a", "2"));
    assert_eq!(apply(&mut node, &command), Err(EntryError::TooEarly { position: 0 }));
    let without = signed(user, Origin::NONE, &put("a", "2"));
    assert!(matches!(apply(&mut node, &without), Ok(Outcome::Put { .. })));
}

#[test]
fn commands_with_credentials_keep_their_bytes() {
    let mut entry = EntryBuilder::new();
    entry.begin(1_700_000_000_005);
    let (password, token) =
        (Credential::of_password("u", 3), Credential::of_token(&TOKEN.to_key()));
    for credential in [password, token, Credential::CERTIFICATE] {
        entry.push(&signed_with(0x1234, credential, Origin::NONE, &put("a", "2")));
    }
    check("entry_credentials.bin", &entry.finish());
}

#[test]
fn hiding_history_requires_an_administrator() {
    let hide = Command::HideHistory { revision: 1 };
    let denial = |verb| hide.to_ref().first_denial(|permission| permission.verb == verb);
    assert!(denial(Verb::Admin).is_none() && denial(Verb::Write).is_some());
}

#[test]
fn import_requires_an_administrator() {
    let begin = crate::imports::batch(1, 1, protocol::ImportStep::Begin, &[]);
    let denial = |verb| begin.to_ref().first_denial(|permission| permission.verb == verb);
    assert!(denial(Verb::Admin).is_none() && denial(Verb::Write).is_some());
}

#[test]
fn put_with_a_lease_needs_write_permission_on_the_keys_of_that_lease() {
    let (mut node, user) = node(&[(WRITE, KEYS, "own/")]);
    node.raise(state::LEASE_LEVEL);
    let attach =
        |key, lease| kv_operations::transaction(&[kv_operations::set(key, Some("1"), Some(lease))]);
    for command in
        [kv_operations::grant(1), kv_operations::grant(2), attach("own/a", 1), attach("other", 2)]
    {
        run(&mut node, ADMINISTRATOR, Origin::NONE, &command);
    }
    let read = kv_operations::transaction(&[kv_operations::read_at(0)]);
    let mut run = |command| {
        apply(&mut node, &signed_with(user, Credential::CERTIFICATE, Origin::NONE, command))
            .unwrap()
    };
    let (own, foreign) = (attach("own/b", 1), attach("own/b", 2));
    assert!(matches!(run(&own), Outcome::Transaction { changed: true, .. }));
    assert_eq!(run(&foreign), Outcome::Forbidden(Denial::Keys(WRITE)));
    assert_eq!(run(&read), Outcome::Forbidden(Denial::Keys(READ)));
}

#[test]
fn only_administrators_and_nodes_change_the_cluster_metadata() {
    let (mut node, user) = node(&[(WRITE, KEYS, "a")]);
    node.raise(state::LEASE_LEVEL);
    let key = state::MetadataKey { kind: state::MetadataKind::NoSpaceAlarm, node: 1 };
    let mut is_allowed = |user, by_node| {
        let command = Command::SetMetadata { key, change: state::MetadataChange::Delete, by_node };
        let command = signed_with(user, Credential::CERTIFICATE, Origin::NONE, &command);
        !is_forbidden(apply(&mut node, &command).unwrap())
    };
    assert!(is_allowed(ADMINISTRATOR, false) && is_allowed(0, true));
    assert!(!is_allowed(user, false) && !is_allowed(user, true) && !is_allowed(0, false));
}

#[test]
fn leader_expires_batches_under_access_control_and_users_cannot() {
    let (mut node, user) = node(&[(WRITE, KEYS, "a")]);
    node.raise(state::EXPIRY_BATCH_LEVEL);
    let mut is_allowed = |user| {
        let command = Command::ExpireBatch { keys_max: 1 };
        let command = signed_with(user, Credential::CERTIFICATE, Origin::NONE, &command);
        !is_forbidden(apply(&mut node, &command).unwrap())
    };
    assert!(is_allowed(0) && !is_allowed(user));
}

#[test]
fn revoking_or_renewing_a_lease_needs_write_permission_on_its_keys() {
    let (mut node, user) = node(&[(WRITE, KEYS, "mine")]);
    node.raise(state::LEASE_LEVEL);
    let credential = Credential::CERTIFICATE;
    for (id, key) in [(1, "mine"), (2, "other")] {
        let grant = LeaseCommand::Grant { id, ttl_s: 600, remaining_ms: u64::MAX };
        let attach = kv_operations::transaction(&[kv_operations::set(key, Some("1"), Some(id))]);
        run(&mut node, ADMINISTRATOR, Origin::NONE, &Command::Lease(grant));
        run(&mut node, ADMINISTRATOR, Origin::NONE, &attach);
        let session = node.state.lease_session(id).unwrap();
        for (command, is_allowed) in [
            (LeaseCommand::Expire { session, deadline_ms: 0 }, false),
            (LeaseCommand::Renew { session }, key == "mine"),
            (LeaseCommand::Revoke { id }, key == "mine"),
        ] {
            let signed = signed_with(user, credential, Origin::NONE, &Command::Lease(command));
            assert_eq!(
                is_forbidden(apply(&mut node, &signed).unwrap()),
                !is_allowed,
                "{command:?}"
            );
        }
    }
}
