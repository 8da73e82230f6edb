//! Paces the leader's commands that delete expired keys and end lock delays.
//!
//! Writes wait while a delete is applied, so the leader expires keys in *rounds* of bounded
//! batches. It proposes the next round once it has applied the previous one and a short interval
//! has passed, which leaves most of the CPU time to client writes.
//!
//! Invariants:
//! - At most one round is in flight.
//! - The commands name no keys. The state machine selects the keys that are due at the entry's
//!   time, so a late or repeated command never expires a key early.

use std::iter::{self, RepeatN};

use engine::SpaceLevel;
use engine::disk::Disk;
use raft::{LogIndex, Micros};
use state::{ApplyBudget, Command, State};

use crate::context::Context;
use crate::input::Outbox;
use crate::space::cluster_space_level;

/// The minimum interval between rounds while there is no backlog.
const ROUND_INTERVAL_US: u64 = 100_000;

/// While there is a backlog, the interval between rounds per key of one batch. Deleting a key takes
/// about 2 µs.
const BACKLOG_US_PER_KEY: u64 = 20;

/// The maximum number of batches in a round, which bounds how long the round delays writes.
const ROUND_BATCHES_MAX: u64 = 8;

/// Decides when the leader proposes expiry commands, and how many.
#[derive(Debug, Default)]
pub(crate) struct KeyExpiry {
    /// The earliest time for the next round.
    next_round: Micros,
    /// When the first key expires, if a round may start then.
    first_expiry: Option<Micros>,
    /// The applied index at the last call of [`State::next_expiry_ms`], and the call's result.
    searched: Option<(u64, Option<u64>)>,
    in_flight: Option<Round>,
}

/// The expiry commands of one entry.
#[derive(Clone, Copy, Debug)]
struct Round {
    index: LogIndex,
    /// If the round leaves a backlog of expired keys: the number of keys with a TTL that remain
    /// after the round, unless clients add more.
    ttl_keys_left: Option<u64>,
}

impl KeyExpiry {
    /// Whether the next round of a backlog is due, so that the next event-loop turn should start
    /// immediately.
    pub(crate) fn is_busy(&self, applied: LogIndex, now: Micros) -> bool {
        let has_backlog = |round: Round| round.index <= applied && round.ttl_keys_left.is_some();
        self.in_flight.is_some_and(has_backlog) && now >= self.next_round
    }

    /// Returns when the event loop must wake up to expire a key on time.
    pub(crate) fn next_due(&self) -> Option<Micros> {
        self.first_expiry
    }

    /// Returns the commands of the next round, if one is due. The caller must propose them in the
    /// next log entry. `applied` is the last applied index, and `budget` the apply budget of one
    /// event-loop turn.
    pub(crate) fn take_due(
        &mut self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        applied: LogIndex,
        budget: &ApplyBudget,
        timestamp_ms: u64,
    ) -> Option<RepeatN<Command>> {
        let previous = self.in_flight.take();
        self.first_expiry = None;
        if !cx.raft.is_leader_ready() || !cx.is_running() {
            return None;
        }
        // A round whose index is beyond the log was rejected, and is retried after the interval.
        let previous = previous.filter(|round| round.index <= cx.raft.last_index());
        if previous.is_some_and(|round| round.index > applied) || cx.now < self.next_round {
            self.in_flight = previous;
            return None;
        }
        let state = cx.state.read();
        let now_ms = timestamp_ms.max(state.time_ms());
        let ttl_keys_expected = previous.and_then(|round| round.ttl_keys_left);
        let wait_ms = self.next_expiry_ms(&state, now_ms)?.saturating_sub(now_ms);
        if wait_ms > 0 {
            self.first_expiry =
                Some(Micros(wait_ms.saturating_mul(1_000).saturating_add(cx.now.0)));
            return None;
        }
        self.next_round = cx.now.plus(ROUND_INTERVAL_US);
        let index = cx.raft.last_index().next();
        // A full disk accepts few entries and no client writes, so one entry deletes all due keys.
        if cluster_space_level(cx.raft, cx.engine) == SpaceLevel::Full {
            if state.expiry_waits(now_ms, u64::MAX, budget) {
                return None;
            }
            self.in_flight = Some(Round { index, ttl_keys_left: None });
            return Some(iter::repeat_n(Command::Expire, 1));
        }
        // A batch takes half of the budget, so that the writes behind it fit in the same turn.
        let keys_max = budget.keys_max().div_ceil(2);
        let (due, ttl_keys) = (state.expiring_keys(now_ms), state.expiring_keys(u64::MAX));
        // To keep up with any load, a round deletes more keys than clients added during the last.
        let added = ttl_keys_expected.map_or(0, |expected| ttl_keys.saturating_sub(expected));
        let batches = (1 + added / keys_max).min(due.div_ceil(keys_max));
        let batches = batches.clamp(1, ROUND_BATCHES_MAX);
        let deleted = batches * keys_max;
        // All later writes would wait with a round that waits for the purge of a large delete.
        if state.expiry_waits(now_ms, deleted, budget) {
            return None;
        }
        let ttl_keys_left = (due > deleted).then(|| ttl_keys - deleted);
        if ttl_keys_left.is_some() {
            self.next_round = cx.now.plus(keys_max * BACKLOG_US_PER_KEY);
        }
        self.in_flight = Some(Round { index, ttl_keys_left });
        let batches = usize::try_from(batches).expect("a round has few batches");
        Some(iter::repeat_n(Command::ExpireBatch { keys_max }, batches))
    }

