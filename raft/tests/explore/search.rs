//! The state-space search.
//!
//! A message may be delayed, duplicated or lost, so the set of deliverable messages only grows. A
//! state with more deliverable messages allows every behaviour of a state with fewer. So among
//! states with equal members and history, the search keeps only those with maximal message sets.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use raft::{Config, NodeId, RoleKind};

use super::history::History;
use super::mail::{MailId, NO_MAIL};
use super::map::Map;
use super::member::Facts;
use super::space::{Bounds, MEMBERS, MemberId, Move, Space};

/// One state of the cluster in the model checker: the members, the history that the invariants
/// need, the deliverable messages and the remaining faults.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct State {
    pub(crate) members: [MemberId; MEMBERS],
    pub(crate) history: u32,
    pub(crate) mails: [MailId; MEMBERS],
    pub(crate) faults: Faults,
}

/// How many more crashes and reconnects the search may inject.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Faults {
    crashes: u8,
    reconnects: u8,
}

struct Found {
    state: State,
    /// The index in `Search::found` of the state from which the search first reached this one.
    before: u32,
    /// The index of the next state in a linked list. All states in the list have the same members
    /// and the same history (past leaders and committed entries). They differ only in their
    /// messages and remaining faults.
    next: Option<u32>,
    is_covered: bool,
}

/// The visited states and the work queue of a search.
pub(crate) struct Search {
    pub(crate) space: Space,
    pub(crate) histories: Vec<History>,
    history_ids: Map<History, u32>,
    found: Vec<Found>,
    /// Maps each combination of member states and history (past leaders and committed entries) to a
    /// linked list of cluster states. The value is the index of the list's head, which is the
    /// newest state found.
    heads: Map<([MemberId; MEMBERS], u32), u32>,
    /// The states that still need a visit. Those with the most remaining faults come first, then
    /// those with the least progress. This order tends to find more general states early, so that
    /// the states they subsume can be skipped.
    queue: BTreeMap<(Reverse<Faults>, u64), VecDeque<u32>>,
    pub(crate) counters: Counters,
    /// Whether to verify the partial-order reduction during the search: the steps that members take
    /// before all others must hide no behaviour.
    pub(crate) verifies_reduction: bool,
}

/// Search statistics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Counters {
    /// The number of distinct combinations of member states and history (past leaders and committed
    /// entries). Messages are ignored.
    pub(crate) states: u64,
    /// The number of distinct states, including their messages. A state is not counted if another
    /// state allows all of its behaviours.
    pub(crate) with_messages: u64,
    /// The number of states visited.
    pub(crate) visited: u64,
    pub(crate) steps: u64,
}

/// A violated invariant.
#[derive(Debug)]
pub(crate) struct Violation {
    pub(crate) what: String,
    /// The path from the initial state to the violation.
    pub(crate) path: Vec<State>,
}

impl Search {
    pub(crate) fn new(bounds: Bounds, change: impl Fn(&mut Config)) -> Search {
        let mut search = Search {
            space: Space::new(bounds, change),
            histories: Vec::new(),
            history_ids: Map::default(),
            found: Vec::new(),
            heads: Map::default(),
            queue: BTreeMap::new(),
            counters: Counters::default(),
            verifies_reduction: false,
        };
        let history = search.number(History::default());
        let (members, mails) = ([0, 1, 2], [NO_MAIL; MEMBERS]);
        let faults = Faults { crashes: bounds.crashes, reconnects: bounds.reconnects };
        let first = search.settle(None, State { members, history, mails, faults });
        search.arrive(first, 0).expect("the initial state is valid");
        search
    }

    /// Visits one more state. Returns `false` if the queue is empty.
    pub(crate) fn advance(&mut self, steps: &mut Vec<State>) -> Result<bool, Box<Violation>> {
        let Some(mut first) = self.queue.first_entry() else { return Ok(false) };
        let Some(at) = first.get_mut().pop_front() else {
            first.remove();
            return Ok(true);
        };
        let Found { state, is_covered, .. } = self.found[at as usize];
        if is_covered {
            return Ok(true);
        }
        self.counters.visited += 1;
        steps.clear();
        self.steps(&state, steps);
        self.counters.steps += steps.len() as u64;
        for &next in &*steps {
            self.arrive(next, at)?;
        }
        Ok(true)
    }

