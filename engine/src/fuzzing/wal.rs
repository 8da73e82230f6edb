//! Runs a script against the blocking log on a simulated disk, two bytes per step.
//!
//! At every disk operation, the harness saves the disk and what the log has acknowledged so
//! far. After a power loss at any such point, the log must open and contain all of that. A call
//! that was in progress must have all its effects or none. A read-only open must find the same log.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{iter, mem};

use bytes::Bytes;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use self::model::{Contents, Model};
use super::keyring::TestKeyring;
use crate::Identity;
use crate::disk::simulated::{SimDisk, SimFaults, SimHandle, SimImage};
use crate::disk::{Class, Completion, Disk, Op, RETRY_US, Tag, forward_queries};
use crate::format::{WAL_NODE, slot_path};
use crate::random::Random;
use crate::wal::log::SharedLog;
use crate::wal::{Error, METADATA_BYTES_MAX, Options};

mod model;

const STEPS_MAX: usize = 64;
const SLOT_BYTES: u64 = 64 << 10;
/// The limit of an atomic batch in a file of [`SLOT_BYTES`].
const ATOMIC_BYTES_MAX: usize = (16 << 10) - 128;
/// A file size at which the first file grows in several steps.
const GROWING_SLOT_BYTES: u64 = 2 << 20;
const DIR: &str = "data";
const IDENTITY: Identity = Identity { node: WAL_NODE, ..super::world::IDENTITY };

/// What the scripts have covered.
#[derive(Clone, Copy, Default, Debug)]
pub struct WalCounters {
    /// Power losses whose outcome was checked.
    pub images: u64,
    /// Recoveries that truncated a torn write.
    pub torn: u64,
    /// Recoveries of a trimmed log whose files were reused or returned.
    pub reused_after_trim: u64,
    /// Appends that found the log full.
    pub full: u64,
    /// Calls that found the disk too full for the first file to grow.
    pub full_in_first_file: u64,
    /// Torn writes that began with an atomic batch of several entries.
    pub torn_atomic: u64,
    /// Recoveries of a log that had discarded entries.
    pub trimmed: u64,
    /// Read-only opens that were compared with a writable one.
    pub read_only: u64,
    /// Power losses during a truncation that left the old log, and those that left the new one.
    pub in_truncation: [u64; 2],
    /// Power losses during a reset that left the old log, and those that left the new one.
    pub in_reset: [u64; 2],
    /// Power losses during a change of the metadata that left the old value, and those that left
    /// the new one.
    pub in_metadata: [u64; 2],
}

/// Runs a script, and panics if the log loses or invents data.
pub(super) fn run(script: &[u8]) {
    Harness::new(script).run(script, false);
}

/// Runs the script of `seed`, and checks several outcomes of a power loss at each disk operation.
/// Panics if the log loses or invents data.
pub fn wal_crash_images(seed: u64, counters: &mut WalCounters) {
    let mut random = Random::new([seed, 0]);
    let mut script: Vec<u8> =
        (0..2 * STEPS_MAX).map(|_| random.nonzero().to_le_bytes()[0]).collect();
    // A uniform script writes too little to fill the log or to reuse its files.
    if seed % 2 == 1 {
        for step in script.as_chunks_mut::<4>().0 {
            (step[0], step[1]) = (step[0] % 12, step[1] | 0xc0);
        }
    }
    // Select the larger files for a fixed share of the seeds.
    script[1] = if seed % 4 == 2 { script[1] & !2 | 4 } else { script[1] & !4 };
    *counters = Harness { counters: *counters, ..Harness::new(&script) }.run(&script, true);
}

/// The logs that a power loss may leave.
#[derive(Clone, Default)]
struct Expected {
    model: Model,
    change: Option<Change>,
}

/// A call in progress that replaces acknowledged data.
#[derive(Clone)]
struct Change {
    /// The log after the call.
    after: Model,
    /// A variant of the old log that the call may leave.
    halfway: Option<Model>,
    counter: fn(&mut WalCounters) -> &mut [u64; 2],
}

/// The crash points since the log was opened.
#[derive(Default)]
struct History {
    expected: Expected,
    points: Vec<(SimImage, Expected)>,
}

struct Harness {
    device: SimDisk,
    options: Options,
    history: Arc<Mutex<History>>,
    /// The number of opens and payloads, which makes each salt and payload unique.
    stamps: u64,
    counters: WalCounters,
}

type Log = SharedLog<RecordingDisk>;

