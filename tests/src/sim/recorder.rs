//! Records the requests and responses of all simulated clients as a history for the checkers.

use std::collections::BTreeMap;
use std::fmt;

use checker::history::{Op, Outcome, Record, Reply};
use checker::{Verdict, linearizable, lock};
use protocol::{key_number, numbered_key};

use super::append_checker::{AppendChecker, Records};
use super::ledger::Ledger;
use super::monotonic_checker::MonotonicChecker;
use super::profile::OpKind;
use super::watch_checker::WatchChecker;

/// Prefix of the appended records.
pub const RECORD_PREFIX: &str = "n/";

/// An in-flight request.
#[derive(Clone)]
pub struct PendingOp {
    /// The history record, without its outcome.
    pub record: Record,
    /// The operation type, for statistics.
    pub kind: OpKind,
}

impl fmt::Debug for PendingOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{} {:?} {:?}", self.record.seq, self.record.key, self.record.op)
    }
}

/// A possibly stale read, with the revision at which it was served.
#[derive(Clone, PartialEq, Eq, Debug)]
struct StaleRead {
    key: String,
    revision: u64,
    /// The modification revision and value that the read returned, if the key existed.
    written: Option<(u64, String)>,
}

/// The history of all clients in one run.
#[derive(Debug, Default)]
pub struct Recorder {
    records: Vec<Record>,
    stale: Vec<StaleRead>,
    last_ns: u64,
    ranges: u64,
    /// Checks the responses for values that must be monotonic: sequential keys and fencing tokens.
    pub monotonic: MonotonicChecker,
    /// Checks the appends to [`RECORD_PREFIX`].
    pub appends: AppendChecker,
    /// Checks the responses to the workload of the `state` profile.
    pub ledger: Ledger,
}

impl Recorder {
    /// Returns a strictly increasing timestamp on the history's clock.
    pub fn stamp(&mut self, now_us: u64) -> u64 {
        self.last_ns = (self.last_ns + 1).max(now_us * 1_000);
        self.last_ns
    }

    /// All records so far.
    pub fn records(&self) -> &[Record] {
        &self.records
    }

    /// Records the start of a request.
    pub fn begin(
        &mut self,
        client: u64,
        seq: u64,
        (key, op): (String, Op),
        kind: OpKind,
        now_us: u64,
    ) -> PendingOp {
        PendingOp { record: Record::called(client, seq, key, op, self.stamp(now_us)), kind }
    }

    /// Records that a request succeeded.
    pub fn ok(&mut self, pending: PendingOp, reply: Reply, revision: Option<u64>, now_us: u64) {
        let return_ns = self.stamp(now_us);
        let outcome = Outcome::Ok { return_ns, reply };
        self.records.push(Record { outcome, revision, ..pending.record });
    }

    /// Starts a history record for one more key of a multi-key request. `first` is the record of
    /// the request's first key.
    pub fn begin_part(&self, first: &PendingOp, client: u64, key: String, op: Op) -> PendingOp {
        PendingOp { record: Record { client, key, op, ..first.record.clone() }, kind: first.kind }
    }

    /// Records that a multi-key request succeeded, with one history record per key and a common
    /// revision.
    pub fn ok_together(&mut self, parts: Vec<(PendingOp, Reply)>, revision: u64, now_us: u64) {
        let return_ns = self.stamp(now_us);
        for (pending, reply) in parts {
            let outcome = Outcome::Ok { return_ns, reply };
            self.records.push(Record { outcome, revision: Some(revision), ..pending.record });
        }
    }

    /// Records that a request certainly did not take effect.
    pub fn fail(&mut self, pending: PendingOp, reason: &str, now_us: u64) {
        let outcome = Outcome::Fail { return_ns: Some(self.stamp(now_us)) };
        self.records.push(Record { outcome, error: Some(reason.to_owned()), ..pending.record });
    }

    /// Records that a request's outcome is unknown.
    pub fn unknown(&mut self, pending: PendingOp, reason: &str) {
        self.records.push(Record { error: Some(reason.to_owned()), ..pending.record });
    }

    /// Records a page of a range read as concurrent single-key reads. Each covered key gets its own
    /// synthetic client id.
    pub fn range(
        &mut self,
        client: u64,
        call_ns: u64,
        revision: u64,
        values: BTreeMap<String, Option<String>>,
        now_us: u64,
    ) {
        let return_ns = self.stamp(now_us);
        self.ranges += 1;
        for (at, (key, value)) in (1..).zip(values) {
            let called = Record::called(client * 100 + at, self.ranges, key, Op::Get, call_ns);
            let outcome = Outcome::Ok { return_ns, reply: Reply::Get { value } };
            self.records.push(Record { outcome, revision: Some(revision), ..called });
        }
    }

    /// Records a possibly stale read.
    pub fn stale(&mut self, key: String, revision: u64, written: Option<(u64, String)>) {
        self.stale.push(StaleRead { key, revision, written });
    }

