//! Tests of authentication and permissions on a node whose state may lag.

use protocol::KeyRange;
use state::{Denial, Grant, RESERVED_KEYS, Record, ResourceKind, Verb, Verbs};

use super::*;
use crate::authenticator::Proof;
use protocol::Operation;
use replica::ClientId;
use state::Outcome;

fn grant_key() -> Vec<u8> {
    let verbs = Verbs::of([Verb::Read, Verb::Write]);
    let grant = Grant { verbs, over: ResourceKind::Keys, start: b"", end: None };
    Record::Grant { role: "r", grant }.to_key()
}

/// Returns a connection to a node that holds the key `k` and `keys`.
fn connection_with(keys: &[Vec<u8>], caller: Caller) -> Dispatcher<OutputQueue> {
    let keys = keys.iter().cloned().chain([b"k".to_vec()]);
    let node = node_after(keys.map(|key| (key, Vec::new())));
    node.open(caller, OutputQueue::default())
}

/// Returns a connection to a follower as the user `u`, whose role has no permissions yet.
fn connection_of_user() -> Dispatcher<OutputQueue> {
    let records = [Record::User("u"), Record::Member { user: "u", role: "r" }];
    let caller = Caller::User { name: "u".to_owned(), proof: Proof::Password { revision: 2 } };
    connection_with(&records.map(Record::to_key), caller)
}

fn send(connection: &mut Dispatcher<OutputQueue>, request: Request) {
    connection.submit(1, request).unwrap();
    connection.flush();
}

/// Applies a put of `key`, normally a user or role record, and publishes the permission change, as
/// the replica would.
fn apply(connection: &Dispatcher<OutputQueue>, key: &[u8]) {
    change(connection, key, 1);
    connection.service.replica.signals.permissions_version.fetch_add(1, Ordering::Release);
}

fn error_code(connection: &mut Dispatcher<OutputQueue>) -> ErrorCode {
    let Some(Output::Reply { result: Err(error), .. }) = connection.poll() else {
        panic!("no error")
    };
    error.code
}

fn count(keys: &[Vec<u8>], range: KeyRange) -> u64 {
    let mut connection = connection_with(keys, Caller::Nobody);
    send(&mut connection, Request::Count { consistency: Consistency::Stale, revision: 0, range });
    let Some(Output::Reply { result: Ok(Response::Counted { count, .. }), .. }) = connection.poll()
    else {
        panic!()
    };
    count
}

/// Regression test: before the first administrator existed, `range` showed password hashes and
/// `del --all` deleted all users.
#[test]
fn users_are_hidden_from_ranges_before_authentication_is_enabled() {
    let users = [Record::Preparation.to_key(), Record::User("u").to_key()];
    assert_eq!(count(&users, KeyRange::all()), 1);
    assert_eq!(count(&[grant_key()], KeyRange::from("b")), 1);
    assert_eq!(
        count(&users, KeyRange::from(RESERVED_KEYS)),
        2,
        "`user list` and backups read them"
    );
}

#[test]
fn application_key_in_the_reserved_range_stays_visible_until_there_are_users() {
    let key = vec![0xff; 40];
    assert_eq!(count(std::slice::from_ref(&key), KeyRange::all()), 2);
    assert_eq!(count(&[key, grant_key()], KeyRange::all()), 1);
}

/// Regression test: a lagging follower denied a newly granted permission with a non-retryable
/// error.
#[test]
fn denial_is_final_only_if_the_permissions_were_current() {
    for (is_granted, code) in [(false, ErrorCode::PermissionDenied), (true, ErrorCode::Unavailable)]
    {
        let mut connection = connection_of_user();
        let operations = vec![Operation::get("k")];
        send(&mut connection, Request::Transaction { origin: protocol::Origin::NONE, operations });
        assert!(connection.poll().is_none());
        if is_granted {
            apply(&connection, &grant_key());
        }
        confirm(&mut connection);
        assert_eq!(error_code(&mut connection), code);
    }
}