    /// Appends all successors of `state` to `steps`.
    pub(crate) fn steps(&mut self, state: &State, steps: &mut Vec<State>) {
        let (may_crash, may_reconnect) = (state.faults.crashes > 0, state.faults.reconnects > 0);
        for at in 0..MEMBERS {
            for step in self.space.moves(state.members[at], state.mails[at]).iter() {
                if may_crash || !step.is_crash {
                    // Pass the predecessor to `settle`, so that it examines only what changed.
                    // After a crash pass `None`, because a crash can make old messages relevant
                    // again.
                    let settled = (!step.is_crash).then_some(state);
                    let next = self.moved(*state, at, step);
                    steps.push(self.settle(settled, next));
                }
            }
            for other in (0..at).filter(|_| may_reconnect) {
                let mut next = *state;
                for (one, peer) in [(at, other), (other, at)] {
                    let peer = NodeId(peer as u64 + 1);
                    let step = self.space.reconnect(state.members[one], peer);
                    next = self.moved(next, one, &step);
                }
                next.faults.reconnects -= 1;
                steps.push(self.settle(Some(state), next));
            }
        }
    }

    /// Applies one member's step and adds the messages it sends to the state.
    fn moved(&mut self, mut state: State, at: usize, step: &Move) -> State {
        let (was, now) = (self.space.facts(state.members[at]), self.space.facts(step.next));
        let before = &self.histories[state.history as usize];
        let mut history = before.clone();
        history.note(was, now);
        if history != *before {
            state.history = self.number(history);
        }
        state.members[at] = step.next;
        state.faults.crashes -= u8::from(step.is_crash);
        for (mail, more) in state.mails.iter_mut().zip(step.sent) {
            *mail = self.space.mails.union(*mail, more);
        }
        state
    }

    /// Simplifies `state` so that the search has fewer states to visit:
    ///
    /// - Takes the steps that disable no other step (eager steps).
    /// - Adds the messages that members can send without changing state.
    /// - Drops the messages that can have no further effect.
    ///
    /// `before` is the already simplified predecessor, so only the differences from it are
    /// examined.
    fn settle(&mut self, before: Option<&State>, mut state: State) -> State {
        let mut done = self.done(&state);
        let may_crash = state.faults.crashes > 0;
        let has_changed = |at: usize| match before {
            Some(before) => {
                (before.members[at], before.mails[at]) != (state.members[at], state.mails[at])
            }
            None => true,
        };
        let is_new = before.is_none_or(|before| self.done(before) != done);
        let mut open = [0, 1, 2].map(|at| is_new || has_changed(at));
        while let Some(at) = open.iter().position(|&is_open| is_open) {
            open[at] = false;
            let (mail, sent) =
                self.space.settle(state.members[at], state.mails[at], done, may_crash);
            state.mails[at] = mail;
            for to in (0..MEMBERS).filter(|&to| sent[to] != NO_MAIL) {
                let mail = self.space.mails.union(state.mails[to], sent[to]);
                if mail != state.mails[to] {
                    let (mail, _) = self.space.settle(state.members[to], mail, done, may_crash);
                    open[to] |= mail != state.mails[to];
                    state.mails[to] = mail;
                }
            }
            if self.verifies_reduction {
                self.space.confirm((state.members[at], state.mails), may_crash);
            }
            if let Some(step) = self.space.eager_step(state.members[at], state.mails[at], may_crash)
            {
                let mails = state.mails;
                state = self.moved(state, at, &step);
                let is_new = self.done(&state) != done;
                done = self.done(&state);
                for (to, open) in open.iter_mut().enumerate() {
                    *open |= to == at || is_new || state.mails[to] != mails[to];
                }
            }
        }
        state
    }

    /// Returns a bit set of the members that no longer need replies to their old requests. Such a
    /// member is in the highest term that the search allows, and is neither leader nor candidate.
    fn done(&self, state: &State) -> u64 {
        let is_done = |id: MemberId| {
            let facts = self.space.facts(id);
            let may_lead = matches!(facts.role, RoleKind::Leader | RoleKind::Candidate);
            facts.term == self.space.bounds.terms && !may_lead
        };
        let bits = state.members.iter().enumerate().map(|(at, &id)| u64::from(is_done(id)) << at);
        bits.sum()
    }

    fn number(&mut self, history: History) -> u32 {
        if let Some(&id) = self.history_ids.get(&history) {
            return id;
        }
        let id = u32::try_from(self.histories.len()).unwrap();
        self.histories.push(history.clone());
        self.history_ids.insert(history, id);
        id
    }

