//! The matrix for callers with JWTs, and what an expiry does to etcd's and ZooKeeper's clients.

use std::sync::Arc;
use std::time::Duration;

use etcd::{Code, Status, errors};
use etcd_api::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, LockRequest, LockResponse, RangeRequest,
    WatchCreateRequest,
};
use protocol::{ErrorCode, Login};
use service::jwt::simulated::{Issuer, NOW_S};
use service::jwt::{Verifier, login_ended};
use service::{Credentials, Service};
use zookeeper::Options;
use zookeeper::simulated::{Client, Packet, Request, Session, peer};

use super::{Actor, Target, Who};
use crate::harness::Cluster;

const AUTH_FAILED: i32 = -115;

/// Creates the users of the matrix, and lets the leader accept the tokens of `issuer`.
async fn start<'a>(cluster: &'a Cluster, issuer: &Issuer) -> (Target<'a>, Arc<Verifier>) {
    let target = Target { cluster, node: cluster.leader(), is_cut_off: false };
    target.create_actors().await;
    let verifier = issuer.verifier();
    service(&target).accept_jwts(Arc::clone(&verifier));
    (target, verifier)
}

fn service(target: &Target<'_>) -> Arc<Service> {
    Arc::clone(target.cluster.simulated().service(target.node))
}

/// Connects a ZooKeeper client, and returns it with its session.
fn zookeeper(target: &Target<'_>, session: Session) -> (Client, Session) {
    let now_ms = target.cluster.simulated().now_ms();
    // The number determines the session's password, so it must differ from those of the matrix.
    let peer = peer(u64::MAX - now_ms);
    let mut client = Client::new(&service(target), &Options::default(), &peer, now_ms);
    client.send_handshake(session, 0);
    let reply = client.next(&mut target.cluster.simulated());
    let Some(Packet::Handshake(session)) = reply else { panic!("{reply:?}") };
    (client, session)
}

/// Sends a ZooKeeper request, and checks its login as the transport does. Returns the reply's code,
/// or `None` if the connection closes.
async fn call(target: &Target<'_>, client: &mut Client, request: &Request) -> Option<i32> {
    let now_ms = target.cluster.simulated().now_ms();
    client.send(request);
    client.run(now_ms);
    if let Some(credentials) = client.connection.take_login() {
        client.connection.logged_in(service(target).authenticate(credentials).await);
        client.connection.process(now_ms);
    }
    let Packet::Reply(reply) = client.next(&mut target.cluster.simulated())? else { panic!() };
    Some(reply.code)
}

#[tokio::test]
async fn each_call_is_served_to_exactly_the_users_of_valid_jwts() {
    let (cluster, issuer) = (Cluster::start(1).await, Issuer::new(1));
    let (target, _) = start(&cluster, &issuer).await;
    let valid = |who: Who| (who, issuer.token(&who.name(), NOW_S + 60));
    let mut tokens =
        [Who::Deleted, Who::Stranger, Who::Owner, Who::Administrator].map(valid).to_vec();
    // No token stands for the built-in administrator.
    tokens.push((Who::Outdated, issuer.token(state::ADMINISTRATOR_NAME, NOW_S + 60)));
    let invalid = issuer.invalid_tokens(&Who::Administrator.name(), NOW_S);
    tokens.extend(invalid.map(|(_, token)| (Who::Outdated, token)));

    let mut actors = Vec::new();
    for (who, token) in tokens {
        let (login, is_user) = (Some(Login::Token(token.clone())), who >= Who::Stranger);
        let caller =
            service(&target).authenticate(Credentials { login, ..Credentials::default() }).await;
        let code = caller.as_ref().err().map(|error| error.code);
        assert_eq!(code, (!is_user).then_some(ErrorCode::Unauthenticated), "{token}");
        let (mut client, _) = zookeeper(&target, Session::new(30_000));
        let code = call(&target, &mut client, &Request::auth("token", &token)).await;
        assert_eq!(code, Some(if is_user { 0 } else { AUTH_FAILED }), "{token}");
        actors.push(Actor { who, caller: caller.unwrap_or_default(), token: Some(token) });
    }
    let session = target.create_objects(&actors, 1).await;
    target.assert_matrix(&actors, session, "with JWTs").await;
}

