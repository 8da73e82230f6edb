//! Accounts for the writes that a leader has admitted under one limit and has not applied yet, and
//! decides whether another write fits.

use std::collections::VecDeque;

use raft::LogIndex;
use state::{Amount, QuotaCharge};

/// The index of a reservation whose entry has not been proposed yet.
pub(super) const UNPROPOSED: LogIndex = LogIndex(u64::MAX);

/// The unapplied writes under one quota.
#[derive(Default)]
pub(super) struct Ledger {
    /// One reservation for each turn, oldest first.
    reservations: VecDeque<Reservation>,
    /// The sums over the reservations.
    growth: Amount,
    size: Amount,
    swaps: usize,
}

struct Reservation {
    /// An entry at or after those of the writes.
    index: LogIndex,
    growth: Amount,
    size: Amount,
    /// The number of swaps: writes that fit only because they also free space. Until a swap is
    /// applied, a write of an existing key may create that key again.
    swaps: usize,
    /// [`Usage::freed`] when the first of the writes was admitted.
    freed: Amount,
}

/// The applied usage under a limit.
#[derive(Clone, Copy)]
pub(super) struct Usage {
    pub(super) used: Amount,
    pub(super) limit: Amount,
    /// The sum of all decreases of `used`.
    pub(super) freed: Amount,
}

/// Whether a write fits under a limit.
#[derive(Clone, Copy)]
pub(super) enum Fit {
    /// The write fits. A swap fits only because it also frees space.
    Fits { is_swap: bool },
    /// The write fits only if unapplied writes fail.
    Undecided,
    /// The write would add this amount, which does not fit on top of the applied usage.
    Exceeds(Amount),
}

impl Ledger {
    /// Returns the most that a write can add once the unapplied writes have taken effect.
    pub(super) fn growth_of(&self, charge: &QuotaCharge) -> Amount {
        if self.swaps > 0 { charge.size } else { charge.growth }
    }

    /// Returns the growth of the unapplied writes.
    pub(super) fn reserved(&self) -> Amount {
        self.growth
    }

    /// Checks a write against a usage and the unapplied writes. `net_growth` returns what the write
    /// adds, less what it certainly frees.
    pub(super) fn fit(
        &self,
        Usage { used, limit, freed }: Usage,
        charge: &QuotaCharge,
        net_growth: impl FnOnce() -> Amount,
    ) -> Fit {
        let (growth, bound) = (self.growth_of(charge), used + self.excess(freed));
        if fits(growth, bound, limit) {
            return Fit::Fits { is_swap: false };
        }
        let net = net_growth();
        if !fits(net, used, limit) {
            return Fit::Exceeds(net);
        }
        // A swap may leave a usage above its limit, but never above its applied value.
        let (after, max) = (bound + net, limit.max(used));
        let is_safe = |growth: i64, after: i64, max: i64| growth == 0 || after <= max;
        if is_safe(growth.keys, after.keys, max.keys)
            && is_safe(growth.bytes, after.bytes, max.bytes)
        {
            Fit::Fits { is_swap: !fits(charge.growth, bound, limit) }
        } else {
            Fit::Undecided
        }
    }

    /// Returns the most that the unapplied writes can add to the applied usage.
    fn excess(&self, freed: Amount) -> Amount {
        let freed_since = self.reservations.front().map_or(Amount::ZERO, |it| freed - it.freed);
        (self.growth + freed_since.max(Amount::ZERO)).min(self.size)
    }

    /// Records an admitted write. `freed` is [`Usage::freed`].
    pub(super) fn reserve(
        &mut self,
        &QuotaCharge { growth, size, .. }: &QuotaCharge,
        freed: Amount,
        is_swap: bool,
    ) {
        let swaps = usize::from(is_swap);
        (self.growth, self.size, self.swaps) =
            (self.growth + growth, self.size + size, self.swaps + swaps);
        match self.reservations.back_mut().filter(|last| last.index == UNPROPOSED) {
            Some(last) => {
                (last.growth, last.size) = (last.growth + growth, last.size + size);
                last.swaps += swaps;
            }
            None => self.reservations.push_back(Reservation {
                index: UNPROPOSED,
                growth,
                size,
                swaps,
                freed,
            }),
        }
    }

    /// Assigns this turn's writes to `last_index`, and releases the applied ones. Returns whether
    /// any remain.
    pub(super) fn settle(&mut self, last_index: LogIndex, applied: LogIndex) -> bool {
        if let Some(last) = self.reservations.back_mut() {
            last.index = last.index.min(last_index);
        }
        while let Some(first) = self.reservations.pop_front_if(|first| first.index <= applied) {
            (self.growth, self.size) = (self.growth - first.growth, self.size - first.size);
            self.swaps -= first.swaps;
        }
        !self.reservations.is_empty()
    }
}

/// Returns whether `growth` on top of `used` takes neither number above its limit.
pub(super) fn fits(growth: Amount, used: Amount, limit: Amount) -> bool {
    let fits = |growth: i64, used: i64, limit: i64| growth <= 0 || used + growth <= limit;
    fits(growth.keys, used.keys, limit.keys) && fits(growth.bytes, used.bytes, limit.bytes)
}
