//! Decides which cached segments are worth [packing](crate::values::packing), and paces that work.
//!
//! Packing costs an index lookup and a copy per value, so it runs only while the log is quiet. A
//! busy log pays nothing, and most of its segments would be overwritten before packing paid off.
//! The same holds for the pauses between bursts, so a burst counts until the average rate is low.

use std::collections::BTreeMap;

use crate::mutant::{self, Mutant};
use crate::options::Options;
use crate::values::packed::Packed;
use crate::values::packing::{CacheIndex, Packing};
use crate::values::segment_cache::SharedCopy;

/// The log is quiet if it writes at most this many payload bytes per plan, on average.
const QUIET_BYTES_MAX: u64 = 512 << 10;
/// A burst counts toward that average for at most this many plans, which is about a minute.
const BURST_PLANS_MAX: u64 = 600;
/// The pause after a step, which leaves most of the thread's time to requests.
const STEP_PAUSE_US: u64 = 1_000;
/// A whole copy is packed if at least this fraction (1/N) of it is not live. Packing saves more,
/// because live bytes include a header and padding for each value.
const SAVING_DIVISOR_MIN: u64 = 16;
/// A packed copy is packed again once half of it is dead, but at most once in this many plans.
const REPACK_PLANS_MIN: u64 = 100;
/// A packed copy keeps superseded values of at most this fraction (1/N) of a slot.
const RECENT_DIVISOR: u64 = 16;

/// The packed copies of the segment cache, and the packing in progress.
#[derive(Debug)]
pub(super) struct Packer {
    log_id: u128,
    slot_bytes: u64,
    copies: BTreeMap<u32, PackedInfo>,
    /// The packing in progress, and the description of its result, whose sizes are not known yet.
    running: Option<(Packing, PackedInfo)>,
    /// When the next step is due; `None` until the caller has run a step of the current packing.
    step_at_us: Option<u64>,
    /// The log's total of payload bytes at the last plan.
    payload_bytes: u64,
    /// A leaky bucket: the payload bytes that the log has written beyond the quiet rate.
    burst_bytes: u64,
}

/// Describes a packed copy.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct PackedInfo {
    pub(super) resident_bytes: u64,
    /// The size of the segment on disk.
    pub(super) file_bytes: u64,
    /// The total footprint of the values in the copy.
    footprint: u64,
    /// The segment's live bytes when packing began.
    live_bytes: u64,
    /// The number of the plan after which packing ended.
    plan: u64,
}

impl Packer {
    pub(super) fn new(log_id: u128, options: &Options) -> Packer {
        Packer {
            log_id,
            slot_bytes: options.slot_bytes,
            copies: BTreeMap::new(),
            running: None,
            step_at_us: None,
            payload_bytes: 0,
            burst_bytes: 0,
        }
    }

    pub(super) fn packed(&self, slot: u32) -> Option<PackedInfo> {
        self.copies.get(&slot).copied()
    }

    /// The memory of the complete packed copies.
    pub(super) fn packed_bytes(&self) -> u64 {
        self.copies.values().map(|info| info.resident_bytes).sum()
    }

    /// Like [`Packer::packed_bytes`], but includes what the packing in progress can take.
    pub(super) fn resident_bytes(&self) -> u64 {
        self.packed_bytes() + self.running.as_ref().map_or(0, |(packing, _)| packing.capacity())
    }

    /// Abandons the packing in progress if the log has become busy.
    pub(super) fn observe_load(&mut self, payload_bytes: u64) {
        let written = payload_bytes - std::mem::replace(&mut self.payload_bytes, payload_bytes);
        let excess = (self.burst_bytes + written).saturating_sub(QUIET_BYTES_MAX);
        self.burst_bytes = excess.min(BURST_PLANS_MAX * QUIET_BYTES_MAX);
        if !self.is_quiet() {
            self.running = None;
        }
    }

    fn is_quiet(&self) -> bool {
        self.burst_bytes == 0
    }

    /// Returns the log files whose packed copies lack live values. A segment gains live values if it
    /// was packed before all its entries were applied.
    pub(super) fn incomplete(&self, live_bytes: &dyn Fn(u32) -> u64) -> Vec<u32> {
        let copies = self.copies.iter().filter(|(slot, info)| live_bytes(**slot) > info.live_bytes);
        copies.map(|(slot, _)| *slot).collect()
    }

