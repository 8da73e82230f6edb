//! Searches for a linearization of one register: Wing and Gong's depth-first search, with Lowe's
//! cache of dead-end (linearized set, state) pairs.
//!
//! Four pruning rules keep the search nearly linear on real histories. A rule skips an order only
//! if another order that is tried works at least as well:
//! - An *observer* is an operation that never changes the state. An observer that may come next and
//!   matches the state is linearized immediately.
//! - The search does not leave a state that a remaining operation must observe, unless another
//!   remaining operation can restore it.
//! - An operation of unknown outcome is placed only directly before an operation that depends on
//!   it. It has no return, so it could otherwise be moved later or omitted.
//! - Operations that return first are tried first.

use std::collections::BTreeSet;

/// An interned register value. The numbers have no meaningful order.
pub(super) type Value = u32;

/// The value of an empty register.
pub(super) const ABSENT: Value = 0;

/// Time of return of an operation that never returned.
pub(super) const NEVER: u64 = u64::MAX;

/// What an operation observed in the register and wrote to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// The operation observed this value (or [`ABSENT`]) and changed nothing.
    Read(Value),
    /// A failed comparison: the operation observed some value other than this one, and changed
    /// nothing.
    ReadOther(Value),
    /// The operation set this value (or [`ABSENT`]) unconditionally.
    Write(Value),
    /// A successful compare-and-swap.
    Swap {
        /// The observed value.
        expect: Value,
        /// The written value.
        value: Value,
    },
    /// A delete that found a value in the register and removed it.
    Remove,
}

impl Action {
    /// The state after applying this action to `state`, or `None` if the action is impossible
    /// there.
    pub(super) fn step(self, state: Value) -> Option<Value> {
        match self {
            Action::Read(seen) => (state == seen).then_some(state),
            Action::ReadOther(other) => (state != other).then_some(state),
            Action::Write(value) => Some(value),
            Action::Swap { expect, value } => (state == expect).then_some(value),
            Action::Remove => (state != ABSENT).then_some(ABSENT),
        }
    }

    /// Whether this action never changes the state.
    fn is_observer(self) -> bool {
        match self {
            Action::Read(_) | Action::ReadOther(_) => true,
            Action::Swap { expect, value } => expect == value,
            Action::Write(_) | Action::Remove => false,
        }
    }

    /// Whether this action is possible in `state` and leaves it unchanged.
    fn leaves(self, state: Value) -> bool {
        self.is_observer() && self.step(state).is_some()
    }

    /// The specific value that this action must observe, if any.
    pub(super) fn observed_value(self) -> Option<Value> {
        match self {
            Action::Read(value) | Action::Swap { expect: value, .. } => Some(value),
            Action::ReadOther(_) | Action::Write(_) | Action::Remove => None,
        }
    }

    /// The value that this action writes, if any.
    pub(super) fn written_value(self) -> Option<Value> {
        match self {
            Action::Write(value) | Action::Swap { value, .. } => Some(value),
            Action::Remove => Some(ABSENT),
            Action::Read(_) | Action::ReadOther(_) => None,
        }
    }
}

/// One operation on the register.
#[derive(Debug, Clone, Copy)]
pub(super) struct Operation {
    /// Time of the call.
    pub(super) call: u64,
    /// Time of the return. [`NEVER`] if the outcome is unknown, in which case the operation may not
    /// have taken effect.
    pub(super) ret: u64,
    /// What the operation observed and wrote.
    pub(super) action: Action,
}

/// The result of the search for a linearization.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Found {
    /// A linearization exists.
    Order,
    /// No linearization exists.
    NoOrder,
    /// The search exhausted its step budget without a verdict.
    GaveUp,
}

/// Searches for a linearization of `operations` on an initially absent register. `values` is the
/// number of distinct values, including [`ABSENT`]. At most `steps_max` operations are placed,
/// counting those undone by backtracking.
pub(super) fn search(operations: &[Operation], values: usize, steps_max: u64) -> Found {
    let spans = spans(operations, values);
    if has_conflict(operations, &spans) {
        return Found::NoOrder;
    }
    Search::new(operations, spans).run(steps_max)
}

