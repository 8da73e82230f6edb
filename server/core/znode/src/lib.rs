//! The znode tree of the ZooKeeper API, stored in a reserved range of the key space.
//!
//! Every part of the tree is an ordinary key of the state machine. The tree therefore shares the
//! revision counter, history, state hash, checkpoints and garbage collection with all other data.
//! This crate defines the [keys] and the commands, and evaluates operations against the [`Tree`]
//! traits. It performs no I/O and reads no clock.
//!
//! Invariants:
//! - Every znode except the root has a parent, which is not ephemeral.
//! - A znode's [`Record`] counts its children, and locates its data and its ACL.
//! - A stored ACL counts the znodes that refer to it, and is deleted with the last of them.
//! - What a [`Command`] does never changes, because stored log entries contain commands.

mod acl;
mod acl_table;
mod change;
pub mod client;
pub mod codes;
mod command;
mod display;
mod dry_run;
mod error;
pub mod jute;
pub mod keys;
pub mod path;
mod read;
mod record;
mod results;
mod tree;
mod watch;
mod write;

pub use acl::is_well_formed as is_well_formed_acl;
pub use acl::{AclEntry, Identities, Permissions, Scheme, decode_acl, encode_acl, permits_anyone};
pub use change::{EventKind, NodeChange};
pub use command::{Command, Operation, Operations, StoredData, Ticket, Write, Writer};
pub use dry_run::{DryRun, dry_run};
pub use error::{Error, Failure};
pub use read::{Found, Names, Read, ReadTree, Reader, WatchedState};
pub use record::{DataForm, LIFETIME_MS_MAX, Mode, Node, Record, Stat};
pub use results::{EntryResults, Results, Written, sequence_suffix};
pub use tree::{Entry, INLINE_BYTES_MAX, Tree, TreeMut};
pub use watch::{Event, Overflow, WatchKinds, WatchUsage, Watches};
pub use write::{BUILT_IN_PATHS, Sender, execute, initialize, remove};
