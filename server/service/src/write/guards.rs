//! Decides the less-than and greater-than comparisons of large values before their transaction is
//! proposed. Otherwise every replica would load those values while all later entries wait.
//!
//! The node that received the transaction loads the values, a few at a time. The command carries a
//! *guard* instead of each loaded value: a requirement that the key's revision is unchanged. A key
//! and a revision determine a value, so the node's state need not be current. A failed guard aborts
//! the transaction without effect, and the node tries again:
//!
//! | Failed attempts | Changed keys | Other keys |
//! | --- | --- | --- |
//! | 1 | Loaded again | Guarded |
//! | 2 | Compared by the state machine | Guarded |
//! | 3 | Compared by the state machine | Compared by the state machine |

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::{ReadError, ValueRequest};
use state::State;

use crate::api::kv::{Condition, Keys, KvOp, Operand};

/// The state machine may load this many bytes for a transaction, which takes about a millisecond.
const UNGUARDED_BYTES_MAX: usize = 256 << 10;
/// One fetch ends with the value that takes it to this size.
const FETCH_BYTES: usize = 1 << 20;

/// The values that one transaction compares by order.
#[derive(Debug, Default)]
pub(crate) struct Guards {
    keys: BTreeMap<Bytes, Compared>,
    failures: u32,
}

#[derive(Debug, Default)]
struct Compared {
    /// One more than the length of the longest operand. A value that is cut to this length compares
    /// to each operand as the whole value does.
    prefix_bytes: usize,
    stage: Stage,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Unloaded,
    Fetching {
        revision: u64,
    },
    Loaded {
        revision: u64,
        prefix: Bytes,
    },
}

impl Guards {
    /// Collects the comparisons of `op`, in all branches.
    pub(super) fn of(op: &KvOp) -> Guards {
        let mut guards = Guards::default();
        guards.collect(op);
        guards
    }

    /// Returns the values to fetch next, or none if the transaction is ready to be proposed.
    pub(crate) fn start_fetch(&mut self, state: &State) -> Vec<ValueRequest> {
        let unloaded = self.keys.iter_mut().filter(|(_, it)| matches!(it.stage, Stage::Unloaded));
        let stored = unloaded.filter_map(|(key, compared)| {
            let item = state.get(key)?;
            Some((item.value_request(key)?, item.mod_revision, compared))
        });
        let stored: Vec<_> = stored.collect();
        let total: usize = stored.iter().map(|(request, ..)| request.value_bytes as usize).sum();
        if total <= UNGUARDED_BYTES_MAX || state.is_quarantined() {
            return Vec::new();
        }
        let (mut wanted, mut bytes) = (Vec::new(), 0);
        for (request, revision, compared) in stored {
            if bytes >= FETCH_BYTES {
                break;
            }
            bytes += request.value_bytes as usize;
            compared.stage = Stage::Fetching { revision };
            wanted.push(request);
        }
        wanted
    }

    /// Takes the results of the last [fetch](Guards::start_fetch). The comparisons of an unreadable
    /// value are left to the state machine.
    pub(crate) fn finish_fetch(&mut self, values: Vec<Result<Bytes, ReadError>>) {
        let mut values = values.into_iter();
        self.keys.retain(|_, compared| {
            let Stage::Fetching { revision } = compared.stage else { return true };
            let Some(Ok(value)) = values.next() else { return false };
            let prefix = Bytes::copy_from_slice(&value[..value.len().min(compared.prefix_bytes)]);
            compared.stage = Stage::Loaded { revision, prefix };
            true
        });
    }

    /// Prepares the next attempt after a guard has failed in `state` or an earlier state.
    pub(crate) fn retry(&mut self, state: &State) {
        self.failures += 1;
        let failures = self.failures;
        self.keys.retain(|key, compared| {
            let Stage::Loaded { revision, .. } = compared.stage else { return failures == 1 };
            if state.get(key).is_some_and(|item| item.mod_revision == revision) {
                return failures <= 2;
            }
            compared.stage = Stage::Unloaded;
            failures == 1
        });
    }

    /// Leaves all comparisons to the state machine.
    pub(crate) fn clear(&mut self) {
        self.keys.clear();
    }