/// A call or a return in the doubly linked event list.
#[derive(Clone, Copy)]
struct Event {
    op: u32,
    is_call: bool,
    prev: u32,
    next: u32,
}

/// One level of the depth-first search. The level's untried choices are `Search::moves[next..]`.
struct Frame {
    /// The operation that the search appended to its candidate linearization to reach this level.
    /// `None` at the root.
    placed: Option<u32>,
    /// The register state before this search level added its operation to the candidate
    /// linearization. Restored on backtracking.
    state_before: Value,
    /// The value of `Search::prior` before this search level added its operation to the candidate
    /// linearization. Restored on backtracking.
    prior_before: Option<Value>,
    /// Index in `Search::moves` of this search level's first choice. A choice is an operation that
    /// may be linearized next.
    start: usize,
    /// Index in `Search::moves` of this search level's next untried choice. A choice is an
    /// operation that may be linearized next.
    next: usize,
}

/// The state of the depth-first search for a linearization. The search builds a *candidate order*
/// by appending ("placing") one operation at a time.
struct Search<'a> {
    operations: &'a [Operation],
    /// The calls and returns of the completed operations that the search has yet to linearize, as a
    /// linked list in time order. Index 0 is the head.
    events: Vec<Event>,
    /// Indexes in `events` of each completed operation's call and return.
    places: Vec<(u32, u32)>,
    /// The operations of unknown outcome, in order of their calls.
    unknown: Vec<u32>,
    unknown_placed: Vec<bool>,
    /// For each register value, the number of operations that must observe the value and are not
    /// linearized yet. `writers` likewise counts the operations that could write the value.
    observers: Vec<u32>,
    writers: Vec<u32>,
    /// For each register value, bounds on the time at which the value is written.
    spans: Vec<Span>,
    /// Number of completed operations that the search has yet to linearize.
    remaining: usize,
    /// Zobrist hash of the set of operations linearized so far. Two sets collide with probability
    /// 2^-128.
    placed_set: u128,
    state: Value,
    /// The register state before the last linearized operation. Set only if that operation has an
    /// unknown outcome.
    ///
    /// The search linearizes such an operation only when the next one needs it. The next operation
    /// must therefore be impossible in this earlier state.
    prior: Option<Value>,
    frames: Vec<Frame>,
    moves: Vec<u32>,
    /// The visited search states in which more than one operation could be linearized next. The
    /// search does not explore them again.
    seen: BTreeSet<(u128, Value, Option<Value>)>,
}