impl Harness {
    /// The argument of the first step selects encryption, and a size limit or larger files.
    fn new(script: &[u8]) -> Harness {
        let flags = script.get(1).copied().unwrap_or(0);
        let options = Options {
            slot_bytes: if flags & 6 == 4 { GROWING_SLOT_BYTES } else { SLOT_BYTES },
            space_bytes_max: if flags & 2 == 0 { 0 } else { 7 * SLOT_BYTES },
            checkpoint_bytes: 4096,
            keyring: (flags & 1 != 0).then(|| TestKeyring::of(&[1])),
            ..Options::default()
        };
        let device = SimDisk::new(script.len() as u64, SimFaults::none());
        let (history, counters) = Default::default();
        Harness { device, options, history, stamps: 0, counters }
    }

    fn run(mut self, script: &[u8], checks_every_point: bool) -> WalCounters {
        let mut log = self.open_and_check(&Expected::default());
        let steps =
            script.as_chunks::<2>().0.iter().take(STEPS_MAX).map(|step| (step[0] % 32, step[1]));
        for (op, amount) in steps.chain([(31, 0)]) {
            let before_end = |count: u8| log.last_index().saturating_sub((amount % count).into());
            match op {
                0..=7 | 16..=18 if self.options.slot_bytes == GROWING_SLOT_BYTES => {
                    self.on_full_disk(&log, (op < 8).then_some(amount));
                }
                0..=4 | 8..=11 => self.append(&log, amount, op >= 8),
                5..=7 => self.trickle(&log, amount),
                12 | 13 => self.truncate(&log, before_end(if op == 12 { 16 } else { 64 })),
                14 => self.reset(&log, before_end(8) + u64::from(amount / 32)),
                15 => self.set_metadata(&log, amount),
                16..=21 => self.sync(&log),
                22..=24 => self.checkpoint(&log, before_end(4)),
                25 | 26 => self.trim(&log),
                27 => self.trim_before(&log, before_end(16) + 1),
                28 | 29 => {
                    self.sync(&log);
                    let found = Contents::of(&log);
                    self.model().check(&found).expect("an open log equals its model");
                }
                _ => {
                    if op == 30 {
                        self.sync(&log);
                        log.finish().expect("a log closes");
                    }
                    log = self.crash(amount, checks_every_point);
                }
            }
        }
        self.counters
    }

