//! Checks that the single-key operations of a history are strictly serializable.
//!
//! First, the order of the revisions in the responses is checked against real time across all keys
//! (module `revision`). Then each key is checked as an initially absent register. If every response
//! has a revision, the revision order is the only candidate, and only operations of unknown outcome
//! need to be placed in it. Otherwise the checker searches for an order (module `wgl`).
//!
//! Failed operations are dropped (so reading the value of a failed write is illegal), as are reads
//! without a response. A write of unknown outcome may take effect at any time after its call, or
//! never. [`super::lock`] checks `lock` and `unlock`.

use std::collections::BTreeMap;
use std::fmt::Write;

use super::Verdict;
use super::revision::{self, Claim, Position};
use super::wgl::{self, ABSENT, Action, Found, NEVER, Operation, Value};
use crate::history::{Op, Outcome, Record, Reply};

/// Limits the context in the description of a violation. It lists this many preceding operations,
/// and at most as many concurrent ones.
const WINDOW_OPERATIONS: usize = 16;

/// Minimum requirements for a conclusive check, and the search budget.
#[derive(Debug, Clone)]
pub struct Options {
    /// Minimum number of successful operations for a conclusive verdict. A value of 0 counts as 1.
    pub ops_min: usize,
    /// Whether every written key must be read after its last acknowledged write. Without such a
    /// read, losing the last write goes undetected (pitfall P55).
    pub final_reads: bool,
    /// The budget of the linearization search for one key. Placing one operation in a candidate
    /// order costs one step.
    pub steps_max: u64,
}

impl Default for Options {
    fn default() -> Options {
        Options { ops_min: 1, final_reads: true, steps_max: 10_000_000 }
    }
}

/// Checks `history`, which must begin on an empty store.
pub fn check(history: &[Record], options: &Options) -> Verdict {
    let ops_ok = history.iter().filter(|record| is_register(record) && record.reply().is_some());
    let (ops_ok, ops_min) = (ops_ok.count(), options.ops_min.max(1));
    if ops_ok < ops_min {
        let reason = format!("{ops_ok} operations succeeded, but at least {ops_min} are required");
        return Verdict::Unknown { reason };
    }
    if history.iter().any(|record| matches!(record.op, Op::Txn { .. })) {
        let reason =
            "the history has multi-key operations, which this checker does not support".to_owned();
        return Verdict::Unknown { reason };
    }
    let keys = by_key(history);
    check_claims(&keys).unwrap_or_else(|| check_keys(&keys, options))
}

/// One operation on one key, prepared for checking.
#[derive(Clone, Copy)]
struct Step<'a> {
    record: &'a Record,
    operation: Operation,
    /// The operation's position in the order given by response revisions. `None` if there is no
    /// response or it has no revision.
    position: Option<Position>,
}

/// The history of one key: the operations that may have changed or observed the key, and the number
/// of distinct values that they use.
struct Register<'a> {
    key: &'a str,
    steps: Vec<Step<'a>>,
    values: usize,
}

fn is_register(record: &Record) -> bool {
    matches!(record.op, Op::Put { .. } | Op::Get | Op::Del | Op::Cas { .. })
}

fn by_key(history: &[Record]) -> Vec<Register<'_>> {
    let mut keys: BTreeMap<&str, Vec<&Record>> = BTreeMap::new();
    for record in history.iter().filter(|record| is_register(record)) {
        keys.entry(&record.key).or_default().push(record);
    }
    keys.into_iter().map(|(key, records)| register(key, &records)).collect()
}

