//! Cuts the power under an `engine::Wal` in this process. Threads make random [`Call`]s until the
//! disk fails. The log must then reflect every call that it has acknowledged, and an interrupted
//! call only in the ways that its documentation allows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use engine::Key;
use engine::Wal;
use engine::wal::{Backend, Checkpoint, Error, METADATA_BYTES_MAX, Options};
use kit::disk::{Disk, Loss};
use parking_lot::{Mutex, RwLock};

use super::{Report, WRITERS, disk_error};
use crate::sim::random::Random;

const WEIGHTS: [(Call, u32); 8] = [
    (Call::Trickle, 8),
    (Call::Sync, 120),
    (Call::StartSync, 20),
    (Call::SetMetadata, 10),
    (Call::Checkpoint, 2),
    (Call::Trim, 1),
    (Call::Truncate, 4),
    (Call::Reset, 1),
];
/// Under load, another thread's sync soon hides a missing flush. So every second cut directly
/// follows the next of these calls, while the writers are paused.
const LAST_CALLS: [Call; 7] = [
    Call::Trickle,
    Call::Truncate,
    Call::Reset,
    Call::Trim,
    Call::SetMetadata,
    Call::StartSync,
    Call::Checkpoint,
];
/// This many of the largest payloads just fit in an atomic batch.
const BATCH_ENTRIES_MAX: u64 = 32;
/// The largest distance of a truncation or a reset from the end of the log, in entries.
const REWRITE_DISTANCE_MAX: u64 = 50;

/// A call that promises durability, with the appends that prepare it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Call {
    Sync,
    /// Syncs small entries one by one, while the other writers wait.
    Trickle,
    /// Syncs an atomic batch in the background.
    StartSync,
    SetMetadata,
    Checkpoint,
    Trim,
    Truncate,
    Reset,
}

/// Makes the calls, and records what they promise.
#[derive(Default)]
struct Ledger {
    /// Held during each call, and exclusively if the call gives indices to other entries.
    gate: RwLock<()>,
    model: Mutex<Model>,
    /// Locked during `set_metadata`, which orders those calls.
    metadata: Mutex<Metadata>,
}

/// What the writers have appended, and what the log has acknowledged.
#[derive(Default)]
struct Model {
    /// The seed of each entry's payload, by index. A checkpoint has the payload of its index.
    seeds: BTreeMap<u64, u64>,
    /// The entries at which the log must not end, because their atomic batch continues.
    inside_batch: BTreeSet<u64>,
    /// Lower bounds of the recovered log's first index, last index and checkpoint.
    first: u64,
    synced: u64,
    checkpoint: u64,
    /// The truncation or reset that has begun and not returned successfully.
    rewrite: Option<Rewrite>,
    /// The first error since the log was opened. No call begins after it.
    failure: Option<Error>,
    /// The number of successful calls.
    acknowledged: u64,
}

#[derive(Clone, Copy)]
enum Rewrite {
    Truncate { last: u64 },
    Reset { index: u64, seed: u64 },
}

#[derive(Default)]
struct Metadata {
    acknowledged: Vec<u8>,
    /// The values of the calls that have failed since then.
    interrupted: Vec<Vec<u8>>,
}

pub(super) fn run(given: &super::Options, disk: &mut Disk) -> Result<Report, String> {
    let mut options = Options::default();
    options.slot_bytes = 1 << 20;
    options.backend = if given.io == "uring" { Backend::Uring } else { Backend::Syscall };
    let mut report = Report { is_encrypted: given.seed.is_multiple_of(3), ..Report::default() };
    options.keyring = report.is_encrypted.then(|| Arc::new(vec![Key::new([1; 32])]) as _);
    let (ledger, mut random) = (Ledger::default(), Random::new(given.seed));
    let mut last_calls = LAST_CALLS.into_iter().flat_map(|call| [None, Some(call)]).cycle();
    loop {
        let failed = |reason| format!("after {} cuts, data is lost: {reason}", report.cuts);
        let wal = Wal::open_with(disk.path().join("wal"), &options);
        let wal = wal.map_err(|error| failed(error.to_string()))?;
        ledger.check(&wal).map_err(failed)?;
        if report.cuts == given.cuts {
            return Ok(Report { acknowledged: ledger.acknowledged(), ..report });
        }
        if given.ignore_flushes {
            disk.ignore_flushes().map_err(disk_error)?;
        }
        let last_call = last_calls.next().expect("a cycle has no end");
        report.cached_blocks += cut_under_load(&wal, disk, &ledger, last_call, &mut random)?;
        report.cuts += 1;
        drop(wal);
        disk.restore_power().map_err(disk_error)?;
    }
}

