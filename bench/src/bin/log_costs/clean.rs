//! Measures the write amplification of garbage collection under random overwrites of values stored
//! in the log.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::io;
use std::path::Path;
use std::time::Duration;

use bench::load::random::Random;
use bytes::Bytes;
use engine::{Options, Status};
use replica::Cleanable;
use state::{LoadedValues, State};

use crate::driver::{Driver, entry_of};

/// Total size of the live values.
const LIVE_BYTES: u64 = 2 << 30;
const KEY_BYTES: u64 = 24;
/// Log bytes between two checkpoints.
const INTERVAL_BYTES: u64 = 256 << 20;
const CHECKPOINT_KEY_BYTES: u64 = 80;
/// Maximum number of entries in flight.
const INFLIGHT: usize = 8;
/// Maximum garbage collection steps per event-loop iteration.
const STEPS_MAX: usize = 8;

/// Limits the rate at which the workload writes values.
struct RateLimit {
    from_us: u64,
    /// Number of values written before the rate limit took effect at `from_us`.
    from: u64,
    values_per_second: u64,
}

impl RateLimit {
    /// Whether writing value `number` at `now_us` would exceed the rate limit.
    fn is_early_for(&self, number: u64, now_us: u64) -> bool {
        (number - self.from) > (now_us - self.from_us) * self.values_per_second / 1_000_000
    }
}

/// Parameters of the overwrite workload.
#[derive(Clone, Copy)]
pub(crate) struct Load {
    pub(crate) value_bytes: usize,
    /// Total value bytes per entry.
    pub(crate) entry_bytes: usize,
    /// Whether 80% of the writes go to 20% of the keys.
    pub(crate) is_skewed: bool,
}

/// A state machine that stores its values in the log and receives random overwrites.
pub(crate) struct Store {
    state: State,
    /// Payloads that are appended but not yet applied, oldest first.
    pending: VecDeque<Bytes>,
    applied: u64,
    random: Random,
    load: Load,
    keys: u64,
    numbers: u64,
    rate_limit: Option<RateLimit>,
    outcomes: Vec<state::Applied>,
}

impl Store {
    pub(crate) fn new(load: Load) -> Store {
        Store {
            state: State::new(),
            pending: VecDeque::new(),
            applied: 0,
            random: Random::new(1, 0),
            load,
            keys: LIVE_BYTES / load.value_bytes as u64,
            numbers: 0,
            rate_limit: None,
            outcomes: Vec::new(),
        }
    }

    fn key(&mut self) -> u64 {
        let (keys, hot) = (self.keys, self.keys / 5);
        if !self.load.is_skewed {
            self.random.below(keys)
        } else if self.random.below(5) < 4 {
            self.random.below(hot)
        } else {
            hot + self.random.below(keys - hot)
        }
    }

    /// Builds the next entry. Entries first write every key once, then overwrite random keys.
    pub(crate) fn entry(&mut self) -> Bytes {
        let Load { value_bytes, entry_bytes, .. } = self.load;
        let keys = (0..entry_bytes / value_bytes).map(|_| {
            self.numbers += 1;
            if self.numbers <= self.keys { self.numbers - 1 } else { self.key() }
        });
        let payload = entry_of(keys, value_bytes);
        self.pending.push_back(payload.clone());
        payload
    }

    /// Applies the durable entries, and begins a checkpoint if one is due.
    pub(crate) fn advance(&mut self, driver: &mut Driver) -> io::Result<()> {
        while let Some(payload) = self.pending.front()
            && self.applied < driver.engine.status().durable.index
        {
            let index = self.applied + 1;
            let place = driver.engine.location(index).expect("the entry is durable");
            let loaded = LoadedValues::new();
            let applied = self.state.apply(index, payload, place, &loaded, &mut self.outcomes);
            applied.map_err(io::Error::other)?;
            driver.engine.forget_locations_upto(index);
            self.outcomes.clear();
            self.pending.pop_front();
            self.applied = index;
        }
        if driver.engine.log_bytes_since_checkpoint() > INTERVAL_BYTES {
            driver.begin_checkpoint(self.keys * CHECKPOINT_KEY_BYTES, self.slots(driver));
        }
        Ok(())
    }