fn register<'a>(key: &'a str, records: &[&'a Record]) -> Register<'a> {
    let mut interner = Interner::default();
    let steps = records.iter().filter_map(|record| step(record, &mut interner)).collect();
    Register { key, steps, values: interner.0.len() + 1 }
}

fn step<'a>(record: &'a Record, interner: &mut Interner<'a>) -> Option<Step<'a>> {
    let (action, ret) = match &record.outcome {
        Outcome::Ok { return_ns, reply } => {
            (completed_action(&record.op, reply, interner), *return_ns)
        }
        Outcome::Unknown => (possible_action(&record.op, interner)?, NEVER),
        Outcome::Fail { .. } => return None,
    };
    let position = record.revision.filter(|_| ret != NEVER);
    Some(Step {
        record,
        operation: Operation { call: record.call_ns, ret, action },
        position: position.map(|revision| Position::new(revision, action)),
    })
}

/// The register action of a successful operation.
///
/// Requires: `reply` matches `op`, which holds for every history parsed from a file.
fn completed_action<'a>(op: &'a Op, reply: &'a Reply, interner: &mut Interner<'a>) -> Action {
    match (op, reply) {
        (Op::Put { value }, Reply::Put) => Action::Write(interner.of(Some(value))),
        (Op::Get, Reply::Get { value }) => Action::Read(interner.of(value.as_deref())),
        (Op::Del, Reply::Del { deleted: 0 }) => Action::Read(ABSENT),
        (Op::Del, Reply::Del { .. }) => Action::Remove,
        (Op::Del, Reply::Cleared) => Action::Write(ABSENT),
        (Op::Cas { expect, value }, Reply::Cas { swapped: true }) => {
            Action::Swap { expect: interner.of(expect.as_deref()), value: interner.of(Some(value)) }
        }
        (Op::Cas { expect, .. }, Reply::Cas { swapped: false }) => {
            Action::ReadOther(interner.of(expect.as_deref()))
        }
        (op, reply) => panic!("{reply:?} is not a response to {op:?}"),
    }
}

/// The action that an operation of unknown outcome may have performed. `None` if it cannot change
/// the register.
fn possible_action<'a>(op: &'a Op, interner: &mut Interner<'a>) -> Option<Action> {
    match op {
        Op::Put { value } => Some(Action::Write(interner.of(Some(value)))),
        Op::Del => Some(Action::Write(ABSENT)),
        Op::Cas { expect, value } => Some(Action::Swap {
            expect: interner.of(expect.as_deref()),
            value: interner.of(Some(value)),
        }),
        Op::Get | Op::Lock(_) | Op::Unlock { .. } | Op::Txn { .. } => None,
    }
}

/// Interns values as integers, in order of first use.
#[derive(Default)]
struct Interner<'a>(BTreeMap<&'a str, Value>);

impl<'a> Interner<'a> {
    fn of(&mut self, value: Option<&'a str>) -> Value {
        let Some(value) = value else { return ABSENT };
        let next = Value::try_from(self.0.len() + 1).expect("a history fits in memory");
        *self.0.entry(value).or_insert(next)
    }
}

/// Checks that the revisions in the responses are ordered consistently with real time. Returns the
/// violation, or `None` if there is none.
fn check_claims(keys: &[Register<'_>]) -> Option<Verdict> {
    let steps = keys.iter().flat_map(|register| &register.steps);
    let claims: Vec<Claim<'_>> = steps.filter_map(claim).collect();
    let found = revision::check(&claims)?;
    let mut explanation = format!("{}:", found.reason);
    list(&mut explanation, [found.first, found.second]);
    Some(Verdict::Illegal { key: found.second.key.clone(), explanation })
}

fn claim<'a>(step: &Step<'a>) -> Option<Claim<'a>> {
    let Operation { call, ret, .. } = step.operation;
    step.position.map(|position| Claim { record: step.record, position, call, ret })
}

