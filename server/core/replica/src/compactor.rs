//! History retention.
//!
//! The leader proposes a command that sets the oldest readable revision. Each node then frees the
//! older changes in steps, and finishes before its next checkpoint. It also purges the keys of a
//! large delete in steps, at a limited rate unless other work is waiting for the purge. While
//! memory is short, the purge advances only as fast as its changes are freed.
//!
//! History that etcd clients have hidden is compacted like history that exceeds a limit: paged
//! reads and change feed consumers can hold it back. So is history beyond a limit on revisions.
//!
//! These rules set the floor of the window, within the [retention] of the cluster. The feed has
//! [its own](feed_limits). A [shortage] of disk space never moves the floor of the feed. It moves
//! the floor of the window only while the window retains old values. The compacted changes stay in
//! the feed.

use std::mem;

use engine::disk::Disk;
use parking_lot::RwLock;
use raft::{Lane, Micros, NodeId};
use state::{ApplyBudget, Command, Retention, State};

use self::feed_limits::FeedLimits;
pub(crate) use self::feed_limits::feed_figures;
use self::losses::{Cause, Losses};
pub(crate) use self::purge_limiter::MemoryShortage;
use self::purge_limiter::PurgeLimiter;
pub use self::retention::HistoryLimits;
use self::retention::{Announcer, ClusterRetention};
use self::revision_pins::RevisionPins;
use self::shortage::Shortage;
use self::size_limit::SizeLimit;
use crate::clock::TurnClock;
use crate::context::Context;
use crate::input::Outbox;
use crate::memory::{MemoryBudget, PurgeMemory};
use crate::peer_message::{Forward, PeerMessage};
use crate::space::{has_successor, refuses_growth, successor_with_space};
use crate::timing::CHECK_INTERVAL_US;

mod feed_limits;
mod losses;
mod purge_limiter;
mod retention;
mod revision_pins;
mod shortage;
mod size_limit;

/// How often the leader checks the retention limits while the history is far above its limit on
/// changes or its memory. Large transactions and deletes can add more changes in one second than a
/// small node has memory for.
const EARLY_CHECK_INTERVAL_US: u64 = 50_000;
/// The smallest excess of changes that causes early checks.
const EARLY_EXCESS_CHANGES_MIN: u64 = 32_768;
/// A lack of disk space compacts this fraction (1/N) of the window at a time.
const WINDOW_STEP_DIVISOR: u64 = 4;
/// A lack of memory does not compact the feed for this many ended leases, which take a few MiB.
const ENDED_LEASES_MIN: u64 = 32_768;

/// Minimum number of compacted changes freed per event-loop turn: a few hundredths of a millisecond
/// of work.
const TURN_CHANGES_MIN: u64 = 512;
/// Maximum number of compacted changes freed per event-loop turn. It is about the number of the
/// smallest puts that one turn can apply.
const TURN_CHANGES_MAX: u64 = 16_384;
/// Each event-loop turn frees at least this fraction (1/N) of the compacted changes that are still
/// in memory. Freeing thus keeps up with heavy write load.
const TURN_BACKLOG_DIVISOR: u64 = 16;

/// The purge of a large delete takes this fraction (1/N) of a turn's apply budget: about half a
/// millisecond of work.
const PURGE_BUDGET_DIVISOR: u64 = 8;

/// Decides on the leader how much history to compact, and frees compacted history on every node.
#[derive(Debug)]
pub(crate) struct Compactor {
    /// This node's configured limits.
    limits: HistoryLimits,
    announcer: Announcer,
    size_limit: SizeLimit,
    shortage: Shortage,
    losses: Losses,
    pins: RevisionPins,
    /// When the leader next checks the retention limits.
    next_check: Micros,
    next_early_check: Micros,
    /// The revision below which etcd's `Compact` call or the limit on revisions had released the
    /// history, as of the leader's last check.
    released_below: u64,
    /// When the next reclaim step is due; `None` if the last event-loop turn found nothing to do.
    next_reclaim: Option<Micros>,
    purge_limiter: PurgeLimiter,
    /// The second command of the last check, which the next tick proposes.
    postponed: Option<Command>,
}

