//! The types that cross the service interface: operations, their results, and where results go.
//!
//! These modules hold data and its rules. They know nothing of any connection.

pub(crate) mod event_page;
pub mod kv;
pub mod lease;
pub(crate) mod op;
pub(crate) mod op_result;
pub(crate) mod output;
pub(crate) mod sink;
pub(crate) mod source;
pub mod topics;
pub(crate) mod watch_policy;
pub mod znodes;
