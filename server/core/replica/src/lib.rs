//! The replica: a single-threaded event loop that joins the Raft core, the log and the state
//! machine.
//!
//! One iteration of the loop is a *turn*. A turn handles the inputs that have arrived, advances
//! time, and executes the Raft core's output. It never blocks and reads no clock, so the simulator
//! drives exactly the production code.
//!
//! Three rules fix the order within a turn:
//! - Disk completions come first, because they unblock acknowledgements and commits.
//! - Ticks come after messages, so that a process pause does not look like a silent leader.
//! - Committed entries are applied, and visible to every connection, before their replies are sent.
//!
//! [`Replica`] is a struct of components, each in its own module and with private fields. Only the
//! `replica` module sees all of them. A component gets the Raft core, the engine, the state and the
//! outbox through a borrowed `Context`, and any other component as an explicit argument.

mod answers;
mod applier;
mod availability;
pub mod bootstrap;
mod checkpoint_body;
mod checkpointer;
mod cleanable;
mod clock;
mod commit_timer;
mod compactor;
mod context;
mod cursor_order;
mod error;
mod expiry;
mod forwarder;
mod freshness;
#[cfg(feature = "simulated")]
pub mod fuzzing;
mod handover;
mod health;
mod input;
mod latency;
mod levels;
pub mod link;
pub mod log_store;
mod logs;
mod members;
pub mod membership;
mod memory;
mod memory_limits;
mod notifier;
mod options;
mod pacer;
mod packer;
pub mod peer_message;
mod peers;
mod proposer;
mod published;
mod quotas;
mod readers;
mod reads;
mod recovery;
mod repair;
mod replays;
mod replica;
mod report;
mod run_writer;
mod scheduler;
mod self_check;
mod sessions;
mod shortage;
mod shutdown;
#[cfg(feature = "simulated")]
pub mod simulated;
mod snapshots;
mod space;
mod staleness;
mod survey;
#[cfg(test)]
mod testing;
mod timing;
mod timing_log;
mod tuning;
mod values;
mod waiters;
mod worker;

pub use applier::TOKEN_LABEL_PREFIX;
pub use checkpoint_body::{BodyError, BodyReader, Loader, load_window};
pub use cleanable::Cleanable;
pub use compactor::HistoryLimits;
pub use error::{Finding, ReplicaError, StateReloads};
pub use input::{
    AcquireWait, Answer, AvailabilityReport, ClientId, Input, MembersRequest, MemorySample, Notice,
    Outbox, Proposal, ReplyTo,
};
pub use latency::LatencyBreakdown;
pub use members::MemberPolicy;
pub use membership::KnownNodes;
pub use memory_limits::MemoryLimits;
pub use options::ReplicaOptions;
pub use peer_message::SpaceNeed;
pub use published::Signals;
pub use readers::WaitingReaders;
pub use recovery::finish_discard;
pub use replica::Replica;
pub use report::{
    AutomaticReport, Check, Counters, LeaseCounters, MemberReport, Obstacle, Report, ReportTo,
};
pub use run_writer::run_size;
pub use support::availability::Availability;
pub use timing::{ELECTION, ELECTION_FLUSHES, Timeout, Timing};
pub use tuning::Tuning;
pub use worker::Job;