impl Compactor {
    /// Creates a compactor. Without `limits`, history is compacted only when disk space or memory
    /// is low, or when a client requests it.
    pub(crate) fn new(limits: Option<HistoryLimits>) -> Compactor {
        Compactor {
            limits: limits.unwrap_or(HistoryLimits::UNLIMITED),
            announcer: Announcer::default(),
            size_limit: SizeLimit::default(),
            shortage: Shortage::default(),
            losses: Losses::default(),
            pins: RevisionPins::default(),
            next_check: Micros(0),
            next_early_check: Micros(0),
            released_below: 0,
            next_reclaim: None,
            purge_limiter: PurgeLimiter::default(),
            postponed: None,
        }
    }

    /// Prevents the compaction of `revision` for a while, because a client is reading it page by
    /// page.
    pub(crate) fn pin(&mut self, revision: u64) {
        self.pins.note(revision);
    }

    /// Returns the oldest revision that a client may be reading page by page.
    pub(crate) fn pinned_revision(&mut self, now: Micros) -> Option<u64> {
        if self.pins.are_known(now) { self.pins.oldest(now) } else { Some(0) }
    }

    /// Lifts the rate limit of the current purge, because a client waits for its end.
    pub(crate) fn finish_purge(&mut self) {
        self.purge_limiter.lift();
    }

    /// Makes [`Compactor::reclaim`] due, if applied entries have left work for it.
    pub(crate) fn schedule_reclaim(&mut self, state: &State, now: Micros) {
        if self.next_reclaim.is_none() && (state.unpurged() > 0 || state.trimmable() > 0) {
            self.next_reclaim = Some(now);
        }
    }

    /// When [`Compactor::reclaim`] next has work, if deleted keys or compacted changes remain.
    pub(crate) fn next_due(&self) -> Option<Micros> {
        self.next_reclaim
    }

    /// Returns the memory of the purge, unless there is none or it needs applying to continue: it
    /// may wait for a compaction, or for the rest of a partially applied entry.
    pub(crate) fn running_purge(&self, state: &State) -> Option<PurgeMemory> {
        let is_running = |_: &_| {
            !state.is_within_entry() && (self.next_reclaim.is_some() || state.feed().has_backlog())
        };
        self.purge_limiter.memory().filter(is_running)
    }

    /// Records a member's [`Forward::FeedFits`].
    pub(crate) fn handle_feed_fits(&mut self, peer: NodeId, revision: u64, now: Micros) {
        self.size_limit.record(peer, revision, now);
    }

