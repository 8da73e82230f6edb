//! The messages of etcd's v3 API and of the gRPC health service, as [`prost`] types, and a gRPC
//! [`client`].
//!
//! `scripts/generate-etcd-api` generates the messages from the files in `proto/`. All protobuf
//! packages share one namespace here. Each message also has a [`schema`], so that code such as a
//! JSON gateway can handle every message without being compiled once per type.

pub mod client;
mod code;
#[rustfmt::skip]
mod generated;
mod requests;
pub mod schema;

pub use self::code::Code;
pub use self::generated::*;