impl<'a> Search<'a> {
    fn new(operations: &'a [Operation], spans: Vec<Span>) -> Search<'a> {
        let known = |&op: &u32| operations[op as usize].ret != NEVER;
        let count = u32::try_from(operations.len()).expect("a history fits in memory");
        let (known, mut unknown): (Vec<u32>, Vec<u32>) = (0..count).partition(known);
        unknown.sort_by_key(|&op| operations[op as usize].call);
        let (events, places) = link(operations, &known);
        let mut search = Search {
            operations,
            events,
            places,
            unknown_placed: vec![false; unknown.len()],
            unknown,
            observers: vec![0; spans.len()],
            writers: vec![0; spans.len()],
            spans,
            remaining: known.len(),
            placed_set: 0,
            state: ABSENT,
            prior: None,
            frames: Vec::new(),
            moves: Vec::new(),
            seen: BTreeSet::new(),
        };
        for op in 0..count {
            search.count(op, 1);
        }
        search
    }

    fn run(mut self, steps_max: u64) -> Found {
        self.enter(None);
        for _ in 0..steps_max {
            if self.remaining == 0 {
                return Found::Order;
            }
            while !self.descend() {
                if !self.backtrack() {
                    return Found::NoOrder;
                }
            }
        }
        if self.remaining == 0 { Found::Order } else { Found::GaveUp }
    }

    /// Linearizes the next untried operation at the current search depth. Returns false if all have
    /// been tried.
    fn descend(&mut self) -> bool {
        let frame = self.frames.last_mut().expect("the root stays until the search ends");
        let Some(&op) = self.moves.get(frame.next) else {
            return false;
        };
        frame.next += 1;
        self.enter(Some(op));
        true
    }

    /// Undoes the current search level's operation and returns to the previous level. Returns false
    /// at the root.
    fn backtrack(&mut self) -> bool {
        let frame = self.frames.pop().expect("the root stays until the search ends");
        self.moves.truncate(frame.start);
        let Some(op) = frame.placed else { return false };
        self.unplace(op);
        self.state = frame.state_before;
        self.prior = frame.prior_before;
        true
    }

    /// Appends `op` to the candidate linearization, and lists the operations that may follow it.
    fn enter(&mut self, op: Option<u32>) {
        let frame = Frame {
            placed: op,
            state_before: self.state,
            prior_before: self.prior,
            start: self.moves.len(),
            next: self.moves.len(),
        };
        if let Some(op) = op {
            self.place(op);
        }
        self.frames.push(frame);
        self.list_moves();
    }

    fn operation(&self, op: u32) -> Operation {
        self.operations[op as usize]
    }

    fn place(&mut self, op: u32) {
        let Operation { action, ret, .. } = self.operation(op);
        let after = action.step(self.state).expect("only possible operations are listed");
        self.prior = (ret == NEVER).then_some(self.state);
        self.state = after;
        self.placed_set ^= mark(op);
        self.count(op, -1);
        if ret == NEVER {
            self.set_unknown(op, true);
        } else {
            let (call, ret) = self.places[op as usize];
            self.unlink(call);
            self.unlink(ret);
            self.remaining -= 1;
        }
    }

    fn unplace(&mut self, op: u32) {
        self.placed_set ^= mark(op);
        self.count(op, 1);
        if self.operation(op).ret == NEVER {
            self.set_unknown(op, false);
        } else {
            let (call, ret) = self.places[op as usize];
            self.relink(ret);
            self.relink(call);
            self.remaining += 1;
        }
    }

    /// Adds `by` to the number of remaining writers of the value that `op` writes. If `op` has
    /// returned, does the same for the number of remaining operations that observe the same value
    /// as `op`.
    fn count(&mut self, op: u32, by: i32) {
        let Operation { action, ret, .. } = self.operation(op);
        if let Some(value) = action.written_value() {
            let writers = &mut self.writers[value as usize];
            *writers = writers.strict_add_signed(by);
        }
        if let Some(value) = action.observed_value().filter(|_| ret != NEVER) {
            let observers = &mut self.observers[value as usize];
            *observers = observers.strict_add_signed(by);
        }
    }

    fn set_unknown(&mut self, op: u32, placed: bool) {
        let call = self.operation(op).call;
        let first = self.unknown.partition_point(|&other| self.operation(other).call < call);
        let offset = self.unknown[first..].iter().position(|&other| other == op);
        self.unknown_placed[first + offset.expect("the list holds every such operation")] = placed;
    }

    fn unlink(&mut self, event: u32) {
        let Event { prev, next, .. } = self.events[event as usize];
        self.events[prev as usize].next = next;
        self.events[next as usize].prev = prev;
    }

    fn relink(&mut self, event: u32) {
        let Event { prev, next, .. } = self.events[event as usize];
        self.events[prev as usize].next = event;
        self.events[next as usize].prev = event;
    }

    /// Lists the operations that may be linearized next, sorted in the order in which to try them.
    fn list_moves(&mut self) {
        let start = self.moves.len();
        let mut needed = NeededStates::default();
        let mut at = self.events[0].next;
        let mut deadline = NEVER;
        while at != 0 {
            let Event { op, is_call, next, .. } = self.events[at as usize];
            if !is_call {
                deadline = self.operation(op).ret;
                break;
            }
            let operation = self.operation(op);
            let action = operation.action;
            if action.step(self.state).is_none() {
                needed.note(action);
            } else if self.depends_on_prior(action) && self.may_leave(operation) && self.fits(op) {
                if action.is_observer() {
                    self.moves.truncate(start);
                    self.moves.push(op);
                    return;
                }
                self.moves.push(op);
            }
            at = next;
        }
        let (operations, spans) = (self.operations, &self.spans);
        self.moves[start..].sort_by_key(|&op| due(operations[op as usize], spans));
        if !needed.is_empty() {
            self.list_unknown(&mut needed, deadline);
        }
        self.drop_if_seen(start);
    }

    /// Adds operations of unknown outcome to the search's choices. An operation qualifies if it was
    /// called by `deadline` and writes a needed value. A value is needed if it enables a currently
    /// impossible operation or another operation of unknown outcome.
    fn list_unknown(&mut self, needed: &mut NeededStates, deadline: u64) {
        let called = self.unknown.partition_point(|&op| self.operation(op).call <= deadline);
        let open: Vec<u32> =
            (0..called).filter(|&at| !self.unknown_placed[at]).map(|at| self.unknown[at]).collect();
        for &op in &open {
            needed.values.extend(self.operation(op).action.observed_value());
        }
        for &op in &open {
            let operation = self.operation(op);
            let action = operation.action;
            let Some(after) = action.step(self.state).filter(|&after| after != self.state) else {
                continue;
            };
            if needed.has(after)
                && self.depends_on_prior(action)
                && self.may_leave(operation)
                && self.fits(op)
            {
                self.moves.push(op);
            }
        }
    }

    /// Pruning rule: an operation of unknown outcome may be followed only by an action that depends
    /// on it. Returns false if the last linearized operation has an unknown outcome and `action`
    /// was already possible before it.
    fn depends_on_prior(&self, action: Action) -> bool {
        self.prior.is_none_or(|prior| action.step(prior).is_none())
    }

    /// Pruning rule: returns false if the operation would overwrite a value that is still needed. A
    /// value is still needed if another operation must observe it and no remaining operation can
    /// write it again.
    fn may_leave(&self, Operation { action, ret, .. }: Operation) -> bool {
        if action.step(self.state) == Some(self.state) {
            return true;
        }
        let itself = u32::from(action.observed_value() == Some(self.state) && ret != NEVER);
        let state = self.state as usize;
        self.observers[state] <= itself || self.writers[state] > 0
    }

    /// Pruning rule: whether `op` can be linearized now without losing its value too early. A value
    /// with a single writer must stay in the register until its last reader is called. Every
    /// operation that returns before then must leave the value unchanged.
    fn fits(&self, op: u32) -> bool {
        let Some(value) = self.operation(op).action.written_value() else {
            return true;
        };
        let Some(until) = self.spans[value as usize].until() else {
            return true;
        };
        let mut at = self.events[0].next;
        while at != 0 {
            let Event { op: other, is_call, next, .. } = self.events[at as usize];
            let Operation { action, call, ret } = self.operation(other);
            if (if is_call { call } else { ret }) >= until {
                break;
            }
            if !is_call && other != op && !action.leaves(value) {
                return false;
            }
            at = next;
        }
        true
    }

    /// Prunes a search state that was already visited, by dropping its candidate operations in
    /// `moves[start..]`. A search state consists of the set of linearized operations, the
    /// register's value, and the `prior` field.
    fn drop_if_seen(&mut self, start: usize) {
        let choices = self.moves.len() - start;
        if choices > 1 && !self.seen.insert((self.placed_set, self.state, self.prior)) {
            self.moves.truncate(start);
        }
    }
}

/// Bounds on the time at which one register value is written.
#[derive(Clone, Copy)]
struct Span {
    /// Number of operations that may write the value.
    writers: u32,
    /// The earliest return of an operation that writes or observes the value.
    first_return: u64,
    /// The latest call of an operation that observes the value.
    last_call: Option<u64>,
}

impl Span {
    /// The time until which the value must stay in the register, which is the call of its last
    /// reader. `None` unless the value has a reader and exactly one writer.
    fn until(self) -> Option<u64> {
        self.last_call.filter(|_| self.writers == 1)
    }
}

fn spans(operations: &[Operation], values: usize) -> Vec<Span> {
    let never_set = Span { writers: 0, first_return: NEVER, last_call: None };
    let mut spans = vec![never_set; values];
    // The initial state counts as a write of `ABSENT`.
    spans[ABSENT as usize] = Span { writers: 1, first_return: 0, ..never_set };
    for Operation { call, ret, action } in operations {
        if let Some(value) = action.written_value() {
            let span = &mut spans[value as usize];
            span.writers += 1;
            span.first_return = span.first_return.min(*ret);
        }
        if let Some(value) = action.observed_value().filter(|_| *ret != NEVER) {
            let span = &mut spans[value as usize];
            span.first_return = span.first_return.min(*ret);
            span.last_call = span.last_call.max(Some(*call));
        }
    }
    spans
}

/// Detects two violations without searching:
///
/// - A value is observed but never written.
/// - A value with a single writer is observed after another operation must have overwritten it.
///   That operation was called after the value was known to be in the register, and returned before
///   the last read of the value was called.
///
/// The search would also find these violations, but only after trying every order of the earlier
/// operations.
fn has_conflict(operations: &[Operation], spans: &[Span]) -> bool {
    let mut known: Vec<&Operation> = operations.iter().filter(|op| op.ret != NEVER).collect();
    known.sort_by_key(|operation| operation.call);
    spans.iter().zip(0..).any(|(span, value)| match span.until() {
        None => span.writers == 0 && span.last_call.is_some(),
        Some(until) => {
            let after = known.partition_point(|operation| operation.call <= span.first_return);
            let within = known[after..].iter().take_while(|operation| operation.call < until);
            within.into_iter().any(|other| other.ret < until && !other.action.leaves(value))
        }
    })
}

/// Returns a cheap upper bound on the time at which `operation` takes effect. The search tries
/// operations with earlier bounds first.
fn due(operation: Operation, spans: &[Span]) -> u64 {
    let span = operation.action.written_value().map(|value| spans[value as usize]);
    let sees = span.filter(|span| span.writers == 1).map_or(NEVER, |span| span.first_return);
    operation.ret.min(sees)
}

/// The register values that would enable a currently impossible operation. The search considers
/// operations of unknown outcome only if there are such values. Otherwise the completed operations
/// can proceed without them.
#[derive(Default)]
struct NeededStates {
    values: Vec<Value>,
    any_other: bool,
}

impl NeededStates {
    /// Records the state needed by the currently impossible `action`.
    fn note(&mut self, action: Action) {
        match action.observed_value() {
            Some(value) => self.values.push(value),
            None => self.any_other = true,
        }
    }

