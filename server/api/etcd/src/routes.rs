//! The table of all methods, for both gRPC and the JSON gateway.

use std::sync::LazyLock;

use etcd_api::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    TxnRequest, TxnResponse,
};

use crate::concurrency::{election, lock};
use crate::counters::CallCounters;
use crate::kv::Method;
use crate::route::{Handler, Route};
use crate::snapshot;
use crate::status::{Code, Status};
use crate::{alarm, auth, cluster, compact, health, lease, maintenance, watch};

/// All methods. A lookup is linear, so the most frequent calls come first.
#[rustfmt::skip]
pub(crate) static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| vec![
    // KV
    Route::kv::<RangeRequest, RangeResponse>("/etcdserverpb.KV/Range", "/v3/kv/range", Method::Range),
    Route::kv::<TxnRequest, TxnResponse>("/etcdserverpb.KV/Txn", "/v3/kv/txn", Method::Txn),
    Route::kv::<PutRequest, PutResponse>("/etcdserverpb.KV/Put", "/v3/kv/put", Method::Put),
    Route::kv::<DeleteRangeRequest, DeleteRangeResponse>("/etcdserverpb.KV/DeleteRange", "/v3/kv/deleterange", Method::DeleteRange),
    Route::server_stream("/etcdserverpb.KV/RangeStream", "", crate::kv::range_stream),

    // Watch and Compact
    Route::bidirectional("/etcdserverpb.Watch/Watch", "/v3/watch", watch::watch),
    Route::unary("/etcdserverpb.KV/Compact", "/v3/kv/compaction", compact::compact),

    // Lease
    Route::unary("/etcdserverpb.Lease/LeaseGrant", "/v3/lease/grant", lease::grant),
    Route::unary("/etcdserverpb.Lease/LeaseRevoke", "/v3/lease/revoke", lease::revoke),
    Route::bidirectional("/etcdserverpb.Lease/LeaseKeepAlive", "/v3/lease/keepalive", lease::keep_alive),
    Route::unary("/etcdserverpb.Lease/LeaseTimeToLive", "/v3/lease/timetolive", lease::time_to_live),
    Route::unary("/etcdserverpb.Lease/LeaseLeases", "/v3/lease/leases", lease::leases),

    // Lock and Election
    Route::unary("/v3lockpb.Lock/Lock", "/v3/lock/lock", lock::lock),
    Route::unary("/v3lockpb.Lock/Unlock", "/v3/lock/unlock", lock::unlock),
    Route::unary("/v3electionpb.Election/Campaign", "/v3/election/campaign", election::campaign),
    Route::unary("/v3electionpb.Election/Proclaim", "/v3/election/proclaim", election::proclaim),
    Route::unary("/v3electionpb.Election/Leader", "/v3/election/leader", election::leader),
    Route::server_stream("/v3electionpb.Election/Observe", "/v3/election/observe", election::observe),
    Route::unary("/v3electionpb.Election/Resign", "/v3/election/resign", election::resign),

    // Cluster
    Route::unary("/etcdserverpb.Cluster/MemberList", "/v3/cluster/member/list", cluster::member_list),
    Route::unary("/etcdserverpb.Cluster/MemberAdd", "/v3/cluster/member/add", cluster::member_add),
    Route::unary("/etcdserverpb.Cluster/MemberRemove", "/v3/cluster/member/remove", cluster::member_remove),
    Route::unary("/etcdserverpb.Cluster/MemberUpdate", "/v3/cluster/member/update", cluster::member_update),
    Route::unary("/etcdserverpb.Cluster/MemberPromote", "/v3/cluster/member/promote", cluster::member_promote),

    // Maintenance
    Route::unary("/etcdserverpb.Maintenance/Status", "/v3/maintenance/status", maintenance::status),
    Route::unary("/etcdserverpb.Maintenance/Alarm", "/v3/maintenance/alarm", alarm::alarm),
    Route::unary("/etcdserverpb.Maintenance/Defragment", "/v3/maintenance/defragment", maintenance::defragment),
    Route::unary("/etcdserverpb.Maintenance/Hash", "/v3/maintenance/hash", maintenance::hash),
    Route::unary("/etcdserverpb.Maintenance/HashKV", "/v3/maintenance/hashkv", maintenance::hash_kv),
    Route::unary("/etcdserverpb.Maintenance/MoveLeader", "/v3/maintenance/transfer-leadership", maintenance::move_leader),
    Route::unary("/etcdserverpb.Maintenance/Downgrade", "/v3/maintenance/downgrade", maintenance::downgrade),
    Route::server_stream("/etcdserverpb.Maintenance/Snapshot", "/v3/maintenance/snapshot", snapshot::snapshot),

    // Auth
    Route::unary("/etcdserverpb.Auth/AuthEnable", "/v3/auth/enable", auth::enable),
    Route::unary("/etcdserverpb.Auth/AuthDisable", "/v3/auth/disable", auth::disable),
    Route::unary("/etcdserverpb.Auth/AuthStatus", "/v3/auth/status", auth::status),
    Route::unary("/etcdserverpb.Auth/Authenticate", "/v3/auth/authenticate", auth::authenticate),
    Route::unary("/etcdserverpb.Auth/UserAdd", "/v3/auth/user/add", auth::user_add),
    Route::unary("/etcdserverpb.Auth/UserGet", "/v3/auth/user/get", auth::user_get),
    Route::unary("/etcdserverpb.Auth/UserList", "/v3/auth/user/list", auth::user_list),
    Route::unary("/etcdserverpb.Auth/UserDelete", "/v3/auth/user/delete", auth::user_delete),
    Route::unary("/etcdserverpb.Auth/UserChangePassword", "/v3/auth/user/changepw", auth::user_change_password),
    Route::unary("/etcdserverpb.Auth/UserGrantRole", "/v3/auth/user/grant", auth::user_grant_role),
    Route::unary("/etcdserverpb.Auth/UserRevokeRole", "/v3/auth/user/revoke", auth::user_revoke_role),
    Route::unary("/etcdserverpb.Auth/RoleAdd", "/v3/auth/role/add", auth::role_add),
    Route::unary("/etcdserverpb.Auth/RoleGet", "/v3/auth/role/get", auth::role_get),
    Route::unary("/etcdserverpb.Auth/RoleList", "/v3/auth/role/list", auth::role_list),
    Route::unary("/etcdserverpb.Auth/RoleDelete", "/v3/auth/role/delete", auth::role_delete),
    Route::unary("/etcdserverpb.Auth/RoleGrantPermission", "/v3/auth/role/grant", auth::role_grant_permission),
    Route::unary("/etcdserverpb.Auth/RoleRevokePermission", "/v3/auth/role/revoke", auth::role_revoke_permission),

    // Health
    Route::unary("/grpc.health.v1.Health/Check", "", health::check),
    Route::unary("/grpc.health.v1.Health/List", "", health::list),
    Route::server_stream("/grpc.health.v1.Health/Watch", "", health::watch),
]);

