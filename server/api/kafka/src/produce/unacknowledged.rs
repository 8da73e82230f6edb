//! Remembers the first unacknowledged batch of each idempotent producer and partition on a connection.
//!
//! A log forgets a producer after a day or a restore, and then accepts any sequence number from it.
//! If the first of several batches is lost, the log must not accept the second in its place, because
//! it would then refuse the retry of the first.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io;

use protocol::RecordsHeader;

/// A connection closes if it has this many entries.
const ENTRIES_MAX: usize = 65_536;

/// The sequence numbers of the batches, by their producers and the hashes of their partitions.
#[derive(Default)]
pub(super) struct Unacknowledged(BTreeMap<(i64, u64), i32>);

/// The place of a batch among those of its producer and partition.
#[derive(Clone, Copy, Default)]
pub(super) struct Sequence {
    key: Option<(i64, u64)>,
    /// Whether all earlier batches on this connection have been acknowledged.
    pub(super) is_first: bool,
}

impl Unacknowledged {
    /// Records a batch before it can fail for any reason.
    pub(super) fn insert(
        &mut self,
        partition: (&str, i32),
        header: Option<&RecordsHeader>,
    ) -> io::Result<Sequence> {
        let Some(header) = header.filter(|it| it.producer >= 0) else {
            return Ok(Sequence::default());
        };
        if self.0.len() >= ENTRIES_MAX {
            return Err(io::Error::other(
                "the connection has too many producers with a failed batch",
            ));
        }
        let key = (header.producer, BuildHasherDefault::<DefaultHasher>::new().hash_one(partition));
        let first = *self.0.entry(key).or_insert(header.base_sequence);
        Ok(Sequence { key: Some(key), is_first: first == header.base_sequence })
    }

    /// Records that the log has stored a batch, and so knows its producer.
    pub(super) fn remove(&mut self, sequence: Sequence) {
        sequence.key.and_then(|key| self.0.remove(&key));
    }
}
