//! Checks that appends are linearizable, although clients retry them.
//!
//! Every append has two records, whose values name its call time. The checker compares the clients'
//! requests with the records that the cluster has created:
//!
//! - An append applies at most once, as a whole, and never if its client was told otherwise.
//! - An acknowledged append has its records under the returned positions.
//! - Positions rise with the revision, and both follow the real-time order of the appends.

use std::collections::{BTreeMap, BTreeSet};

/// What a client knows about one append.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Outcome {
    Unknown,
    Rejected,
    Acknowledged { return_ns: u64, revision: u64, positions: Vec<u64> },
}

/// The records that a cluster has created.
pub trait Records {
    /// Iterates over the revision and the position of every change to a record, in order.
    fn changes(&self) -> impl Iterator<Item = (u64, u64)>;

    /// Returns whether `revision` gave the record at `position` this value, or deleted it for
    /// `None`.
    fn has(&self, revision: u64, position: u64, value: Option<&str>) -> bool;
}

/// A log from which nothing is deleted: the revision and the value of each record, by position.
impl Records for BTreeMap<u64, (u64, String)> {
    fn changes(&self) -> impl Iterator<Item = (u64, u64)> {
        let changes = self.iter().map(|(position, (revision, _))| (*revision, *position));
        changes.collect::<BTreeSet<_>>().into_iter()
    }

    fn has(&self, revision: u64, position: u64, value: Option<&str>) -> bool {
        self.get(&position).is_some_and(|it| it.0 == revision && Some(it.1.as_str()) == value)
    }
}

/// The appends of all clients to one prefix.
#[derive(Debug, Default)]
pub struct AppendChecker {
    /// The outcomes, by call time.
    appends: BTreeMap<u64, Outcome>,
}

/// Returns the values of an append. A node stores one in its index, and one in its log.
fn values_of(call_ns: u64) -> [String; 2] {
    [format!("{call_ns}"), format!("{call_ns:100}")]
}

impl AppendChecker {
    /// Records the call of an append, and returns its values. `call_ns` must be unique.
    pub fn begin(&mut self, call_ns: u64) -> [String; 2] {
        assert_eq!(self.appends.insert(call_ns, Outcome::Unknown), None);
        values_of(call_ns)
    }

    /// Records that an append certainly did not take effect. Ignores any other request.
    pub fn reject(&mut self, call_ns: u64) {
        self.appends.entry(call_ns).and_modify(|outcome| *outcome = Outcome::Rejected);
    }

    /// Records that an append created records at `positions` in `revision`.
    pub fn acknowledge(
        &mut self,
        (call_ns, return_ns): (u64, u64),
        revision: u64,
        positions: Vec<u64>,
    ) {
        self.appends.insert(call_ns, Outcome::Acknowledged { return_ns, revision, positions });
    }

    /// Checks all appends against the records, and returns the number of acknowledged appends.
    pub fn check(&self, records: &impl Records) -> Result<usize, String> {
        // The call time and the first position of every append that has applied, by revision.
        let mut applied = self.acknowledged(records)?;
        let acknowledged = applied.len();
        let mut calls: BTreeSet<u64> = applied.values().map(|(call_ns, _)| *call_ns).collect();
        for (revision, position) in records.changes() {
            let own = applied.get(&revision).map(|(_, first)| *first..first + 2);
            if own.is_some_and(|own| own.contains(&position))
                || records.has(revision, position, None)
            {
                continue;
            }
            let call_ns = self.writer_of(records, revision, position, &applied)?;
            if !calls.insert(call_ns) {
                return Err(format!("append {call_ns} applied twice, once at position {position}"));
            }
            if self.appends[&call_ns] == Outcome::Rejected {
                return Err(format!("append {call_ns} was rejected, but has position {position}"));
            }
            if applied.insert(revision, (call_ns, position)).is_some() {
                return Err(format!("two appends share revision {revision}"));
            }
        }
        self.check_order(&applied).map(|()| acknowledged)
    }

    /// Checks that the acknowledged appends exist, and returns their call times and first
    /// positions, by revision.
    fn acknowledged(&self, records: &impl Records) -> Result<BTreeMap<u64, (u64, u64)>, String> {
        let mut applied = BTreeMap::new();
        for (&call_ns, outcome) in &self.appends {
            let Outcome::Acknowledged { revision, positions, .. } = outcome else { continue };
            match positions[..] {
                [first, second]
                    if second == first + 1 && has_both(records, *revision, first, call_ns) =>
                {
                    if applied.insert(*revision, (call_ns, first)).is_some() {
                        return Err(format!("two appends share revision {revision}"));
                    }
                }
                _ => return Err(format!("append {call_ns} does not exist as told: {outcome:?}")),
            }
        }
        Ok(applied)
    }

