//! The generated code, one module per `.proto` file.

#![allow(missing_docs, clippy::pedantic, reason = "generated code")]

mod auth;
mod cluster;
mod election;
mod header;
mod health;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod mvcc;
mod users;
mod watch;

pub use self::auth::*;
pub use self::cluster::*;
pub use self::election::*;
pub use self::header::*;
pub use self::health::*;
pub use self::kv::*;
pub use self::lease::*;
pub use self::lock::*;
pub use self::maintenance::*;
pub use self::mvcc::*;
pub use self::users::*;
pub use self::watch::*;
