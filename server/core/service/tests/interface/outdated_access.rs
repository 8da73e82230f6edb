//! A node never decides access on an older state than it has already enforced.

use protocol::{Consistency, Error, ErrorCode, KeyRange, Request, Response, Watch};
use service::auth::{AuthError, Claims, Identity};
use service::authenticator::{Caller, Proof};
use service::cluster::AdminError;
use service::kv::{Keys, KvOp, KvResult, Range};
use service::simulated::Cluster;
use service::{Credentials, Op, Output, WatchPolicy};
use state::Record;

use crate::client::{Client, catch_up, execute, put, put_record};
use crate::kv::result;

/// Creates a user, which enables authentication, and returns the revision of that change.
fn enable_authentication(cluster: &mut Cluster) -> u64 {
    execute(cluster, [put_record(Record::User("root"))])
}

fn run(cluster: &mut Cluster, ms: u64) {
    (0..ms).for_each(|_| cluster.step());
}

fn stale_get() -> Request {
    Request::Get { consistency: Consistency::Stale, key: "secret".into() }
}

fn read_anonymously(cluster: &mut Cluster, node: u64) -> Result<Response, Error> {
    Client::of(cluster, node).call(cluster, stale_get())
}

/// Returns a cluster and a follower whose checkpoint contains the key `secret`.
fn with_checkpointed_secret() -> (Cluster, u64) {
    let mut cluster = Cluster::start(3);
    execute(&mut cluster, [put("secret", 8)]);
    execute(&mut cluster, (0..12).map(|it| put(format!("filler{it}"), 100_000)));
    run(&mut cluster, 3_000);
    let node = cluster.follower();
    (cluster, node)
}

/// Asserts for `ms` milliseconds that a node fails every anonymous read, watch and keep-alive.
fn assert_reveals_nothing(cluster: &mut Cluster, node: u64, ms: u64) {
    let range = KeyRange::key("secret");
    let ops = [
        stale_get().into(),
        Op::Watch(Watch::after(range.clone(), 1), WatchPolicy::Native),
        Op::Watch(Watch::after(range, 0), WatchPolicy::Local),
        Request::SessionKeepAlive { session: 1 }.into(),
    ];
    let mut client = Client::of(cluster, node);
    for _ in 0..ms {
        for (id, op) in (cluster.now_ms() * 8..).zip(&ops) {
            client.dispatcher.submit_accepted(id, op.clone());
        }
        while let Some(output) = client.dispatcher.poll() {
            #[expect(clippy::wildcard_enum_match_arm, reason = "any other output is a failure")]
            match output {
                Output::Reply { result: Err(error), .. } | Output::WatchFailed { error, .. } => {
                    assert_ne!(error.code, ErrorCode::SessionUnknown);
                }
                Output::Closed(_) => client = Client::of(cluster, node),
                output => panic!("{output:?}"),
            }
        }
        cluster.step();
    }
}

/// Regression: a restarted node served reads under the permissions of its checkpoint.
#[test]
fn restarted_node_does_not_use_permissions_that_its_log_has_changed() {
    let (mut cluster, node) = with_checkpointed_secret();
    let revision = enable_authentication(&mut cluster);
    catch_up(&mut cluster, node, revision);
    run(&mut cluster, 10);
    cluster.restart(node);
    assert!(cluster.service(node).view().revision > 1, "the checkpoint has the key");
    assert_eq!(read_anonymously(&mut cluster, node).unwrap_err().code, ErrorCode::Unavailable);
    assert_reveals_nothing(&mut cluster, node, 3_000);
    cluster.reconnect();
    assert_reveals_nothing(&mut cluster, node, 500);
    assert_eq!(read_anonymously(&mut cluster, node).unwrap_err().code, ErrorCode::Unauthenticated);
}

/// Isolates the leader, gives it one uncommitted entry for each request, and restarts it.
fn restart_with_tail(cluster: &mut Cluster, tail: impl IntoIterator<Item = Request>) -> u64 {
    let node = cluster.leader();
    let mut client = Client::of(cluster, node);
    client.dispatcher.set_caller(Caller::Administrator);
    cluster.isolate(node);
    for request in tail {
        client.submit(request);
        client.assert_silent(cluster, 2);
    }
    run(cluster, 10);
    cluster.restart(node);
    node
}