/// A method and its counters, which cover the whole process.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct MethodStats {
    /// The gRPC service, with its package.
    pub service: &'static str,
    /// The method's name.
    pub method: &'static str,
    /// `unary`, `server_stream` or `bidi_stream`.
    pub shape: &'static str,
    /// The counters of the method's calls.
    pub counters: &'static CallCounters,
}

/// Iterates over all methods with their counters.
pub fn method_stats() -> impl Iterator<Item = MethodStats> {
    ROUTES.iter().filter_map(|route| {
        let (service, method) = route.path.strip_prefix('/')?.split_once('/')?;
        let shape = match route.handler {
            Handler::Unary(_) => "unary",
            Handler::ServerStream(_) => "server_stream",
            Handler::Bidirectional(_) => "bidi_stream",
        };
        Some(MethodStats { service, method, shape, counters: &route.counters })
    })
}

/// Finds the method with this gRPC path.
pub(crate) fn find(path: &[u8]) -> Option<&'static Route> {
    ROUTES.iter().find(|route| route.path.as_bytes() == path)
}

/// The error of Go's gRPC server for a path that names no method.
pub(crate) fn unknown(path: &str) -> Status {
    let is_known = |service| ROUTES.iter().any(|it| it.path.split('/').nth(1) == Some(service));
    let text = match path.strip_prefix('/').and_then(|path| path.rsplit_once('/')) {
        Some((service, method)) if is_known(service) => {
            format!("unknown method {method} for service {service}")
        }
        Some((service, _)) => format!("unknown service {service}"),
        None => format!("malformed method name: \"{path}\""),
    };
    Status::new(Code::Unimplemented, text)
}