    /// The guard must be dropped before the next call of the log.
    fn model(&self) -> MappedMutexGuard<'_, Model> {
        MutexGuard::map(self.history.lock(), |history| &mut history.expected.model)
    }

    fn payload(&mut self, bytes: usize) -> Bytes {
        self.stamps += 1;
        Bytes::from(self.stamps.to_le_bytes().repeat(bytes / 8))
    }

    fn append(&mut self, log: &Log, amount: u8, is_atomic: bool) {
        let amount = usize::from(amount);
        let (count, bytes) = if is_atomic {
            // The largest batches need a frame of their own, and few fit into the rest of a file.
            let count = 2 + amount % 4;
            (count, (ATOMIC_BYTES_MAX / count / 16 - 2) * (1 + amount / 32) / 8 * 16)
        } else {
            (1 + amount % 3, amount * 56)
        };
        let batch: Vec<Bytes> = iter::repeat_with(|| self.payload(bytes)).take(count).collect();
        match if is_atomic { log.append_atomic(&batch) } else { log.append(&batch) } {
            Ok(indices) => {
                let mut model = self.model();
                assert_eq!(*indices.start(), model.last() + 1);
                model.append(batch, is_atomic);
                // The append may have synced earlier entries.
                model.durable = model.durable.max(log.durable_index());
                assert!(!model.is_continued(log.durable_index()), "half a batch is durable");
            }
            Err(Error::Full) => {
                self.counters.full += 1;
                self.make_room(log);
            }
            Err(error) => panic!("an append failed: {error}"),
        }
    }

    /// Appends or syncs while another process has filled the disk.
    fn on_full_disk(&mut self, log: &Log, amount: Option<u8>) {
        self.device.set_capacity(Some(self.device.used_bytes()));
        let write = |round| {
            // Some entries reach beyond the allocated part before it is asked to grow.
            let bytes = |amount| usize::from(amount) * if round == 0 { 400 } else { 24 };
            if let Some(payload) = amount.map(|amount| self.payload(bytes(amount))) {
                log.append(&[&payload])?;
                self.model().append(vec![payload], false);
            }
            log.sync()
        };
        match (0..4).try_for_each(write) {
            Ok(()) => {}
            Err(Error::Full) => self.counters.full_in_first_file += 1,
            Err(error) => panic!("a full disk has stopped the log: {error}"),
        }
        self.device.set_capacity(None);
        // A trim waits for the next attempt to allocate.
        self.device.advance(self.device.now_us() + 2 * RETRY_US);
        self.trim(log);
        self.sync(log);
    }

    /// Syncs small entries one by one, so that they join the open frame.
    fn trickle(&mut self, log: &Log, amount: u8) {
        for _ in 0..=amount % 4 {
            self.append(log, amount % 8, false);
            self.sync(log);
        }
    }

    fn sync(&self, log: &Log) {
        if let Err(Error::Full) = log.sync() {
            self.make_room(log);
        }
        log.sync().expect("a sync succeeds once there is room");
        self.model().durable = log.last_index();
    }

    /// Does what the error of a full log advises.
    fn make_room(&self, log: &Log) {
        assert!(self.options.space_bytes_max > 0, "an unlimited log is full");
        self.checkpoint(log, log.durable_index());
        self.trim(log);
        log.sync().expect("a trim makes room for the queued entries");
        self.checkpoint(log, log.last_index());
        self.trim(log);
        log.append(&[] as &[&[u8]]).expect("a trim makes room");
    }

    fn checkpoint(&self, log: &Log, index: u64) {
        let index = index.max(self.model().floor());
        let state = self.model().state_at(index);
        log.checkpoint(index, &state).expect("a checkpoint succeeds");
        let (discarded, mut model) = (log.first_index() - 1, self.model());
        assert!(discarded >= model.discarded, "a discarded entry is back");
        (model.discarded, model.checkpoint) = (discarded, index);
        model.durable = model.durable.max(index);
    }

    fn trim(&self, log: &Log) {
        log.trim().expect("a trim succeeds");
        let (discarded, mut model) = (log.first_index() - 1, self.model());
        assert_eq!(discarded, model.floor(), "a trim discards all that it can");
        model.discarded = discarded;
    }

    fn trim_before(&self, log: &Log, first: u64) {
        let checkpoint = self.model().checkpoint;
        match log.trim_before(first) {
            Ok(()) => {
                assert!(checkpoint == 0 || first <= checkpoint + 1, "needed entries are gone");
                let (discarded, mut model) = (log.first_index() - 1, self.model());
                assert_eq!(discarded, model.discarded.max(first - 1));
                (model.discarded, model.durable) = (discarded, model.durable.max(discarded));
            }
            Err(Error::NotCheckpointed { .. }) => assert!((1..first - 1).contains(&checkpoint)),
            Err(Error::Full) => self.make_room(log),
            Err(error) => panic!("a trim failed: {error}"),
        }
    }

    fn truncate(&self, log: &Log, last: u64) {
        let model = self.model().clone();
        if last < model.checkpoint {
            assert!(matches!(log.truncate_after(last), Err(Error::Checkpointed { .. })));
        } else if last < model.discarded {
            assert!(matches!(log.truncate_after(last), Err(Error::Trimmed { .. })));
        } else if last < model.last() {
            let after = model.truncated(last);
            let change = Change { after, halfway: None, counter: |it| &mut it.in_truncation };
            self.change(log, change, || log.truncate_after(last));
        }
    }

    fn reset(&mut self, log: &Log, index: u64) {
        let (foreign, model) = (self.payload(8), self.model().clone());
        let index = index.max(model.floor());
        let halfway = Some(model.truncated(index.saturating_sub(1).max(model.floor())));
        let after = model.reset(index, foreign);
        let state = after.state_at(index);
        let change = Change { after, halfway, counter: |it| &mut it.in_reset };
        self.change(log, change, || log.reset(index, &state));
    }

    fn set_metadata(&mut self, log: &Log, amount: u8) {
        let value = self.payload(METADATA_BYTES_MAX.min(16 * usize::from(amount)));
        let mut after = self.model().clone();
        after.metadata = value.to_vec();
        let change = Change { after, halfway: None, counter: |it| &mut it.in_metadata };
        self.change(log, change, || log.set_metadata(&value));
    }

    /// Allows the outcomes of `change` while `call` runs, and afterwards only its result.
    fn change(&self, log: &Log, change: Change, call: impl FnOnce() -> Result<(), Error>) {
        self.history.lock().expected.change = Some(change.clone());
        call().expect("a change succeeds");
        assert_eq!(log.last_index(), change.after.last());
        self.history.lock().expected = Expected { model: change.after, change: None };
    }

    /// Loses power at the point `back` operations ago, and returns the recovered log.
    fn crash(&mut self, back: u8, checks_every_point: bool) -> Log {
        let History { expected, mut points } = mem::take(&mut *self.history.lock());
        points.push((self.device.snapshot(), expected));
        for (image, expected) in points.iter().filter(|_| checks_every_point) {
            for crash in [SimDisk::crash_keep_all, SimDisk::crash_drop_all, SimDisk::crash] {
                self.device.restore(image);
                crash(&self.device);
                let log = self.open_and_check(expected);
                // A full log must be able to make room, even with a torn write at its end.
                if self.options.space_bytes_max > 0 {
                    self.make_room(&log);
                }
            }
        }
        let (image, expected) = &points[points.len().saturating_sub(1 + usize::from(back % 16))];
        self.device.restore(image);
        self.device.crash();
        self.open_and_check(expected)
    }

    fn open_and_check(&mut self, expected: &Expected) -> Log {
        let read_only = self.read_only();
        self.stamps += 1;
        *self.history.lock() = History { expected: expected.clone(), points: Vec::new() };
        let (device, history) = (self.device.clone(), Arc::clone(&self.history));
        let disk = RecordingDisk { disk: device.handle(), device: device.clone(), history };
        // Almost every operation on another log file has to open it again.
        let options = crate::Options {
            seed: [1, self.stamps],
            open_slots_max: 2,
            ..self.options.for_engine()
        };
        let opened = crate::open(disk, Path::new(DIR), options, IDENTITY).expect("a log opens");
        let log =
            SharedLog::new(opened.engine, &self.options, None, Box::new(move || device.now_us()));

        let (found, report) = (Contents::of(&log), &opened.recovered.report);
        let model = self.check(expected, &found);
        assert!(!report.has_damage(), "a power loss has corrupted the log: {report}");
        match read_only {
            Ok(contents) => {
                assert!(contents == found, "a read-only open finds another log");
                self.counters.read_only += 1;
            }
            Err(error) => assert!(opened.recovered.created, "a read-only open failed: {error}"),
        }
        let is_atomic_next = expected.model.is_continued(model.last() + 1);
        self.counters.images += 1;
        self.counters.torn += u64::from(report.torn.is_some());
        self.counters.torn_atomic += u64::from(report.torn.is_some() && is_atomic_next);
        self.counters.trimmed += u64::from(expected.model.discarded > 0);
        self.counters.reused_after_trim +=
            u64::from(model.bytes() > report.slots as u64 * self.options.slot_bytes);
        self.history.lock().expected = Expected { model, change: None };
        log
    }

    fn read_only(&self) -> Result<Contents, Error> {
        let changes = || {
            let it = self.device.counters();
            [it.writes, it.allocations, it.renames, it.removes, it.dirs_made]
        };
        let before = changes();
        let opened = SharedLog::read_only(self.device.handle(), Path::new(DIR), &self.options);
        let contents = opened.map(|(log, _)| Contents::of(&log));
        assert_eq!(changes(), before, "a read-only open has changed the disk");
        contents
    }

    /// Returns the model of a recovered log, and panics if that log is not an expected one.
    fn check(&mut self, expected: &Expected, found: &Contents) -> Model {
        let old = expected.model.check(found);
        let Some(Change { after, halfway, counter }) = &expected.change else {
            return old.expect("a recovered log equals its model");
        };
        let old = halfway.as_ref().and_then(|model| model.check(found).ok()).map_or(old, Ok);
        counter(&mut self.counters)[usize::from(old.is_err())] += 1;
        old.or_else(|old| after.check(found).map_err(|new| [old, new]))
            .expect("a recovered log equals the old model or the new one")
    }
}

/// A simulated disk that saves a crash point while each operation other than a read is in flight.
struct RecordingDisk {
    device: SimDisk,
    disk: SimHandle,
    history: Arc<Mutex<History>>,
}

impl Disk for RecordingDisk {
    fn submit(&mut self, class: Class, tag: Tag, op: Op) {
        let is_read = matches!(op, Op::Read { .. });
        if let (Class::Growth, Op::Write { offset, buf, .. }) = (class, &op) {
            let mut old = buf.as_slice().to_vec();
            self.device.read_at(&slot_path(0), *offset, &mut old);
            assert!(old.iter().all(|byte| *byte == 0), "zeros are written over data");
        }
        self.disk.submit(class, tag, op);
        if !is_read {
            let History { expected, points } = &mut *self.history.lock();
            points.push((self.device.snapshot(), expected.clone()));
        }
    }

    fn poll(&mut self, out: &mut Vec<Completion>) {
        self.disk.poll(out);
    }

    fn wait(&mut self, timeout: Option<Duration>) {
        self.disk.wait(timeout);
    }

    forward_queries!(disk);
}
