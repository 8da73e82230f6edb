//! The paths of the methods that imports and the load generator call.
#![expect(missing_docs, reason = "the names are those of etcd's API")]

/// The path of a gRPC method.
pub use http::uri::PathAndQuery as Method;

pub const RANGE: Method = Method::from_static("/etcdserverpb.KV/Range");
pub const PUT: Method = Method::from_static("/etcdserverpb.KV/Put");
pub const TXN: Method = Method::from_static("/etcdserverpb.KV/Txn");
pub const COMPACT: Method = Method::from_static("/etcdserverpb.KV/Compact");
pub const WATCH: Method = Method::from_static("/etcdserverpb.Watch/Watch");
pub const LEASE_GRANT: Method = Method::from_static("/etcdserverpb.Lease/LeaseGrant");
pub const LEASE_REVOKE: Method = Method::from_static("/etcdserverpb.Lease/LeaseRevoke");
pub const LEASE_KEEP_ALIVE: Method = Method::from_static("/etcdserverpb.Lease/LeaseKeepAlive");
pub const LEASE_TIME_TO_LIVE: Method = Method::from_static("/etcdserverpb.Lease/LeaseTimeToLive");
pub const LEASE_LEASES: Method = Method::from_static("/etcdserverpb.Lease/LeaseLeases");
pub const STATUS: Method = Method::from_static("/etcdserverpb.Maintenance/Status");
pub const AUTH_STATUS: Method = Method::from_static("/etcdserverpb.Auth/AuthStatus");
pub const AUTHENTICATE: Method = Method::from_static("/etcdserverpb.Auth/Authenticate");
pub const LOCK: Method = Method::from_static("/v3lockpb.Lock/Lock");
pub const UNLOCK: Method = Method::from_static("/v3lockpb.Lock/Unlock");