    fn is_empty(&self) -> bool {
        self.values.is_empty() && !self.any_other
    }

    fn has(&self, value: Value) -> bool {
        self.any_other || self.values.contains(&value)
    }
}

/// Builds the linked list of calls and returns of the completed operations in `known`. A call sorts
/// before a return with the same time, so the two operations count as concurrent.
fn link(operations: &[Operation], known: &[u32]) -> (Vec<Event>, Vec<(u32, u32)>) {
    let mut order: Vec<(u64, bool, u32)> = Vec::with_capacity(known.len() * 2);
    for &op in known {
        let Operation { call, ret, .. } = operations[op as usize];
        assert!(call <= ret);
        order.push((call, false, op));
        order.push((ret, true, op));
    }
    order.sort_unstable();
    let count = u32::try_from(order.len() + 1).expect("a history fits in memory");
    let mut places = vec![(0, 0); operations.len()];
    let mut events = vec![Event { op: 0, is_call: false, prev: count - 1, next: 1 % count }];
    for ((_, is_return, op), at) in order.into_iter().zip(1..) {
        events.push(Event { op, is_call: !is_return, prev: at - 1, next: (at + 1) % count });
        let place = &mut places[op as usize];
        *(if is_return { &mut place.1 } else { &mut place.0 }) = at;
    }
    (events, places)
}

/// A 128-bit hash of the operation index `op`.
fn mark(op: u32) -> u128 {
    let low = mix(u64::from(op) * 2 + 1);
    let high = mix(u64::from(op) * 2 + 2);
    u128::from(high) << 64 | u128::from(low)
}

/// The `SplitMix64` finalizer: every bit of `seed` affects the whole result.
fn mix(seed: u64) -> u64 {
    let mut x = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}
