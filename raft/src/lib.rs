//! A sans-I/O Raft core: the caller feeds in inputs and executes the resulting [`Ready`].
//!
//! The core does no I/O, reads no clock, starts no thread, and draws randomness only from the
//! caller's seed, so equal inputs give equal outputs. It knows nothing about disks, sockets or
//! keys. This page is the whole contract between the core and its caller.
//!
//! # Duties of the caller
//!
//! 1. **Writes.** Submit every [`Ready::write`] to the log in write-number order. (W1) A crash
//!    leaves a prefix: if any part of write *k* survives, so does every earlier write. Within one
//!    write the order is hard state, reset, truncation, entries, and any prefix of that is legal.
//!    (W2) [`Raft::wrote`]`(number)` means that every write up to `number` is durable. (W3) A
//!    failed write is fatal: the process must exit and recover.
//! 2. **Messages** may be sent immediately, without waiting for the write in the same `Ready`. Each
//!    message belongs to one connection and is dropped with it. Pass an incoming message to
//!    [`Raft::step`] with its connection, and close that connection after an error.
//! 3. **Connections.** Each peer has at most one current connection. Call [`Raft::peer_up`] before
//!    its first message, and [`Raft::peer_lost`] when it is lost, even with messages in flight.
//! 4. **Committed entries** are applied in order, exactly once. Then call [`Raft::applied`]; no
//!    more entries are handed out before that. A quorum of other nodes may commit an entry before
//!    it is durable locally, so a checkpoint must wait for [`Raft::durable_index`].
//! 5. **Loads and snapshots** are completed with the ID of their request. Load a snapshot into the
//!    state machine only while its install is active, never after
//!    [`SnapshotOrder::StopInstalling`]. Handle that order before applying the committed entries of
//!    the same [`Ready`].
//! 6. **Time.** Call [`Raft::tick`] at most once per event-loop iteration, after that iteration's
//!    messages.
//!
//! With the feature `serde`, a [`Message`] can be encoded in any Serde format. Decoding checks the
//! structure of batches and memberships; the caller limits the size of its input.
//!
//! # Example
//!
//! A single-node cluster whose writes complete immediately:
//!
//! ```
//! use raft::{Config, LogIndex, Membership, Micros, NodeId, Raft, Ready, Stored};
//!
//! let stored = Stored::bootstrap(Membership::of_voters([NodeId(1)]));
//! let mut raft = Raft::recover(Config::new(NodeId(1)), stored, 42)?;
//! let mut out = Ready::default();
//! while raft.applied_index() == LogIndex(0) {
//!     raft.tick(Micros(0));
//!     raft.ready(&mut out);
//!     if let Some(write) = out.write.take() {
//!         raft.wrote(write.number); // Only once the write is durable.
//!     }
//!     if let Some(batch) = out.committed.last() {
//!         raft.applied(batch.last());
//!     }
//! }
//! let id = raft.propose("x".into()).expect("the node is the leader");
//! raft.ready(&mut out);
//! raft.wrote(out.write.take().expect("the entry is written").number);
//! raft.ready(&mut out);
//! let batch = out.committed.last().expect("one durable copy is a quorum");
//! assert_eq!((batch.term(), batch.payload(id.index)), (id.term, "x".into()));
//! # Ok::<(), raft::RecoverError>(())
//! ```
#![forbid(unsafe_code)]

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

mod batch;
mod candidate;
mod config;
mod core;
mod error;
mod follower;
mod latency;
mod leader;
mod lease;
mod membership;
mod message;
mod mutant;
mod quorum;
mod raft;
mod ready;
mod rng;
#[cfg(feature = "serde")]
mod serialization;
#[cfg(feature = "simulated")]
#[doc(hidden)]
pub mod simulated;
mod types;

pub use self::core::{Discarded, Stored};
pub use batch::{Batch, Kind};
pub use config::Config;
pub use error::*;
pub use membership::{CONTEXT_BYTES_MAX, LEARNERS_MAX, Membership, Voters};
pub use message::*;
#[cfg(feature = "mutants")]
pub use mutant::Mutant;
pub use quorum::{Quorums, VOTERS_MAX};
pub use raft::Raft;
#[cfg(feature = "explore")]
pub use raft::explore::Timer;
pub use ready::*;
pub use types::*;
