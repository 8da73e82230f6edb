//! The Auth service, and the identity of calls.

use std::time::Duration;

use base64ct::{Base64, Encoding};
use bytes::Bytes;
use etcd::{Code, Options, Status, errors};
use etcd_api::permission::Type;
use etcd_api::{
    AuthRoleAddRequest, AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleGrantPermissionRequest,
    AuthRoleListResponse, AuthRoleRevokePermissionRequest, AuthStatusResponse, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest, AuthUserGetResponse,
    AuthUserGrantRoleRequest, AuthUserListResponse, AuthenticateRequest, AuthenticateResponse,
    DeleteRangeRequest, HashKvResponse, Permission, RangeRequest, UserAddOptions,
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use futures_util::future::join_all;
use prost::Message;
use protocol::{ErrorCode, Login, Origin, Request};
use service::auth::{AuthError, Claims, Identity};
use service::simulated::Settings;
use service::{Api, ClientCertificate, Credentials, Source};

use crate::client::{Client, Stream};
use crate::harness::{Cluster, single_node};

/// The password of every user in these tests.
pub(crate) const PASSWORD: &str = "secret";
/// The bcrypt hash of the test users' password, at the lowest cost so that logins are fast.
pub(crate) const HASH: &str = "$2a$04$sn/7tQKnNykVlcuocRIB1.OLP/a3ZoFeRZNZXebxU/uYqv6eC5cwu";

/// Makes an Auth call, and discards its response.
async fn auth(client: &Client, method: &str, request: impl Message) -> Result<(), Status> {
    client.call(&format!("Auth/{method}"), request).await
}

async fn add_user(client: &Client, name: &str) -> Result<(), Status> {
    let hashed_password = Base64::encode_string(HASH.as_bytes());
    let request = AuthUserAddRequest { name: name.into(), hashed_password, ..Default::default() };
    auth(client, "UserAdd", request).await
}

async fn grant_role(client: &Client, user: &str, role: &str) {
    let request = AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
    auth(client, "UserGrantRole", request).await.unwrap();
}

async fn authenticate(client: &Client, name: &str, password: &str) -> Result<String, Status> {
    let request = AuthenticateRequest { name: name.into(), password: password.into() };
    Ok(client.call::<AuthenticateResponse>("Auth/Authenticate", request).await?.token)
}

pub(crate) async fn log_in(client: &Client, name: &str) -> Client {
    client.with("token", &authenticate(client, name, PASSWORD).await.unwrap())
}

async fn roles_of(client: &Client, name: &str) -> Result<Vec<String>, Status> {
    let request = AuthUserGetRequest { name: name.into() };
    Ok(client.call::<AuthUserGetResponse>("Auth/UserGet", request).await?.roles)
}

async fn permissions_of(client: &Client, role: &str) -> Result<Vec<Permission>, Status> {
    let request = AuthRoleGetRequest { role: role.into() };
    Ok(client.call::<AuthRoleGetResponse>("Auth/RoleGet", request).await?.perm)
}

async fn status(client: &Client) -> AuthStatusResponse {
    client.call("Auth/AuthStatus", ()).await.unwrap()
}

async fn keys(client: &Client, key: Bytes, range_end: &'static str) -> Result<Vec<Bytes>, Status> {
    let response = client.range(RangeRequest::new(key, range_end)).await?;
    Ok(response.kvs.into_iter().map(|it| it.key).collect())
}

/// Creates a watch on a new stream, and returns the stream and the cancel reason, if any.
async fn watch(client: &Client, key: Bytes, end: &'static str) -> (Stream<WatchResponse>, String) {
    let (stream, created) = client.watch(WatchCreateRequest::new(key, end)).await;
    (stream, created.cancel_reason)
}

fn app_permission() -> Permission {
    Permission { perm_type: Type::Readwrite.into(), key: "app/".into(), range_end: "app0".into() }
}

/// Adds `root`, and the user `app` with access to the prefix `app/`. Then enables authentication,
/// and returns an anonymous client of node 1.
pub(crate) async fn enable(cluster: &Cluster) -> Client {
    let client = cluster.client(1).await;
    auth(&client, "RoleAdd", AuthRoleAddRequest { name: "app".into() }).await.unwrap();
    let grant = AuthRoleGrantPermissionRequest { name: "app".into(), perm: Some(app_permission()) };
    auth(&client, "RoleGrantPermission", grant).await.unwrap();
    for name in ["root", "app"] {
        add_user(&client, name).await.unwrap();
        grant_role(&client, name, name).await;
    }
    auth(&client, "AuthEnable", ()).await.unwrap();
    client
}

/// Regression test: connections without a login locked out the clients that log in with a password,
/// and a logged-in client's watch was evicted like an anonymous connection.
#[tokio::test]
async fn login_gains_a_slot_at_the_connection_limit_and_an_administrator_needs_none() {
    let cluster = Cluster::with_connections_max(2).await;
    let watcher = log_in(&enable(&cluster).await, "app").await;
    let (mut stream, _) = watch(&watcher, "app/".into(), "app0").await;
    let anonymous = cluster.client(1).await;
    status(&anonymous).await;
    let writer = log_in(&cluster.client(1).await, "app").await;
    writer.put("app/key", "").await.unwrap();
    assert_eq!(stream.next().await.unwrap().unwrap().events.len(), 1);

    let surplus = log_in(&cluster.client(1).await, "app").await;
    assert_eq!(keys(&surplus, "app/key".into(), "").await, Err(errors::TOO_MANY_REQUESTS));
    let root = log_in(&cluster.client(1).await, "root").await;
    root.put("app/key", "").await.unwrap();
    assert_eq!(stream.next().await.unwrap().unwrap().events.len(), 1);
}

#[tokio::test]
async fn users_are_enforced_only_between_enable_and_disable() {
    let (cluster, client) = single_node().await;
    assert_eq!(auth(&client, "AuthEnable", ()).await, Err(errors::ROOT_USER_NOT_EXIST));
    assert_eq!(authenticate(&client, "root", PASSWORD).await, Err(errors::AUTH_NOT_ENABLED));
    enable(&cluster).await;
    let enabled = status(&client).await;
    assert_eq!((enabled.enabled, enabled.auth_revision), (true, 7));
    assert_eq!(auth(&client, "UserList", ()).await, Err(errors::USER_EMPTY));
    let app = log_in(&client, "app").await;
    assert_eq!(auth(&app, "AuthDisable", ()).await, Err(errors::PERMISSION_DENIED));

    auth(&log_in(&client, "root").await, "AuthDisable", ()).await.unwrap();
    for client in [&client, &app, &client.with("token", "nonsense")] {
        let list: AuthUserListResponse = client.call("Auth/UserList", ()).await.unwrap();
        assert_eq!(list.users, ["app", "root"]);
    }
    auth(&client, "AuthEnable", ()).await.unwrap();
    assert_eq!(roles_of(&app, "app").await, Err(errors::INVALID_AUTH_TOKEN));
}

#[tokio::test]
async fn token_is_accepted_by_every_node_and_uses_no_revision() {
    let cluster = Cluster::start(3).await;
    let client = enable(&cluster).await;
    let before = status(&client).await;
    let token = authenticate(&cluster.client(cluster.follower()).await, "app", PASSWORD).await;
    let token = token.unwrap();
    for node in 1..=3 {
        let client = cluster.client(node).await;
        let bearer = client.with("authorization", &format!("Bearer {token}"));
        for client in [client.with("token", &token), bearer] {
            assert_eq!(roles_of(&client, "app").await.unwrap(), ["app"]);
        }
    }
    assert_eq!(status(&client).await.header.unwrap().revision, before.header.unwrap().revision);
}

#[tokio::test]
async fn altered_token_is_rejected() {
    let cluster = Cluster::start(1).await;
    let client = enable(&cluster).await;
    let app = authenticate(&client, "app", PASSWORD).await.unwrap();
    let root = authenticate(&client, "root", PASSWORD).await.unwrap();
    let ((secret, _), (_, session)) = (app.split_once('.').unwrap(), root.split_once('.').unwrap());
    for token in [&format!("{secret}.{session}"), &format!("{secret}.0"), secret, "."] {
        let client = client.with("token", token);
        assert_eq!(roles_of(&client, "app").await, Err(errors::INVALID_AUTH_TOKEN), "{token}");
    }
}

#[tokio::test]
async fn token_expires_unless_it_is_used() {
    let options = Options { token_ttl: Duration::from_secs(15), ..Options::default() };
    let cluster = Cluster::with_options(1, options).await;
    let client = enable(&cluster).await;
    let used = authenticate(&client, "app", PASSWORD).await.unwrap();
    let unused = authenticate(&client, "app", PASSWORD).await.unwrap();
    for _ in 0..2 {
        cluster.advance(Duration::from_secs(8)).await;
        // Use a new connection, because the old connection has cached the identity, and that cache
        // expires in real time instead of simulated time.
        roles_of(&cluster.client(1).await.with("token", &used), "app").await.unwrap();
    }
    let unused = cluster.client(1).await.with("token", &unused);
    assert_eq!(roles_of(&unused, "app").await, Err(errors::INVALID_AUTH_TOKEN));
}

#[tokio::test]
async fn token_ends_with_its_password_or_user() {
    let cluster = Cluster::start(1).await;
    let client = enable(&cluster).await;
    let (root, old) = (log_in(&client, "root").await, log_in(&client, "app").await);
    let (name, password) = ("app".to_owned(), "new".to_owned());
    let change = AuthUserChangePasswordRequest { name, password, ..Default::default() };
    let own_change = auth(&old, "UserChangePassword", change.clone()).await;
    assert_eq!(own_change, Err(errors::PERMISSION_DENIED));
    auth(&root, "UserChangePassword", change).await.unwrap();
    assert_eq!(roles_of(&old, "app").await, Err(errors::INVALID_AUTH_TOKEN));
    assert_eq!(authenticate(&old, "app", PASSWORD).await, Err(errors::AUTH_FAILED));

    let new = client.with("token", &authenticate(&old, "app", "new").await.unwrap());
    roles_of(&new, "app").await.unwrap();
    auth(&root, "UserDelete", AuthUserDeleteRequest { name: "app".into() }).await.unwrap();
    add_user(&root, "app").await.unwrap();
    for client in [old, new] {
        assert_eq!(roles_of(&client, "app").await, Err(errors::INVALID_AUTH_TOKEN));
    }
}

#[tokio::test]
async fn user_reads_only_its_own_record_and_roles() {
    let cluster = Cluster::start(1).await;
    let app = log_in(&enable(&cluster).await, "app").await;
    assert_eq!(roles_of(&app, "app").await.unwrap(), ["app"]);
    assert_eq!(permissions_of(&app, "app").await.unwrap(), [app_permission()]);
    assert_eq!(roles_of(&app, "root").await, Err(errors::PERMISSION_DENIED));
    assert_eq!(permissions_of(&app, "root").await, Err(errors::PERMISSION_DENIED));
    assert_eq!(auth(&app, "RoleList", ()).await, Err(errors::PERMISSION_DENIED));
    assert_eq!(add_user(&app, "other").await, Err(errors::PERMISSION_DENIED));
}

#[tokio::test]
async fn invalid_requests_get_etcds_errors() {
    let cluster = Cluster::start(1).await;
    let root = log_in(&enable(&cluster).await, "root").await;
    assert_eq!(add_user(&root, "app").await, Err(errors::USER_ALREADY_EXIST));
    assert_eq!(add_user(&root, "").await, Err(errors::USER_EMPTY));
    assert_eq!(add_user(&root, &"x".repeat(100_000)).await, Err(errors::REQUEST_TOO_LARGE));
    assert_eq!(authenticate(&root, &"x".repeat(100_000), "").await, Err(errors::AUTH_FAILED));
    assert_eq!(roles_of(&root, "").await, Err(errors::USER_NOT_FOUND));
    assert_eq!(permissions_of(&root, &"x".repeat(100_000)).await, Err(errors::ROLE_NOT_FOUND));
    let delete_root = AuthUserDeleteRequest { name: "root".into() };
    assert_eq!(auth(&root, "UserDelete", delete_root).await, Err(errors::INVALID_AUTH_MGMT));
    for (perm, error) in [
        (None, errors::PERMISSION_NOT_GIVEN),
        (Some(Permission::default()), errors::INVALID_AUTH_MGMT),
        (Some(Permission { perm_type: 3, ..app_permission() }), errors::INVALID_AUTH_MGMT),
    ] {
        let grant = AuthRoleGrantPermissionRequest { name: "app".into(), perm };
        assert_eq!(auth(&root, "RoleGrantPermission", grant).await, Err(error));
    }
    let revoke = AuthRoleRevokePermissionRequest { role: "app".into(), ..Default::default() };
    let revoked = auth(&root, "RoleRevokePermission", revoke).await;
    assert_eq!(revoked, Err(errors::PERMISSION_NOT_GRANTED));
}

#[tokio::test]
async fn user_without_a_password_cannot_log_in() {
    let cluster = Cluster::start(1).await;
    let root = log_in(&enable(&cluster).await, "root").await;
    let options = Some(UserAddOptions { no_password: true });
    let add = AuthUserAddRequest { name: "cn".into(), options, ..Default::default() };
    auth(&root, "UserAdd", add).await.unwrap();
    assert_eq!(authenticate(&root, "cn", "").await.unwrap_err().code(), Code::Unknown);

    let clear = AuthUserChangePasswordRequest { name: "app".into(), ..Default::default() };
    auth(&root, "UserChangePassword", clear).await.unwrap();
    assert_eq!(authenticate(&root, "app", "").await, Err(errors::AUTH_FAILED));
}

#[tokio::test]
async fn concurrent_changes_on_all_nodes_are_serialized() {
    let cluster = Cluster::start(3).await;
    let clients = join_all((1..=3).map(|node| cluster.client(node))).await;
    let adds = (0..4).flat_map(|role| clients.iter().map(move |client| (client, role)));
    let adds = adds.map(|(client, role)| {
        auth(client, "RoleAdd", AuthRoleAddRequest { name: role.to_string() })
    });
    let failures: Vec<_> = join_all(adds).await.into_iter().filter_map(Result::err).collect();
    assert_eq!(failures, [errors::ROLE_ALREADY_EXIST; 8]);
    let list: AuthRoleListResponse = clients[0].call("Auth/RoleList", ()).await.unwrap();
    assert_eq!(list.roles, ["0", "1", "2", "3"]);
    assert_eq!(status(&clients[0]).await.auth_revision, 5);
}

#[tokio::test]
async fn password_gets_a_scram_verifier_only_from_its_feature_level() {
    for (level, parts) in [(state::LOG_LEVEL, 0), (state::RELEASE_0_2_LEVEL, 4)] {
        let mut settings = Settings::default();
        settings.tuning.level_max = level;
        let cluster = Cluster::with_settings(settings).await;
        let state = cluster.simulated().service(1).state().clone();
        cluster.until(|| state.read().level() == level).await;
        let request = AuthUserAddRequest {
            name: "app".into(),
            password: PASSWORD.into(),
            ..Default::default()
        };
        auth(&cluster.client(1).await, "UserAdd", request).await.unwrap();
        let stored = state::Record::scram_keys("app").filter(|it| state.read().get(it).is_some());
        assert_eq!(stored.count(), parts);
    }
}

#[tokio::test]
async fn native_port_enforces_the_same_users() {
    let cluster = Cluster::start(1).await;
    enable(&cluster).await;
    let service = cluster.simulated().service(1).clone();
    assert!(service.connect(Credentials::default()).await.is_err());
    let login = Some(Login::Password { user: "app".into(), password: PASSWORD.into() });
    service.connect(Credentials { login, ..Credentials::default() }).await.unwrap();
}

#[tokio::test]
async fn certificate_identifies_only_the_user_in_its_common_name() {
    let cluster = Cluster::start(1).await;
    let service = cluster.simulated().service(1).clone();
    let is_admin = async |name: &str| {
        let certificate =
            ClientCertificate { common_name: Some(name.into()), ..Default::default() };
        let claims = Claims { certificate: Some(&certificate), ..Claims::default() };
        Identity::verify(&service, claims).await?.require_admin(&service).await
    };
    assert_eq!(is_admin("kube-apiserver").await, Ok(()), "authentication is disabled");
    enable(&cluster).await;
    assert_eq!(is_admin("root").await, Ok(()));
    assert_eq!(is_admin("app").await, Err(AuthError::Denied));
    // The etcd port grants these names nothing, although a certificate for `admin` has all
    // permissions on the native port.
    for name in ["admin", "holdfast:admin", "kube-apiserver"] {
        assert_eq!(is_admin(name).await, Err(AuthError::UnknownUser));
    }
}

#[tokio::test]
async fn key_calls_need_a_permission_for_their_whole_range() {
    let cluster = Cluster::start(3).await;
    enable(&cluster).await;
    for node in 1..=3 {
        let anonymous = cluster.client(node).await;
        assert_eq!(anonymous.put("app/k", "").await, Err(errors::USER_EMPTY));
        assert_eq!(keys(&anonymous, "app/k".into(), "").await, Err(errors::USER_EMPTY));
        let stale = anonymous.with("token", "0.1");
        assert_eq!(stale.put("app/k", "").await, Err(errors::INVALID_AUTH_TOKEN));

        let app = log_in(&anonymous, "app").await;
        app.put("app/k", "").await.unwrap();
        assert_eq!(keys(&app, "app/".into(), "app0").await.unwrap(), ["app/k"]);
        assert_eq!(app.put("other", "").await, Err(errors::PERMISSION_DENIED));
        assert_eq!(keys(&app, "app/".into(), "\0").await, Err(errors::PERMISSION_DENIED));
        let (_, reason) = watch(&app, "app/k".into(), "\0").await;
        assert_eq!(reason, errors::PERMISSION_DENIED.to_string());
    }
}

#[tokio::test]
async fn watch_ends_when_its_permission_or_password_is_revoked() {
    let cluster = Cluster::start(1).await;
    let client = enable(&cluster).await;
    let root = log_in(&client, "root").await;
    add_user(&root, "other").await.unwrap();
    grant_role(&root, "other", "app").await;
    let (mut app, _) = watch(&log_in(&client, "app").await, "app/k".into(), "").await;
    let (mut other, _) = watch(&log_in(&client, "other").await, "app/k".into(), "").await;

    let change = AuthUserChangePasswordRequest { name: "other".into(), ..Default::default() };
    auth(&root, "UserChangePassword", change).await.unwrap();
    root.put("app/k", "").await.unwrap();
    assert_eq!(app.message().await.events.len(), 1);
    assert_eq!(other.next().await.unwrap_err().message(), errors::INVALID_AUTH_TOKEN.message());

    let Permission { key, range_end, .. } = app_permission();
    let revoke = AuthRoleRevokePermissionRequest { role: "app".into(), key, range_end };
    auth(&root, "RoleRevokePermission", revoke).await.unwrap();
    root.put("app/k", "").await.unwrap();
    assert_eq!(app.next().await.unwrap_err().message(), errors::PERMISSION_DENIED.message());
}

#[tokio::test]
async fn administrator_cannot_reach_the_reserved_keys() {
    let cluster = Cluster::start(1).await;
    let root = log_in(&enable(&cluster).await, "root").await;
    let reserved = Bytes::from_static(&[0xff; 33]);
    let root_record = Bytes::from([&reserved[..], b"uroot"].concat());
    let (mut all, _) = watch(&root, "\0".into(), "\0").await;
    let (mut within, _) = watch(&root, reserved.clone(), "\0").await;

    assert!(root.put(root_record.clone(), "").await.is_err());
    for (key, end) in [("\0".into(), "\0"), (reserved, "\0"), (root_record, "")] {
        assert!(keys(&root, key.clone(), end).await.unwrap().is_empty());
        let delete = DeleteRangeRequest { key, range_end: end.into(), prev_kv: true };
        let response = root.delete_range(delete).await.unwrap();
        assert_eq!((response.deleted, response.prev_kvs.len()), (0, 0));
    }
    add_user(&root, "new").await.unwrap();
    root.put("k", "").await.unwrap();
    assert_eq!(all.message().await.events[0].kv.as_ref().unwrap().key, "k");
    // Request progress to show that no event was sent, because a progress response follows all
    // earlier events of its stream.
    within.send(WatchRequest::from(WatchProgressRequest {}));
    assert!(within.message().await.events.is_empty());
}

/// Regression test: the backoff belonged to the user, so two clients with outdated passwords denied
/// every login with the right one.
#[tokio::test]
async fn outdated_passwords_do_not_lock_out_the_right_one() {
    let cluster = Cluster::start(1).await;
    let client = enable(&cluster).await;
    let service = cluster.simulated().service(1).clone();
    // Fail through the service, because the etcd port would wait for the end of a backoff.
    for outdated in ["old1", "old2"].repeat(4) {
        let login = Some(Login::Password { user: "app".into(), password: outdated.into() });
        let source = Source { api: Api::Etcd, address: Some(([127, 0, 0, 1], 1).into()) };
        let failed = service.authenticate(Credentials { login, source, ..Credentials::default() });
        assert_eq!(failed.await.unwrap_err().code, ErrorCode::Unauthenticated);
    }
    // Keep both clients failing while the third one logs in.
    let fail = async |outdated| {
        while authenticate(&client, "app", outdated).await.is_err() {}
    };
    tokio::select! {
        biased;
        _ = join_all(["old1", "old2"].map(fail)) => panic!("an outdated password was accepted"),
        token = authenticate(&client, "app", PASSWORD) => drop(token.unwrap()),
    }
}

/// Regression test: a watch without events stayed open after its user was deleted.
#[tokio::test]
async fn quiet_watch_ends_after_its_user_is_deleted() {
    let cluster = Cluster::start(1).await;
    let client = enable(&cluster).await;
    let (mut app, _) = watch(&log_in(&client, "app").await, "app/k".into(), "").await;
    let delete = AuthUserDeleteRequest { name: "app".into() };
    auth(&log_in(&client, "root").await, "UserDelete", delete).await.unwrap();
    cluster.advance(Duration::from_secs(65)).await;
    assert_eq!(app.next().await.unwrap_err().message(), errors::INVALID_AUTH_TOKEN.message());
}

/// Regression test: `HashKV` covered the keys that store users and roles.
#[tokio::test]
async fn hash_of_the_keys_ignores_users_and_roles() {
    let (cluster, client) = single_node().await;
    let hash = async |client: &Client, revision| client.hash_kv(revision).await.unwrap();
    client.put("k", "").await.unwrap();
    let HashKvResponse { hash: before, hash_revision: revision, .. } = hash(&client, 0).await;
    let root = log_in(&enable(&cluster).await, "root").await;
    for revision in [0, revision, revision + 2] {
        assert_eq!(hash(&root, revision).await.hash, before);
    }
    root.put("k", "").await.unwrap();
    assert_ne!(hash(&root, 0).await.hash, before);
}

/// Regression test: an empty password locked a native administrator out.
#[tokio::test]
async fn native_administrator_cannot_get_a_password_that_matches_nothing() {
    let cluster = Cluster::start(1).await;
    let root = log_in(&enable(&cluster).await, "root").await;
    let service = cluster.simulated().service(1).clone();
    let login = Some(Login::Password { user: "root".into(), password: PASSWORD.into() });
    let native = service.connect(Credentials { login, ..Credentials::default() });
    let key = Bytes::from([&[0xff; 33][..], b"mapp\0admin"].concat());
    let grant = Request::Put { origin: Origin::NONE, key, value: Bytes::new() };
    native.await.unwrap().call(grant).await.unwrap();

    let clear = AuthUserChangePasswordRequest { name: "app".into(), ..Default::default() };
    assert_eq!(auth(&root, "UserChangePassword", clear).await, Err(errors::INVALID_AUTH_MGMT));
    log_in(&root, "app").await;
}

/// Regression test: a user with a permission for all keys was denied the reserved keys, which must
/// appear not to exist.
#[tokio::test]
async fn range_without_keys_needs_the_permission_for_its_start() {
    let cluster = Cluster::start(1).await;
    let client = enable(&cluster).await;
    let (root, app) = (log_in(&client, "root").await, log_in(&client, "app").await);
    assert_eq!(keys(&app, "app/z".into(), "a").await, Ok(Vec::new()));
    assert_eq!(keys(&app, "z".into(), "a").await, Err(errors::PERMISSION_DENIED));

    let perm = Some(Permission { key: "\0".into(), range_end: "\0".into(), ..app_permission() });
    let grant = AuthRoleGrantPermissionRequest { name: "app".into(), perm };
    auth(&root, "RoleGrantPermission", grant).await.unwrap();
    root.put(vec![0xff; 32], "").await.unwrap();
    let record = Bytes::from([&[0xff; 33][..], b"uroot"].concat());
    for end in ["", "\0"] {
        assert_eq!(keys(&app, record.clone(), end).await, Ok(Vec::new()));
        let delete =
            DeleteRangeRequest { key: record.clone(), range_end: end.into(), prev_kv: true };
        let response = app.delete_range(delete).await.unwrap();
        assert_eq!(response.deleted, 0);
    }
}