    /// Number of successful operations.
    pub fn acknowledged(&self) -> usize {
        self.records.iter().filter(|record| record.reply().is_some()).count()
    }

    /// Runs all history checkers. With `final_reads`, every key must have been read at the end.
    pub fn check(&self, final_reads: bool) -> Result<(), String> {
        if !final_reads && self.acknowledged() == 0 {
            return Ok(());
        }
        let options = linearizable::Options { ops_min: 1, final_reads, steps_max: 5_000_000 };
        verdict("linearizable", linearizable::check(&self.records, &options))?;
        let is_grant = |record: &&Record| matches!(record.reply(), Some(Reply::Lock { .. }));
        if self.records.iter().any(|record| is_grant(&record)) {
            verdict("lock", lock::check(&self.records, 1))?;
        }
        self.monotonic.check()?;
        self.check_stale()
    }

    /// Checks that every acknowledged write appears among the applied changes with the right value,
    /// and that the appends explain all records.
    pub fn check_changes(&self, watch_checker: &WatchChecker) -> Result<(), String> {
        // Skip range deletes, whose responses do not report which keys existed.
        let is_reported =
            |record: &&Record| changes(record) && record.reply() != Some(&Reply::Cleared);
        for record in self.records.iter().filter(is_reported) {
            let Some(revision) = record.revision else { continue };
            if !watch_checker.has(&record.key, revision, value_of(&record.op)) {
                return Err(format!("no recorded change matches {record:?}"));
            }
        }
        self.appends.check(watch_checker).map(drop)
    }

    /// Checks that a stale read at revision R returns the last write to its key at or before R.
    fn check_stale(&self) -> Result<(), String> {
        let mut writes: BTreeMap<(&str, u64), &Record> = BTreeMap::new();
        for record in &self.records {
            if let (true, Some(revision)) = (changes(record), record.revision) {
                writes.insert((&record.key, revision), record);
            }
        }
        for read in &self.stale {
            let key = read.key.as_str();
            let written = read.written.as_ref().map(|(revision, value)| (*revision, value));
            let from = written.map_or(0, |(revision, _)| revision);
            let mut after = writes.range((key, from)..(key, read.revision + 1));
            let later = after.rfind(|((_, revision), _)| *revision > from);
            let is_contradicted = match (written, later) {
                (Some(_), Some(_)) => true,
                (Some((revision, value)), None) => writes
                    .get(&(key, revision))
                    .is_some_and(|record| value_of(&record.op) != Some(value)),
                // The read found no key, so the last acknowledged write must be a delete. The
                // exception is a key with a delete of unknown outcome, which may have taken effect.
                (None, Some((_, record))) => {
                    value_of(&record.op).is_some() && !self.has_unknown_delete(key)
                }
                (None, None) => false,
            };
            if is_contradicted {
                return Err(format!("stale read {read:?} contradicts {later:?}"));
            }
        }
        Ok(())
    }

    fn has_unknown_delete(&self, key: &str) -> bool {
        self.records.iter().any(|record| {
            record.key == key && record.op == Op::Del && record.outcome == Outcome::Unknown
        })
    }
}

impl Records for WatchChecker {
    fn changes(&self) -> impl Iterator<Item = (u64, u64)> {
        let position = |key| key_number(RECORD_PREFIX.as_bytes(), key);
        self.keys().filter_map(move |(revision, _, key)| Some((revision, position(key)?)))
    }

    fn has(&self, revision: u64, position: u64, value: Option<&str>) -> bool {
        let key = numbered_key(RECORD_PREFIX.as_bytes(), position);
        self.has_value(&key, revision, value.map(str::as_bytes))
    }
}

/// Whether the response reports that the key was changed.
fn changes(record: &Record) -> bool {
    match record.reply() {
        Some(Reply::Put | Reply::Cleared) => true,
        Some(Reply::Del { deleted }) => *deleted > 0,
        Some(Reply::Cas { swapped }) => *swapped,
        Some(Reply::Get { .. } | Reply::Lock { .. } | Reply::Unlock { .. } | Reply::Txn { .. })
        | None => false,
    }
}

fn value_of(op: &Op) -> Option<&String> {
    match op {
        Op::Put { value } | Op::Cas { value, .. } => Some(value),
        Op::Get | Op::Del | Op::Lock(_) | Op::Unlock { .. } | Op::Txn { .. } => None,
    }
}

fn verdict(name: &str, verdict: Verdict) -> Result<(), String> {
    match verdict {
        Verdict::Ok => Ok(()),
        Verdict::Illegal { key, explanation } => {
            Err(format!("the history is not {name}: {key:?}: {explanation}"))
        }
        Verdict::Unknown { reason } => Err(format!("the {name} check is inconclusive: {reason}")),
    }
}
