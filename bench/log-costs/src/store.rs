//! A state machine that keeps its values in the log, and the puts that overwrite them.

use std::collections::VecDeque;
use std::io;

use bytes::{Bytes, BytesMut};
use log_driver::{Driver, noise};
use replica::Cleanable;
use state::{CommandRef, EntryBuilder, LoadedValues, Origin, State, encode_command_ref};

const KEY_BYTES: usize = 24;
/// Log bytes between two checkpoints.
const INTERVAL_BYTES: u64 = 256 << 20;
/// The size of a checkpoint per key.
const CHECKPOINT_KEY_BYTES: u64 = 80;
/// Maximum garbage collection steps per turn.
const STEPS_MAX: usize = 8;

/// The order in which keys are overwritten, after each has been written once.
#[derive(Clone, Copy)]
pub(crate) enum Order {
    Sequential,
    Uniform,
    /// 80% of the writes go to 20% of the keys.
    Skewed,
}

pub(crate) struct Store {
    pub(crate) keys: u64,
    /// Number of puts appended so far.
    pub(crate) puts: u64,
    order: Order,
    value: Bytes,
    random: fastrand::Rng,
    state: State,
    /// Payloads that are appended but not yet applied, oldest first.
    pending: VecDeque<Bytes>,
    applied: u64,
}

impl Store {
    pub(crate) fn new(keys: u64, value_bytes: usize, order: Order) -> Store {
        Store {
            keys,
            puts: 0,
            order,
            value: noise(value_bytes),
            random: fastrand::Rng::with_seed(1),
            state: State::new(),
            pending: VecDeque::new(),
            applied: 0,
        }
    }

    /// The size of one key and its value.
    pub(crate) fn put_bytes(&self) -> u64 {
        (KEY_BYTES + self.value.len()) as u64
    }

    /// Queues an entry of `puts` puts, and returns the number of its write.
    /// Requires: all entries of the log come from this store.
    pub(crate) fn append(&mut self, driver: &mut Driver, puts: u64) -> u64 {
        let value = self.value.clone();
        let payload = entry((0..puts).map(|_| self.next_key()), &value);
        self.pending.push_back(payload.clone());
        driver.append(&payload, 1)
    }

    /// Applies the durable entries, and begins a checkpoint if one is due.
    pub(crate) fn apply(&mut self, driver: &mut Driver) -> io::Result<()> {
        while self.applied < driver.engine.status().durable.index {
            let payload = self.pending.pop_front().expect("this store appended the entry");
            self.applied += 1;
            let place = driver.engine.location(self.applied).expect("the entry is durable");
            let loaded = LoadedValues::new();
            let applied = self.state.apply(self.applied, &payload, place, &loaded, &mut Vec::new());
            applied.map_err(io::Error::other)?;
            driver.engine.forget_locations_upto(self.applied);
        }
        if driver.engine.log_bytes_since_checkpoint() > INTERVAL_BYTES {
            driver.begin_checkpoint(self.keys * CHECKPOINT_KEY_BYTES, &self.slots(driver));
        }
        Ok(())
    }

    /// Runs the garbage collection steps of one turn.
    pub(crate) fn clean(&mut self, driver: &mut Driver) {
        for _ in 0..STEPS_MAX {
            if !driver.engine.is_cleaning_due(driver.now_us()) {
                return;
            }
            driver.engine.clean(&mut Cleanable(&mut self.state));
        }
    }

    /// Returns the slots (log files) that contain live values.
    pub(crate) fn slots(&self, driver: &Driver) -> Vec<u32> {
        let slots = u32::try_from(driver.engine.status().slots).expect("slot numbers have 32 bits");
        (0..slots).filter(|slot| self.state.live_bytes(*slot) > 0).collect()
    }

    fn next_key(&mut self) -> u64 {
        let (number, hot) = (self.puts, self.keys / 5);
        self.puts += 1;
        match self.order {
            _ if number < self.keys => number,
            Order::Sequential => number % self.keys,
            Order::Uniform => self.random.u64(..self.keys),
            Order::Skewed if self.random.u8(..5) < 4 => self.random.u64(..hot),
            Order::Skewed => self.random.u64(hot..self.keys),
        }
    }
}

/// Builds an entry that puts `value` under each of the key numbers `keys`.
fn entry(keys: impl Iterator<Item = u64>, value: &[u8]) -> Bytes {
    let (mut builder, mut encoded) = (EntryBuilder::new(), BytesMut::new());
    builder.begin(1);
    for number in keys {
        let key = format!("{number:0KEY_BYTES$}");
        encoded.clear();
        let put = CommandRef::Put { key: key.as_bytes(), value };
        encode_command_ref(Origin::NONE, &put, &mut encoded);
        builder.push(&encoded);
    }
    builder.finish()
}