    /// Returns the named statistics of the history that was lost.
    pub(crate) fn figures(&self, state: &State) -> [(&'static str, u64); 2] {
        self.losses.figures(state)
    }

    /// Runs the periodic work of every node.
    pub(crate) fn tick(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>, timestamp_ms: u64) {
        if !cx.raft.is_leader_ready() || !cx.is_running() {
            self.pins.set_not_leading(cx.now);
        }
        self.report_pins(cx);
        self.shortage.tick(cx, &mut self.losses);
        self.losses.check_readers(cx.state, cx.now);
        self.size_limit.report(cx, &self.limits, timestamp_ms);
    }

    /// Keeps this node's retention record current. Returns a command that this leader should
    /// propose.
    pub(crate) fn announce(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
    ) -> Option<Command> {
        self.announcer.tick(cx, &self.limits)
    }

    /// Tells the leader the oldest revision that this node's clients are reading page by page. The
    /// leader then does not compact that revision. A lost report is harmless, because the next page
    /// triggers another.
    fn report_pins(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>) {
        if let Some(revision) = self.pins.take_unreported()
            && let Some((leader, link)) = cx.peers.leader(cx.raft)
        {
            let report = PeerMessage::Relay { id: 0, relay: Forward::Scan { revision } };
            cx.out.send(leader, link, Lane::Urgent, report);
        }
    }

    /// Returns a compaction command if this node is the leader and the history exceeds the
    /// retention limits. Low disk space or memory tightens the limits of the window.
    pub(crate) fn due_compaction(
        &mut self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        timestamp_ms: u64,
        memory: &MemoryBudget,
    ) -> Option<Command> {
        let postponed = self.postponed.take();
        if !cx.raft.is_leader_ready() || !cx.is_running() {
            return None;
        }
        if postponed.is_some() {
            return postponed;
        }
        let state = cx.state.read();
        let retained = state.retained().map_or(0, |retained| retained.changes);
        let limits = ClusterRetention::new(&self.limits, cx.raft, &state, timestamp_ms);
        let is_regular = cx.now >= self.next_check;
        let fitting = memory.changes_max(retained);
        let is_far_above_memory = fitting
            .is_some_and(|max| retained - state.untrimmed() >= max + EARLY_EXCESS_CHANGES_MIN);
        let is_far_above_limit = retained.saturating_sub(limits.changes)
            >= (limits.changes / 4).max(EARLY_EXCESS_CHANGES_MIN);
        let by_space = self.window_floor_by_space(cx, &state, retained);
        let is_early = cx.now >= self.next_early_check
            && (is_far_above_memory || is_far_above_limit || by_space.is_some());
        // A full leader that is about to hand over must not compact the window of the others.
        if !(is_regular || is_early) || successor_with_space(cx.raft, cx.engine).is_some() {
            return None;
        }
        self.next_early_check = cx.now.plus(EARLY_CHECK_INTERVAL_US);
        if is_regular {
            self.next_check = cx.now.plus(CHECK_INTERVAL_US);
        }
        // A lack of memory overrides the pins, so a small one waits for a regular check.
        let fitting = fitting.filter(|_| is_regular || is_far_above_memory);
        let needs_room = by_space.is_some() || fitting.is_some();
        let are_pins_known = self.pins.are_known(cx.now);
        if !(needs_room || are_pins_known || is_early) {
            return None;
        }
        // Until the scans have reported to a new leader, any retained revision may be in use.
        let scan =
            if are_pins_known { self.pins.oldest(cx.now) } else { Some(state.oldest_revision()) };
        // Use the value from the previous check, so that running watches have one more interval to
        // read the released history before it is freed.
        let released_below = if is_regular {
            let by_revisions = state.floor_by_revisions(limits.revisions);
            let latest = state.hidden_below().unwrap_or(0).max(by_revisions);
            mem::replace(&mut self.released_below, latest)
        } else {
            0
        };
        let ClusterRetention { changes, value_bytes, .. } = limits;
        let keep = Retention { since_ms: limits.since_ms.unwrap_or(0), changes, value_bytes };
        let by_memory = fitting.map(|changes| state.floor_within(changes));
        // Leases also end in revisions without changes, which no other limit compacts.
        let by_leases = state.compactable_leases(changes.max(ENDED_LEASES_MIN));
        let target = state.compactable(&keep).max(by_memory).max(by_leases);
        let target = target.unwrap_or(0).max(released_below);
        let revision = if needs_room {
            state.compactable_to(target.max(by_space.unwrap_or(0)))
        } else {
            state.compactable_to_with_pins(target, scan, &keep)
        };
        // A backlog delays checkpoints, so it must end before the window moves again. This holds
        // even if memory is short, because the changes stay in memory until they are written.
        let revision = revision.filter(|_| !state.feed().has_backlog());
        if revision.is_some() && by_space > Some(target.max(self.released_below)) {
            self.losses.record(Cause::WindowSpace, cx.now);
        }
        let feed = FeedLimits {
            since_ms: limits.feed_since_ms.unwrap_or(0),
            released_below,
            ended_leases: fitting.unwrap_or(u64::MAX).max(ENDED_LEASES_MIN).min(changes),
            // By the time a new leader knows the members' pins, it also has their size reports.
            fits_from: self.size_limit.floor(cx, &state, limits.feed_bytes, are_pins_known),
            has_length: limits.feed_since_ms.is_some() || limits.revisions < u64::MAX,
        };
        let (floor, cause) = feed.floor(&state, revision);
        if let Some(cause) = cause.filter(|_| floor > self.released_below) {
            self.losses.record(cause, cx.now);
        }
        let mut commands = feed_limits::commands(&state, revision, floor).into_iter().flatten();
        let first = commands.next();
        self.postponed = commands.next();
        first
    }

    /// Returns the next floor of the window, if this node or a majority needs the disk space that
    /// its `retained` changes keep.
    fn window_floor_by_space(
        &self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        state: &State,
        retained: u64,
    ) -> Option<u64> {
        let is_short = self.shortage.remains() && !has_successor(cx.raft)
            || refuses_growth(cx.raft, cx.engine);
        // Wait until the changes of the previous step are freed, because only that frees space.
        let step = (is_short && state.feed().window_keeps_values() && state.untrimmed() == 0)
            .then(|| state.floor_within(retained - retained / WINDOW_STEP_DIVISOR));
        // Checkpoints would have to hold a window that begins before its runs.
        let dropped =
            cx.raft.peers().next().is_none().then(|| state.feed().runs().discarded_below());
        state.compactable_to(step.max(dropped)?)
    }

    /// Purges some of the keys of a large delete, and frees some of the compacted changes. The step
    /// is sized by the full `budget` of a turn, whatever applying entries has spent of it.
    ///
    /// The purge ignores its rate limit if `is_urgent` returns `true`. It waits for its changes to
    /// be freed if `shortage` reports that memory is short.
    pub(crate) fn reclaim(
        &mut self,
        state: &RwLock<State>,
        budget: &ApplyBudget,
        clock: &TurnClock,
        is_urgent: impl FnOnce() -> bool,
        shortage: impl FnOnce(&State) -> Option<MemoryShortage>,
    ) {
        let (now, guard) = (clock.now(), state.read());
        let (unpurged, untrimmed) = (guard.unpurged(), guard.trimmable());
        let is_limited = self.purge_limiter.applies(&guard, clock, is_urgent);
        let shortage = if unpurged > 0 { shortage(&guard) } else { None };
        drop(guard);
        if unpurged == 0 && untrimmed == 0 {
            self.next_reclaim = None;
            return;
        }
        if is_limited && self.next_reclaim.is_some_and(|due| now < due) {
            return;
        }
        let keys_max = budget.keys_max().div_ceil(PURGE_BUDGET_DIVISOR);
        let pause_us =
            if is_limited { keys_max.min(unpurged) * purge_limiter::US_PER_KEY } else { 0 };
        self.next_reclaim = Some(now.plus(pause_us));
        let mut state = state.write();
        self.purge_limiter.purge(&mut state, keys_max, is_limited, shortage, now);
        state.trim((untrimmed / TURN_BACKLOG_DIVISOR).clamp(TURN_CHANGES_MIN, TURN_CHANGES_MAX));
        if shortage.is_some() && (state.unpurged(), state.trimmable()) == (unpurged, untrimmed) {
            // The purge is paused. The turn that applies the compaction, or a tick, resumes it.
            self.next_reclaim = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use engine::Location;
    use protocol::{Lifetime, Operation};
    use raft::NodeId;
    use state::{
        EntrySource, HistoryPart, LoadedValues, MetadataKind, Progress, SUPPORTED_LEVEL,
        encode_operations, encode_raise,
    };

    use super::purge_limiter::{BACKLOG_STEPS_MAX, EXPIRY_DELAY_MS_MAX, QUIET_US, US_PER_KEY};
    use super::*;
    use crate::memory_limits::MemoryLimits;
    use crate::testing::{Fixture, entry_of, put_entry};

    fn unlimited() -> MemoryBudget {
        MemoryBudget::new(MemoryLimits::NONE)
    }

    /// Deletes 50 keys while another key expires at 5 ms. Then runs a reclaim step at each of the
    /// `times`, and returns the number of purged keys.
    fn purged_keys(times: &[u64], time_ms: u64, is_urgent: bool) -> u64 {
        let (mut node, budget) = (Fixture::leader(), ApplyBudget::new(PURGE_BUDGET_DIVISOR));
        node.apply(&encode_raise(0, SUPPORTED_LEVEL));
        let mut puts: Vec<_> = (0..50).map(|at| Operation::put(format!("z{at}"), "")).collect();
        puts.push(Operation::put_for(Lifetime::Millis(5), "expiring", ""));
        node.apply(&entry_of(0, &Command::Transaction { operations: encode_operations(&puts) }));
        let payload = entry_of(0, &Command::DeleteRange { start: "z".into(), end: None });
        let (place, loaded) = (Location::new(1, 1 << 19), LoadedValues::new());
        let source = EntrySource { payload: &payload, place, loaded: &loaded };
        let applied = node.state.write().apply_step(3, &source, &mut budget.clone(), &mut vec![]);
        assert_eq!(applied.unwrap(), Progress::Whole);
        let (mut compactor, mut clock) = (Compactor::new(None), TurnClock::new(Micros(1), time_ms));
        for &now in times {
            clock.begin_turn(Micros(now), time_ms);
            compactor.reclaim(&node.state, &budget, &clock, || is_urgent, |_| None);
        }
        50 - node.state.read().unpurged()
    }

    #[test]
    fn purge_is_rate_limited_unless_other_work_waits_for_it() {
        let times = [0, 1, US_PER_KEY - 1, US_PER_KEY];
        assert_eq!(purged_keys(&times, 4 + EXPIRY_DELAY_MS_MAX, false), 2);
        assert_eq!(purged_keys(&times, 5 + EXPIRY_DELAY_MS_MAX, false), 4);
        assert_eq!(purged_keys(&times, 0, true), 4);
    }

    /// A checkpoint starts only when the purge has ended.
    #[test]
    fn urgent_purge_ends_although_clients_keep_filling_and_deleting_ranges() {
        let (mut node, budget) = (Fixture::leader(), ApplyBudget::new(PURGE_BUDGET_DIVISOR));
        node.apply(&encode_raise(0, SUPPORTED_LEVEL));
        let (mut compactor, clock) = (Compactor::new(None), TurnClock::new(Micros(1), 0));
        let has_ended = (0..25).any(|round| {
            let puts: Vec<_> =
                (0..20).map(|at| Operation::put(format!("{round}/{at}"), "")).collect();
            node.apply(&entry_of(
                0,
                &Command::Transaction { operations: encode_operations(&puts) },
            ));
            let payload = entry_of(0, &Command::DeleteRange { start: "0".into(), end: None });
            let (place, loaded) = (Location::new(1, 1 << 19), LoadedValues::new());
            let source = EntrySource { payload: &payload, place, loaded: &loaded };
            let index = node.state.read().applied_index() + 1;
            let applied =
                node.state.write().apply_step(index, &source, &mut { budget }, &mut vec![]);
            assert_eq!(applied.unwrap(), Progress::Whole);
            compactor.reclaim(&node.state, &budget, &clock, || true, |_| None);
            node.state.read().unpurged() == 0
        });
        assert!(has_ended);
    }

    /// A leader that lacks the memory for the delete that it has just applied, and purges one key
    /// per step.
    struct ShortLeader {
        node: Fixture,
        compactor: Compactor,
        clock: TurnClock,
    }

    impl ShortLeader {
        const KEYS: u64 = 500;
        const PAUSE_US_MAX: u64 = 1_000;

        fn after_delete(keys: u64) -> ShortLeader {
            ShortLeader::after_delete_of(keys, 0)
        }

        /// Pads each key to `key_bytes`.
        fn after_delete_of(keys: u64, key_bytes: usize) -> ShortLeader {
            let mut node = Fixture::leader();
            node.apply(&encode_raise(0, SUPPORTED_LEVEL));
            for first in (0..keys).step_by(100) {
                let put = |at| Operation::put(format!("z{at:<key_bytes$}"), "");
                let operations =
                    encode_operations(&(first..first + 100).map(put).collect::<Vec<_>>());
                node.apply(&entry_of(0, &Command::Transaction { operations }));
            }
            let clock = TurnClock::new(Micros(1), 0);
            let mut leader = ShortLeader { node, compactor: Compactor::new(None), clock };
            leader.compact();
            leader.node.state.write().trim(u64::MAX);
            let payload = entry_of(0, &Command::DeleteRange { start: "z".into(), end: None });
            let (place, loaded) = (Location::new(1, 1 << 19), LoadedValues::new());
            let source = EntrySource { payload: &payload, place, loaded: &loaded };
            let state = leader.node.state.get_mut();
            let index = state.applied_index() + 1;
            let applied = state.apply_step(index, &source, &mut ApplyBudget::new(1), &mut vec![]);
            assert_eq!((applied.unwrap(), state.unpurged()), (Progress::Whole, keys));
            leader
        }

        fn compact(&mut self) {
            let revision = self.node.state.read().revision() + 1;
            self.node.apply(&entry_of(0, &Command::Compact { revision, by_leader: true }));
        }

        /// Runs `steps` steps at the time `now`, and returns the number of keys purged so far.
        fn purge(&mut self, steps: u64, now: u64, has_leader: bool) -> u64 {
            let budget = ApplyBudget::new(PURGE_BUDGET_DIVISOR);
            let shortage =
                MemoryShortage { pause_us_max: has_leader.then_some(Self::PAUSE_US_MAX) };
            self.clock.begin_turn(Micros(now), 0);
            for _ in 0..steps {
                let state = &self.node.state;
                self.compactor.reclaim(state, &budget, &self.clock, || true, |_| Some(shortage));
            }
            Self::KEYS - self.node.state.read().unpurged()
        }
    }

    /// Regression: a lack of memory sped the purge up, although nothing could free its changes yet.
    #[test]
    fn purge_without_memory_sleeps_until_its_changes_can_be_freed() {
        let mut leader = ShortLeader::after_delete(ShortLeader::KEYS);
        assert_eq!(leader.purge(200, 1, true), BACKLOG_STEPS_MAX);
        assert_eq!(leader.compactor.next_due(), None);
        leader.compact();
        assert_eq!(leader.purge(ShortLeader::KEYS, 1, true), ShortLeader::KEYS);
    }

    /// Regression: while a purge waited for its runs, a follower applied new keys without a limit.
    #[test]
    fn purge_counts_as_running_unless_it_needs_applying_to_continue() {
        let mut leader = ShortLeader::after_delete(ShortLeader::KEYS);
        let is_running = |leader: &mut ShortLeader| {
            assert_eq!(leader.purge(200, 1, true), BACKLOG_STEPS_MAX);
            assert_eq!(leader.compactor.next_due(), None);
            leader.compactor.running_purge(&leader.node.state.read()).is_some()
        };
        assert!(!is_running(&mut leader));
        let (part, revision) = (HistoryPart::Window, leader.node.state.read().revision() + 1);
        leader.node.apply(&entry_of(0, &Command::CompactPart { part, revision }));
        assert!(is_running(&mut leader));

        // A paused delete stops the purge, so the rest of its entry must not wait for the purge.
        let (payload, loaded, mut spent) = (put_entry(), LoadedValues::new(), ApplyBudget::new(1));
        spent.spend(1);
        let source =
            EntrySource { payload: &payload, place: Location::new(2, 1 << 19), loaded: &loaded };
        let state = leader.node.state.get_mut();
        let index = state.applied_index() + 1;
        let applied = state.apply_step(index, &source, &mut spent, &mut vec![]);
        assert_eq!(applied.unwrap(), Progress::Part);
        assert!(leader.compactor.running_purge(state).is_none());
    }

    /// Regression: the backlog counted changes, and took 64 MiB with keys of 2,000 bytes.
    #[test]
    fn purge_of_long_keys_pauses_after_fewer_changes() {
        let mut leader = ShortLeader::after_delete_of(ShortLeader::KEYS, 1_000);
        assert!((1..=BACKLOG_STEPS_MAX / 4).contains(&leader.purge(200, 1, true)));
    }

    #[test]
    fn purge_waits_for_a_leader_but_not_forever_for_its_compaction() {
        let (mut leader, us_max) =
            (ShortLeader::after_delete(ShortLeader::KEYS), ShortLeader::PAUSE_US_MAX);
        assert_eq!(leader.purge(200, 1, true), BACKLOG_STEPS_MAX);
        assert_eq!(leader.purge(200, 5 * us_max, false), BACKLOG_STEPS_MAX);
        assert_eq!(leader.purge(200, 9 * us_max, true), BACKLOG_STEPS_MAX);
        assert_eq!(leader.purge(200, 10 * us_max - 1, true), BACKLOG_STEPS_MAX);
        assert_eq!(leader.purge(200, 10 * us_max, true), BACKLOG_STEPS_MAX + 200);
    }

    /// Regression: overwrites filled the history faster than the purge freed keys.
    #[test]
    fn purge_without_memory_outpaces_later_changes() {
        let mut leader = ShortLeader::after_delete(ShortLeader::KEYS);
        leader.compact();
        assert_eq!(leader.purge(1, 1, true), 1);
        (0..20).for_each(|_| leader.node.apply(&put_entry()));
        assert_eq!(leader.purge(1, 1, true), 2 + 2 * 20);
    }

    #[test]
    fn delete_far_beyond_the_memory_is_compacted_before_the_regular_check() {
        let ShortLeader { mut node, mut compactor, .. } = ShortLeader::after_delete(33_000);
        compactor.next_check = node.now.plus(CHECK_INTERVAL_US);
        let mut memory = MemoryBudget::new(MemoryLimits::new(2));
        memory.tick(&mut node.cx(), false, 0);
        let revision = node.state.read().revision() + 1;
        let compaction = window_from(revision);
        assert_eq!(compactor.due_compaction(&node.cx(), 0, &memory), Some(compaction.clone()));
        node.apply(&entry_of(0, &compaction));
        node.apply(&put_entry());
        node.now = node.now.plus(EARLY_CHECK_INTERVAL_US);
        assert_eq!(compactor.due_compaction(&node.cx(), 0, &memory), None);
    }

    #[test]
    fn purge_runs_at_full_speed_while_no_entry_is_applied() {
        assert_eq!(purged_keys(&[0, QUIET_US - 2, QUIET_US - 1], 0, false), 2);
        assert_eq!(purged_keys(&[0, QUIET_US - 1, QUIET_US], 0, false), 3);
    }

    #[test]
    fn follower_reports_its_oldest_pin_to_the_leader_once() {
        let (mut node, mut compactor) = (Fixture::follower(), Compactor::new(None));
        compactor.pin(9);
        compactor.pin(7);
        compactor.report_pins(&mut node.cx());
        compactor.report_pins(&mut node.cx());
        let report = PeerMessage::Relay { id: 0, relay: Forward::Scan { revision: 7 } };
        assert_eq!(node.out.messages, [(NodeId(2), report)]);
    }

    #[test]
    fn only_a_leader_with_limits_compacts() {
        let limits = Some(HistoryLimits { changes: 2, ..HistoryLimits::default() });
        let compaction = |mut node: Fixture, limits| {
            node.apply(&encode_raise(0, SUPPORTED_LEVEL));
            (0..20).for_each(|_| node.apply(&put_entry()));
            node.now = Micros(10_000_000);
            Compactor::new(limits).due_compaction(&node.cx(), 0, &unlimited())
        };
        assert_eq!(compaction(Fixture::leader(), limits), Some(window_from(20)));
        assert_eq!(compaction(Fixture::leader(), None), None);
        assert_eq!(compaction(Fixture::follower(), limits), None);
    }

    fn window_from(revision: u64) -> Command {
        Command::CompactPart { part: state::HistoryPart::Window, revision }
    }

    /// Creates a leader whose state is at revision 21.
    fn leader_with_history() -> Fixture {
        let mut node = Fixture::leader();
        node.apply(&encode_raise(0, SUPPORTED_LEVEL));
        (0..20).for_each(|_| node.apply(&put_entry()));
        node.now = Micros(10_000_000);
        node
    }

    /// Regression: a lack of memory kept extending the backlog, so that no checkpoint began.
    #[test]
    fn window_waits_for_the_backlog_although_memory_is_short() {
        let mut node = leader_with_history();
        node.apply(&entry_of(0, &window_from(10)));
        assert!(node.state.read().feed().has_backlog());
        let mut memory = MemoryBudget::new(MemoryLimits::new(2));
        memory.tick(&mut node.cx(), false, 0);
        assert_eq!(Compactor::new(None).due_compaction(&node.cx(), 0, &memory), None);
        node.state.write().drop_backlog();
        assert!(Compactor::new(None).due_compaction(&node.cx(), 0, &memory).is_some());
    }

    /// Regression: a lack of memory compacted the feed up to the last ended lease.
    #[test]
    fn feed_keeps_a_few_ended_leases_although_memory_is_short() {
        let mut node = leader_with_history();
        let grant = state::LeaseCommand::Grant { id: 7, ttl_s: 60, remaining_ms: 0 };
        node.apply(&entry_of(0, &Command::Lease(grant)));
        node.apply(&put_entry());
        node.apply(&entry_of(0, &Command::Lease(state::LeaseCommand::Revoke { id: 7 })));
        let mut memory = MemoryBudget::new(MemoryLimits::new(2));
        memory.tick(&mut node.cx(), false, 0);
        let compaction = Compactor::new(None).due_compaction(&node.cx(), 0, &memory);
        assert_eq!(compaction, Some(window_from(23)));
    }

    #[test]
    fn hidden_history_is_compacted_one_check_later_and_not_past_a_paged_read() {
        let (mut node, mut compactor) = (leader_with_history(), Compactor::new(None));
        node.apply(&entry_of(0, &Command::HideHistory { revision: 15 }));
        let mut check = |compactor: &mut Compactor| {
            node.now = node.now.plus(CHECK_INTERVAL_US);
            compactor.due_compaction(&node.cx(), 0, &unlimited())
        };
        assert_eq!(check(&mut compactor), None);
        assert_eq!(check(&mut compactor), Some(Command::Compact { revision: 15, by_leader: true }));
        compactor.pin(9);
        assert_eq!(check(&mut compactor), Some(Command::Compact { revision: 9, by_leader: true }));
    }

    #[test]
    fn limit_on_revisions_applies_one_check_later_and_not_past_a_paged_read() {
        let limits = HistoryLimits { age_ms: u64::MAX, revisions: 5, ..HistoryLimits::default() };
        let (mut node, mut compactor) = (leader_with_history(), Compactor::new(Some(limits)));
        // A revision counts once, however many keys it changes.
        let puts: Vec<_> = (0..50).map(|at| Operation::put(format!("z{at}"), "")).collect();
        node.apply(&entry_of(0, &Command::Transaction { operations: encode_operations(&puts) }));
        let mut check = |compactor: &mut Compactor| {
            node.now = node.now.plus(CHECK_INTERVAL_US);
            compactor.due_compaction(&node.cx(), 1 << 50, &unlimited())
        };
        assert_eq!(check(&mut compactor), None);
        assert_eq!(check(&mut compactor), Some(Command::Compact { revision: 17, by_leader: true }));
        compactor.pin(9);
        assert_eq!(check(&mut compactor), Some(Command::Compact { revision: 9, by_leader: true }));
    }

    #[test]
    fn history_that_exceeds_the_memory_is_compacted_despite_keep_and_pins() {
        let (mut node, mut compactor) = (leader_with_history(), Compactor::new(None));
        let mut memory = MemoryBudget::new(MemoryLimits::new(2));
        memory.tick(&mut node.cx(), false, 0);
        compactor.pin(9);
        let compaction = compactor.due_compaction(&node.cx(), 0, &memory);
        assert_eq!(compaction, Some(window_from(22)));
    }

    /// Regression: a small history was compacted by age, which ended etcd clients' quiet watches.
    #[test]
    fn automatic_age_limit_is_lifted_if_any_member_serves_etcd() {
        let compacts = |keeps_newest, is_announced: bool, changes| {
            let mut node = leader_with_history();
            if is_announced {
                let key = state::MetadataKey { kind: MetadataKind::Attributes, node: 2 };
                let change = state::MetadataChange::Put("attributes".into());
                node.apply(&entry_of(0, &Command::SetMetadata { key, change, by_node: true }));
            }
            let usual = HistoryLimits { is_age_automatic: true, ..HistoryLimits::default() };
            let mut compactor =
                Compactor::new(Some(HistoryLimits { changes, keeps_newest, ..usual }));
            compactor.due_compaction(&node.cx(), 1 << 50, &unlimited()).is_some()
        };
        assert!(compacts(false, false, 100));
        assert!(!compacts(true, false, 100) && !compacts(false, true, 100));
        assert!(compacts(true, true, 2), "the size limits still apply");
    }

    #[test]
    fn age_limit_can_spare_the_newest_revision() {
        let compaction = |keeps_newest| {
            let limits = HistoryLimits { keeps_newest, ..HistoryLimits::default() };
            Compactor::new(Some(limits)).due_compaction(
                &leader_with_history().cx(),
                1 << 50,
                &unlimited(),
            )
        };
        assert_eq!(compaction(false), Some(Command::Compact { revision: 22, by_leader: true }));
        assert_eq!(compaction(true), None);
    }
}