/// Asserts that the stale reads of the native and the etcd API show exactly `keys` under `key/`.
fn assert_serves(cluster: &mut Cluster, node: u64, keys: &[&str]) {
    let (consistency, range) = (Consistency::Stale, KeyRange::prefix("key/"));
    let mut client = Client::of(cluster, node);
    let scan = Request::Range { consistency, range: range.clone(), limit: 0, keys_only: false };
    let response = client.call(cluster, scan);
    let Ok(Response::Range { items, .. }) = response else { panic!("{response:?}") };
    assert_eq!(items.iter().map(|it| &it.key).collect::<Vec<_>>(), keys);
    client.submit(KvOp::Range(Range { consistency, ..Range::new(Keys::Range(range)) }));
    let found = result(client.next(cluster)).1;
    let Ok(KvResult::Range { items, .. }) = found else { panic!("{found:?}") };
    assert_eq!(items.iter().map(|it| &it.key).collect::<Vec<_>>(), keys);
    let response = client.call(cluster, Request::Get { consistency, key: "key/lost".into() });
    assert!(matches!(response, Ok(Response::Get { item: None, .. })), "{response:?}");
}

/// Regression: a node that restarted without a quorum served only single keys of its checkpoint.
#[test]
fn restarted_node_without_a_quorum_serves_all_that_it_knows_to_be_committed() {
    let (mut cluster, follower) = with_checkpointed_secret();
    execute(&mut cluster, [put("key/a", 8), put("key/b", 1_000)]);
    run(&mut cluster, 200);
    let leader = restart_with_tail(&mut cluster, [put("key/lost", 8)]);
    for _ in 0..2 {
        cluster.restart(follower);
        run(&mut cluster, 3_000);
        for node in [follower, leader] {
            assert_serves(&mut cluster, node, &["key/a", "key/b"]);
        }
    }
}

/// The node cannot tell whether it has enforced an entry after its stored commit index.
#[test]
fn restarted_node_examines_every_step_of_its_log_for_changes_of_access() {
    for position in 0..=4 {
        let mut cluster = Cluster::start(3);
        execute(&mut cluster, [put("key/a", 8)]);
        let mut tail = vec![put("key/lost", 1_000); 4];
        if let Some(request) = tail.get_mut(position) {
            *request = put_record(Record::User("root"));
        }
        let node = restart_with_tail(&mut cluster, tail);
        cluster.use_small_steps(node);
        if position < 4 {
            assert_reveals_nothing(&mut cluster, node, 3_000);
        } else {
            run(&mut cluster, 3_000);
            assert_serves(&mut cluster, node, &["key/a"]);
        }
    }
}

#[test]
fn restarted_node_serves_a_token_unless_its_log_may_end_one() {
    for (label, is_served) in [("lock", true), ("etcd token 0123", false)] {
        let mut cluster = Cluster::start(3);
        let session = Client::of(&cluster, cluster.leader()).open_session(&mut cluster, label);
        enable_authentication(&mut cluster);
        let node = restart_with_tail(&mut cluster, [Request::SessionClose { session }]);
        run(&mut cluster, 3_000);
        let mut client = Client::of(&cluster, node);
        let proof = Proof::Token { key: Record::User("root").to_key() };
        client.dispatcher.set_caller(Caller::User { name: "root".to_owned(), proof });
        // The user has no role, so a node that decides on the token denies the read.
        let expected = if is_served { ErrorCode::PermissionDenied } else { ErrorCode::Unavailable };
        assert_eq!(client.call(&mut cluster, stale_get()).unwrap_err().code, expected);
    }
}

/// Regression: a node enforced a committed change before the change was on its own disk, and had no
/// trace of the change after a power loss.
#[test]
fn permission_change_is_enforced_only_once_it_survives_a_power_loss() {
    let mut cluster = Cluster::start(3);
    let node = cluster.leader();
    let before = cluster.service(node).view().revision;
    cluster.disk(node).stall(200_000);
    let mut client = Client::of(&cluster, node);
    client.submit(put_record(Record::User("root")));
    client.assert_silent(&mut cluster, 100);
    assert_eq!(cluster.service(node).view().revision, before);
    client.reply(&mut cluster).unwrap();
}

/// Regression: the end of a token's session was applied before it was on the node's own disk.
#[test]
fn token_ends_only_once_that_survives_a_power_loss() {
    for (label, is_token) in [("lock", false), ("etcd token 0123", true)] {
        let mut cluster = Cluster::start(3);
        let node = cluster.leader();
        let mut client = Client::of(&cluster, node);
        client.dispatcher.set_caller(Caller::Administrator);
        let session = client.open_session(&mut cluster, label);
        enable_authentication(&mut cluster);
        run(&mut cluster, 10);
        cluster.disk(node).stall(200_000);
        let start_ms = cluster.now_ms();
        client.call(&mut cluster, Request::SessionClose { session }).unwrap();
        assert_eq!(cluster.now_ms() >= start_ms + 200, is_token);
    }
}

