//! A segmented write-ahead log with group commit and checkpoints.
//!
//! ```
//! # let dir = tempfile::tempdir().unwrap();
//! let wal = engine::Wal::open(&dir)?;
//! let index = wal.append(b"hello")?;
//! wal.sync()?; // The entry now survives a crash or a power loss.
//! assert_eq!(wal.read(index)?, "hello");
//! # Ok::<(), engine::wal::Error>(())
//! ```
//!
//! Most applications need only the module [`wal`], which is a stable interface. The rest of this
//! page describes [`Engine`], the event-loop interface below it, whose enums and structs can grow.
//!
//! # The event loop
//!
//! The engine starts no threads and reads no clock. It stores the terms and votes of Raft, but does
//! not interpret them or the payloads.
//!
//! 1. Lock a directory ([`DirLock`]), open a disk on it ([`disk::open::open_disk`]) and [`open`]
//!    the engine, which returns the [`Recovered`] state.
//! 2. In each iteration, [append](Engine::append), call [`Engine::turn`] and handle its events. A
//!    write is durable only when [`Event::Durable`] reports it.
//! 3. Block in [`Engine::wait`], at most until [`Engine::next_due_us`].
//! 4. [Take checkpoints](Engine::checkpoint_begin). The engine keeps the two newest, and discards
//!    the log before the older one.
//!
//! # Durability
//!
//! - A **frame** is one durable write of one or more entries. A **slot** is a preallocated log file
//!   that is reused indefinitely, and a **segment** is one use of a slot.
//! - Writes become durable in order. After a crash, the log contains every acknowledged write, and
//!   possibly a prefix of the later ones.
//! - Each frame carries a **durability watermark**: the last frame that was durable when it was
//!   built. An invalid frame that a watermark covers is corrupt, and is reported as [`OnDamage`]
//!   says. Any other invalid frame is a torn write, and is truncated.
//! - A failed write or sync is fatal, because a second sync could succeed without writing. Nothing
//!   more is acknowledged, and the next [`open`] recovers.
//! - The device must honor flushes. A lost write is detected only if a watermark covers it.
//!
//! [`disk::Disk`] is implemented by io_uring, plain system calls and, for tests, a simulated disk
//! that injects power loss and silent corruption. [`tree`] is the index of holdfast's state
//! machine, and is independent of the log.
//!
//! A label such as "pitfall P4" names a known failure of logs in holdfast's manual. The text around
//! the label states the rule that prevents the failure.

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

pub mod bytes_reader;
mod checkpoint;
mod codec;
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
#[cfg(feature = "xts")]
mod key;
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
mod tail;
pub mod tree;
mod types;
mod values;
pub mod wal;

pub use codec::crc;
pub use damage::{Check, Corruption, Damage, FaultyRange, Hole, HoleFate, Proof, TornTail};
pub use disk::buffer;
pub use disk::lock::{DirLock, InspectLock, LockWait};
pub use disk::region::Prefault;
pub use engine::Engine;
pub use error::{CheckpointError, EngineError, OpenError, ReadError};
pub use event::{Event, ScrubPlace, ScrubStatus, Status};
#[cfg(feature = "xts")]
pub use key::Key;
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
pub use values::read::{CachePolicy, Reader};
pub use wal::Wal;
