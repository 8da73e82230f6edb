//! Cluster metadata: a small replicated table of facts about nodes, such as their URLs and alarms.
//!
//! Unlike a change to a key, a change to this table creates no revision and no watch event, and is
//! not part of a backup. The state machine does not interpret the values.

use std::collections::BTreeMap;

use crate::hash::{Domain, ItemHash};
use crate::level::{CAPACITY_LEVEL, LEASE_LEVEL, PRIORITY_LEVEL, RELEASE_0_2_LEVEL};

/// The maximum number of metadata records.
pub const METADATA_RECORDS_MAX: usize = 1_000;
/// The maximum length of a metadata value, in bytes.
pub const METADATA_BYTES_MAX: usize = 4_096;

/// The type of a metadata record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum MetadataKind {
    /// The name and URLs that a member has announced.
    Attributes = 1,
    /// The peer URLs that an operator has set for a member.
    PeerUrls = 2,
    /// A node ID that is reserved for a node that has not joined yet.
    Reservation = 3,
    /// The ID of a removed node, which must not be reserved again.
    Retired = 4,
    /// An alarm that the store has exceeded its quota.
    NoSpaceAlarm = 5,
    /// An alarm that a node's data is corrupt.
    CorruptAlarm = 6,
    /// The leader priority that an operator has set for a node ID. Requires [`PRIORITY_LEVEL`].
    Priority = 7,
    /// The limits on the history that a member has announced. Requires [`CAPACITY_LEVEL`].
    Retention = 8,
    /// The address at which Kafka clients reach a member. Requires [`RELEASE_0_2_LEVEL`].
    KafkaAddress = 9,
}

impl MetadataKind {
    /// All kinds, in ascending order.
    pub const ALL: [MetadataKind; 9] = [
        MetadataKind::Attributes,
        MetadataKind::PeerUrls,
        MetadataKind::Reservation,
        MetadataKind::Retired,
        MetadataKind::NoSpaceAlarm,
        MetadataKind::CorruptAlarm,
        MetadataKind::Priority,
        MetadataKind::Retention,
        MetadataKind::KafkaAddress,
    ];

    /// Returns the lowest feature level that allows records of this kind.
    pub fn level(self) -> u16 {
        match self {
            MetadataKind::Attributes
            | MetadataKind::PeerUrls
            | MetadataKind::Reservation
            | MetadataKind::Retired
            | MetadataKind::NoSpaceAlarm
            | MetadataKind::CorruptAlarm => LEASE_LEVEL,
            MetadataKind::Priority => PRIORITY_LEVEL,
            MetadataKind::Retention => CAPACITY_LEVEL,
            MetadataKind::KafkaAddress => RELEASE_0_2_LEVEL,
        }
    }

    /// Whether a record of this kind is an alarm. [`Metadata::has_alarm`] requires that the alarm
    /// kinds are adjacent, and that `NoSpaceAlarm` is the first one.
    fn is_alarm(self) -> bool {
        match self {
            MetadataKind::NoSpaceAlarm | MetadataKind::CorruptAlarm => true,
            MetadataKind::Attributes
            | MetadataKind::PeerUrls
            | MetadataKind::Reservation
            | MetadataKind::Retired
            | MetadataKind::Priority
            | MetadataKind::Retention
            | MetadataKind::KafkaAddress => false,
        }
    }

    pub(crate) fn from_u8(number: u8) -> Option<MetadataKind> {
        MetadataKind::ALL.into_iter().find(|kind| *kind as u8 == number)
    }
}

/// Identifies a metadata record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct MetadataKey {
    /// The type of the record.
    pub kind: MetadataKind,
    /// The node that the record describes.
    pub node: u64,
}

/// A change to one metadata record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MetadataChange<B> {
    /// Stores the value, and replaces any previous value.
    Put(B),
    /// Stores the value, unless the record exists.
    Create(B),
    /// Deletes the record.
    Delete,
}

impl<B: AsRef<[u8]>> MetadataChange<B> {
    /// Borrows the change.
    pub fn to_ref(&self) -> MetadataChange<&[u8]> {
        match self {
            MetadataChange::Put(value) => MetadataChange::Put(value.as_ref()),
            MetadataChange::Create(value) => MetadataChange::Create(value.as_ref()),
            MetadataChange::Delete => MetadataChange::Delete,
        }
    }
}

