//! The engine's methods that change the log.

use super::Engine;
use crate::disk::Disk;
use crate::segment::run::Run;
use crate::types::{Append, Position};

impl<D: Disk> Engine<D> {
    /// Queues a write. [`crate::Event::Durable`] reports writes as durable, in order.
    ///
    /// Requires:
    /// - Entries are consecutive, and either extend the log or replace a suffix after the log
    ///   start.
    /// - Each payload is at most [`crate::Options::entry_bytes_max`] bytes.
    /// - A reset refers to a durable checkpoint.
    /// - Each repair is for a faulty entry that no earlier write replaces, and has that entry's
    ///   term if the term is known.
    pub fn append(&mut self, append: Append) {
        if let Some(at) = append.reset {
            let is_backed = self.retained.infos().iter().any(|info| info.at == at);
            assert!(is_backed, "a reset to {at} requires a checkpoint there");
        }
        self.log.append(append);
    }

    /// Queues the write with the number `write`, which appends `runs`.
    ///
    /// Requires: each run continues the log, and fits the largest frame.
    pub(crate) fn append_runs(&mut self, write: u64, runs: Vec<Run>) {
        self.log.append_runs(write, runs);
    }

    /// Queues the write with the number `write`, which removes the entries after `at`.
    ///
    /// Requires: `at` is before the last entry and not before the newest checkpoint, and the
    /// directory has a tail file.
    pub(crate) fn truncate(&mut self, write: u64, at: Position) {
        assert!(self.meta.has_tail_file());
        assert!(self.retained.newest().is_none_or(|newest| newest.at.index <= at.index));
        self.log.truncate(write, at);
    }
}
