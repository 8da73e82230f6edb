//! The rows of the etcd API. Its calls are the methods in the route table, which the JSON gateway
//! shares.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use etcd::{Code, Status, errors};
use etcd_api::client::frame;
use etcd_api::{
    AlarmRequest, AuthRoleGetRequest, AuthUserAddRequest, AuthUserGetRequest, AuthenticateRequest,
    CampaignRequest, CompactionRequest, Compare, DeleteRangeRequest, LeaderKey, LeaderRequest,
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
    LockRequest, MemberAddRequest, MemberUpdateRequest, ProclaimRequest, PutRequest, RangeRequest,
    ResignRequest, TxnRequest, UnlockRequest, UserAddOptions, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use prost::Message;
use tokio::time::timeout;

use super::{Actor, Answer, Need, Row, Target};
use crate::auth::PASSWORD;
use crate::client::Client;

/// The owner's leases. The matrix revokes the second one.
const LEASE: i64 = 1;
const REVOKED_LEASE: i64 = 2;

/// The methods for administrators whose empty request has no effect. `AuthDisable` fails because the
/// cluster has a native administrator.
const ADMINISTRATIVE: [&str; 20] = [
    "MemberRemove",
    "MemberPromote",
    "Defragment",
    "Hash",
    "HashKV",
    "MoveLeader",
    "Downgrade",
    "Snapshot",
    "AuthEnable",
    "AuthDisable",
    "UserList",
    "UserDelete",
    "UserChangePassword",
    "UserGrantRole",
    "UserRevokeRole",
    "RoleAdd",
    "RoleList",
    "RoleDelete",
    "RoleGrantPermission",
    "RoleRevokePermission",
];

/// The path of a method, and a request with its gRPC prefix.
pub(super) type Probe = (String, Bytes);

pub(super) fn all() -> BTreeSet<String> {
    etcd::method_stats().map(|it| format!("/{}/{}", it.service, it.method)).collect()
}

/// Returns the only path that ends with `method`.
pub(super) fn path(method: &str) -> String {
    let is_it =
        |path: &String| path.strip_suffix(method).is_some_and(|it| it.ends_with(['/', '.']));
    let paths: Vec<_> = all().into_iter().filter(is_it).collect();
    let [path] = <[String; 1]>::try_from(paths).unwrap();
    path
}

#[expect(clippy::needless_pass_by_value, reason = "each row builds its request in place")]
fn row(need: Need, method: &str, request: impl Message) -> Row<Probe> {
    let call = path(method);
    Row { call: call.clone(), need, probe: (call, frame(&request)) }
}

pub(super) fn rows() -> Vec<Row<Probe>> {
    let login = AuthenticateRequest { name: "stranger".into(), password: PASSWORD.into() };
    let options = Some(UserAddOptions { no_password: true });
    let urls = || vec!["http://node-1:7410".to_owned()];
    let mut rows = vec![
        row(Need::Anyone, "Health/Check", ()),
        row(Need::Anyone, "Health/List", ()),
        row(Need::Anyone, "Health/Watch", ()),
        row(Need::Anyone, "AuthStatus", ()),
        row(Need::Anyone, "Authenticate", login),
        row(Need::User, "MemberList", ()),
        row(Need::User, "Status", ()),
        row(Need::User, "Alarm", ()),
        row(
            Need::Administrator,
            "Alarm",
            AlarmRequest { action: 2, alarm: 1, ..Default::default() },
        ),
        row(Need::Administrator, "Compact", CompactionRequest { revision: 1, physical: false }),
        row(
            Need::Administrator,
            "MemberAdd",
            MemberAddRequest { peer_urls: urls(), is_learner: true },
        ),
        row(Need::Administrator, "MemberUpdate", MemberUpdateRequest { id: 9, peer_urls: urls() }),
        row(Need::Administrator, "UserAdd", AuthUserAddRequest { options, ..Default::default() }),
        row(Need::Owner, "UserGet", AuthUserGetRequest { name: "owner".into() }),
        row(Need::Administrator, "UserGet", AuthUserGetRequest { name: "administrator".into() }),
        row(Need::Owner, "RoleGet", AuthRoleGetRequest { role: "app".into() }),
        row(Need::Administrator, "RoleGet", AuthRoleGetRequest { role: "other".into() }),
    ];
    rows.extend(ADMINISTRATIVE.map(|method| row(Need::Administrator, method, ())));
    rows.extend(keys(Need::Owner, "app/k").into_iter().chain(keys(Need::Administrator, "other")));
    rows.extend(leases().into_iter().chain(recipes()));
    rows
}

fn keys(need: Need, name: &'static str) -> Vec<Row<Probe>> {
    let (range, put) = (RangeRequest::new(name, ""), PutRequest::new(name, ""));
    let compare = vec![Compare { key: name.into(), ..Default::default() }];
    let failure = vec![put.clone().into()];
    vec![
        row(need, "DeleteRange", DeleteRangeRequest::new(name, "")),
        row(need, "Put", put),
        row(need, "Range", range.clone()),
        row(need, "Range", RangeRequest { serializable: true, ..range.clone() }),
        row(need, "RangeStream", range),
        row(need, "Txn", TxnRequest { compare, ..Default::default() }),
        row(need, "Txn", TxnRequest { failure, ..Default::default() }),
        row(need, "Watch/Watch", WatchRequest::from(WatchCreateRequest::new(name, ""))),
    ]
}

fn leases() -> [Row<Probe>; 7] {
    let put = PutRequest { key: "app/leased".into(), lease: LEASE, ..Default::default() };
    [
        row(Need::User, "LeaseGrant", LeaseGrantRequest { ttl: 60, id: 0 }),
        row(Need::User, "LeaseTimeToLive", LeaseTimeToLiveRequest { id: LEASE, keys: false }),
        row(Need::Owner, "LeaseTimeToLive", LeaseTimeToLiveRequest { id: LEASE, keys: true }),
        row(Need::Owner, "LeaseLeases", ()),
        row(Need::Owner, "LeaseKeepAlive", LeaseKeepAliveRequest { id: LEASE }),
        row(Need::Owner, "Put", put),
        row(Need::Owner, "LeaseRevoke", LeaseRevokeRequest { id: REVOKED_LEASE }),
    ]
}

fn recipes() -> [Row<Probe>; 7] {
    let (name, lease, value) = (|| Bytes::from("app/election"), LEASE, Bytes::new);
    let leader = || Some(LeaderKey { name: name(), key: "app/election/9".into(), rev: 1, lease });
    [
        row(Need::Owner, "Lock/Lock", LockRequest { name: "app/lock".into(), lease }),
        row(Need::Owner, "Unlock", UnlockRequest { key: "app/lock/1".into() }),
        row(Need::Owner, "Campaign", CampaignRequest { name: name(), lease, value: value() }),
        row(Need::Owner, "Leader", LeaderRequest { name: name() }),
        row(Need::Owner, "Observe", LeaderRequest { name: name() }),
        row(Need::Owner, "Proclaim", ProclaimRequest { leader: leader(), value: value() }),
        row(Need::Owner, "Resign", ResignRequest { leader: leader() }),
    ]
}

/// Grants the owner's leases, each with a key.
pub(super) async fn create_leases(client: Client, owner: &Actor) {
    let client = client.with("token", owner.token.as_ref().unwrap());
    for id in [LEASE, REVOKED_LEASE] {
        let error = client.grant(id, 3_600).await.err();
        assert!(error.is_none() || error == Some(errors::LEASE_EXIST), "{error:?}");
        let put = PutRequest::new(format!("app/lease/{id}"), "");
        client.write(PutRequest { lease: id, ..put }).await.unwrap();
    }
}

pub(super) async fn ask(
    target: &Target<'_>,
    client: &Client,
    actor: &Actor,
    probe: &Probe,
) -> Answer {
    let client = actor.etcd_client(client);
    let limit = Duration::from_secs(if target.is_cut_off { 1 } else { 60 });
    let refusals = [errors::USER_EMPTY, errors::INVALID_AUTH_TOKEN, errors::PERMISSION_DENIED];
    // etcd has the same error for a missing login and for an empty name in a request.
    let is_refusal = |text: &str| {
        let refusals = &refusals[usize::from(actor.token.is_some())..];
        refusals.iter().any(|refusal| text.ends_with(refusal.message()))
    };
    match timeout(limit, first_response(&client, probe)).await {
        Err(_) => Answer::Undecided("no response".to_owned()),
        Ok(Err(status)) if is_refusal(status.message()) => Answer::Refused,
        Ok(Err(status)) if status.code() == Code::Unavailable => {
            Answer::Undecided(status.to_string())
        }
        Ok(_) => Answer::Served,
    }
}

async fn first_response(client: &Client, (path, request): &Probe) -> Result<(), Status> {
    if !path.ends_with(".Watch/Watch") {
        return client.raw::<()>(path, request.clone()).await.next().await.map(drop);
    }
    // A watch is refused by a response, and not by a status.
    let response = client.raw::<WatchResponse>(path, request.clone()).await.next().await?.unwrap();
    if response.canceled { Err(Status::new(Code::Unknown, response.cancel_reason)) } else { Ok(()) }
}