    /// Returns whether the command has no guard.
    pub(crate) fn is_empty(&self) -> bool {
        self.revisions().next().is_none()
    }

    /// Iterates over the guarded keys, each with the revision that it must still have.
    pub(super) fn revisions(&self) -> impl Iterator<Item = (&Bytes, u64)> {
        self.keys.iter().filter_map(|(key, compared)| {
            let Stage::Loaded { revision, .. } = compared.stage else { return None };
            Some((key, revision))
        })
    }

    /// Returns whether `condition` holds, if the guards decide it.
    pub(super) fn verdict(&self, condition: &Condition) -> Option<bool> {
        let (key, _) = ordered(condition)?;
        let Stage::Loaded { prefix, .. } = &self.keys.get(key)?.stage else { return None };
        Some(condition.comparison().test_value(prefix))
    }

    fn collect(&mut self, op: &KvOp) {
        let KvOp::Transaction(transaction) = op else { return };
        for (key, operand) in transaction.conditions.iter().filter_map(ordered) {
            let compared = self.keys.entry(key.clone()).or_default();
            compared.prefix_bytes = compared.prefix_bytes.max(operand.len() + 1);
        }
        op.nested().for_each(|op| self.collect(op));
    }
}

/// Returns the key and the operand of a condition that compares one value by order.
fn ordered(condition: &Condition) -> Option<(&Bytes, &Bytes)> {
    let Condition { keys: Keys::One(key), relation, operand: Operand::Value(operand) } = condition
    else {
        return None;
    };
    relation.is_order().then_some((key, operand))
}

#[cfg(test)]
mod tests {
    use protocol::Relation;

    use super::*;
    use crate::testing::{apply, entry_of};

    const VALUE_BYTES: usize = 600 << 10;

    fn greater(key: &'static str, operand: &[u8]) -> Condition {
        let operand = Operand::Value(Bytes::copy_from_slice(operand));
        Condition { keys: Keys::One(key.into()), relation: Relation::Greater, operand }
    }

    fn store(state: &mut State, keys: &[&str]) {
        apply(state, &entry_of(0, keys.iter().map(|key| (*key, vec![7_u8; VALUE_BYTES]))));
    }

    /// Completes all fetches, and returns the number of values in each.
    fn load(guards: &mut Guards, state: &State) -> Vec<usize> {
        let fetches = std::iter::from_fn(|| {
            let count = guards.start_fetch(state).len();
            guards.finish_fetch(vec![Ok(Bytes::from(vec![7_u8; VALUE_BYTES])); count]);
            (count > 0).then_some(count)
        });
        fetches.collect()
    }

    #[test]
    fn each_value_is_loaded_once_and_decides_all_of_its_comparisons() {
        let mut state = State::new();
        store(&mut state, &["a", "b", "c"]);
        let outer = vec![greater("a", &[7]), greater("b", &[8]), greater("absent", &[])];
        let inner = vec![greater("a", &[7, 7, 7]), greater("a", &[7, 8]), greater("c", &[])];
        let nested = KvOp::transaction(inner.clone(), Vec::new(), Vec::new());
        let mut guards = Guards::of(&KvOp::transaction(outer.clone(), Vec::new(), vec![nested]));
        assert_eq!(load(&mut guards, &state), [2, 1]);
        let verdicts: Vec<_> = outer.iter().chain(&inner).map(|it| guards.verdict(it)).collect();
        assert_eq!(verdicts, [Some(true), Some(false), None, Some(true), Some(false), Some(true)]);
    }

    #[test]
    fn guards_are_given_up_in_stages() {
        let mut state = State::new();
        store(&mut state, &["a", "b"]);
        let conditions = vec![greater("a", &[]), greater("b", &[])];
        let mut guards = Guards::of(&KvOp::transaction(conditions, Vec::new(), Vec::new()));
        for (fetches, guarded) in [(vec![2], 2), (vec![1], 2), (vec![], 1), (vec![], 0)] {
            assert_eq!(load(&mut guards, &state), fetches);
            assert_eq!(guards.revisions().count(), guarded);
            store(&mut state, &["a"]);
            guards.retry(&state);
        }
    }
}