    /// Searches the expiry index only if an entry has been applied since the last search.
    fn next_expiry_ms(&mut self, state: &State, now_ms: u64) -> Option<u64> {
        // During a purge, the search could skip millions of deleted keys.
        if state.unpurged() > 0 {
            return state.has_expiry_by(now_ms).then_some(now_ms);
        }
        let applied = state.applied_index();
        self.searched.take_if(|(index, _)| *index != applied);
        self.searched.get_or_insert_with(|| (applied, state.next_expiry_ms())).1
    }
}

#[cfg(test)]
mod tests {
    use protocol::{Lifetime, Operation};
    use state::{SUPPORTED_LEVEL, encode_operations, encode_raise};

    use super::*;
    use crate::testing::{Fixture, entry_of};

    const BATCH: Command = Command::ExpireBatch { keys_max: 2 };

    /// Returns a leader at this feature level with ten keys that expire at 5 ms.
    fn leader() -> Fixture {
        let mut node = Fixture::leader();
        node.apply(&encode_raise(0, SUPPORTED_LEVEL));
        let put = |number| Operation::put_for(Lifetime::Millis(5), format!("{number}"), "");
        let operations = encode_operations(&(0..10).map(put).collect::<Vec<_>>());
        node.apply(&entry_of(0, &Command::Transaction { operations }));
        node
    }

    fn due(expiry: &mut KeyExpiry, node: &mut Fixture, applied: LogIndex, ms: u64) -> Vec<Command> {
        let round = expiry.take_due(&node.cx(), applied, &ApplyBudget::new(4), ms);
        round.into_iter().flatten().collect()
    }

    /// Regression: the leader checked only every 100 ms, so a lone key expired up to 100 ms late.
    #[test]
    fn first_round_starts_when_the_key_expires() {
        let (mut node, mut expiry) = (leader(), KeyExpiry::default());
        let applied = node.raft.last_index();
        assert_eq!(due(&mut expiry, &mut node, applied, 2), []);
        node.now.0 += 3_000;
        assert_eq!(expiry.next_due(), Some(node.now));
        assert_eq!(due(&mut expiry, &mut node, applied, 5), [BATCH]);
        assert_eq!(expiry.next_due(), None);
    }

    #[test]
    fn new_key_with_a_shorter_ttl_moves_the_first_round_forward() {
        let (mut node, mut expiry) = (leader(), KeyExpiry::default());
        let applied = node.raft.last_index();
        assert_eq!(due(&mut expiry, &mut node, applied, 2), []);
        let operations = encode_operations(&[Operation::put_for(Lifetime::Millis(2), "a", "")]);
        node.apply(&entry_of(0, &Command::Transaction { operations }));
        assert_eq!(due(&mut expiry, &mut node, applied, 2), [BATCH]);
    }

    #[test]
    fn next_round_waits_until_the_previous_one_is_applied() {
        let (mut node, mut expiry) = (leader(), KeyExpiry::default());
        let applied = node.raft.last_index();
        assert_eq!(due(&mut expiry, &mut node, applied, 4), []);
        node.now.0 += ROUND_INTERVAL_US;
        assert_eq!(due(&mut expiry, &mut node, applied, 5), [BATCH]);
        node.raft.propose_noop().unwrap();
        node.now.0 += ROUND_INTERVAL_US;
        assert_eq!(due(&mut expiry, &mut node, applied, 5), []);
        assert!(!expiry.is_busy(applied, node.now) && expiry.is_busy(applied.next(), node.now));
        // The state still has ten keys, as if clients had added two during the round.
        assert_eq!(due(&mut expiry, &mut node, applied.next(), 5), [BATCH, BATCH]);
    }

    /// Regression: rounds without a pause saturated the CPU, so that writes queued for 300 ms.
    #[test]
    fn rounds_of_a_backlog_are_paced() {
        let (mut node, mut expiry) = (leader(), KeyExpiry::default());
        let applied = node.raft.last_index().next();
        assert_eq!(due(&mut expiry, &mut node, applied, 5), [BATCH]);
        node.raft.propose_noop().unwrap();
        assert_eq!(due(&mut expiry, &mut node, applied, 5), []);
        assert!(!expiry.is_busy(applied, node.now));
        node.now.0 += 2 * BACKLOG_US_PER_KEY;
        assert_eq!(due(&mut expiry, &mut node, applied, 5), [BATCH, BATCH]);
    }

    #[test]
    fn rejected_round_is_retried_after_the_interval() {
        let (mut node, mut expiry) = (leader(), KeyExpiry::default());
        let applied = node.raft.last_index();
        assert_eq!(due(&mut expiry, &mut node, applied, 5), [BATCH]);
        assert_eq!(due(&mut expiry, &mut node, applied, 5), []);
        node.now.0 += ROUND_INTERVAL_US;
        assert_eq!(due(&mut expiry, &mut node, applied, 5), [BATCH]);
    }
}
