//! The front end for etcd's v3 API: gRPC, the JSON gateway and etcd's HTTP routes, on one port.
//!
//! A request passes through three layers:
//!
//! 1. `transport` speaks HTTP/2 and HTTP/1.1, and enforces deadlines and memory limits.
//! 2. `routes` finds the method and decodes its request. One table serves gRPC and JSON.
//! 3. A handler, in one module per gRPC service, translates the request to operations of the
//!    [`service`] interface. It reaches the node only through its `Call`.
//!
//! The usual KV calls skip the handler: the transport submits them in batches, through the same
//! `kv::prepare` and `kv::respond`.
//!
//! Clients match the codes and texts of errors, so those in [`errors`] are part of the interface.

mod alarm;
mod auth;
#[cfg(feature = "simulated")]
pub mod benchmarks;
mod call;
mod cluster;
mod compact;
mod concurrency;
mod connection;
mod counters;
pub mod errors;
#[cfg(feature = "simulated")]
pub mod fuzzing;
mod gateway;
mod health;
mod http;
mod identity;
mod kv;
mod lease;
mod maintenance;
mod memory;
mod message;
mod multiplexer;
mod options;
mod route;
mod routes;
#[cfg(feature = "simulated")]
pub mod simulated;
mod snapshot;
mod status;
mod transport;
mod watch;

pub use self::counters::CallCounters;
pub use self::health::is_check_name;
pub use self::http::{ProbeResponse, answer_probe};
pub use self::maintenance::{API_VERSION, CLUSTER_VERSION};
pub use self::options::{MetricsPage, Options};
pub use self::routes::{MethodStats, method_stats};
pub use self::status::{Code, Status};
pub use self::transport::Server;