/// Returns a cluster with authentication, and an emptied follower that has applied the key `secret`
/// but not the first user.
fn with_half_caught_up_node() -> (Cluster, u64) {
    let mut cluster = Cluster::start(3);
    let node = cluster.follower();
    let secret = execute(&mut cluster, [put("secret", 8)]);
    execute(&mut cluster, (0..14).map(|it| put(format!("filler{it}"), 100_000)));
    let enabled = enable_authentication(&mut cluster);
    catch_up(&mut cluster, node, enabled);
    cluster.wipe(node);
    cluster.reconnect();
    catch_up(&mut cluster, node, secret);
    cluster.isolate(node);
    assert!(cluster.service(node).view().revision < enabled);
    (cluster, node)
}

/// Regression: an emptied node trusted its state from the first log entry on.
#[test]
fn emptied_node_decides_nothing_until_it_has_caught_up() {
    let (mut cluster, node) = with_half_caught_up_node();
    assert_reveals_nothing(&mut cluster, node, 3_000);
    cluster.reconnect();
    assert_reveals_nothing(&mut cluster, node, 1_000);
    assert_eq!(read_anonymously(&mut cluster, node).unwrap_err().code, ErrorCode::Unauthenticated);
}

#[test]
fn emptied_node_that_crashes_while_catching_up_still_decides_nothing() {
    let (mut cluster, node) = with_half_caught_up_node();
    cluster.restart(node);
    assert_reveals_nothing(&mut cluster, node, 3_000);
    cluster.reconnect();
    assert_reveals_nothing(&mut cluster, node, 1_000);
}

/// Regression: a promotion was authorized only before the node caught up with the leader.
#[tokio::test]
async fn administrator_is_checked_again_after_the_node_has_caught_up() {
    let mut cluster = Cluster::start(3);
    run(&mut cluster, 100);
    let node = cluster.follower();
    cluster.isolate(node);
    enable_authentication(&mut cluster);
    let service = cluster.service(node).clone();
    let mut handle = service.connect(Credentials::default()).await.unwrap();
    let administrator = handle.administrator().unwrap();
    cluster.reconnect();
    run(&mut cluster, 500);
    let error = cluster.drive(administrator.promote_member(node)).await.unwrap_err();
    let AdminError::Service(error) = error else { panic!("{error:?}") };
    assert_eq!(error.code, ErrorCode::Unauthenticated);
}

/// Regression: a node that could not catch up ignored a token, and ran the call anonymously.
#[tokio::test]
async fn token_that_cannot_be_checked_is_not_treated_as_absent() {
    let mut cluster = Cluster::start(3);
    let node = cluster.follower();
    cluster.isolate(node);
    enable_authentication(&mut cluster);
    let service = cluster.service(node).clone();
    let claims = Claims { token: Some(b"0123.7"), ..Claims::default() };
    let error = cluster.drive(Identity::verify(&service, claims)).await.unwrap_err();
    let AuthError::Service(error) = error else { panic!("{error:?}") };
    assert!(matches!(error.code, ErrorCode::Unavailable | ErrorCode::NotLeader), "{error:?}");
}

/// Regression: an anonymous write that crossed the start of authentication got `permission_denied`,
/// after which etcd's clients do not log in.
#[test]
fn anonymous_write_that_follows_the_first_user_in_the_log_asks_for_a_login() {
    let mut cluster = Cluster::start(3);
    run(&mut cluster, 100);
    let leader = cluster.leader();
    let mut clients = [(); 2].map(|()| Client::of(&cluster, leader));
    for (client, request) in clients.iter_mut().zip([put_record(Record::User("root")), put("k", 1)])
    {
        client.submit(request);
        client.dispatcher.process();
    }
    assert_eq!(clients[1].reply(&mut cluster).unwrap_err().code, ErrorCode::Unauthenticated);
}

/// Regression: a write that crossed the deletion of its user got `permission_denied`, and the same
/// write a moment later `unauthenticated`.
#[test]
fn write_that_follows_the_deletion_of_its_user_in_the_log_asks_for_a_login() {
    let mut cluster = Cluster::start(3);
    run(&mut cluster, 100);
    let leader = cluster.leader();
    let [mut admin, mut user] = [(); 2].map(|()| Client::of(&cluster, leader));
    admin.dispatcher.set_caller(Caller::Administrator);
    for name in ["root", "ann"] {
        admin.call(&mut cluster, put_record(Record::User(name))).unwrap();
    }
    let proof = Proof::Certificate { names: vec!["ann".to_owned()] };
    user.dispatcher.set_caller(Caller::User { name: "ann".to_owned(), proof });
    let key = Record::User("ann").to_key().into();
    admin.submit(Request::Delete { origin: protocol::Origin::NONE, key });
    admin.dispatcher.process();
    // Any user may open a session, so the request reaches the log.
    user.submit(Request::SessionOpen { nonce: 1, ttl_ms: 60_000, label: "".into() });
    user.dispatcher.process();
    assert_eq!(user.reply(&mut cluster).unwrap_err().code, ErrorCode::Unauthenticated);
}
