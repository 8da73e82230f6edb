//! Writes a known sequence of changes, and verifies it through a watch.
//!
//! A change's key and value follow from its number, so only each transaction's revision is kept.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use client::{Client, Event, KeyRange, Operation, Watch};
use tokio::task::JoinSet;

use crate::error::Error;
use crate::load::data::{KEY_BYTES, Values, key};
use crate::load::random::Random;
use crate::load::run::join;

const TRANSACTION_CHANGES_MAX: u64 = 1000;
const TRANSACTION_BYTES_MAX: u64 = 256 << 10;
const TRANSACTIONS_IN_FLIGHT: usize = 16;
/// The time limit for one transaction, and for a reader's next events.
const TIMEOUT: Duration = Duration::from_mins(1);

/// The changes that were written to one node.
pub(super) struct History {
    changes: u64,
    /// The number of changes in every transaction but the last.
    batch: u64,
    /// A multiple of `batch`, so that the keys of a transaction are distinct and ascending.
    keys: u64,
    values: Values,
    /// The revision before the first change.
    base: u64,
    /// The revision and the first change's number of each transaction, in revision order.
    transactions: Vec<(u64, u64)>,
}

impl History {
    /// Writes `changes` puts to at most `keys` keys. Requires: no other client writes meanwhile.
    pub(super) async fn write(
        client: &Client,
        changes: u64,
        keys: u64,
        value_bytes: usize,
    ) -> Result<History, Error> {
        let client = client.with_timeout(TIMEOUT);
        let mut history = History::new(changes, keys, value_bytes);
        history.base = client.get(key(0).to_vec()).await?.revision;
        let mut inflight = JoinSet::<Result<(u64, u64), Error>>::new();
        for first in (0..changes.div_ceil(history.batch)).map(|index| index * history.batch) {
            if inflight.len() == TRANSACTIONS_IN_FLIGHT
                && let Some(done) = inflight.join_next().await
            {
                history.transactions.push(done.expect("a transaction does not panic")?);
            }
            let puts = history.numbers(first).map(|number| {
                let (key, value) = history.change(number);
                Operation::put(client::copy(key), client::copy(value))
            });
            let (client, puts) = (client.clone(), puts.collect::<Vec<_>>());
            inflight.spawn(async move { Ok((client.transaction(puts).await?.revision, first)) });
        }
        history.transactions.extend(join(inflight).await?);
        history.transactions.sort_unstable();
        Ok(history)
    }

    fn new(changes: u64, keys: u64, value_bytes: usize) -> History {
        let fitting = TRANSACTION_BYTES_MAX / (KEY_BYTES + value_bytes) as u64;
        let batch = fitting.clamp(1, TRANSACTION_CHANGES_MAX.min(keys));
        let (keys, values) = (keys - keys % batch, Values::new(value_bytes, 0));
        History { changes, batch, keys, values, base: 0, transactions: Vec::new() }
    }

    pub(super) fn transactions(&self) -> usize {
        self.transactions.len()
    }

    /// Reads the history without its first `skipped` transactions, and counts the events in
    /// `received`. Fails unless every change arrives once, in order and with its value.
    pub(super) async fn replay(
        &self,
        client: &Client,
        skipped: usize,
        received: &AtomicU64,
    ) -> Result<(), Error> {
        let after =
            self.transactions[..skipped].last().map_or(self.base, |(revision, _)| *revision);
        let watch = Watch::after(KeyRange::prefix("bench/"), after);
        let mut watcher = client.with_timeout(TIMEOUT).watch(watch).await?;
        let mut expected = self.expected(skipped).peekable();
        while let Some(&(revision, _)) = expected.peek() {
            let Ok(events) = tokio::time::timeout(TIMEOUT, watcher.next()).await else {
                let problem = format!("a change of revision {revision} did not arrive");
                return Err(Error::Stuck {
                    what: "the replay",
                    seconds: TIMEOUT.as_secs(),
                    problem,
                });
            };
            let events = events?;
            self.verify(&events, &mut expected).map_err(Error::program("the replay"))?;
            received.fetch_add(events.len() as u64, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Compares `events` with the next changes of `expected`. Ignores later writes.
    fn verify(
        &self,
        events: &[Event],
        expected: &mut impl Iterator<Item = (u64, u64)>,
    ) -> Result<(), String> {
        let last = self.transactions.last().map_or(self.base, |(revision, _)| *revision);
        for event in events {
            let Some((revision, number)) = expected.next() else {
                if event.revision > last {
                    continue;
                }
                return Err(format!("received {event:?} after the last change"));
            };
            let (key, value) = self.change(number);
            let has_value = event.item.as_ref().is_some_and(|item| item.value == value);
            if event.revision != revision || event.key != key[..] || !has_value {
                let key = key.escape_ascii();
                return Err(format!("expected the put of {key} at revision {revision}: {event:?}"));
            }
        }
        Ok(())
    }

    /// The revision and the number of each change, in the order of a watch.
    fn expected(&self, skipped: usize) -> impl Iterator<Item = (u64, u64)> {
        self.transactions[skipped..]
            .iter()
            .flat_map(|&(revision, first)| self.numbers(first).map(move |it| (revision, it)))
    }

    /// The numbers of the changes in the transaction that starts with change `first`.
    fn numbers(&self, first: u64) -> std::ops::Range<u64> {
        first..self.changes.min(first + self.batch)
    }

    fn change(&self, number: u64) -> ([u8; KEY_BYTES], &[u8]) {
        (key(number % self.keys), self.values.draw(&mut Random::new(0, number)))
    }
}

#[cfg(test)]
mod tests {
    use client::Item;

    use super::*;

    #[test]
    fn lost_repeated_reordered_and_altered_events_are_rejected() {
        // The second transaction was applied first.
        let history = History { transactions: vec![(1, 3), (2, 0)], ..History::new(5, 3, 16) };
        let events = history.expected(0).map(|(revision, number)| {
            let (key, value) = history.change(number);
            let (key, value) = (client::copy(key), client::copy(value));
            let item = Item { value, create_revision: 0, mod_revision: 0, version: 0, session: 0 };
            let (item, user) = (Some(item), String::new());
            Event { revision, time_ms: 0, user, key, item, previous: None }
        });
        let mut events: Vec<Event> = events.collect();
        events.push(Event { revision: 3, ..events[0].clone() });
        events.push(Event { item: events[1].item.clone(), ..events[0].clone() });
        let is_accepted = |order: &[usize]| {
            let received: Vec<Event> = order.iter().map(|index| events[*index].clone()).collect();
            history.verify(&received, &mut history.expected(0)).is_ok()
        };
        assert!(is_accepted(&[0, 1, 2, 3, 4, 5]));
        for wrong in [&[0, 2][..], &[0, 0], &[1, 0], &[6], &[0, 1, 2, 3, 5], &[0, 1, 2, 3, 4, 4]] {
            assert!(!is_accepted(wrong), "{wrong:?}");
        }
    }
}
