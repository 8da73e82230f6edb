//! A segmented write-ahead log with group commit and checkpoints, on top of the [`disk::Disk`]
//! trait.
//!
//! - A **frame** is one durable write of one or more entries. A **slot** is a pre-written log file
//!   that is reused indefinitely, and a **segment** is one use of a slot.
//! - Each frame carries a **durability watermark**: the last frame that was durable when it was
//!   built. Watermarks alone distinguish a torn write from corruption.
//! - The engine starts no threads and reads no clock. After [`open`], the caller's event loop
//!   appends, calls [`Engine::turn`], handles the events and blocks in [`Engine::wait`].
//! - Any failed write or sync is fatal. The process exits, and the next [`open`] recovers.
//!
//! # Example
//!
//! Lock a directory ([`DirLock`]), open a disk on it ([`disk::open::open_disk`]) and open the
//! engine, which returns the [`Recovered`] state. Append entries and run the event loop until
//! [`Event::Durable`] arrives. A checkpoint stores the caller's state at one entry, and the log
//! before the older of the two newest checkpoints is discarded. The next open starts from the
//! newest checkpoint and the entries after it.
//!
//! ```
//! use bytes::Bytes;
//! use engine::disk::open::{AnyDisk, Backend, open_disk};
//! use engine::{
//!     Append, CheckpointOrigin, DirLock, Engine, Entry, Event, Identity, Opened, Options, ValueSlots,
//!     open,
//! };
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let dir = tempfile::tempdir()?;
//! let dir = dir.path();
//! let _lock = DirLock::acquire(dir)?;
//! // The IDs are used only when the directory is created.
//! let identity = Identity { node: 1, incarnation: 7, log_id: 42 };
//! let options = Options { slot_bytes: 1 << 20, ..Options::default() };
//!
//! /// Runs the event loop until a matching event arrives. The caller's clock may be constant.
//! fn wait_for(
//!     engine: &mut Engine<AnyDisk>,
//!     is_match: fn(&Event) -> bool,
//! ) -> Result<Event, Box<dyn std::error::Error>> {
//!     let mut events = Vec::new();
//!     loop {
//!         engine.turn(0, &mut events)?;
//!         if let Some(at) = events.iter().position(is_match) {
//!             return Ok(events.remove(at));
//!         }
//!         engine.wait(None);
//!     }
//! }
//!
//! // Create a log and append to it. Entries are opaque and numbered from 1.
//! let (disk, _why_not_io_uring) = open_disk(dir, Backend::Auto)?;
//! let Opened { mut engine, recovered } = open(disk, dir, options.clone(), identity)?;
//! assert!(recovered.created);
//! let entry = |index, payload| Entry { index, term: 1, kind: 0, payload };
//! let entries = vec![entry(1, Bytes::from("one")), entry(2, Bytes::from("two"))];
//! engine.append(Append { write: 1, entries, ..Append::default() });
//! wait_for(&mut engine, |event| matches!(event, Event::Durable { write: 1 }))?;
//!
//! // Checkpoint the state after entry 2, then append one more entry.
//! let (at, local) = (engine.status().durable, CheckpointOrigin::Local);
//! engine.checkpoint_begin(at, local, 7, ValueSlots::default())?;
//! engine.checkpoint_push(local, b"one two");
//! engine.checkpoint_finish(local);
//! wait_for(&mut engine, |event| matches!(event, Event::CheckpointDurable { .. }))?;
//! let entries = vec![entry(3, Bytes::from("three"))];
//! engine.append(Append { write: 2, entries, ..Append::default() });
//! wait_for(&mut engine, |event| matches!(event, Event::Durable { write: 2 }))?;
//! engine.close();
//!
//! // After a restart, load the checkpoint and read the entries after it.
//! let (disk, _) = open_disk(dir, Backend::Auto)?;
//! let Opened { mut engine, recovered } = open(disk, dir, options, identity)?;
//! let checkpoint = recovered.checkpoint.expect("a checkpoint was durable");
//! let mut state = Vec::new();
//! engine.load_checkpoint(&checkpoint, &mut |bytes| {
//!     state.extend_from_slice(bytes);
//!     Ok(())
//! })?;
//! assert_eq!(state, b"one two");
//! engine.read_entries(1, checkpoint.at.index + 1, recovered.last.index, 1 << 20);
//! let is_match = |event: &Event| matches!(event, Event::Entries { .. });
//! let Event::Entries { result, .. } = wait_for(&mut engine, is_match)? else { unreachable!() };
//! assert_eq!(result?, [entry(3, Bytes::from("three"))]);
//! # Ok(())
//! # }
//! ```
//!
//! `engine/examples/store.rs` is a complete program. [`disk::Disk`] is implemented by io_uring,
//! plain system calls and, for tests, a simulated disk that injects power loss and silent
//! corruption.
//!
//! # Scope
//!
//! The engine does not interpret terms or payloads, and does not know about other nodes.
//! `docs/internals/log-format.md` specifies the file formats, and `docs/internals/durability.md`
//! the guarantees and their limits.
pub mod buffer;
pub mod bytes_reader;
mod checkpoint;
mod codec;
#[doc(hidden)]
mod compat;
mod damage;
pub mod disk;
mod engine;
mod error;
mod event;
pub mod format;
#[cfg(any(test, feature = "simulated"))]
pub mod fuzzing;
#[cfg(test)]
mod golden;
pub mod keyring;
mod latencies;
mod log;
mod meta;
mod mutant;
mod names;
mod opening;
mod options;
mod random;
mod reads;
mod report;
mod scrub;
mod segment;
mod space_level;
pub mod tree;
mod types;
mod values;

pub use codec::crc;
pub use damage::{Check, Corruption, Damage, FaultyRange, Hole, HoleFate, Proof, TornTail};
pub use disk::lock::{DirLock, InspectLock, LockWait};
pub use disk::region::Prefault;
pub use engine::Engine;
pub use error::{CheckpointError, EngineError, OpenError, ReadError};
pub use event::{Event, ScrubPlace, ScrubStatus, Status};
pub use latencies::Latencies;
#[cfg(feature = "mutants")]
pub use mutant::Mutant;
pub use opening::inspect::{
    Dumped, FrameView, HeldSegment, HoleView, Inspection, RecordView, SegmentView, dump, dump_with,
    verify, verify_with,
};
pub use opening::reset::{change_meta, read_meta, remove_log};
pub use opening::unlock::check_keyring;
pub use opening::{CheckpointSink, Opened, open, open_with};
pub use options::{OnDamage, Options};
pub use report::{Recovered, Report};
pub use segment::kind::SegmentKind;
pub use segment::pins::Pin;
pub use types::{
    Append, CheckpointInfo, CheckpointOrigin, Entry, HardState, Identity, Location, Meta, Position,
    SpaceLevel, ValueRequest, ValueSlots,
};
pub use values::batch::{StoredValue, ValueBatch, value_footprint, values_in};
pub use values::cleaner::ValueIndex;
pub use values::packing::{CacheIndex, ValueUsage};
pub use values::read::{CachePolicy, Reader};

#[doc(hidden)]
pub use compat::{LookLock, Reading, Room, Rot, Wanted};
