//! Packs closed extents, and supplies a value to a peer that stores its extent in the other form.
//! Nothing here changes the replicated state.

use bytes::Bytes;
use engine::{Location, ValueRequest};

use super::extent::Extent;
use super::log::Log;
use super::packed::{self, BatchRead};
use super::records::Record;
use super::totals::Sign;
use super::{Logs, TableKey};
use crate::log_format::{LogKey, parse_value_key};
use crate::value::{Digest, Stored};

/// A closed extent that this node should pack.
#[derive(Debug)]
pub struct PackTask {
    log: TableKey,
    key: LogKey,
    /// The last position and the checksum of the extent.
    last: u64,
    checksum: u64,
    /// The read of the extent's batches.
    pub read: BatchRead,
}

/// A read of the batch or the packed extent that a peer has requested.
#[derive(Debug)]
pub struct LogValueRead {
    /// The position of the batch, or `None` for the whole extent.
    position: Option<u64>,
    /// The read of the values that this node has instead.
    pub read: BatchRead,
}

impl PackTask {
    /// Returns the key that precedes the packed value on disk.
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Returns the packed value. Takes the results of the read from `loaded`.
    pub fn pack(&self, loaded: &mut impl Iterator<Item = Bytes>) -> Option<Vec<u8>> {
        self.read.finish(loaded).ok().map(|batches| packed::encode(&batches))
    }
}

impl LogValueRead {
    /// Returns the requested value, given the results of the read.
    pub fn finish(&self, loaded: Vec<Bytes>) -> Option<Bytes> {
        let batches = self.read.finish(&mut loaded.into_iter()).ok()?;
        let Some(position) = self.position else { return Some(packed::encode(&batches).into()) };
        batches.into_iter().find(|(info, _)| info.position == position).map(|(_, batch)| batch)
    }
}

impl Logs {
    pub(crate) fn has_pack_task(&self) -> bool {
        !self.unpacked.is_empty()
    }

    /// Takes the oldest extent that waits to be packed. It is not offered again before a restart.
    pub(crate) fn take_pack_task(&mut self) -> Option<PackTask> {
        self.forget_stale_tasks();
        let (key, last) = self.unpacked.pop_front()?;
        let (log, extent) = (self.table.get(&key)?, self.unpacked_extent(&key, last)?);
        // The packed value would make a flipped bit permanent, and hide it from the self-check.
        extent.is_valid().then(|| PackTask {
            key: log.keys().packed(last),
            read: extent.values_from(log.keys(), 0).collect(),
            checksum: extent.summary.checksum,
            log: key,
            last,
        })
    }

    /// Replaces the batches of an extent with their packed value, unless the extent is gone.
    pub(crate) fn set_packed(&mut self, task: &PackTask, value: Digest, location: Location) {
        let extent = self.unpacked_extent(&task.log, task.last);
        if extent.is_none_or(|extent| extent.summary.checksum != task.checksum) {
            return;
        }
        let (log, totals) = self.log_mut(&task.log);
        let (index, extent) = log.extent_from(task.last).expect("the extent was just found");
        let mut gaps = extent.gaps.clone();
        gaps.shrink_to_fit();
        let storage = extent.packed_storage(Stored::At(value, location));
        let packed = Extent { summary: extent.summary, gaps, storage };
        totals.count_whole(Sign::Subtract, log, Record::Extent(extent));
        totals.count_whole(Sign::Add, log, Record::Extent(&packed));
        *log.extents.get_mut(index).expect("the extent was just found") = packed;
    }

    /// Returns the newest revision up to which this node has packed all that any node would.
    pub(crate) fn packed_upto(&self) -> u64 {
        let extents = self.table.iter().flat_map(|(_, log)| log.extents.from(0));
        let unpacked = extents.filter(|extent| extent.awaits_packing());
        unpacked.map(|extent| extent.summary.closed_revision - 1).min().unwrap_or(u64::MAX)
    }

    /// Returns the revision by which a peer finds the value that `wanted` reads.
    pub(crate) fn revision_of(&self, wanted: &ValueRequest) -> Option<u64> {
        let (log, extent, value) =
            self.find_value(&wanted.key, wanted.location, wanted.checksum)?;
        let extent = log.extents.get(extent)?;
        let value = extent.values_from(log.keys(), 0).nth(value)?;
        Some(value.content.last.revision.max(compacted_revision(log, extent)))
    }

    /// Finds the batch or the packed extent with this key, whose last batch has `revision`.
    pub(crate) fn read_for_peer(&self, key: &[u8], revision: u64) -> Option<LogValueRead> {
        let (log, position, is_packed) = parse_value_key(key)?;
        let (log, extent) = self.with_name(log).find_map(|log| {
            let (_, extent) = log.extent_from(position)?;
            let last = extent.summary.last_revision.max(compacted_revision(log, extent));
            (extent.summary.first_revision..=last).contains(&revision).then_some((log, extent))
        })?;
        let (first, count) = if is_packed { (0, usize::MAX) } else { (position, 1) };
        let read = extent.values_from(log.keys(), first).take(count).collect();
        Some(LogValueRead { position: (!is_packed).then_some(position), read })
    }

    /// Forgets the oldest extents in the queue as far as they no longer need packing.
    pub(super) fn forget_stale_tasks(&mut self) {
        while self
            .unpacked
            .front()
            .is_some_and(|(log, at)| self.unpacked_extent(log, *at).is_none())
        {
            self.unpacked.pop_front();
        }
    }

    /// Returns the extent that ends at `last`, if it is not trimmed and waits to be packed.
    fn unpacked_extent(&self, log: &[u8], last: u64) -> Option<&Extent> {
        let (_, extent) =
            self.table.get(log).filter(|it| last > it.identity.deleted)?.extent_from(last)?;
        Some(extent).filter(|extent| extent.last() == last && extent.awaits_packing())
    }
}

/// Returns the revision that may have compacted an extent, or 0. A peer that has not applied it has
/// another batch at the same position.
fn compacted_revision(log: &Log, extent: &Extent) -> u64 {
    if log.is_compacted() && extent.summary.batches == 1 {
        extent.summary.closed_revision
    } else {
        0
    }
}
