//! The timing policy: how long a replica waits for a peer or a disk, and how often it retries.
//!
//! A [`Timeout`] ends in a failure or in a verdict, so it grows while the cluster is slow:
//!
//! ```text
//! limit = base + rise of the election timeout + flushes × latency
//! ```
//!
//! `flushes` is the number of durable writes that the awaited work needs in sequence. The latency
//! is that of this node's disk or of a commit, whichever is longer.
//!
//! An interval only spaces out repeated work. Nothing fails when it ends, so it is fixed.

use raft::{Micros, Raft};

/// The flushes that a request may take: one that is already in progress, its own, and a retry.
pub(crate) const REQUEST_FLUSHES: u64 = 3;
/// The flushes that an election and the first commit may take.
pub const ELECTION_FLUSHES: u64 = 8;
/// The highest latency that extends timeouts. A hung disk must not extend them forever.
pub(crate) const LATENCY_US_MAX: u64 = 4_000_000;

/// A peer responds to a message, or stores an entry. Its response stays current equally long.
pub(crate) const PEER_RESPONSE: Timeout = Timeout::new(1_000, REQUEST_FLUSHES);
/// Peers complete a client's request: a forwarded command, or the read of a corrupt value.
pub(crate) const PEER_REQUEST: Timeout = Timeout::new(5_000, REQUEST_FLUSHES);
/// This node gets the entries or the history that a client waits for. Afterwards, another node
/// serves that client better.
pub(crate) const CATCH_UP: Timeout = Timeout::new(2_000, REQUEST_FLUSHES);
/// Pending proposals complete during a shutdown.
pub(crate) const DRAIN: Timeout = Timeout::new(500, REQUEST_FLUSHES);
/// A connected voter reports its state hash. It may be purging a large delete or installing a
/// snapshot, and can break the tie in a later comparison.
pub(crate) const HASH_REPORT: Timeout = Timeout::new(20_000, REQUEST_FLUSHES);
/// A peer sends the next page of history. The wait doubles each time it expires, for slow links.
pub(crate) const HISTORY_PAGE: Timeout = Timeout::new(2_000, REQUEST_FLUSHES);
/// A member supplies some of the missing history. A member that has it sends nothing after a failed
/// read.
pub(crate) const HISTORY_PROGRESS: Timeout = Timeout::new(10_000, REQUEST_FLUSHES);
/// A stalled transfer of a snapshot, of history or of a repaired value continues.
pub(crate) const STALLED_TRANSFER: Timeout = Timeout::new(60_000, REQUEST_FLUSHES);
/// The leader compacts a large delete that this node has no memory to retain. A leader of release
/// 0.1.6 with more memory never does.
pub(crate) const COMPACTION: Timeout = Timeout::new(3_000, REQUEST_FLUSHES);
/// A requested checkpoint becomes durable.
pub(crate) const CHECKPOINT: Timeout = Timeout::new(60_000, REQUEST_FLUSHES);

// The following timeouts judge this node's availability. Each uses a latency that the suspected
// fault does not raise; see `Timing::with_latency`.

/// An election ends. Afterwards, the node is leaderless.
pub const ELECTION: Timeout = Timeout::new(1_500, ELECTION_FLUSHES);
/// This node's disk completes a write. Afterwards, the node is behind.
pub(crate) const WRITE_LAG: Timeout = Timeout::new(1_000, 2);
/// A follower applies a committed entry. An entry that is slow to apply is slow on every node.
pub(crate) const APPLY_LAG: Timeout = Timeout::new(5_000, 2);
/// A node that was behind applies a committed entry, and thereby counts as recovering.
pub(crate) const RECOVERED_LAG: Timeout = Timeout::new(500, 2);

/// A peer that sends nothing for this long is gone. Keep-alives do not wait for a disk, so this
/// limit is fixed.
pub const SILENCE_US_MAX: u64 = 5_000_000;
/// A node that gets no response from a leader for this long is cut off, although its links are
/// open.
pub(crate) const CUT_OFF_AFTER_US: u64 = 3_000_000;