/// etcd's Go client resumes a watch only after `Unavailable` or `Internal`.
#[tokio::test]
async fn expiry_ends_etcd_streams_and_lock_waits_as_unavailable() {
    let (cluster, issuer) = (Cluster::start(1).await, Issuer::new(1));
    let (_, verifier) = start(&cluster, &issuer).await;
    let connection = cluster.client(1).await;
    let [old, new] = [1, 60].map(|it| connection.with("token", &issuer.token("owner", NOW_S + it)));
    let lock = |lease| LockRequest { name: "app/n".into(), lease };
    let (mut watch, _) = old.watch(WatchCreateRequest::new("app/key", "")).await;
    old.grant(1, 600).await.unwrap();
    old.grant(2, 600).await.unwrap();
    let mut renewals = old.stream::<LeaseKeepAliveResponse>("Lease/LeaseKeepAlive").await;
    renewals.send(LeaseKeepAliveRequest { id: 1 });
    renewals.message().await;
    old.call::<LockResponse>("/v3lockpb.Lock/Lock", lock(1)).await.unwrap();
    let mut waiter = old.server_stream::<LockResponse>("/v3lockpb.Lock/Lock", lock(2)).await;
    let contenders = async || new.range(RangeRequest::new("app/n/", "app/n0")).await.unwrap().count;
    let queued = async { while contenders().await < 2 {} };
    tokio::time::timeout(Duration::from_mins(1), queued).await.expect("the waiter is queued");

    verifier.advance((NOW_S + 1) * 1_000);
    let ended = Some(Status::new(Code::Unavailable, login_ended().message));
    assert_eq!(watch.next().await.err(), ended);
    assert_eq!(renewals.next().await.err(), ended);
    assert_eq!(waiter.next().await.err(), ended);
    assert_eq!(old.put("app/key", "").await, Err(errors::INVALID_AUTH_TOKEN));
    let (_, refused) = old.watch(WatchCreateRequest::new("app/key", "")).await;
    assert!(refused.cancel_reason.ends_with("invalid auth token"), "{refused:?}");

    assert_eq!(contenders().await, 2);
    new.revoke(1).await.unwrap();
    new.call::<LockResponse>("/v3lockpb.Lock/Lock", lock(2)).await.unwrap();
}

#[tokio::test]
async fn zookeeper_session_survives_an_expiry_although_its_client_repeats_old_tokens() {
    let (cluster, issuer) = (Cluster::start(1).await, Issuer::new(1));
    let (target, verifier) = start(&cluster, &issuer).await;
    let auth = |seconds| Request::auth("token", &issuer.token("owner", NOW_S + seconds));
    let exists = Request::exists("/lock", false);
    let (mut client, session) = zookeeper(&target, Session::new(40_000));
    for request in [auth(1), Request::create("/lock", b"", 1), auth(100)] {
        assert_eq!(call(&target, &mut client, &request).await, Some(0));
    }
    verifier.advance((NOW_S + 1) * 1_000);
    assert_eq!(call(&target, &mut client, &exists).await, Some(0), "the new token counts");
    let now_ms = cluster.simulated().now_ms();
    verifier.advance((NOW_S + 100) * 1_000);
    client.run(now_ms);
    assert!(client.connection.is_closed());

    let (mut client, _) = zookeeper(&target, session);
    assert_eq!(call(&target, &mut client, &auth(1)).await, Some(0));
    assert_eq!(call(&target, &mut client, &exists).await, None, "an old token grants nothing");
    let (mut client, _) = zookeeper(&target, session);
    for request in [auth(1), auth(100), auth(200), auth(1), exists] {
        assert_eq!(call(&target, &mut client, &request).await, Some(0));
    }
}
