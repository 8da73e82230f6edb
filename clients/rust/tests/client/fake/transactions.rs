//! The transactions of a fake node: enough for elections, counters and optimistic transactions. Each
//! write has its own revision, and conditions must precede the writes.

use protocol::{Condition, ErrorCode, Lifetime, Operation, OperationResult, Response};

use super::{State, refusal};

impl State {
    pub(super) fn transaction(&mut self, operations: Vec<Operation>) -> Response {
        match self.apply_all(operations) {
            Some(results) => Response::Transaction { revision: self.revision, results },
            None => refusal(ErrorCode::ConditionFailed, "a requirement does not hold"),
        }
    }

    fn apply_all(&mut self, operations: Vec<Operation>) -> Option<Vec<OperationResult>> {
        operations.into_iter().map(|operation| self.apply(operation)).collect()
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the tests use no other operation")]
    fn apply(&mut self, operation: Operation) -> Option<OperationResult> {
        match operation {
            Operation::Require(condition) => self.holds(&condition).then_some(())?,
            Operation::If { conditions, then, otherwise } => {
                let held = conditions.iter().all(|condition| self.holds(condition));
                self.apply_all(if held { then } else { otherwise })?;
            }
            Operation::Put { key, value, life } => {
                self.put(key, value, if let Lifetime::Session(id) = life { id } else { 0 });
            }
            Operation::Delete(range) => drop(self.delete(|key| range.contains(key))),
            Operation::Add { key, amount } => {
                let text = self.keys.get(&key).map(|item| String::from_utf8_lossy(&item.value));
                let sum = text.map_or(0, |text| text.parse::<i64>().unwrap()) + amount;
                self.put(key, sum.to_string().into(), 0);
                return Some(OperationResult::Added(sum));
            }
            other => unreachable!("{other:?} is not implemented"),
        }
        Some(OperationResult::Done)
    }

    /// Evaluates a condition on a lock, or on the modification revision of one key.
    fn holds(&self, condition: &Condition) -> bool {
        if let Condition::Holds { lock, token } = condition {
            let holder = self.locks.get(lock).and_then(|lock| lock.holder);
            return holder.is_some_and(|holder| holder.token == *token);
        }
        let Condition::Number { start, relation, number, .. } = condition else {
            unreachable!("{condition:?} is not implemented");
        };
        relation.holds(&self.keys.get(start).map_or(0, |item| item.mod_revision), number)
    }
}
