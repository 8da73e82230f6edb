//! The node-wide half of watches: the hub that matches changes to waiting watches, and the pages of
//! events that equal watches share.
//!
//! A watch is a cursor into the state's change list, owned by its connection. No events are queued
//! for it, so a slow client overflows nothing and delays no other client. A watch that has
//! delivered all its events is *parked* in the hub. The hub wakes it when a change may concern it,
//! and the connection then reads the events when its client has room for them.

mod hub;
mod page;
mod ranges;
mod registry;

pub use hub::MatchPass;
pub(crate) use hub::WatchHub;
pub use page::EventPage;
pub(crate) use registry::Parked;