impl<'a> MetadataChange<&'a [u8]> {
    /// Returns the value to store, which is empty for a delete.
    pub(crate) fn value(self) -> &'a [u8] {
        match self {
            MetadataChange::Put(value) | MetadataChange::Create(value) => value,
            MetadataChange::Delete => &[],
        }
    }
}

/// The table of metadata records.
#[derive(Clone, Default, Debug)]
pub struct Metadata(BTreeMap<MetadataKey, Box<[u8]>>);

impl Metadata {
    /// Returns the value of a record.
    pub fn get(&self, kind: MetadataKind, node: u64) -> Option<&[u8]> {
        self.0.get(&MetadataKey { kind, node }).map(|value| &**value)
    }

    /// Iterates over all records, ordered by kind and then by node.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (MetadataKey, &[u8])> {
        self.0.iter().map(|(key, value)| (*key, &**value))
    }

    /// Iterates over the records of one kind as (node, value), ordered by node.
    pub fn of_kind(&self, kind: MetadataKind) -> impl Iterator<Item = (u64, &[u8])> {
        let records = self.0.range(MetadataKey { kind, node: 0 }..);
        let records = records.take_while(move |(key, _)| key.kind == kind);
        records.map(|(key, value)| (key.node, &**value))
    }

    /// Iterates over the leader priorities as (node, priority), ordered by node. Any other node has
    /// priority 0.
    pub fn priorities(&self) -> impl Iterator<Item = (u64, u32)> {
        self.of_kind(MetadataKind::Priority).filter_map(|(node, value)| {
            let tag = u128::from_le_bytes(*value.first_chunk()?);
            Some((node, u32::try_from(tag).ok()?))
        })
    }

    /// Encodes the value of a [`MetadataKind::Priority`] record.
    pub fn encode_priority(priority: u32) -> [u8; 16] {
        u128::from(priority).to_le_bytes()
    }

    /// Returns whether any alarm is active.
    pub fn has_alarm(&self) -> bool {
        // The alarm kinds are adjacent, so one search finds any of them.
        let first = MetadataKey { kind: MetadataKind::NoSpaceAlarm, node: 0 };
        self.0.range(first..).next().is_some_and(|(key, _)| key.kind.is_alarm())
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the sum of the hashes of all records.
    pub(crate) fn sum(&self) -> u128 {
        let hash = |(key, value): (MetadataKey, &[u8])| {
            ItemHash::new(Domain::Metadata).words([key.kind as u64, key.node]).bytes(value).finish()
        };
        self.iter().map(hash).fold(0, u128::wrapping_add)
    }

    /// Applies a change, and returns whether the record existed. Returns `None` if the table is
    /// full.
    pub(crate) fn apply(
        &mut self,
        key: MetadataKey,
        change: MetadataChange<&[u8]>,
    ) -> Option<bool> {
        let existed = self.0.contains_key(&key);
        match change {
            MetadataChange::Delete => drop(self.0.remove(&key)),
            MetadataChange::Create(_) if existed => {}
            _ if !existed && self.len() >= METADATA_RECORDS_MAX => return None,
            MetadataChange::Put(value) | MetadataChange::Create(value) => {
                self.0.insert(key, value.into());
            }
        }
        Some(existed)
    }

    /// Adds a record from a snapshot, whose records must be in ascending order.
    pub(crate) fn restore(&mut self, key: MetadataKey, value: &[u8]) -> Result<(), &'static str> {
        if self.0.last_key_value().is_some_and(|(last, _)| *last >= key) {
            return Err("it is out of order");
        }
        if self.len() >= METADATA_RECORDS_MAX {
            return Err("there are more records than the limit allows");
        }
        self.0.insert(key, value.into());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_alarm_is_found_among_records_of_all_other_kinds() {
        for tested in MetadataKind::ALL {
            let mut metadata = Metadata::default();
            for kind in MetadataKind::ALL {
                if kind == tested || !kind.is_alarm() {
                    metadata.restore(MetadataKey { kind, node: 1 }, b"value").unwrap();
                }
            }
            assert_eq!(metadata.has_alarm(), tested.is_alarm(), "{tested:?}");
        }
    }
}
