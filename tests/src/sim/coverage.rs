//! Coverage marks: the faults and code paths that a run of each profile is expected to exercise.
//!
//! A missed mark means that the run tested little, not that the product is wrong. With fresh seeds
//! a miss can be chance, so only runs with fixed seeds should fail on one.

use super::profile::Profile;
use super::report::Summary;

/// The maximum percentage of seeds that may have too few successful requests or injected faults.
/// The `ruin` profile allows more than the other profiles, because its unlimited corruption makes
/// some clusters unavailable early.
fn below_minimum_percent_max(profile: Profile) -> u64 {
    if profile == Profile::Ruin { 40 } else { 10 }
}

/// The coverage requirements: for each profile, the minimum count of each event per 100 seeds.
/// Events are named as in the run's summary. Each minimum is about a third of the count measured
/// when it was added.
const MARKS: &[(Profile, &[(&str, u64)])] = &[
    (
        Profile::Crash,
        &[
            ("starts", 1_800),
            ("power failures during startup", 200),
            ("snapshot chunks", 50),
            ("sectors dropped at crashes", 1_500),
            ("sectors corrupted at crashes", 1_000),
            ("directory entries lost at crashes", 700),
            ("left-out", 15),
            ("values moved by the cleaner", 6_000),
            ("bytes scrubbed", 200_000_000),
        ],
    ),
    (
        Profile::Partition,
        &[
            ("elections", 500),
            ("appends rejected", 1_500),
            ("packets retransmitted", 7_000),
            ("connections reset", 700),
            ("left-out", 15),
            ("split", 5),
            ("turns under a lease", 100_000),
            ("requests forwarded", 5_000),
        ],
    ),
    (
        Profile::Disk,
        &[
            ("exits on disk errors", 200),
            ("errors injected", 200),
            ("stalls", 500),
            ("out-of-space errors", 50),
            ("freeze", 50),
            ("history pages", 200),
            ("nodes that discarded their data", 60),
        ],
    ),
    (
        Profile::Rot,
        &[
            ("corrupt entries", 200),
            ("entries served for repair", 40),
            ("values served for repair", 5),
            ("writes lost", 20),
            ("writes misdirected", 20),
            ("corrupt reads", 90),
            ("checkpoints discarded", 15),
            ("startups failed on corruption", 30),
            ("nodes rebuilt", 60),
        ],
    ),
    // In the `ruin` profile, a few seeds contribute most of these counts, which vary by a factor of
    // 100 between runs.
    (Profile::Ruin, &[("corrupt entries", 400), ("startups failed on corruption", 400)]),
    (
        Profile::Chaos,
        &[
            ("elections", 700),
            ("power failures during startup", 100),
            ("exits on disk errors", 40),
            ("snapshot chunks", 40),
            ("lease operations", 3_000),
            ("key-value operations", 3_000),
            ("turns that held requests", 30_000),
            ("ZooKeeper replies", 3_000),
            ("ZooKeeper events", 300),
            ("requests forwarded", 5_000),
        ],
    ),
    (
        Profile::Churn,
        &[
            ("members added", 600),
            ("members promoted", 500),
            ("members removed", 600),
            ("leaders removed", 200),
            ("disks lost", 200),
            ("lost disks replaced", 200),
            ("changes completed by another leader", 70),
            ("transfers completed", 500),
            ("transfers failed", 7),
            ("snapshot chunks", 500),
        ],
    ),
    (
        Profile::Heal,
        &[
            ("members replaced automatically", 150),
            ("pairs replaced automatically", 12),
            ("old disks kept", 40),
            ("old disks rejected", 20),
            ("majorities lost", 10),
            ("clusters lost", 10),
            ("growths", 15),
            ("growths during bootstrap", 3),
            ("removed members kept out", 25),
            ("changes completed by another leader", 80),
            ("leader died before demotion", 8),
            ("leader died during demotion", 8),
            ("leader died after demotion", 8),
            ("leader died before admission", 8),
            ("leader died after admission", 8),
            ("leader died during promotion", 8),
            ("old disk back before demotion", 8),
            ("old disk back during demotion", 8),
            ("old disk back after demotion", 8),
            ("old disk back before admission", 8),
            ("old disk back after admission", 8),
            ("old disk back during promotion", 8),
        ],
    ),
    (
        Profile::Mixed,
        &[
            ("power failures during startup", 100),
            ("exits on disk errors", 40),
            ("snapshot chunks", 100),
            ("corrupt entries", 15),
            ("entries served for repair", 4),
            ("nodes rebuilt", 6),
            ("members promoted", 50),
            ("leaders removed", 20),
            ("disks lost", 15),
            ("changes completed by another leader", 7),
            ("transfers failed", 5),
            ("left-out", 10),
            ("watch events delivered", 30_000),
            ("watches compacted", 200),
        ],
    ),
];

/// Minimum number of seeds in a run for which the coverage requirements in [`MARKS`], event counts
/// per 100 seeds, are enforced.
const SEEDS_FOR_RATES: u64 = 100;

/// The threshold for a "frequent" event in the coverage requirements ([`MARKS`]): its required rate
/// must predict at least this many occurrences in the run. A run with fewer than
/// [`SEEDS_FOR_RATES`] seeds only has to produce each frequent event once.
const FREQUENT_HITS: u64 = 15;

/// The one event in the coverage requirements ([`MARKS`]) that short runs need not produce. It
/// requires leader leases, and a short run may have no seed that enables them.
const OPTIONAL: &str = "turns under a lease";

/// Describes each expected fault or code path that a run of `profile` exercised too rarely.
pub fn missed(summary: &Summary, profile: Profile) -> Vec<String> {
    let seeds = summary.seeds();
    let below_minimum = summary.below_minimum().len() as u64;
    let is_below_minimum = seeds >= SEEDS_FOR_RATES
        && below_minimum * 100 > seeds * below_minimum_percent_max(profile);
    let below_minimum = is_below_minimum
        .then(|| format!("{below_minimum} of {seeds} seeds completed too few requests"));
    let marks = MARKS.iter().filter(|(of, _)| *of == profile).flat_map(|(_, marks)| *marks);
    let marks = marks.filter(|(name, _)| seeds >= SEEDS_FOR_RATES || *name != OPTIONAL);
    let missed = marks.filter_map(|(name, per_hundred)| {
        let (count, expected) = (summary.number(name), hits_min(*per_hundred, seeds));
        (count < expected).then(|| format!("{name}: {count}, expected at least {expected}"))
    });
    below_minimum.into_iter().chain(missed).collect()
}

fn hits_min(per_hundred: u64, seeds: u64) -> u64 {
    let predicted = per_hundred * seeds / 100;
    if seeds >= SEEDS_FOR_RATES { predicted } else { u64::from(predicted >= FREQUENT_HITS) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_run_must_hit_frequent_marks_once_and_long_run_must_reach_their_rate() {
        assert_eq!([hits_min(15, 5), hits_min(1_800, 5), hits_min(1_800, 99)], [0, 1, 1]);
        assert_eq!([hits_min(15, 100), hits_min(1_800, 200)], [15, 3_600]);
    }
}
