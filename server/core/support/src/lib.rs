//! Small, self-contained modules that several crates of the server and the command line use.

pub mod accept;
pub mod address;
pub mod availability;
pub mod certificates;
pub mod clock;
pub mod cluster_report;
pub mod condition;
#[cfg(feature = "simulated")]
pub mod corpus;
pub mod http_connections;
pub mod json;
pub mod keys;
pub mod latency;
pub mod password;
pub mod process;
pub mod quorum;
pub mod random;
pub mod rate_limiter;
pub mod readiness_probe;
pub mod shell;
pub mod text;
pub mod toml_syntax;
pub mod units;
