//! Who waits for a change of which keys.
//!
//! A client that has been told everything waits here for the next change that concerns it. It is told that there is one, and
//! reads on by itself: whoever reads slowly is not here meanwhile, and holds nobody up.
//!
//! To tell somebody takes a node and its client some system calls, however little there is to tell. So after many were told
//! there is a pause, and what happens meanwhile comes together.
//!
//! While a client waits, only this node knows that its keys have not changed. The node reports
//! that progress before it ends the wait with an error, and when compaction approaches the
//! client's position. Otherwise the client could not resume on another connection.

use engine::disk::Disk;
use protocol::{Certainty, ChangePosition, Error, EventKind, KeyRange, Watch};
use raft::Micros;
use state::mutant::{self, Mutant};
use state::{Compaction, EntryReader, RevisionError, State};

use crate::answers::{leadership_lost, shutting_down};
use crate::{Answer, Outbox, Replica, ReplyTo, Stop};

mod ranges;

use ranges::Ranges;

/// After so long a client is told that there was no change, so that its place does not grow old.
const WAIT_US: u64 = 30_000_000;
/// How often that is looked for. Who has heard no leader twice sends its clients away.
const SWEEP_US: u64 = 1_000_000;
/// For each one who was told, nobody is told anything for so long: some twenty times what that takes the node and the client.
const PAUSE_US: u64 = 500;
/// But not for longer than that.
const PAUSE_US_MAX: u64 = 50_000;
/// Progress is reported this long after the last compaction that a client requested. Such a
/// compaction can remove the entire history, so a watch is safer here than between two requests.
const REQUESTED_COMPACTION_US: u64 = 500_000;
/// Changes that are held against them in one turn: some milliseconds of work.
const CHANGES_MAX: usize = 16_384;

#[derive(Debug)]
struct Waiter {
    reply_to: ReplyTo,
    kind: EventKind,
    /// The position from which the client would resume.
    position: ChangePosition,
    /// The watched keys have not changed between `position` and this moment.
    after: ChangePosition,
    until: Micros,
}

impl Waiter {
    /// The position that the client could have, given that all changes up to `passed` were matched.
    fn progress(&self, passed: ChangePosition) -> ChangePosition {
        self.after.max(passed.revision.into())
    }

    /// Ends the wait with its progress if there is any. The client's next request gets the error.
    fn interrupt(&self, passed: ChangePosition, error: Error) -> Answer {
        let upto = self.progress(passed);
        if upto > self.position { Answer::Progress { upto } } else { Answer::Error(error) }
    }
}

/// Everyone who waits for a change.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    waiters: Ranges<Waiter>,
    /// Every change up to here has been held against all waiters.
    passed: ChangePosition,
    /// There are more changes.
    is_behind: bool,
    pauses_until: Micros,
    sweeps_at: Micros,
    /// The last look has found no leader.
    lacks_leader: bool,
    /// The last two looks have found no leader.
    is_cut_off: bool,
    /// When progress is reported because of a compaction.
    reports_at: Option<Micros>,
}

impl Watches {
    pub(crate) fn len(&self) -> usize {
        self.waiters.len()
    }

    /// What is watched, and by how many.
    pub(crate) fn ranges(&self) -> Vec<(KeyRange, usize)> {
        self.waiters.ranges().map(|(range, count)| (range.clone(), count)).collect()
    }

    /// When there is something to do, if that is known.
    pub(crate) fn due(&self) -> Option<Micros> {
        (self.is_behind && self.len() > 0).then_some(self.pauses_until)
    }

    /// Requires: the client has been told everything up to `after`. That may be a while ago, or still to come on this node.
    fn wait(&mut self, range: &KeyRange, waiter: Waiter) {
        self.passed = match self.len() {
            0 => waiter.after,
            _ if mutant::is(Mutant::WaiterArmedLate) => self.passed,
            _ => self.passed.min(waiter.after),
        };
        self.waiters.insert(range, waiter);
    }

    /// Those whom a change concerns; `after` is then right before its revision, or within it.
    fn concerned(&mut self, state: &State) -> Vec<Waiter> {
        let (newest, mut concerned) = (state.revision(), Vec::new());
        self.is_behind = false;
        if self.len() == 0 || self.passed.revision >= newest {
            return concerned;
        }
        let Ok(changes) = state.changes_after(self.passed) else {
            // A snapshot has taken the place of what was between.
            self.waiters.take(|_| true, &mut concerned);
            for waiter in &mut concerned {
                waiter.after = waiter.progress(self.passed);
            }
            return concerned;
        };
        let mut changes = changes.take_while(|change| change.revision <= newest);
        for change in changes.by_ref().take(CHANGES_MAX) {
            let is_set = change.after.is_some();
            let is_new = |waiter: &Waiter| {
                waiter.after.revision < change.revision && waiter.kind.includes(is_set)
            };
            let known = concerned.len();
            self.waiters.take_of(change.key, is_new, &mut concerned);
            let before = ChangePosition::from(change.revision - 1);
            concerned[known..]
                .iter_mut()
                .for_each(|waiter| waiter.after = waiter.after.max(before));
            if change.revision > self.passed.revision + 1 {
                self.passed = ChangePosition::from(change.revision - 1);
            }
            self.passed.changes += 1;
        }
        self.is_behind = changes.next().is_some();
        if !self.is_behind {
            self.passed = ChangePosition::from(newest);
        }
        concerned
    }
}