/// Checks each key for linearizability. A violation on one key takes precedence over an
/// inconclusive check of another.
fn check_keys(keys: &[Register<'_>], options: &Options) -> Verdict {
    let mut inconclusive = None;
    for register in keys {
        match check_key(register, options) {
            Verdict::Ok => {}
            illegal @ Verdict::Illegal { .. } => return illegal,
            unknown @ Verdict::Unknown { .. } => inconclusive = inconclusive.or(Some(unknown)),
        }
    }
    inconclusive.unwrap_or(Verdict::Ok)
}

fn check_key(register: &Register<'_>, options: &Options) -> Verdict {
    let key = register.key;
    if let Some((first, second)) = disagreement(&register.steps) {
        let mut explanation = "two responses at the same revision disagree:".to_owned();
        list(&mut explanation, [first, second]);
        return Verdict::Illegal { key: key.to_owned(), explanation };
    }
    match search(&register.steps, register.values, options) {
        Found::NoOrder => {
            Verdict::Illegal { key: key.to_owned(), explanation: explain(register, options) }
        }
        Found::GaveUp => Verdict::Unknown {
            reason: format!("key {key:?}: no verdict within {} steps", options.steps_max),
        },
        Found::Order if options.final_reads && !has_final_read(&register.steps) => {
            Verdict::Unknown { reason: format!("key {key:?} is not read after its last write") }
        }
        Found::Order => Verdict::Ok,
    }
}

fn search(steps: &[Step<'_>], values: usize, options: &Options) -> Found {
    let operations = in_revision_order(steps)
        .unwrap_or_else(|| steps.iter().map(|step| step.operation).collect());
    wgl::search(&operations, values, options.steps_max)
}

/// Finds two contradictory responses with the same revision. Every change has its own revision, so
/// a key has one value per revision. Failed comparisons do not reveal the value, so they are not
/// checked against each other.
fn disagreement<'a>(steps: &[Step<'a>]) -> Option<(&'a Record, &'a Record)> {
    let mut claimed: Vec<(Position, Step<'a>)> =
        steps.iter().filter_map(|step| step.position.map(|position| (position, *step))).collect();
    claimed.sort_by_key(|(position, step)| order(*position, &step.operation));
    let mut pinned: Option<(u64, Value, &Record)> = None;
    for (Position { revision, .. }, Step { record, operation, .. }) in claimed {
        let pin = pinned.filter(|(at, ..)| *at == revision);
        let (Action::Read(_) | Action::ReadOther(_)) = operation.action else {
            pinned = operation.action.written_value().map(|value| (revision, value, record));
            continue;
        };
        match pin {
            Some((_, value, first)) if operation.action.step(value).is_none() => {
                return Some((first, record));
            }
            Some(_) => {}
            None => {
                let seen = operation.action.observed_value();
                pinned = seen.map(|value| (revision, value, record));
            }
        }
    }
    None
}

/// Sort key: revision order first. Among the reads of one revision, those that observed a specific
/// value precede failed comparisons.
fn order(position: Position, operation: &Operation) -> (Position, bool, u64) {
    (position, matches!(operation.action, Action::ReadOther(_)), operation.call)
}

/// Rewrites the operations' times so that completed operations run one after another in revision
/// order. The search then only has to place the operations of unknown outcome. Returns `None` if a
/// response has no revision.
///
/// The `i`th completed operation spans `4 i + 1 ..= 4 i + 2`. An operation of unknown outcome
/// starts at `4 i + 3`, where `i` is the highest index among the operations that returned before
/// its call, or at 0 if none had returned.
fn in_revision_order(steps: &[Step<'_>]) -> Option<Vec<Operation>> {
    let (unknown, known): (Vec<&Step<'_>>, Vec<&Step<'_>>) =
        steps.iter().partition(|step| step.operation.ret == NEVER);
    let mut ordered = Vec::with_capacity(known.len());
    for step in known {
        ordered.push((step.position?, step.operation));
    }
    ordered.sort_by_key(|(position, operation)| order(*position, operation));
    let latest = latest_by_return(&ordered);
    let answered = ordered.iter().zip(0u64..).map(|((_, operation), at)| Operation {
        call: 4 * at + 1,
        ret: 4 * at + 2,
        action: operation.action,
    });
    let pending = unknown.iter().map(|Step { operation, .. }| {
        let returned = latest.partition_point(|&(ret, _)| ret < operation.call);
        let call = if returned == 0 { 0 } else { 4 * latest[returned - 1].1 + 3 };
        Operation { call, ..*operation }
    });
    Some(answered.chain(pending).collect())
}

/// Returns pairs `(time, index)`, one per operation, sorted by return time. `index` is the highest
/// position in `ordered` among the operations that have returned by `time`.
fn latest_by_return(ordered: &[(Position, Operation)]) -> Vec<(u64, u64)> {
    let mut latest: Vec<(u64, u64)> =
        ordered.iter().zip(0u64..).map(|((_, operation), at)| (operation.ret, at)).collect();
    latest.sort_unstable();
    let mut highest = 0;
    for (_, at) in &mut latest {
        highest = highest.max(*at);
        *at = highest;
    }
    latest
}

/// Whether some read was called after the key's last acknowledged write had returned. True if no
/// write was acknowledged.
fn has_final_read(steps: &[Step<'_>]) -> bool {
    let mut last_write = None;
    let mut last_read = None;
    for Step { record, operation, .. } in steps {
        match operation.action {
            Action::Read(_) if record.op == Op::Get => {
                last_read = last_read.max(Some(operation.call));
            }
            Action::Read(_) | Action::ReadOther(_) => {}
            Action::Write(_) | Action::Swap { .. } | Action::Remove => {
                let ret = Some(operation.ret).filter(|&ret| ret != NEVER);
                last_write = last_write.max(ret);
            }
        }
    }
    last_write.is_none_or(|write| last_read.is_some_and(|read| write <= read))
}

/// Describes the first operation that cannot be linearized, and the operations before it. Bisection
/// finds the shortest illegal prefix, since every prefix of a legal history is legal.
fn explain(register: &Register<'_>, options: &Options) -> String {
    let mut returns: Vec<&Step<'_>> =
        register.steps.iter().filter(|step| step.operation.ret != NEVER).collect();
    returns.sort_by_key(|step| return_order(step));
    let last = returns.len() - 1; // An illegal history has at least one response.
    let legal = (0..last).collect::<Vec<_>>().partition_point(|&at| {
        let prefix = prefix(&register.steps, returns[at]);
        search(&prefix, register.values, options) != Found::NoOrder
    });
    let culprit = returns[legal];
    let window = window(register, culprit, &returns[..legal]);
    let mut explanation = format!(
        "no linearization exists for the first {} of {} responses; the last of these is\n  \
         {}\npreceded by these responses, in order of return, and then by operations without a \
         response:",
        legal + 1,
        returns.len(),
        describe(culprit.record),
    );
    list(&mut explanation, window);
    explanation
}

/// The history at the time `last` returned. Operations still in flight get an unknown outcome.
fn prefix<'a>(steps: &[Step<'a>], last: &Step<'_>) -> Vec<Step<'a>> {
    let end = return_order(last);
    let called = steps.iter().filter(|step| step.operation.call <= last.operation.ret);
    called
        .filter_map(|step| if return_order(step) <= end { Some(*step) } else { undecided(step) })
        .collect()
}

/// Sort key: by return time, with deterministic tie-breaking.
fn return_order(step: &Step<'_>) -> (u64, u64, u64) {
    (step.operation.ret, step.record.client, step.record.seq)
}

/// `step` as it was before its response arrived. `None` if it cannot change the register.
fn undecided<'a>(step: &Step<'a>) -> Option<Step<'a>> {
    let action = match step.operation.action {
        Action::Read(_) | Action::ReadOther(_) => return None,
        Action::Remove => Action::Write(ABSENT),
        action @ (Action::Write(_) | Action::Swap { .. }) => action,
    };
    let operation = Operation { ret: NEVER, action, ..step.operation };
    Some(Step { operation, position: None, ..*step })
}

