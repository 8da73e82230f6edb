//! The load of a power test, and the record of what the cluster has acknowledged.
//!
//! Each key is put once and deleted at most once, after its put was acknowledged. A key whose put
//! or delete has an unknown outcome leaves the record, so each recorded key has one correct state.

use std::sync::Arc;

use client::Client;
use parking_lot::Mutex;

use crate::sim::random::Random;

/// The initial value of [`Ledger::present_max`].
const PRESENT_MAX: usize = 200;
const VALUE_BYTES_MAX: u64 = 60_000;
/// Only the keys whose number is a multiple of this have long values.
const LONG_VALUE_STRIDE: u64 = 3;

pub(super) struct Ledger {
    random: Random,
    next: u64,
    /// The distance between the numbers of consecutive keys.
    stride: u64,
    /// The number of keys above which the writers delete instead of putting.
    present_max: usize,
    present: Vec<u64>,
    /// The keys that were deleted since the last check.
    deleted: Vec<u64>,
    acknowledged: u64,
}

impl Ledger {
    pub(super) fn new(random: Random) -> Ledger {
        Ledger {
            random,
            next: 0,
            stride: 1,
            present_max: PRESENT_MAX,
            present: Vec::new(),
            deleted: Vec::new(),
            acknowledged: 0,
        }
    }

    /// The number of acknowledged puts and deletes.
    pub(super) fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// The number of keys that must exist.
    pub(super) fn present(&self) -> usize {
        self.present.len()
    }

    /// Makes the writers grow or shrink the data to `keys` keys, with long values only.
    pub(super) fn resize(&mut self, keys: usize) {
        (self.present_max, self.stride) = (keys, LONG_VALUE_STRIDE);
        self.next = self.next.next_multiple_of(LONG_VALUE_STRIDE);
    }

    /// Takes the next key to write, and whether to delete it.
    fn take_key(&mut self) -> (u64, bool) {
        if self.present.len() > self.present_max {
            // Deleting at random leaves live values in old log files, for the garbage collector.
            return (self.present.swap_remove(self.random.index(self.present.len())), true);
        }
        self.next += self.stride;
        (self.next, false)
    }
}

/// Puts and deletes keys until the task is aborted.
pub(super) async fn write(ledger: Arc<Mutex<Ledger>>, client: Client) {
    loop {
        let (number, is_delete) = ledger.lock().take_key();
        let is_acknowledged = if is_delete {
            client.delete(key(number)).await.is_ok()
        } else {
            client.put(key(number), value(number)).await.is_ok()
        };
        if is_acknowledged {
            let ledger = &mut *ledger.lock();
            if is_delete { &mut ledger.deleted } else { &mut ledger.present }.push(number);
            ledger.acknowledged += 1;
        } else {
            tokio::time::sleep(kit::wait::POLL).await;
        }
    }
}

/// Reads every recorded key. Requires: no writer is running.
pub(super) async fn check(ledger: &Mutex<Ledger>, client: &Client) -> Result<(), String> {
    let present = ledger.lock().present.clone();
    let deleted = std::mem::take(&mut ledger.lock().deleted);
    let present = present.into_iter().map(|number| (key(number), Some(value(number))));
    let mut lost = Vec::new();
    for (key, expected) in present.chain(deleted.into_iter().map(|number| (key(number), None))) {
        let found = client.get(key.clone()).await;
        let found = found.map_err(|error| format!("cannot read {key}: {error}"))?;
        if found.item.as_ref().map(|item| &item.value[..]) != expected.as_deref() {
            lost.push(key);
        }
    }
    match lost.first() {
        None => Ok(()),
        Some(key) => Err(format!("{} acknowledged writes are lost, such as {key}", lost.len())),
    }
}

fn key(number: u64) -> String {
    format!("key-{number}")
}

/// A value of 8 bytes to several blocks, which differs from that of every other key.
fn value(number: u64) -> Vec<u8> {
    let bytes = Random::new(number).within(&(8..=VALUE_BYTES_MAX));
    // Most values are short, so that some frames fit in one block.
    let words = if number.is_multiple_of(LONG_VALUE_STRIDE) { bytes / 8 } else { bytes / 800 + 1 };
    number.to_le_bytes().repeat(usize::try_from(words).expect("a value is small"))
}
