//! Selects the slots (log files) to garbage-collect, with the cost-benefit rule of Rosenblum and
//! Ousterhout (The Design and Implementation of a Log-Structured File System, TOCS 1992, section
//! 3.5). An old slot is unlikely to empty on its own, so it is collected at a higher utilization
//! than a young one.

/// A log file that is eligible for garbage collection, because it is retained only for its values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Candidate {
    pub(crate) slot: u32,
    /// Bytes of live values in the log file.
    pub(crate) live_bytes: u64,
    /// The file's age, measured in bytes written to the log since it became eligible for garbage
    /// collection.
    pub(crate) age_bytes: u64,
}

/// Maximum number of log files per garbage collection run. The files are released only at the end
/// of a run, so a large set of nearly empty files is split across runs.
const VICTIMS_MAX: usize = 8;

/// Only a log file that is less than this percent live is garbage-collected, because large values
/// can leave a quarter of the destination file unused.
const LIVE_PERCENT_MAX: u64 = 75;

/// The live values of one run take at most this percent of a log file, and headers and padding take
/// less than the rest. A full disk may offer only one file, and an unfinished run frees none.
const RUN_PERCENT_MAX: u64 = 95;

impl Candidate {
    /// Cost-benefit score: (1 - u) * age / (1 + u), where u is the live fraction. Uses integers to
    /// be deterministic.
    fn score(&self, slot_bytes: u64) -> u128 {
        let live = self.live_bytes.min(slot_bytes);
        let (dead, cost) = (u128::from(slot_bytes - live), u128::from(slot_bytes + live));
        let age = u128::from(self.age_bytes + slot_bytes);
        dead * age / cost
    }
}

/// Whether garbage collection gains space from a log file with `live_bytes` of live values.
pub(crate) fn is_worth_cleaning(live_bytes: u64, slot_bytes: u64) -> bool {
    live_bytes * 100 < slot_bytes * LIVE_PERCENT_MAX
}

/// Selects the log files for one garbage collection run. Takes the best-scoring candidates, at most
/// `VICTIMS_MAX`, as long as their live bytes fit in one file. Candidates without live bytes are
/// ignored, because checkpoints free them.
///
/// Selects nothing if the candidates are at least `target_percent` live.
pub(crate) fn choose(
    mut candidates: Vec<Candidate>,
    slot_bytes: u64,
    target_percent: u64,
) -> Vec<u32> {
    candidates.retain(|candidate| candidate.live_bytes > 0);
    let live: u64 = candidates.iter().map(|candidate| candidate.live_bytes).sum();
    let whole = candidates.len() as u64 * slot_bytes;
    if live * 100 >= whole * target_percent {
        return Vec::new();
    }
    candidates.retain(|candidate| is_worth_cleaning(candidate.live_bytes, slot_bytes));
    candidates
        .sort_by_key(|candidate| (std::cmp::Reverse(candidate.score(slot_bytes)), candidate.slot));
    let mut bytes = 0;
    let fits = |candidate: &Candidate| {
        let is_first = bytes == 0;
        bytes += candidate.live_bytes;
        is_first || bytes * 100 <= slot_bytes * RUN_PERCENT_MAX
    };
    candidates.into_iter().take_while(fits).take(VICTIMS_MAX).map(|victim| victim.slot).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOT_BYTES: u64 = 1_000;

    fn candidate(slot: u32, live_bytes: u64, age_bytes: u64) -> Candidate {
        Candidate { slot, live_bytes, age_bytes }
    }

    fn chosen(candidates: &[Candidate], target_percent: u64) -> Vec<u32> {
        choose(candidates.to_vec(), SLOT_BYTES, target_percent)
    }

    #[test]
    fn no_victims_at_or_above_target_utilization() {
        let candidates = [candidate(1, 500, 0), candidate(2, 700, 0)];
        assert_eq!(chosen(&candidates, 60), [] as [u32; 0]);
        assert_eq!(chosen(&candidates, 61), [1]);
        assert_eq!(chosen(&[], 60), [] as [u32; 0]);
    }

    #[test]
    fn emptiest_slots_are_chosen_up_to_one_slot_of_live_data() {
        let live = [400, 100, 300, 250, 900];
        let candidates: Vec<_> =
            (0..).zip(live).map(|(slot, live)| candidate(slot, live, 5)).collect();
        assert_eq!(chosen(&candidates, 60), [1, 3, 2]);
    }

    /// Regression: on a full disk, the garbage collector kept copying a log file into another,
    /// equally full one. The file held three values, each a quarter of its size.
    #[test]
    fn run_must_free_more_than_a_quarter_slot() {
        assert_eq!(chosen(&[candidate(1, 750, 9)], 100), [] as [u32; 0]);
        assert_eq!(chosen(&[candidate(1, 749, 9)], 100), [1]);
        assert_eq!(chosen(&[candidate(1, 450, 9), candidate(2, 500, 9)], 100), [1, 2]);
    }

    /// Regression: an old, nearly full file had the best score and freed too little for a run, so a
    /// full disk never collected its nearly empty files.
    #[test]
    fn old_slot_that_frees_too_little_does_not_block_the_others() {
        assert_eq!(chosen(&[candidate(1, 790, 100_000), candidate(2, 300, 0)], 100), [2]);
    }

    #[test]
    fn victims_per_run_are_limited() {
        let candidates: Vec<_> = (0..100).map(|slot| candidate(slot, 1, 5)).collect();
        assert_eq!(chosen(&candidates, 60), [0, 1, 2, 3, 4, 5, 6, 7]);
    }

    #[test]
    fn old_slot_is_preferred_to_slightly_emptier_young_slot() {
        let candidates = [candidate(1, 300, 100), candidate(2, 400, 100_000)];
        assert_eq!(chosen(&candidates, 60)[0], 2);
    }

    #[test]
    fn empty_and_nearly_full_slots_are_not_chosen() {
        let candidates = [candidate(1, 0, 9), candidate(2, 901, 9), candidate(3, 10, 9)];
        assert_eq!(chosen(&candidates, 70), [3]);
        assert_eq!(chosen(&candidates[..2], 100), [] as [u32; 0]);
    }
}