/// Cuts the power, directly after `last_call` if there is one. Returns the number of blocks that
/// the cut found in the disk's cache.
fn cut_under_load(
    wal: &Wal,
    disk: &Disk,
    ledger: &Ledger,
    last_call: Option<Call>,
    random: &mut Random,
) -> Result<u64, String> {
    let goal = ledger.acknowledged() + random.within(&(50..=500));
    let (seed, tears) = (random.number(), disk.survives_torn_blocks());
    let loss = if seed.is_multiple_of(2) { Loss::All } else { Loss::Random { seed, tears } };
    let is_abandoned = &AtomicBool::new(false);
    thread::scope(|scope| {
        let start = |mut random: Random| {
            scope.spawn(move || -> Result<(), Error> {
                while !is_abandoned.load(Ordering::Relaxed) {
                    ledger.write(wal, &mut random)?;
                }
                Ok(())
            })
        };
        let writers: Vec<_> = (0..WRITERS).map(|_| start(random.split())).collect();
        let has_failed = || writers.iter().any(thread::ScopedJoinHandle::is_finished);
        while ledger.acknowledged() < goal && !has_failed() {
            thread::park_timeout(Duration::from_millis(1));
        }
        let pause = last_call.map(|call| {
            let pause = ledger.gate.write();
            // The ledger keeps an error, and the writers end with it.
            ledger.call(wal, call, random).ok();
            pause
        });
        let early_failure = ledger.model.lock().failure.clone();
        let cached_blocks = disk.cut_power(loss);
        drop(pause);
        is_abandoned.store(cached_blocks.is_err(), Ordering::Relaxed);
        let cached_blocks = cached_blocks.map_err(disk_error)?;
        if let Some(error) = early_failure {
            return Err(format!("a call failed before the cut: {error}"));
        }
        for writer in writers {
            match writer.join().expect("a writer does not panic") {
                Err(Error::Io { .. }) => {}
                result => return Err(format!("a writer ended unexpectedly: {result:?}")),
            }
        }
        Ok(cached_blocks)
    })
}

impl Ledger {
    fn acknowledged(&self) -> u64 {
        self.model.lock().acknowledged
    }

    fn write(&self, wal: &Wal, random: &mut Random) -> Result<(), Error> {
        let call = random.weighted(&WEIGHTS);
        if matches!(call, Call::Trickle | Call::Truncate | Call::Reset) {
            let _exclusive = self.gate.write();
            self.call(wal, call, random)
        } else {
            let _shared = self.gate.read();
            self.call(wal, call, random)
        }
    }

    /// Requires: the caller holds the gate.
    fn call(&self, wal: &Wal, call: Call, random: &mut Random) -> Result<(), Error> {
        self.model.lock().failure.clone().map_or(Ok(()), Err)?;
        let result = match call {
            Call::Sync => self.sync(wal, random.number()).map(drop),
            Call::Trickle => (0..random.within(&(1..=40))).try_for_each(|_| {
                self.sync(wal, 1_000 * random.below(1 << 50) + random.below(30)).map(drop)
            }),
            Call::StartSync => self.start_sync(wal, random),
            Call::SetMetadata => self.set_metadata(wal, random.number()),
            Call::Checkpoint | Call::Trim => self.checkpoint(wal, random.number(), call),
            Call::Truncate | Call::Reset => self.rewrite(wal, random, call),
        };
        let mut model = self.model.lock();
        if let Err(error) = &result {
            model.failure.get_or_insert_with(|| error.clone());
        } else {
            model.acknowledged += 1;
            // Another thread's checkpoint may have moved the start, and not made that durable yet.
            if self.gate.is_locked_exclusive() && model.failure.is_none() {
                model.first = model.first.max(wal.first_index());
            }
        }
        result
    }

    /// Appends and syncs one entry, and returns its index.
    fn sync(&self, wal: &Wal, seed: u64) -> Result<u64, Error> {
        let index = wal.append(payload(seed))?;
        self.model.lock().seeds.insert(index, seed);
        wal.sync()?;
        raise(&mut self.model.lock().synced, index);
        Ok(index)
    }

    fn start_sync(&self, wal: &Wal, random: &mut Random) -> Result<(), Error> {
        let last = self.append_atomic(wal, random)?;
        wal.start_sync().wait()?;
        raise(&mut self.model.lock().synced, last);
        Ok(())
    }

    /// Returns the last index of the batch.
    fn append_atomic(&self, wal: &Wal, random: &mut Random) -> Result<u64, Error> {
        let count = random.within(&(2..=BATCH_ENTRIES_MAX));
        let seeds: Vec<u64> = (0..count).map(|_| random.number()).collect();
        let payloads: Vec<Vec<u8>> = seeds.iter().copied().map(payload).collect();
        let (first, last) = wal.append_atomic(payloads)?.into_inner();
        let mut model = self.model.lock();
        model.seeds.extend((first..=last).zip(seeds));
        model.inside_batch.extend(first..last);
        Ok(last)
    }

    fn set_metadata(&self, wal: &Wal, seed: u64) -> Result<(), Error> {
        let mut value = payload(seed);
        value.truncate(METADATA_BYTES_MAX);
        let mut metadata = self.metadata.lock();
        metadata.interrupted.push(value.clone());
        wal.set_metadata(&value)?;
        *metadata = Metadata { acknowledged: value, interrupted: Vec::new() };
        Ok(())
    }

