//! A node never decides access on an older state than it has already enforced.

use protocol::{Consistency, Error, ErrorCode, KeyRange, Request, Response, Watch};
use service::auth::{AuthError, Claims, Identity};
use service::authenticator::Caller;
use service::cluster::AdminError;
use service::simulated::Cluster;
use service::{Credentials, Op, Output, WatchPolicy};
use state::Record;

use crate::client::{Client, catch_up, execute, put, put_record};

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

#[test]
fn restarted_node_without_a_quorum_serves_stale_reads_if_its_log_changes_no_permission() {
    let (mut cluster, node) = with_checkpointed_secret();
    execute(&mut cluster, [put("later", 8)]);
    run(&mut cluster, 10);
    cluster.restart(node);
    run(&mut cluster, 3_000);
    let response = read_anonymously(&mut cluster, node);
    assert!(matches!(response, Ok(Response::Get { item: Some(_), .. })), "{response:?}");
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