/// Selects the operations that help explain why `culprit` cannot be linearized. These are the last
/// operations in `before`, the writes of the value that `culprit` observed, and concurrent writes.
fn window<'a>(
    register: &Register<'a>,
    culprit: &Step<'a>,
    before: &[&Step<'a>],
) -> Vec<&'a Record> {
    let (earlier, latest) = before.split_at(before.len().saturating_sub(WINDOW_OPERATIONS));
    let writers =
        earlier.iter().filter(|step| wrote_observed_value(step, culprit)).map(|step| step.record);
    let latest = latest.iter().map(|step| step.record);
    let Operation { call, ret, .. } = culprit.operation;
    let in_flight = register.steps.iter().filter(|step| {
        let operation = step.operation;
        operation.call <= ret && operation.ret > ret && undecided(step).is_some()
    });
    let mut in_flight: Vec<&Step<'_>> = in_flight.collect();
    in_flight.sort_by_key(|step| {
        (!wrote_observed_value(step, culprit), call.abs_diff(step.operation.call))
    });
    in_flight.truncate(WINDOW_OPERATIONS);
    writers.chain(latest).chain(in_flight.into_iter().map(|step| step.record)).collect()
}

/// Whether `step` wrote the value that `culprit` observed.
fn wrote_observed_value(step: &Step<'_>, culprit: &Step<'_>) -> bool {
    let (Action::Read(seen) | Action::Swap { expect: seen, .. }) = culprit.operation.action else {
        return false;
    };
    match step.operation.action {
        Action::Write(value) | Action::Swap { value, .. } => value == seen && value != ABSENT,
        Action::Read(_) | Action::ReadOther(_) | Action::Remove => false,
    }
}

/// Appends one indented line for each of `records`.
fn list<'a>(text: &mut String, records: impl IntoIterator<Item = &'a Record>) {
    for record in records {
        write!(text, "\n  {}", describe(record)).expect("writing to a string cannot fail");
    }
}

/// Formats a record as its line in the history file, so that it can be searched for there.
fn describe(record: &Record) -> String {
    serde_json::to_string(record).expect("a record can be serialized")
}
