//! The results of writes, on their way from the state machine to the clients' connections.
//!
//! They are too large for the outcome of a command, which every other command would pay for. The
//! results of one log entry therefore share one list. It is not part of the replicated state: a
//! write is never executed or answered twice, and every node computes the same results.

use std::ops::{Deref, Range};
use std::sync::Arc;

use crate::record::Stat;

/// The number of results for which a reused list keeps its memory.
const CAPACITY_KEPT: usize = 4_096;

/// The result of a create, or of a write to the data or the ACL. Other operations have none.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Written {
    /// The znode's metadata after the operation.
    pub stat: Stat,
    /// The number whose [suffix](sequence_suffix) a sequential create has appended to its path.
    pub sequence: Option<u32>,
}

/// The results of the commands of one log entry.
#[derive(Clone, Default, Debug)]
pub struct EntryResults {
    written: Vec<Written>,
    /// For each result, the position of its command in the entry. The results of the running
    /// command have none yet.
    positions: Vec<u32>,
}

/// The results of one command, in the order of its operations.
#[derive(Clone, Default, Debug)]
pub struct Results(Option<(Arc<EntryResults>, Range<usize>)>);

impl EntryResults {
    /// Assigns the results since the previous call to the command at `position`.
    ///
    /// Requires: positions ascend.
    pub fn end_command(&mut self, position: u32) {
        self.positions.resize(self.written.len(), position);
    }

    /// Creates `count` empty results of an entry's first command, for tests.
    #[doc(hidden)]
    pub fn filled(count: usize) -> EntryResults {
        let written = vec![Written { stat: Stat::default(), sequence: None }; count];
        EntryResults { written, positions: vec![0; count] }
    }

    /// Returns the number of results.
    pub fn count(&self) -> usize {
        self.written.len()
    }

    /// Removes all results, and returns them unless there were none.
    pub fn take(&mut self) -> Option<Arc<EntryResults>> {
        let taken = (!self.written.is_empty()).then(|| Arc::new(self.clone()));
        self.clear();
        taken
    }

    /// Removes all results.
    pub fn clear(&mut self) {
        if !self.written.is_empty() {
            self.written.clear();
            self.written.shrink_to(CAPACITY_KEPT);
            self.positions.clear();
            self.positions.shrink_to(CAPACITY_KEPT);
        }
    }

    /// Returns the results of the command at `position`, unless it has none.
    pub fn of_command(self: &Arc<Self>, position: u32) -> Option<Results> {
        let start = self.positions.partition_point(|it| *it < position);
        let count = self.positions[start..].iter().take_while(|it| **it == position).count();
        (count > 0).then(|| Results(Some((Arc::clone(self), start..start + count))))
    }

    pub(crate) fn push(&mut self, written: Written) {
        self.written.push(written);
    }

    /// Iterates over the numbers of the sequential creates.
    pub(crate) fn sequences(&self) -> impl Iterator<Item = u32> {
        self.written.iter().filter_map(|written| written.sequence)
    }

    /// Removes the results of the running command.
    pub(crate) fn roll_back(&mut self) {
        self.written.truncate(self.positions.len());
    }
}

impl Deref for Results {
    type Target = [Written];

    fn deref(&self) -> &[Written] {
        self.0.as_ref().map_or(&[], |(entry, range)| &entry.written[range.clone()])
    }
}

impl PartialEq for Results {
    fn eq(&self, other: &Results) -> bool {
        **self == **other
    }
}

impl Eq for Results {}

/// Returns the ten decimal digits that a sequential create appends to its path.
pub fn sequence_suffix(mut sequence: u32) -> [u8; 10] {
    let mut digits = [0; 10];
    for digit in digits.iter_mut().rev() {
        *digit = b"0123456789"[(sequence % 10) as usize];
        sequence /= 10;
    }
    digits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suffix_has_ten_digits() {
        let suffixes = [0, 1_203, u32::MAX].map(sequence_suffix);
        assert_eq!(suffixes, [*b"0000000000", *b"0000001203", *b"4294967295"]);
    }
}
