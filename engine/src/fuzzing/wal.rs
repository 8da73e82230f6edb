//! Runs a script against the blocking log on a simulated disk, two bytes per step.
//!
//! At every disk operation, the harness saves the disk and what the log has acknowledged so
//! far. After a power loss at any such point, the log must open and contain all of that.

use std::mem;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::keyring::TestKeyring;
use super::world::IDENTITY;
use crate::disk::simulated::{SimDisk, SimFaults, SimHandle, SimImage};
use crate::disk::{Class, Completion, Disk, Op, Tag, forward_queries};
use crate::random::Random;
use crate::wal::cursor::Cursor;
use crate::wal::log::SharedLog;
use crate::wal::{Error, Options};

const STEPS_MAX: usize = 64;
const SLOT_BYTES: u64 = 64 << 10;

/// What the scripts have covered.
#[derive(Clone, Copy, Default, Debug)]
pub struct WalCounters {
    /// Power losses whose outcome was checked.
    pub images: u64,
    /// Recoveries that truncated a torn write.
    pub torn: u64,
    /// Recoveries of a trimmed log whose files were reused.
    pub reused_after_trim: u64,
    /// Appends that found the log full.
    pub full: u64,
}

/// Runs a script, and panics if the log loses or invents data.
pub(super) fn run(script: &[u8]) {
    Harness::new(script).run(script, false);
}

/// Runs the script of `seed`, and checks several outcomes of a power loss at each disk operation.
/// Panics if the log loses or invents data.
pub fn wal_crash_images(seed: u64, counters: &mut WalCounters) {
    let mut random = Random::new([seed, 0]);
    let script: Vec<u8> = (0..2 * STEPS_MAX).map(|_| random.nonzero().to_le_bytes()[0]).collect();
    *counters = Harness { counters: *counters, ..Harness::new(&script) }.run(&script, true);
}

/// The highest indices for which a sync and a checkpoint have returned.
#[derive(Clone, Copy, Default)]
struct Acknowledged {
    entry: u64,
    checkpoint: u64,
}

/// The crash points since the log was opened.
#[derive(Default)]
struct History {
    acknowledged: Acknowledged,
    points: Vec<(SimImage, Acknowledged)>,
}

struct Harness {
    device: SimDisk,
    options: Options,
    history: Arc<Mutex<History>>,
    /// The appended payloads, in order.
    payloads: Vec<Vec<u8>>,
    /// The number of opens, which makes salts and payloads unique.
    opens: u64,
    counters: WalCounters,
}

type Log = SharedLog<RecordingDisk>;

impl Harness {
    /// The argument of the first step selects encryption and a size limit.
    fn new(script: &[u8]) -> Harness {
        let flags = script.get(1).copied().unwrap_or(0);
        let options = Options {
            slot_bytes: SLOT_BYTES,
            space_bytes_max: if flags & 2 == 0 { 0 } else { 7 * SLOT_BYTES },
            checkpoint_bytes: 4096,
            keyring: (flags & 1 != 0).then(|| TestKeyring::of(&[1])),
            ..Options::default()
        };
        let device = SimDisk::new(script.len() as u64, SimFaults::none());
        let (history, payloads, counters) = Default::default();
        Harness { device, options, history, payloads, opens: 0, counters }
    }

    fn run(mut self, script: &[u8], checks_every_point: bool) -> WalCounters {
        let mut log = self.open_and_check(Acknowledged::default());
        let steps = script.chunks_exact(2).take(STEPS_MAX).map(|step| (step[0] % 32, step[1]));
        for (op, amount) in steps.chain([(31, 0)]) {
            match op {
                0..=15 => self.append(&log, amount),
                16..=21 => self.sync(&log),
                22..=24 => {
                    self.checkpoint(&log, log.last_index().saturating_sub((amount % 4).into()));
                }
                25..=27 => log.trim().expect("a trim succeeds"),
                28 | 29 => {
                    self.sync(&log);
                    self.check_entries(&log);
                }
                _ => {
                    if op == 30 {
                        self.sync(&log);
                        log.finish().expect("a log closes");
                    }
                    log = self.crash(amount, checks_every_point);
                    self.payloads.truncate(position(log.last_index()));
                }
            }
        }
        self.counters
    }

    fn append(&mut self, log: &Log, amount: u8) {
        let payload = |number: usize| {
            let stamp = self.opens << 32 | (self.payloads.len() + number) as u64;
            stamp.to_le_bytes().repeat(usize::from(amount) * 7)
        };
        let batch: Vec<Vec<u8>> = (0..=usize::from(amount % 3)).map(payload).collect();
        match log.append(&batch) {
            Ok(indices) => {
                assert_eq!(position(*indices.start()), self.payloads.len() + 1);
                self.payloads.extend(batch);
            }
            Err(Error::Full) => {
                self.counters.full += 1;
                self.make_room(log);
            }
            Err(error) => panic!("an append failed: {error}"),
        }
    }

