//! Tests of the etcd API through real sockets, against a simulated cluster.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod auth;
mod cancellation;
mod client;
mod cluster;
mod concurrency;
mod flow_control;
mod gateway;
mod grpc;
mod harness;
mod health;
mod kv;
mod lease;
mod maintenance;
mod memory;
mod permissions;
mod raw;
mod shutdown;
mod snapshot;
mod transport;
mod watch;