    /// Records a newly reached state, queues it, and checks its invariants. Does nothing if a known
    /// state already allows all of its behaviours.
    fn arrive(&mut self, state: State, before: u32) -> Result<(), Box<Violation>> {
        let same = self.renamed(state);
        let state = same[0];
        let key = (state.members, state.history);
        let head = self.heads.get(&key).copied();
        let mut known = head;
        while let Some(at) = known {
            let Found { state: other, next, .. } = &self.found[at as usize];
            if same.iter().any(|state| self.covers(other, state)) {
                return Ok(());
            }
            known = *next;
        }
        let next = self.drop_covered(head, &same);
        let at = u32::try_from(self.found.len()).expect("memory runs out before u32 does");
        self.found.push(Found { state, before, next, is_covered: false });
        self.heads.insert(key, at);
        self.counters.with_messages += 1;
        let rank = state.members.iter().map(|&id| progress(self.space.facts(id))).sum();
        self.queue.entry((Reverse(state.faults), rank)).or_default().push_back(at);
        if head.is_none() {
            self.counters.states += 1;
            let members = state.members.map(|id| self.space.facts(id));
            if let Err(what) = self.histories[state.history as usize].check(&members) {
                return Err(Box::new(Violation { what, path: self.path(at) }));
            }
        }
        Ok(())
    }

    /// Removes redundant states from the linked list at `head`, and returns the new head. A state
    /// is redundant if some state in `same` allows all of its behaviours.
    fn drop_covered(&mut self, head: Option<u32>, same: &[State]) -> Option<u32> {
        let at = head?;
        let next = self.drop_covered(self.found[at as usize].next, same);
        let found = &self.found[at as usize];
        let is_covered = same.iter().any(|state| self.covers(state, &found.state));
        let found = &mut self.found[at as usize];
        (found.next, found.is_covered) = (next, is_covered);
        self.counters.with_messages -= u64::from(is_covered);
        if is_covered { next } else { head }
    }

    /// Whether `one` subsumes `other`: it allows every behaviour that `other` does. Both must have
    /// the same members and the same history (past leaders and committed entries).
    fn covers(&self, one: &State, other: &State) -> bool {
        let mut mails = one.mails.iter().zip(other.mails);
        one.faults.crashes >= other.faults.crashes
            && one.faults.reconnects >= other.faults.reconnects
            && mails.all(|(&one, other)| self.space.mails.holds(one, other))
    }

    /// Formats a violation and the path to it.
    pub(crate) fn describe(&self, violation: &Violation) -> String {
        let states = violation.path.iter().map(|state| {
            let members = state.members.map(|id| format!("\n  {:?}", self.space.facts(id)));
            members.concat()
        });
        violation.what.clone() + &states.collect::<Vec<_>>().join("\nthen")
    }

    fn path(&self, mut at: u32) -> Vec<State> {
        let mut path = vec![self.found[at as usize].state];
        while at > 0 {
            at = self.found[at as usize].before;
            path.push(self.found[at as usize].state);
        }
        path.reverse();
        path
    }

    /// Symmetry reduction: states that differ only in node IDs are equivalent. Permutes the node
    /// IDs of `state`, and returns the results whose member states sort lowest. The search uses the
    /// first result as the representative.
    pub(crate) fn renamed(&mut self, state: State) -> Vec<State> {
        let mut smallest = vec![state];
        for permutation in 1..self.space.mails.permutations().len() {
            let names = self.space.mails.permutations()[permutation];
            let place = names.map(|id| usize::try_from(id.0 - 1).unwrap());
            let mut other = state;
            let first =
                place.iter().position(|&place| place == 0).expect("a permutation contains 0");
            if self.space.renamed(state.members[first], permutation) > smallest[0].members[0] {
                continue;
            }
            for (at, &place) in place.iter().enumerate() {
                other.members[place] = self.space.renamed(state.members[at], permutation);
            }
            if other.members > smallest[0].members {
                continue;
            }
            for (at, &place) in place.iter().enumerate() {
                let to = NodeId(at as u64 + 1);
                other.mails[place] = self.space.mails.renamed(to, state.mails[at], permutation);
            }
            if other.members < smallest[0].members {
                smallest.clear();
            }
            if !smallest.contains(&other) {
                smallest.push(other);
            }
        }
        smallest.sort_unstable();
        smallest
    }
}

/// Ranks how far a member has advanced, by its term, its vote and the lengths of its logs. The rank
/// rarely decreases, so a search in rank order rarely visits a state twice.
fn progress(facts: &Facts) -> u64 {
    let counts = [facts.log, facts.kept, facts.committed].map(|log| u64::from(log.count()));
    let far = [facts.term, u64::from(facts.vote.is_some()), facts.log.last()];
    far.into_iter().chain(counts).fold(0, |sum, next| sum << 6 | next)
}