/// The interval of checks and reports whose subject changes quickly under load.
pub(crate) const POLL_INTERVAL_US: u64 = 100_000;
/// The interval of all other periodic checks.
pub(crate) const CHECK_INTERVAL_US: u64 = 1_000_000;
/// The shortest time between two warnings about a condition that may recur every second.
pub(crate) const WARNING_INTERVAL_US: u64 = 60_000_000;
/// The interval between two proposals of the same internal command, which must be idempotent.
pub(crate) const PROPOSAL_RETRY_US: u64 = 1_000_000;
/// The pause before the next peer is asked for data that one peer could not supply.
pub(crate) const PEER_RETRY_US: u64 = 100_000;
/// The pause before work that failed for lack of disk space is repeated.
pub(crate) const SPACE_RETRY_US: u64 = 1_000_000;
/// How long a leader may lack a value or history before it hands over.
pub(crate) const HANDOVER_AFTER_US: u64 = 1_000_000;
/// How long a leader's disk may be full before it hands over. Equal disks fill at almost the same
/// time, and the followers must first be able to report that.
pub(crate) const FULL_HANDOVER_AFTER_US: u64 = 500_000;
/// The interval between two attempts to hand over, each of which blocks writes briefly.
pub(crate) const HANDOVER_RETRY_US: u64 = 5_000_000;
/// The retry delay suggested to a client whose request is rejected for a brief condition.
pub(crate) const RETRY_AFTER_MS: u32 = 20;

/// How long a wait for a peer or a disk may take.
#[derive(Clone, Copy, Debug)]
pub struct Timeout {
    /// The limit while disks and links are fast.
    pub base_us: u64,
    flushes: u64,
}

impl Timeout {
    const fn new(base_ms: u64, flushes: u64) -> Timeout {
        Timeout { base_us: base_ms * 1_000, flushes }
    }
}

/// The delays that a node observes. The default is a fast cluster.
#[derive(Clone, Copy, Debug, Default)]
pub struct Timing {
    /// How far pauses and lost packets have raised the election timeout.
    pub(crate) rise_us: u64,
    /// How long a durable write or a commit has recently taken.
    pub(crate) latency_us: u64,
}

impl Timing {
    /// Returns the current delays. `commit_us` is the duration of a recent commit.
    pub(crate) fn observe(raft: &Raft, commit_us: u64) -> Timing {
        let config = raft.config();
        let configured = Micros(config.tick.0 * u64::from(config.election_ticks));
        // An operator who configures a long election timeout expects longer delays.
        let latency_us_max = LATENCY_US_MAX.max(raft.latency_max().0);
        Timing {
            rise_us: raft.election_timeout().since(configured),
            latency_us: raft.disk_latency().0.max(commit_us).min(latency_us_max),
        }
    }

    /// Returns the delays of a cluster in which only the latency is high.
    pub(crate) fn with_latency(latency_us: u64) -> Timing {
        Timing { rise_us: 0, latency_us }
    }

    /// Returns the delays that this node's own disk causes.
    pub(crate) fn of_disk(raft: &Raft) -> Timing {
        Timing::with_latency(raft.disk_latency().0.min(LATENCY_US_MAX))
    }

    /// The time to add to the limit of a wait for `flushes` durable writes in sequence.
    pub fn allowance_us(self, flushes: u64) -> u64 {
        self.rise_us + flushes * self.latency_us
    }

    /// The current limit of `timeout`.
    pub(crate) fn limit_us(self, timeout: Timeout) -> u64 {
        timeout.base_us + self.allowance_us(timeout.flushes)
    }

    /// When a wait that began at `since` times out.
    pub(crate) fn deadline(self, since: Micros, timeout: Timeout) -> Micros {
        since.plus(self.limit_us(timeout))
    }
}

#[cfg(test)]
mod tests {
    use raft::{Config, NodeId, Stored};

    use super::*;
    use crate::simulated::charter;

    fn raft(election_ticks: u32) -> Raft {
        let stored = Stored::bootstrap(charter(3).founding.membership());
        Raft::recover(Config { election_ticks, ..Config::new(NodeId(1)) }, stored, 1).unwrap()
    }

    #[test]
    fn timeout_grows_with_the_latency_up_to_a_limit() {
        let limit_ms = |ticks, commit_ms: u64| {
            Timing::observe(&raft(ticks), commit_ms * 1_000).limit_us(PEER_REQUEST) / 1_000
        };
        assert_eq!([0, 800, 60_000].map(|ms| limit_ms(25, ms)), [5_000, 7_400, 17_000]);
        assert!((45_000..46_000).contains(&limit_ms(100, 60_000)), "40 election timeouts");
    }

    #[test]
    fn timeout_grows_with_the_election_timeout() {
        let mut raft = raft(25);
        // A pause of 300 ms raises the election timeout from 250 to 600 ms.
        for us in [0, 300_000] {
            raft.tick(Micros(us));
        }
        assert_eq!(Timing::observe(&raft, 0).limit_us(PEER_RESPONSE), 1_350_000);
    }
}
