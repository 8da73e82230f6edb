//! Measures and limits the load that clients put on a node.
//!
//! Connections charge their memory and their pending requests to the [`budget`], and record their
//! requests in the [`counters`]. From both, [`admission`] control derives how many requests may
//! wait for the replica. The [`connection_slots`] limit the number of connections, and the
//! [`inline_slots`] the number of those that run on the replica thread. The `time_shares` divide
//! the client threads among busy connections, whose [`pacing`] keeps their turns short.

pub mod admission;
pub mod budget;
pub mod connection_slots;
pub mod counters;
pub mod inline_slots;
pub mod pacing;
pub(crate) mod time_shares;