impl<D: Disk, O: Outbox> Replica<D, O> {
    pub(crate) fn wait_for_change(
        &mut self,
        reply_to: ReplyTo,
        watch: &Watch,
        after: ChangePosition,
    ) {
        let (kind, until) = (watch.kind, Micros(self.now.0 + WAIT_US));
        let waiter =
            Waiter { reply_to, kind, position: watch.after.unwrap_or(after), after, until };
        let answer = if self.stop != Stop::No {
            waiter.interrupt(after, shutting_down(Certainty::NotDone))
        } else if self.watches.is_cut_off && !self.raft.hears_a_leader() {
            waiter.interrupt(after, self.not_leader())
        } else if self.is_compacted(after) {
            // Compaction has overtaken this request. Matching from its position would end all others.
            Answer::ReadOn { after }
        } else {
            return self.watches.wait(&watch.range, waiter);
        };
        self.out.answer(reply_to, answer);
    }

    fn is_compacted(&self, after: ChangePosition) -> bool {
        matches!(self.state.read().changes_after(after), Err(RevisionError::Compacted { .. }))
    }

    /// Called before an entry is applied. A compaction removes changes, so they are matched first.
    pub(crate) fn prepare_watches(&mut self, state: &State, payload: &[u8]) {
        if self.watches.len() == 0 {
            return;
        }
        let Some(compaction) = EntryReader::compaction(payload) else { return };
        self.match_all_changes(state);
        self.watches.reports_at = Some(match compaction {
            Compaction::Automatic => self.watches.reports_at.unwrap_or(self.now),
            Compaction::Requested => Micros(self.now.0 + REQUESTED_COMPACTION_US),
        });
    }

    /// Matches the whole backlog of changes, regardless of the pause between notifications.
    fn match_all_changes(&mut self, state: &State) {
        loop {
            for Waiter { reply_to, after, .. } in self.watches.concerned(state) {
                self.out.answer(reply_to, Answer::ReadOn { after });
            }
            if !self.watches.is_behind {
                return;
            }
        }
    }

    /// Reports progress to the clients whose position is not in the newer half of the history.
    fn report_progress(&mut self) {
        let state = self.state.read();
        let middle = state.oldest_revision().midpoint(state.revision());
        drop(state);
        let (passed, mut endangered) = (self.watches.passed, Vec::new());
        let is_endangered = |waiter: &Waiter| {
            waiter.position.revision < middle && waiter.progress(passed) > waiter.position
        };
        self.watches.waiters.take(is_endangered, &mut endangered);
        for waiter in endangered {
            self.out.answer(waiter.reply_to, Answer::Progress { upto: waiter.progress(passed) });
        }
    }

    /// Tells everyone whom the newest changes concern to read on.
    pub(crate) fn tell_watches(&mut self) {
        if self.watches.len() == 0 {
            return;
        }
        let (now, state) = (self.now, self.state.read());
        if now < self.watches.pauses_until {
            self.watches.is_behind = self.watches.passed.revision < state.revision();
            return;
        }
        let concerned = self.watches.concerned(&state);
        drop(state);
        let pause_us = (concerned.len() as u64 * PAUSE_US).min(PAUSE_US_MAX);
        self.watches.pauses_until = Micros(now.0 + pause_us);
        for Waiter { reply_to, after, .. } in concerned {
            self.out.answer(reply_to, Answer::ReadOn { after });
        }
    }

    /// Tells those who have waited long how far they are, and where nobody leads that they have to look elsewhere, also for a
    /// lock. Those who are gone are forgotten.
    pub(crate) fn mind_watches(&mut self) {
        if self.watches.reports_at.take_if(|at| *at <= self.now).is_some() {
            self.report_progress();
        }
        if self.now < self.watches.sweeps_at {
            return;
        }
        self.watches.sweeps_at = Micros(self.now.0 + SWEEP_US);
        let lacked_leader = self.watches.lacks_leader;
        self.watches.lacks_leader = !self.raft.hears_a_leader();
        let is_cut_off = lacked_leader && self.watches.lacks_leader;
        self.watches.is_cut_off = is_cut_off;
        let (now, out, mut late) = (self.now, &self.out, Vec::new());
        let is_late = |waiter: &Waiter| {
            is_cut_off || waiter.until <= now || !out.is_there(waiter.reply_to.client)
        };
        self.watches.waiters.take(is_late, &mut late);
        self.watches.waiters.tidy();
        let passed = self.watches.passed;
        for waiter in late {
            let answer = if is_cut_off {
                waiter.interrupt(passed, self.not_leader())
            } else {
                Answer::Waited { after: waiter.progress(passed) }
            };
            self.out.answer(waiter.reply_to, answer);
        }
        if is_cut_off {
            // Their locks may be granted, and this node would not know.
            for reply_to in self.waiters.lost_queued() {
                self.out.answer(reply_to, Answer::Error(leadership_lost()));
            }
        }
    }

    /// This node ends: another one has the same changes.
    pub(crate) fn refuse_watches(&mut self) {
        let mut all = Vec::new();
        self.watches.waiters.take(|_| true, &mut all);
        for waiter in all {
            let answer = waiter.interrupt(self.watches.passed, shutting_down(Certainty::NotDone));
            self.out.answer(waiter.reply_to, answer);
        }
    }
}