    /// Returns the call time of the append whose first record is at `position`.
    fn writer_of(
        &self,
        records: &impl Records,
        revision: u64,
        position: u64,
        applied: &BTreeMap<u64, (u64, u64)>,
    ) -> Result<u64, String> {
        // The search starts at the likeliest calls: those just before the next append returned.
        let next = applied.range(revision..).find_map(|(_, (call_ns, _))| self.return_ns(*call_ns));
        let end_ns = next.unwrap_or(u64::MAX);
        let calls = self.appends.range(..end_ns).rev().chain(self.appends.range(end_ns..));
        calls
            .map(|(call_ns, _)| *call_ns)
            .find(|call_ns| has_both(records, revision, position, *call_ns))
            .ok_or_else(|| format!("no whole append starts at position {position}"))
    }

    /// Checks that positions rise with the revision, and that no append precedes one that had
    /// returned before its call.
    fn check_order(&self, applied: &BTreeMap<u64, (u64, u64)>) -> Result<(), String> {
        let (mut last, mut latest_call_ns) = (0, 0);
        for &(call_ns, first) in applied.values() {
            if first <= last {
                return Err(format!("append {call_ns} got position {first} after position {last}"));
            }
            if self.return_ns(call_ns).is_some_and(|return_ns| return_ns < latest_call_ns) {
                return Err(format!(
                    "append {call_ns} returned before the call of append {latest_call_ns}, but \
                     follows it"
                ));
            }
            (last, latest_call_ns) = (first + 1, latest_call_ns.max(call_ns));
        }
        Ok(())
    }

    fn return_ns(&self, call_ns: u64) -> Option<u64> {
        match self.appends[&call_ns] {
            Outcome::Acknowledged { return_ns, .. } => Some(return_ns),
            Outcome::Unknown | Outcome::Rejected => None,
        }
    }
}

/// Returns whether `revision` created the records of the append `call_ns` from position `first` on.
fn has_both(records: &impl Records, revision: u64, first: u64, call_ns: u64) -> bool {
    let mut values = (first..).zip(values_of(call_ns));
    values.all(|(position, value)| records.has(revision, position, Some(&value)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a log, given as the revision, first position and call time of each append. Append 10
    /// was acknowledged at time 20, append 15 was rejected, and appends 16 and 30 got no response.
    fn check(log: &[(u64, u64, u64)]) -> Result<usize, String> {
        let mut checker = AppendChecker::default();
        for call_ns in [10, 15, 16, 30] {
            checker.begin(call_ns);
        }
        checker.acknowledge((10, 20), 5, vec![7, 8]);
        checker.reject(15);
        let records = log.iter().flat_map(|&(revision, first, call_ns)| {
            (first..).zip(values_of(call_ns).map(|value| (revision, value)))
        });
        checker.check(&records.collect::<BTreeMap<_, _>>())
    }

    #[test]
    fn append_without_a_response_may_apply_or_not() {
        assert_eq!(check(&[(5, 7, 10)]), Ok(1));
        assert_eq!(check(&[(4, 3, 16), (5, 7, 10), (6, 9, 30)]), Ok(1));
    }

    #[test]
    fn each_violation_is_detected() {
        let cases = [
            (&[][..], "does not exist"),
            (&[(5, 9, 10)], "does not exist"),
            (&[(4, 3, 10), (5, 7, 10)], "applied twice"),
            (&[(4, 3, 16), (5, 7, 10), (6, 9, 16)], "applied twice"),
            (&[(5, 7, 10), (6, 9, 15)], "was rejected"),
            (&[(5, 7, 10), (6, 9, 99)], "no whole append"),
            (&[(4, 6, 16), (5, 7, 10)], "no whole append"),
            (&[(5, 7, 10), (6, 3, 16)], "after position 8"),
            (&[(4, 3, 30), (5, 7, 10)], "returned before"),
        ];
        for (log, expected) in cases {
            assert!(check(log).is_err_and(|why| why.contains(expected)), "{log:?}");
        }
    }
}
