//! The watch machinery that all connections of a node share. The *hub* matches changes against
//! waiting watches. A page cache lets identical watches share pages of events.
//!
//! A watch is a position in the state's change list, owned by its connection. No events are queued
//! for it, so a slow client overflows nothing and delays no other client. A watch that has
//! delivered all its events is *parked* in the hub. The hub wakes it when a change may match. The
//! connection then reads the events as soon as its output buffer has room.

mod hub;
mod page;
mod policy;
mod range_matcher;
mod ranges;
mod znode_matcher;

pub use hub::MatchPass;
pub(crate) use hub::WatchHub;
pub use page::EventPage;
pub(crate) use policy::without_reserved_keys;
pub use policy::{WatchOpened, WatchPolicy};
pub(crate) use range_matcher::Parked;
pub(crate) use znode_matcher::{Subscription, ZnodeHub};