    /// Runs up to `STEPS_MAX` garbage collection steps.
    pub(crate) fn clean(&mut self, driver: &mut Driver) {
        for _ in 0..STEPS_MAX {
            let now_us = driver.now_us();
            if !driver.engine.is_cleaning_due(now_us) {
                return;
            }
            driver.engine.clean(&mut Cleanable(&mut self.state));
        }
    }

    /// Returns the slots (log files) that contain live values.
    fn slots(&self, driver: &Driver) -> Vec<u32> {
        let slots = u32::try_from(driver.status().slots).expect("slots are numbered in 32 bits");
        (0..slots).filter(|slot| self.state.live_bytes(*slot) > 0).collect()
    }

    /// Runs one event-loop iteration: appends entries, applies the durable ones, begins a
    /// checkpoint if one is due, collects garbage, and waits.
    fn step(&mut self, driver: &mut Driver) -> io::Result<()> {
        while self.pending.len() < INFLIGHT && !self.is_early(driver) {
            let payload = self.entry();
            driver.append(&payload);
        }
        driver.turn()?;
        self.advance(driver)?;
        self.clean(driver);
        let is_busy = driver.engine.is_cleaning_busy();
        driver.wait(if is_busy { Duration::ZERO } else { Duration::from_millis(1) });
        Ok(())
    }

    fn is_early(&self, driver: &Driver) -> bool {
        self.rate_limit
            .as_ref()
            .is_some_and(|rate_limit| rate_limit.is_early_for(self.numbers, driver.now_us()))
    }

    /// Runs the workload until it has written `1 + times` times as many values as there are keys.
    /// The workload writes every key once, then overwrites random keys.
    pub(crate) fn fill(&mut self, driver: &mut Driver, times: u64) -> io::Result<()> {
        while self.numbers < self.keys * (1 + times) {
            self.step(driver)?;
        }
        Ok(())
    }
}

/// Parameters of a garbage collection measurement.
pub(crate) struct Plan {
    pub(crate) below_percent: u8,
    pub(crate) load: Load,
    /// Bytes of keys and values to write during the measurement.
    pub(crate) bytes: u64,
    pub(crate) bytes_per_second: u64,
}

/// Measures the write amplification of garbage collection over `plan.bytes` of writes. To reach a
/// steady state first, fills the store and then overwrites twice its size.
pub(crate) fn measure(dir: &Path, plan: &Plan) -> io::Result<String> {
    let options = Options { clean_below_percent: plan.below_percent, ..Options::default() };
    let mut driver = Driver::with(dir, &options)?;
    let mut store = Store::new(plan.load);
    store.fill(&mut driver, 0)?;
    let command_bytes = KEY_BYTES + plan.load.value_bytes as u64;
    let values_per_second = plan.bytes_per_second / command_bytes;
    let (from_us, from) = (driver.now_us(), store.numbers);
    store.rate_limit = Some(RateLimit { from_us, from, values_per_second });
    store.fill(&mut driver, 2)?;
    let (before, from, from_us) = (driver.status(), store.numbers, driver.now_us());
    let (mut slots, mut samples) = (0, 0);
    while (store.numbers - from) * command_bytes < plan.bytes {
        store.step(&mut driver)?;
        slots += store.slots(&driver).len() as u64;
        samples += 1;
    }
    let written = (store.numbers - from) * command_bytes;
    let seconds = (driver.now_us() - from_us).div_ceil(1_000_000).max(1);
    let live = store.keys * command_bytes;
    Ok(table((&before, &driver.status()), (written, seconds), (live, slots / samples)))
}

#[expect(clippy::cast_precision_loss, reason = "ratios are approximate")]
fn table(
    (before, after): (&Status, &Status),
    (written, seconds): (u64, u64),
    (live, slots): (u64, u64),
) -> String {
    let log = after.frame_bytes - before.frame_bytes;
    let moved = after.value_bytes - before.value_bytes;
    let share = live as f64 / (slots * (64 << 20)) as f64;
    let mut table = String::from(
        "live / slots with live values | (log + values) / user | log / user | values / user | user MB/s | slots with live values | all slots\n",
    );
    let ratio = |bytes: u64| bytes as f64 / written as f64;
    let (all, log, moved) = (ratio(log + moved), ratio(log), ratio(moved));
    let (rate, all_slots) = (written / 1_000_000 / seconds, after.slots);
    write!(table, "{share:.3} | {all:.3} | {log:.3} | {moved:.3} | {rate} | {slots} | {all_slots}")
        .expect("writing to a String cannot fail");
    table
}
