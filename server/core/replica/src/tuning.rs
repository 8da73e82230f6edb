//! The step sizes and thresholds of a replica.

use state::StateTuning;

/// Step sizes and thresholds, which change when work is done but never its result. Production uses
/// the defaults. The simulator also picks small values, so that short runs cross them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Tuning {
    /// About how many keys one turn deletes. The log bytes that it applies are in proportion.
    pub turn_keys: u64,
    /// The most unapplied command bytes while clients compete. It must stay below Raft's limit on
    /// uncommitted bytes, at which the leader rejects the commands of every client.
    pub window_bytes_max: usize,
    /// The lag below which a peer that has data always gets the log instead of a snapshot.
    pub snapshot_lag_bytes_min: u64,
    /// How many snapshots in a row must run out of space before the node asks to discard its data.
    /// Between them, checkpoints and garbage collection free what they can.
    pub discard_failures_min: u32,
    /// About how many changes a run of the history holds.
    pub run_changes: usize,
    /// The highest feature level that the node supports. A lower one simulates release 0.1.6.
    pub level_max: u16,
    /// The thresholds of the state machine.
    pub state: StateTuning,
}

impl Default for Tuning {
    fn default() -> Tuning {
        Tuning {
            // A few milliseconds of work.
            turn_keys: 4_096,
            window_bytes_max: 48 << 20,
            snapshot_lag_bytes_min: 32 << 20,
            discard_failures_min: 3,
            run_changes: 2_048,
            level_max: state::SUPPORTED_LEVEL,
            state: StateTuning::default(),
        }
    }
}
