//! The watch machinery that all connections of a node share. The *hub* runs two matchers, each on
//! its own change feed: one for watches on key ranges, and one for ZooKeeper's watches on znodes.
//!
//! A watch on a key range is a position in the state's change list, owned by its connection. No
//! events are queued for it, so a slow client overflows nothing and delays no other client. A watch
//! that has delivered all its events is *parked* in the hub. The hub wakes it when a change may
//! match. The connection then reads the events as soon as its output buffer has room. A page cache
//! lets identical watches share pages of events, and summaries let watches skip runs of the feed.

mod feed;
mod hub;
mod key_set;
mod page_cache;
mod range_matcher;
mod ranges;
mod run_summaries;
mod znode_matcher;

pub use hub::MatchPass;
pub(crate) use hub::WatchHub;
pub(crate) use range_matcher::Parked;
pub(crate) use run_summaries::{Advance, Overlap, RunRead};
pub(crate) use znode_matcher::Subscription;
