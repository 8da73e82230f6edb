//! Measures and limits the load that clients put on a node; see `docs/internals/overload.md`.
//!
//! Connections charge their memory and their pending requests to the [`budget`], and record their
//! requests in the [`counters`]. From both, [`admission`] control derives how many reads may wait
//! for the replica. Both share by `party`, as does the replica's queue of writes.
//!
//! The other limits apply before a login, so they share by address. The [`connection_slots`] limit
//! the number of connections. The `round_robin` divides the client threads among busy connections,
//! whose [`pacing`] keeps their turns short.
//!
//! The [`inline_slots`] limit the number of connections that run on the replica thread.

pub mod admission;
pub mod budget;
pub mod connection_slots;
pub mod counters;
pub mod inline_slots;
pub mod pacing;
pub(crate) mod party;
pub(crate) mod round_robin;
pub mod transport;
