//! Checks at compile time that released types keep their auto traits. A private field can remove
//! one without any change to a signature.

use std::panic::{RefUnwindSafe, UnwindSafe};

fn is_shareable<T: Send + Sync + Unpin>() {}

fn is_unwind_safe<T: UnwindSafe + RefUnwindSafe>() {}

macro_rules! check {
    ($check:ident: $($type:ty),* $(,)?) => { $($check::<$type>();)* };
}

/// Regression: the cipher of an encrypted directory made `Engine` lose `Sync`.
fn of_engine() {
    use engine::disk::open::{AnyDisk, OpenDiskError};
    use engine::disk::simulated::{SimDisk, SimHandle};
    use engine::*;

    check!(is_shareable: Engine<AnyDisk>, Engine<SimHandle>, Opened<AnyDisk>, AnyDisk, SimDisk);
    check!(is_shareable: Options, Append, Event, Recovered, Status, DirLock, Reader, Pin, ValueBatch);
    check!(is_shareable: OpenError, OpenDiskError, EngineError, ReadError, CheckpointError);
    check!(is_shareable: Wal, wal::Options, wal::Error, wal::Entries<'_>, wal::Entry, wal::Checkpoint);
    check!(is_shareable: wal::Durable, wal::ReadOnly);
    check!(is_unwind_safe: Options, Append, Recovered, Status, DirLock, Meta, wal::Entry, wal::Checkpoint);
}

fn of_raft() {
    use raft::*;

    check!(is_shareable: Raft, Config, Stored, Ready, Message, Batch, Membership, RecoverError);
    check!(is_unwind_safe: Raft, Config, Stored, Ready, Message, Batch, Membership, RecoverError);
}

fn of_client() {
    use client::*;

    check!(is_shareable: Client, ClientOptions, Error, Session, Tls);
    check!(is_shareable: protocol::Request, protocol::Response);
    check!(is_unwind_safe: protocol::Request, protocol::Response);
}