#[test]
fn command_rejected_for_its_credential_is_retried_only_if_the_login_is_still_valid() {
    for (is_revoked, code) in [(false, ErrorCode::Unavailable), (true, ErrorCode::Unauthenticated)]
    {
        let mut connection = connection_of_user();
        send(&mut connection, Request::Delete { origin: protocol::Origin::NONE, key: "k".into() });
        let mut inputs = Vec::new();
        connection.service.inbox.take(&mut inputs);
        let [Input::Propose(proposal)] = &inputs[..] else { panic!("{inputs:?}") };
        if is_revoked {
            apply(&connection, &Record::User("u").to_key());
        }
        let rejected = Answer::Outcome(Outcome::Forbidden(Denial::Credential));
        connection.service.clients.answer(proposal.reply_to, rejected);
        connection.receive();
        assert_eq!((error_code(&mut connection), connection.is_logged_out), (code, is_revoked));
    }
}

/// Regression test: a lagging follower rejected a newly created token with a non-retryable error.
#[tokio::test(start_paused = true)]
async fn login_is_rejected_finally_only_by_a_node_that_is_current() {
    let cases = [
        (Some(false), ErrorCode::Unauthenticated),
        (Some(true), ErrorCode::Unavailable),
        (None, ErrorCode::Unavailable),
    ];
    for (has_changed, code) in cases {
        let connection = connection_of_user();
        let service = &connection.service;
        let rejection = Error::not_done(ErrorCode::Unauthenticated, "unknown token");
        let replica = async {
            let Some(has_changed) = has_changed else { return };
            if has_changed {
                apply(&connection, &grant_key());
            }
            service.clients.answer(ReplyTo::new(ClientId(2), 0), Answer::ReadNow);
            service.clients.queue(ClientId(2)).unwrap().wake();
        };
        let (error, ()) = tokio::join!(biased; service.confirm_rejection(rejection), replica);
        assert_eq!(error.code, code, "{has_changed:?}");
    }
}

/// Regression test: a watch that moved to a lagging follower was denied a permission that its user
/// had been granted.
#[test]
fn watch_is_denied_only_after_the_node_has_caught_up() {
    let mut connection = connection_of_user();
    begin_history(&connection);
    send(&mut connection, Request::Watch(Watch::after(KeyRange::key("k"), 2)));
    assert!(connection.poll().is_none());
    confirm(&mut connection);
    assert_eq!(error_code(&mut connection), ErrorCode::PermissionDenied);
}

/// Regression test: the reserved keys, which store users and roles, were excluded from a watch
/// stream's range only when the stream was opened. A stream opened before the first user was
/// created could therefore show password hashes.
#[test]
fn stream_that_was_opened_before_the_first_user_does_not_show_users() {
    let mut connection = connection_with(&[], Caller::Nobody);
    begin_history(&connection);
    connection.submit(1, Op::Watch(Watch::after(KeyRange::all(), 2), WatchPolicy::Native)).unwrap();
    assert!(connection.poll().is_none());
    for key in [Record::Preparation.to_key(), Record::User("u").to_key(), b"k".to_vec()] {
        apply(&connection, &key);
    }
    connection.service.match_watches(raft::Micros(1));
    let Some(Output::Events { page, .. }) = connection.poll() else { panic!("no events") };
    assert_eq!(page.events().iter().map(|event| &event.key).collect::<Vec<_>>(), ["k"]);
}

#[test]
fn stream_ends_with_the_credential_and_delivers_no_cached_page() {
    let verbs = Verbs::of([Verb::Watch]);
    let grant = Grant { verbs, over: ResourceKind::Keys, start: b"", end: None };
    let records = [
        Record::User("u"),
        Record::Member { user: "u", role: "r" },
        Record::Role("r"),
        Record::Grant { role: "r", grant },
    ];
    let caller = Caller::User { name: "u".to_owned(), proof: Proof::Password { revision: 2 } };
    let mut user = connection_with(&records.map(Record::to_key), caller);
    let mut admin = user.service.open(Caller::Administrator, OutputQueue::default());
    begin_history(&user);
    let revision = user.service.revision();
    for connection in [&mut user, &mut admin] {
        connection
            .submit(1, Op::Watch(Watch::after(KeyRange::key("k"), revision), WatchPolicy::Native))
            .unwrap();
        assert!(connection.poll().is_none());
    }
    apply(&user, &Record::User("u").to_key());
    apply(&user, b"k");
    assert_eq!(user.service.match_watches(raft::Micros(1)).woken.len(), 2);
    assert!(matches!(admin.poll(), Some(Output::Events { .. })));
    let Some(Output::WatchFailed { error, .. }) = user.poll() else { panic!("the stream is open") };
    assert_eq!(error.code, ErrorCode::Unauthenticated);
    assert!(matches!(user.poll(), Some(Output::Closed(_))));
}