    /// Whether to pack a whole copy of `bytes` now.
    pub(super) fn wants_whole(&self, live_bytes: u64, bytes: u64) -> bool {
        self.is_quiet()
            && (1..=bytes - bytes / SAVING_DIVISOR_MIN).contains(&live_bytes)
            && !mutant::is(Mutant::NeverPacked)
    }

    /// Whether log file `slot` has a packed copy that should be packed again in this `plan`.
    pub(super) fn wants_again(&self, slot: u32, live_bytes: u64, plan: u64) -> bool {
        self.packed(slot).is_some_and(|info| {
            let is_sparse = (1..info.footprint / 2).contains(&live_bytes);
            self.is_quiet() && is_sparse && plan - info.plan >= REPACK_PLANS_MIN
        })
    }

    /// Starts packing a copy, unless another packing is in progress or the result may exceed `room`.
    pub(super) fn begin(
        &mut self,
        slot: u32,
        copy: SharedCopy,
        live_bytes: u64,
        file_bytes: u64,
        room: u64,
    ) {
        // A second packing keeps only as much as was superseded since the first, so that an idle
        // store ends up with only its live values.
        let before = self.packed(slot).map_or(file_bytes, |info| info.live_bytes);
        let recent_bytes = before.saturating_sub(live_bytes).min(self.slot_bytes / RECENT_DIVISOR);
        if self.running.is_none() && live_bytes + recent_bytes <= room {
            let packing =
                Packing::new(slot, copy, self.log_id, self.slot_bytes, live_bytes, recent_bytes);
            let info = PackedInfo { file_bytes, live_bytes, ..PackedInfo::default() };
            (self.running, self.step_at_us) = (packing.map(|packing| (packing, info)), None);
        }
    }

    pub(super) fn forget(&mut self, slot: u32) {
        self.copies.remove(&slot);
        self.running.take_if(|(packing, _)| packing.slot() == slot);
    }

    pub(super) fn next_due_us(&self) -> Option<u64> {
        self.running.as_ref().and(self.step_at_us)
    }

    pub(super) fn is_due(&self, now_us: u64) -> bool {
        self.running.is_some() && self.step_at_us.is_none_or(|at_us| at_us <= now_us)
    }

    /// Runs one step. Returns the new copy and its log file once the copy is complete.
    pub(super) fn step(
        &mut self,
        now_us: u64,
        index: &dyn CacheIndex,
        plan: u64,
    ) -> Option<(u32, Packed)> {
        self.step_at_us = Some(now_us + STEP_PAUSE_US);
        let (packing, info) = self.running.take_if(|(packing, _)| packing.step(index))?;
        let (slot, packed) = (packing.slot(), packing.finish());
        let (resident_bytes, footprint) = (packed.resident_bytes(), packed.footprint());
        self.copies.insert(slot, PackedInfo { resident_bytes, footprint, plan, ..info });
        Some((slot, packed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::batch::value_footprint;

    /// Regression: every pause of a bursty load began packing, which added half to its CPU time.
    #[test]
    fn burst_delays_packing_in_proportion_to_its_size_up_to_a_limit() {
        for (size, plans) in [(1, 0), (21, 20), (1_000_000, BURST_PLANS_MAX)] {
            let mut packer = Packer::new(1, &crate::fuzzing::small_options());
            let first_wanted = (0..=plans).find(|_| {
                packer.observe_load(size * QUIET_BYTES_MAX);
                packer.wants_whole(1, 100)
            });
            assert_eq!(first_wanted, Some(plans));
        }
    }

    /// Regression: puts of 256 bytes, which take 343 bytes of log each, were never packed.
    #[test]
    fn segment_of_small_live_values_is_packed() {
        let mut packer = Packer::new(1, &crate::fuzzing::small_options());
        packer.observe_load(0);
        let wants = |value_bytes: usize| {
            packer.wants_whole(value_footprint(24, value_bytes) as u64, value_bytes as u64 + 87)
        };
        assert_eq!([256, 4_096].map(wants), [true, false]);
    }
}