    fn checkpoint(&self, wal: &Wal, seed: u64, call: Call) -> Result<(), Error> {
        let index = self.sync(wal, seed)?;
        match wal.checkpoint(index, &payload(seed)) {
            Err(Error::StaleCheckpoint { .. }) => {}
            result => result?,
        }
        raise(&mut self.model.lock().checkpoint, index);
        if call == Call::Trim {
            if seed.is_multiple_of(2) { wal.trim() } else { wal.trim_before(index + 1) }?;
            raise(&mut self.model.lock().first, index + 1);
        }
        Ok(())
    }

    /// Truncates or resets a log that ends with entries that are not synced.
    fn rewrite(&self, wal: &Wal, random: &mut Random, call: Call) -> Result<(), Error> {
        let end = self.append_atomic(wal, random)?;
        let lowest = self.model.lock().checkpoint.max(end.saturating_sub(REWRITE_DISTANCE_MAX));
        let rewrite = if call == Call::Truncate {
            Rewrite::Truncate { last: lowest + random.below(end - lowest) }
        } else {
            let index = random.within(&(lowest + 1..=end + REWRITE_DISTANCE_MAX));
            Rewrite::Reset { index, seed: random.number() }
        };
        self.model.lock().rewrite = Some(rewrite);
        match rewrite {
            Rewrite::Truncate { last } => wal.truncate_after(last)?,
            Rewrite::Reset { index, seed } => wal.reset(index, &payload(seed))?,
        }
        self.model.lock().apply(rewrite);
        Ok(())
    }

    /// Checks a recovered log, and makes its contents the promise for the next cut.
    fn check(&self, wal: &Wal) -> Result<(), String> {
        let (mut metadata, found) = (self.metadata.lock(), wal.metadata());
        if found != metadata.acknowledged && !metadata.interrupted.contains(&found) {
            return Err(format!("the metadata of {} bytes is old or wrong", found.len()));
        }
        *metadata = Metadata { acknowledged: found, interrupted: Vec::new() };

        let checkpoint = wal.last_checkpoint().map_err(|error| error.to_string())?;
        let (checkpoint, last) = (checkpoint.unwrap_or_default(), wal.last_index());
        let mut model = self.model.lock();
        match model.rewrite {
            Some(reset @ Rewrite::Reset { index, .. }) if checkpoint.index == index => {
                model.apply(reset);
            }
            // An interrupted reset may have removed the entries from its index on.
            Some(Rewrite::Reset { index, .. }) if last + 1 == index => model.truncate(last),
            Some(Rewrite::Truncate { last: goal }) if last == goal => model.truncate(last),
            _ => {}
        }
        model.check(wal, &checkpoint)?;
        model.truncate(last);
        (model.first, model.checkpoint) = (wal.first_index(), checkpoint.index);
        (model.rewrite, model.failure) = (None, None);
        Ok(())
    }
}

impl Model {
    fn apply(&mut self, rewrite: Rewrite) {
        match rewrite {
            Rewrite::Truncate { last } => self.truncate(last),
            Rewrite::Reset { index, seed } => {
                (self.seeds, self.inside_batch) = ([(index, seed)].into(), BTreeSet::new());
                (self.first, self.synced, self.checkpoint) = (index + 1, index, index);
            }
        }
        self.rewrite = None;
    }

    /// Records that the log durably ends at `last`.
    fn truncate(&mut self, last: u64) {
        self.seeds.retain(|index, _| *index <= last);
        self.inside_batch.retain(|index| *index < last);
        self.synced = last;
    }

    fn check(&self, wal: &Wal, checkpoint: &Checkpoint) -> Result<(), String> {
        let (first, last) = (wal.first_index(), wal.last_index());
        if last < self.synced {
            return Err(format!("entry {} was synced, but the log ends at {last}", self.synced));
        }
        if self.inside_batch.contains(&last) {
            return Err(format!("the log ends at entry {last}, inside an atomic batch"));
        }
        if first < self.first {
            return Err(format!("the first index has decreased from {} to {first}", self.first));
        }
        let expected = |index| self.seeds.get(&index).copied().map(payload);
        if checkpoint.index < self.checkpoint
            || checkpoint.state != expected(checkpoint.index).unwrap_or_default()
            || first > checkpoint.index + 1
        {
            return Err(format!("the checkpoint at {} is old, wrong or cut off", checkpoint.index));
        }
        let mut entries = wal.entries(..);
        for index in first..=last {
            let entry = entries.next().ok_or_else(|| format!("entry {index} is missing"))?;
            let entry = entry.map_err(|error| error.to_string())?;
            if expected(index).is_none_or(|payload| payload != entry.payload) {
                return Err(format!("entry {index} has changed, or is back after its removal"));
            }
        }
        Ok(())
    }
}

fn raise(bound: &mut u64, value: u64) {
    *bound = value.max(*bound);
}

fn payload(seed: u64) -> Vec<u8> {
    seed.to_le_bytes().repeat(1 + usize::try_from(seed % 1_000).expect("it is below 1,000"))
}