    fn sync(&mut self, log: &Log) {
        if let Err(Error::Full) = log.sync() {
            self.make_room(log);
        }
        log.sync().expect("a sync succeeds once there is room");
        self.history.lock().acknowledged.entry = log.last_index();
    }

    /// Does what the error of a full log advises.
    fn make_room(&mut self, log: &Log) {
        assert!(self.options.space_bytes_max > 0, "an unlimited log is full");
        self.checkpoint(log, log.durable_index());
        log.trim().expect("a full log can be trimmed");
        log.sync().expect("a trim makes room for the queued entries");
        self.checkpoint(log, log.last_index());
        log.trim().expect("a full log can be trimmed");
        log.append(&[] as &[&[u8]]).expect("a trim makes room");
    }

    fn checkpoint(&mut self, log: &Log, index: u64) {
        let index =
            index.max(log.last_checkpoint().expect("it is intact").map_or(0, |it| it.index));
        log.checkpoint(index, &self.state_at(index)).expect("a checkpoint succeeds");
        let acknowledged = &mut self.history.lock().acknowledged;
        *acknowledged = Acknowledged { entry: acknowledged.entry.max(index), checkpoint: index };
    }

    /// The application's state: a checksum of each entry.
    fn state_at(&self, index: u64) -> Vec<u8> {
        let payloads = &self.payloads[..position(index)];
        payloads.iter().flat_map(|payload| crate::crc(payload).to_le_bytes()).collect()
    }

    /// Loses power at the point `back` operations ago, and returns the recovered log.
    fn crash(&mut self, back: u8, checks_every_point: bool) -> Log {
        let History { acknowledged, mut points } = mem::take(&mut *self.history.lock());
        points.push((self.device.snapshot(), acknowledged));
        for (image, acknowledged) in points.iter().filter(|_| checks_every_point) {
            for crash in [SimDisk::crash_keep_all, SimDisk::crash_drop_all, SimDisk::crash] {
                self.device.restore(image);
                crash(&self.device);
                let log = self.open_and_check(*acknowledged);
                // A full log must be able to make room, even with a torn write at its end.
                if self.options.space_bytes_max > 0 {
                    self.make_room(&log);
                }
            }
        }
        let (image, acknowledged) =
            &points[points.len().saturating_sub(1 + usize::from(back % 16))];
        self.device.restore(image);
        self.device.crash();
        self.open_and_check(*acknowledged)
    }

    fn open_and_check(&mut self, acknowledged: Acknowledged) -> Log {
        self.opens += 1;
        *self.history.lock() = History { acknowledged, points: Vec::new() };
        let (device, history) = (self.device.clone(), Arc::clone(&self.history));
        let disk = RecordingDisk { disk: device.handle(), device: device.clone(), history };
        let options = crate::Options { seed: [1, self.opens], ..self.options.for_engine() };
        let opened = crate::open(disk, Path::new("data"), options, IDENTITY).expect("a log opens");
        let report = &opened.recovered.report;
        self.counters.images += 1;
        self.counters.torn += u64::from(report.torn.is_some());
        self.counters.reused_after_trim += u64::from(report.lost_segment.is_some());
        let log =
            SharedLog::new(opened.engine, &self.options, None, Box::new(move || device.now_us()));

        let checkpoint = log.last_checkpoint().expect("it is intact").unwrap_or_default();
        assert!(log.last_index() >= acknowledged.entry, "a synced entry is lost");
        assert!(checkpoint.index >= acknowledged.checkpoint, "a checkpoint is lost");
        assert!(log.first_index() <= checkpoint.index + 1, "the log does not reach its checkpoint");
        assert!(checkpoint.state == self.state_at(checkpoint.index), "a checkpoint has changed");
        self.check_entries(&log);
        // All that recovery has returned is durable.
        let recovered = Acknowledged { entry: log.last_index(), checkpoint: checkpoint.index };
        self.history.lock().acknowledged = recovered;
        log
    }

    fn check_entries(&self, log: &Log) {
        let expected = &self.payloads[position(log.first_index() - 1)..position(log.last_index())];
        let found = Cursor::new(log, ..).map(|entry| entry.expect("an entry is intact").payload);
        assert!(found.eq(expected.iter().map(Vec::as_slice)), "the entries have changed");
    }
}

fn position(index: u64) -> usize {
    usize::try_from(index).expect("a script has few entries")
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
        self.disk.submit(class, tag, op);
        if !is_read {
            let History { acknowledged, points } = &mut *self.history.lock();
            points.push((self.device.snapshot(), *acknowledged));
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
